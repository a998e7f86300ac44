//! Models the kernel's page cache: holds data read or written through a mount until an open invalidates it.

use mooseng_core::id::InodeId;
use std::collections::BTreeMap;

/// Max cached byte ranges per file.
const RANGES_MAX: usize = 8;

type CachedRange = (u64, Vec<u8>);

#[derive(Default)]
pub(super) struct PageCache(BTreeMap<InodeId, Vec<CachedRange>>);

impl PageCache {
    /// Handles an open. Returns the ranges that stay cached and so must still be valid.
    pub(super) fn opened(&mut self, file: InodeId, keep_cache: bool) -> Vec<CachedRange> {
        if !keep_cache {
            self.invalidate(file);
        }
        self.0.get(&file).cloned().unwrap_or_default()
    }

    /// Caches a range and drops those that overlap it.
    pub(super) fn add(&mut self, file: InodeId, offset: u64, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        let ranges = self.0.entry(file).or_default();
        let end = offset + bytes.len() as u64;
        ranges.retain(|(from, old)| *from >= end || from + old.len() as u64 <= offset);
        if ranges.len() == RANGES_MAX {
            ranges.remove(0);
        }
        ranges.push((offset, bytes.to_vec()));
    }

    pub(super) fn invalidate(&mut self, file: InodeId) {
        self.0.remove(&file);
    }
}
