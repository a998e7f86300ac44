//! Disk faults: pending ones that hit a later operation, and immediate damage to stored data.

use super::super::fault::Spot;
use super::image::{PAGE_BYTES, SECTOR_BYTES, Sectors};
use super::neighbours::MisplacedBlock;
use super::{FileNode, NodeDisk};
use crate::slab::SlabKey;
use mooseng_core::env::DiskError;
use mooseng_core::random::Rng;

/// A disk's active and pending faults.
pub(crate) struct DiskDamage {
    /// Limit on used pages, regardless of the disk's capacity.
    pub(crate) used_pages_max: u64,
    pub(crate) slow_factor: u64,
    /// No operation completes before this time.
    pub(crate) stalled_until: u64,
    /// Number of active `SyncLies` faults.
    pub(crate) lies: u32,
    pub(crate) failing_syncs: Vec<String>,
    pub(crate) misdirected_writes: Vec<String>,
    pub(crate) misdirected_reads: Vec<String>,
    /// Opening a path with this prefix fails with this error.
    pub(crate) open_error: Option<(&'static str, DiskError)>,
    pub(crate) misplaced: Vec<MisplacedBlock>,
}

impl Default for DiskDamage {
    fn default() -> Self {
        Self {
            used_pages_max: u64::MAX,
            slow_factor: 1,
            stalled_until: 0,
            lies: 0,
            failing_syncs: Vec::new(),
            misdirected_writes: Vec::new(),
            misdirected_reads: Vec::new(),
            open_error: None,
            misplaced: Vec::new(),
        }
    }
}

impl DiskDamage {
    /// A power cut ends any stall.
    pub(crate) fn power_failed(&mut self) {
        self.stalled_until = 0;
    }
}

/// Consumes the first pending fault whose prefix matches `path`. Returns whether there was one.
pub(super) fn take_matching(waiting: &mut Vec<String>, path: &str) -> bool {
    let index = waiting.iter().position(|prefix| path.starts_with(prefix.as_str()));
    index.map(|index| waiting.remove(index)).is_some()
}

/// Whether `sectors` has the sector at this offset.
fn contains(sectors: &Sectors, offset: u64) -> bool {
    let sector = 1_u8 << (offset % PAGE_BYTES / SECTOR_BYTES);
    sectors.get(offset / PAGE_BYTES).is_some_and(|mask| mask & sector != 0)
}

impl NodeDisk {
    /// Limits the free space to `bytes`.
    pub(crate) fn limit_free(&mut self, bytes: u64) {
        self.sweep();
        self.damage.used_pages_max = self.used_pages.saturating_add(bytes / PAGE_BYTES);
    }

    /// Picks up to `count` random durable, non-zero sectors within `spot`.
    fn draw_sectors(&mut self, spot: &Spot, count: u32, now: u64) -> Vec<(SlabKey, u64)> {
        let (from, to) = (spot.from.unwrap_or(0), spot.to.unwrap_or(u64::MAX));
        let targeted = |file: &FileNode| file.path.starts_with(spot.prefix.as_str());
        let latest =
            self.files.iter().filter(|(_, file)| targeted(file)).map(|(_, file)| file.newest.0).max();
        let mut found: Vec<(SlabKey, u64)> = self
            .files
            .iter()
            .filter(|(_, file)| targeted(file) && (!spot.newest || Some(file.newest.0) == latest))
            .flat_map(|(key, file)| {
                let written = file.durable.written_sectors(from, to).into_iter();
                let wanted = written.filter(|offset| !spot.newest || contains(&file.newest.1, *offset));
                wanted.map(move |offset| (key, offset)).collect::<Vec<_>>()
            })
            .collect();
        let rng = self.rng.at(now);
        let count = found.len().min(count as usize);
        for index in 0..count {
            let other = rng.between(index as u64, found.len() as u64 - 1);
            found.swap(index, other as usize);
        }
        found.truncate(count);
        found
    }

    /// Makes up to `count` sectors unreadable. Returns their locations.
    pub(crate) fn make_unreadable(&mut self, spot: &Spot, count: u32, now: u64) -> Vec<String> {
        let mut locations = Vec::new();
        for (key, offset) in self.draw_sectors(spot, count, now) {
            let Some(file) = self.files.get_mut(key) else { continue };
            file.unreadable.insert(offset / SECTOR_BYTES);
            locations.push(format!("{} at {offset}", file.path));
        }
        locations
    }

    /// Flips one bit in each of up to `count` durable sectors. Reads see the flip unless the sector has a
    /// newer, unsynced write. Returns the locations.
    pub(crate) fn flip_bits(&mut self, spot: &Spot, count: u32, now: u64) -> Vec<String> {
        let mut locations = Vec::new();
        for (key, offset) in self.draw_sectors(spot, count, now) {
            let draw = self.rng.at(now).word();
            let Some(file) = self.files.get_mut(key) else { continue };
            // Stay within the file: bytes past its end are not data.
            let len = SECTOR_BYTES.min(file.durable.length() - offset);
            let (position, bit) = (offset + draw % len, (draw >> 32) as u8);
            file.durable.flip_bit(position, bit);
            if !contains(&file.dirty, offset) && !contains(&file.syncing, offset) {
                file.live.flip_bit(position, bit);
            }
            locations.push(format!("{} at {position}", file.path));
        }
        locations
    }

    /// Picks the offset of a misdirected operation: another page, within the file if possible. Favors the
    /// last page, so that long operations run past the end of the file.
    pub(super) fn misdirect(&mut self, key: SlabKey, offset: u64, now: u64) -> u64 {
        let rng = self.rng.at(now);
        let Some(file) = self.files.get(key) else { return offset };
        let pages = file.live.length().div_ceil(PAGE_BYTES).max(2);
        let shift = rng.between(1, pages - 1);
        let requested = offset / PAGE_BYTES % pages;
        let last = requested != pages - 1 && rng.below(4) == 0;
        let page = if last { pages - 1 } else { (requested + shift) % pages };
        page * PAGE_BYTES + offset % PAGE_BYTES
    }
}
