//! `mooseng file find ID`: leads from the ID of an inode, a slice or a part to its paths.

use super::find::FoundFile;
use crate::action::{Outcome, Stream};
use crate::context::Admin;
use crate::error::{AdminError, Result};
use crate::holders::{Holdings, Subject};
use crate::paths::{Links, Paths, files_of, paths_of};
use crate::words::escaped;
use mooseng_core::id::{IdKind, InodeId, SliceId, Slot};
use mooseng_core::namespace::path_text;
use mooseng_net::hosts::LeaderRoute;
use std::collections::BTreeSet;

/// What a text can mean. Only 16 decimal digits can mean both.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Id {
    inode: Option<InodeId>,
    slice: Option<SliceId>,
}

impl Id {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let word =
            text.trim().rsplit(['/', ' ']).next().unwrap_or_default().trim_end_matches([':', ',', ';', ')']);
        if word.ends_with(".segment") || word.ends_with(".table") {
            return Err(format!(
                "`{text}` is shared by many files; `mooseng cluster fsck --verify` names the damaged ones"
            ));
        }
        let mut id = Self::parse_short(word).unwrap_or_default();
        if !word.starts_with('0')
            && let Ok(raw) = word.parse()
        {
            id.inode = InodeId::from_raw(raw);
        }
        if let Some(digits) = word.split('-').next()
            && digits.len() == 16
            && let Ok(raw) = u64::from_str_radix(digits, 16)
        {
            id.slice = SliceId::from_raw(raw);
        }
        if id == Self::default() {
            return Err(format!(
                "`{text}` is no ID of a file; pass an inode number, or a slice such as 0052500000000001"
            ));
        }
        Ok(id)
    }

    /// The form in failed assertions, such as `f3@0.1317` or `x1@0.1317#2`.
    fn parse_short(word: &str) -> Option<Self> {
        let (letter, rest) = word.split('#').next()?.split_at_checked(1)?;
        let (counter, place) = rest.split_once('@').unwrap_or((rest, "0.0"));
        let (region, slot) = place.split_once('.')?;
        let kind = if letter == "d" { IdKind::Directory } else { IdKind::File };
        let id =
            InodeId::new(region.parse().ok()?, kind, Slot::new(slot.parse().ok()?)?, counter.parse().ok()?)?;
        match letter {
            "d" | "f" => Some(Self { inode: Some(id), slice: None }),
            "x" => Some(Self { inode: None, slice: SliceId::from_raw(id.raw()) }),
            _ => None,
        }
    }

    /// Fails if it leads to no inode.
    async fn find(self, leader: &mut LeaderRoute) -> Result<Paths> {
        let mut inodes = BTreeSet::from_iter(self.inode.map(InodeId::raw));
        let mut reasons = Vec::new();
        if let Some(slice) = self.slice {
            match files_of(leader, slice).await? {
                Ok(files) => inodes.extend(files),
                Err(why) => reasons.push(format!("no file uses slice {slice}: {why}")),
            }
        }
        let paths = paths_of(leader, &inodes, Links::All).await?;
        if paths.is_empty() {
            reasons.extend(inodes.first().map(|inode| format!("inode {inode} does not exist")));
            return Err(AdminError::NotFound(escaped(&reasons.join("; "))));
        }
        Ok(paths)
    }
}

fn without_path(inode: u64) -> String {
    match InodeId::from_raw(inode).and_then(InodeId::volume) {
        Some(volume) if volume.held_file().raw() == inode => {
            format!("inode {inode} keeps the data that volume {} has yet to send", volume.get())
        }
        _ => {
            format!("inode {inode} has no path: it is removed, but still open, in the trash or in a snapshot")
        }
    }
}

pub(super) async fn run(admin: &Admin, id: Id) -> Result<Outcome<Stream<FoundFile>>> {
    let mut leader = admin.leader();
    let mut found = Stream::new(admin);
    for (inode, paths) in id.find(leader.route()).await? {
        let file = |path, holders| FoundFile { path, inode: Some(inode.to_string()), holders };
        for path in paths.iter().map(|path| path_text(path)) {
            let line = format!("{}\n", escaped(&path));
            found.push(admin, file(Some(path), None), line.as_bytes())?;
        }
        if paths.is_empty() {
            let holders = Holdings::fetch(leader.route(), Subject::Inode(inode)).await?;
            let lines = holders.lines("no client of this region has it open").join("\n");
            let text = format!("{}\n{lines}\n", without_path(inode));
            found.push(admin, file(None, Some(holders)), text.as_bytes())?;
        }
    }
    Ok(found.finish())
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::PartId;

    #[test]
    fn every_spelling_leads_back_to_its_id() {
        for (region, slot) in [(0, 0), (0, 100), (0, 1_317), (4, 0), (62, 4_097)] {
            let slot = Slot::new(slot).unwrap();
            let slice = SliceId::new(region, slot, 7).unwrap();
            let part = PartId { slice, index: 11 };
            let file = format!("/srv/a disk/store/parts/{part}-0000000000000077-00001388.part");
            for text in [format!("slice {slice}:"), part.to_string(), format!("{part:?}"), file] {
                assert_eq!(Id::parse(&text).unwrap().slice, Some(slice), "{text}");
            }
            for kind in [IdKind::File, IdKind::Directory] {
                let inode = InodeId::new(region, kind, slot, 7).unwrap();
                for text in [inode.to_string(), inode.raw().to_string(), format!("{inode:?}")] {
                    assert_eq!(Id::parse(&text).unwrap().inode, Some(inode), "{text}");
                }
            }
        }
        for text in ["", "0", "é", "x", "f1@64.0", "-", "99999999999999999999999", "0000000000000001.segment"]
        {
            assert!(Id::parse(text).is_err(), "{text}");
        }
    }
}
