//! Holds the reads that a volume cannot serve yet, and limits its leases.

use super::{HELD_MAX, HOLD_MAX, Held, OUTRUN};
use crate::FileStateMachine;
use crate::request::{PendingRead, ReadReply, ReadRequest};
use mooseng_core::id::{InodeId, SessionId, VolumeId};
use mooseng_core::lease::Poll;
use mooseng_core::namespace::Query;
use mooseng_core::time::Instant;
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_state::State;
use mooseng_meta_state::query::EXTENTS_MAX;
use mooseng_meta_state::volumes::Availability;

/// The file and the offset of a query for a map.
fn map_start(request: &ReadRequest) -> Option<(InodeId, u64)> {
    let ReadRequest::Query { query: Query::Map { inode, offset, .. }, .. } = request else { return None };
    Some((*inode, *offset))
}

fn is_remote_at(state: &State, file: InodeId, offset: u64) -> bool {
    state.extents_in(file, offset, offset.saturating_add(1)).any(|extent| state.is_remote(extent.slice))
}

impl FileStateMachine {
    /// Ends a map before its first remote slice, unless it begins with that.
    pub(crate) fn limit_to_local_data(&self, request: &mut ReadRequest) {
        let state = &self.group.state;
        if let ReadRequest::Query { query: Query::Map { inode, offset, length }, .. } = request
            && inode.volume().is_some()
        {
            let mut extents =
                state.extents_in(*inode, *offset, offset.saturating_add(*length)).take(EXTENTS_MAX);
            if let Some(remote) = extents.find(|extent| state.is_remote(extent.slice))
                && remote.offset > *offset
            {
                *length = remote.offset - *offset;
            }
        }
    }

    /// Returns the read unless it has to wait: for a resync, for the rest of a merge, or for remote data.
    pub(crate) fn pass_volume(
        &mut self,
        read: PendingRead,
        result: &ReadReply,
        now: Instant,
    ) -> Option<PendingRead> {
        let Some(volume) = read.request.inode_in_volume().and_then(InodeId::volume) else {
            return Some(read);
        };
        let state = &self.group.state;
        let mut waits = state.availability(volume) == Availability::Waits;
        let mut led = self.volumes.led.get_mut(&volume);
        if !waits
            && let ReadReply::Outcome(Ok(_), ..) = result
            && let Some((file, offset)) = map_start(&read.request)
        {
            if let Some(eviction) = led.as_mut().and_then(|led| led.eviction.as_mut()) {
                eviction.on_read(file, now);
            }
            if is_remote_at(state, file, offset) {
                waits = led.as_mut().is_none_or(|led| led.demands.add_read(state, file, offset, now));
                self.volumes.changed.insert(volume);
            }
        }
        if !waits {
            return Some(read);
        }
        let has_share = |held: &[Held<PendingRead>]| {
            state.has_share(read.session, held.len(), HELD_MAX, held.iter().map(|held| held.call.session))
        };
        match led.filter(|led| has_share(&led.reads)) {
            Some(led) if led.is_outrun => drop(read.reply.send(Err(OUTRUN))),
            Some(led) => led.reads.push(Held { call: read, until: now + HOLD_MAX }),
            None => drop(read.reply.send(Err(Denied::Overloaded))),
        }
        None
    }

    pub(super) fn resume_held_reads(&mut self, volume: VolumeId) {
        let state = &self.group.state;
        let Some(led) = self.volumes.led.get_mut(&volume) else { return };
        if led.reads.is_empty() || state.availability(volume) == Availability::Waits {
            return;
        }
        let ready = led.reads.extract_if(.., |held| {
            map_start(&held.call.request).is_none_or(|(file, offset)| !is_remote_at(state, file, offset))
        });
        ready
            .for_each(|held| self.reads.push(held.call, self.group.config().requests_max, &self.group.state));
    }

    /// Removes the inodes that may change without a recall. A reply that has passed through an alias gets no lease.
    pub(crate) fn limit_volume_leases(&self, inodes: &mut Vec<InodeId>) {
        let state = &self.group.state;
        if inodes.iter().any(|inode| state.alias_of(*inode).is_some()) {
            inodes.clear();
        }
        // The inodes of a listing share their volume.
        let mut last = None;
        inodes.retain(|inode| {
            let Some(volume) = inode.volume() else { return true };
            last.take_if(|(checked, _): &mut (VolumeId, bool)| *checked != volume);
            last.get_or_insert_with(|| (volume, self.may_lease_in(volume))).1
        });
    }

    fn may_lease_in(&self, volume: VolumeId) -> bool {
        self.group.state.availability(volume) != Availability::Waits
            && !self.leasing.table.is_volume_touched(volume)
    }

    fn is_written_here(&self, file: InodeId) -> bool {
        file.volume().is_none_or(|volume| self.group.state.availability(volume) == Availability::Writes)
    }

    /// Recalls the claimed leases that an earlier leader has granted while this region was the home.
    pub(crate) fn recall_deposed_claims(&mut self, poll: &Poll, now: Instant) {
        let state = &self.group.state;
        for (inode, since) in poll.claims.iter().flatten() {
            if state.is_lease_deposed(*inode, state.layout.ownership(inode.slot()).position(*since)) {
                self.leasing.table.recall_all(*inode, None, now);
            }
        }
    }

    /// Does the session write the file outside its volume's home? Its delegation then keeps out only this region.
    pub(crate) fn forwards_writes(&self, session: SessionId, file: InodeId) -> bool {
        !self.is_written_here(file) && self.opens.writes(session, file)
    }

    /// Recalls the delegation of a reader that becomes a writer outside the home. Returns true until it has ended.
    pub(crate) fn awaits_own_delegation(&mut self, read: &PendingRead, now: Instant) -> bool {
        let ReadRequest::Open { inode, writes: true, .. } = read.request else { return false };
        !self.is_written_here(inode)
            && !self.opens.writes(read.session, inode)
            && !self.leasing.table.is_free(inode, now)
    }
}
