//! Chunk store settings.

use super::layout::{BATCH_HEADER_BYTES, RECORD_BYTES, area_bytes};
use crate::error::StorageError;
use crate::segment::{SEGMENT_BYTES_MAX, check_sector_bytes};

/// Compaction then writes nine bytes for each that it frees.
const NEEDED_PERCENT_MAX: u8 = 90;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreConfig {
    /// Size of new segments: a multiple of `sector_bytes`, from 8 KiB to 1 GiB. Existing segments keep their
    /// size.
    pub segment_bytes: u64,
    /// The disk's atomic write unit: a power of two from 512 to 65,536.
    pub sector_bytes: u32,
    /// Parts up to this length are packed into segments. Each longer part gets its own file.
    pub small_bytes_max: u32,
    /// Max bytes per batch.
    pub batch_bytes_max: usize,
    /// Max bytes queued for the writer. Further requests fail with `Busy`.
    pub queue_bytes_max: usize,
    /// A segment is compacted when at most this percentage of it is live. On a nearly full disk, it is 90.
    pub needed_percent_max: u8,
    /// Further large parts go to another directory. Ext4 refuses new names at some millions.
    pub directory_parts_max: u32,
    /// New parts are refused when the disk has less free space than this.
    pub free_bytes_min: u64,
    /// Max files kept open for reading.
    pub files_open_max: usize,
    /// New segments are filled with zeros, not only allocated. That speeds up syncs, but writes each byte twice.
    pub writes_zeros: bool,
    /// A deleted part above this length leaves a hole in its segment. With `None`, only compaction frees space.
    pub punch_above_bytes: Option<u32>,
    /// One file holds a copy of all tables, so that opening needs no seek for each segment.
    pub caches_tables: bool,
}

impl Default for StoreConfig {
    fn default() -> Self {
        Self {
            segment_bytes: 32 << 20,
            sector_bytes: 4096,
            small_bytes_max: 256 << 10,
            batch_bytes_max: 4 << 20,
            queue_bytes_max: 64 << 20,
            needed_percent_max: 50,
            directory_parts_max: 500_000,
            free_bytes_min: 64 << 20,
            files_open_max: 512,
            writes_zeros: true,
            punch_above_bytes: None,
            caches_tables: false,
        }
    }
}

impl StoreConfig {
    /// The settings for a spinning disk; the default is for flash. A store may change between them at any start.
    pub fn spinning() -> Self {
        Self {
            segment_bytes: 256 << 20,
            small_bytes_max: 17 << 20,
            batch_bytes_max: 32 << 20,
            // All uploads that a server buffers can end at once.
            queue_bytes_max: 320 << 20,
            writes_zeros: false,
            punch_above_bytes: Some(256 << 10),
            caches_tables: true,
            ..Self::default()
        }
    }

    /// The free space that a server must not offer. Larger segments end the writes earlier, by their extra size.
    pub fn withheld_bytes(&self) -> u64 {
        self.free_bytes_min.saturating_add(self.segment_bytes.saturating_sub(Self::default().segment_bytes))
    }

    /// Whether the deletion of a part of this length leaves a hole.
    pub(super) fn punches(&self, length: u32) -> bool {
        self.punch_above_bytes.is_some_and(|bytes| length > bytes)
    }

    pub(super) fn check(&self) -> Result<(), StorageError> {
        let refuse = |field, why: String| Err(StorageError::Config { field, why });
        let sector = self.sector_bytes;
        check_sector_bytes(sector)?;
        let segment = self.segment_bytes;
        if !(8 << 10..=SEGMENT_BYTES_MAX).contains(&segment) || !segment.is_multiple_of(u64::from(sector)) {
            return refuse(
                "segment_bytes",
                format!("{segment} is not a multiple of sector_bytes ({sector}) from 8 KiB to 1 GiB"),
            );
        }
        let small = self.small_bytes_max;
        let batch = BATCH_HEADER_BYTES + RECORD_BYTES + area_bytes(small);
        if batch as u64 > segment - u64::from(sector) {
            return refuse(
                "small_bytes_max",
                format!("a part of {small} bytes does not fit a segment of {segment}"),
            );
        }
        if self.needed_percent_max > NEEDED_PERCENT_MAX {
            return refuse(
                "needed_percent_max",
                format!("{} is more than {NEEDED_PERCENT_MAX}", self.needed_percent_max),
            );
        }
        if self.files_open_max == 0 {
            return refuse("files_open_max", "must be at least 1".to_owned());
        }
        Ok(())
    }

    /// Max live bytes in a segment that is worth compacting. Compaction itself can leave the size of the
    /// largest small part unused in a segment, plus a sector at each end. A segment that full is skipped, or
    /// the same bytes would move forever.
    pub(super) fn needed_bytes_max(&self, is_nearly_full: bool) -> u64 {
        let percent = if is_nearly_full { NEEDED_PERCENT_MAX } else { self.needed_percent_max };
        let sector = u64::from(self.sector_bytes);
        let largest = (BATCH_HEADER_BYTES + RECORD_BYTES + area_bytes(self.small_bytes_max)) as u64;
        let overhead = sector + largest + BATCH_HEADER_BYTES as u64 + sector;
        let full = self.segment_bytes.saturating_sub(overhead);
        (self.segment_bytes / 100 * u64::from(percent)).min(full)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_compaction_threshold_allows_for_packing_overhead() {
        assert_eq!(StoreConfig::default().needed_bytes_max(false), (32 << 20) / 100 * 50);
        let large =
            StoreConfig { segment_bytes: 128 << 10, small_bytes_max: 64 << 10, ..StoreConfig::default() };
        assert_eq!(large.check(), Ok(()));
        assert!(large.needed_bytes_max(false) < 60_000, "{}", large.needed_bytes_max(false));
        let huge = StoreConfig { small_bytes_max: 120 << 10, ..large };
        assert_eq!((huge.check(), huge.needed_bytes_max(false)), (Ok(()), 0));
    }
}
