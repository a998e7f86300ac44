//! The oracle `copies`: two trees with different inodes have the same names, links, attributes, holes and bytes.

use super::image::Image;
use bytes::Bytes;
use mooseng_core::extent::ranges;
use mooseng_core::id::InodeId;
use std::collections::BTreeMap;

/// A tree with the bytes of its regular files.
pub struct Contents {
    pub image: Image,
    pub bytes: BTreeMap<InodeId, Bytes>,
}

/// A directory comes out of the trash with the mtime of its last removal, so `keeps_times` is false for a restore.
pub fn check(source: &Contents, copy: &Contents, keeps_times: bool) -> Result<(), String> {
    let expected = source.image.paths();
    let found = copy.image.paths();
    if !expected.keys().eq(found.keys()) {
        return Err(format!("the copy has the paths {:?}, not {:?}", found.keys(), expected.keys()));
    }
    let mut copies = BTreeMap::new();
    for ((path, old), new) in expected.iter().zip(found.values()) {
        old.compare_properties(new).map_err(|what| format!("at {path:?}, the copy of {what}"))?;
        let what = if *copies.entry(old.attr.inode).or_insert(new.attr.inode) != new.attr.inode {
            "is no longer a hard link"
        } else if source.bytes.get(&old.attr.inode) != copy.bytes.get(&new.attr.inode) {
            "has other bytes"
        } else if ranges(&old.extents) != ranges(&new.extents) {
            "has other holes"
        } else if keeps_times && old.attr.mtime != new.attr.mtime {
            "has another mtime"
        } else {
            continue;
        };
        return Err(format!("the copy of {path:?} {what}: {new:?}, from {old:?}"));
    }
    if copies.len() == copy.image.nodes.len() { Ok(()) } else { Err("the copy links two files".to_owned()) }
}
