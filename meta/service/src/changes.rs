//! Proposes commands, applies committed entries to the state, and replies to the proposers.

use super::request::{
    ChangeReply, ClientState, LEVEL_TOO_LOW, PendingChange, ReadReply, STORE_FIRST, TOO_LARGE,
};
use crate::admission::Admission;
use crate::data::maps::Turn;
use crate::exports::{Gate, Requester};
use crate::slots::redirect::{planned_slot_moves, redirect_admitted};
use crate::transaction::TransactionLeader;
use crate::{ChangeInfo, FileServiceConfig, FileStateMachine, Proposal};
use bytes::Bytes;
use futures::channel::oneshot;
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, InodeId, SessionId};
use mooseng_core::namespace::{Answer, Op, RequestFate};
use mooseng_core::plant;
use mooseng_core::telemetry::Stage;
use mooseng_meta_raft::handle::{Denied, Responder};
use mooseng_meta_raft::machine::{AppliedEntry, StateMachine};
use mooseng_meta_state::Usage;
use mooseng_meta_state::apply::apply_in_term;
use mooseng_meta_state::command::{Command, CommandKind, Effect, GroupCommand, Reply, SlotCommand};
use mooseng_meta_state::data::inline_budget::inline_memory;
use std::time::Duration;

impl FileStateMachine {
    /// Acts on the [`Admission`] of a change.
    pub(super) fn on_proposal(&mut self, mut pending: PendingChange, turn: Turn) {
        if let Some(volume) = self.changed_volume(&pending.kind) {
            self.adapt_to_volume(volume, &mut pending);
        }
        match self.admission(&mut pending.kind, &pending.client, turn) {
            Admission::Accept(claimant) => {
                self.starvation.on_accepted(claimant);
                let PendingChange { kind, client, open, reply } = pending;
                let change = ChangeInfo::new(&kind, open, client.slot_moves);
                self.admit(Proposal { kind, client, change, reply, arrived: self.group.now() });
            }
            Admission::Reply(reply) => drop(pending.reply.send(reply)),
            Admission::Overloaded(claimant) => {
                self.starvation.on_refused(claimant, self.group.now());
                drop(pending.reply.send(Err(Denied::Overloaded)));
            }
            Admission::MapsFull(denied) => {
                self.note_full_maps(&pending.kind);
                drop(pending.reply.send(Err(denied)));
            }
            Admission::Hold(volume) => self.hold_change(volume, pending),
            Admission::Queue { file, is_at_limit } => self.wait_for_deletion(file, is_at_limit, pending),
        }
    }

    /// Queues an internal command, whose reply is discarded.
    pub(super) fn propose_own(&mut self, kind: CommandKind) {
        let (reply, _) = oneshot::channel();
        let (client, change) = (ClientState::default(), ChangeInfo::new(&kind, None, 0));
        self.proposals.push(Proposal { kind, client, change, reply, arrived: self.group.now() });
    }

    /// Looks up the outcome of a request of an expired session.
    pub(super) fn find_answer(
        &self,
        session: SessionId,
        sequence: u64,
        requester: Option<&Requester>,
    ) -> Result<RequestFate, Denied> {
        if !self.group.leads() {
            return Err(self.group.not_leader());
        }
        if requester.is_some_and(|requester| Gate::new(&self.group.state, requester).is_none()) {
            return Ok(RequestFate::Unknown);
        }
        if !self.group.is_ready_leader() || self.group.state.sessions.records().get(&session).is_some() {
            return Err(Denied::Unavailable("this replica has not applied the end of the session".into()));
        }
        Ok(match self.expired.fate(session, sequence, requester.map(|requester| requester.id)) {
            RequestFate::Applied { index, .. } if !self.is_final_reply(sequence, index) => {
                RequestFate::Unknown
            }
            fate => fate,
        })
    }

    /// Proposes all queued proposals as one batch.
    pub(super) fn flush_proposals(&mut self) {
        if self.proposals.is_empty() {
            return;
        }
        if !self.group.leads() {
            return self.refuse_proposals(&self.group.not_leader());
        }
        self.yield_to_backup();
        if self.is_paused() {
            return;
        }
        self.drive(TransactionLeader::propose_removals);
        let mut entries = Vec::with_capacity(self.proposals.len());
        let mut disabling = Vec::new();
        for Proposal { mut kind, client, change, reply, .. } in self.take_proposals() {
            if let Some(redirect) = redirect_admitted(&self.group.state, &kind, change.slot_moves) {
                self.redirect_proposal(reply, change, redirect);
                continue;
            }
            let sessions_disabled = match &kind {
                CommandKind::SetCaching { sessions, caches: false } => sessions.clone(),
                _ => Vec::new(),
            };
            let refusal = self.unsupported_refusal(&kind).or_else(|| self.plan_refusal(&kind, &client));
            if let Some(denied) = refusal.or_else(|| self.seal(&mut kind).err()) {
                self.reply((reply, change), Err(denied));
                continue;
            }
            let data = self.stamp(kind);
            if data.len() > self.group.config().group.entry_bytes_max() {
                self.leasing.table.cancel_disable(&sessions_disabled);
                // The commit may fit without its inline data.
                self.reply((reply, change), Err(if change.inline > 0 { STORE_FIRST } else { TOO_LARGE }));
                continue;
            }
            client.trace.enter(Stage::Commit, &self.group.env);
            disabling.extend(sessions_disabled);
            entries.push((data, (reply, change)));
        }
        if !entries.is_empty()
            && let Err((denied, proposers)) = self.group.propose(entries)
        {
            self.leasing.table.cancel_disable(&disabling);
            proposers.into_iter().for_each(|proposer| self.reply(proposer, Err(denied.clone())));
        }
    }

    /// Answers a change whose slot has moved while it waited.
    fn redirect_proposal(&mut self, sender: Responder<ChangeReply>, change: ChangeInfo, reply: Reply) {
        if change.ticket != 0 {
            return self.on_proposal_ended(change, Ok(reply));
        }
        self.leasing.table.finish(change.number);
        let _ = sender.send(Ok(ChangeReply::cached(reply, 0)));
    }

    /// Refuses a command that needs a level above the committed one.
    fn unsupported_refusal(&self, kind: &CommandKind) -> Option<Denied> {
        if plant!("too-new-command-proposed", kind.level() <= self.group.state.level(), true) {
            return None;
        }
        if !self.group.is_ready_leader() {
            return Some(Denied::Unavailable("the new leader has not applied its log yet".into()));
        }
        // The command may have records of a group that has risen before this one.
        if self.group.state.layout.group() != GroupId::ROOT {
            return Some(Denied::Unavailable(
                "the group has not reached the cluster's format level yet".into(),
            ));
        }
        Some(LEVEL_TOO_LOW)
    }

    /// Refuses a command from an outdated plan. Another leader may have deleted a rebuilt part as a stray.
    fn plan_refusal(&self, kind: &CommandKind, client: &ClientState) -> Option<Denied> {
        let term = client.planned_in?;
        let is_current = self.group.replica().term() == term
            && planned_slot_moves(&self.group.state, kind) == client.slot_moves;
        (!is_current)
            .then(|| Denied::Unavailable("the leader has changed since the command was planned".into()))
    }

    pub(super) fn refuse_proposals(&mut self, denied: &Denied) {
        for proposal in self.held_back.drain(..).chain(self.proposals.drain(..)) {
            let _ = proposal.reply.send(Err(denied.clone()));
        }
    }

    /// Timestamps a command and encodes it for the log.
    pub(super) fn stamp(&mut self, kind: CommandKind) -> Bytes {
        self.witness_log();
        let time = self.group.env.clock().wall();
        let stamp = self.clock.tick(time);
        let FileServiceConfig { region, deleted_max, .. } = self.config;
        let micros = self.group.now().as_nanos() / 1_000;
        let elapsed = Duration::from_micros(
            micros.saturating_sub(self.stamped_micros.replace(micros).unwrap_or(micros)),
        );
        Command { time, elapsed, stamp, region, deleted_max, kind }.encode()
    }

    /// Advances the clock past the timestamps of earlier leaders, once per term. This cannot wait for
    /// `elected`: a request may arrive in the same batch of inputs as the deciding vote.
    pub(super) fn witness_log(&mut self) {
        let replica = self.group.replica();
        if std::mem::replace(&mut self.clock_term, replica.term()) == replica.term() {
            return;
        }
        self.stamped_micros = None;
        self.clock.witness(self.group.state.stamp());
        let last = replica.last_command().filter(|_| plant!("unapplied-timestamps-ignored", true, false));
        // If the entry cannot be decoded, applying it halts this server.
        if let Some(Ok(command)) = last.map(Command::decode) {
            self.clock.witness(command.stamp);
        }
    }

    pub(super) fn apply_command(
        &mut self,
        index: u64,
        term: u64,
        data: Bytes,
    ) -> Result<AppliedEntry<(Reply, Duration)>, String> {
        let (levels, level) = (self.group.config().levels, Command::level_of(&data));
        if level > levels.newest {
            levels.check("the log", level)?;
        }
        let command = Command::decode(data).map_err(|error| error.to_string())?;
        if let CommandKind::ExpireSessions { sessions }
        | CommandKind::Groups(GroupCommand::EndSessions { sessions, .. }) = &command.kind
        {
            sessions.iter().for_each(|session| self.expired.remember(&self.group.state, *session));
        }
        self.follow_delegations(&command.kind);
        let (before, extents_before) = (self.group.state.data.usage(), self.group.state.data.extents_count());
        let key_changes = self.group.state.keys.key_changes();
        let classes_hash = self.group.state.classes.records_hash();
        let applied = apply_in_term(&mut self.group.state, (index, term), &command);
        if self.group.state.keys.key_changes() != key_changes
            || self.group.state.classes.records_hash() != classes_hash
        {
            self.known_groups.observe(&self.group.state);
        }
        self.free_discarded();
        self.spare_linked(&command.kind);
        if let CommandKind::Hosts(_) = &command.kind {
            self.revoked.extend(self.group.state.hosts.revoked().cloned());
        }
        self.share_layout(&command.kind, &applied.reply);
        self.follow_snapshots(&command.kind, &applied.reply);
        if let Some(hook) = &self.on_apply {
            hook(index, &command, &applied, &self.group.state, extents_before);
        }
        let (request, pause) = match (&command.kind, &applied.reply) {
            // A retry's reply has the index of the first attempt.
            (
                CommandKind::Mutate { session, sequence, op, caller, .. },
                Reply::Outcome { outcome, index: first },
            ) if *first == index => {
                let pause = if outcome.is_ok() {
                    self.charge(*session, caller.uid, op, before)
                } else {
                    Duration::ZERO
                };
                (Some((*session, *sequence)), pause)
            }
            _ => (None, Duration::ZERO),
        };
        self.effects(&applied.effects, index, term);
        self.follow_slots(&command.kind, &applied.reply);
        self.follow_volumes(&command.kind, index);
        let has_learned =
            matches!(command.kind, CommandKind::Groups(GroupCommand::Slots(SlotCommand::Learn(_))));
        if has_learned && self.group.is_ready_leader() {
            // A split moves more slots than one entry can name.
            self.learn_owners();
        }
        if let Reply::NeedsAllowance(shortage) = &applied.reply
            && self.group.is_ready_leader()
        {
            self.known_groups.add_shortage(self.group.state.layout.group(), shortage.clone());
        }
        if matches!(applied.reply, Reply::Again) {
            self.transactions.again = Some(command.kind);
        } else {
            self.wake_lock_waiters(&command.kind, &applied.reply, &applied.effects);
            self.continue_deletion(command.kind);
        }
        Ok(AppliedEntry { output: (applied.reply, pause), request, stamp: Some(command.stamp) })
    }

    /// Shows the server at once what an entry has changed about groups and slots.
    fn share_layout(&self, kind: &CommandKind, reply: &Reply) {
        let CommandKind::Groups(command) = kind else { return };
        let state = &self.group.state;
        match (command, reply) {
            (GroupCommand::Slots(SlotCommand::Learn(lines)), _) => {
                self.known_groups.slots.lock().observe_lines(state, lines.keys().copied())
            }
            (_, Reply::SlotsMoved(departure)) => {
                self.known_groups.slots.lock().observe_lines(state, departure.epochs.keys().copied())
            }
            (GroupCommand::Layout(_) | GroupCommand::Slots(_) | GroupCommand::RegisterSession { .. }, _) => {}
            _ => return,
        }
        self.known_groups.observe(state);
    }

    /// Lets clients open an unnamed file again whose link has overtaken its collection.
    fn spare_linked(&mut self, kind: &CommandKind) {
        let may_link = match kind {
            CommandKind::Mutate { op: Op::Link { inode, .. }, .. } => self.opens.is_collecting(*inode),
            CommandKind::Groups(GroupCommand::Resolve(resolution)) => resolution
                .commit
                .iter()
                .flat_map(|commit| commit.linked())
                .any(|inode| self.opens.is_collecting(inode)),
            _ => false,
        };
        if may_link {
            self.opens.forget_collected(|inode| self.group.state.namespace.is_orphan(inode));
        }
    }

    /// Counts the data of an op that has just been applied. Returns for how long back pressure delays its client.
    fn charge(&mut self, session: SessionId, uid: u32, op: &Op, before: Usage) -> Duration {
        if !matches!(op, Op::Commit { .. } | Op::Compact { .. }) {
            return Duration::ZERO;
        }
        let (state, now) = (&self.group.state, self.group.now());
        let user = (state.export_of(session), uid);
        self.inline_use.add(user, inline_memory(op), now);
        let servers = state.disks.chunk_servers().len();
        self.back_pressure.pause(user, op, (before, state.data.usage()), servers, now)
    }

    fn effects(&mut self, effects: &[Effect], index: u64, term: u64) {
        let here = self.group.replica().leads() == Some(term);
        for effect in effects {
            let now = self.group.now();
            match effect {
                Effect::SessionOpened(session) => {
                    self.contacts.heard(*session, now);
                    self.opens.began(*session, here);
                    if self.group.state.sessions.caches(*session) {
                        self.on_caching_enabled(*session, here, index);
                    }
                }
                Effect::CachingEnabled(session) => self.on_caching_enabled(*session, here, index),
                Effect::CachingDisabled(session) => self.leasing.table.ended(*session),
                Effect::SessionEnded(session) => {
                    let (group, replica, session) =
                        (self.group.replica().group(), self.group.replica().id(), *session);
                    self.group.env.note(Event::SessionEnded { group, replica, index, session });
                    self.contacts.ended(session);
                    self.clients.remove(&session);
                    self.opens.ended(session);
                    self.end_leases(session);
                    for reply in self.lock_waits.ended(session) {
                        let _ = reply.send(Ok(ReadReply::UnknownSession));
                    }
                }
            }
        }
    }

    /// Completes the reply to a change that was applied at `index`.
    pub(super) fn finish_change(
        &mut self,
        change: ChangeInfo,
        reply: Reply,
        index: u64,
        pause: Duration,
    ) -> Result<ChangeReply, Denied> {
        let held = self.open_created(change, &reply, index);
        let mut granted = self.grant_for_change(change, &reply, index);
        // No other session can have opened a file that was just created.
        granted.delegated = held && created(&reply).is_some_and(|created| granted.inodes.contains(&created));
        let slot_moves =
            created(&reply).map_or(0, |inode| self.group.state.layout.ownership(inode.slot()).moves());
        self.renew_session(ChangeReply { reply, index, granted, held, slot_moves, pause })
    }

    /// Renews the session that a retried `OpenSession` returns. If that session is expiring, the client must
    /// retry again.
    fn renew_session(&mut self, done: ChangeReply) -> Result<ChangeReply, Denied> {
        if let Reply::Session { session } = done.reply {
            if self.contacts.is_ending(session) {
                return Err(Denied::Unavailable("the session is about to expire".into()));
            }
            let now = self.group.now();
            self.contacts.heard(session, now);
        }
        Ok(done)
    }

    /// Opens the inode that this entry created, if the client requested that. A retry opens nothing, because
    /// the leader cannot know whether the inode should still be open.
    fn open_created(&mut self, change: ChangeInfo, reply: &Reply, at: u64) -> bool {
        let (Some(update), Some(inode)) = (change.open, created(reply)) else { return false };
        let fresh = matches!(reply, Reply::Outcome { index, .. } if *index == at);
        fresh && self.opens.open(update, inode, true).is_ok()
    }
}

fn created(reply: &Reply) -> Option<InodeId> {
    match reply {
        Reply::Outcome { outcome: Ok(Answer::Attr(attr)), .. } => Some(attr.inode),
        _ => None,
    }
}
