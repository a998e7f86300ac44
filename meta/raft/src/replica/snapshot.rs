//! The Raft side of taking, offering, fetching and installing snapshots. Their storage is handled elsewhere.
//!
//! A leader's snapshot is passed to raft-rs only once it is durable locally. Installing it then takes one
//! record: the checkpoint that replaces the log with the snapshot. A crash before that record leaves an
//! unreferenced file; after it, recovery finds both.

use super::{Members, Offer, Output, RejectReason, Replica, ReplicaId, SnapshotFetch, Stepped};
use crate::records::{self, GroupCheckpoint};
use bytes::Bytes;
use mooseng_core::time::Instant;
use mooseng_core::{limit, plant, probe};
use raft::eraftpb::{ConfState, HardState, Message};

/// While a replica fetches a snapshot, up to `RETAIN_FACTOR * (trailing + RETAIN_EXTRA)` entries are
/// retained.
const RETAIN_FACTOR: u64 = 4;
const RETAIN_EXTRA: u64 = 64;

impl Replica {
    /// Whether the offered snapshot covers entries that the log is missing.
    pub(super) fn needs_snapshot(&self, message: &Message) -> bool {
        let metadata = message.get_snapshot().get_metadata();
        let log = &self.node.raft.raft_log;
        let held = log.match_term(metadata.index, metadata.term);
        metadata.index > log.committed && !held && message.term >= self.node.raft.term
    }

    /// Accepts only a snapshot that the log covers, which raft-rs just acknowledges. It would install any
    /// other.
    pub(super) fn admit_known_snapshot(&self, message: &Message) -> Result<(), RejectReason> {
        let metadata = message.get_snapshot().get_metadata();
        let log = &self.node.raft.raft_log;
        let known = metadata.index < log.committed || log.match_term(metadata.index, metadata.term);
        if known { Ok(()) } else { Err("snapshot conflicts with the committed log") }
    }

    pub(super) fn begin_fetch(&mut self, message: Message) -> Result<Stepped, RejectReason> {
        let metadata = message.get_snapshot().get_metadata();
        let index = metadata.index;
        if self.take_incoming(index).is_some() {
            self.incoming = Some(message);
            return Err("snapshot is already being fetched");
        }
        let manifest = Bytes::copy_from_slice(message.get_snapshot().get_data());
        let fetch = SnapshotFetch { source: ReplicaId(message.from), index, term: metadata.term, manifest };
        self.incoming = Some(message);
        Ok(Stepped::Fetch(fetch))
    }

    /// Reports that the snapshot at `index` is fetched and durable. Returns whether it is still needed; if
    /// so, a later output reports it as installed.
    pub fn snapshot_ready(&mut self, index: u64, members: Members, now: Instant) -> bool {
        let Some(mut message) = self.take_incoming(index) else { return false };
        let raft = &self.node.raft;
        // A snapshot holds only committed entries, so the current leader has them and can receive the reply.
        let follows = raft.state == raft::StateRole::Follower && raft.leader_id != raft::INVALID_ID;
        if message.term < raft.term && follows {
            message.term = raft.term;
            message.from = raft.leader_id;
        }
        let same =
            sorted(message.get_snapshot().get_metadata().get_conf_state()) == sorted(&members.conf_state());
        if !same || !self.needs_snapshot(&message) || self.installing.is_some() {
            return false;
        }
        self.announced = Some(members);
        let _ = self.node.step(message);
        let accepted = self.node.snap().is_some_and(|snapshot| snapshot.get_metadata().index == index);
        if !accepted {
            self.announced = None;
        }
        self.after_step(now);
        accepted
    }

    /// Reports that the snapshot could not be fetched.
    pub fn snapshot_failed(&mut self, index: u64) {
        self.take_incoming(index);
    }

    fn take_incoming(&mut self, index: u64) -> Option<Message> {
        self.incoming.take_if(|message| message.get_snapshot().get_metadata().index == index)
    }

    /// Updates the log and membership after raft-rs has switched to a snapshot.
    pub(super) fn install(
        &mut self,
        ready: u64,
        index: u64,
        term: u64,
        hard_state: &HardState,
        output: &mut Output,
    ) {
        let members = self.announced.take().expect("only an announced snapshot is stepped");
        assert!(index > self.applied, "the snapshot must be ahead of the applied index");
        self.node.mut_store().install(index, term);
        self.node.mut_store().conf_state = members.conf_state();
        if plant!(
            "install-skips-changes-of-learners",
            true,
            self.members.all_voters() != members.all_voters()
        ) {
            self.set_members(members);
        }
        self.applied = index;
        self.installing = Some((ready, index));
        // Entries after the snapshot may be committed already. They follow in records of their own.
        let hard_state = HardState { commit: hard_state.commit.min(index), ..hard_state.clone() };
        let (group, replica, members) = (self.group, self.own, self.members.clone());
        let checkpoint =
            GroupCheckpoint { group, replica, hard_state, index, term, members, installed: true };
        output.records.push(records::encode_checkpoint(&checkpoint));
        output.installed = Some(index);
        output.notices.push(super::Notice::Members);
        probe!("snapshot installed");
    }

    /// The index, term and membership for a snapshot of the applied state. `None` if none can be taken now.
    pub fn snapshot_point(&self) -> Option<(u64, u64, Members)> {
        // A snapshot that is being installed supersedes any other.
        if self.installing.is_some() {
            return None;
        }
        let term = self.node.raft.raft_log.term(self.applied).ok().filter(|term| *term != 0)?;
        let term = plant!("snapshot-labelled-with-current-term", term, self.term());
        Some((self.applied, term, self.members.clone()))
    }

    /// Reports that a local snapshot is durable. Returns the checkpoint record that lets the journal release
    /// earlier records, or `None` if a newer snapshot has superseded it.
    pub fn snapshot_taken(&mut self, offer: Offer, members: &Members) -> Option<Bytes> {
        let superseded = self.installing.is_some() || self.announced.is_some();
        if offer.index <= self.checkpoint.0 || superseded {
            return None;
        }
        let (index, term) = (offer.index, offer.term);
        self.node.mut_store().offer = Some(offer);
        Some(self.checkpoint_record((index, term, members.clone())))
    }

    /// Forgets the records of overwritten entries, if the log ends with the checkpoint. Returns whether there were any.
    ///
    /// Their indexes lie beyond the end of the log, so no snapshot of an idle group ever covers them.
    pub fn forget_overwritten_entries(&mut self) -> bool {
        let has_any = self.last() == self.checkpoint.0 && self.releasable() < self.checkpoint.1;
        if has_any {
            self.spans.clear();
        }
        has_any
    }

    /// Repeats the checkpoint, if the log ends with it and only that record keeps the journal from freeing space.
    pub fn repeat_checkpoint(&self) -> Option<Bytes> {
        let is_idle = self.last() == self.checkpoint.0 && self.announced.is_none();
        let point = self.snapshot_point().filter(|_| is_idle && self.releasable() == self.checkpoint.1)?;
        Some(self.checkpoint_record(point))
    }

    fn checkpoint_record(&self, (index, term, members): (u64, u64, Members)) -> Bytes {
        // Unstable entries are written after this record, so a crash may lose them. Do not mark them
        // committed.
        let mut hard_state = self.node.raft.hard_state();
        let written = self.node.raft.raft_log.unstable.offset - 1;
        hard_state.commit = hard_state.commit.min(written);
        let (group, replica) = (self.group, self.own);
        let checkpoint =
            GroupCheckpoint { group, replica, hard_state, index, term, members, installed: false };
        records::encode_checkpoint(&checkpoint)
    }

    /// Makes an installed or recovered snapshot available to other replicas.
    pub fn offer(&mut self, offer: Offer) {
        self.node.mut_store().offer = Some(offer);
    }

    /// Compacts the log once the record from [`Replica::snapshot_taken`] is durable. Keeps `trailing` entries
    /// before the snapshot for followers that lag slightly.
    pub fn compacted(&mut self, index: u64, position: u64, trailing: u64) {
        if (index, position) <= self.checkpoint {
            return;
        }
        self.checkpoint = (index, position);
        while self.spans.front().is_some_and(|span| {
            plant!("compaction-forgets-span-of-next-entry", span.last <= index, span.last <= index + 1)
        }) {
            self.spans.pop_front();
        }
        let keep = index.saturating_sub(trailing).min(self.held_for_receivers(index, trailing));
        self.node.mut_store().compact(keep);
    }

    /// The compaction limit that retains the entries after a snapshot being fetched. Without them the
    /// snapshot would be useless on arrival.
    fn held_for_receivers(&self, index: u64, trailing: u64) -> u64 {
        let progress = |replica| self.node.raft.prs().get(replica);
        let receivers = self.snapshot_receivers().into_iter();
        let oldest = receivers.filter_map(|replica| Some(progress(replica.0)?.pending_snapshot)).min();
        oldest.map_or(u64::MAX, |oldest| {
            oldest.max(index.saturating_sub(RETAIN_FACTOR * (trailing + limit!(RETAIN_EXTRA, 1))))
        })
    }

    /// The replicas whose logs end before `index`, as far as the leader knows. They are fetching a snapshot
    /// or catching up after one.
    pub fn behind(&self, index: u64) -> Vec<ReplicaId> {
        if self.leader_term.is_none() {
            return Vec::new();
        }
        let matched = |replica: u64| self.node.raft.prs().get(replica).map_or(0, |progress| progress.matched);
        let others = self.members.iter().map(|(replica, _)| replica).filter(|replica| *replica != self.own);
        others.filter(|replica| matched(replica.0) < index).collect()
    }

    /// The journal need not keep this group's records before this position.
    pub fn releasable(&self) -> u64 {
        let first = self.spans.iter().find(|span| span.last > self.checkpoint.0);
        first.map_or(self.checkpoint.1, |span| span.position.min(self.checkpoint.1))
    }

    /// Whether a follower needed a snapshot and none was usable.
    pub fn snapshot_wanted(&self) -> bool {
        self.node.store().take_wanted()
    }

    /// The replicas that have not yet acknowledged an offered snapshot.
    pub fn snapshot_receivers(&self) -> Vec<ReplicaId> {
        let waits = |replica: &ReplicaId| {
            let progress = self.node.raft.prs().get(replica.0);
            progress.is_some_and(|progress| progress.state == raft::ProgressState::Snapshot)
        };
        if self.leader_term.is_none() {
            return Vec::new();
        }
        self.members.iter().map(|(replica, _)| replica).filter(waits).collect()
    }
}

/// A configuration in a form that compares equal whatever the order of its lists.
fn sorted(conf: &ConfState) -> ([Vec<u64>; 4], bool) {
    let mut lists =
        [&conf.voters, &conf.voters_outgoing, &conf.learners, &conf.learners_next].map(Vec::clone);
    lists.iter_mut().for_each(|list| list.sort_unstable());
    (lists, conf.auto_leave)
}
