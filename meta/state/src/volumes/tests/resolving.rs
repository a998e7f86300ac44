//! A resolution deletes only a version of the conflict, and only while the other one stays.

use super::region::{Region, root};
use super::{conflicts, pair, rename};
use crate::fixtures::name;
use mooseng_core::namespace::Op;
use mooseng_volume::{ConflictKind, Keep, Mode, VolumeCommand, VolumeError};

const KINDS: [ConflictKind; 2] = [ConflictKind::ConcurrentWrite, ConflictKind::DisplacedName];

fn resolve(region: &mut Region, keep: Keep) -> Result<(), VolumeError> {
    let conflict = Box::new(conflicts(region).remove(0).conflict);
    region.command(VolumeCommand::Resolve { conflict, keep })
}

/// Two regions with one conflict about `f`.
fn in_conflict(kind: ConflictKind) -> (Region, Region) {
    let (mut first, mut second, file) = pair(Mode::Convergent, 1);
    for region in [&mut first, &mut second] {
        if kind == ConflictKind::ConcurrentWrite {
            region.write(file, 0, b"new");
        } else {
            region.create(root(), "draft", b"new");
            region.run(&rename(root(), "draft", root(), "f")).unwrap();
        }
    }
    first.sync(&mut second);
    assert_eq!(conflicts(&first)[0].conflict.kind, kind);
    (first, second)
}

#[test]
fn either_version_can_be_kept() {
    for kind in KINDS {
        let (mut first, mut second) = in_conflict(kind);
        let listed = conflicts(&first)[0].conflict.inode;
        resolve(&mut first, Keep::This).unwrap();
        assert_eq!(first.find(root(), "f"), listed);
        resolve(&mut second, Keep::Other).unwrap();
        assert_ne!(second.find(root(), "f"), listed);
    }
}

#[test]
fn a_new_file_with_the_name_is_not_the_other_version() {
    for kind in KINDS {
        let (mut first, mut second) = in_conflict(kind);
        first.run(&rename(root(), "f", root(), "f.old")).unwrap();
        assert!(resolve(&mut first, Keep::Other).is_err());
        let unrelated = first.create(root(), "f", b"unrelated");
        first.sync(&mut second);
        for region in [&mut first, &mut second] {
            assert!(resolve(region, Keep::This).is_err());
            assert!(resolve(region, Keep::Other).is_err());
            resolve(region, Keep::Both).unwrap();
            assert_eq!(region.find(root(), "f"), unrelated);
        }
    }
}

#[test]
fn directories_with_different_modes_stay_apart_and_keep_their_entries() {
    let (mut first, mut second, _) = pair(Mode::Convergent, 1);
    for (region, mode) in [(&mut first, 0o755), (&mut second, 0o775)] {
        region.run(&Op::Mkdir { parent: root(), name: name("u"), mode, umasked: 0, uid: 0, gid: 0 }).unwrap();
        let directory = region.find(root(), "u");
        region.create(directory, "entry", b"bytes");
    }
    first.sync(&mut second);
    for keep in [Keep::This, Keep::Other] {
        assert!(resolve(&mut first, keep).unwrap_err().to_string().contains("move its entries"));
    }
}
