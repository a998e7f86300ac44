//! A test disk with two images of everything: the live one that readers see, and the durable one that
//! survives a power loss.

use super::{Dump, TestMachine};
use crate::field::ancestors;
use bytes::Bytes;
use mooseng_core::env::{Disk, DiskError, DiskSpace, Extent, File, Machine, OpenMode, async_trait, sleep};
use mooseng_core::random::Rng;
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The atomic write unit.
pub(crate) const SECTOR: usize = 512;

#[derive(Clone, Default)]
struct FileImage {
    live: Vec<u8>,
    durable: Vec<u8>,
    /// Sectors written since the last sync.
    dirty: BTreeSet<usize>,
}

#[derive(Clone)]
enum NameChange {
    Add(String, u64),
    Remove(String),
    Rename(String, String),
}

#[derive(Clone, Default)]
struct Names(BTreeMap<String, u64>);

impl Names {
    fn apply(&mut self, change: &NameChange) {
        match change {
            NameChange::Add(name, file) => {
                self.0.insert(name.clone(), *file);
            }
            NameChange::Remove(name) => {
                self.0.remove(name);
            }
            NameChange::Rename(source, target) => {
                if let Some(file) = self.0.remove(source) {
                    self.0.insert(target.clone(), file);
                }
            }
        }
    }
}

/// All files and names of a machine.
#[derive(Clone, Default)]
pub(crate) struct DiskImages {
    files: BTreeMap<u64, FileImage>,
    directories: BTreeSet<String>,
    live: Names,
    durable: Names,
    /// Directory entry changes that are not synced yet, in order.
    pending: Vec<(String, NameChange)>,
    /// Sectors that cannot be read.
    pub(crate) unreadable: BTreeSet<(String, usize)>,
    /// Disk capacity: max total size of all files.
    pub(crate) bytes_max: Option<usize>,
    /// The next open returns this long after it has found its file.
    pub(crate) next_open_delay: Option<Duration>,
    /// The next open fails with an I/O error.
    pub(crate) next_open_fails: bool,
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

impl FileImage {
    fn grow(&mut self, len: usize) {
        if len > self.live.len() {
            let from = self.live.len() / SECTOR;
            self.live.resize(len, 0);
            self.dirty.extend(from..len.div_ceil(SECTOR));
        }
    }

    fn write(&mut self, offset: usize, bytes: &[u8]) {
        self.grow(offset + bytes.len());
        self.live[offset..offset + bytes.len()].copy_from_slice(bytes);
        self.dirty.extend(offset / SECTOR..(offset + bytes.len()).div_ceil(SECTOR));
    }

    fn sync(&mut self) {
        self.durable.resize(self.live.len(), 0);
        for sector in std::mem::take(&mut self.dirty) {
            self.persist(sector);
        }
    }

    fn persist(&mut self, sector: usize) {
        let end = ((sector + 1) * SECTOR).min(self.live.len());
        if sector * SECTOR < end {
            self.durable[sector * SECTOR..end].copy_from_slice(&self.live[sector * SECTOR..end]);
        }
    }

    fn lose_power(&mut self, rng: &mut ChaCha8Rng) {
        if self.durable.len() != self.live.len() && rng.below(2) == 0 {
            self.durable.resize(self.live.len(), 0);
        }
        // Include the extremes, where all dirty sectors survive or none does.
        let odds = *rng.pick(&[0, 500_000, 900_000, 1_000_000]);
        for sector in std::mem::take(&mut self.dirty) {
            if rng.chance(odds) && (sector + 1) * SECTOR <= self.durable.len() {
                self.persist(sector);
            }
        }
        self.live = self.durable.clone();
    }
}

impl DiskImages {
    fn change(&mut self, path: &str, change: NameChange) {
        self.live.apply(&change);
        self.pending.push((parent(path).to_owned(), change));
    }

    fn find(&self, path: &str) -> Result<u64, DiskError> {
        self.live.0.get(path).copied().ok_or_else(|| DiskError::NotFound { path: path.to_owned() })
    }

    fn open(&mut self, path: &str, mode: OpenMode) -> Result<u64, DiskError> {
        if std::mem::take(&mut self.next_open_fails) {
            return Err(DiskError::Io { path: path.to_owned(), what: "too many open files".to_owned() });
        }
        let file = match (self.find(path), mode) {
            (Ok(file), OpenMode::Existing) => file,
            (Ok(_), OpenMode::New) => return Err(DiskError::Exists { path: path.to_owned() }),
            (Err(error), OpenMode::Existing) => return Err(error),
            (Err(_), OpenMode::New) => {
                let file = self.files.len() as u64;
                self.files.insert(file, FileImage::default());
                self.change(path, NameChange::Add(path.to_owned(), file));
                file
            }
        };
        Ok(file)
    }

    pub(super) fn lose_power(&mut self, rng: &mut ChaCha8Rng) {
        for image in self.files.values_mut() {
            image.lose_power(rng);
        }
        let mut kept: BTreeMap<String, usize> = BTreeMap::new();
        for (directory, _) in &self.pending {
            *kept.entry(directory.clone()).or_default() += 1;
        }
        for count in kept.values_mut() {
            *count = rng.below(*count as u64 + 1) as usize;
        }
        for (directory, change) in std::mem::take(&mut self.pending) {
            let left = kept.get_mut(&directory).unwrap();
            if *left > 0 {
                *left -= 1;
                self.durable.apply(&change);
            }
        }
        self.live = self.durable.clone();
    }

    /// The files as readers see them.
    pub(crate) fn dump(&self) -> Dump {
        self.live.0.iter().map(|(name, file)| (name.clone(), self.files[file].live.clone())).collect()
    }

    /// Modifies a file directly, in both the live and the durable image.
    pub(crate) fn alter(&mut self, path: &str, alter: impl Fn(&mut Vec<u8>)) {
        let image = self.files.get_mut(&self.live.0[path]).unwrap();
        alter(&mut image.live);
        alter(&mut image.durable);
    }

    /// Removes a file directly from both images.
    pub(crate) fn lose(&mut self, path: &str) {
        self.live.0.remove(path);
        self.durable.0.remove(path);
    }

    /// Creates a file directly in both images.
    pub(crate) fn put(&mut self, path: &str, bytes: &[u8]) {
        let file = self.files.len() as u64;
        self.files.insert(
            file,
            FileImage { live: bytes.to_vec(), durable: bytes.to_vec(), dirty: BTreeSet::new() },
        );
        self.live.0.insert(path.to_owned(), file);
        self.durable.0.insert(path.to_owned(), file);
    }

    fn has_space_for(&self, more: usize) -> bool {
        let named: BTreeSet<u64> = self.live.0.values().chain(self.durable.0.values()).copied().collect();
        let used: usize = named.iter().map(|file| self.files[file].live.len()).sum();
        self.bytes_max.is_none_or(|max| used + more <= max)
    }
}

#[derive(Clone)]
pub(crate) struct TestFile {
    machine: TestMachine,
    path: String,
    file: u64,
}

/// Placeholder: no test sends an extent.
#[derive(Clone, Debug)]
pub(crate) struct NoExtent;

impl Extent for NoExtent {
    fn len(&self) -> u64 {
        0
    }

    fn slice(&self, _offset: u64, _len: u64) -> Arc<dyn Extent> {
        Arc::new(Self)
    }
}

#[async_trait]
impl Disk for TestMachine {
    async fn open(&self, path: &str, mode: OpenMode) -> Result<Arc<dyn File>, DiskError> {
        self.operate(false).await?;
        let file = self.state().images.open(path, mode)?;
        let delay = self.state().images.next_open_delay.take();
        if let Some(delay) = delay {
            sleep(&self.env(), delay).await;
        }
        Ok(Arc::new(TestFile { machine: self.clone(), path: path.to_owned(), file }))
    }

    async fn rename(&self, source: &str, target: &str) -> Result<(), DiskError> {
        self.operate(false).await?;
        let images = &mut self.state().images;
        images.find(source)?;
        images.change(target, NameChange::Rename(source.to_owned(), target.to_owned()));
        Ok(())
    }

    async fn remove(&self, path: &str) -> Result<(), DiskError> {
        self.operate(false).await?;
        let images = &mut self.state().images;
        images.find(path)?;
        images.change(path, NameChange::Remove(path.to_owned()));
        Ok(())
    }

    async fn create_dir(&self, path: &str) -> Result<(), DiskError> {
        self.operate(false).await?;
        let directories = &mut self.state().images.directories;
        directories.extend(ancestors(path).into_iter().chain([path]).map(str::to_owned));
        Ok(())
    }

    async fn list(&self, path: &str) -> Result<Vec<String>, DiskError> {
        self.operate(false).await?;
        let images = &self.state().images;
        if !path.is_empty() && !images.directories.contains(path) {
            return Err(DiskError::NotFound { path: path.to_owned() });
        }
        let names = images
            .live
            .0
            .keys()
            .chain(&images.directories)
            .filter(|name| !name.is_empty() && parent(name) == path);
        let names = BTreeSet::from_iter(names.map(|name| name.rsplit('/').next().unwrap().to_owned()));
        Ok(names.into_iter().collect())
    }

    async fn sync_dir(&self, path: &str) -> Result<(), DiskError> {
        self.operate(true).await?;
        let images = &mut self.state().images;
        let (synced, pending) =
            std::mem::take(&mut images.pending).into_iter().partition(|(directory, _)| directory == path);
        images.pending = pending;
        let synced: Vec<(String, NameChange)> = synced;
        synced.iter().for_each(|(_, change)| images.durable.apply(change));
        Ok(())
    }

    async fn space(&self) -> Result<DiskSpace, DiskError> {
        Ok(DiskSpace { total: 1 << 40, free: 1 << 39 })
    }
}

#[async_trait]
impl File for TestFile {
    async fn read_at(&self, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        self.machine.operate(false).await?;
        let images = &self.machine.state().images;
        let live = &images.files[&self.file].live;
        let start = (offset as usize).min(live.len());
        let end = (start + len).min(live.len());
        let sectors = start / SECTOR..end.div_ceil(SECTOR);
        if images.unreadable.iter().any(|(path, sector)| *path == self.path && sectors.contains(sector)) {
            return Err(DiskError::Io { path: self.path.clone(), what: "a sector is bad".to_owned() });
        }
        Ok(Bytes::copy_from_slice(&live[start..end]))
    }

    async fn write_at(&self, offset: u64, bytes: Bytes) -> Result<(), DiskError> {
        // The write reaches the cache first. Power may fail before the call returns.
        {
            let images = &mut self.machine.state().images;
            let end = offset as usize + bytes.len();
            let more = end.saturating_sub(images.files[&self.file].live.len());
            if !images.has_space_for(more) {
                return Err(DiskError::NoSpace { path: self.path.clone() });
            }
            images.files.get_mut(&self.file).unwrap().write(offset as usize, &bytes);
        }
        self.machine.operate(false).await
    }

    async fn sync(&self) -> Result<(), DiskError> {
        let result = self.machine.operate(true).await;
        let mut state = self.machine.state();
        let image = state.images.files.get_mut(&self.file).unwrap();
        match result {
            Ok(()) => image.sync(),
            // After a failed sync the page cache marks the unwritten sectors clean.
            Err(_) => image.dirty.clear(),
        }
        result
    }

    async fn length(&self) -> Result<u64, DiskError> {
        self.machine.operate(false).await?;
        Ok(self.machine.state().images.files[&self.file].live.len() as u64)
    }

    async fn set_len(&self, len: u64) -> Result<(), DiskError> {
        self.machine.operate(false).await?;
        let mut state = self.machine.state();
        let image = state.images.files.get_mut(&self.file).unwrap();
        image.live.truncate(len as usize);
        image.grow(len as usize);
        Ok(())
    }

    async fn allocate(&self, len: u64) -> Result<(), DiskError> {
        let end = self.length().await?;
        self.write_at(end, vec![0; len.saturating_sub(end) as usize].into()).await
    }

    async fn punch(&self, offset: u64, len: u64) -> Result<(), DiskError> {
        let len = len.min(self.length().await?.saturating_sub(offset));
        self.write_at(offset, vec![0; len as usize].into()).await
    }

    async fn extent(&self, _offset: u64, _len: u64) -> Result<Arc<dyn Extent>, DiskError> {
        Ok(Arc::new(NoExtent))
    }
}
