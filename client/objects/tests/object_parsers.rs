//! The parsers and the pure rules, with chosen and with random input. `scenarios/tests/client/objects.rs` has a cluster.
#![allow(clippy::unwrap_used, reason = "this is a test")]

use mooseng_core::id::InodeId;
use mooseng_core::random::Rng;
use mooseng_core::time::WallTime;
use mooseng_objects::{
    ByteRange, Error, Etag, ListToken, Location, Metadata, ObjectInfo, ObjectRecord, Parts, ReadConditions,
    UniqueId, UploadRecord,
};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::SeedableRng;
use std::collections::BTreeMap;

const ROUNDS: usize = 20_000;
const SECOND: i64 = 1_000_000_000;

fn info() -> ObjectInfo {
    let map = |name: &str, value: &str| BTreeMap::from([(name.to_owned(), value.to_owned())]);
    let metadata = Metadata { headers: map("h", "v"), tags: map("t", "é"), parts: None };
    ObjectInfo {
        size: 5,
        modified: WallTime(10 * SECOND + 7),
        etag: Etag { digest: [0xab; 16], parts: 2 },
        metadata,
        is_encrypted: false,
    }
}

fn joined(sizes: &[u64]) -> ObjectInfo {
    let mut info = info();
    info.metadata.parts = Some(Parts::new(UniqueId { time: WallTime(1), random: 2 }, sizes));
    info
}

/// Damages a valid input many times. What still parses must survive its own encoding.
fn fuzz<T: PartialEq + std::fmt::Debug>(
    value: &T,
    encode: fn(&T) -> Vec<u8>,
    decode: fn(&[u8]) -> Option<T>,
) {
    let valid = encode(value);
    assert_eq!(decode(&valid).as_ref(), Some(value));
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut accepted = 0;
    for _ in 0..ROUNDS {
        let mut bytes = valid.clone();
        for _ in 0..rng.between(1, 3) {
            let at = rng.below(bytes.len() as u64 + 1) as usize;
            let removed = at..bytes.len().min(at + *rng.pick(&[0, 1, 1, 2, 100]));
            let inserted: [&[u8]; 8] =
                [b"", b"\0", b"\xff\xff", b"0", b"f", b"-", "é".as_bytes(), &[rng.word() as u8]];
            bytes.splice(removed, rng.pick(&inserted).iter().copied());
        }
        if let Some(parsed) = decode(&bytes) {
            accepted += 1;
            assert_eq!(decode(&encode(&parsed)), Some(parsed));
        }
    }
    assert!((1..ROUNDS).contains(&accepted));
}

#[test]
fn damaged_records_tokens_and_ids_cause_no_panic() {
    fuzz(&ObjectRecord(info()), |record| record.encode().unwrap(), ObjectRecord::decode);
    fuzz(&ObjectRecord(joined(&[3, 2])), |record| record.encode().unwrap(), ObjectRecord::decode);
    let upload = UploadRecord { key: "a/b".to_owned(), metadata: info().metadata };
    fuzz(&upload, |record| record.encode().unwrap(), UploadRecord::decode);
    let token = ListToken { last_key: "a/é".to_owned(), versions: vec![(InodeId::ROOT, 7)] };
    fuzz(&token, |token| token.encode().into(), |text| ListToken::decode(str::from_utf8(text).ok()?));
    fuzz(&info().etag, |etag| etag.to_string().into(), |text| Etag::parse(str::from_utf8(text).ok()?));
    let id = UniqueId { time: WallTime(-5), random: u64::MAX };
    fuzz(&id, |id| id.to_string().into(), |text| UniqueId::parse(str::from_utf8(text).ok()?));
}

#[test]
fn the_record_of_an_object_keeps_its_format() {
    let fields: [&[u8]; 7] = [
        b"\x01",
        b"\0\0\0\0\0\0\0\x05",
        b"\0\0\0\x02\x54\x0b\xe4\x07",
        &[0xab; 16],
        b"\0\x02",
        b"\0\x01\0\x01h\0\x01v",
        b"\0\x01\0\x01t\0\x02\xc3\xa9",
    ];
    assert_eq!(ObjectRecord(info()).encode(), Ok(fields.concat()));
}

#[test]
fn a_key_is_valid_if_all_its_parts_are() {
    let longest = "x".repeat(255);
    let too_long = "x".repeat(256);
    let good = ["a", "é", "...", ".s3", "a\\b", "%2e%2e", &longest];
    let bad = ["", ".", "..", ".s3-object", ".mooseng", "a\0", &too_long];
    let mut rng = ChaCha8Rng::seed_from_u64(2);
    for _ in 0..ROUNDS {
        let count = rng.between(1, 6);
        let parts = Vec::from_iter(
            (0..count).map(|_| *if rng.below(5) == 0 { rng.pick(&bad) } else { rng.pick(&good) }),
        );
        let key = parts.join("/");
        let names = match parts.split_last() {
            Some((&"", directories)) if !directories.is_empty() => directories,
            _ => &parts[..],
        };
        let is_valid = key.len() <= 1_024 && names.iter().all(|name| good.contains(name));
        assert_eq!(Location::new("bucket", &key).is_ok(), is_valid, "{key:?}");
    }
    for bucket in ["", "..", "...", "ab", "a/b", ".s3", "Photos", "lost+found", "abc-", &longest] {
        assert_eq!(Location::new(bucket, "key"), Err(Error::InvalidBucketName));
    }
}

#[test]
fn parts_count_only_if_they_fit_the_object() {
    assert_eq!(joined(&[3, 2]).part_ranges(), Some(vec![0..3, 3..5]));
    for sizes in [&[][..], &[3, 3], &[2, 2, 1], &[u64::MAX, 6]] {
        assert_eq!(joined(sizes).part_ranges(), None);
    }
    for sizes in [vec![5 << 20; 10_000], Vec::from_iter(0..10_000)] {
        assert!(ObjectRecord(joined(&sizes)).encode().unwrap().len() < 128);
    }
}

#[test]
fn metadata_has_limits() {
    let tags = (0..11).map(|number| (number.to_string(), String::new())).collect();
    assert_eq!(Metadata { tags, ..Metadata::default() }.check(), Err(Error::InvalidTag));
    let headers = BTreeMap::from([("name".to_owned(), "x".repeat(70_000))]);
    let metadata = Metadata { headers, ..Metadata::default() };
    assert_eq!(ObjectRecord(ObjectInfo { metadata, ..info() }).encode(), Err(Error::MetadataTooLarge));
}

#[test]
fn ranges_end_with_the_object() {
    let from = |first, last| ByteRange::From { first, last };
    assert_eq!(from(2, Some(4)).resolve(10), Ok(2..5));
    assert_eq!(from(2, Some(u64::MAX)).resolve(10), Ok(2..10));
    assert_eq!(from(9, None).resolve(10), Ok(9..10));
    assert_eq!(ByteRange::Suffix { length: 3 }.resolve(10), Ok(7..10));
    assert_eq!(ByteRange::Suffix { length: 30 }.resolve(10), Ok(0..10));
    for range in [from(10, None), from(5, Some(4)), ByteRange::Suffix { length: 0 }] {
        assert_eq!(range.resolve(10), Err(Error::InvalidRange));
    }
}

#[test]
fn etags_override_times() {
    let check = |conditions: ReadConditions| conditions.check(&info());
    let own = || Some(format!("\"other\", \"{}\"", info().etag));
    let other = || Some("ab".repeat(16));
    let none = ReadConditions::default;
    let before = Some(WallTime(9 * SECOND));
    let same_second = Some(WallTime(10 * SECOND));
    assert_eq!(check(ReadConditions { if_match: other(), ..none() }), Err(Error::PreconditionFailed));
    assert_eq!(
        check(ReadConditions { if_unmodified_since: before, ..none() }),
        Err(Error::PreconditionFailed)
    );
    assert_eq!(check(ReadConditions { if_unmodified_since: same_second, ..none() }), Ok(()));
    assert_eq!(check(ReadConditions { if_match: own(), if_unmodified_since: before, ..none() }), Ok(()));
    assert_eq!(check(ReadConditions { if_none_match: own(), ..none() }), Err(Error::NotModified));
    assert_eq!(check(ReadConditions { if_modified_since: same_second, ..none() }), Err(Error::NotModified));
    assert_eq!(
        check(ReadConditions { if_none_match: other(), if_modified_since: same_second, ..none() }),
        Ok(())
    );
}
