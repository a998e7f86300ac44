//! Tests which slices a backup holds, its file format, and the table of open images.

use super::file::{Encoder, read, read_info};
use super::images::{ImageReader, ImageTable};
use super::revocations;
use mooseng_core::capability::Key;
use mooseng_core::checksum::crc32c;
use mooseng_core::export::Export;
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::identity::Certificate;
use mooseng_core::setting::Setting;
use mooseng_core::time::{Stamp, WallTime};
use mooseng_meta_raft::stream::CHUNK_BYTES_MIN;
use mooseng_meta_state::command::{BackupCommand, Command, CommandKind, GroupCommand, Reply};
use mooseng_meta_state::fixtures::{apply_next, at_second, create, overwrite, with_file};
use mooseng_meta_state::hosts::AuthorityRecord;
use mooseng_meta_state::image::{image, restore};
use mooseng_meta_state::{SliceState, State, check};
use mooseng_net::proto::backup::ImageInfo;
use mooseng_net::proto::cluster::Revocations;
use std::time::Duration;

/// Applies a step through its encoding. Then frees the slices that no backup needs, and checks the state.
fn step(state: &mut State, step: BackupCommand) -> bool {
    let command = Command {
        time: WallTime(1),
        elapsed: Default::default(),
        stamp: Stamp(1),
        region: 0,
        deleted_max: 1,
        kind: CommandKind::Backup(step),
    };
    let reply = apply_next(state, Command::decode(command.encode()).unwrap().kind);
    apply_next(state, CommandKind::Groups(GroupCommand::EndBackups(state.held_backups())));
    let slices = state.held_from(None).map(|(slice, _)| slice).collect();
    apply_next(state, CommandKind::Backup(BackupCommand::Free { slices }));
    let copy = restore(image(state)).unwrap();
    assert_eq!((check(state), check(&copy), copy.data.usage()), (Ok(()), Ok(()), state.data.usage()));
    reply == Reply::Done
}

fn begin(state: &mut State) -> u64 {
    assert!(step(state, BackupCommand::Begin));
    let backup = state.backups.running();
    apply_next(state, CommandKind::Groups(GroupCommand::Barrier { backup }));
    backup.unwrap()
}

fn held(state: &State) -> Vec<SliceId> {
    state.held_from(None).map(|(slice, _)| slice).collect()
}

#[test]
fn a_backup_holds_its_slices_until_the_next_one_is_complete() {
    let (mut state, file) = with_file();
    apply_next(&mut state, CommandKind::set(Setting::BackupsHeld, Some(1)));
    let [before, first] = [(); 2].map(|()| overwrite(&mut state, file));
    let index = begin(&mut state);
    let [between, second] = [(); 2].map(|()| overwrite(&mut state, file));
    assert!(step(&mut state, BackupCommand::Confirm { index }));
    assert!(step(&mut state, BackupCommand::Complete { index }));
    assert_eq!([before, between].map(|slice| state.slice_state(slice)), [SliceState::Garbage; 2]);
    assert_eq!((held(&state), state.data.usage().held, state.data.usage().stored), (vec![first], 100, 100));

    let index = begin(&mut state);
    overwrite(&mut state, file);
    assert!(!step(&mut state, BackupCommand::Complete { index }), "it is not confirmed");
    assert!((0..2).all(|_| step(&mut state, BackupCommand::Confirm { index })));
    assert!(!step(&mut state, BackupCommand::Abort { index }), "it is confirmed");
    assert_eq!((held(&state), state.backups.has_unfinished()), (vec![first, second], true));
    assert!((0..2).all(|_| step(&mut state, BackupCommand::Complete { index })));
    assert_eq!((held(&state), state.slice_state(first)), (vec![second], SliceState::Garbage));
    assert!(step(&mut state, BackupCommand::Release { index: None }));
    assert_eq!((held(&state), state.data.usage().held), (vec![], 0));
}

#[test]
fn three_complete_backups_are_held_and_each_can_be_released() {
    let (mut state, file) = with_file();
    let [_, second, unfinished, third, fourth] = [true, true, false, true, true].map(|is_complete| {
        let slice = overwrite(&mut state, file);
        let index = begin(&mut state);
        assert!(step(&mut state, BackupCommand::Confirm { index }));
        assert!(!is_complete || step(&mut state, BackupCommand::Complete { index }));
        (slice, index)
    });
    overwrite(&mut state, file);
    assert_eq!(held(&state), [second.0, unfinished.0, third.0, fourth.0]);
    assert!(step(&mut state, BackupCommand::Release { index: Some(third.1) }));
    assert_eq!(held(&state), [second.0, unfinished.0, fourth.0]);
}

#[test]
fn a_chunk_server_cannot_invent_a_revocation() {
    let (mut root, _) = with_file();
    root.hosts
        .found_authority(AuthorityRecord { certificate: Certificate("ca".into()), sealed_key: "key".into() });
    let principals = vec!["operator/anna".to_owned()];
    let mut list =
        Revocations { tag: revocations::tag(&root, &principals), principals, ..Revocations::default() };
    assert_eq!(revocations::undone(&root, &list), ["operator/anna".parse().unwrap()]);
    list.principals.push("operator/bert".to_owned());
    assert_eq!(revocations::undone(&root, &list), []);
}

#[test]
fn only_a_genuine_revocation_ends_a_restored_export() {
    use mooseng_meta_state::exports::{ExportCommand, apply};

    let (mut root, _) = with_file();
    let export = Export {
        principal: "mount/laptop.1".parse().unwrap(),
        root: InodeId::ROOT,
        path: "/".into(),
        rule: Default::default(),
        classes: Vec::new(),
        broker: None,
    };
    apply(&mut root, &ExportCommand::RotateKeys { epoch: 1, key: Key([1; 32]) });
    apply(&mut root, &ExportCommand::Grant(export.clone()));
    let restored = root.clone();
    let tagged = revocations::TaggedExports::default();
    assert!(tagged.of(&root).is_empty());
    apply(&mut root, &ExportCommand::Revoke(export.principal.clone()));
    let mut list = Revocations { exports: tagged.of(&root), ..Revocations::default() };
    assert_eq!(revocations::undone_exports(&restored, &list), [export.principal]);
    list.exports[0].tag ^= 1;
    assert_eq!(revocations::undone_exports(&restored, &list), []);
}

#[test]
fn an_aborted_or_replaced_backup_releases_only_its_own_slices() {
    let (mut state, file) = with_file();
    let first = overwrite(&mut state, file);
    let index = begin(&mut state);
    assert!(step(&mut state, BackupCommand::Confirm { index }));
    overwrite(&mut state, file);
    let replaced = begin(&mut state);
    let third = overwrite(&mut state, file);
    let aborted = begin(&mut state);
    overwrite(&mut state, file);
    assert!(!step(&mut state, BackupCommand::Confirm { index: replaced }));
    assert_eq!(held(&state), [first, third]);
    assert!(step(&mut state, BackupCommand::Abort { index: aborted }));
    assert!(!step(&mut state, BackupCommand::Confirm { index: aborted }));
    assert_eq!((held(&state), state.backups.confirmed().last()), (vec![first], Some((index, WallTime(1)))));
}

#[test]
fn the_end_of_a_backup_shows_even_if_the_leader_never_saw_it_run() {
    let (mut state, file) = with_file();
    overwrite(&mut state, file);
    let before = state.backups.ended_at();
    let index = begin(&mut state);
    let running = state.backups.ended_at();
    overwrite(&mut state, file);
    assert_eq!(state.backups.ended_at(), running, "a new hold needs no pass");
    assert!(step(&mut state, BackupCommand::Abort { index }));
    assert!(state.backups.ended_at() > before.max(running));
}

#[test]
fn every_flipped_bit_and_truncation_of_a_file_is_detected() {
    let (state, _) = with_file();
    let (info, mut encoder) =
        (ImageInfo { cluster: 7, index: 2, ..ImageInfo::default() }, Encoder::default());
    let mut file = encoder.header(&info).to_vec();
    assert!(file.starts_with(b"MOOSEBAK\x0b\0\0\0\x04\0\0\0\x08\x07\x20\x02"));
    let header_bytes = file.len();
    image(&state).for_each(|chunk| file.extend(encoder.chunk(0, &chunk)));
    file.extend(encoder.finish());
    assert_eq!(read(&file[..]).map(|(info, states)| (info, states[0].hash())), Ok((info, state.hash())));
    assert!(read(&[&file[..], b"x"].concat()[..]).is_err());
    for at in 0..file.len() {
        let mut flipped = file.clone();
        flipped[at] ^= 1 << (at % 8);
        assert!(read(&flipped[..]).is_err() && read(&file[..at]).is_err(), "byte {at}");
        assert_eq!(read_info(&flipped[..]).is_err(), at < header_bytes, "byte {at}");
    }
}

#[test]
fn a_file_of_another_version_is_refused() {
    for version in [1_u32, 10, 12] {
        let mut file = [&b"MOOSEBAK"[..], &version.to_le_bytes(), &[0; 4]].concat();
        file.extend(crc32c(&file).to_le_bytes());
        let line =
            format!("the backup has format version {version}; use the version of MooseNG that wrote it");
        assert_eq!(read(&file[..]).err().map(|error| error.0), Some(line));
    }
}

#[test]
fn only_the_latest_chunk_can_be_read_again() {
    let (mut state, _) = with_file();
    (0..10).for_each(|number| _ = create(&mut state, InodeId::ROOT, &number.to_string()));
    let reader = ImageReader::new(state.clone(), CHUNK_BYTES_MIN);
    let (mut reader, mut chunks) = (reader.lock(), Vec::new());
    for ordinal in 0.. {
        assert_eq!(reader.read(ordinal + 1), None);
        let (chunk, last) = reader.read(ordinal).unwrap();
        assert_eq!(reader.read(ordinal), Some((chunk.clone(), last)));
        chunks.push(chunk);
        if last {
            assert_eq!((reader.read(ordinal + 1), reader.read(0)), (None, None));
            break;
        }
    }
    assert_eq!(restore(chunks).unwrap().hash(), state.hash());
}

#[test]
fn a_full_table_of_images_replaces_only_unused_ones() {
    let mut table = ImageTable::default();
    let open = |table: &mut ImageTable, number, second| {
        table.open(number, ImageReader::new(with_file().0, CHUNK_BYTES_MIN), number, at_second(second));
        (1..=6).filter(|index| table.has_index(*index)).collect::<Vec<u64>>()
    };
    (1..=3).for_each(|number| _ = open(&mut table, number, 0));
    assert_eq!(open(&mut table, 4, 4), [1, 2, 3]);
    table.finish(3);
    assert_eq!(open(&mut table, 5, 4), [1, 2, 5]);
    assert!(table.get(1, at_second(4)).is_some());
    assert_eq!(open(&mut table, 6, 5), [1, 5, 6]);
    assert_eq!(table.expire(at_second(64), Duration::from_secs(60)).len(), 2);
    assert!(table.has_index(6));
}
