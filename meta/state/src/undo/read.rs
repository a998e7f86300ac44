//! Reads at a number. Each gives what was true at that barrier, or `Stale`.

use super::save::may_be_in_snapshot;
use super::values::ValueKey;
use super::{UndoKey, Verdict};
use crate::data::source_range::SourceRange;
use crate::namespace::entry::bucket;
use crate::query::{ENTRIES_MAX, map_of, query_tables};
use crate::quota::names::FurtherNames;
use crate::volumes::is_root;
use crate::{EntryKey, EntryRecord, Inode, Result, State, SymlinkTarget, Undo, Xattr, XattrKey};
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::rules::permission;
use mooseng_core::namespace::{
    Access, Acl, Answer, Attr, Caller, DirEntry, FileExtent, FileKind, Name, Outcome, Query, Refusal,
};
use mooseng_core::{limit, probe};

/// Max newer names that one page of a listing skips.
const NEWER_NAMES_MAX: usize = 8_192;
/// Max pieces that one map visits.
const MAPPED_PIECES_MAX: usize = 1_024;

/// An inode at one number.
struct Past<'a> {
    state: &'a State,
    number: SnapshotNumber,
    id: InodeId,
    inode: Inode,
    layers: Vec<UndoKey>,
}

/// A listing may end with a placeholder for the inode [`InodeId::UNUSED`]. It only carries the cookie to continue from.
pub fn query(state: &State, number: SnapshotNumber, caller: &Caller, query: &Query) -> Outcome {
    let past = Past::new(state, number, query.inode())?;
    let mut alone = past.alone();
    match query {
        Query::Lookup { name, .. } => {
            permission::may_search(caller, alone.namespace.directory(past.id)?)?;
            return past.lookup(name);
        }
        Query::ReadDir { cookie, limit, .. } => {
            permission::may(caller, alone.namespace.directory(past.id)?, Access::READ)?;
            return past.list(*cookie, *limit);
        }
        Query::Map { offset, length, .. } => {
            let (extents, end) = past.extents(*offset, *length, limit!(MAPPED_PIECES_MAX, 2));
            return map_of(state, past.inode.attr(past.id), extents, *offset..end);
        }
        Query::ReadLink { inode } => {
            if let Some(target) = state.value_in::<SymlinkTarget>(&past.layers, inode) {
                alone.namespace.insert_target(*inode, target);
            }
        }
        Query::GetXattr { inode, .. } | Query::ListXattr { inode } => {
            let xattrs = state.values_in::<Xattr>(&past.layers, XattrKey::first(*inode));
            for (key, xattr) in xattrs.filter_map(|(_, xattr)| xattr) {
                alone.namespace.insert_xattr(key, xattr);
            }
        }
        Query::GetAttr { .. } | Query::Parent { .. } | Query::Access { .. } | Query::GetLock { .. } => {}
        Query::Usage { .. } | Query::Space { .. } => return Err(Refusal::Unsupported),
    }
    query_tables(&alone, caller, query)
}

impl Undo {
    /// The file that now has the extent which was at this offset: an undo file, or the live one.
    pub fn file_at(&self, number: SnapshotNumber, inode: InodeId, offset: u64) -> InodeId {
        let layers = self.layers(inode, number);
        self.pieces(inode, &layers, offset..u64::MAX).next().and_then(|piece| piece.file).unwrap_or(inode)
    }
}

impl State {
    pub fn attr_at(&self, number: SnapshotNumber, inode: InodeId) -> Result<Attr> {
        Ok(Past::new(self, number, inode)?.inode.attr(inode))
    }

    /// A state with only this inode and its ACLs.
    pub fn state_at(&self, number: SnapshotNumber, inode: InodeId) -> Result<State> {
        Ok(Past::new(self, number, inode)?.alone())
    }

    /// The directories that had a name of the inode. The root of a volume has none in its scope.
    pub fn parents_at(&self, number: SnapshotNumber, inode: InodeId) -> Result<Vec<InodeId>> {
        let past = Past::new(self, number, inode)?;
        if past.inode.is_directory() {
            let parent = past.inode.parent();
            return Ok(if parent == inode || is_root(inode) { Vec::new() } else { vec![parent] });
        }
        let first = past.inode.named_in();
        let further = self.values_in::<FurtherNames>(&past.layers, (inode, InodeId::default()));
        let further = further.filter_map(|(_, names)| names).map(|((_, directory), _)| directory);
        Ok(first.into_iter().chain(further.filter(|directory| Some(*directory) != first)).collect())
    }

    /// The first extents of a range.
    pub(crate) fn extents_at(
        &self,
        number: SnapshotNumber,
        inode: InodeId,
        offset: u64,
        length: u64,
    ) -> Result<Vec<FileExtent>> {
        let past = Past::new(self, number, inode)?;
        let (extents, _) = past.extents(offset, length, MAPPED_PIECES_MAX);
        Ok(extents.take(MAPPED_PIECES_MAX).collect())
    }

    /// Refuses with `Conflict` if the range is more fragmented than one map can be.
    pub(crate) fn source_range_at(
        &self,
        number: SnapshotNumber,
        inode: InodeId,
        offset: u64,
        length: u64,
    ) -> Result<SourceRange> {
        let past = Past::new(self, number, inode)?;
        let (extents, end) = past.extents(offset, length, MAPPED_PIECES_MAX);
        if end < offset.saturating_add(length) {
            return Err(Refusal::Conflict);
        }
        Ok(self.source_range_of(inode, extents))
    }
}

impl<'a> Past<'a> {
    fn new(state: &'a State, number: SnapshotNumber, id: InodeId) -> Result<Self> {
        let numbers = state.undo.numbers_of(id);
        if number <= numbers.ended || number > numbers.current {
            return Err(Refusal::Stale);
        }
        let layers = state.undo.layers(id, number);
        let inode = match layers.first().and_then(|key| state.undo.undo_records.get(key)) {
            Some(record) if record.verdict == Verdict::Dropped => None,
            Some(record) => Some(&record.inode.record),
            None => state.namespace.inodes().get(&id),
        };
        let inode = inode.filter(|inode| inode.since < number && may_be_in_snapshot(id, inode));
        let inode = inode.ok_or(Refusal::Stale)?;
        Ok(Self { state, number, id, inode: inode.with_atime(inode.mtime), layers })
    }

    fn alone(&self) -> State {
        let mut alone = State::empty(self.state.config, self.state.scalars.clone());
        alone.namespace.insert_inode(self.id, self.inode.clone());
        for kind in self.inode.acls.kinds() {
            if let Some(acl) = self.state.value_in::<Acl>(&self.layers, &(self.id, kind)) {
                alone.namespace.insert_acl((self.id, kind), acl);
            }
        }
        alone
    }

    fn entries_from(&self, cookie: u64) -> impl Iterator<Item = (u64, Option<EntryRecord>)> {
        let entries =
            self.state.values_in::<EntryRecord>(&self.layers, EntryKey { directory: self.id, cookie });
        entries.map_while(|(key, entry)| {
            let ValueKey::Entry(cookie) = key else { return None };
            Some((cookie, entry.map(|(_, entry)| entry)))
        })
    }

    fn lookup(&self, name: &Name) -> Outcome {
        let bucket = bucket(name.as_bytes(), self.state.config.name_hash_bits);
        let entries = self.entries_from(*bucket.start()).take_while(|(cookie, _)| bucket.contains(cookie));
        let entry = entries.filter_map(|(_, entry)| entry).find(|entry| entry.name() == name.as_bytes());
        let entry = entry.ok_or(Refusal::NotFound)?;
        let inode = entry.inode();
        if !self.state.layout.owns(inode) || inode.volume() != self.id.volume() {
            return Ok(Answer::Elsewhere { inode, kind: entry.kind() });
        }
        self.state.attr_at(self.number, inode).map(Answer::Attr)
    }

    fn list(&self, after: u64, limit: u32) -> Outcome {
        let limit = limit.min(limit!(ENTRIES_MAX, 2)) as usize;
        let mut entries = Vec::new();
        let mut skipped = 0;
        for (cookie, entry) in self.entries_from(after.saturating_add(1)) {
            if entries.len() == limit {
                return Ok(Answer::Entries { entries: entries.into_iter().collect(), end: false });
            }
            if let Some(entry) = entry {
                let name = Name::new(entry.name().to_vec())?;
                entries.push(DirEntry { cookie, name, inode: entry.inode(), kind: entry.kind() });
            } else if skipped < limit!(NEWER_NAMES_MAX, 2) {
                skipped += 1;
            } else {
                probe!("a listing of a snapshot skips many newer names");
                let name = Name::new(b"-".to_vec())?;
                entries.push(DirEntry { cookie, name, inode: InodeId::UNUSED, kind: FileKind::Regular });
                return Ok(Answer::Entries { entries: entries.into_iter().collect(), end: false });
            }
        }
        Ok(Answer::Entries { entries: entries.into_iter().collect(), end: true })
    }

    /// The extents of the range's first pieces, and where those end.
    fn extents(
        &self,
        offset: u64,
        length: u64,
        pieces_max: usize,
    ) -> (impl Iterator<Item = FileExtent>, u64) {
        let end = offset.saturating_add(length);
        let mut rest = self.state.undo.pieces(self.id, &self.layers, offset..end.min(self.inode.size()));
        let pieces = Vec::from_iter(rest.by_ref().take(pieces_max));
        let end = rest.next().map_or(end, |next| next.range.start);
        (pieces.into_iter().flat_map(move |piece| self.state.extents_of_piece(&piece)), end)
    }
}
