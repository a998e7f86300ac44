//! The removal of a file that equals the one which has its name.

use super::region::{Region, root};
use super::{conflicts, pair, rename, truncate};
use crate::fixtures::name;
use mooseng_core::namespace::{AttrChange, Op, Refusal, Target};
use mooseng_volume::{Duplicate, Mode, VolumeCommand, VolumeQuery, VolumeReply};

fn duplicates(region: &Region) -> Vec<Duplicate> {
    let VolumeReply::Duplicates { found, .. } = region.ask(&VolumeQuery::Duplicates { after: None }) else {
        panic!("no page")
    };
    found
}

/// Both regions have created `n`. The first one's has lost.
fn with_duplicate() -> (Region, Region, Duplicate) {
    let (mut first, mut second, _) = pair(Mode::Convergent, 1);
    first.create(root(), "n", b"equal");
    second.create(root(), "n", b"equal");
    first.pull(&second);
    assert_eq!(duplicates(&first), [], "the other region may have written more");
    first.sync(&mut second);
    assert_eq!(duplicates(&second), []);
    let duplicate = duplicates(&first)[0];
    (first, second, duplicate)
}

#[test]
fn one_file_stays_even_if_a_user_removes_it_meanwhile() {
    for is_removed in [false, true] {
        let (mut first, mut second, duplicate) = with_duplicate();
        let unlink = Op::Unlink { parent: root(), name: name("n"), expected: None };
        let opened = second.state.attr(duplicate.file).unwrap();
        first.command(VolumeCommand::RemoveDuplicate(duplicate)).unwrap();
        if is_removed {
            second.run(&unlink).unwrap();
        }
        first.sync(&mut second);
        assert_eq!(conflicts(&second).len(), usize::from(is_removed), "an undone removal is listed");
        assert_eq!(second.read(second.find(root(), "n")), b"equal");
        assert_eq!(second.state.attr(duplicate.file).unwrap().replacements, opened.replacements);
        assert_eq!(second.read(duplicate.file), b"equal");
        assert_eq!(second.run(&truncate(duplicate.file, 1)), Err(Refusal::Stale));
        second.run(&unlink).unwrap();
        first.sync(&mut second);
        assert_eq!(first.state.namespace.entries_after(root(), 0).count(), 1);
    }
}

#[test]
fn a_file_that_is_saved_meanwhile_keeps_the_name() {
    let (mut first, mut second, duplicate) = with_duplicate();
    second.create(root(), "t", b"saved");
    second.run(&rename(root(), "t", root(), "n")).unwrap();
    // These give the removal the later stamp.
    for file in ["a", "b", "c", "d"] {
        first.create(root(), file, b"other");
    }
    first.command(VolumeCommand::RemoveDuplicate(duplicate)).unwrap();
    first.sync(&mut second);
    for region in [&first, &second] {
        assert_eq!(region.read(region.find(root(), "n")), b"saved");
        assert_eq!(conflicts(region)[0].conflict.inode, duplicate.holder);
    }
}

#[test]
fn a_file_that_is_renamed_meanwhile_has_one_name() {
    let (mut first, mut second, duplicate) = with_duplicate();
    second.run(&rename(root(), "n", root(), "n.bak")).unwrap();
    first.command(VolumeCommand::RemoveDuplicate(duplicate)).unwrap();
    first.sync(&mut second);
    for region in [&first, &second] {
        assert_eq!(region.find(root(), "n.bak"), duplicate.holder);
        assert_eq!(region.state.namespace.entries_after(root(), 0).count(), 2);
        assert_eq!(conflicts(region), []);
    }
}

#[test]
fn a_duplicate_that_is_renamed_over_the_other_meanwhile_stays() {
    let (mut first, mut second, duplicate) = with_duplicate();
    let shown = conflicts(&second).remove(0).conflict.place.name;
    second.run(&rename(root(), str::from_utf8(shown.as_bytes()).unwrap(), root(), "n")).unwrap();
    first.command(VolumeCommand::RemoveDuplicate(duplicate)).unwrap();
    first.sync(&mut second);
    for region in [&first, &second] {
        assert_eq!(region.find(root(), "n"), duplicate.file);
        assert_eq!(region.read(duplicate.file), b"equal");
    }
}

#[test]
fn a_file_stays_if_either_has_changed_since_the_comparison() {
    for case in 0..4 {
        let (mut first, mut second, duplicate) = with_duplicate();
        let change = AttrChange { mode: Some(0o600), ..AttrChange::default() };
        match case {
            0 => first.write(duplicate.file, 0, b"E"),
            1 => first.write(duplicate.holder, 0, b"E"),
            2 => second.write(duplicate.file, 0, b"E"),
            _ => drop(first.run(&Op::SetAttr { inode: duplicate.file, change })),
        }
        first.command(VolumeCommand::RemoveDuplicate(duplicate)).unwrap();
        first.sync(&mut second);
        assert_eq!(conflicts(&second)[0].conflict.inode, duplicate.file, "case {case}");
    }
}

#[test]
fn symbolic_links_are_a_conflict_only_if_their_targets_differ() {
    for (other, left) in [("a", 0), ("b", 1)] {
        let (mut first, mut second, _) = pair(Mode::Convergent, 1);
        for (region, target) in [(&mut first, "a"), (&mut second, other)] {
            let target = Target::new(target).unwrap();
            region.run(&Op::Symlink { parent: root(), name: name("n"), target, uid: 0, gid: 0 }).unwrap();
        }
        first.sync(&mut second);
        for region in [&mut first, &mut second] {
            for duplicate in duplicates(region) {
                assert_eq!(duplicate.size, 0, "a gateway has nothing to read");
                region.command(VolumeCommand::RemoveDuplicate(duplicate)).unwrap();
            }
        }
        first.sync(&mut second);
        assert_eq!(conflicts(&second).len(), left);
        second.find(root(), "n");
    }
}
