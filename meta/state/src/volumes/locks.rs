//! File locks and sessions in a volume with a home. Every member has all locks, so they survive a failover.
//!
//! A session that loses its locks in a volume lives on. Two checks keep it from writing as if it still had them:
//!
//! - The home refuses the requests that a region has accepted before it merged the drop of its locks.
//! - That merge raises the session's *lock epoch*, and the region refuses the requests that name an older one.

use super::records::Table;
use super::{Result, View, Volume, decode_op, malformed, require};
use crate::locks::records::LockKey;
use crate::{SlotSet, State};
use bytes::Bytes;
use mooseng_core::id::{InodeId, RegionId, SessionId, VolumeId};
use mooseng_core::limit;
use mooseng_core::namespace::Op;
use mooseng_volume::{Change, Position};
use std::collections::BTreeSet;

/// Above these bits, the session of another region's lock has that region's number plus 1.
const SESSION_BITS: u32 = 55;
/// The ends of a region's sessions count in rounds of this length. Only the last two rounds keep their records.
pub(super) const ENDS_PER_ROUND: u64 = 256;

pub(crate) fn is_foreign(session: SessionId) -> bool {
    session.0 >> SESSION_BITS != 0
}

/// The region of a lock's session and its id there, unless the session is in this region.
pub fn foreign_session(session: SessionId) -> Option<(RegionId, SessionId)> {
    is_foreign(session).then(|| owner_of(RegionId::default(), session))
}

/// The region of a lock's session, and the id that it has there.
pub(super) fn owner_of(own: RegionId, session: SessionId) -> (RegionId, SessionId) {
    let region = ((session.0 >> SESSION_BITS) as u8).checked_sub(1).and_then(RegionId::new);
    (region.unwrap_or(own), SessionId(session.0 & ((1 << SESSION_BITS) - 1)))
}

pub(super) fn session_key(region: RegionId, session: SessionId) -> [u64; 2] {
    [region.get().into(), session.0]
}

impl View<'_> {
    fn ends_count(self, region: RegionId) -> u64 {
        self.get(Table::EndCounts, &[region.get().into()]).unwrap_or(0)
    }

    pub(super) fn round(self, region: RegionId) -> u64 {
        self.ends_count(region) / limit!(ENDS_PER_ROUND, 4)
    }

    /// The first round whose ended sessions are still known.
    pub(super) fn oldest_round(self, region: RegionId) -> u64 {
        self.round(region).saturating_sub(1)
    }

    pub(super) fn lock_epoch(self, session: SessionId) -> u64 {
        self.get(Table::LockEpochs, &[session.0]).unwrap_or(0)
    }

    /// Were the locks of a region dropped after this change?
    pub(super) fn has_dropped_locks(self, region: RegionId, after: Position) -> bool {
        let last = self.get::<Position>(Table::LockDrops, &[region.get().into()]);
        last.is_some_and(|last| last > after)
    }
}

impl Volume<'_> {
    /// The id under which a session of any region holds its locks here.
    pub(super) fn local_session(&self, region: RegionId, session: SessionId) -> Result<SessionId> {
        require(!is_foreign(session), "the number of a session is too high")?;
        let prefix = if region == self.region { 0 } else { u64::from(region.get()) + 1 };
        Ok(SessionId(prefix << SESSION_BITS | session.0))
    }

    /// Repeats what the home has granted. Doing so twice changes nothing.
    pub(super) fn apply_lock(&mut self, region: RegionId, session: SessionId, op: &Bytes) -> Result<()> {
        let session = self.local_session(region, session)?;
        let (inode, owner, range, lock) = match decode_op(op)? {
            Op::Lock { inode, lock } => (inode, lock.owner, lock.held.range, Some(lock)),
            Op::Unlock { inode, owner, range } => (inode, owner, range, None),
            _ => return Err(malformed("a lock is another operation")),
        };
        self.view().size_of(inode)?;
        if self.is_uninvolved(session) {
            return Ok(());
        }
        // The home releases the locks of its own ended sessions before it logs that.
        let others =
            lock.into_iter().flat_map(|lock| self.state.locks.conflicting_locks(inode, session, lock));
        let others = Vec::from_iter(others);
        for (other, lock) in others {
            let change = self.state.locks.lock_change(inode, other, lock.owner, (lock.held.range, None));
            self.state.locks.change(&change);
        }
        if region != self.region || self.track_session(session) {
            let change =
                self.state.locks.lock_change(inode, session, owner, (range, lock.map(|lock| lock.held)));
            self.state.locks.change(&change);
        }
        Ok(())
    }

    /// Is this an open session that has neither locked nor forwarded anything? No other region may get it fenced.
    pub(super) fn is_uninvolved(&self, session: SessionId) -> bool {
        self.state.sessions.contains(session) && !self.view().has(Table::Sessions, &[session.0])
    }

    /// Makes sure that the home learns of the end of an own session. Returns whether it is still open.
    pub(super) fn track_session(&mut self, session: SessionId) -> bool {
        let is_open = self.state.sessions.contains(session);
        self.set(if is_open { Table::Sessions } else { Table::Closed }, &[session.0], &());
        is_open
    }

    fn lock_keys(&self) -> Vec<LockKey> {
        let slots = SlotSet::from([self.id.slot()]);
        self.state.locks.table().iter_in(&slots).map(|(key, _)| *key).collect()
    }

    /// The sessions of a region that hold locks, by their ids there.
    pub(super) fn lock_holders(&self, region: RegionId) -> BTreeSet<SessionId> {
        let owners = self.lock_keys().into_iter().map(|key| owner_of(self.region, key.session));
        owners.filter(|(of, _)| *of == region).map(|(_, session)| session).collect()
    }

    fn release_locks(&mut self, is_released: impl Fn(SessionId) -> bool) {
        for key in self.lock_keys().iter().filter(|key| is_released(key.session)) {
            self.state.locks.remove(key);
        }
    }

    /// A removed file is regional, so no other region would ever unlock it.
    pub(super) fn release_foreign_locks(&mut self, file: InodeId) {
        let keys = self.state.locks.table().iter_from(&LockKey::first(file)).map(|(key, _)| *key);
        let keys = Vec::from_iter(keys.take_while(|key| key.inode == file));
        keys.iter().filter(|key| is_foreign(key.session)).for_each(|key| self.state.locks.remove(key));
    }

    pub(super) fn end_session(&mut self, region: RegionId, session: SessionId) -> Result<()> {
        let local = self.local_session(region, session)?;
        self.release_locks(|holder| holder == local);
        let key = session_key(region, session);
        self.remove_range(Table::Replies, &key, 0..u64::MAX);
        self.remove_range(Table::LowWaters, &key, 0..u64::MAX);
        self.record_end(region, session);
        if region == self.region {
            self.remove(Table::Closed, &[session.0]);
            if self.view().has(Table::Sessions, &[session.0]) {
                self.fence(session);
            }
        }
        Ok(())
    }

    fn record_end(&mut self, region: RegionId, session: SessionId) {
        let prefix = [u64::from(region.get())];
        let round = self.view().round(region);
        let count = self.view().ends_count(region).saturating_add(1);
        self.set(Table::Ended, &session_key(region, session), &round);
        self.set(Table::EndCounts, &prefix, &count);
        if self.view().round(region) == round {
            return;
        }
        let oldest = self.view().oldest_round(region);
        let ended = self.view().scan::<u64>(Table::Ended, &prefix, 0);
        let expired = Vec::from_iter(ended.filter(|(_, round)| *round < oldest));
        for (session, _) in expired {
            self.remove(Table::Ended, &session_key(region, SessionId(session)));
        }
    }

    pub(super) fn drop_locks(&mut self, region: RegionId, change: &Change) {
        let position = Position { epoch: change.epoch, number: change.id.number };
        self.set(Table::LockDrops, &[region.get().into()], &position);
        if region == self.region {
            self.lock_holders(region).into_iter().for_each(|session| self.fence(session));
        }
        let own = self.region;
        self.release_locks(|holder| owner_of(own, holder).0 == region);
    }

    pub(super) fn fence(&mut self, session: SessionId) {
        if self.track_session(session) {
            let epoch = self.state.layout.ownership(self.id.slot()).position(self.state.applied());
            self.set(Table::LockEpochs, &[session.0], &epoch);
        }
    }
}

impl State {
    /// The volumes in which a session has ever lost locks, with its lock epochs there.
    pub fn lock_epochs(&self, session: SessionId) -> Vec<(VolumeId, u64)> {
        self.lock_epochs_in(self.volumes.ids(), session)
    }

    /// Has any open session lost locks in the volume?
    pub fn has_lock_epochs(&self, volume: VolumeId) -> bool {
        self.view(volume).has(Table::LockEpochs, &[])
    }

    /// Like [`Self::lock_epochs`], but searches only these volumes.
    pub fn lock_epochs_in(
        &self,
        volumes: impl IntoIterator<Item = VolumeId>,
        session: SessionId,
    ) -> Vec<(VolumeId, u64)> {
        let epochs = volumes.into_iter().map(|volume| (volume, self.view(volume).lock_epoch(session)));
        epochs.filter(|(_, epoch)| *epoch != 0).collect()
    }

    /// The requests of an ended session leave the outboxes, because their pending slices are gone.
    pub(crate) fn end_in_volumes(&mut self, session: SessionId) {
        let key = [session.0];
        let time = self.time();
        for id in self.volumes.ids() {
            if self.view(id).has(Table::Sessions, &key)
                && let Some(member) = self.volume_member(id)
            {
                let mut volume = Volume::new(self, &member, time);
                volume.remove_range(Table::Outbox, &key, 0..u64::MAX);
                volume.remove(Table::Outbox, &[session.0, u64::MAX]);
                volume.remove(Table::Sessions, &key);
                volume.remove(Table::LockEpochs, &key);
                volume.unwatch_all_pages(session);
                volume.set(Table::Closed, &key, &());
            }
        }
    }
}
