//! `mooseng file import --verify`: compares all bytes and attributes, and changes nothing.

use super::attributes::Attributes;
use super::contents;
use super::tree::{Trees, find, walk};
use crate::cli::failure::{Result, problem};
use crate::cli::output::{count, escaped, print_line};
use std::collections::BTreeMap;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

pub(super) fn run(trees: &Trees) -> Result<()> {
    let mut differences = 0;
    let mut report = |path: &Path, what: &str| {
        differences += 1;
        print_line(escaped(&format!("./{}: {what}", path.display())))
    };
    let mut links = Links::default();
    walk("entries compared", &trees.source, (), |path, source, ()| {
        let failed = |error| problem(&trees.source.join(path), error);
        let (from, to) = trees.both(path).map_err(failed)?;
        let Some(target) = find(&to).map_err(failed)? else {
            return report(path, "is missing").map(|()| None);
        };
        if let Some(what) = difference([&from, &to], [source, &target], &mut links).map_err(failed)? {
            report(path, what)?;
        }
        if !source.is_dir() || !target.is_dir() {
            return Ok(None);
        }
        for name in trees.surplus(path).map_err(failed)? {
            report(&path.join(name), "is not in the source")?;
        }
        Ok(Some(()))
    })?;
    trees.check_mounted()?;
    if differences > 0 {
        let differences = count(differences, "difference");
        let remedy = "a pass with --overwrite removes them, and with them all that users have written here";
        return Err(problem(&trees.target, format!("{differences}; {remedy}")));
    }
    print_line("the target equals the source")
}

/// For the source and for the target: each inode with several names, and its counterpart in the other tree.
type Links = [BTreeMap<(u64, u64), (u64, u64)>; 2];

fn difference(
    paths: [&Path; 2],
    found: [&Metadata; 2],
    links: &mut Links,
) -> io::Result<Option<&'static str>> {
    let inodes = found.map(|found| (found.dev(), found.ino()));
    let mut has_other_links = false;
    for side in (0..2).filter(|side| !found[*side].is_dir() && found[*side].nlink() > 1) {
        has_other_links |= *links[side].entry(inodes[side]).or_insert(inodes[1 - side]) != inodes[1 - side];
    }
    Ok(if !contents::are_equal(paths, found)? {
        Some("has other contents")
    } else if Attributes::read(paths[0], found[0])? != Attributes::read(paths[1], found[1])? {
        Some("has another owner, mode, time, ACL or extended attribute")
    } else {
        has_other_links.then_some("has other hard links")
    })
}
