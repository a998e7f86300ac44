//! Decides when a member without space merges anyway. Pure.
//!
//! Removed data and history are freed once their changes are stable, and for that a member must merge all earlier and
//! concurrent ones. If those need space, it would wait for ever. So it goes on, but only if that brings the space back.

use crate::members::{Observations, other_regions};
use mooseng_volume::{ChangeId, MemberId, MemberStatus, Mode, Overdraft, Vector};

/// A small write can make a chunk server allocate a segment, and other writers use the disks, too.
const MARGIN_BYTES: u64 = 64 << 20;
/// No volume writes this much while a report of the free space travels.
const PLENTY_BYTES: u64 = 16 << 30;

/// The free bytes that a voter reports. Only three bits of them count, so the report rarely changes.
pub(crate) fn reported_free_bytes(bytes: u64) -> Option<u64> {
    let bytes = bytes.saturating_sub(MARGIN_BYTES);
    let dropped_bits = bytes.max(4).ilog2() - 2;
    (bytes < PLENTY_BYTES).then_some((bytes >> dropped_bits) << dropped_bits)
}

/// What a member may do to catch up with its peers.
#[derive(Default, PartialEq, Eq, Debug)]
pub(crate) struct Relief {
    /// With full disks, it merges these changes before their payloads.
    pub(crate) deferrable: Vector,
    pub(crate) overdraft: Option<Overdraft>,
}

impl Relief {
    pub(crate) fn add_peer(&mut self, own: &MemberStatus, peer: &MemberStatus) {
        let (Some(size), Some(next)) = (own.size, peer.size) else { return };
        let Some(lag) = peer.lags.get(&own.progress.member) else { return };
        if own.progress.vector.covers(&peer.progress.vector) {
            return;
        }
        let overdraft =
            if own.mode == Mode::Strong && peer.is_home && peer.progress.safe <= own.progress.position.number
            {
                Some(Overdraft::MakesSafe)
            } else if next.names < size.names {
                Some(Overdraft::FreesNames)
            } else if next.names > size.names.saturating_add(own.backlog_changes) {
                None
            } else if next.bytes < size.bytes || next.removed_bytes > 0 {
                Some(Overdraft::FreesData)
            } else {
                Some(Overdraft::FreesHistory)
            };
        self.overdraft = self.overdraft.max(overdraft);
        // An old but whole copy is worth more than one with gaps that it cannot fill.
        let written = lag.bytes.saturating_sub(peer.backlog_bytes);
        let missing = written.saturating_sub(next.removed_bytes).min(next.bytes);
        // A member with gaps takes no snapshot, so its schedule would never remove those that hold the space.
        let freed = own.held_bytes.saturating_sub(size.snapshot_bytes);
        let fits = next.bytes.saturating_add(missing) <= size.bytes.saturating_add(freed);
        if !fits || own.held_bytes.max(peer.held_bytes) == 0 {
            return;
        }
        if own.mode != Mode::Strong {
            self.deferrable.join(&peer.progress.vector);
        } else if peer.progress.safe > own.progress.position.number {
            // Its position helps to make changes safe, so a majority without it must have the bytes.
            self.deferrable.advance(ChangeId { member: MemberId::HOME, number: peer.progress.safe });
        }
    }
}

/// Whether the source has all changes of the image that the member has loaded, and fewer bytes.
pub(crate) fn has_shrunk(own: &MemberStatus, source: &MemberStatus) -> bool {
    source.progress.vector.covers(&own.progress.vector)
        && own.size.zip(source.size).is_some_and(|(size, next)| next.bytes < size.bytes)
}

/// Whether a refusal of all members means that none has the deferred bytes: each has the same versions, or never will.
pub(crate) fn is_refusal_final(own: &MemberStatus, heard: &Observations) -> bool {
    other_regions(own).iter().all(|region| {
        heard.get(region).is_some_and(|seen| {
            !seen.progress.phase.takes_part() || seen.progress.vector == own.progress.vector
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::tests::{member, status};
    use mooseng_volume::{Lag, TreeSize};

    /// The member has 100 bytes. The home has 9 more changes, of which 5 are safe.
    fn deferred(mode: Mode, added: u64, overwritten: u64, removed_bytes: u64) -> u64 {
        let [mut home, mut own] = [0, 1].map(|number| status(mode, number));
        own.size = Some(TreeSize { names: 1, bytes: 100, removed_bytes: 0, snapshot_bytes: 0 });
        home.size =
            Some(TreeSize { names: 1, bytes: 100 + added - removed_bytes, removed_bytes, snapshot_bytes: 0 });
        home.held_bytes = overwritten + removed_bytes;
        home.lags.insert(member(1), Lag { changes: 9, bytes: added + overwritten, oldest: None });
        home.progress.vector.advance(ChangeId { member: MemberId::HOME, number: 9 });
        home.progress.safe = 5;
        let mut relief = Relief::default();
        relief.add_peer(&own, &home);
        relief.deferrable.get(MemberId::HOME)
    }

    #[test]
    fn removed_files_make_no_space_while_snapshots_have_them() {
        for (snapshot_bytes, deferred) in [(100, 0), (0, 1)] {
            let [mut peer, mut own] = [0, 1].map(|number| status(Mode::Convergent, number));
            own.size = Some(TreeSize { names: 0, bytes: 0, removed_bytes: 100, snapshot_bytes });
            own.held_bytes = 100;
            peer.size = Some(TreeSize { names: 1, bytes: 10, removed_bytes: 100, snapshot_bytes: 0 });
            peer.lags.insert(member(1), Lag { changes: 1, bytes: 10, oldest: None });
            peer.progress.vector.advance(ChangeId { member: member(0), number: 1 });
            let mut relief = Relief::default();
            relief.add_peer(&own, &peer);
            assert_eq!(relief.deferrable.get(member(0)), deferred);
        }
    }

    #[test]
    fn payloads_are_deferred_only_if_removals_make_space_for_them() {
        assert_eq!(deferred(Mode::Home, 10, 0, 5), 0);
        assert_eq!(deferred(Mode::Home, 0, 50, 0), 0);
        assert_eq!(deferred(Mode::Home, 10, 0, 20), 9);
        assert_eq!(deferred(Mode::Home, 1_000, 0, 1_000), 9);
        assert_eq!(deferred(Mode::Home, 0, 1_000, 100), 9);
        assert_eq!(deferred(Mode::Strong, 10, 0, 20), 5);
    }
}
