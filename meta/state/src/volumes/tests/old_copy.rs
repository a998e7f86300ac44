//! Resyncs that lose their source.

use super::recovery::{saved, take_over};
use super::region::{Region, mkdir, root, volume};
use super::{pair, rename};
use crate::command::CommandKind;
use crate::fixtures::name;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Op, XattrMode, XattrName};
use mooseng_volume::{MemberCommand, Mode, Phase, VolumeCommand, VolumeError, VolumeQuery};

const MODES: [Mode; 3] = [Mode::Convergent, Mode::Home, Mode::Strong];
const DIGESTS: VolumeQuery = VolumeQuery::Digests { after: None };

#[test]
fn a_member_returns_to_its_old_copy_from_each_phase_of_a_resync() {
    for (mode, pieces) in MODES.into_iter().flat_map(|mode| (0..4).map(move |pieces| (mode, pieces))) {
        let (mut source, mut member, file) = pair(mode, 1);
        source.run(&mkdir(root(), "d")).unwrap();
        let parent = source.find(root(), "d");
        let removed = source.create(parent, "g", b"removed");
        source.write(removed, 9, b"!");
        member.pull(&source);
        let before = member.ask(&DIGESTS);
        source.run(&Op::Unlink { parent, name: name("g"), expected: None }).unwrap();
        source.write(file, 0, b"O");
        if pieces == 3 {
            member.load_from(&mut source);
        }
        for load in member.enter_at(&mut source).into_iter().take(pieces) {
            member.command(load).unwrap();
        }
        for _ in 0..2 {
            member.command(VolumeCommand::Revert).unwrap();
        }
        assert_eq!(member.ask(&DIGESTS), before, "{mode:?} after {pieces} pieces");
        take_over(&mut member);
        member.command(VolumeCommand::Revert).unwrap();
        assert_eq!(member.read(file), b"original");
        assert_eq!(member.read(removed), b"removed\0\0!");
        member.write(file, 1, b"R");
        if mode != Mode::Convergent {
            source.order(MemberCommand::Follow(member.member().promised));
        }
        source.load_from(&mut member);
        source.fill_from(&member);
        member.sync(&mut source);
        assert_eq!(saved(&source)["f"], "Original");
    }
}

#[test]
fn an_old_copy_of_several_pieces_returns_whole() {
    let (mut source, mut member, file) = pair(Mode::Home, 1);
    source.run(&Op::Link { inode: file, parent: root(), name: name("link") }).unwrap();
    let files = ["a", "b", "c", "d"].map(|text| {
        let inode = source.create(root(), text, text.as_bytes());
        let name = XattrName::new("user.a").unwrap();
        source
            .run(&Op::SetXattr { inode, name, value: vec![7; 50_000].into(), mode: XattrMode::Set })
            .unwrap();
        source.sync(&mut member);
        inode
    });
    let before = member.ask(&DIGESTS);
    let first = member.enter_at(&mut source).remove(0);
    member.command(first).unwrap();
    member.command(VolumeCommand::Revert).unwrap();
    assert_eq!(member.ask(&DIGESTS), before);
    assert_eq!(files.map(|file| member.read(file)).concat(), b"abcd");
}

#[test]
fn what_a_second_source_lacks_of_the_old_copy_is_saved() {
    for mode in [Mode::Convergent, Mode::Home] {
        let (mut lost, mut member, file) = pair(mode, 1);
        let mut behind = lost.invite(3);
        lost.write(file, 0, b"O");
        member.pull(&lost);
        lost.write(file, 1, b"R");
        member.load_from(&mut lost);
        if mode == Mode::Home {
            take_over(&mut behind);
        }
        let loads = member.enter_at(&mut behind);
        assert_eq!(member.command(loads[0].clone()), Err(VolumeError::Busy));
        loads.into_iter().for_each(|load| member.command(load).unwrap());
        member.fill_from(&behind);
        assert_eq!(member.read(file), b"original");
        assert_eq!(saved(&member)["f"], "Original", "{mode:?}");
    }
}

#[test]
fn a_first_join_has_no_copy_to_return_to() {
    let (mut source, ..) = pair(Mode::Home, 1);
    let mut new = Region::new(3, Mode::Home);
    assert!(new.command(VolumeCommand::Revert).is_err());
    new.load_from(&mut source);
    assert!(new.command(VolumeCommand::Revert).is_err());
    assert_eq!(new.member().phase, Phase::Filling);
}

/// The source has overwritten, replaced and removed one file each. Returns it, the member and these files.
fn pruned(mode: Mode) -> (Region, Region, [InodeId; 3]) {
    let (mut source, mut member, written) = pair(mode, 1);
    let replaced = source.create(root(), "replaced", b"replaced");
    let removed = source.create(root(), "removed", b"removed");
    source.sync(&mut member);
    let slice = member.state.extents_in(removed, 0, 1).next().unwrap().slice;
    source.write(written, 0, b"O");
    source.create(root(), "new", b"new");
    source.run(&rename(root(), "new", root(), "replaced")).unwrap();
    source.run(&Op::Unlink { parent: root(), name: name("removed"), expected: None }).unwrap();
    if mode == Mode::Convergent {
        member.create(root(), "unsent", b"unsent");
    }
    member.load_from(&mut source);
    assert!(member.state.data.live.contains(&slice));
    for _ in 0..2 {
        member.command(VolumeCommand::Prune).unwrap();
    }
    assert!(!member.state.data.live.contains(&slice), "{mode:?}");
    assert_eq!(member.member().phase, Phase::Filling);
    assert!(mode != Mode::Convergent || saved(&member)["unsent"] == "unsent");
    (source, member, [written, replaced, removed])
}

#[test]
fn a_pruned_old_copy_lacks_only_removed_files() {
    for mode in MODES {
        let (_, mut member, [written, replaced, removed]) = pruned(mode);
        member.command(VolumeCommand::Revert).unwrap();
        take_over(&mut member);
        assert_eq!(member.read(written), b"original");
        assert_eq!(member.read(replaced), b"replaced");
        assert_eq!(member.state.first_remote_byte(removed), Some(0));
    }
}

#[test]
fn a_pruned_resync_fetches_only_files_with_a_name() {
    for mode in MODES {
        let (mut source, mut member, [written, replaced, removed]) = pruned(mode);
        assert_eq!(member.state.missing_for_resync(volume(), 100).len(), 2);
        member.fill_from(&source);
        assert_eq!(member.read(written), b"Original");
        assert_eq!(member.read(member.find(root(), "replaced")), b"new");
        source.sync(&mut member);
        member.apply(CommandKind::Collect { orphans: vec![replaced, removed] });
        member.finish_work();
        assert!(!member.state.is_unfilled(volume()), "{mode:?}");
    }
}

#[test]
fn a_pruned_old_copy_keeps_the_files_of_a_replaced_directory() {
    let (mut source, mut member, _) = pair(Mode::Home, 1);
    source.run(&mkdir(root(), "d")).unwrap();
    let directory = source.find(root(), "d");
    let old = source.create(directory, "file", b"old");
    source.sync(&mut member);
    source.run(&Op::Unlink { parent: directory, name: name("file"), expected: None }).unwrap();
    source.run(&Op::Rmdir { parent: root(), name: name("d") }).unwrap();
    source.run(&mkdir(root(), "d")).unwrap();
    source.create(source.find(root(), "d"), "file", b"new");
    member.load_from(&mut source);
    member.command(VolumeCommand::Prune).unwrap();
    member.command(VolumeCommand::Revert).unwrap();
    take_over(&mut member);
    assert_eq!(member.read(old), b"old");
}
