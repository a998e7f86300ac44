//! Snapshot tests with fault injection.

use super::layout::{BLOCK_BYTES, FOOTER, FOOTER_BYTES, Footer, HEADER, SnapshotHeader};
use super::{Manifest, SnapshotReader, SnapshotWriter, list, open_directory, remove};
use crate::envelope::Envelope;
use crate::error::StorageError;
use crate::testing::{Faults, MachineEnd, TestMachine, hex};
use bytes::{Bytes, BytesMut};
use mooseng_core::env::Machine;
use mooseng_core::id::GroupId;
use mooseng_core::random::{Rng, mix, stream};

const DIRECTORY: &str = "snapshots";
const PATH: &str = "snapshots/00000000000000000042.snapshot";

fn image(len: usize) -> Bytes {
    (0..len as u64).map(|at| mix(at) as u8).collect::<Vec<u8>>().into()
}

async fn write(machine: &TestMachine, len: usize, piece: usize) -> Manifest {
    open_directory(&machine.env(), DIRECTORY).await.unwrap();
    let meta = Bytes::from_static(b"members");
    let mut writer =
        SnapshotWriter::create(&machine.env(), DIRECTORY, GroupId(1), 42, 7, meta).await.unwrap();
    for piece in image(len).chunks(piece) {
        writer.write(Bytes::copy_from_slice(piece)).await.unwrap();
    }
    writer.finish().await.unwrap()
}

async fn read(machine: &TestMachine) -> Result<(Manifest, Bytes), StorageError> {
    let (mut reader, manifest) = SnapshotReader::open(&machine.env(), DIRECTORY, 42).await?;
    let mut bytes = BytesMut::new();
    while let Some(piece) = reader.next().await? {
        bytes.extend_from_slice(&piece);
    }
    assert_eq!(reader.next().await?, None, "reading past the end returns None again");
    Ok((manifest, bytes.freeze()))
}

fn written(len: usize) -> (TestMachine, Manifest) {
    let machine = TestMachine::new(1);
    let manifest = machine.finish(write(&machine, len, 10_000));
    (machine, manifest)
}

#[test]
fn the_bytes_are_pinned() {
    let (machine, manifest) = written(100);
    insta::assert_snapshot!(hex(&machine.dump()[PATH]));
    insta::assert_snapshot!(hex(&manifest.encode()));
}

#[test]
fn an_image_round_trips_with_any_write_size() {
    for len in [0, 1, BLOCK_BYTES - 1, BLOCK_BYTES, BLOCK_BYTES + 1, 3 * BLOCK_BYTES, 200_000] {
        let mut roots = Vec::new();
        for piece in [1_000, BLOCK_BYTES, 1 << 20] {
            let machine = TestMachine::new(1);
            let manifest = machine.finish(write(&machine, len, piece));
            assert_eq!((manifest.group, manifest.index, manifest.term), (GroupId(1), 42, 7));
            assert_eq!((manifest.bytes, &manifest.meta[..]), (len as u64, &b"members"[..]));
            assert_eq!(machine.finish(read(&machine)), Ok((manifest.clone(), image(len))));
            assert_eq!(Manifest::decode(&manifest.encode()), Some(manifest.clone()));
            roots.push(manifest.root);
        }
        assert!(roots.iter().all(|root| *root == roots[0]));
    }
}

#[test]
fn read_at_returns_any_range() {
    let len = 200_000;
    let (machine, _) = written(len);
    machine.finish(async {
        let (reader, _) = SnapshotReader::open(&machine.env(), DIRECTORY, 42).await.unwrap();
        let mut rng = stream(1, "parts", 0, 0);
        for _ in 0..200 {
            let offset = rng.below(len as u64 + 10);
            let part = *rng.pick(&[0, 1, 4_096, BLOCK_BYTES, 150_000, usize::MAX]);
            let start = (offset as usize).min(len);
            let end = start.saturating_add(part).min(len);
            assert_eq!(reader.read_at(offset, part).await.unwrap(), image(len)[start..end]);
        }
    });
}

/// After a power loss at any point the snapshot is complete or absent, and partial files are removed.
#[test]
fn a_snapshot_is_complete_or_absent_after_a_crash() {
    let whole = TestMachine::new(1);
    whole.finish(write(&whole, 150_000, 50_000));
    let (operations, _) = whole.operations();
    let (mut complete, mut cleaned) = (0, 0);
    for crash_at in 0..operations {
        for seed in 0..4 {
            let machine = TestMachine::new(seed);
            let faults = Faults { crash_at: Some(crash_at), ..Faults::default() };
            assert_eq!(machine.run(faults, write(&machine, 150_000, 50_000)), MachineEnd::Crashed);
            machine.lose_power();
            cleaned += machine.dump().len();
            let listed = machine.finish(async {
                open_directory(&machine.env(), DIRECTORY).await.unwrap();
                list(&machine.env(), DIRECTORY).await.unwrap()
            });
            assert_eq!(machine.dump().len(), listed.len(), "nothing partial is left");
            match machine.finish(read(&machine)) {
                Ok((_, bytes)) => {
                    assert_eq!((bytes, listed), (image(150_000), vec![42]));
                    complete += 1;
                }
                Err(error) => {
                    assert_eq!((error, listed), (StorageError::Absent { file: PATH.to_owned() }, vec![]));
                }
            }
        }
    }
    assert!(complete > 0 && cleaned > complete, "{complete} complete, {cleaned} files");
}

/// Bit flips, truncation and unreadable sectors each produce a one-line error.
#[test]
fn damage_is_always_detected() {
    let len = BLOCK_BYTES + 500;
    let (machine, _) = written(len);
    let bytes = machine.dump()[PATH].clone();
    let result = |change: &dyn Fn(&mut Vec<u8>)| {
        machine.alter(PATH, |file| {
            file.clone_from(&bytes);
            change(file);
        });
        machine.finish(read(&machine))
    };
    let near_the_ends = (0..200).chain(bytes.len() - 700..bytes.len());
    for at in near_the_ends.chain((200..bytes.len()).step_by(1_009)) {
        let error = result(&|file| file[at] ^= 1).unwrap_err();
        assert!(!error.to_string().contains('\n') && error.to_string().starts_with(PATH), "{error}");
        assert!(result(&|file| file.truncate(at)).is_err(), "truncated to {at}");
    }
    assert!(result(&|file| file.push(0)).is_err());
    assert_eq!(result(&|_| ()).unwrap().1, image(len));
    machine.with_images(|images| _ = images.unreadable.insert((PATH.to_owned(), 50)));
    let error = result(&|_| ()).unwrap_err();
    assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
}

#[test]
fn foreign_and_truncated_files_are_reported_as_damage() {
    let (machine, _) = written(100);
    let line = |bytes: &[u8]| {
        machine.alter(PATH, |file| *file = bytes.to_vec());
        machine.finish(read(&machine)).unwrap_err().to_string()
    };
    let whole = machine.dump()[PATH].clone();
    assert_eq!(
        line(b"GIF89a......"),
        format!("{PATH}: its magic number is wrong; recovery needs another replica")
    );
    assert_eq!(
        line(&whole[..whole.len() - 1]),
        format!("{PATH}: it is truncated, or its footer fails its checksum; recovery needs another replica")
    );
}

/// A header or footer of a newer version must not make the caller treat the snapshot as lost.
#[test]
fn another_version_is_refused_not_reported_as_damage() {
    let (machine, _) = written(100);
    let whole = machine.dump()[PATH].clone();
    let header = Envelope { version: 2, ..HEADER }.seal(b"");
    let mut footer = whole.clone();
    let at = footer.len() - FOOTER_BYTES;
    let sealed = Envelope { version: 2, ..FOOTER }.seal(&whole[at + 16..whole.len() - 4]);
    footer.splice(at.., sealed);
    for bytes in [header, footer] {
        machine.alter(PATH, |file| file.clone_from(&bytes));
        let error = machine.finish(read(&machine)).unwrap_err();
        assert!(matches!(error, StorageError::Refused { .. }), "{error:?}");
        let wanted = "this snapshot has format version 2, and this program knows 1; start the version of MooseNG \
                      that wrote it";
        assert_eq!(error.to_string(), format!("{PATH}: {wanted}"));
    }
}

/// Intact blocks in the wrong order fail their checksums.
#[test]
fn swapped_blocks_are_detected() {
    let (machine, _) = written(3 * BLOCK_BYTES);
    let header =
        SnapshotHeader { group: GroupId(1), index: 42, term: 7, meta: Bytes::from_static(b"members") };
    let (start, size) = (header.encode().len(), BLOCK_BYTES + 8);
    machine.alter(PATH, |file| {
        let first = file[start..start + size].to_vec();
        file.copy_within(start + size..start + 2 * size, start);
        file[start + size..start + 2 * size].copy_from_slice(&first);
    });
    let error = machine.finish(read(&machine)).unwrap_err();
    assert_eq!(
        error.to_string(),
        format!("{PATH}: block 0 fails its checksum; recovery needs another replica")
    );
}

#[test]
fn an_unfinished_snapshot_is_replaced_and_an_old_one_removed() {
    let machine = TestMachine::new(1);
    machine.finish(async {
        open_directory(&machine.env(), DIRECTORY).await.unwrap();
        let env = machine.env();
        let create = |term| SnapshotWriter::create(&env, DIRECTORY, GroupId(1), 42, term, Bytes::new());
        let mut dropped = create(1).await.unwrap();
        dropped.write(image(100_000)).await.unwrap();
        drop(dropped);
        assert_eq!(list(&machine.env(), DIRECTORY).await.unwrap(), []);
        assert_eq!(create(2).await.unwrap().finish().await.unwrap().term, 2);
        assert_eq!(list(&machine.env(), DIRECTORY).await.unwrap(), [42]);
        let (mut reader, _) = SnapshotReader::open(&machine.env(), DIRECTORY, 42).await.unwrap();
        remove(&machine.env(), DIRECTORY, 42).await.unwrap();
        remove(&machine.env(), DIRECTORY, 42).await.unwrap();
        assert_eq!(list(&machine.env(), DIRECTORY).await.unwrap(), []);
        assert_eq!(reader.next().await.unwrap(), None, "an open snapshot can still be read");
        assert_eq!(list(&machine.env(), "elsewhere").await.unwrap(), []);
    });
}

#[test]
fn random_bytes_do_not_decode() {
    let mut rng = stream(1, "random", 0, 0);
    for _ in 0..5_000 {
        let mut bytes: Vec<u8> = (0..rng.below(40)).flat_map(|_| rng.word().to_le_bytes()).collect();
        assert_eq!(Manifest::decode(&bytes), None);
        let magic = *rng.pick(&[b"MOOSESNP", b"MOOSESNM", b"MOOSESNE"]);
        bytes.splice(0..0, *magic);
        assert_eq!(Manifest::decode(&bytes), None);
        assert!(SnapshotHeader::decode(&bytes).is_err() && Footer::decode(&bytes).is_err());
    }
    let manifest = written(100).1;
    let whole = manifest.encode();
    for bit in 0..whole.len() * 8 {
        let mut flipped = whole.to_vec();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(Manifest::decode(&flipped), None, "bit {bit}");
    }
    for len in 0..whole.len() {
        assert_eq!(Manifest::decode(&whole[..len]), None, "truncated to {len}");
    }
}
