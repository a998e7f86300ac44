//! Proposes commands, applies committed entries to the state, and replies to the proposers.

use super::{ChangeInfo, Driver, DriverConfig, Proposal, Waiter};
use crate::apply::apply;
use crate::command::{Command, CommandKind, Effect, Reply};
use crate::group::handle::{ChangeReply, ClientState, Denied, Responder};
use crate::group::opens::OpenUpdate;
use crate::group::replica::Committed;
use crate::sessions::answered;
use crate::state::Usage;
use mooseng_core::env::Env;
use mooseng_core::event::Event;
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::{Answer, RequestFate};
use mooseng_core::{plant, probe};
use std::time::Duration;

impl<E: Env> Driver<E> {
    /// Accepts or refuses a proposal.
    ///
    /// A retry of an applied request gets its cached reply before any limit is checked. Otherwise an
    /// overloaded group could refuse the retry forever. Only the leader does this: a follower may have
    /// applied more than a leader with a slow disk, whose lease reads would then miss an acknowledged change.
    pub(super) fn on_proposal(
        &mut self,
        mut kind: CommandKind,
        client: ClientState,
        open: Option<OpenUpdate>,
        reply: Responder<ChangeReply>,
    ) {
        let leads = plant!("follower-answers-retries", self.replica.leads().is_some(), true);
        if self.fenced.is_none()
            && leads
            && let CommandKind::Mutate { session, sequence, .. } = &kind
            && let Some(known @ Reply::Outcome { index, .. }) = answered(&self.state, *session, *sequence)
        {
            probe!("retry served from the reply cache");
            return drop(reply.send(Ok(ChangeReply::cached(known, index))));
        }
        if leads && self.space.refuses(&kind) {
            probe!("growth refused for lack of disk space");
            return drop(reply.send(Err(Denied::NoSpace)));
        }
        if self.is_full() {
            probe!("too many changes in flight");
            return drop(reply.send(Err(Denied::Overloaded)));
        }
        if leads && let Some(denied) = self.map_refusal(&kind) {
            return drop(reply.send(Err(denied)));
        }
        if leads && let Some(denied) = self.inline_refusal(&kind, &client) {
            return drop(reply.send(Err(denied)));
        }
        if leads {
            self.limit_inline_retry(&mut kind, &client);
        }
        let change = ChangeInfo::new(open).with_command(&kind);
        self.admit(Proposal { kind, client, change, reply, arrived: self.now() });
    }

    /// Looks up the outcome of a request of an expired session.
    pub(super) fn find_answer(&self, session: SessionId, sequence: u64) -> Result<RequestFate, Denied> {
        if self.fenced.is_some() || self.replica.leads().is_none() {
            return Err(self.not_leader());
        }
        if !self.replica.is_ready_leader() || self.state.sessions.get(&session).is_some() {
            return Err(Denied::Unavailable("this replica has not applied the end of the session".into()));
        }
        Ok(self.expired.fate(session, sequence))
    }

    /// Proposes all queued proposals as one batch.
    pub(super) fn flush_proposals(&mut self) {
        if self.proposals.is_empty() {
            return;
        }
        let proposals = std::mem::take(&mut self.proposals);
        if self.replica.leads().is_none() {
            let denied = self.not_leader();
            for proposal in proposals {
                let _ = proposal.reply.send(Err(denied.clone()));
            }
            return;
        }
        let mut entries = Vec::with_capacity(proposals.len());
        let mut waiters = Vec::with_capacity(proposals.len());
        let mut disabling = Vec::new();
        for Proposal { kind, change, reply, .. } in proposals {
            let sessions_disabled = match &kind {
                CommandKind::SetCaching { sessions, caches: false } => sessions.clone(),
                _ => Vec::new(),
            };
            let data = self.stamp(kind);
            if data.len() > self.config.group.entry_bytes_max() {
                self.withdraw(change);
                self.leasing.cancel_disable(&sessions_disabled);
                // The commit may fit without its inline data.
                let denied = if change.inline > 0 { Denied::StoreFirst } else { Denied::TooLarge };
                let _ = reply.send(Err(denied));
                continue;
            }
            disabling.extend(sessions_disabled);
            let context = if entries.is_empty() { self.recent_hashes.context() } else { Vec::new() };
            entries.push((context.into(), data));
            waiters.push((reply, change));
        }
        if entries.is_empty() {
            return;
        }
        let (now, term) = (self.now(), self.replica.term());
        match self.replica.propose(entries, now) {
            Ok(first) => {
                self.compared = self.replica.applied();
                let waiting = (first..).zip(waiters);
                let waiting =
                    waiting.map(|(index, (reply, change))| (index, term, Waiter::Command(reply, change)));
                self.waiting.extend(waiting);
            }
            Err(refusal) => {
                self.leasing.cancel_disable(&disabling);
                let denied = self.denied(refusal);
                for (reply, change) in waiters {
                    self.withdraw(change);
                    let _ = reply.send(Err(denied.clone()));
                }
            }
        }
    }

    /// Timestamps a command and encodes it for the log.
    pub(super) fn stamp(&mut self, kind: CommandKind) -> bytes::Bytes {
        use mooseng_core::env::Clock;
        let time = self.env.clock().wall();
        let stamp = self.clock.tick(time);
        let DriverConfig { region, deleted_max, .. } = *self.config;
        Command { time, stamp, region, deleted_max, kind }.encode()
    }

    pub(super) fn apply(&mut self, committed: Committed) {
        let Committed { index, term, context, data } = committed;
        if self.fenced.is_some() || self.halted {
            return;
        }
        if let Some(at) = self.recent_hashes.diverges_at(&context) {
            let leader = self.replica.leader().map_or(String::new(), |leader| format!(" {leader}"));
            return self.fence(format!("its state after index {at} differs from that of the leader{leader}"));
        }
        let mut reply = Reply::Done;
        let mut request = None;
        let mut pause = Duration::ZERO;
        if !data.is_empty() {
            let command = match Command::decode(data) {
                Ok(command) => command,
                // Halt instead of guessing: a newer version may be able to decode the entry.
                Err(error) => return self.halt(format!("entry {index}: {error}")),
            };
            if let CommandKind::ExpireSessions { sessions } = &command.kind {
                sessions.iter().for_each(|session| self.expired.remember(&self.state, *session));
            }
            let before = self.state.usage();
            let applied = apply(&mut self.state, index, &command);
            request = took_effect(&command.kind, &applied.reply, index);
            pause = self.pause(&command.kind, &applied.reply, index, before);
            self.effects(&applied.effects, index, term);
            self.wake_lock_waiters(&command.kind, &applied.reply, &applied.effects);
            reply = applied.reply;
            self.deleted(command.kind);
        }
        let hash = self.state.hash();
        self.recent_hashes.step(index, hash);
        let (group, replica) = (self.replica.group(), self.replica.id());
        self.env.note(Event::Applied { group, replica, index, term, hash, request });
        self.reply_to_proposer(index, term, reply, pause);
    }

    /// For how long back pressure delays the client of a change that was applied at this index.
    fn pause(&mut self, kind: &CommandKind, reply: &Reply, at: u64, before: Usage) -> Duration {
        match (kind, reply) {
            (CommandKind::Mutate { op, .. }, Reply::Outcome { outcome: Ok(_), index }) if *index == at => {
                let (after, servers, now) = (self.state.usage(), self.state.chunk_servers.len(), self.now());
                self.back_pressure.pause(op, (before, after), servers, now)
            }
            _ => Duration::ZERO,
        }
    }

    fn effects(&mut self, effects: &[Effect], index: u64, term: u64) {
        for effect in effects {
            let now = self.now();
            match effect {
                Effect::SessionOpened(session) => {
                    self.contacts.heard(*session, now);
                    let here = self.replica.leads() == Some(term);
                    self.opens.began(*session, here);
                    if self.state.caches(*session) {
                        self.on_caching_enabled(*session, here, index);
                    }
                }
                Effect::CachingEnabled(session) => {
                    self.on_caching_enabled(*session, self.replica.leads() == Some(term), index);
                }
                Effect::CachingDisabled(session) => self.leasing.table.ended(*session),
                Effect::SessionEnded(session) => {
                    let (group, replica, session) = (self.replica.group(), self.replica.id(), *session);
                    self.env.note(Event::SessionEnded { group, replica, index, session });
                    self.contacts.ended(session);
                    self.opens.ended(session);
                    self.end_leases(session);
                    self.end_lock_waits(session);
                }
            }
        }
    }

    /// Replies to the proposer of this entry. Other proposals at or before this index were overwritten by a
    /// later leader, and fail.
    fn reply_to_proposer(&mut self, index: u64, term: u64, reply: Reply, pause: Duration) {
        while let Some((waiting, ..)) = self.waiting.front() {
            if *waiting > index {
                return;
            }
            let Some((waiting, proposed, waiter)) = self.waiting.pop_front() else { return };
            let mine = waiting == index && proposed == term;
            match waiter {
                Waiter::Command(sender, change) if mine => {
                    let held = self.open_created(change, &reply, index);
                    let mut granted = self.grant_for_change(change, &reply, index);
                    // No other session can have opened a file that was just created.
                    granted.delegated =
                        held && created(&reply).is_some_and(|created| granted.inodes.contains(&created));
                    let _ =
                        sender.send(self.renew_session(ChangeReply { reply, index, granted, held, pause }));
                    return;
                }
                Waiter::Membership(sender) if mine => {
                    let _ = sender.send(Ok(index));
                    return;
                }
                Waiter::Command(sender, change) => {
                    self.withdraw(change);
                    let _ = sender.send(Err(self.not_leader()));
                }
                Waiter::Membership(sender) => {
                    let _ = sender.send(Err(self.not_leader()));
                }
            }
        }
    }

    /// Renews the session that a retried `OpenSession` returns. If that session is expiring, the client must
    /// retry again.
    fn renew_session(&mut self, done: ChangeReply) -> Result<ChangeReply, Denied> {
        if let Reply::Session { session } = done.reply {
            if self.contacts.is_ending(session) {
                return Err(Denied::Unavailable("the session is about to expire".into()));
            }
            let now = self.now();
            self.contacts.heard(session, now);
        }
        Ok(done)
    }

    /// Opens the inode that this entry created, if the client requested that. A retry opens nothing, because
    /// the leader cannot know whether the inode should still be open.
    fn open_created(&mut self, change: ChangeInfo, reply: &Reply, at: u64) -> bool {
        let (Some(update), Reply::Outcome { outcome: Ok(Answer::Attr(attr)), index }) = (change.open, reply)
        else {
            return false;
        };
        let fresh = *index == at;
        plant!("created-file-not-opened", fresh && self.opens.open(update, attr.inode, true).is_ok(), fresh)
    }

    /// Fails all proposals in the log as uncertain: after a loss of leadership they may or may not commit.
    pub(super) fn fail_in_flight(&mut self) {
        for (.., waiter) in std::mem::take(&mut self.waiting) {
            match waiter {
                Waiter::Command(sender, _) => drop(sender.send(Err(Denied::Uncertain))),
                Waiter::Membership(sender) => drop(sender.send(Err(Denied::Uncertain))),
            }
        }
    }

    /// Fails all pending requests of a fenced replica.
    pub(super) fn refuse_all(&mut self) {
        let denied = Denied::Unavailable("this replica is fenced".into());
        for proposal in std::mem::take(&mut self.proposals) {
            let _ = proposal.reply.send(Err(denied.clone()));
        }
        self.leasing.refuse(&denied);
        self.refuse_lock_waits(&denied);
        self.reads.refuse(&denied);
        self.fail_in_flight();
    }
}

fn created(reply: &Reply) -> Option<InodeId> {
    match reply {
        Reply::Outcome { outcome: Ok(Answer::Attr(attr)), .. } => Some(attr.inode),
        _ => None,
    }
}

/// Returns the request that took effect at exactly this index, if any.
fn took_effect(kind: &CommandKind, reply: &Reply, index: u64) -> Option<(SessionId, u64)> {
    match (kind, reply) {
        (CommandKind::Mutate { session, sequence, .. }, Reply::Outcome { index: at, .. }) if *at == index => {
            Some((*session, *sequence))
        }
        _ => None,
    }
}
