//! What a leader keeps in memory for the volumes of its group. It knows no merge rule, and no other region's address.
//!
//! An applied entry only marks its volume. The calls that wait for the volume are reviewed once per batch of entries.

mod cache;
mod calls;
mod changes;
mod commands;
mod open_orphans;
mod orphans;
mod overdraft;
mod reads;
mod safety;
mod voter_space;

pub use cache::LostRange;
pub use calls::{Shown, VolumeCall};

pub(crate) use commands::{new_extents_max, new_inline_memory};
pub(crate) use voter_space::payload_bytes;

use crate::FileStateMachine;
use crate::request::{PendingChange, PendingRead};
use crate::transaction::RequestId;
use cache::{Demands, Eviction};
use changes::DroppedInodes;
use mooseng_core::id::{InodeId, VolumeId};
use mooseng_core::time::Instant;
use mooseng_meta_raft::handle::{Denied, Responder};
use mooseng_meta_state::command::{CommandKind, GroupCommand};
use mooseng_meta_state::volumes::{Availability, VolumeStep, changed_inodes};
use mooseng_meta_state::{SlotSet, State};
use mooseng_net::rpc::Code;
use mooseng_volume::{Mode, Phase, VolumeCommand, VolumeReply};
use orphans::OrphanSweep;
use safety::Safety;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use voter_space::VoterSpace;

/// How long a call is held. Its client gives up an attempt after 300 ms.
const HOLD_MAX: Duration = Duration::from_millis(150);
/// The pause after a `Continue`. With a fast journal, the server's thread would otherwise never read its sockets.
const CONTINUE_PAUSE: Duration = Duration::from_millis(1);
/// A `Continue` that is not applied in this time may have been refused.
const CONTINUE_TIMEOUT: Duration = Duration::from_secs(1);
/// Max held calls of each kind, for each volume.
const HELD_MAX: usize = 1_024;
/// An earlier attempt of a change may have reached the home.
const OUTRUN: Denied =
    Denied::Refused(Code::AnswerGone, "the resync of the volume keeps starting again; see `mooseng status`");

/// Empty unless this replica is a ready leader.
#[derive(Default)]
pub(crate) struct LedVolumes {
    led: BTreeMap<VolumeId, LedVolume>,
    /// The table has been filled in this term.
    is_loaded: bool,
    /// The volumes whose waiting calls need a review.
    pub(crate) changed: BTreeSet<VolumeId>,
    /// The volumes that pause after a `Continue`, by the end of the pause.
    paused: BTreeSet<(Instant, VolumeId)>,
    /// The volumes in which a session has lost locks. Each poll searches them.
    pub(crate) with_lock_epochs: BTreeSet<VolumeId>,
}

/// Held calls count toward no limit of the group. Otherwise they could keep out the merge that they wait for.
#[derive(Default)]
struct LedVolume {
    /// Only in mode `strong`.
    safety: Option<Safety>,
    /// It has no `safety` for now.
    is_resyncing_strong: bool,
    /// The replies that wait until the change with this number is safe.
    unsafe_replies: Vec<(u64, Responder<()>)>,
    /// Calls fail instead of waiting for the resync.
    is_outrun: bool,
    /// The gateways that wait for work with another token.
    watchers: Vec<(u64, Responder<VolumeReply>)>,
    changes: Vec<Held<PendingChange>>,
    reads: Vec<Held<PendingRead>>,
    dropped: BTreeMap<RequestId, DroppedInodes>,
    /// The first request of the outbox, if it has its reply.
    unclaimed: Option<Held<RequestId>>,
    demands: Demands,
    orphans: OrphanSweep,
    /// The bytes of the open orphans below each quota, as of the last housekeeping.
    open_orphan_bytes: BTreeMap<InodeId, u64>,
    /// Until then, merges may exceed the metadata budget.
    overdraws_until: Instant,
    /// Until then, they may exceed the limit on file maps, and use the reserve of the disks.
    frees_until: Instant,
    /// What this member reports as free.
    free_bytes: Option<u64>,
    voter_space: VoterSpace,
    /// Only for a cache.
    eviction: Option<Eviction>,
    makes_changes: bool,
    /// When the last `Continue` was proposed.
    continued_at: Instant,
    /// No `Continue` is proposed before this time, so that other calls wait for at most one.
    continue_at: Instant,
}

struct Held<T> {
    call: T,
    until: Instant,
}

impl LedVolume {
    fn refuse(self, denied: &Denied) {
        self.unsafe_replies.into_iter().for_each(|(_, reply)| drop(reply.send(Err(denied.clone()))));
        self.watchers.into_iter().for_each(|(_, reply)| drop(reply.send(Err(denied.clone()))));
        self.changes.into_iter().for_each(|held| drop(held.call.reply.send(Err(denied.clone()))));
        self.reads.into_iter().for_each(|held| drop(held.call.reply.send(Err(denied.clone()))));
    }
}

impl LedVolumes {
    pub(crate) fn refuse(&mut self, denied: &Denied) {
        std::mem::take(self).led.into_values().for_each(|led| led.refuse(denied));
    }

    pub(crate) fn alarm(&self) -> Option<Instant> {
        self.paused.first().map(|(end, _)| *end)
    }

    /// Watchers do not count: the server ends their waits.
    pub(crate) fn has_timed_work(&self, state: &State) -> bool {
        self.led.iter().any(|(volume, led)| {
            led.changes.len() + led.reads.len() + led.dropped.len() > 0
                || !led.demands.is_empty()
                || !led.orphans.is_idle(state, *volume)
                || led.eviction.as_ref().is_some_and(|eviction| eviction.excess(state, *volume) > 0)
                || state.volume_has_work(*volume)
                || state.has_outbox(volume.slot())
        })
    }

    /// The next orphans that no volume pins. The volumes with such work share `count_max`.
    pub(crate) fn unpinned_orphans(&mut self, state: &State, count_max: usize) -> Vec<InodeId> {
        let busy = self.led.iter().filter(|(volume, led)| !led.orphans.is_idle(state, **volume)).count();
        let share = count_max.div_ceil(busy.max(1));
        self.led.iter_mut().flat_map(|(volume, led)| led.orphans.next(state, *volume, share)).collect()
    }

    /// The replies to changes stay in this group, so their volume may leave only when all of them are final.
    pub(crate) fn may_release(&self, state: &State, slots: &SlotSet) -> bool {
        slots.iter().filter_map(|slot| slot.volume()).all(|volume| {
            let is_final = self.led.get(&volume).is_none_or(|led| match &led.safety {
                Some(safety) => safety.is_all_safe(),
                None => !led.is_resyncing_strong || !state.sessions.has_shown(volume),
            });
            is_final && !state.has_outbox(volume.slot())
        })
    }
}

/// May a `Collect` that was proposed for this inode still delete it?
pub(crate) fn awaits_collection(state: &State, inode: InodeId) -> bool {
    let waits = |volume| state.availability(volume) == Availability::Waits;
    state.namespace.is_orphan(inode) && (!state.is_pinned(inode) || inode.volume().is_some_and(waits))
}

impl FileStateMachine {
    /// Returns whether this replica is a ready leader, and so has a table of its volumes.
    fn load_volumes(&mut self) -> bool {
        let is_ready = self.group.is_ready_leader();
        if is_ready && !std::mem::replace(&mut self.volumes.is_loaded, true) {
            self.refresh_volumes();
        }
        is_ready
    }

    fn refresh_volumes(&mut self) {
        let known = self.volumes.led.keys().copied();
        for volume in BTreeSet::from_iter(known.chain(self.group.state.volumes.ids())) {
            self.refresh_volume(volume);
        }
    }

    /// Follows the member's phase, role and limits.
    fn refresh_volume(&mut self, volume: VolumeId) {
        let state = &self.group.state;
        let now = self.group.now();
        if state.has_lock_epochs(volume) {
            self.volumes.with_lock_epochs.insert(volume);
        } else {
            self.volumes.with_lock_epochs.remove(&volume);
        }
        let Some(member) = state.volume_member(volume) else {
            if let Some(led) = self.volumes.led.remove(&volume) {
                led.refuse(&Denied::Overloaded);
            }
            return;
        };
        self.volumes.changed.insert(volume);
        let led = self.volumes.led.entry(volume).or_default();
        led.is_resyncing_strong = member.mode == Mode::Strong && member.phase.is_resync();
        led.is_outrun = member.is_outrun(state.time());
        let has_history = matches!(member.phase, Phase::Active | Phase::Leaving | Phase::Stopped { .. });
        if member.mode == Mode::Strong && has_history {
            let safety = led.safety.get_or_insert_with(|| Safety::new(member.position.number, now));
            let (mut peers, lags) =
                state.volume_status(volume).map(|status| (status.members, status.lags)).unwrap_or_default();
            led.voter_space.set_lags(&lags, now);
            peers.remove(&member.id);
            safety.set_peers(peers);
        } else if led.safety.take().is_some() {
            // After a resync, the same numbers name other changes.
            led.unsafe_replies.drain(..).for_each(|(_, reply)| drop(reply.send(Err(Denied::Overloaded))));
        }
        match member.limits.cache_bytes_max {
            Some(bytes_max) => led.eviction.get_or_insert_default().bytes_max = bytes_max,
            None => led.eviction = None,
        }
        let made_changes = std::mem::replace(&mut led.makes_changes, member.makes_changes());
        if made_changes && !led.makes_changes {
            self.leasing.table.recall_slots(&SlotSet::from([volume.slot()]), now);
        }
    }

    /// Updates the tables after the command at `index` was applied.
    pub(crate) fn follow_volumes(&mut self, kind: &CommandKind, index: u64) {
        if !self.volumes.is_loaded || (self.volumes.led.is_empty() && !self.group.state.volumes.has_any()) {
            return;
        }
        for (volume, change) in self.group.state.last_changes() {
            self.volumes.changed.insert(*volume);
            if let Some(LedVolume { safety: Some(safety), voter_space, .. }) =
                self.volumes.led.get_mut(volume)
            {
                change.writes().for_each(|write| voter_space.add(write.payload_bytes()));
                safety.add(index, change.id.number, changed_inodes(change));
            }
        }
        match kind {
            CommandKind::Volume(step) => self.follow_step(step),
            CommandKind::Mutate { op, plan, .. } => {
                self.volumes.changed.extend(op.slot().volume());
                if plan.as_ref().is_some_and(|plan| !plan.recalled.is_empty()) {
                    self.follow_replay();
                }
            }
            CommandKind::Groups(GroupCommand::Slots(_)) => self.refresh_volumes(),
            // These may put calls into an outbox.
            CommandKind::Collect { .. }
            | CommandKind::CloseSession { .. }
            | CommandKind::ExpireSessions { .. }
            | CommandKind::Groups(GroupCommand::EndSessions { .. }) => {
                self.volumes.changed.extend(self.volumes.led.keys());
            }
            _ => {}
        }
    }

    fn follow_step(&mut self, step: &VolumeStep) {
        self.refresh_volume(step.volume);
        self.follow_replay();

        if matches!(step.command, VolumeCommand::Fill { .. })
            && let Some(led) = self.volumes.led.get_mut(&step.volume)
        {
            led.demands.filled_at = self.group.now();
        }
        if step.command == VolumeCommand::Continue
            && let Some(led) = self.volumes.led.get_mut(&step.volume)
        {
            let now = self.group.now();
            let mut pause = CONTINUE_PAUSE;
            if self.group.state.is_merging(step.volume) {
                // A large union takes at most half of the time, so a call of several round trips fits between its steps.
                pause += now.since(led.continued_at).min(CONTINUE_TIMEOUT);
            }
            led.continue_at = now + pause;
            self.volumes.paused.insert((led.continue_at, step.volume));
        }
    }

    pub(crate) fn wake_volumes(&mut self) {
        while self.volumes.alarm().is_some_and(|alarm| alarm <= self.group.now())
            && let Some((_, volume)) = self.volumes.paused.pop_first()
        {
            self.continue_volume(volume);
        }
    }

    /// Merge rules may have put other inodes behind names, and brought orphans back.
    fn follow_replay(&mut self) {
        let state = &self.group.state;
        self.leasing.table.resolve_names_again(state);
        self.opens.forget_collected(|inode| awaits_collection(state, inode));
    }

    /// Goes on with the calls whose volumes have changed.
    pub(crate) fn resume_volumes(&mut self) {
        if (self.volumes.is_loaded && self.volumes.changed.is_empty()) || !self.load_volumes() {
            return;
        }
        for volume in std::mem::take(&mut self.volumes.changed) {
            self.advance_safety(volume);
            self.answer_watchers(volume);
            self.resume_held_changes(volume);
            self.resume_held_reads(volume);
            if self.group.state.availability(volume) == Availability::Waits {
                self.continue_volume(volume);
            }
        }
    }

    /// Ends the waits that have lasted too long. Their clients repeat the calls.
    pub(crate) fn tick_volumes(&mut self) {
        for (volume, led) in &mut self.volumes.led {
            let now = self.group.now();
            for held in led.reads.extract_if(.., |held| now >= held.until) {
                let _ = held.call.reply.send(Err(Denied::Overloaded));
            }
            led.time_out_changes(&self.group.state, *volume, now);
            led.demands.expire(now);
        }
    }

    /// Deletes history, and keeps caches within their size.
    pub(crate) fn maintain_volumes(&mut self) {
        for volume in Vec::from_iter(self.volumes.led.keys().copied()) {
            self.continue_volume(volume);
            self.evict_files(volume);
            self.claim_overdue_reply(volume);
        }
    }
}
