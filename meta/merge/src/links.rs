//! M1: the links of a file are an observed-remove set. M3: only a change that knew the file's last version, and
//! knew that it removed the last link, deletes the file. Otherwise the link removed last comes back.
//! It also does if a concurrent change keeps the file.

use crate::claims::{Claim, ClaimId};
use crate::conflict_list::Reason;
use crate::copies::CopyPermissions;
use crate::forgetting::Due;
use crate::order::{Dot, Event};
use crate::pass::Pass;
use crate::table::{Key, Table};
use crate::versions::Written;
use crate::{Result, malformed, require};
use mooseng_core::id::InodeId;
use mooseng_core::{fields, plant};
use mooseng_volume::{ConflictKind, Node, Place, Tag, TreeEdit, Version};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(crate) struct File {
    pub(crate) version: Version,
    /// The change that wrote `version`.
    pub(crate) written: Dot,
    /// The file itself, unless it is a conflict copy.
    pub(crate) original: InodeId,
    /// The last version of a conflict copy whose writer did not know the copy.
    pub(crate) anchor: Option<Version>,
    pub(crate) permissions: CopyPermissions,
    /// Whether a program has ever given it a name.
    was_linked: bool,
    /// Whether a program has deleted `version`, perhaps as that of another file.
    pub(crate) is_version_deleted: bool,
    /// It is deleted, and no change can bring it back.
    pub(crate) is_gone: bool,
    /// The changes above the horizon that keep it.
    kept_by: Vec<Dot>,
    last_change: Dot,
    last_unlink: Option<Dot>,
    /// The replay is final up to here.
    stable: Option<Dot>,
    gaps: Vec<Gap>,
    /// A version that was deleted in a forgotten gap.
    deleted: Option<Version>,
}

fields!(struct File {
    version, written, original, was_linked, is_version_deleted, is_gone, last_change, last_unlink, stable, gaps,
    deleted, anchor, permissions, kept_by
});

impl File {
    pub(crate) fn copy_of(source: &Self) -> Self {
        Self {
            version: source.version,
            written: source.written,
            original: source.original,
            is_version_deleted: source.is_version_deleted,
            last_change: source.last_change,
            ..Self::default()
        }
    }

    pub(crate) fn has_had_name(&self, id: InodeId) -> bool {
        self.was_linked || self.original != id
    }

    fn was_deleted(&self, version: Version) -> bool {
        self.deleted == Some(version) || self.gaps.iter().any(|gap| gap.deleted == Some(version))
    }
}

/// A change after which the replay finds no link. `tag` is the link removed last.
struct Gap {
    dot: Dot,
    tag: Tag,
    deleted: Option<Version>,
}

fields!(struct Gap { dot, tag, deleted });

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) id: ClaimId,
    /// Whether a conflict copy began with it.
    pub(crate) is_copy: bool,
    /// The writer of that copy has deleted it, as the original.
    pub(crate) is_discarded: bool,
    pub(crate) removals: Vec<Removal>,
    pub(crate) revivals: Vec<Revival>,
}

fields!(struct Link { id, is_copy, is_discarded, removals, revivals });

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Removal {
    pub(crate) event: Event,
    /// It is no part of a rename.
    pub(crate) deletes: bool,
    /// The version that its maker knew, if the maker took the link for the last one, and no concurrent change keeps it.
    pub(crate) deleted: Option<Version>,
}

fields!(struct Removal { event, deletes, deleted });

/// A link came back at `dot`. Only a change that knew `cause` removes it again.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Revival {
    dot: Dot,
    cause: Dot,
}

fields!(struct Revival { dot, cause });

impl Link {
    pub(crate) fn new(inode: InodeId, tag: Tag, place: Place, added: Dot) -> Self {
        let id = ClaimId { place, added, inode, tag };
        Self { id, is_copy: false, is_discarded: false, removals: Vec::new(), revivals: Vec::new() }
    }

    fn key(&self, table: Table) -> Key {
        table.of(self.id.inode).inode(self.id.tag)
    }

    fn since(&self) -> Dot {
        self.revivals.last().map_or(self.id.added, |revival| revival.dot)
    }

    /// The removals that are in force.
    fn ends(&self) -> impl Iterator<Item = &Event> {
        let revival = self.revivals.last();
        let events = self.removals.iter().map(|removal| &removal.event);
        events.filter(move |event| revival.is_none_or(|last| event.dot > last.dot && event.knew(last.cause)))
    }

    fn exists_at(&self, time: Dot) -> bool {
        self.id.added <= time && self.ends().all(|end| end.dot > time)
    }

    fn changes(&self) -> impl Iterator<Item = Dot> {
        self.removals.iter().map(|removal| removal.event.dot).chain([self.since()])
    }

    fn reason(&self) -> Reason {
        Reason::of(ConflictKind::UndoneRemoval, &self.id)
    }
}

impl Pass<'_> {
    pub(crate) fn create_file(&mut self, inode: InodeId, node: &Node) {
        self.put(&Table::Files.of(inode), &File { version: inode, original: inode, ..File::default() });
        if !self.is_local {
            self.pending.edits.push(TreeEdit::Create { inode, node: node.clone() });
        }
    }

    pub(crate) fn find_file(&self, id: InodeId) -> Result<Option<File>> {
        Ok(self.get::<File>(&Table::Files.of(id))?.filter(|file| !file.is_gone))
    }

    pub(crate) fn file(&self, id: InodeId) -> Result<File> {
        self.find_file(id)?.ok_or_else(|| malformed("an unknown file"))
    }

    pub(crate) fn alter_file(&mut self, id: InodeId, alter: impl FnOnce(&mut File)) -> Result<File> {
        let mut file = self.file(id)?;
        alter(&mut file);
        file.last_change = file.last_change.max(self.event.dot);
        self.put(&Table::Files.of(id), &file);
        Ok(file)
    }

    pub(crate) fn link(&self, file: InodeId, tag: Tag) -> Result<Option<Link>> {
        match self.get::<Link>(&Table::Links.of(file).inode(tag))? {
            None => self.get(&Table::RemovedLinks.of(file).inode(tag)),
            found => Ok(found),
        }
    }

    pub(crate) fn save_link(&mut self, link: &Link) -> Result<()> {
        let ends: Vec<Event> =
            if link.is_discarded { vec![Event::default()] } else { link.ends().cloned().collect() };
        if ends.is_empty() {
            self.delete(&link.key(Table::RemovedLinks));
            self.put(&link.key(Table::Links), link);
        } else {
            self.delete(&link.key(Table::Links));
            self.put(&link.key(Table::RemovedLinks), link);
            self.set_conflict(link.id.inode, link.reason(), false)?;
        }
        self.set_claim(&link.id, link.is_copy, ends)
    }

    pub(crate) fn add_link(&mut self, file: InodeId, tag: Tag, place: &Place) -> Result<()> {
        require(self.link(file, tag)?.is_none(), "a new link exists already")?;
        self.alter_file(file, |record| record.was_linked = true)?;
        self.pending.files.insert(file);
        self.note_use(place.directory)?;
        let link = Link::new(file, tag, place.clone(), self.event.dot);
        self.save_link(&link)
    }

    pub(crate) fn remove_link(
        &mut self,
        file: InodeId,
        tag: Tag,
        place: &Place,
        mut removal: Removal,
    ) -> Result<()> {
        let mut found = self.link(file, tag)?;
        if plant!("unlink-by-name", false, true)
            && let Some(claim) = self.first::<Claim>(&Table::Claims.of(place.directory).name(&place.name))?
        {
            found = self.link(claim.id.inode, claim.id.tag)?.or(found);
        }
        let mut link = found.ok_or_else(|| malformed("an unknown link"))?;
        let file = link.id.inode;
        let dot = self.event.dot;
        let unlink = removal.deletes.then_some(dot);
        let File { kept_by, .. } =
            self.alter_file(file, |record| record.last_unlink = record.last_unlink.max(unlink))?;
        self.pending.files.insert(file);
        if let Some(version) = removal.deleted {
            let owner =
                self.get::<Written>(&Table::Versions.of(version))?.map_or(file, |written| written.owner);
            if self.find_file(owner)?.is_some_and(|record| record.version == version) {
                self.alter_file(owner, |record| record.is_version_deleted = true)?;
                self.pending.files.insert(owner);
            }
        }
        if kept_by.iter().any(|dot| !self.event.knew(*dot)) {
            removal.deleted = None;
        }
        link.removals.push(removal);
        self.schedule(dot, Due::Links { file, tag: Some(link.id.tag) });
        self.save_link(&link)
    }

    /// A concurrent removal counts as if its maker had seen one more link, whichever is merged first.
    pub(crate) fn keep_file(&mut self, file: InodeId) -> Result<()> {
        let dot = self.event.dot;
        self.alter_file(file, |record| record.kept_by.push(dot))?;
        self.schedule(dot, Due::Links { file, tag: None });
        self.pending.files.insert(file);
        for table in [Table::Links, Table::RemovedLinks] {
            for mut link in self.all::<Link>(table.of(file))? {
                for removal in link.removals.iter_mut().filter(|removal| !self.event.knew(removal.event.dot))
                {
                    removal.deleted = None;
                    self.pending.undone_from =
                        Some(self.pending.undone_from.unwrap_or(dot).min(removal.event.dot));
                }
                self.put(&link.key(table), &link);
            }
        }
        Ok(())
    }

    /// Decides which links of a file come back. That needs no replay if one link outlasts the present change.
    pub(crate) fn decide_links(&mut self, id: InodeId) -> Result<()> {
        let mut file = self.file(id)?;
        let dot = self.pending.undone_from.unwrap_or(self.event.dot);
        let is_discarded = file.original != id && !file.was_linked && file.is_version_deleted;
        if file.original != id
            && let Some(link) = self.link(id, id)?
            && link.is_discarded != is_discarded
        {
            self.save_link(&Link { is_discarded, ..link })?;
        }
        let may_have_gap = file.last_unlink > file.stable || !file.gaps.is_empty();
        if may_have_gap
            && (file.gaps.last().is_some_and(|gap| gap.dot >= dot) || !self.has_link_since(id, dot)?)
        {
            self.replay_links(id, &mut file)?;
        }
        if is_discarded || !file.gaps.is_empty() {
            self.schedule(file.last_change, Due::Links { file: id, tag: None });
        }
        Ok(())
    }

    fn has_link_since(&self, file: InodeId, time: Dot) -> Result<bool> {
        for link in self.scan::<Link>(Table::Links.of(file)) {
            if link?.since() <= time {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn replay_links(&mut self, id: InodeId, file: &mut File) -> Result<()> {
        let stable = file.stable.unwrap_or_default();
        let mut before = self.all::<Link>(Table::Links.of(id))?;
        before.extend(self.all::<Link>(Table::RemovedLinks.of(id))?);
        before.sort_by_key(|link| link.id.tag);
        let mut links = before.clone();
        for link in &mut links {
            link.revivals.retain(|revival| revival.dot <= stable);
        }
        file.gaps.retain(|gap| gap.dot <= stable);
        self.find_gaps(file, &mut links)?;
        for (old, link) in before.iter().zip(&links) {
            if old != link {
                self.set_conflict(id, link.reason(), !link.revivals.is_empty())?;
                self.save_link(link)?;
            }
        }
        for gap in file.gaps.iter().filter(|gap| gap.dot > stable) {
            self.schedule(gap.dot, Due::Links { file: id, tag: None });
        }
        self.put(&Table::Files.of(id), &*file);
        Ok(())
    }

    /// Plays the changes of a file in stamp order. A write matters only while the file has no link.
    fn find_gaps(&self, file: &mut File, links: &mut [Link]) -> Result<()> {
        let stable = file.stable.unwrap_or_default();
        let mut steps = BTreeMap::<Dot, BTreeSet<usize>>::new();
        for (index, link) in links.iter().enumerate() {
            for dot in link.changes().filter(|dot| *dot > stable) {
                steps.entry(dot).or_default().insert(index);
            }
        }
        steps.entry(stable).or_default();
        let mut existing: BTreeSet<usize> =
            (0..links.len()).filter(|index| links[*index].exists_at(stable)).collect();
        let mut versions: Vec<(Dot, Version)> = Vec::new();
        while let Some((dot, indexes)) = steps.pop_first() {
            for &index in &indexes {
                if links[index].exists_at(dot) {
                    existing.insert(index);
                } else {
                    existing.remove(&index);
                }
            }
            if !existing.is_empty() {
                continue;
            }
            for link in indexes.iter().map(|index| &links[*index]) {
                let unlinks =
                    link.removals.iter().filter(|removal| removal.deletes && removal.event.dot == dot);
                file.gaps.extend(unlinks.map(|removal| Gap {
                    dot,
                    tag: link.id.tag,
                    deleted: removal.deleted,
                }));
            }
            let Some(tag) = file.gaps.last().map(|gap| gap.tag) else { continue };
            if versions.is_empty() {
                versions = self.versions_since(file, dot)?;
            }
            let (later, earlier) = versions.split_at(versions.partition_point(|(written, _)| *written > dot));
            let &(written, version) = earlier.first().ok_or_else(|| malformed("the order of versions"))?;
            if dot == stable || plant!("written-file-stays-deleted", file.was_deleted(version), true) {
                if let Some(&(next, _)) = later.last().filter(|(next, _)| *next > dot) {
                    steps.entry(next).or_default();
                }
            } else if let Ok(index) = links.binary_search_by_key(&tag, |link| link.id.tag) {
                let cause = if version == file.original { dot } else { written };
                links[index].revivals.push(Revival { dot, cause });
                file.gaps.push(Gap { dot, tag, deleted: None });
                existing.insert(index);
            }
        }
        Ok(())
    }

    /// Makes the replay final up to `stable`, and drops the removed links that cannot come back.
    pub(crate) fn forget_links(&mut self, id: InodeId, tag: Option<Tag>, stable: Dot) -> Result<()> {
        let Some(mut file) = self.find_file(id)? else { return Ok(()) };
        file.stable = file.stable.max(Some(stable));
        file.kept_by.retain(|dot| *dot > stable);
        let mut tags: BTreeSet<Tag> = tag.into_iter().collect();
        let has_name = self.has(&Table::Links.of(id));
        if !has_name && file.last_change <= stable {
            file.is_gone = true;
            file.gaps.clear();
            tags.extend(self.all::<Link>(Table::RemovedLinks.of(id))?.iter().map(|link| link.id.tag));
        } else if file.gaps.last().is_some_and(|gap| gap.dot <= stable) && self.has_link_since(id, stable)? {
            let version = self.versions_since(&file, stable)?.last().map(|(_, version)| *version);
            file.deleted = version.filter(|version| file.was_deleted(*version));
            tags.extend(file.gaps.drain(..).map(|gap| gap.tag));
        } else if (!has_name || !file.gaps.is_empty()) && file.last_change > stable {
            self.schedule(file.last_change, Due::Links { file: id, tag: None });
        }
        for tag in tags {
            let Some(link) = self.link(id, tag)? else { continue };
            let is_open =
                link.changes().any(|dot| dot > stable) || file.gaps.iter().any(|gap| gap.tag == tag);
            if file.is_gone || (!is_open && link.ends().next().is_some()) {
                self.delete(&link.key(Table::RemovedLinks));
                self.schedule(stable, Due::Claim(link.id));
            } else if !is_open && !link.is_discarded {
                let key = link.key(Table::Links);
                self.put(&key, &Link { removals: Vec::new(), revivals: Vec::new(), ..link });
            }
        }
        self.put(&Table::Files.of(id), &file);
        Ok(())
    }
}
