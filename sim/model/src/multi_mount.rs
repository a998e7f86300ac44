//! Model of several mounts that run one call at a time. Each change must be visible to the next call on any
//! mount. [`Model`] covers names and attributes. This module adds buffered writes ([`lengths`], [`images`]),
//! access times ([`reads`]), and listings that span calls ([`listings`]).
//!
//! If a namespace change gets no reply, the model tracks both outcomes ([`candidates`]). If a data change
//! gets no reply, it stops checking that file's size, mtime, set-id bits and contents. [`crate::contents`]
//! still checks reads of the file.

mod candidates;
mod images;
mod lengths;
mod listings;
mod reads;

#[cfg(test)]
mod tests;

pub use images::Generation;
pub use lengths::Span;

use super::permission::{with_set_id_cleared, with_set_id_cleared_by};
use crate::{Expected, Model, ModelLimits};
use candidates::{Candidates, Names};
use images::ExactContents;
use lengths::Lengths;
use listings::Listings;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{
    Access, Answer, Attr, AttrChange, Caller, FileKind, Name, NewTime, Op, Outcome, Query, Refusal,
};
use mooseng_core::time::WallTime;
use reads::AtimeModel;

/// The expected view of each mount. Mounts are identified by number.
pub struct MountModel {
    /// The user who makes the current call.
    caller: Caller,
    candidates: Candidates,
    lengths: Lengths,
    images: ExactContents,
    reads: AtimeModel,
    listings: Listings,
}

/// Clears the file size and access time, which this module tracks instead of [`Model`].
fn strip_attr(attr: &Attr) -> Attr {
    let attr = Attr { atime: WallTime(0), ..*attr };
    if attr.kind == FileKind::Regular { Attr { size: 0, blocks: 0, ..attr } } else { attr }
}

impl MountModel {
    pub fn new(limits: impl Into<ModelLimits>) -> Self {
        let (lengths, images, reads, listings) = Default::default();
        Self {
            caller: Caller::ROOT,
            candidates: Candidates::new(limits.into()),
            lengths,
            images,
            reads,
            listings,
        }
    }

    /// Sets the user who makes the following calls. At first that is root.
    pub fn set_caller(&mut self, caller: &Caller) {
        self.caller = caller.clone();
    }

    /// True if the model stopped checking because too many outcomes are uncertain.
    pub fn has_given_up(&self) -> bool {
        self.candidates.has_given_up()
    }

    /// Records a mount's start. Writes buffered by its previous incarnation become uncertain.
    pub fn mount_started(&mut self, mount: usize) {
        for file in self.lengths.mount_died(mount) {
            self.images.mark_uncertain(file);
        }
        self.listings.forget(mount);
    }

    /// Applies a change of names or attributes, and checks its reply.
    pub fn changed(&mut self, mount: usize, op: &Op, observed: &Outcome) -> Result<(), Expected> {
        let done = observed.is_ok();
        let stripped = self.strip_op(op);
        if done {
            self.set_lengths(mount, op);
            self.set_atime(mount, op);
        }
        let observed = self.check_attr(mount, observed)?;
        self.candidates.change(&self.caller, &stripped, &observed)?;
        self.listings.refresh(&self.candidates);
        Ok(())
    }

    /// Records a change that got no reply. It may take effect at any later time, or never.
    pub fn mark_op_uncertain(&mut self, op: &Op) {
        if let Op::SetAttr { inode, change: AttrChange { size, mtime, .. } } = op
            && (size.is_some() || mtime.is_some())
        {
            self.mark_data_uncertain(*inode);
        }
        if let Op::SetAttr { inode, change: AttrChange { atime: Some(_), .. } } = op {
            self.reads.mark_uncertain(*inode);
        }
        if let Op::SetAttr { inode, change: AttrChange { mode: Some(_), .. } } = op {
            self.lengths.set_mode(None, *inode);
        }
        let stripped = self.strip_op(op);
        self.candidates.mark_uncertain(&self.caller, &stripped);
        self.listings.refresh(&self.candidates);
    }

    /// Checks the reply to a query.
    pub fn answered(&mut self, mount: usize, query: &Query, observed: &Outcome) -> Result<(), Expected> {
        self.answered_as(&self.caller.clone(), mount, query, observed)
    }

    /// Checks the entry `..` of a listing, which needs no search permission.
    pub fn listed_parent(
        &mut self,
        mount: usize,
        directory: InodeId,
        parent: InodeId,
    ) -> Result<(), Expected> {
        self.answered_as(&Caller::ROOT, mount, &Query::Parent { directory }, &Ok(Answer::Parent(parent)))
    }

    fn answered_as(
        &mut self,
        caller: &Caller,
        mount: usize,
        query: &Query,
        observed: &Outcome,
    ) -> Result<(), Expected> {
        // A listing may be the first to reveal an inode whose creation got no reply.
        if self.candidates.may_be_unobserved_inode(query.inode()) {
            return Ok(());
        }
        let observed = self.check_attr(mount, observed)?;
        self.candidates.check_query(|model| model.check_query_as(caller, query, &observed))
    }

    /// Checks the result of opening a file or directory.
    pub fn opened(
        &mut self,
        inode: InodeId,
        access: Access,
        observed: Result<(), Refusal>,
    ) -> Result<(), Expected> {
        let query = Query::Access { inode, access };
        self.candidates.check_query(|model| match observed {
            Err(reason) => model.check_query_as(&self.caller, &query, &Err(reason)),
            Ok(()) => match model.refusals_of_query(&self.caller, &query) {
                reasons if reasons.is_empty() => Ok(()),
                reasons => Err(Expected::Refused(reasons)),
            },
        })
    }

    /// Records a write that was buffered during `at`, by the mount's clock.
    pub fn wrote(&mut self, mount: usize, file: InodeId, offset: u64, bytes: &[u8], at: Span) {
        self.images.write(mount, file, self.lengths.is_sole_writer(mount, file), offset, bytes);
        self.lengths.write(mount, file, offset + bytes.len() as u64, at);
        if self.caller.uid != 0 {
            self.candidates.clear_set_id(file, None);
        }
    }

    /// Records a call other than a write that may modify the contents. It clears the set-id bits unless the caller is root.
    pub fn modified(&mut self, file: InodeId) {
        if self.caller.uid != 0 {
            self.candidates.clear_set_id(file, Some(&self.caller));
        }
    }

    /// Records a read at `at`, by the mount's clock. This may become the access time.
    pub fn accessed(&mut self, mount: usize, inode: InodeId, at: WallTime) {
        self.reads.read(mount, inode, at);
    }

    /// Records that a file was truncated or extended to `size`.
    pub fn truncate(&mut self, mount: usize, file: InodeId, size: u64) {
        self.images.truncate(mount, file, self.lengths.is_sole_writer(mount, file), size);
        self.lengths.truncate(mount, file, size);
        self.candidates.data_may_change(file);
    }

    /// Records a punched hole. It commits the mount's earlier writes and keeps the size.
    pub fn punched(&mut self, mount: usize, file: InodeId, offset: u64, length: u64) {
        self.flushed(mount, file);
        self.images.punch(mount, file, self.lengths.is_sole_writer(mount, file), offset, length);
        self.lengths.punch(mount, file);
        self.modified(file);
    }

    /// Records a copy, which commits the mount's earlier writes to the target.
    ///
    /// `source` is the file, offset and requested length. All available bytes must be copied.
    pub fn copied(
        &mut self,
        mount: usize,
        source: (InodeId, u64, u64),
        (file, offset): (InodeId, u64),
        copied: u64,
    ) -> Result<(), Expected> {
        let known = [source.0, file]
            .iter()
            .all(|file| !self.lengths.is_uncertain(*file) && self.lengths.is_sole_writer(mount, *file));
        if copied > 0 {
            self.flushed(mount, file);
            self.lengths.cover(mount, file, offset + copied);
            self.modified(file);
        }
        let copied = self.images.copy(mount, source, (file, offset), known, copied);
        copied.map_err(Expected::Reply)
    }

    /// Records that the mount's buffered writes to the file are committed.
    pub fn flushed(&mut self, mount: usize, file: InodeId) {
        if self.lengths.flush(mount, file) {
            self.images.touch(mount, file);
        }
        self.candidates.data_may_change(file);
    }

    /// Records a data operation that failed or got no reply.
    pub fn mark_data_uncertain(&mut self, file: InodeId) {
        self.lengths.mark_uncertain(file);
        self.images.mark_uncertain(file);
    }

    /// The current generation. A file opened now reflects all commits up to it.
    pub fn generation(&self) -> Generation {
        self.images.generation()
    }

    /// Checks a read through a handle opened at `opened`. A short read means end of file.
    pub fn read(
        &mut self,
        mount: usize,
        file: InodeId,
        opened: Generation,
        (offset, wanted): (u64, u64),
        bytes: &[u8],
    ) -> Result<(), Expected> {
        if self.lengths.is_uncertain(file) || !self.lengths.is_sole_writer(mount, file) {
            return Ok(());
        }
        let flushed = !self.lengths.may_change(file);
        let read = self.images.read((mount, file, opened), flushed, (offset, wanted), bytes);
        read.map_err(Expected::Reply)
    }

    /// Checks the result of `SEEK_DATA` or `SEEK_HOLE`, which first flushes the mount's writes.
    pub fn check_seek(
        &mut self,
        mount: usize,
        file: InodeId,
        from: u64,
        hole: bool,
        found: Option<u64>,
    ) -> Result<(), Expected> {
        self.flushed(mount, file);
        if self.lengths.may_change(file) {
            return Ok(());
        }
        self.images.check_seek(file, from, hole, found).map_err(Expected::Reply)
    }

    /// Starts tracking a listing, identified by mount and handle.
    pub fn listing_begins(&mut self, listing: (usize, u64), directory: InodeId) {
        self.listings.begin(listing, directory, &self.candidates);
    }

    /// Checks the next entries of a listing, without `.` and `..`. An empty page marks the end.
    pub fn listed(&mut self, listing: (usize, u64), lines: &[(Name, InodeId)]) -> Result<(), Expected> {
        self.listings.lines(listing, lines)
    }

    /// Stops tracking a listing.
    pub fn listing_ends(&mut self, listing: (usize, u64)) {
        self.listings.end(listing);
    }

    /// Is the inode a regular file?
    pub fn is_file(&self, inode: InodeId) -> bool {
        self.candidates.kind_of(inode) == Some(FileKind::Regular)
    }

    fn set_lengths(&mut self, mount: usize, op: &Op) {
        let Op::SetAttr { inode, change } = op else { return };
        if !self.is_file(*inode) {
            return;
        }
        if let Some(size) = change.size {
            self.truncate(mount, *inode, size);
        }
        if change.mode.is_some() {
            self.lengths.set_mode(Some(mount), *inode);
        }
        match change.mtime {
            Some(NewTime::At(time)) => self.lengths.set_time(mount, *inode, Some(time)),
            Some(NewTime::Now) => self.lengths.set_time(mount, *inode, None),
            None => {}
        }
        if change.mtime.is_some() {
            // Earlier writes are committed first.
            self.candidates.data_may_change(*inode);
        }
    }

    fn set_atime(&mut self, mount: usize, op: &Op) {
        let Op::SetAttr { inode, change } = op else { return };
        match change.atime {
            Some(NewTime::At(time)) => self.reads.set(mount, *inode, Some(time)),
            Some(NewTime::Now) => self.reads.set(mount, *inode, None),
            None => {}
        }
    }

    /// Clears the file size and access time in a `SetAttr`, as in replies. [`Model`] still checks the permission to
    /// set them.
    fn strip_op(&self, op: &Op) -> Op {
        match op {
            Op::SetAttr { inode, change } => {
                let size = change.size.map(|size| if self.is_file(*inode) { 0 } else { size });
                let atime = change
                    .atime
                    .map(|time| if time == NewTime::Now { time } else { NewTime::At(WallTime(0)) });
                Op::SetAttr { inode: *inode, change: AttrChange { size, atime, ..*change } }
            }
            op => op.clone(),
        }
    }

    /// Checks the size and times that a mount reports. Returns the rest of the reply for [`Model`].
    fn check_attr(&mut self, mount: usize, observed: &Outcome) -> Result<Outcome, Expected> {
        let Ok(Answer::Attr(attr)) = observed else { return Ok(observed.clone()) };
        self.reads.observe(attr).map_err(Expected::Reply)?;
        if attr.kind == FileKind::Regular {
            if self.lengths.may_change(attr.inode) {
                self.candidates.data_may_change(attr.inode);
            }
            if !self.lengths.is_set_id_known(mount, attr.inode) {
                self.candidates.mark_set_id_uncertain(attr.inode);
            }
            self.lengths.observe(mount, attr).map_err(Expected::Reply)?;
        }
        Ok(Ok(Answer::Attr(strip_attr(attr))))
    }
}

impl Model {
    /// Records that the file's data, version and times may have changed since they were last observed.
    fn data_may_change(&mut self, file: InodeId) {
        if let Some(node) = self.find(file) {
            self.node(node).observed.forget();
        }
    }

    fn clear_set_id(&mut self, file: InodeId, caller: Option<&Caller>) {
        let Some(node) = self.find(file) else { return };
        let node = self.node(node);
        let mode = match caller {
            Some(caller) => with_set_id_cleared_by(caller, node.mode, node.gid),
            None => with_set_id_cleared(node.mode),
        };
        if node.mode != mode {
            node.mode = mode;
            node.observed.forget();
        }
    }

    fn mark_set_id_uncertain(&mut self, file: InodeId) {
        if let Some(node) = self.find(file) {
            self.node(node).observed.is_set_id_uncertain = true;
        }
    }

    fn is_unknown(&self, inode: InodeId) -> bool {
        !self.ids.contains_key(&inode)
    }

    /// Is there an inode whose id has not appeared in a reply?
    fn has_unobserved_inode(&self) -> bool {
        self.nodes.values().any(|node| node.id.is_none())
    }

    /// A directory's entries, with their inode ids where known.
    fn names_in(&self, directory: InodeId) -> Option<Names> {
        let entries = &self.nodes[&self.find(directory)?].entries;
        Some(entries.iter().map(|(name, entry)| (name.clone(), self.nodes[&entry.child].id)).collect())
    }
}
