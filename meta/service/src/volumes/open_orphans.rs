//! Keeps a removed file readable while a cache has it open.
//!
//! The full members delete it once all have acknowledged its removal. So the cache first fetches what it lacks of it.

use crate::FileStateMachine;
use mooseng_core::id::{IdKind, InodeId, VolumeId};
use mooseng_volume::Missing;
use std::collections::BTreeSet;

impl FileStateMachine {
    /// The size of the cache, if the member is one and has orphans.
    fn cache_with_orphans(&self, volume: VolumeId) -> Option<u64> {
        let eviction = self.volumes.led.get(&volume)?.eviction.as_ref()?;
        (self.group.state.orphans_count(volume) > 0).then_some(eviction.bytes_max)
    }

    /// The open orphans with remote bytes, and where those begin.
    fn remote_orphans(&self, volume: VolumeId) -> impl Iterator<Item = (InodeId, u64)> {
        let state = &self.group.state;
        let firsts =
            (0..u8::MAX).map_while(move |region| InodeId::new(region, IdKind::File, volume.slot(), 1));
        let open = firsts.flat_map(|first| {
            self.opens
                .inodes_from(first)
                .take_while(move |file| file.region() == first.region() && file.slot() == first.slot())
        });
        let removed = open.filter(|file| state.is_orphan(*file));
        removed.filter_map(|file| Some((file, state.first_remote_byte(file)?)))
    }

    /// May a program still read bytes of a removed file that only other regions have?
    pub(super) fn needs_removed_data(&self, volume: VolumeId) -> bool {
        self.cache_with_orphans(volume).is_some()
            && (!self.opens.is_complete() || self.remote_orphans(volume).next().is_some())
    }

    /// A file that exceeds the cache is fetched only on demand. The others keep it until it is closed.
    pub(super) fn missing_of_orphans(&self, volume: VolumeId, count_max: usize) -> Vec<Missing> {
        let Some(bytes_max) = self.cache_with_orphans(volume) else { return Vec::new() };
        let state = &self.group.state;
        let fitting = self
            .remote_orphans(volume)
            .filter(|(file, _)| state.attr(*file).is_some_and(|attr| attr.size <= bytes_max));
        fitting
            .flat_map(|(file, offset)| state.missing_at(file, offset, &BTreeSet::new()))
            .take(count_max)
            .collect()
    }
}
