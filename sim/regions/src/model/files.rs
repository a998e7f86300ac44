//! M1, M3, M4 and M9: the versions of files, and their links.

use super::{Claim, History, Turn, is_directory};
use mooseng_core::id::InodeId;
use mooseng_volume::{Attribute, Effect, FileWrite, Place, Tag, Version};
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Written<'a> {
    pub(super) turn: Turn,
    pub(super) write: &'a FileWrite,
    pub(super) base: Version,
    pub(super) place: Option<&'a Place>,
}

#[derive(Default)]
pub(super) struct Files<'a> {
    pub(super) writes: BTreeMap<Version, Written<'a>>,
    /// For each version, the last one that was based on it.
    successors: BTreeMap<Version, Version>,
    /// For each file, conflict copy and version, the file that it goes back to.
    originals: BTreeMap<InodeId, InodeId>,
    pub(super) claims: Vec<Claim>,
}

struct Link {
    claim: Claim,
    tag: Tag,
    /// Only a change that knew why the link came back can remove it again.
    restored_by: Option<Turn>,
}

impl Link {
    fn new(inode: InodeId, tag: Tag, place: &Place, added: Turn) -> Self {
        Self {
            claim: Claim { place: place.clone(), inode, added, removed: Vec::new() },
            tag,
            restored_by: None,
        }
    }
}

/// What one change does to the links of one file.
#[derive(Default)]
struct Relinking {
    added: Vec<Link>,
    removed: Vec<Tag>,
    /// The removals that are not the source of a rename.
    deleted: Vec<Tag>,
    /// The versions whose last link it removes.
    deleted_versions: Vec<Version>,
}

impl<'a> Files<'a> {
    pub(super) fn of(history: &History<'a>) -> Self {
        let mut files = Self::default();
        let mut inodes = Vec::new();
        let mut relinkings = BTreeMap::<InodeId, BTreeMap<Turn, Relinking>>::new();
        let mut deleted = BTreeSet::new();
        for (turn, effect) in history.effects() {
            match effect {
                Effect::Create { inode, .. } if !is_directory(*inode) => {
                    files.originals.insert(*inode, *inode);
                    inodes.push(*inode);
                }
                Effect::Write { write, base, place } => {
                    files.originals.insert(write.version, files.original(*base));
                    files
                        .writes
                        .insert(write.version, Written { turn, write, base: *base, place: place.as_ref() });
                    inodes.extend(files.successors.insert(*base, write.version));
                }
                Effect::AddLink { file, tag, place } => {
                    let relinking = relinkings.entry(*file).or_default().entry(turn).or_default();
                    relinking.added.push(Link::new(*file, *tag, place, turn));
                }
                Effect::RemoveLink { file, tag, is_last, deletes, version, .. } => {
                    let relinking = relinkings.entry(*file).or_default().entry(turn).or_default();
                    relinking.removed.push(*tag);
                    relinking.deleted.extend(deletes.then_some(*tag));
                    if *deletes && *is_last {
                        relinking
                            .deleted_versions
                            .extend((!history.keeps_beside(*file, turn)).then_some(*version));
                        deleted.insert(*version);
                    }
                }
                _ => {}
            }
        }
        for file in inodes {
            let mut own = relinkings.remove(&file).unwrap_or_default();
            if let Some(first) = files.writes.get(&file) {
                // A user who deleted the original, knowing this version, has deleted the copy.
                if deleted.contains(&files.version_at(file, Turn::MAX))
                    && own.values().all(|one| one.added.is_empty())
                {
                    continue;
                }
                let (_, place) = files.left_by_writer(history, file);
                let link = place.map(|place| Link::new(file, file, place, first.turn));
                own.entry(first.turn).or_default().added.extend(link);
            }
            let links = files.replay_links(history, file, own);
            files.claims.extend(links.into_iter().map(|link| link.claim));
        }
        files
    }

    pub(super) fn original(&self, version: Version) -> InodeId {
        *self.originals.get(&version).expect("a change follows the creation of its file")
    }

    /// The version of a file or of a conflict copy after this change.
    pub(super) fn version_at(&self, file: InodeId, turn: Turn) -> Version {
        let mut version = file;
        while let Some(next) = self.successors.get(&version).filter(|next| self.writes[*next].turn <= turn) {
            version = *next;
        }
        version
    }

    /// The permissions and the place that a conflict copy last had in the regions that did not know it.
    pub(super) fn left_by_writer(
        &self,
        history: &History<'a>,
        copy: InodeId,
    ) -> (Option<(Turn, &'a Attribute)>, Option<&'a Place>) {
        let versions = std::iter::successors(Some(&copy), |version| self.successors.get(*version));
        let anchor =
            versions.filter(|version| self.writes[*version].write.file != copy).last().unwrap_or(&copy);
        let mut last_permissions = None;
        let mut last_place = self.writes[anchor].place;
        for (turn, effect) in history.effects() {
            if let Effect::Access { file, version, permissions, place } = effect
                && version == anchor
                && *file != copy
            {
                last_permissions = permissions.as_ref().map(|value| (turn, value)).or(last_permissions);
                last_place = place.as_ref().or(last_place);
            }
        }
        (last_permissions, last_place)
    }

    /// Is it the name with which a conflict copy began?
    pub(super) fn begins_copy(&self, claim: &Claim) -> bool {
        self.writes.get(&claim.inode).is_some_and(|first| first.turn == claim.added)
    }

    fn replay_links(
        &self,
        history: &History<'_>,
        file: InodeId,
        mut steps: BTreeMap<Turn, Relinking>,
    ) -> Vec<Link> {
        for version in
            std::iter::successors(self.successors.get(&file), |version| self.successors.get(*version))
        {
            steps.entry(self.writes[version].turn).or_default();
        }
        let mut links = Vec::<Link>::new();
        let mut deleted_versions = Vec::new();
        let mut deleted_last = None;
        for (turn, step) in steps {
            for link in links.iter_mut().filter(|link| step.removed.contains(&link.tag)) {
                if link.restored_by.is_none_or(|cause| history.knew(turn, cause)) {
                    link.claim.removed.push(turn);
                }
            }
            links.extend(step.added);
            if links.iter().any(|link| link.claim.removed.is_empty()) {
                continue;
            }
            for tag in step.deleted {
                deleted_last = links.iter().rposition(|link| link.tag == tag).or(deleted_last);
            }
            deleted_versions.extend(step.deleted_versions);
            let version = self.version_at(file, turn);
            if let Some(index) = deleted_last
                && !deleted_versions.contains(&version)
            {
                let link = &mut links[index];
                link.claim.removed.clear();
                link.restored_by = Some(self.writes.get(&version).map_or(turn, |written| written.turn));
            }
        }
        links
    }
}
