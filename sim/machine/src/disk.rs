//! A node's disk. Tracks written and durable state separately for each file and directory.
//!
//! This is a state machine driven by completed operations and power cuts. Timing and waiting tasks are
//! handled in `operation`.

mod damage;
mod file;
mod image;
mod inspect;
mod names;
mod neighbours;
mod operation;
mod pages;
mod spindle;

pub use file::SimExtent;
pub use inspect::FileEdit;
pub use inspect::FileView;
pub(crate) use operation::DiskOperation;

use super::rng::TimedRng;
use super::slab::{Slab, SlabKey};
use bytes::Bytes;
use damage::DiskDamage;
use image::{DiskImage, PAGE_BYTES, Sectors};
use mooseng_core::env::{DiskError, DiskSpace};
use mooseng_core::random::Rng;
use names::{DurableNames, NameTarget, NameTree, not_found};
use spindle::Spindle;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The largest file offset: offsets are signed 64-bit integers.
const FILE_BYTES_MAX: u64 = i64::MAX as u64;
const TOO_LARGE: &str = "file too large";

/// One file. Handles and extents share `pin`, which keeps the file alive.
#[derive(Default)]
pub(crate) struct FileNode {
    /// The file's latest path, which faults match against.
    path: String,
    live: DiskImage,
    durable: DiskImage,
    /// Sectors written since they last became durable.
    dirty: Sectors,
    /// Whether the durable length is out of date.
    length_dirty: bool,
    /// Sectors covered by an in-flight sync.
    syncing: Sectors,
    /// The disk-wide number of the file's last sync, and the sectors that it made durable.
    newest: (u64, Sectors),
    /// Completion time of the latest sync. Syncs complete in order.
    sync_done_at: u64,
    /// After a failed sync, even clean sectors may differ from the durable image.
    sync_failed: bool,
    /// Sectors, by number, that cannot be read.
    unreadable: BTreeSet<u64>,
    pin: Arc<()>,
    /// Whether its pages count as used space.
    charged: bool,
}

impl FileNode {
    fn new(path: &str) -> Self {
        Self { path: path.into(), charged: true, ..Self::default() }
    }
}

/// A copy of the durable state, to which the disk can be rolled back.
#[derive(Clone)]
struct DiskCheckpoint {
    root: SlabKey,
    names: DurableNames,
    files: Vec<(SlabKey, String, DiskImage)>,
}

pub(crate) struct NodeDisk {
    files: Slab<FileNode>,
    tree: NameTree,
    /// Unlinked files that may still be open.
    unlinked: BTreeSet<SlabKey>,
    capacity_pages: u64,
    used_pages: u64,
    /// How many syncs made something durable.
    syncs: u64,
    pub(crate) damage: DiskDamage,
    checkpoint: Option<DiskCheckpoint>,
    /// `None` for flash, which runs all operations in parallel.
    spindle: Option<Spindle>,
    rng: TimedRng,
}

impl NodeDisk {
    pub(crate) fn new(seed: u64, node: &str, capacity_bytes: u64) -> Self {
        Self {
            files: Slab::default(),
            tree: NameTree::default(),
            unlinked: BTreeSet::new(),
            capacity_pages: capacity_bytes / PAGE_BYTES,
            used_pages: 0,
            syncs: 0,
            damage: DiskDamage::default(),
            checkpoint: None,
            spindle: None,
            rng: TimedRng::new(seed, &format!("disk/{node}"), 0, 0),
        }
    }

    fn file(&self, key: SlabKey, path: &str) -> Result<&FileNode, DiskError> {
        self.files.get(key).ok_or_else(|| not_found(path))
    }

    fn open(&mut self, path: &str, new: bool) -> Result<(SlabKey, Arc<()>), DiskError> {
        if let Some((prefix, error)) = &self.damage.open_error
            && path.starts_with(prefix)
        {
            return Err(error.clone());
        }
        let key = match self.tree.find(path)? {
            Some(_) if new => return Err(DiskError::Exists { path: path.into() }),
            Some(NameTarget::Directory(_)) => return Err(names::io(path, "it is a directory")),
            Some(NameTarget::File(key)) => key,
            None if !new => return Err(not_found(path)),
            None => {
                let key = self.files.insert(FileNode::new(path));
                self.tree.add_file(path, key)?;
                key
            }
        };
        let pin = self.file(key, path)?.pin.clone();
        Ok((key, pin))
    }

    fn remove(&mut self, path: &str) -> Result<(), DiskError> {
        let file = self.tree.remove(path)?;
        self.unlinked.insert(file);
        self.sweep();
        Ok(())
    }

    fn rename(&mut self, source: &str, target: &str) -> Result<(), DiskError> {
        let (moved, replaced) = self.tree.rename(source, target)?;
        if let Some(file) = self.files.get_mut(moved) {
            file.path = target.into();
        }
        self.unlinked.extend(replaced);
        self.sweep();
        Ok(())
    }

    /// Fails a directory sync: some of its changes become durable, the others never will.
    fn fail_sync_dir(&mut self, path: &str, now: u64) {
        let rng = self.rng.at(now);
        if let Ok(directory) = self.tree.find_directory(path) {
            self.tree.fail_sync(directory, || rng.below(2) == 0);
        }
    }

    fn sync_dir(&mut self, path: &str) -> Result<(), DiskError> {
        let directory = self.tree.find_directory(path)?;
        self.tree.sync(directory);
        self.sweep();
        Ok(())
    }

    /// Releases the space of unlinked files that are no longer open. Also drops them if no crash can bring
    /// them back.
    fn sweep(&mut self) {
        if self.unlinked.is_empty() {
            return;
        }
        let needed = self.tree.files_needed();
        for key in std::mem::take(&mut self.unlinked) {
            let Some(file) = self.files.get_mut(key) else { continue };
            if Arc::strong_count(&file.pin) > 1 {
                self.unlinked.insert(key);
                continue;
            }
            if std::mem::take(&mut file.charged) {
                self.used_pages -= file.live.page_count();
            }
            if needed.contains(&key) {
                self.unlinked.insert(key);
            } else {
                self.files.remove(key);
            }
        }
    }

    fn space(&mut self) -> DiskSpace {
        self.sweep();
        let usable = self.capacity_pages.min(self.damage.used_pages_max);
        let free = usable.saturating_sub(self.used_pages);
        DiskSpace { total: self.capacity_pages * PAGE_BYTES, free: free * PAGE_BYTES }
    }

    fn has_free_pages(&mut self, pages: u64) -> bool {
        pages == 0 || self.space().free / PAGE_BYTES >= pages
    }

    /// Applies a write. Overwriting allocated pages succeeds even on a full disk.
    fn write(&mut self, key: SlabKey, path: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        if offset.checked_add(bytes.len() as u64).is_none_or(|end| end > FILE_BYTES_MAX) {
            return Err(names::io(path, TOO_LARGE));
        }
        let missing = self.file(key, path)?.live.pages_missing(offset, bytes.len() as u64);
        if !self.has_free_pages(missing) {
            return Err(DiskError::NoSpace { path: path.into() });
        }
        let Some(file) = self.files.get_mut(key) else { return Err(not_found(path)) };
        let before = file.live.length();
        file.live.write(offset, bytes, &mut file.dirty);
        file.length_dirty |= file.live.length() != before;
        self.damage.misplaced.retain(|block| block.overlap(key, offset, bytes.len()).is_none());
        self.used_pages += if file.charged { missing } else { 0 };
        if !file.unreadable.is_empty() {
            let sectors =
                offset / image::SECTOR_BYTES..(offset + bytes.len() as u64).div_ceil(image::SECTOR_BYTES);
            file.unreadable.retain(|sector| !sectors.contains(sector));
        }
        Ok(())
    }

    fn read(&self, key: SlabKey, path: &str, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        let file = self.file(key, path)?;
        if !file.unreadable.is_empty() {
            let end = offset.saturating_add(len as u64).div_ceil(image::SECTOR_BYTES);
            if file.unreadable.range(offset / image::SECTOR_BYTES..end).next().is_some() {
                return Err(names::io(path, "input/output error: a sector cannot be read"));
            }
        }
        if self.damage.misplaced.is_empty()
            && let Some(zeros) = file.live.read_zeros(offset, len)
        {
            return Ok(zeros);
        }
        let mut bytes = file.live.read(offset, len);
        self.damage.misplaced.iter().for_each(|block| block.replace_in(key, offset, &mut bytes));
        Ok(bytes.into())
    }

    fn set_length(&mut self, key: SlabKey, path: &str, length: u64) -> Result<(), DiskError> {
        if length > FILE_BYTES_MAX {
            return Err(names::io(path, TOO_LARGE));
        }
        let Some(file) = self.files.get_mut(key) else { return Err(not_found(path)) };
        let before = file.live.page_count();
        file.live.resize(length, &mut file.dirty);
        file.length_dirty = true;
        if file.charged {
            self.used_pages -= before - file.live.page_count();
        }
        Ok(())
    }

    fn allocate(&mut self, key: SlabKey, path: &str, length: u64) -> Result<(), DiskError> {
        if length > FILE_BYTES_MAX {
            return Err(names::io(path, TOO_LARGE));
        }
        let live = &self.file(key, path)?.live;
        if length <= live.length() {
            return Ok(());
        }
        let missing = live.pages_missing(live.length(), length - live.length());
        if !self.has_free_pages(missing) {
            return Err(DiskError::NoSpace { path: path.into() });
        }
        let Some(file) = self.files.get_mut(key) else { return Err(not_found(path)) };
        file.live.allocate(length, &mut file.dirty);
        file.length_dirty = true;
        self.used_pages += if file.charged { missing } else { 0 };
        Ok(())
    }

    fn punch(&mut self, key: SlabKey, path: &str, offset: u64, len: u64) -> Result<(), DiskError> {
        let Some(file) = self.files.get_mut(key) else { return Err(not_found(path)) };
        let before = file.live.page_count();
        file.live.punch(offset, len, &mut file.dirty);
        if file.charged {
            self.used_pages -= before - file.live.page_count();
        }
        Ok(())
    }

    /// Starts a sync. Later writes belong to the next one.
    fn begin_sync(&mut self, key: SlabKey) {
        let Some(file) = self.files.get_mut(key) else { return };
        if file.syncing.is_empty() {
            file.syncing = std::mem::take(&mut file.dirty);
        } else {
            merge(&mut file.syncing, std::mem::take(&mut file.dirty));
        }
    }

    /// Completes a sync: the sectors that it covers become durable, with their current contents.
    fn end_sync(&mut self, key: SlabKey, path: &str) -> Result<(), DiskError> {
        let Some(file) = self.files.get_mut(key) else { return Err(not_found(path)) };
        let synced = std::mem::take(&mut file.syncing);
        for (page, mask) in synced.iter() {
            let others_dirty = file.dirty.get(page).is_some_and(|dirty| dirty & !mask != 0);
            if *mask == u8::MAX || !(others_dirty || file.sync_failed) {
                // This sync covers every sector of the page that differs.
                file.durable.copy_page(&file.live, page);
            } else {
                file.durable.copy_sectors(&file.live, page, *mask);
            }
        }
        if !synced.is_empty() {
            self.syncs += 1;
            file.newest = (self.syncs, synced);
        }
        if std::mem::take(&mut file.length_dirty) {
            truncate(&mut file.durable, file.live.length());
        }
        Ok(())
    }

    /// Ends a sync without effect: its sectors become dirty again.
    fn cancel_sync(&mut self, key: SlabKey) {
        let Some(file) = self.files.get_mut(key) else { return };
        merge(&mut file.dirty, std::mem::take(&mut file.syncing));
    }

    /// Fails a sync. Some of its sectors become durable. The rest are marked clean and never will.
    fn fail_sync(&mut self, key: SlabKey, now: u64) {
        let rng = self.rng.at(now);
        let Some(file) = self.files.get_mut(key) else { return };
        let keep_none = rng.below(2) == 0;
        file.sync_failed = true;
        for (page, mask) in std::mem::take(&mut file.syncing).iter() {
            let keep = if keep_none { 0 } else { rng.word() as u8 };
            file.durable.copy_sectors(&file.live, page, mask & keep);
        }
        if rng.below(2) == 0 {
            file.length_dirty = false;
        }
    }

    /// Background write-back: makes a random subset of a file's dirty sectors durable.
    fn write_back(&mut self, key: SlabKey, now: u64) {
        let rng = self.rng.at(now);
        let Some(file) = self.files.get_mut(key) else { return };
        for (page, mask) in file.dirty.iter() {
            if rng.below(2) == 0 {
                file.durable.copy_sectors(&file.live, page, mask & rng.word() as u8);
            }
        }
    }

    /// Simulates a power cut. A random subset of the unsynced sectors and names survives.
    pub(crate) fn crash(&mut self, now: u64) {
        let rng = self.rng.at(now);
        // Cover three cases often: none survive, all survive, and an even mix.
        let corner = rng.below(4);
        let mut keep = |rng: &mut TimedRng| match corner {
            0 => 0,
            1 => u8::MAX,
            _ => rng.word() as u8,
        };
        for (_, file) in self.files.iter_mut() {
            crash_file(file, rng, &mut keep);
        }
        self.tree.crash(|| keep(rng) & 1 == 1);
        self.remount();
        self.damage.power_failed();
    }

    /// Drops unreachable files and recounts used space. No file may be open and no change pending.
    fn remount(&mut self) {
        let needed = self.tree.files_needed();
        self.unlinked.clear();
        if let Some(spindle) = &mut self.spindle {
            *spindle = Spindle::default();
        }
        self.used_pages = 0;
        for key in self.files.keys() {
            if !needed.contains(&key) {
                self.files.remove(key);
            }
        }
        for (_, file) in self.files.iter_mut() {
            file.charged = true;
            file.pin = Arc::new(());
            self.used_pages += file.live.page_count();
        }
    }

    pub(crate) fn checkpoint(&mut self) {
        let files = self.files.iter().map(|(key, file)| (key, file.path.clone(), file.durable.clone()));
        self.checkpoint =
            Some(DiskCheckpoint { root: self.tree.root, names: self.tree.durable(), files: files.collect() });
    }

    /// Restores the last checkpoint. Returns false if there is none.
    pub(crate) fn roll_back(&mut self) -> bool {
        let Some(checkpoint) = self.checkpoint.take() else { return false };
        self.files = Slab::default();
        self.damage.misplaced.clear();
        let mut keys = std::collections::BTreeMap::new();
        for (key, path, image) in checkpoint.files {
            let file = FileNode { live: image.clone(), durable: image, ..FileNode::new(&path) };
            keys.insert(key, self.files.insert(file));
        }
        self.tree = checkpoint.names.restore(checkpoint.root, |key| keys[&key]);
        self.remount();
        true
    }

    /// Replaces the disk with an empty one of the same size.
    pub(crate) fn empty(&mut self) {
        self.files = Slab::default();
        self.tree = NameTree::default();
        self.checkpoint = None;
        self.damage.misplaced.clear();
        self.remount();
    }
}

fn merge(target: &mut Sectors, source: Sectors) {
    source.iter().for_each(|(page, mask)| *target.entry(page) |= mask);
}

fn crash_file(file: &mut FileNode, rng: &mut TimedRng, keep: &mut impl FnMut(&mut TimedRng) -> u8) {
    merge(&mut file.dirty, std::mem::take(&mut file.syncing));
    for (page, mask) in std::mem::take(&mut file.dirty).iter() {
        file.durable.copy_sectors(&file.live, page, mask & keep(rng));
    }
    if std::mem::take(&mut file.length_dirty) && keep(rng) & 1 == 1 {
        file.durable.set_length(file.live.length());
    }
    let length = file.durable.length();
    truncate(&mut file.durable, length);
    file.live = file.durable.clone();
    file.sync_done_at = 0;
    file.sync_failed = false;
}

/// Sets an image's length and drops all data beyond it.
fn truncate(image: &mut DiskImage, length: u64) {
    // Sectors past the end may have been copied already. Grow first, so that truncating drops them.
    image.set_length(image.end_of_pages().max(length));
    image.resize(length, &mut Sectors::default());
}
