//! The oracle `diff`: a diff turns the first tree into the second, and names nothing that is unchanged.

use super::image::{Image, Node, Path};
use super::origins::Origins;
use mooseng_net::history::{Difference, DifferenceKind};
use std::collections::{BTreeMap, BTreeSet};

/// `differences` are sorted by path, and a removal precedes the addition of the same path.
pub fn check(
    first: &Image,
    second: &Image,
    differences: &[Difference],
    origins: &Origins,
) -> Result<(), String> {
    let old = first.paths();
    let wanted = second.paths();
    let mut tree = old.clone();
    for difference in differences {
        let Difference { kind, path, inode, file_kind, .. } = difference;
        let is_meant = |node: &&Node| node.attr.inode == *inode && node.attr.kind == *file_kind;
        let is_right = match (kind, tree.remove(path), wanted.get(path).copied().filter(is_meant)) {
            (DifferenceKind::Removed, Some(node), _) => is_meant(&node) && is_replaced(path, &old, &wanted),
            (DifferenceKind::Added, None, Some(new)) => tree.insert(path.clone(), new).is_none(),
            (DifferenceKind::Modified, Some(node), Some(new)) => {
                tree.insert(path.clone(), new);
                node.compare(new, origins).is_err() && has_all_ranges(node, new, difference, origins)
            }
            _ => false,
        };
        if !is_right {
            return Err(format!(
                "{difference:?} does not lead from {:?} to {:?}",
                old.get(path),
                wanted.get(path)
            ));
        }
    }
    for path in BTreeSet::from_iter(tree.keys().chain(wanted.keys())) {
        let compared = match (tree.get(path), wanted.get(path)) {
            (Some(kept), Some(new)) if kept.attr.inode == new.attr.inode => {
                new.compare_contents(kept, origins)
            }
            _ => Err("it names another inode, or none".to_owned()),
        };
        compared.map_err(|what| format!("the diff lacks {path:?}: {what}"))?;
    }
    Ok(())
}

/// Has the path, or a directory on its way, lost its inode?
fn is_replaced(path: &Path, old: &BTreeMap<Path, &Node>, new: &BTreeMap<Path, &Node>) -> bool {
    (0..=path.len()).any(|depth| {
        let [old, new] = [old, new].map(|tree| tree.get(&path[..depth]).map(|node| node.attr.inode));
        old != new
    })
}

/// Outside the ranges, the new file must have the bytes of the old one.
fn has_all_ranges(old: &Node, new: &Node, difference: &Difference, origins: &Origins) -> bool {
    let starts = [0].into_iter().chain(difference.ranges.iter().map(|range| range.end));
    let ends = difference.ranges.iter().map(|range| range.start).chain([new.attr.size]);
    starts.zip(ends).all(|(start, end)| {
        let [old, new] = [old, new].map(|node| {
            origins
                .resolve(&Vec::from_iter(node.extents.iter().filter_map(|extent| extent.clipped(start, end))))
        });
        old == new
    })
}
