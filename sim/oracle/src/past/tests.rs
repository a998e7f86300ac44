//! Violates the oracles that need no state. Canaries violate the others.

use super::copy::{self, Contents};
use super::diff;
use super::image::{Image, Node};
use super::origins::Origins;
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::{Attr, FileExtent, FileKind};
use mooseng_net::history::DifferenceKind::{Added, Modified, Removed};
use mooseng_net::history::{Difference, DifferenceKind};
use mooseng_sim_model::testing::{attr, file, name};

/// A root with files of 10 bytes, each given by its name, its inode and its slice.
fn image(files: &[(&str, u64, u64)]) -> Image {
    let node = |attr| Node { attr, entries: vec![], xattrs: [].into(), target: None, extents: vec![] };
    let mut root = node(attr(InodeId::ROOT, 2, 1));
    let mut image = Image { root: InodeId::ROOT, nodes: [].into() };
    for (text, number, slice) in files {
        let inode = file(*number);
        let slice = SliceId::new(0, inode.slot(), *slice).unwrap();
        let extents = vec![FileExtent { offset: 0, length: 10, slice, slice_offset: 0 }];
        image.nodes.insert(inode, Node { extents, ..node(Attr { size: 10, ..attr(inode, 1, 1) }) });
        root.entries.push((name(text), inode));
    }
    image.nodes.insert(InodeId::ROOT, root);
    image
}

fn line(kind: DifferenceKind, text: &str, number: u64, end: u64) -> Difference {
    let ranges = Vec::from_iter((end > 0).then_some(0..end));
    Difference { kind, path: vec![name(text)], inode: file(number), file_kind: FileKind::Regular, ranges }
}

#[test]
fn a_diff_with_a_missing_or_needless_line_is_found() {
    let first = image(&[("a", 1, 1), ("b", 2, 2), ("z", 3, 3)]);
    let second = image(&[("a", 1, 9), ("c", 2, 2), ("z", 3, 3)]);
    let passes =
        |lines: &[&[Difference]]| diff::check(&first, &second, &lines.concat(), &Origins::default()).is_ok();
    let write = [line(Modified, "a", 1, 10)];
    let rename = [line(Removed, "b", 2, 0), line(Added, "c", 2, 0)];
    assert!(passes(&[&write, &rename]));
    assert!(!passes(&[&rename]));
    assert!(!passes(&[&write, &rename[..1]]));
    assert!(!passes(&[&[line(Modified, "a", 1, 9)], &rename]));
    assert!(!passes(&[&write, &rename, &[line(Modified, "z", 3, 10)]]));
    assert!(!passes(&[&write, &rename, &[line(Removed, "z", 3, 0), line(Added, "z", 3, 0)]]));
}

#[test]
fn a_copy_with_other_links_is_found() {
    let tree = |numbers: [u64; 2]| Contents {
        image: image(&[("a", numbers[0], 1), ("b", numbers[1], 1)]),
        bytes: [].into(),
    };
    let passes = |source, copy| copy::check(&tree(source), &tree(copy), true).is_ok();
    assert!(passes([1, 1], [3, 3]) && passes([1, 2], [3, 4]));
    assert!(!passes([1, 1], [3, 4]) && !passes([1, 2], [3, 3]));
}
