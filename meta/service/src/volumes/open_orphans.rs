//! The removed files of a volume that are still open. They count for their quotas, and stay readable in a cache.
//!
//! The full members delete one once all have acknowledged its removal. So the cache first fetches what it lacks of it.

use crate::FileStateMachine;
use crate::request::ChangeReply;
use mooseng_core::id::{IdKind, InodeId, VolumeId};
use mooseng_core::namespace::Refusal;
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_volume::Missing;
use std::collections::BTreeSet;

impl FileStateMachine {
    /// The size of the cache, if the member is one and has orphans.
    fn cache_with_orphans(&self, volume: VolumeId) -> Option<u64> {
        let eviction = self.volumes.led.get(&volume)?.eviction.as_ref()?;
        (self.group.state.orphans_count(volume) > 0).then_some(eviction.bytes_max)
    }

    fn open_orphans(&self, volume: VolumeId) -> impl Iterator<Item = InodeId> {
        let firsts =
            (0..u8::MAX).map_while(move |region| InodeId::new(region, IdKind::File, volume.slot(), 1));
        let open = firsts.flat_map(|first| {
            self.opens
                .inodes_from(first)
                .take_while(move |file| file.region() == first.region() && file.slot() == first.slot())
        });
        open.filter(|file| self.group.state.namespace.is_orphan(*file))
    }

    pub(crate) fn count_open_orphans(&mut self) {
        let state = &self.group.state;
        for volume in Vec::from_iter(self.volumes.led.keys().copied()) {
            let may_count = state.quotas.has_any() && state.orphans_count(volume) > 0;
            let sums =
                state.uncounted_orphans(may_count.then(|| self.open_orphans(volume)).into_iter().flatten());
            self.volumes.led.entry(volume).and_modify(|led| led.open_orphan_bytes = sums);
        }
    }

    /// The reply to a write for which open orphans leave no space in a quota.
    pub(crate) fn refusal_for_orphans(
        &self,
        volume: VolumeId,
        kind: &CommandKind,
    ) -> Option<Result<ChangeReply, Denied>> {
        let CommandKind::Mutate { op, .. } = kind else { return None };
        let (state, held) = (&self.group.state, &self.volumes.led.get(&volume)?.open_orphan_bytes);
        if held.is_empty() || !state.exceeds_quota_with(op, held) {
            return None;
        }
        // An earlier attempt must not be applied after this refusal.
        if !self.group.holds_lease()
            || self.changes_in_flight().any(|change| change.request == kind.request())
        {
            return Some(Err(Denied::Overloaded));
        }
        let index = state.applied();
        Some(Ok(ChangeReply::cached(Reply::Outcome { outcome: Err(Refusal::QuotaExceeded), index }, index)))
    }

    /// The open orphans with remote bytes, and where those begin.
    fn remote_orphans(&self, volume: VolumeId) -> impl Iterator<Item = (InodeId, u64)> {
        self.open_orphans(volume).filter_map(|file| Some((file, self.group.state.first_remote_byte(file)?)))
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
        let missing = fitting.flat_map(|(file, offset)| state.missing_at(file, offset, &BTreeSet::new()));
        missing.take(count_max).collect()
    }
}
