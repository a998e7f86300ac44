//! Tests of images: round trips, damage and unsupported formats.

use super::{
    FORMAT, HEADER_BYTES, ImageChunks, PREFIX_BYTES, RECORD_BYTES_MAX, Restorer, header, image, restore,
    unsupported_format,
};
use crate::apply::apply;
use crate::command::{Command, CommandKind};
use crate::fixtures::apply_next;
use crate::{State, StateConfig, check};
use bytes::Bytes;
use mooseng_core::class::StorageClass;
use mooseng_core::id::{IdKind, InodeId, ServerId, SessionId, SliceId};
use mooseng_core::level::Level;
use mooseng_core::namespace::{
    Caller, CommitTerms, FileExtent, Name, NewSlice, Op, Target, XATTR_NAME_BYTES_MAX, XATTR_VALUE_BYTES_MAX,
    XattrMode, XattrName,
};
use mooseng_core::random::{self, Rng};
use mooseng_core::time::{Stamp, WallTime};
use mooseng_meta_raft::stream::CHUNK_BYTES_MIN;

/// A state with records in every table and names of varied lengths.
fn populated(files: u64) -> State {
    let mut state = State::new(StateConfig { name_hash_bits: 9, ..StateConfig::default() });
    let mut rng = random::stream(files, "image", 0, 0);
    let session = SessionId(1);
    let mut kinds = vec![
        CommandKind::OpenSession { nonce: [1; 16], caches: false },
        CommandKind::OpenSession { nonce: [2; 16], caches: true },
        CommandKind::AllotReplica { server: ServerId(4), nonce: [9; 16] },
    ];
    kinds.extend(data(files));
    let mut before = Name::new(&b"nothing"[..]).unwrap();
    for sequence in 1..=files {
        let mut name = sequence.to_string().into_bytes();
        name.resize(name.len().max(rng.between(1, 255) as usize), b'x');
        let (parent, name) = (InodeId::ROOT, Name::new(name).unwrap());
        let op = match rng.below(4) {
            0 => Op::Mkdir { parent, name, mode: 0o755, umasked: 0, uid: 3, gid: 4 },
            1 => Op::Create { parent, name, mode: 0o644, umasked: 0, uid: 3, gid: 4 },
            2 => {
                let target = Target::new(vec![b't'; rng.between(1, 4_095) as usize]).unwrap();
                Op::Symlink { parent, name, target, uid: 3, gid: 4 }
            }
            _ => Op::Unlink { parent, name: before.clone(), expected: None },
        };
        if let Op::Create { name, .. } | Op::Symlink { name, .. } = &op {
            before = name.clone();
        }
        let low_water = sequence.saturating_sub(7).max(1);
        kinds.push(CommandKind::Mutate {
            session,
            sequence,
            low_water,
            slot: op.slot(),
            op,
            caller: Caller::ROOT,
            plan: None,
        });
    }
    for (index, kind) in (1..).zip(kinds) {
        let command = Command {
            time: WallTime(-5),
            elapsed: Default::default(),
            stamp: Stamp(index * 3),
            region: 2,
            deleted_max: u32::MAX,
            kind,
        };
        apply(&mut state, index, &command);
    }
    assert_eq!(check(&state), Ok(()));
    assert!(files < 50 || state.namespace.orphans_from(None).next().is_some(), "expected an orphan");
    state
}

/// Commands with which a second session creates a file that has slices in every state.
fn data(seed: u64) -> Vec<CommandKind> {
    let mut rng = random::stream(seed, "image data", 0, 0);
    let (session, parent) = (SessionId(2), InodeId::ROOT);
    let file = InodeId::new(2, IdKind::File, parent.slot(), 2).unwrap();
    let slice = |counter| SliceId::new(2, parent.slot(), counter).unwrap();
    let class = StorageClass::new(30, 34 - 2, false).unwrap();
    let mut ops = vec![
        Op::SetClass { inode: parent, class: class.into() },
        Op::Create {
            parent,
            name: Name::new(&b"data"[..]).unwrap(),
            mode: 0o600,
            umasked: 0,
            uid: 3,
            gid: 4,
        },
        Op::GrantSlices { inode: file, count: 40 },
    ];
    for counter in 1..=30 {
        let parts = (0..62).map(|part| (part != 3).then_some(ServerId(1 + part))).collect();
        let info = NewSlice::stored(slice(counter), class, 1_000, parts);
        let offset = rng.below(40_000);
        let extent = FileExtent { offset, length: 900, slice: info.slice, slice_offset: 100 };
        let (slices, extents) = (vec![info], vec![extent]);
        ops.push(Op::Commit {
            inode: file,
            slices,
            extents,
            mtime: WallTime(counter as i64),
            terms: CommitTerms::default(),
        });
    }
    // The longest possible record.
    let attribute = XattrName::new([&b"user."[..], &[b'n'; XATTR_NAME_BYTES_MAX - 5]].concat()).unwrap();
    let value = vec![b'v'; XATTR_VALUE_BYTES_MAX].into();
    ops.push(Op::SetXattr { inode: file, name: attribute, value, mode: XattrMode::Set });
    ops.push(Op::AbandonSlices { slices: vec![slice(31)] });
    ops.push(Op::Punch { inode: file, offset: 0, length: 10_000 });
    let inline =
        NewSlice { inline: Bytes::from_static(b"small"), ..NewSlice::stored(slice(32), class, 5, vec![]) };
    ops.push(Op::Commit {
        inode: file,
        slices: vec![inline],
        extents: vec![FileExtent { offset: 50_000, length: 5, slice: slice(32), slice_offset: 0 }],
        mtime: WallTime(9),
        terms: CommitTerms::default(),
    });
    let mut kinds: Vec<CommandKind> = (1..)
        .zip(ops)
        .map(|(sequence, op)| CommandKind::Mutate {
            session,
            sequence,
            low_water: 1,
            slot: op.slot(),
            op,
            caller: Caller::ROOT,
            plan: None,
        })
        .collect();
    let (address, rack) = ("chunk-1:9422".into(), "left".into());
    kinds.push(CommandKind::RegisterServer {
        server: ServerId(1),
        process: ServerId(1),
        kind: Default::default(),
        address,
        rack,
    });
    kinds
}

#[test]
fn an_image_round_trips() {
    let xattr_bytes = 1 + 8 + 4 + XATTR_NAME_BYTES_MAX + 4 + XATTR_VALUE_BYTES_MAX + 1;
    for files in [0, 1, 200, 3_000] {
        let state = populated(files);
        assert!(
            state.extents().count() > 5
                && state.data.garbage().count() > 0
                && state.data.pending().count() == 8
        );
        for chunk_bytes in [CHUNK_BYTES_MIN, 5_000, 1 << 20] {
            let chunks: Vec<Bytes> = ImageChunks::new(state.clone(), chunk_bytes).collect();
            let bytes_max = chunk_bytes.max(HEADER_BYTES + RECORD_BYTES_MAX);
            let longest = chunks.iter().map(Bytes::len).max();
            assert!(longest.is_some_and(|bytes| bytes <= bytes_max));
            assert!(
                chunk_bytes > RECORD_BYTES_MAX || longest == Some(HEADER_BYTES + xattr_bytes),
                "one chunk holds the longest record"
            );
            let restored = restore(chunks).unwrap();
            assert_eq!(restored.hash(), state.hash());
            assert_eq!(check(&restored), Ok(()));
            assert_eq!(restored.data.usage(), state.data.usage());
            assert_eq!(restored.config(), state.config());
            assert!(ImageChunks::new(restored, 5_000).eq(ImageChunks::new(state.clone(), 5_000)));
        }
    }
}

#[test]
fn a_restored_state_applies_commands_like_the_original() {
    let mut original = populated(300);
    let mut restored = restore(image(&original)).unwrap();
    let session = SessionId(1);
    for sequence in 294..400 {
        let name = Name::new(format!("later {sequence}").into_bytes()).unwrap();
        let op = Op::Create { parent: InodeId::ROOT, name, mode: 0, umasked: 0, uid: 0, gid: 0 };
        let kind = CommandKind::Mutate {
            session,
            sequence,
            low_water: 294,
            slot: op.slot(),
            op,
            caller: Caller::ROOT,
            plan: None,
        };
        let command = Command {
            time: WallTime(1),
            elapsed: Default::default(),
            stamp: Stamp(1),
            region: 0,
            deleted_max: u32::MAX,
            kind,
        };
        let index = original.applied() + 1;
        // The first few retry requests from before the image was taken.
        assert_eq!(apply(&mut original, index, &command), apply(&mut restored, index, &command));
        assert_eq!(original.hash(), restored.hash());
    }
}

#[test]
fn an_image_excludes_later_changes() {
    let mut state = populated(500);
    let hash = state.hash();
    let mut chunks = ImageChunks::new(state.clone(), CHUNK_BYTES_MIN);
    let mut taken = vec![chunks.next().unwrap()];
    for number in 0..400_u32 {
        let name = Name::new(format!("new {number}").into_bytes()).unwrap();
        let op = Op::Mkdir { parent: InodeId::ROOT, name, mode: 0, umasked: 0, uid: 0, gid: 0 };
        let sequence = 1_000 + u64::from(number);
        let kind = CommandKind::Mutate {
            session: SessionId(2),
            sequence,
            low_water: sequence,
            slot: op.slot(),
            op,
            caller: Caller::ROOT,
            plan: None,
        };
        let index = state.applied() + 1;
        apply(
            &mut state,
            index,
            &Command {
                time: WallTime(0),
                elapsed: Default::default(),
                stamp: Stamp(0),
                region: 0,
                deleted_max: u32::MAX,
                kind,
            },
        );
        taken.extend(chunks.next());
    }
    taken.extend(chunks);
    assert_eq!(restore(taken).unwrap().hash(), hash);
    assert_ne!(state.hash(), hash);
}

fn refusal(chunks: &[Bytes]) -> String {
    restore(chunks.to_vec()).err().map_or_else(String::new, |error| error.to_string())
}

#[test]
fn invalid_images_are_refused_with_a_one_line_error() {
    let chunks: Vec<Bytes> = ImageChunks::new(populated(200), 4_096).collect();
    assert!(chunks.len() > 4);
    assert_eq!(refusal(&[]), "image refused: truncated after 0 chunks: no trailer");
    assert_eq!(refusal(&chunks[..2]), "image refused: truncated after 2 chunks: no trailer");
    assert_eq!(refusal(&chunks[1..]), "image refused: chunk 0: damaged, or out of order");
    let mut swapped = chunks.clone();
    swapped.swap(1, 2);
    assert_eq!(refusal(&swapped), "image refused: chunk 1: damaged, or out of order");
    let mut longer = chunks.clone();
    longer.push(chunks[0].clone());
    let ordinal = chunks.len();
    assert_eq!(refusal(&longer), format!("image refused: chunk {ordinal}: damaged, or out of order"));
    let mut newer = chunks.clone();
    newer[0] = Bytes::from([&b"mng-img\x63"[..], &chunks[0][8..]].concat());
    let expected =
        format!("image refused: chunk 0: format 99, this build reads {FORMAT}: use the build that wrote it");
    assert_eq!(refusal(&newer), expected);
    let mut restorer = Restorer::default();
    assert!(restorer.chunk(b"garbage").is_err());
    assert!(restorer.chunk(&chunks[0]).is_err(), "chunks after an error are refused");
    assert!(restorer.finish().is_err());
}

#[test]
fn any_flipped_bit_is_detected() {
    let chunks: Vec<Bytes> = ImageChunks::new(populated(60), 2_048).collect();
    let mut rng = random::stream(3, "flips", 0, 0);
    for _ in 0..2_000 {
        let mut damaged = chunks.clone();
        let which = rng.below(chunks.len() as u64) as usize;
        let mut bytes = damaged[which].to_vec();
        let at = rng.below(bytes.len() as u64) as usize;
        bytes[at] ^= 1 << rng.below(8);
        damaged[which] = Bytes::from(bytes);
        assert!(restore(damaged).is_err(), "byte {at} of chunk {which}");
    }
}

#[test]
fn malformed_records_with_a_valid_checksum_are_refused() {
    let chunks: Vec<Bytes> = ImageChunks::new(populated(60), 1 << 20).collect();
    let mut rng = random::stream(4, "rubbish", 0, 0);
    for _ in 0..3_000 {
        let mut records = chunks[0][HEADER_BYTES..].to_vec();
        for _ in 0..rng.between(1, 4) {
            let at = rng.below(records.len() as u64) as usize;
            match rng.below(3) {
                0 => records[at] = rng.word() as u8,
                1 => records.truncate(at.max(1)),
                _ => drop(records.drain(at..(at + 3).min(records.len()))),
            }
            if records.is_empty() {
                break;
            }
        }
        let chunk = [&header(FORMAT, 0, &records)[..], &records].concat();
        let restored = restore([Bytes::from(chunk)]);
        let intact = records == chunks[0][HEADER_BYTES..];
        assert_eq!(restored.is_ok(), intact, "a changed image was accepted");
    }
}

/// Commands that leave one live, one garbage and one pending slice, and register a chunk server.
fn written_twice() -> Vec<CommandKind> {
    let inode = InodeId::new(1, IdKind::File, InodeId::ROOT.slot(), 2).unwrap();
    let slice = |counter| SliceId::new(1, inode.slot(), counter).unwrap();
    let commit = |counter, length| {
        let (slice, class) = (slice(counter), StorageClass::default());
        let info = NewSlice::stored(slice, class, length, vec![Some(ServerId(6)), Some(ServerId(7))]);
        let extent = FileExtent { offset: 4_096, length: length - 1, slice, slice_offset: 1 };
        Op::Commit {
            inode,
            slices: vec![info],
            extents: vec![extent],
            mtime: WallTime(8),
            terms: CommitTerms::default(),
        }
    };
    let ops = [Op::GrantSlices { inode, count: 3 }, commit(1, 100), commit(2, 200)];
    let mutate = |(sequence, op): (u64, Op)| {
        let (session, low_water, slot) = (SessionId(1), sequence, op.slot());
        CommandKind::Mutate { session, sequence, low_water, slot, op, caller: Caller::ROOT, plan: None }
    };
    let mut kinds: Vec<CommandKind> = (2..).zip(ops).map(mutate).collect();
    let (address, rack) = ("h:1".into(), "r".into());
    kinds.push(CommandKind::RegisterServer {
        server: ServerId(6),
        process: ServerId(6),
        kind: Default::default(),
        address,
        rack,
    });
    // Add an orphan and an extended attribute.
    let (parent, name) = (InodeId::ROOT, Name::new(&b"g"[..]).unwrap());
    let create = Op::Create { parent, name: name.clone(), mode: 0o600, umasked: 0, uid: 0, gid: 0 };
    let attribute = XattrName::new(&b"user.a"[..]).unwrap();
    let value = Bytes::from_static(b"v");
    let set_xattr = Op::SetXattr { inode, name: attribute, value, mode: XattrMode::Set };
    kinds.extend((5..).zip([create, Op::Unlink { parent, name, expected: None }, set_xattr]).map(mutate));
    kinds
}

/// Images persist on disk and in archives, so a format's encoding must never change.
#[test]
fn the_bytes_of_a_small_image_are_pinned() {
    let mut state = State::new(StateConfig::default());
    let (parent, name) = (InodeId::ROOT, Name::new(&b"f"[..]).unwrap());
    let op = Op::Create { parent, name, mode: 0o640, umasked: 0, uid: 1, gid: 2 };
    let mutate = CommandKind::Mutate {
        session: SessionId(1),
        sequence: 1,
        low_water: 1,
        slot: op.slot(),
        op,
        caller: Caller::ROOT,
        plan: None,
    };
    let allot = CommandKind::AllotReplica { server: ServerId(5), nonce: [4; 16] };
    let open = |nonce: u8, caches| CommandKind::OpenSession { nonce: [nonce; 16], caches };
    let mut kinds = vec![open(3, false), mutate, allot];
    kinds.extend(written_twice());
    kinds.push(open(5, true));
    for (index, kind) in (1..).zip(kinds) {
        let command = Command {
            time: WallTime(7),
            elapsed: Default::default(),
            stamp: Stamp(9),
            region: 1,
            deleted_max: u32::MAX,
            kind,
        };
        apply(&mut state, index, &command);
    }
    let chunks: Vec<Bytes> = image(&state).collect();
    let lines: Vec<String> = chunks[0]
        .chunks(32)
        .map(|line| line.iter().map(|byte| format!("{byte:02x}")).collect::<String>())
        .collect();
    assert_eq!(lines, PINNED, "{lines:#?}");
}

const PINNED: [&str; 29] = [
    "6d6e672d696d671100000000780300002a388276003700000002000000000000",
    "00e803000000000000e8fd00000001000000000000a086010000000000000400",
    "00001000008051010005000000000b0000000000000009000000000000000000",
    "0000000000000700000000000000010000000000000000000000070000000000",
    "0000000300000000000000e9030000000000000001010000000000000102ed01",
    "0200000000000000000000000100000000000001000000000000000007000000",
    "0000000007000000000000000400000000000000010100008051010000000000",
    "000000000000000000000000000000000001020000000050520401a081010001",
    "000100000002000000c710000000000000070000000000000008000000000000",
    "000700000000000000040000000000000001010000c700000000000000010000",
    "0000000001000000000000000000010300000000505204018001000001000000",
    "0000000000000000000000000000070000000000000007000000000000000700",
    "0000000000000200000000000000010100000000000000000000000000000000",
    "00000000000000000000000201000000000000010159445fee21757a02000000",
    "0050520401016600032505040000000000000000040100000000000000100303",
    "0303030303030303030303030303070000000000000000040200000000000000",
    "1005050505050505050505050505050505010000000000000000050100000000",
    "00000007000000000000000a0000000000000001000605000000000000001004",
    "040404040404040404040404040404e803000000000000000802000000005052",
    "0406000000757365722e61010000007600090300000000505204000a02000000",
    "00505204c710000000000000020000000050520401000000c7000000000b0200",
    "00000050520401000000c8000000c80000000100000002200000000000000101",
    "0000020600000000000000070000000000000000000c03000000005052040100",
    "000000000000000d010000000050520401010000020600000000000000070000",
    "0000000000000e25050400000000000000000f06000000000000000300000068",
    "3a31010000007206000000000000000000001002000000000000000075010000",
    "00000000000100000000000000000000a5010000000000000101000000000000",
    "000000000000000000c71000000000000000000000000000000000ff0d8a1841",
    "4833bc5480d6ce0920068269",
];

#[test]
fn an_image_has_the_format_of_its_level() {
    let mut state = populated(60);
    for (level, format) in [(Level::OLDEST, 17), (Level::TEST, 216), (Level::OLDEST, 216)] {
        let before = state.level();
        apply_next(&mut state, CommandKind::RaiseLevel { level });
        let chunks: Vec<Bytes> = image(&state).collect();
        assert_eq!(chunks[0][PREFIX_BYTES - 1], format);
        let restored = restore(chunks).unwrap();
        assert_eq!((restored.level(), restored.hash()), (level.max(before), state.hash()));
    }
    let raised = State::new(StateConfig { level: Level::TEST, ..StateConfig::default() });
    assert_ne!(raised.hash(), State::new(StateConfig::default()).hash());
}

#[test]
fn an_image_from_before_the_first_level_is_refused() {
    let chunk = image(&State::new(StateConfig::default())).next().expect("a first chunk");
    let records = &chunk[HEADER_BYTES..];
    for format in 1..=10 {
        let old = [&header(format, 0, records)[..], records].concat();
        assert_eq!(unsupported_format(&old), Some(format));
        let line = refusal(&[old.into()]);
        assert!(line.ends_with("use the build that wrote it"), "{line}");
    }
}

#[test]
fn an_image_keeps_inline_data() {
    let state = populated(9);
    assert_eq!(restore(image(&state)).unwrap().hash(), state.hash());
}

#[test]
fn an_unsupported_format_is_detected_from_the_prefix() {
    let whole: Bytes = image(&State::new(StateConfig::default())).next().expect("a first chunk");
    assert_eq!(unsupported_format(&whole[..PREFIX_BYTES]), None);
    let mut newer = whole[..PREFIX_BYTES].to_vec();
    let format = super::format_of(Level::NEWEST) + 1;
    newer[PREFIX_BYTES - 1] = format;
    assert_eq!(unsupported_format(&newer), Some(format));
    assert_eq!(unsupported_format(&newer[..PREFIX_BYTES - 1]), None, "truncation counts as damage");
    assert_eq!(unsupported_format(b"something else"), None);
}
