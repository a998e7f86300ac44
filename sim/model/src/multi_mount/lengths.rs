//! File sizes and modification times as each mount sees them. A mount sees its own buffered writes at once.
//! Other mounts see them after the commit, at the latest when fsync or close returns.

use mooseng_core::id::InodeId;
use mooseng_core::namespace::Attr;
use mooseng_core::time::WallTime;
use std::collections::BTreeMap;

/// An inclusive time interval.
pub type Span = (WallTime, WallTime);

/// A write that has returned but may not be committed yet.
#[derive(Clone, Copy, Debug)]
struct BufferedWrite {
    mount: usize,
    end: u64,
    /// The resulting mtime. `None` accepts any.
    at: Option<Span>,
    /// Another mount has set the mtime since. That mtime wins if this write was committed first.
    overtaken: bool,
    /// Another mount may have set the mode since, without this mount's knowledge.
    precedes_chmod: bool,
}

#[derive(Clone, Debug, Default)]
struct FileLength {
    /// The size without the `buffered` writes. `None` if unknown.
    size: Option<u64>,
    /// The possible mtimes without the `buffered` writes. `None` accepts any.
    times: Option<Vec<Span>>,
    buffered: Vec<BufferedWrite>,
    /// A write from before the last chmod may have been committed after it, and have cleared its set-id bits.
    has_late_commit: bool,
    /// The outcome of a change is unknown, so the file is no longer checked.
    uncertain: bool,
}

impl FileLength {
    fn buffered_by(&self, mount: usize) -> impl Iterator<Item = &BufferedWrite> {
        self.buffered.iter().filter(move |buffered| buffered.mount == mount)
    }

    fn buffered_by_others(&self, mount: usize) -> impl Iterator<Item = &BufferedWrite> {
        self.buffered.iter().filter(move |buffered| buffered.mount != mount)
    }

    /// The sizes that a mount may report, starting with the minimum.
    fn sizes(&self, mount: usize) -> Option<Vec<u64>> {
        let least = self.buffered_by(mount).map(|buffered| buffered.end).fold(self.size?, u64::max);
        let more = self.buffered_by_others(mount).map(|buffered| buffered.end).filter(|end| *end > least);
        Some(std::iter::once(least).chain(more).collect())
    }

    fn times(&self, mount: usize) -> Option<Vec<Span>> {
        if self.buffered_by_others(mount).next().is_some() {
            return self.times_with(&self.buffered);
        }
        match self.buffered_by(mount).last() {
            Some(newest) if newest.overtaken => self.times_with([newest]),
            Some(newest) => newest.at.map(|at| vec![at]),
            None => self.times.clone(),
        }
    }

    /// Records that `mount` set the mtime while other mounts may have buffered writes.
    fn overtake(&mut self, mount: usize) {
        for buffered in &mut self.buffered {
            buffered.overtaken |= buffered.mount != mount;
        }
    }

    /// Commits the mount's buffered writes. Returns false if there were none.
    fn flush(&mut self, mount: usize) -> bool {
        if self.buffered_by(mount).next().is_none() {
            return false;
        }
        self.times = self.times_after_flush(mount);
        let is_late = self.buffered_by(mount).any(|buffered| buffered.precedes_chmod);
        self.has_late_commit |= is_late;
        let end = self.buffered_by(mount).map(|buffered| buffered.end).max().unwrap_or(0);
        self.size = self.size.map(|size| size.max(end));
        self.buffered.retain(|buffered| buffered.mount != mount);
        self.overtake(mount);
        true
    }

    fn times_after_flush(&self, mount: usize) -> Option<Vec<Span>> {
        if self.buffered_by_others(mount).next().is_none() {
            return self.times(mount);
        }
        self.times_with(self.buffered_by(mount))
    }

    /// The possible mtimes if any of these writes may have been committed last.
    fn times_with<'a>(&self, writes: impl IntoIterator<Item = &'a BufferedWrite>) -> Option<Vec<Span>> {
        self.times.clone()?.into_iter().map(Some).chain(writes.into_iter().map(|write| write.at)).collect()
    }
}

#[derive(Default)]
pub(super) struct Lengths(BTreeMap<InodeId, FileLength>);

impl Lengths {
    fn file(&mut self, file: InodeId) -> &mut FileLength {
        // A new file is empty.
        self.0.entry(file).or_insert_with(|| FileLength { size: Some(0), ..FileLength::default() })
    }

    pub(super) fn write(&mut self, mount: usize, file: InodeId, end: u64, at: Span) {
        let write = BufferedWrite { mount, end, at: Some(at), overtaken: false, precedes_chmod: false };
        self.file(file).buffered.push(write);
    }

    /// Truncates the file, including the mount's own buffered writes.
    pub(super) fn truncate(&mut self, mount: usize, file: InodeId, size: u64) {
        let file = self.file(file);
        // The order relative to other mounts' buffered writes is unknown.
        let sole_writer = file.buffered_by_others(mount).next().is_none();
        file.size = sole_writer.then_some(size);
        file.times = None;
        file.overtake(mount);
        for buffered in file.buffered.iter_mut().filter(|buffered| buffered.mount == mount) {
            (buffered.end, buffered.at) = (buffered.end.min(size), None);
        }
    }

    pub(super) fn punch(&mut self, mount: usize, file: InodeId) {
        let file = self.file(file);
        file.times = None;
        file.overtake(mount);
    }

    /// Records data committed up to `end`, with an unknown mtime. Never shrinks the file.
    pub(super) fn cover(&mut self, mount: usize, file: InodeId, end: u64) {
        self.punch(mount, file);
        let file = self.file(file);
        file.size = file.size.map(|size| size.max(end));
    }

    /// Sets the mtime (`None`: unknown). The mount's earlier writes are committed first or never.
    pub(super) fn set_time(&mut self, mount: usize, file: InodeId, to: Option<WallTime>) {
        let to = to.map(|time| (time, time));
        let file = self.file(file);
        file.times = to.map(|to| vec![to]);
        file.overtake(mount);
        file.buffered
            .iter_mut()
            .filter(|buffered| buffered.mount == mount)
            .for_each(|buffered| buffered.at = to);
    }

    /// Records a chmod through `mount`, or through any mount if that is `None`.
    pub(super) fn set_mode(&mut self, mount: Option<usize>, file: InodeId) {
        self.file(file).has_late_commit &= mount.is_none();
        for buffered in &mut self.file(file).buffered {
            buffered.precedes_chmod |= Some(buffered.mount) != mount;
        }
    }

    /// Must this mount show the effect of every write on the set-id bits? A buffered write clears them on its own
    /// mount at once, and on the others with its commit.
    pub(super) fn is_set_id_known(&self, mount: usize, file: InodeId) -> bool {
        let is_known = |buffered: &BufferedWrite| buffered.mount == mount && !buffered.precedes_chmod;
        self.0
            .get(&file)
            .is_none_or(|file| !file.uncertain && !file.has_late_commit && file.buffered.iter().all(is_known))
    }

    pub(super) fn flush(&mut self, mount: usize, file: InodeId) -> bool {
        self.file(file).flush(mount)
    }

    pub(super) fn mark_uncertain(&mut self, file: InodeId) {
        self.file(file).uncertain = true;
    }

    /// Marks the files with buffered writes of a dead mount as uncertain, and returns them.
    pub(super) fn mount_died(&mut self, mount: usize) -> Vec<InodeId> {
        let left = self.0.iter_mut().filter(|(_, file)| file.buffered_by(mount).next().is_some());
        left.map(|(inode, file)| {
            file.uncertain = true;
            *inode
        })
        .collect()
    }

    pub(super) fn is_uncertain(&self, file: InodeId) -> bool {
        self.0.get(&file).is_some_and(|file| file.uncertain)
    }

    /// True if no other mount has uncommitted writes to the file.
    pub(super) fn is_sole_writer(&self, mount: usize, file: InodeId) -> bool {
        self.0.get(&file).is_none_or(|file| file.buffered_by_others(mount).next().is_none())
    }

    /// Could a write to the file be committed at any time?
    pub(super) fn may_change(&self, file: InodeId) -> bool {
        self.0.get(&file).is_some_and(|file| file.uncertain || !file.buffered.is_empty())
    }

    /// Checks the size and mtime that a mount reports. The error describes the expected value.
    pub(super) fn observe(&mut self, mount: usize, attr: &Attr) -> Result<(), String> {
        let file = self.file(attr.inode);
        if file.uncertain {
            return Ok(());
        }
        if let Some(sizes) = file.sizes(mount)
            && !sizes.contains(&attr.size)
        {
            return Err(format!("a length of {sizes:?}, not {}", attr.size));
        }
        let within = |(from, to): &Span| (from.0..=to.0).contains(&attr.mtime.0);
        if let Some(times) = file.times(mount)
            && !times.iter().any(within)
        {
            return Err(format!("an mtime within {times:?}, not {:?}", attr.mtime));
        }
        if file.buffered.is_empty() {
            (file.size, file.times) = (Some(attr.size), Some(vec![(attr.mtime, attr.mtime)]));
        }
        Ok(())
    }
}
