//! Tracks what the kernel may take for the size of each open file. Does no I/O.
//!
//! The kernel ends cached reads at its size, and starts a write with RWF_APPEND there. It ignores the size in a reply
//! if an invalidation or another reply has reached the inode since the request. So a reply can lower what is known,
//! but never raises it.

use mooseng_core::sync::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// By the kernel's number.
#[derive(Default)]
pub(super) struct KernelSizes(Mutex<BTreeMap<u64, OpenFile>>);

#[derive(Default)]
struct OpenFile {
    /// For each handle, whether it may write.
    handles: BTreeMap<u64, bool>,
    /// The opens for writing that have no handle yet.
    new_writers: usize,
    /// The kernel's size is at least this.
    size_min: u64,
    /// It is at most this.
    size_max: u64,
    /// Another mount may have changed the size since the kernel got it.
    may_be_stale: bool,
    /// The kernel was seen to have the right size since the last recall.
    is_confirmed: bool,
    /// The handles through which a direct write has failed since their last truncation.
    failed_writers: BTreeSet<u64>,
    storing: StoreLock,
}

impl OpenFile {
    fn recall(&mut self) {
        self.may_be_stale = true;
        self.is_confirmed = false;
    }

    fn write_start(&self, offset: u64) -> WriteStart {
        match self.may_be_stale {
            _ if offset < self.size_min => WriteStart::Inside,
            false => WriteStart::MaybeAtEnd,
            true => WriteStart::MaybeAtStaleEnd,
        }
    }

    fn needs_check(&self) -> bool {
        self.may_be_stale && !self.is_confirmed
    }
}

/// Held while the mount stores a byte in the page cache. No open for writing returns meanwhile.
pub(super) type StoreLock = Arc<tokio::sync::Mutex<()>>;

impl KernelSizes {
    /// Begins an open for writing. It must wait for the lock, and then call [`Self::end_writer_open`].
    pub(super) fn begin_writer_open(&self, file: u64) -> StoreLock {
        let mut files = self.0.lock();
        let file = files.entry(file).or_default();
        file.new_writers += 1;
        file.storing.clone()
    }

    pub(super) fn end_writer_open(&self, file: u64) {
        self.update(file, |file| file.new_writers -= 1);
    }

    /// `leased_size` is the size, if the kernel has got it under the current lease.
    pub(super) fn open(&self, file: u64, handle: u64, writes: bool, leased_size: Option<u64>) {
        let mut files = self.0.lock();
        let file = files.entry(file).or_default();
        if file.handles.is_empty() {
            file.size_min = leased_size.unwrap_or(0);
            file.size_max = leased_size.unwrap_or(u64::MAX);
            file.may_be_stale = leased_size.is_none();
        }
        file.handles.insert(handle, writes);
    }

    pub(super) fn release(&self, file: u64, handle: u64) {
        self.update(file, |file| {
            file.handles.remove(&handle);
            file.failed_writers.remove(&handle);
        });
    }

    /// Records that a direct write has failed. If it was to extend the file, the kernel truncates that to its own size.
    pub(super) fn expect_rollback(&self, file: u64, handle: u64) {
        self.update(file, |file| file.failed_writers.insert(handle));
    }

    /// May this handle's truncation be such a rollback, to an outdated size?
    pub(super) fn take_stale_rollback(&self, file: u64, handle: u64) -> bool {
        self.update(file, |file| file.failed_writers.remove(&handle) && file.may_be_stale) == Some(true)
    }

    pub(super) fn oldest_handle(&self, file: u64) -> Option<u64> {
        self.0.lock().get(&file)?.handles.keys().next().copied()
    }

    pub(super) fn is_open(&self, file: u64) -> bool {
        self.0.lock().contains_key(&file)
    }

    /// Records that another mount may change the file.
    pub(super) fn recall(&self, file: u64) {
        self.update(file, OpenFile::recall);
    }

    pub(super) fn recall_if(&self, is_recalled: impl Fn(u64) -> bool) {
        self.0
            .lock()
            .iter_mut()
            .filter(|(number, _)| is_recalled(**number))
            .for_each(|(_, file)| file.recall());
    }

    /// Records that the kernel may adopt this size.
    pub(super) fn offer(&self, file: u64, size: u64) {
        self.update(file, |file| file.size_min = file.size_min.min(size));
        self.may_grow(file, size);
    }

    /// Records that the kernel may extend the file to this size.
    pub(super) fn may_grow(&self, file: u64, size: u64) {
        self.update(file, |file| file.size_max = file.size_max.max(size));
    }

    /// Records that the kernel's size is at most this.
    pub(super) fn lower(&self, file: u64, size: u64) {
        self.update(file, |file| file.size_max = size);
    }

    /// Records that the kernel has the right size, until the next recall.
    pub(super) fn confirm(&self, file: u64) {
        self.update(file, |file| file.is_confirmed = true);
    }

    pub(super) fn size_min(&self, file: u64) -> u64 {
        self.update(file, |file| file.size_min).unwrap_or(0)
    }

    /// May the kernel have missed that another mount has extended the file to this size?
    pub(super) fn may_be_below(&self, file: u64, size: u64) -> bool {
        self.update(file, |file| file.needs_check() && file.size_min < size) == Some(true)
    }

    /// May the kernel have missed that another mount has truncated the file to this size?
    pub(super) fn may_be_above(&self, file: u64, size: u64) -> bool {
        self.update(file, |file| file.needs_check() && file.size_max > size) == Some(true)
    }

    /// Records that the kernel's size is at least this.
    pub(super) fn raise(&self, file: u64, size: u64) {
        self.update(file, |file| file.size_min = file.size_min.max(size));
        self.may_grow(file, size);
    }

    /// Returns the lock for a store, if the kernel's size may be smaller and no program can change a page.
    pub(super) fn needs_store(&self, file: u64, size: u64) -> Option<StoreLock> {
        self.update(file, |file| {
            let has_writer = file.new_writers > 0 || file.handles.values().any(|writes| *writes);
            (file.size_min < size && !has_writer).then(|| file.storing.clone())
        })?
    }

    /// Records a write, and returns where it begins. If it fails, [`Self::offer`] must undo that.
    pub(super) fn write(&self, file: u64, bytes: Range<u64>) -> WriteStart {
        let start = self.update(file, |file| {
            let start = file.write_start(bytes.start);
            file.size_min = file.size_min.max(bytes.end);
            file.size_max = file.size_max.max(bytes.end);
            start
        });
        start.unwrap_or(WriteStart::MaybeAtStaleEnd)
    }

    /// Where a request of an append begins. It counts only at its end, because it may have overtaken an earlier one.
    pub(super) fn append_start(&self, file: u64, offset: u64) -> WriteStart {
        self.update(file, |file| file.write_start(offset)).unwrap_or(WriteStart::MaybeAtStaleEnd)
    }

    fn update<T>(&self, number: u64, change: impl FnOnce(&mut OpenFile) -> T) -> Option<T> {
        let mut files = self.0.lock();
        let file = files.get_mut(&number)?;
        let result = change(file);
        if file.handles.is_empty() && file.new_writers == 0 {
            files.remove(&number);
        }
        Some(result)
    }
}

/// Where a write begins, compared with the kernel's size.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WriteStart {
    Inside,
    MaybeAtEnd,
    MaybeAtStaleEnd,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_is_stored_only_for_a_larger_size_and_without_a_writer() {
        let sizes = KernelSizes::default();
        let needs_store = |size| sizes.needs_store(1, size).is_some();
        sizes.open(1, 1, false, Some(10));
        sizes.offer(1, 20);
        assert!(needs_store(20) && !needs_store(10), "the kernel may have ignored the reply");
        sizes.begin_writer_open(1);
        assert!(!needs_store(20));
        sizes.open(1, 2, true, Some(20));
        sizes.end_writer_open(1);
        assert!(!needs_store(20));
        sizes.release(1, 2);
        assert!(needs_store(20));
        sizes.raise(1, 20);
        assert!(!needs_store(20));
        sizes.release(1, 1);
        assert!(!sizes.is_open(1));
    }

    #[test]
    fn only_a_recall_makes_the_end_stale() {
        let sizes = KernelSizes::default();
        sizes.open(1, 1, true, Some(10));
        assert_eq!(sizes.write(1, 10..20), WriteStart::MaybeAtEnd);
        sizes.recall(1);
        assert_eq!(sizes.write(1, 10..20), WriteStart::Inside);
        sizes.offer(1, 10);
        assert_eq!(sizes.write(1, 10..20), WriteStart::MaybeAtStaleEnd);
    }
}
