//! Snapshots in a volume, while merges and resyncs change it.

use super::region::{Region, paste, root, volume};
use super::{conflicts, mkdir, pair, rename, truncate};
use crate::command::{CommandKind, Reply};
use crate::exports::residence::{MoveTime, Residence};
use crate::fixtures::name;
use crate::undo;
use crate::volumes::{VOLUME_WORK_MAX, Volume};
use mooseng_core::export::{Export, ExportRule};
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Caller, CommitTerms, FileExtent, Op, Query};
use mooseng_volume::{MemberCommand, Mode, Phase, Place, Stored, TreeEdit, VolumeCommand, VolumeError};
use std::collections::BTreeSet;

fn snapshot(number: u32) -> VolumeCommand {
    VolumeCommand::Snapshot(SnapshotNumber(number))
}

/// The bytes of `f`, which must be the only name.
fn read_at(region: &Region, number: u32) -> Vec<u8> {
    let ask = |query| undo::query(&region.state, SnapshotNumber(number), &Caller::ROOT, &query).unwrap();
    let listing = ask(Query::ReadDir { directory: root(), cookie: 0, limit: 9 });
    let Answer::Entries { entries, .. } = listing else { panic!("no listing") };
    let entries = entries.to_vec();
    assert_eq!(Vec::from_iter(entries.iter().map(|entry| &entry.name)), [&name("f")]);
    let mut bytes = Vec::new();
    let mut offset = 0;
    while offset <= bytes.len() as u64 {
        let map = ask(Query::Map { inode: entries[0].inode, offset, length: 1 << 20 });
        let Answer::Map { attr, extents, slices, end } = map else { panic!("no map") };
        bytes.resize(attr.size as usize, 0);
        paste(&mut bytes, &Stored { slices, extents });
        offset = end;
    }
    bytes
}

#[test]
fn a_snapshot_outlasts_a_lost_conflict_and_a_resync_and_holds_up_a_drop() {
    let (mut first, mut second, file) = pair(Mode::Convergent, 1);
    first.command(snapshot(1)).unwrap();
    first.run(&truncate(file, 4)).unwrap();
    first.write(file, 5, b"BB");
    first.command(snapshot(5)).unwrap();
    let check =
        |region: &Region| assert_eq!([1, 5].map(|at| read_at(region, at)), [&b"original"[..], b"orig\0BB"]);
    second.write(file, 0, b"A");
    first.sync(&mut second);
    assert_eq!((first.read(file), conflicts(&first).len()), (b"Ariginal".to_vec(), 1));
    check(&first);

    second.load_from(&mut first);
    second.fill_from(&first);
    assert!(!second.state.undo.has_records(volume().slot()));
    second.write(file, 1, b"C");
    first.load_from(&mut second);
    check(&first);
    assert!(matches!(first.command(snapshot(6)), Err(VolumeError::Refused(_))));
    first.fill_from(&second);
    check(&first);
    assert_eq!(first.command(snapshot(5)), Err(VolumeError::Gone));

    let removal = VolumeCommand::Member(MemberCommand::SetPhase(Phase::Dropped));
    assert_eq!(first.command(removal.clone()), Err(VolumeError::Busy));
    check(&first);
    first.apply(CommandKind::Undo(undo::UndoCommand::End {
        scope: Some(volume()),
        through: SnapshotNumber(5),
    }));
    assert_eq!(first.command(removal), Ok(()));
}

fn saved(region: &Region) -> u64 {
    region.state.undo.totals().map(|(.., total)| total.bytes).sum()
}

/// The file `f` has 5,000 extents of one byte.
fn with_fragmented_file() -> (Region, InodeId) {
    let mut region = Region::new(0, Mode::Home);
    let file = region.create(root(), "f", b"x");
    for start in (0..=VOLUME_WORK_MAX as u64).step_by(1_000) {
        let mut op = region.commit(file, 0, &[7; 1_000], CommitTerms::default());
        let Op::Commit { extents, .. } = &mut op else { panic!("no commit") };
        let whole = extents[0];
        let byte =
            |at| FileExtent { offset: 2 * (start + u64::from(at)), length: 1, slice_offset: at, ..whole };
        *extents = (0..1_000).map(byte).collect();
        region.run(&op).unwrap();
        region.finish_work();
    }
    (region, file)
}

#[test]
fn a_hidden_file_that_is_created_again_is_saved_in_steps() {
    let (mut region, inode) = with_fragmented_file();
    let before = region.read(inode);
    let node = region.state.view(volume()).node(inode).unwrap();
    region.command(snapshot(1)).unwrap();
    region.state.config.trash_age_min = 0;
    region.run(&Op::Unlink { parent: root(), name: name("f"), expected: None }).unwrap();
    assert!(region.state.hide_if_trashed(inode));

    let member = region.state.volume_member(volume()).unwrap();
    let time = region.state.time();
    region.state.begin_saving();
    let mut merging = Volume::new(&mut region.state, &member, time);
    let place = Place { directory: root(), name: name("again") };
    merging.apply_edits(&[TreeEdit::Create { inode, node }, TreeEdit::Link { inode, place }]).unwrap();
    merging.run_steps().unwrap();
    region.state.end_saving();
    assert!(saved(&region) <= VOLUME_WORK_MAX as u64);
    region.finish_work();
    assert_eq!((region.read(inode), read_at(&region, 1)), (Vec::new(), before));
}

#[test]
fn a_merged_move_brings_no_snapshot_into_an_export() {
    let (mut first, mut second, _) = pair(Mode::Convergent, 1);
    for text in ["home", "moved"] {
        first.run(&mkdir(root(), text)).unwrap();
    }
    first.sync(&mut second);
    let [home, moved] = ["home", "moved"].map(|text| first.find(root(), text));
    first.run(&rename(root(), "moved", home, "moved")).unwrap();
    first.sync(&mut second);
    for region in [first, second] {
        let has_always_had_it = |root| {
            let principal = "mount/anna.5f1c09ab".parse().unwrap();
            let export = Export {
                principal,
                root,
                path: "/".into(),
                rule: ExportRule::default(),
                classes: Vec::new(),
                broker: None,
            };
            Residence::of(moved).advance(&region.state, &export).since == MoveTime::MIN
        };
        assert_eq!([root(), home].map(has_always_had_it), [true, false]);
    }
}

#[test]
fn a_fragmented_file_is_saved_in_steps_during_which_no_snapshot_is_taken() {
    let (mut region, file) = with_fragmented_file();
    let before = region.read(file);
    region.command(snapshot(1)).unwrap();
    region.run(&truncate(file, 0)).unwrap();
    while region.state.has_queued_steps(volume()) {
        assert_eq!(region.step(&snapshot(2), BTreeSet::new()), Reply::Volume(Err(VolumeError::Busy)));
        let earlier = saved(&region);
        region.step(&VolumeCommand::Continue, BTreeSet::new());
        assert!(saved(&region) - earlier <= VOLUME_WORK_MAX as u64);
        assert_eq!(read_at(&region, 1), before);
    }
    assert_eq!(saved(&region), 5_000);
}
