//! The leader's periodic work: it expires sessions, disables idle caching and collects orphans.

use crate::FileStateMachine;
use crate::sessions::awaited::{ATTACH_GRACE, AwaitedList};
use crate::slots::handover::Handover;
use crate::volumes::awaits_collection;
use mooseng_core::capability::PrincipalId;
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, SessionId};
use mooseng_core::identity::Principal;
use mooseng_core::{limit, plant, probe};
use mooseng_meta_raft::machine::StateMachine;
use mooseng_meta_state::command::{CommandKind, GroupCommand, SlotCommand};
use std::cell::Cell;
use std::collections::BTreeSet;

/// Max session or inode ids in one command.
const COMMAND_IDS_MAX: usize = 1_024;
/// Upper bound on the encoded size of one id.
const ID_BYTES_MAX: usize = 16;
/// One command expires no further sessions once their cached replies and slices reach this count.
const SESSION_RECORDS_MAX: usize = 4_096;
/// Housekeeping rounds after which orphans that still exist are proposed for collection again.
const REPROPOSE_ROUNDS: u64 = 32;

impl FileStateMachine {
    /// Max ids that fit in one command.
    pub(super) fn ids_per_command(&self) -> usize {
        (self.group.config().group.entry_bytes_max() / ID_BYTES_MAX).clamp(1, limit!(COMMAND_IDS_MAX, 4))
    }

    pub(super) fn expire_sessions(&mut self) {
        if self.is_full() {
            return;
        }
        let now = self.group.now();
        let records = Cell::new(0);
        let is_root = self.group.state.layout.group() == GroupId::ROOT;
        if !is_root {
            self.contacts.renew_unless_evicted(now);
        }
        let sessions = self.contacts.expire(now, self.ids_per_command(), |session| {
            // Skip sessions that may still serve from their cache. Also bound the records that one entry
            // deletes.
            if self.leasing.table.is_alive(session, now) || records.get() >= limit!(SESSION_RECORDS_MAX, 1) {
                return true;
            }
            records.set(records.get() + self.group.state.records_of(session));
            false
        });
        if !sessions.is_empty() {
            probe!("sessions expire");
            self.propose_own(match is_root {
                true => CommandKind::ExpireSessions { sessions },
                false => {
                    CommandKind::Groups(GroupCommand::EndSessions { sessions, map_index: self.map_index })
                }
            });
        }
    }

    pub(super) fn disable_idle_caching(&mut self) {
        if self.is_full() {
            return;
        }
        let sessions = self.leasing.begin_disable(self.group.now(), self.ids_per_command());
        if !sessions.is_empty() {
            probe!("caching disabled for idle sessions");
            self.propose_own(CommandKind::SetCaching { sessions, caches: false });
        }
    }

    /// Could a tick of this leader do anything?
    pub(super) fn has_timed_work(&self) -> bool {
        let state = &self.group.state;
        let waiting = self.queued() + self.leasing.polls() + self.lock_waits.len();
        waiting + self.reads.queries() + self.reads.keep_alives + self.transactions.questions.count() > 0
            || !self.leasing.table.is_idle()
            || self.delegates()
            || self.contacts.has_evictions()
            || self.handover.is_some()
            || !self.barriers.is_idle()
            || state.has_cuts()
            || state.undo.has_dropped_records()
            || state.data.has_returns()
            || state.namespace.orphans_from(None).next().is_some_and(|orphan| orphan.volume().is_none())
            || self.volumes.has_timed_work(state)
            || !self.known_groups.slots.lock().news_for(state, 1).is_empty()
    }

    /// Compaction workers open no files. They poll only some groups, so a wait for their reports would keep orphans for long.
    pub(super) fn attach_workers(&mut self) {
        if plant!("leader-waits-for-workers", false, true) {
            return;
        }
        let state = &self.group.state;
        for process in BTreeSet::from_iter(state.disks.all().map(|(_, disk)| disk.process)) {
            for session in state.sessions.of_principal(PrincipalId::of(&Principal::chunk(process))) {
                self.opens.began(session, true);
            }
        }
    }

    /// A session may have come with a slot, or have stopped polling. The other groups send its client here.
    pub(super) fn report_awaited_sessions(&self) {
        if self.group.state.layout.is_closed() {
            // Clients no longer answer a closed group, and have no open file in it.
            return self.known_groups.reports.lock().set_awaited(self.group.state.layout.group(), Vec::new());
        }
        if self.group.state.layout.group() != GroupId::ROOT {
            let sessions = self.opens.unattached().take(COMMAND_IDS_MAX).map(|session| session.0);
            self.known_groups.reports.lock().set_awaited(self.group.state.layout.group(), sessions.collect());
        }
    }

    /// Evicts the sessions that do not report their open files to the leader of some group.
    pub(super) fn evict_unattached(&mut self) {
        if self.group.state.layout.group() != GroupId::ROOT || plant!("unattached-session-stays", false, true)
        {
            return;
        }
        let wait_max = self.contacts.lifetime().saturating_add(ATTACH_GRACE);
        for list in self.awaited_lists() {
            let group = list.group;
            for session in self.awaited.update(list, wait_max, self.group.now()) {
                if !self.contacts.is_evicted(session) && matches!(self.evict(session), Ok(true)) {
                    let line =
                        format!("session {} has not reported its open files to group {}", session.0, group.0);
                    self.group.env.note(Event::Note(line));
                }
            }
        }
    }

    /// The root group's own list, and those that other groups have just reported.
    fn awaited_lists(&self) -> Vec<AwaitedList> {
        let round = self.known_groups.slots.lock().moves.wrapping_add(self.opens.term());
        let mut lists =
            vec![AwaitedList { group: GroupId::ROOT, round, sessions: self.opens.unattached().collect() }];
        let mut reports = self.known_groups.reports.lock();
        for group in std::mem::take(&mut reports.fresh) {
            let round = round.wrapping_add(reports.survey(group).map_or(0, |survey| survey.term));
            let sessions = reports.awaited(group).into_iter().map(SessionId).collect();
            lists.push(AwaitedList { group, round, sessions });
        }
        lists
    }

    /// Logs the moves between other groups that this server knows of.
    pub(super) fn learn_owners(&mut self) {
        // A line is no longer than two ids.
        let lines =
            self.known_groups.slots.lock().news_for(&self.group.state, self.ids_per_command().div_ceil(2));
        if lines.is_empty() {
            return;
        }
        let kind = SlotCommand::Learn(lines).into();
        if !self.is_full_for(&kind) {
            self.propose_own(kind);
        }
    }

    pub(super) fn collect_orphans(&mut self) {
        if self.is_full() {
            return;
        }
        let now = self.group.now();
        let ids_max = self.ids_per_command();
        let (state, leases) = (&self.group.state, &mut self.leasing.table);
        self.opens.forget_collected(|inode| awaits_collection(state, inode));
        let from = plant!("orphan-kept-for-ever", None, state.namespace.orphans_from(None).next());
        let orphans = state.namespace.orphans_from(from);
        // The slots of volumes come last.
        let orphans = orphans.take_while(|orphan| orphan.volume().is_none());
        let orphans = orphans.chain(self.volumes.unpinned_orphans(state, ids_max));
        let orphans = orphans.filter(|orphan| !Handover::covers(self.handover.as_ref(), *orphan));
        // The writer of a temporary file keeps its delegation. A reader may only have deferred its close.
        let orphans = orphans.filter(|orphan| !self.opens.has_writer(*orphan));
        // Clients may serve an orphan from their cache until its leases are recalled.
        let orphans = orphans.filter(|orphan| leases.is_idle() || leases.is_free(*orphan, now));
        let orphans = Vec::from_iter(orphans.filter(|orphan| self.opens.may_collect(*orphan)).take(ids_max));
        let mut free = self.opens.begin_collect(orphans.into_iter(), ids_max);
        if free.is_empty()
            && self.group.ticks().is_multiple_of(self.group.config().housekeeping_ticks * REPROPOSE_ROUNDS)
        {
            // The proposal may have been refused. Applying it twice is harmless.
            free.extend(self.opens.collecting().take(ids_max));
        }
        if !free.is_empty() {
            self.propose_own(CommandKind::Collect { orphans: free });
        }
    }
}
