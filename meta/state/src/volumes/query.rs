//! Answers the questions of gateways and operators, and adapts those of clients to a volume.

use super::clear::child_path;
use super::records::{Number, Table};
use super::space::Space;
use super::versions::bounds;
use super::{Result, View, is_root, is_unplaced};
use crate::query::{EXTENTS_MAX, INLINE_BYTES, query_tables};
use crate::{Field, Inode, State};
use bytes::Bytes;
use mooseng_core::id::{InodeId, VolumeId};
use mooseng_core::namespace::{Answer, Caller, FileExtent, FileKind, Outcome, Query, Refusal, SliceInfo};
use mooseng_meta_regions::Member;
use mooseng_volume::{
    ByteRange, InodeDigest, ListedConflict, Place, Source, Stored, TreeSize, Version, VolumeError,
    VolumeQuery, VolumeReply,
};
use std::ops::Range;

/// Max conflicts and digests of a page. A conflict has two paths.
const CONFLICTS_MAX: usize = 16;
const DIGESTS_MAX: usize = 1_024;

/// A client's query in a volume. The held file does not exist for clients.
pub(crate) fn query(state: &State, volume: VolumeId, caller: &Caller, query: &Query) -> Outcome {
    let named = query.inode();
    if named == volume.held_file() {
        return Err(Refusal::Stale);
    }
    let host = state.alias_of(named);
    let resolved = host.map(|host| query.clone().map(|_| host));
    let mut answer = query_tables(state, caller, resolved.as_ref().unwrap_or(query))?;
    if let Answer::Attr(attr) | Answer::Map { attr, .. } = &mut answer {
        *attr = state.with_replacements(*attr);
        if Some(attr.inode) == host {
            attr.inode = named;
        }
    }
    Ok(answer)
}

fn hash_of(value: &impl Field) -> u128 {
    let hash = blake3::hash(&value.to_bytes());
    u128::from_le_bytes(std::array::from_fn(|index| hash.as_bytes()[index]))
}

/// Takes as many extents as fit into a reply, up to the first one whose slice cannot be read.
fn map_page(
    extents: impl Iterator<Item = FileExtent>,
    end: u64,
    readable: impl Fn(FileExtent) -> Result<SliceInfo>,
) -> Result<VolumeReply> {
    let mut stored = Stored::default();
    let mut bytes = 0;
    for extent in extents {
        if stored.extents.len() == EXTENTS_MAX || bytes >= INLINE_BYTES {
            return Ok(VolumeReply::Map { stored, end: extent.offset });
        }
        if stored.slices.iter().all(|info| info.slice != extent.slice) {
            match readable(extent) {
                Ok(info) => {
                    bytes += info.inline.len() + size_of_val(&info.parts[..]);
                    stored.slices.push(info);
                }
                Err(error) if stored.extents.is_empty() => return Err(error),
                Err(_) => return Ok(VolumeReply::Map { stored, end: extent.offset }),
            }
        }
        stored.extents.push(extent);
    }
    Ok(VolumeReply::Map { stored, end })
}

impl View<'_> {
    fn answer(self, member: &Member, query: &VolumeQuery) -> Result<VolumeReply> {
        Ok(match query {
            VolumeQuery::Status => {
                let mut status = self.state.volume_status(self.id).ok_or(VolumeError::Unknown)?;
                let totals = self.state.totals(self.id.root());
                status.size = Some(TreeSize {
                    names: totals.files.saturating_add(totals.directories),
                    bytes: self.state.namespace.inodes().weight_of(self.id.slot()),
                    removed_bytes: self.number(Number::RemovedBytes),
                    snapshot_bytes: self.removed_bytes_in_snapshots(),
                });
                VolumeReply::Status(Box::new(status))
            }
            VolumeQuery::Changes { puller, after } => VolumeReply::Changes {
                batch: member.changes(&self, puller, after)?,
                sender: Box::new(member.progress()),
            },
            VolumeQuery::Map { source, range } => self.map(*source, bounds(*range))?,
            VolumeQuery::Classes(inodes) => {
                let class = |inode: &InodeId| Some((*inode, self.inode(*inode).ok()?.class()));
                VolumeReply::Classes(inodes.iter().filter_map(class).collect())
            }
            VolumeQuery::Conflicts { after } => VolumeReply::Conflicts(self.conflicts(*after)),
            VolumeQuery::Digests { .. } | VolumeQuery::Duplicates { .. } if self.has_steps() => {
                return Err(VolumeError::Busy);
            }
            VolumeQuery::Duplicates { after } => self.duplicates(member, *after),
            VolumeQuery::Digests { after } => {
                let named = self
                    .inodes_after(*after)
                    .filter(|(id, record)| is_root(*id) || (record.links > 0 && !is_unplaced(*id, record)));
                let digests = named.take(DIGESTS_MAX).map(|(id, record)| self.digest(id, record)).collect();
                VolumeReply::Digests { vector: member.vector.clone(), digests }
            }
        })
    }

    fn map(self, source: Source, range: Range<u64>) -> Result<VolumeReply> {
        let end = range.end;
        match source {
            Source::Forwarded(request) => {
                let Stored { slices, extents } = self.forwarded_payload(request).ok_or(VolumeError::Gone)?;
                let extents = extents.iter().filter_map(|extent| extent.clipped(range.start, end));
                return map_page(extents, end, |extent| {
                    slices.iter().find(|info| info.slice == extent.slice).cloned().ok_or(VolumeError::Gone)
                });
            }
            // A payload has no holes, so none may be reported while it is loaded or freed.
            Source::Written(version) if self.has_payload(version, range.clone()) => {}
            Source::Written(_) => return Err(VolumeError::Gone),
            _ if self.has_steps() || self.number(Number::IsTreePartial) != 0 => {
                return Err(VolumeError::Busy);
            }
            _ => {}
        }
        let segments = self.locate(source, range).ok_or(VolumeError::Gone)?;
        let extents = segments.into_iter().flat_map(|(space, range)| self.extents(space, range));
        let is_readable = |info: &SliceInfo| {
            info.is_inline() || info.parts.iter().flatten().count() >= usize::from(info.class.data())
        };
        map_page(extents, end, |extent| match self.state.data.resolve_slice(extent.slice) {
            Some(info) if is_readable(&info) => Ok(info),
            Some(_) if !self.state.is_remote(extent.slice) => {
                Err(VolumeError::Lost(ByteRange { offset: extent.offset, length: extent.length.into() }))
            }
            _ => Err(VolumeError::Gone),
        })
    }

    fn has_payload(self, version: Version, range: Range<u64>) -> bool {
        let end = self.version_record(version).map(|record| record.write.payload_bytes().min(range.end));
        end.is_some_and(|end| self.holes(Space::Written(version), range.start..end).is_empty())
    }

    /// The order of entries is regional, so their hashes are summed.
    fn digest(self, inode: InodeId, record: &Inode) -> InodeDigest {
        let entries = self.state.namespace.entries_after(inode, 0);
        let entries =
            entries.map(|(_, entry)| hash_of(&(Bytes::copy_from_slice(entry.name()), entry.inode())));
        let hash = entries.fold(hash_of(&self.node(inode)), u128::wrapping_add);
        let version = (record.kind == FileKind::Regular).then(|| mooseng_meta_merge::version(&self, inode));
        InodeDigest { inode, hash, version, size: record.size() }
    }

    fn conflicts(self, after: Option<InodeId>) -> Vec<ListedConflict> {
        let first = after.map_or(0, |after| after.raw().saturating_add(1));
        let saved = self.scan::<ListedConflict>(Table::Saved, &[], first).take(CONFLICTS_MAX);
        let mut page = Vec::from_iter(saved.map(|(_, listed)| listed));
        for conflict in mooseng_meta_merge::conflicts(&self, after, CONFLICTS_MAX) {
            page.push(ListedConflict {
                path: self.path(&conflict.place),
                wanted_path: self.path(&conflict.wanted),
                conflict,
            });
        }
        page.sort_by_key(|listed| listed.conflict.inode);
        // The next page begins behind an inode, so this one has all conflicts of its last.
        if let Some(last) = page.get(CONFLICTS_MAX - 1).map(|listed| listed.conflict.inode) {
            page.retain(|listed| listed.conflict.inode <= last);
        }
        page
    }

    /// The path from the root, as far up as the directories exist.
    pub(super) fn path(self, place: &Place) -> Bytes {
        let mut names = vec![place.name.clone().into_bytes()];
        let mut directory = self.state.alias_of(place.directory).unwrap_or(place.directory);
        while let Some((parent, name)) = self.name_of(directory) {
            names.push(name);
            directory = parent;
        }
        names.iter().rev().fold(Bytes::new(), |path, name| child_path(&path, name))
    }

    fn name_of(self, directory: InodeId) -> Option<(InodeId, Bytes)> {
        if is_root(directory) || !self.is_inside(directory) {
            return None;
        }
        let parent = self.state.namespace.recorded_parent(directory)?;
        let place =
            mooseng_meta_merge::place(&self, directory).filter(|place| self.lookup(place) == Some(directory));
        if let Some(place) = place {
            return Some((parent, place.name.into_bytes()));
        }
        let (_, entry) =
            self.state.namespace.entries_after(parent, 0).find(|(_, entry)| entry.inode() == directory)?;
        Some((parent, Bytes::copy_from_slice(entry.name())))
    }
}

impl State {
    pub fn query_volume(&self, volume: VolumeId, query: &VolumeQuery) -> VolumeReply {
        let member = self.volume_member(volume).ok_or(VolumeError::Unknown);
        member.and_then(|member| self.view(volume).answer(&member, query)).unwrap_or_else(VolumeReply::Failed)
    }
}
