//! Values round-trip, malformed input never panics, and errors name the invalid field.

use super::*;
use crate::proto::{cluster, metadata, namespace as proto, raft, rpc};
use bytes::Bytes;
use mooseng_core::class::{FileClass, SliceFormat, StorageClass};
use mooseng_core::delegation::{
    BATCH_DIRECTORIES_MAX, BUDGET_MAX, BatchAnswer, BatchLimits, CREDIT_MAX, DirectoryGrant, IdRange,
    LocalAction, LocalAppend, LocalBatch, LocalChange,
};
use mooseng_core::extent::CompactionJob;
use mooseng_core::history::View;
use mooseng_core::id::{GroupId, IdKind, InodeId, ServerId, SessionId, SliceId, Slot};
use mooseng_core::key::SliceSecret;
use mooseng_core::namespace::{
    Access, AccessTime, AclKind, AclSummary, Answer, Attr, AttrChange, Caller, CommitTerms, DirEntry,
    ExpectedEntry, FileExtent, FileKind, FileLock, HeldRange, InlinePlace, InodeFlags, LockKind, LockOwner,
    LockRange, Name, NewTime, Op, Outcome, Query, Refusal, RenameMode, SliceInfo, Target, XattrMode,
    XattrName,
};
use mooseng_core::owner::Owner;
use mooseng_core::random::{Rng, stream};
use mooseng_core::time::WallTime;
use prost::Message;
use rand_chacha::ChaCha8Rng;

const KINDS: [FileKind; 7] = [
    FileKind::Regular,
    FileKind::Directory,
    FileKind::Symlink,
    FileKind::Fifo,
    FileKind::Socket,
    FileKind::CharDevice,
    FileKind::BlockDevice,
];

const REFUSALS: [Refusal; 24] = [
    Refusal::NotFound,
    Refusal::Exists,
    Refusal::NotDirectory,
    Refusal::IsDirectory,
    Refusal::NotEmpty,
    Refusal::Invalid,
    Refusal::NameTooLong,
    Refusal::TooManyLinks,
    Refusal::NotPermitted,
    Refusal::Stale,
    Refusal::NoSpace,
    Refusal::NotPending,
    Refusal::TooManyPending,
    Refusal::ServerRetired,
    Refusal::NotStored,
    Refusal::Conflict,
    Refusal::AccessDenied,
    Refusal::NoAttribute,
    Refusal::TooBig,
    Refusal::Unsupported,
    Refusal::Locked,
    Refusal::TooManyLocks,
    Refusal::Deadlock,
    Refusal::QuotaExceeded,
];

const MODES: [RenameMode; 5] = [
    RenameMode::Replace,
    RenameMode::Keep,
    RenameMode::Exchange,
    RenameMode::Whiteout,
    RenameMode::KeepWhiteout,
];

fn inode(rng: &mut ChaCha8Rng) -> InodeId {
    let kind = *rng.pick(&[IdKind::File, IdKind::Directory]);
    let slot = Slot::new(rng.below(4096) as u16).unwrap();
    InodeId::new(rng.below(64) as u8, kind, slot, rng.between(1, (1 << 44) - 1)).unwrap()
}

fn name(rng: &mut ChaCha8Rng) -> Name {
    let length = rng.between(1, 255) as usize;
    // Avoids NUL, '/' and '.'; any other byte is valid in a name.
    let bytes: Vec<u8> = (0..length).map(|_| rng.between(u64::from(b'/') + 1, 255) as u8).collect();
    Name::new(bytes).unwrap()
}

fn time(rng: &mut ChaCha8Rng) -> WallTime {
    WallTime(rng.word() as i64)
}

fn new_time(rng: &mut ChaCha8Rng) -> NewTime {
    if rng.chance(500_000) { NewTime::Now } else { NewTime::At(time(rng)) }
}

fn xattr_name(rng: &mut ChaCha8Rng) -> XattrName {
    let space = rng.pick(&["user.", "trusted.", "security."]).as_bytes();
    XattrName::new([space, &vec![b'x'; rng.between(1, 240) as usize]].concat()).unwrap()
}

fn value(rng: &mut ChaCha8Rng) -> Bytes {
    (0..rng.below(300)).map(|_| rng.word() as u8).collect()
}

fn target(rng: &mut ChaCha8Rng) -> Target {
    Target::new(vec![b'/'; rng.between(1, 4_095) as usize]).unwrap()
}

fn maybe<T>(rng: &mut ChaCha8Rng, draw: impl FnOnce(&mut ChaCha8Rng) -> T) -> Option<T> {
    rng.chance(500_000).then(|| draw(rng))
}

fn change(rng: &mut ChaCha8Rng) -> AttrChange {
    AttrChange {
        mode: maybe(rng, |rng| rng.below(0o10000) as u16),
        uid: maybe(rng, |rng| rng.word() as u32),
        gid: maybe(rng, |rng| rng.word() as u32),
        size: maybe(rng, |rng| rng.word()),
        atime: maybe(rng, new_time),
        mtime: maybe(rng, new_time),
        by_handle: rng.chance(500_000),
    }
}

fn slice(rng: &mut ChaCha8Rng) -> SliceId {
    let slot = Slot::new(rng.below(4096) as u16).unwrap();
    SliceId::new(rng.below(64) as u8, slot, rng.between(1, (1 << 44) - 1)).unwrap()
}

fn class(rng: &mut ChaCha8Rng) -> StorageClass {
    StorageClass::new(rng.between(1, 32) as u8, rng.below(33) as u8, rng.chance(500_000)).unwrap()
}

fn several<T>(rng: &mut ChaCha8Rng, mut draw: impl FnMut(&mut ChaCha8Rng) -> T) -> Vec<T> {
    (0..rng.below(4)).map(|_| draw(rng)).collect()
}

fn extent(rng: &mut ChaCha8Rng) -> FileExtent {
    let (length, slice_offset) = (rng.word() as u32, rng.word() as u32);
    FileExtent { offset: rng.word(), length, slice: slice(rng), slice_offset }
}

fn info(rng: &mut ChaCha8Rng) -> SliceInfo {
    let parts = several(rng, |rng| maybe(rng, |rng| ServerId(rng.between(1, 9))));
    let info = SliceInfo::stored(slice(rng), class(rng), rng.word() as u32, parts);
    SliceInfo {
        inline: value(rng),
        stored_as: maybe(rng, slice),
        plain_length: info.length >> rng.below(2),
        format: SliceFormat::from_raw(rng.word() & !(7 << 29)).unwrap_or(info.format),
        key: SliceSecret::from_slice(&vec![7; *rng.pick(&[0, 32, 40])]),
        ..info
    }
}

fn place(rng: &mut ChaCha8Rng) -> InlinePlace {
    InlinePlace { inline: slice(rng), offset: rng.word() as u32 }
}

fn owner(rng: &mut ChaCha8Rng) -> LockOwner {
    LockOwner { kind: *rng.pick(&[LockKind::Flock, LockKind::Fcntl]), number: rng.word() }
}

fn range(rng: &mut ChaCha8Rng) -> LockRange {
    let first = rng.word();
    LockRange::new(first, rng.between(first, u64::MAX)).unwrap()
}

fn lock(rng: &mut ChaCha8Rng) -> FileLock {
    let held = HeldRange { range: range(rng), exclusive: rng.chance(500_000), pid: rng.word() as u32 };
    FileLock { owner: owner(rng), held }
}

fn access_time(rng: &mut ChaCha8Rng) -> AccessTime {
    let (inode, atime, seen_version) = (inode(rng), time(rng), rng.word());
    AccessTime { inode, atime, seen_version, seen_atime: time(rng) }
}

fn expected(rng: &mut ChaCha8Rng) -> Option<ExpectedEntry> {
    let file =
        ExpectedEntry::File { inode: inode(rng), size: rng.word(), mtime: WallTime(rng.word() as i64) };
    *rng.pick(&[None, Some(ExpectedEntry::Free), Some(file)])
}

fn op(rng: &mut ChaCha8Rng) -> Op {
    let (mode, uid, gid) = (rng.below(0o10000) as u16, rng.word() as u32, rng.word() as u32);
    let umasked = !mode & 0o777;
    match rng.below(24) {
        23 => Op::CreateUnnamed { parent: inode(rng), mode, umasked, uid, gid },
        0 => Op::Mkdir { parent: inode(rng), name: name(rng), mode, umasked, uid, gid },
        1 => Op::Create { parent: inode(rng), name: name(rng), mode, umasked, uid, gid },
        2 => Op::Unlink { parent: inode(rng), name: name(rng), expected: expected(rng) },
        3 => Op::Rmdir { parent: inode(rng), name: name(rng) },
        4 => Op::Rename {
            source_parent: inode(rng),
            source_name: name(rng),
            target_parent: inode(rng),
            target_name: name(rng),
            mode: *rng.pick(&MODES),
            expected: expected(rng),
        },
        5 => Op::Link { inode: inode(rng), parent: inode(rng), name: name(rng) },
        6 => Op::GrantSlices { inode: inode(rng), count: rng.word() as u32 },
        7 => Op::AbandonSlices { slices: several(rng, slice) },
        8 => Op::Commit {
            inode: inode(rng),
            slices: several(rng, info),
            extents: several(rng, extent),
            mtime: time(rng),
            terms: CommitTerms {
                version: rng.chance(500_000).then(|| rng.word()),
                delegated_since: rng.word(),
                append: rng.chance(500_000),
                clear_set_id: rng.chance(500_000),
                keeps_data: rng.chance(500_000),
                has_pages: rng.chance(500_000),
            },
        },
        9 => Op::Compact {
            inode: inode(rng),
            replaced: several(rng, extent),
            slices: several(rng, info),
            extents: several(rng, extent),
        },
        10 => Op::Punch { inode: inode(rng), offset: rng.word(), length: rng.word() },
        11 => Op::SetClass { inode: inode(rng), class: FileClass::from_bits(rng.word()) },
        12 => Op::Symlink { parent: inode(rng), name: name(rng), target: target(rng), uid, gid },
        13 => {
            let (kind, rdev) = (*rng.pick(&KINDS), rng.word() as u32);
            Op::Mknod { parent: inode(rng), name: name(rng), kind, mode, umasked, rdev, uid, gid }
        }
        14 => Op::SetXattr {
            inode: inode(rng),
            name: xattr_name(rng),
            value: value(rng),
            mode: *rng.pick(&[XattrMode::Set, XattrMode::Create, XattrMode::Replace]),
        },
        15 => Op::RemoveXattr { inode: inode(rng), name: xattr_name(rng) },
        16 => Op::Lock { inode: inode(rng), lock: lock(rng) },
        17 => Op::Unlock { inode: inode(rng), owner: owner(rng), range: range(rng) },
        18 => Op::Lengthen { inode: inode(rng), size: rng.word() },
        19 => Op::CopyRange {
            source: inode(rng),
            source_view: View::from_raw(rng.below(4)).unwrap(),
            source_offset: rng.word(),
            inode: inode(rng),
            offset: rng.word(),
            length: rng.word(),
        },
        20 => Op::SetAccessTimes { times: several(rng, access_time) },
        21 => Op::StoreInline { slice: info(rng), places: several(rng, place) },
        _ => Op::SetAttr { inode: inode(rng), change: change(rng) },
    }
}

fn query(rng: &mut ChaCha8Rng) -> Query {
    match rng.below(10) {
        0 => Query::Lookup { parent: inode(rng), name: name(rng) },
        1 => Query::GetAttr { inode: inode(rng) },
        2 => Query::ReadLink { inode: inode(rng) },
        3 => Query::Access { inode: inode(rng), access: Access::new(rng.below(8) as u8).unwrap() },
        4 => Query::Map { inode: inode(rng), offset: rng.word(), length: rng.word() },
        5 => Query::GetXattr { inode: inode(rng), name: xattr_name(rng) },
        6 => Query::ListXattr { inode: inode(rng) },
        7 => Query::GetLock { inode: inode(rng), session: SessionId(rng.between(1, 9)), lock: lock(rng) },
        8 => Query::Parent { directory: inode(rng) },
        _ => Query::ReadDir { directory: inode(rng), cookie: rng.word(), limit: rng.word() as u32 },
    }
}

fn attr(rng: &mut ChaCha8Rng) -> Attr {
    Attr {
        inode: inode(rng),
        kind: *rng.pick(&KINDS),
        mode: rng.below(0o10000) as u16,
        links: rng.word() as u32,
        uid: rng.word() as u32,
        gid: rng.word() as u32,
        size: rng.word(),
        atime: time(rng),
        mtime: time(rng),
        ctime: time(rng),
        version: rng.word(),
        class: FileClass::from_bits(rng.word()),
        blocks: rng.word(),
        rdev: rng.word() as u32,
        flags: InodeFlags::new(rng.below(4) as u32).unwrap(),
        acls: AclSummary::new(rng.below(256) as u32).unwrap_or_default(),
        may_have_xattrs: rng.chance(500_000),
        replacements: rng.chance(500_000).into(),
    }
}

fn outcome(rng: &mut ChaCha8Rng) -> Outcome {
    match rng.below(11) {
        0 => Err(*rng.pick(&REFUSALS)),
        1 => Ok(Answer::Attr(attr(rng))),
        2 => Ok(Answer::Done),
        3 => Ok(Answer::Slices { first: slice(rng), count: rng.word() as u32 }),
        4 => Ok(Answer::Map {
            attr: attr(rng),
            extents: several(rng, extent),
            slices: several(rng, info),
            end: rng.word(),
        }),
        5 => Ok(Answer::Target(target(rng))),
        6 => Ok(Answer::Value(value(rng))),
        7 => Ok(Answer::XattrNames(several(rng, xattr_name))),
        8 => Ok(Answer::Lock(maybe(rng, lock))),
        9 => Ok(Answer::Parent(inode(rng))),
        _ => {
            let entries = (0..rng.below(5))
                .map(|_| DirEntry {
                    cookie: rng.word(),
                    name: name(rng),
                    inode: inode(rng),
                    kind: *rng.pick(&KINDS),
                })
                .collect();
            Ok(Answer::Entries { entries, end: rng.chance(500_000) })
        }
    }
}

/// Encodes and decodes a message.
fn over_the_wire<M: Message + Default>(message: &M) -> M {
    M::decode(Bytes::from(message.encode_to_vec())).unwrap()
}

#[test]
fn every_value_round_trips() {
    let mut rng = stream(1, "round trips", 0, 0);
    for _ in 0..2_000 {
        let sent = op(&mut rng);
        assert_eq!(Op::try_from(over_the_wire(&proto::Op::from(&sent))), Ok(sent));
        let sent = query(&mut rng);
        assert_eq!(Query::try_from(over_the_wire(&proto::Query::from(&sent))), Ok(sent));
        let sent = outcome(&mut rng);
        assert_eq!(Outcome::try_from(over_the_wire(&proto::Outcome::from(&sent))), Ok(sent));
    }
}

#[test]
fn older_clients_get_a_safe_mode_and_no_names_of_acls() {
    // The owning group may only read, and a named group nothing.
    let acls = AclSummary::new(0x40 | 0o40).unwrap();
    let sent = Attr { mode: 0o2775, acls, ..attr(&mut stream(1, "ACLs", 0, 0)) };
    assert_eq!(proto::Attr::from(&sent).mode, 0o2740);
    let [first, last] = ["security.a", "user.a"].map(|name| XattrName::new(name).unwrap());
    let sent: Outcome =
        Ok(Answer::XattrNames(vec![first, AclKind::Access.into(), AclKind::Default.into(), last]));
    let wire = proto::Outcome::from(&sent);
    assert!(
        matches!(&wire.kind, Some(proto::outcome::Kind::XattrNames(list)) if list.names == ["security.a", "user.a"])
    );
    assert_eq!(Outcome::try_from(wire), Ok(sent));
}

#[test]
fn every_refusal_and_kind_has_its_own_number() {
    for refusal in REFUSALS {
        let sent: Outcome = Err(refusal);
        assert_eq!(Outcome::try_from(proto::Outcome::from(&sent)), Ok(sent));
    }
    let numbers: std::collections::BTreeSet<i32> =
        KINDS.iter().map(|kind| proto::FileKind::from(*kind) as i32).collect();
    assert_eq!(numbers.len(), KINDS.len());
}

/// Damages a copy of a valid message and returns the field that the error names.
fn bad_field<M, T>(valid: &M, damage: impl FnOnce(&mut M)) -> &'static str
where
    M: Clone,
    T: TryFrom<M, Error = Malformed> + std::fmt::Debug,
{
    let mut broken = valid.clone();
    damage(&mut broken);
    T::try_from(broken).expect_err("accepted an invalid message").field
}

#[test]
fn errors_name_the_invalid_field() {
    use proto::{op, outcome};
    let parent = InodeId::ROOT.raw();
    let name = Bytes::from_static(b"a");
    let op = |kind| proto::Op { kind: Some(kind) };
    let mkdir = proto::Mkdir { parent, name: name.clone(), mode: 0o755, umasked: 0, uid: 1, gid: 2 };
    let mkdir = op(op::Kind::Mkdir(mkdir));
    let of = |op: &mut proto::Op, change: fn(&mut proto::Mkdir)| match &mut op.kind {
        Some(op::Kind::Mkdir(mkdir)) => change(mkdir),
        other => panic!("not a mkdir: {other:?}"),
    };
    assert_eq!(bad_field::<_, Op>(&mkdir, |op| op.kind = None), "op.kind");
    assert_eq!(bad_field::<_, Op>(&mkdir, |op| of(op, |mkdir| mkdir.parent = 0)), "mkdir.parent");
    assert_eq!(bad_field::<_, Op>(&mkdir, |op| of(op, |mkdir| mkdir.mode = 0o10000)), "mkdir.mode");
    for bad in [&b""[..], b"..", b"a/b", &[b'x'; 256]] {
        let mut broken = mkdir.clone();
        if let Some(op::Kind::Mkdir(mkdir)) = &mut broken.kind {
            mkdir.name = Bytes::copy_from_slice(bad);
        }
        assert_eq!(Op::try_from(broken).unwrap_err().field, "mkdir.name");
    }
    for mode in [0, 6, -1] {
        let rename = op(op::Kind::Rename(proto::Rename {
            source_parent: parent,
            source_name: name.clone(),
            target_parent: parent,
            target_name: name.clone(),
            mode,
            expected: None,
        }));
        assert_eq!(Op::try_from(rename).unwrap_err().field, "rename.mode");
    }
    let set_attr = op(op::Kind::SetAttr(proto::SetAttr { inode: parent, change: None }));
    assert_eq!(Op::try_from(set_attr).unwrap_err().field, "set_attr.change");
    let punched = proto::FileExtent::default();
    let commit = proto::Commit { inode: 9, extents: vec![punched], ..Default::default() };
    let bad_field_of = |commit| Op::try_from(op(op::Kind::Commit(commit))).unwrap_err().field;
    assert_eq!(bad_field_of(commit), "commit.extents");
    let classless = proto::SliceInfo { slice: 9, ..Default::default() };
    let commit = proto::Commit { inode: 9, slices: vec![classless], ..Default::default() };
    assert_eq!(bad_field_of(commit), "commit.slices");
    let symlink = proto::Symlink { parent, name, target: Bytes::new(), uid: 0, gid: 0 };
    assert_eq!(Op::try_from(op(op::Kind::Symlink(symlink))).unwrap_err().field, "symlink.target");
    let access = proto::query::Kind::Access(proto::Access { inode: parent, access: 8 });
    assert_eq!(Query::try_from(proto::Query { kind: Some(access) }).unwrap_err().field, "access.access");
    let backwards =
        proto::Unlock { inode: 9, owner: Some(proto::LockOwner { kind: 1, number: 0 }), first: 2, last: 1 };
    assert_eq!(Op::try_from(op(op::Kind::Unlock(backwards))).unwrap_err().field, "unlock.last");
    let read = proto::SetAccessTimes { times: vec![proto::AccessTime::default()] };
    let wrong = Op::try_from(op(op::Kind::SetAccessTimes(read))).unwrap_err();
    assert_eq!(wrong.field, "set_access_times.times.inode");
    let refusal = proto::Outcome { kind: Some(outcome::Kind::Refusal(99)) };
    let error = Outcome::try_from(refusal).unwrap_err();
    assert_eq!(error.to_string(), "outcome.refusal: unknown value 99");
}

#[test]
fn callers_round_trip_and_absent_means_root() {
    for sent in [
        Caller::ROOT,
        Caller { uid: 0, gid: 7, groups: vec![] },
        Caller { uid: 1, gid: 2, groups: vec![3, 3] },
    ] {
        assert_eq!(caller("caller", write_caller(&sent)), Ok(sent));
    }
    let many = proto::Caller { uid: 1, gid: 1, groups: vec![9; 1_025] };
    assert_eq!(caller("x", Some(many)).unwrap_err().to_string(), "x: 1025 groups exceed the limit of 1024");
}

#[test]
fn single_fields_are_validated() {
    assert_eq!(nonce("x", &[7; 16]), Ok([7; 16]));
    assert_eq!(nonce("x", &[7; 15]).unwrap_err().to_string(), "x: a nonce has 16 bytes, not 15");
    assert!(session("x", 0).is_err() && session("x", 1).is_ok());
    assert!(slot("x", 4095).is_ok() && slot("x", 4096).is_err() && slot("x", 65_536).is_err());
    assert!(count("x", 1).is_ok() && count("x", 0).is_err());
    assert!(part_index("x", 63).is_ok() && part_index("x", 64).is_err() && part_index("x", 256).is_err());
    assert_eq!((server(0), server(7)), (None, Some(ServerId(7))));
    assert_eq!(required::<u8>("x", None).unwrap_err().to_string(), "x: missing");
}

/// Feeds damaged messages and random bytes to every decoder.
#[test]
fn malformed_input_never_panics() {
    let mut rng = stream(2, "rubbish messages", 0, 0);
    let mut decoded = 0;
    for round in 0..6_000 {
        let mut bytes = match round % 4 {
            0 => proto::Op::from(&op(&mut rng)).encode_to_vec(),
            1 => proto::Query::from(&query(&mut rng)).encode_to_vec(),
            2 => proto::Outcome::from(&outcome(&mut rng)).encode_to_vec(),
            _ => (0..rng.below(64)).map(|_| rng.word() as u8).collect(),
        };
        for _ in 0..rng.below(4) {
            if !bytes.is_empty() {
                let at = rng.below(bytes.len() as u64) as usize;
                bytes[at] ^= 1 << rng.below(8);
            }
        }
        bytes.truncate(rng.between(0, 3 * bytes.len() as u64) as usize);
        decoded += decode_everything(&Bytes::from(bytes));
    }
    assert!(decoded > 1_000, "too few inputs reached the conversions: {decoded}");
}

/// Returns how many decoders accepted the bytes.
fn decode_everything(bytes: &Bytes) -> u32 {
    fn plain<M: Message + Default>(bytes: &Bytes) -> u32 {
        u32::from(M::decode(bytes.clone()).is_ok())
    }
    fn domain<M: Message + Default, T: TryFrom<M>>(bytes: &Bytes) -> u32 {
        M::decode(bytes.clone()).map_or(0, |message| {
            let _ignored = T::try_from(message).is_ok();
            1
        })
    }
    domain::<proto::Op, Op>(bytes)
        + domain::<proto::Query, Query>(bytes)
        + domain::<proto::Outcome, Outcome>(bytes)
        + plain::<metadata::OpenSessionRequest>(bytes)
        + plain::<metadata::MutateRequest>(bytes)
        + plain::<metadata::MutateReply>(bytes)
        + plain::<metadata::QueryRequest>(bytes)
        + plain::<metadata::QueryReply>(bytes)
        + plain::<raft::RaftMessage>(bytes)
        + plain::<raft::InquireReply>(bytes)
        + plain::<raft::FetchSnapshotReply>(bytes)
        + plain::<cluster::StatusReply>(bytes)
        + plain::<cluster::JoinReplicaRequest>(bytes)
        + plain::<rpc::Hello>(bytes)
        + plain::<rpc::StatusDetail>(bytes)
}

#[test]
fn the_bytes_of_inline_slices_follow_their_job() {
    let mut rng = stream(1, "jobs", 0, 0);
    let stored = SliceInfo { parts: vec![Some(ServerId(1))], inline: Bytes::new(), ..info(&mut rng) };
    let inline = |bytes: &'static [u8]| SliceInfo {
        length: bytes.len() as u32,
        parts: Vec::new(),
        inline: Bytes::from_static(bytes),
        ..stored.clone()
    };
    let slices = vec![inline(b"one"), stored.clone(), inline(b"three")];
    let inode = inode(&mut rng);
    let target = stored.class.into();
    let sent = CompactionJob {
        number: 7,
        inode,
        target,
        rewrites: true,
        extents: vec![extent(&mut rng)],
        slices,
        splits: vec![2],
    };
    let (message, bytes) = put_job(sent.clone());
    assert_eq!(bytes, "onethree");
    assert_eq!(job(message.clone(), bytes.clone()), Ok(sent));
    assert_eq!(job(message, bytes.slice(1..)).unwrap_err().field, "job.slices");
}

fn local_change(rng: &mut ChaCha8Rng) -> LocalChange {
    let action = if rng.chance(500_000) {
        LocalAction::Op { op: op(rng), created: maybe(rng, inode) }
    } else {
        LocalAction::Append(LocalAppend {
            inode: inode(rng),
            offset: rng.word(),
            bytes: value(rng),
            slices: Vec::from_iter(maybe(rng, info)),
            mtime: time(rng),
            clear_set_id: rng.chance(500_000),
            key: mooseng_core::key::KeyVersion::from_raw(rng.below(2) as u32)
                .map(|version| (version, mooseng_core::key::WrappedKey([7; 40]))),
        })
    };
    LocalChange { caller: Caller { uid: rng.below(2) as u32, ..Caller::ROOT }, time: time(rng), action }
}

fn local_batch(rng: &mut ChaCha8Rng) -> LocalBatch {
    LocalBatch {
        group: GroupId(rng.between(1, 3)),
        slot: inode(rng).slot(),
        tenure: rng.below(3),
        used: several(rng, inode),
        changes: several(rng, local_change),
        returned: several(rng, inode),
        wanted: several(rng, inode),
        is_forced: rng.chance(500_000),
        spares: rng.below(3) as u32,
        spares_for: rng.chance(500_000).then_some(InodeId::ROOT),
    }
}

fn id_range(rng: &mut ChaCha8Rng) -> IdRange {
    IdRange { first: inode(rng), count: rng.between(1, 1_024) as u32 }
}

#[test]
fn batches_and_their_answers_round_trip() {
    let rng = &mut stream(1, "batches", 0, 0);
    for _ in 0..200 {
        let sent = Op::Batch(Box::new(local_batch(rng)));
        assert_eq!(Op::try_from(over_the_wire(&proto::Op::from(&sent))), Ok(sent));
        let grant = DirectoryGrant {
            directory: inode(rng),
            ids: several(rng, id_range),
            credit: CREDIT_MAX,
            may_mkdir: rng.chance(500_000),
        };
        let sent: Outcome = Ok(Answer::Batch(Box::new(BatchAnswer {
            tenure: rng.below(3),
            applied: rng.below(3) as u32,
            refusal: maybe(rng, |rng| *rng.pick(&REFUSALS)),
            created: several(rng, id_range),
            spares: vec![grant.clone(); rng.below(2) as usize],
            grants: vec![grant],
            budget: BUDGET_MAX,
            limits: BatchLimits { bytes_max: 1, links_max: 2, inline_copies: 3 },
            near_limit: maybe(rng, |rng| (0..rng.below(3) as u32).map(Owner::Group).collect()),
            time: time(rng),
        })));
        assert_eq!(Outcome::try_from(over_the_wire(&proto::Outcome::from(&sent))), Ok(sent));
    }
}

#[test]
fn nested_and_oversized_batches_are_malformed() {
    let rng = &mut stream(1, "bad batches", 0, 0);
    let action = LocalAction::Op { op: Op::Batch(Box::new(local_batch(rng))), created: None };
    let nested =
        LocalBatch { changes: vec![LocalChange { action, ..local_change(rng) }], ..local_batch(rng) };
    let oversized = LocalBatch { used: vec![InodeId::ROOT; BATCH_DIRECTORIES_MAX + 1], ..local_batch(rng) };
    for (batch, field) in [(nested, "batch.changes.op"), (oversized, "batch.used")] {
        assert_eq!(Op::try_from(proto::Op::from(&Op::Batch(Box::new(batch)))).unwrap_err().field, field);
    }
}
