//! Members whose backlog or disks are full.

use super::*;
use crate::command::Command;
use crate::volumes::{VolumeImage, VolumeStep};
use mooseng_core::history::SnapshotNumber;
use mooseng_core::time::{Stamp, WallTime};
use mooseng_volume::{ByteRange, Control, LocalLimits, Missing, Payload, Settings, Source, Stored};

fn unlink(text: &str) -> Op {
    Op::Unlink { parent: root(), name: name(text), expected: None }
}

#[test]
fn held_data_refuse_only_writes_and_only_once_others_have_taken_their_place() {
    for truncates in [false, true] {
        let (mut first, mut second, file) = pair(Mode::Convergent, 1);
        first.order(MemberCommand::SetLimits(LocalLimits { cache_bytes_max: None, held_bytes_max: 2 }));
        first.run(&if truncates { truncate(file, 0) } else { unlink("f") }).unwrap();
        assert_eq!(first.state.volume_status(volume()).unwrap().held_bytes, 8);
        let new = first.create(root(), "g", b"new");
        let write = first.commit(new, 3, b"+", CommitTerms::default());
        assert_eq!(first.run(&write), Err(Refusal::NoSpace));
        first.run(&mkdir(root(), "d")).unwrap();
        first.sync(&mut second);
        first.write(new, 3, b"+");
    }
}

#[test]
fn a_full_backlog_takes_only_removals_until_it_is_acknowledged() {
    let (mut first, mut second, file) = pair(Mode::Convergent, 1);
    let settings = Settings { backlog_bytes_max: 1, ..first.member().settings };
    first.order(MemberCommand::Control(Control::Configure(settings)));
    assert_eq!(first.run(&mkdir(root(), "d")), Err(Refusal::NoSpace));
    first.run(&truncate(file, 0)).unwrap();
    assert_eq!(first.run(&truncate(file, 0)), Err(Refusal::NoSpace));
    first.run(&unlink("f")).unwrap();
    first.sync(&mut second);
    first.run(&mkdir(root(), "d")).unwrap();
}

fn pull_without_data(region: &mut Region, source: &Region) {
    let batch = region.batch_from(source);
    let writes = batch.changes.iter().flat_map(|change| change.writes());
    let payloads = writes
        .map(|write| Payload {
            version: write.version,
            length: write.payload_bytes(),
            stored: Stored::default(),
        })
        .collect();
    region.command(VolumeCommand::Merge { batch, payloads }).unwrap();
}

#[test]
fn two_full_members_fetch_deferred_bytes_also_into_conflict_copies() {
    let (mut first, mut second, file) = pair(Mode::Convergent, 1);
    first.write(file, 0, b"A");
    second.write(file, 1, b"B");
    pull_without_data(&mut first, &second);
    pull_without_data(&mut second, &first);
    first.sync(&mut second);
    assert!(VolumeImage::new(&first.state, volume()).is_err());
    assert_eq!(first.command(VolumeCommand::Snapshot(SnapshotNumber(1))), Err(VolumeError::Busy));
    first.fill_from(&second);
    second.fill_from(&first);
    for region in [first, second] {
        let copy = conflicts(&region)[0].conflict.inode;
        let found = BTreeSet::from([region.read(file), region.read(copy)]);
        assert_eq!(found, BTreeSet::from([b"Ariginal".to_vec(), b"oBiginal".to_vec()]));
        assert!(!region.state.is_unfilled(volume()));
    }
}

#[test]
fn the_bytes_of_a_file_also_fill_the_payloads_that_it_still_shows() {
    let (mut first, mut second, file) = pair(Mode::Convergent, 1);
    first.write(file, 8, b"12345");
    first.write(file, 11, b"abc");
    pull_without_data(&mut second, &first);
    let missing = |region: &Region| region.state.missing_for_resync(volume(), 100);
    let is_file = |one: &Missing| matches!(one.source, Source::File { .. });
    second.fetch(&first, &Vec::from_iter(missing(&second).into_iter().filter(is_file)));
    assert_eq!(second.read(file), b"original123abc");
    let written = missing(&second).into_iter().filter(|one| matches!(one.source, Source::Written(_)));
    let [overwritten] = &Vec::from_iter(written)[..] else { panic!("only the first payload lacks bytes") };
    assert_eq!(overwritten.range, ByteRange { offset: 3, length: 2 });
    assert_eq!(second.read_source(overwritten.source, ByteRange { offset: 0, length: 3 }), b"123");
}

#[test]
fn deferred_bytes_of_a_removed_file_need_no_fetch() {
    let (mut home, mut other, file) = pair(Mode::Home, 1);
    other.state.config.trash_age_min = 0;
    home.write(file, 0, b"too large");
    home.run(&unlink("f")).unwrap();
    pull_without_data(&mut other, &home);
    assert!(other.state.is_unfilled(volume()));
    home.sync(&mut other);
    // The first one takes it out of the trash.
    other.apply(CommandKind::Collect { orphans: vec![file] });
    other.apply(CommandKind::Collect { orphans: vec![file] });
    other.finish_work();
    assert!(!other.state.is_unfilled(volume()));
}

#[test]
fn a_home_keeps_a_large_removal_for_a_minute() {
    let (mut home, mut other, file) = pair(Mode::Home, 1);
    home.order(MemberCommand::SetLimits(LocalLimits { cache_bytes_max: None, held_bytes_max: 2 }));
    home.run(&unlink("f")).unwrap();
    home.finish_work();
    other.pull(&home);
    let time = WallTime(61_000_000_000);
    let step = VolumeStep {
        volume: volume(),
        session: MOUNT,
        recalled: BTreeSet::new(),
        command: VolumeCommand::Continue,
    };
    let kind = CommandKind::Volume(Box::new(step));
    let index = home.state.applied() + 1;
    crate::apply::apply(
        &mut home.state,
        index,
        &Command {
            time,
            elapsed: Default::default(),
            stamp: Stamp::new(61_000, 0),
            region: 0,
            deleted_max: 1,
            kind,
        },
    );
    assert!(!home.state.is_pinned(file));
}
