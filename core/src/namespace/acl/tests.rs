//! Tests of the encoding of ACLs, and of the mode that stands in for one.

use super::*;
use crate::namespace::{FileKind, InodeFlags, Permissions};
use crate::random::{self, Rng};

fn value(entries: &[(u16, u16, u32)]) -> Vec<u8> {
    let entry = |(tag, bits, id): &(u16, u16, u32)| {
        [&tag.to_le_bytes()[..], &bits.to_le_bytes(), &id.to_le_bytes()].concat()
    };
    [2, 0, 0, 0].into_iter().chain(entries.iter().flat_map(entry)).collect()
}

fn of_tags(tags: &[u16]) -> Result<Option<Acl>, Refusal> {
    Acl::decode(&value(&tags.iter().map(|tag| (*tag, 4, 9)).collect::<Vec<_>>()))
}

#[test]
fn a_value_survives_decoding_and_follows_the_mode() {
    let entries = |owner, mask, others| {
        let masked = [(2, 5, 9), (2, 7, 3), (4, 4, NO_ID), (8, 0, 0)];
        value(&[&[(1, owner, NO_ID)][..], &masked, &[(16, mask, NO_ID), (32, others, NO_ID)]].concat())
    };
    let acl = Acl::decode(&entries(6, 7, 1)).unwrap().unwrap();
    assert_eq!((acl.mode(), acl.is_extended(), acl.encode()), (0o671, true, entries(6, 7, 1).into()));
    assert_eq!(acl.with_mode(0o4520).encode(), entries(5, 2, 0));
    let minimal = value(&[(1, 7, NO_ID), (4, 5, NO_ID), (32, 0, NO_ID)]);
    let acl = Acl::decode(&minimal).unwrap().unwrap();
    assert_eq!((acl.mode(), acl.is_extended(), acl.encode()), (0o750, false, minimal.into()));
}

#[test]
fn invalid_values_are_refused() {
    assert_eq!((Acl::decode(b""), of_tags(&[])), (Ok(None), Ok(None)));
    assert!(of_tags(&[1, 4, 16, 32]).is_ok_and(|acl| acl.is_some_and(|acl| acl.is_extended())));
    for tags in [
        &[1, 4][..],
        &[1, 16, 32],
        &[4, 4, 32],
        &[1, 4, 16],
        &[1, 2, 4, 32],
        &[1, 2, 16, 32],
        &[1, 4, 2, 16, 32],
        &[1, 8, 4, 16, 32],
        &[1, 4, 4, 16, 32],
        &[1, 4, 16, 16, 32],
        &[1, 4, 64, 16, 32],
    ] {
        assert_eq!(of_tags(tags), Err(Refusal::Invalid), "{tags:?}");
    }
    let no_user = value(&[(1, 0, 0), (2, 0, NO_ID), (4, 0, 0), (16, 0, 0), (32, 0, 0)]);
    for invalid in [&[2, 0][..], &[2, 0, 0, 0, 1], &value(&[(1, 8, 0), (4, 0, 0), (32, 0, 0)]), &no_user] {
        assert_eq!(Acl::decode(invalid), Err(Refusal::Invalid), "{invalid:?}");
    }
    assert_eq!(Acl::decode(&[1, 0, 0, 0]), Err(Refusal::Unsupported));
    let long = |count: usize| of_tags(&[&[1][..], &vec![2; count - 4], &[4, 16, 32]].concat()).map(drop);
    assert_eq!((long(511), long(512)), (Ok(()), Err(Refusal::TooBig)));
}

#[test]
fn the_safe_mode_grants_no_more_than_the_acl() {
    let mut rng = random::stream(0, "safe mode", 0, 0);
    let mut granted = 0;
    for _ in 0..3_000 {
        let tags =
            [&[1][..], &[2, 2][rng.below(3) as usize..], &[4], &[8, 8][rng.below(3) as usize..], &[16, 32]];
        let mut entry = |tag: u16| (tag, (rng.below(8) | rng.below(8)) as u16, rng.between(1, 4) as u32);
        let entries: Vec<_> = tags.concat().into_iter().map(&mut entry).collect();
        let acl = Acl::decode(&value(&entries)).unwrap().unwrap();
        let (kind, flags, acls) = (FileKind::Regular, InodeFlags::NONE, AclSummary::of(Some(&acl), false));
        let exact = Permissions { kind, mode: acl.mode(), uid: 1, gid: 1, flags, acls };
        let by_mode = Permissions { mode: acls.safe_mode(acl.mode()), acls: AclSummary::NONE, ..exact };
        let [uid, gid, group] = [(); 3].map(|()| rng.between(1, 5) as u32);
        let (caller, access) =
            (Caller { uid, gid, groups: vec![group] }, Access::new(rng.between(1, 7) as u8));
        if by_mode.may(&caller, access.unwrap(), None).is_ok() {
            granted += u32::from(uid != 1);
            assert_eq!(
                exact.may(&caller, access.unwrap(), Some(&acl)),
                Ok(()),
                "{acl:?}, {caller:?}, {access:?}"
            );
        }
    }
    assert!(granted > 300, "{granted}");
}
