//! Lets a driver look at a disk, and damage exact bytes of it. Neither takes time or fires a trigger.

use super::super::control::Control;
use super::super::node::NodeId;
use super::image::{SECTOR_BYTES, Sectors};
use super::names::NameTarget;
use super::{NodeDisk, SimExtent, truncate};
use bytes::Bytes;
use mooseng_core::env::DiskError;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// A copy of a file, with its unsynced writes.
pub struct FileView {
    /// Includes the contents of unreadable sectors.
    pub bytes: Vec<u8>,
    pub is_open: bool,
    unreadable: BTreeSet<u64>,
}

impl FileView {
    /// `None` if a read of the range would fail or be short.
    pub fn read(&self, range: Range<usize>) -> Option<&[u8]> {
        let sectors = range.start as u64 / SECTOR_BYTES..(range.end as u64).div_ceil(SECTOR_BYTES);
        self.bytes.get(range).filter(|_| self.unreadable.range(sectors).next().is_none())
    }

    /// The first `length` bytes, with `0xff` for each that is unreadable or missing.
    pub fn salvage(&self, length: usize) -> Vec<u8> {
        let mut bytes = self.bytes[..length.min(self.bytes.len())].to_vec();
        bytes.resize(length, 0xff);
        for sector in &self.unreadable {
            if let Some(sector) = bytes.chunks_mut(SECTOR_BYTES as usize).nth(*sector as usize) {
                sector.fill(0xff);
            }
        }
        bytes
    }
}

/// A change to a file that is durable at once.
pub enum FileEdit {
    Write {
        offset: usize,
        bytes: Vec<u8>,
    },
    /// Reads of the sector at this offset fail.
    Unreadable(usize),
    Resize(usize),
    Remove,
}

impl Control {
    /// The files of a directory, by path.
    pub fn files(&self, node: NodeId, directory: &str) -> BTreeMap<String, FileView> {
        let world = self.shared.lock();
        let disk = &world.node(node).disk;
        let view = |name| {
            let path = format!("{directory}/{name}");
            let Ok(Some(NameTarget::File(key))) = disk.tree.find(&path) else { return None };
            let file = disk.files.get(key)?;
            let (bytes, is_open) = (file.live.read(0, usize::MAX), Arc::strong_count(&file.pin) > 1);
            Some((path, FileView { bytes, is_open, unreadable: file.unreadable.clone() }))
        };
        disk.tree.list(directory).unwrap_or_default().into_iter().filter_map(view).collect()
    }

    /// The paths of removed files that still take space, because they are open.
    pub fn removed_open_files(&self, node: NodeId) -> Vec<String> {
        let world = self.shared.lock();
        let disk = &world.node(node).disk;
        let removed = disk.unlinked.iter().filter_map(|key| disk.files.get(*key));
        removed.filter(|file| Arc::strong_count(&file.pin) > 1).map(|file| file.path.clone()).collect()
    }

    /// The path of a file with this word, like `grep -r`. It misses a word that spans two pages.
    pub fn find_on_disk(&self, node: NodeId, word: &[u8; 8]) -> Option<String> {
        let mut world = self.shared.lock();
        let mut files = world.node_mut(node).disk.files.iter_mut();
        files.find(|(_, file)| file.live.contains(word)).map(|(_, file)| file.path.clone())
    }

    pub fn free_bytes(&self, node: NodeId) -> u64 {
        self.shared.lock().node_mut(node).disk.space().free
    }

    pub fn edit_file(&self, node: NodeId, path: &str, edit: &FileEdit) {
        self.shared.lock().node_mut(node).disk.edit(path, edit).expect("the file exists");
    }

    /// Makes all sectors readable again.
    pub fn end_read_errors(&self, node: NodeId) {
        self.shared.lock().node_mut(node).disk.files.iter_mut().for_each(|(_, file)| file.unreadable.clear());
    }
}

impl SimExtent {
    /// The bytes that sending the extent now would transmit.
    pub fn bytes(&self) -> Result<Bytes, DiskError> {
        self.location().0.shared.lock().read_extent(self)
    }
}

impl NodeDisk {
    fn edit(&mut self, path: &str, edit: &FileEdit) -> Option<()> {
        let Ok(Some(NameTarget::File(key))) = self.tree.find(path) else { return None };
        let file = self.files.get_mut(key)?;
        let pages = file.live.page_count();
        match edit {
            FileEdit::Write { offset, bytes } => {
                file.live.write(*offset as u64, bytes, &mut Sectors::default());
                file.durable.write(*offset as u64, bytes, &mut Sectors::default());
            }
            FileEdit::Unreadable(offset) => _ = file.unreadable.insert(*offset as u64 / SECTOR_BYTES),
            FileEdit::Resize(length) => {
                truncate(&mut file.live, *length as u64);
                truncate(&mut file.durable, *length as u64);
            }
            FileEdit::Remove => {
                self.remove(path).ok()?;
                return self.sync_dir(path.rsplit_once('/')?.0).ok();
            }
        }
        self.used_pages = self.used_pages + file.live.page_count() - pages;
        Some(())
    }
}
