//! Drives one replica as a group's task does: a tick or a finished write, then a batch of inputs, then all outputs.

use super::checks::Expected;
use super::disk::LogModel;
use super::{GROUP, Group};
use crate::consensus::{address, one_in, same};
use crate::{Checked, ensure};
use bytes::Bytes;
use mooseng_core::id::{ReplicaId, ServerId};
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_meta_raft::log::Offer;
use mooseng_meta_raft::members::{MemberChange, Newcomer};
use mooseng_meta_raft::replica::{OutgoingMessage, SnapshotFetch, Stepped};
use mooseng_meta_raft::{Members, Replica};
use raft::eraftpb::ConfChangeTransition::{Auto, Explicit};
use std::collections::{BTreeMap, VecDeque};

const REPLICAS_MAX: u64 = 6;

pub(super) struct Write {
    pub(super) records: Vec<Bytes>,
    /// The index of a local snapshot, if this is its checkpoint.
    snapshot: Option<u64>,
}

pub(super) struct Process {
    pub(super) replica: Replica,
    pub(super) expected: Expected,
    /// The log once all `writes` are durable.
    pub(super) written: LogModel,
    pub(super) writes: VecDeque<Write>,
    /// By ticket: the index that a read must see.
    pub(super) reads: BTreeMap<u64, u64>,
    taking: Option<(u64, u64, Members)>,
    fetches: VecDeque<SnapshotFetch>,
}

fn offer(index: u64, term: u64, members: &Members) -> Offer {
    Offer { index, term, conf_state: members.conf_state(), manifest: members.encode() }
}

impl Process {
    pub(super) fn start(group: &mut Group, id: u64) -> Checked<Self> {
        let (config, now, surplus) =
            (group.config.clone(), group.now, *group.rng.pick(&[0, 1, 3, 10, 1_000]));
        let host = group.host(id);
        host.inbox.clear();
        let written = host.journal.model.clone();
        let mut replica =
            Replica::new(GROUP, host.journal.replay(surplus)?, host.has_uncertain_tail, config, now);
        same("inquiring", replica.is_inquiring(), host.has_uncertain_tail)?;
        if written.snapshot.index > 0 {
            replica.offer(offer(written.snapshot.index, written.snapshot.term, &written.members));
            host.journal.release(replica.releasable())?;
        }
        let (expected, (writes, reads, fetches)) = (Expected::new(&written, now), Default::default());
        let mut process = Self { replica, expected, written, writes, reads, taking: None, fetches };
        let mut turn = Turn { id, now, group, own: &mut process };
        turn.check_first_inquiries()?;
        turn.own.replica.conclude(now);
        turn.pump()?;
        Ok(process)
    }
}

/// A replica at work, with access to the rest of its group.
pub(super) struct Turn<'a> {
    pub(super) id: u64,
    pub(super) now: Instant,
    pub(super) own: &'a mut Process,
    pub(super) group: &'a mut Group,
}

impl Turn<'_> {
    pub(super) fn run(&mut self, ticks: bool) -> Checked {
        if self.own.replica.fenced().is_some() {
            let replica = &mut self.own.replica;
            replica.tick(self.now);
            same("active", replica.take(self.now).is_some() || replica.holds_lease(self.now), false)?;
            return Ok(());
        }
        if ticks {
            self.tick();
            self.keep_house()?;
        }
        while !ticks && self.now >= self.group.hosts[&self.id].stalled_until && self.finish_write()? {
            if one_in(&mut self.group.rng, 4) {
                break;
            }
            self.pump()?;
        }
        self.finish_snapshots()?;
        for sent in std::mem::take(&mut self.group.host(self.id).inbox) {
            self.receive(sent)?;
        }
        self.finish_snapshots()?;
        self.request()?;
        self.pump()
    }

    fn is_disturbed(&mut self) -> bool {
        self.group.rng.chance(self.group.disorder_ppm)
    }

    fn reaches(&self, target: u64) -> bool {
        self.now >= self.group.hosts[&self.id].unheard_until.max(self.group.hosts[&target].deaf_until)
    }

    fn note(&self, describe: impl FnOnce() -> String) {
        self.group.log.step(|| format!("{} {} {}", self.now, self.id, describe()));
    }

    fn receive(&mut self, sent: OutgoingMessage) -> Checked {
        if self.is_disturbed() {
            self.group.host(self.id).inbox.push(sent.clone());
        }
        if !self.is_disturbed() {
            self.note(|| format!("gets {:.200}", format!("{:?}", sent.message)));
            if let Some(Stepped::Fetch(fetch)) = self.step(sent)? {
                self.own.fetches.truncate(1);
                self.own.fetches.push_back(fetch);
            }
        }
        Ok(())
    }

    fn send(&mut self, messages: Vec<OutgoingMessage>) -> Checked {
        for sent in messages {
            self.check_sent(&sent)?;
            self.group.appends.extend((!sent.message.entries.is_empty()).then(|| sent.clone()));
            if self.reaches(sent.target.0) {
                self.group.host(sent.target.0).inbox.push(sent);
            } else if one_in(&mut self.group.rng, 4) {
                self.own.replica.unreachable(sent.target, self.now);
            }
        }
        Ok(())
    }

    fn write(&mut self, records: Vec<Bytes>, snapshot: Option<u64>) -> Checked {
        for record in &records {
            ensure!(record.len() <= self.group.config.record_bytes_max, "a record is too large");
            self.own.written.add(record)?;
        }
        self.own.writes.extend((!records.is_empty()).then_some(Write { records, snapshot }));
        Ok(())
    }

    fn finish_write(&mut self) -> Checked<bool> {
        let Some(write) = self.own.writes.pop_front() else { return Ok(false) };
        let before = self.own.replica.checkpoint();
        let position = self.group.host(self.id).journal.append(&write.records)?;
        if let Some(index) = write.snapshot {
            self.own.replica.compacted(index, position, *self.group.rng.pick(&[0, 0, 1, 5]));
        } else {
            let held = self.own.replica.persisted(position, self.now);
            self.send(held)?;
        }
        let journal = &mut self.group.host(self.id).journal;
        same("checkpoint", self.own.replica.checkpoint(), journal.model.snapshot.index)?;
        if write.snapshot.is_some() || self.own.replica.checkpoint() > before {
            journal.release(self.own.replica.releasable())?;
        }
        Ok(true)
    }

    fn pump(&mut self) -> Checked {
        self.check_commit()?;
        while let Some(mut output) = self.own.replica.take(self.now) {
            self.write(std::mem::take(&mut output.records), None)?;
            output.notices.iter().for_each(|notice| self.note(|| format!("{notice:?}")));
            self.check_output(&output)?;
            if let Some(index) = output.installed {
                let Process { replica, written, .. } = &mut *self.own;
                replica.offer(offer(index, written.snapshot.term, &written.members));
            }
            self.send(output.send)?;
        }
        self.check_status()
    }

    fn take_snapshot(&mut self) -> Checked {
        self.pump()?;
        if self.own.taking.is_some() || self.own.writes.iter().any(|write| write.snapshot.is_some()) {
            return Ok(());
        }
        if let Some(record) = self.own.replica.repeat_checkpoint() {
            return self.write(vec![record], Some(self.own.replica.checkpoint()));
        }
        self.own.taking = self.own.replica.snapshot_point();
        Ok(())
    }

    fn finish_snapshots(&mut self) -> Checked {
        if one_in(&mut self.group.rng, 8)
            && let Some((index, term, members)) = self.own.taking.take()
        {
            let record = self.own.replica.snapshot_taken(offer(index, term, &members), &members);
            self.note(|| format!("has taken snapshot {index}"));
            self.write(Vec::from_iter(record), Some(index))?;
        }
        if one_in(&mut self.group.rng, 8)
            && let Some(fetch) = self.own.fetches.pop_front()
        {
            let members = Members::decode(fetch.manifest).map_err(|error| error.to_string())?;
            self.note(|| format!("has fetched snapshot {}", fetch.index));
            if self.is_disturbed() {
                self.own.replica.snapshot_failed(fetch.index);
            } else if self.own.replica.snapshot_ready(fetch.index, members, self.now) {
                self.own.expected.install = Some(fetch.index);
                // A leader may send any part of its log to any follower.
                let appends = self.group.appends.iter().filter(|sent| sent.message.index >= fetch.index);
                let appends = appends.filter(|sent| sent.message.from != self.id);
                for mut sent in Vec::from_iter(appends.take(self.group.rng.below(12) as usize).cloned()) {
                    sent.message.to = self.id;
                    self.receive(sent)?;
                }
            }
        }
        Ok(())
    }

    fn keep_house(&mut self) -> Checked {
        for asked in self.own.replica.inquiries() {
            if self.reaches(asked.0) && one_in(&mut self.group.rng, 2) {
                self.note(|| format!("asks {asked}"));
                self.inquire(asked)?;
            }
        }
        if one_in(&mut self.group.rng, 6) {
            let replica = &mut self.own.replica;
            replica.snapshot_receivers().into_iter().for_each(|id| replica.snapshot_unfetched(id, self.now));
            if replica.may_change_members() && replica.members().is_joint() {
                let _ = replica.propose_change(&MemberChange::LeaveJoint, self.now);
            }
        }
        if self.own.replica.snapshot_wanted() { self.take_snapshot() } else { Ok(()) }
    }

    fn request(&mut self) -> Checked {
        let Some(weights) = self.group.requests else { return Ok(()) };
        let other = ReplicaId(self.group.rng.between(1, self.group.hosts.len() as u64));
        match self.group.rng.weighted(&weights) {
            1 => self.propose(),
            2 | 3 => return self.take_snapshot(),
            4 => return self.change_members(other),
            5 => {
                let newest = self.group.entries.keys().next_back().copied().unwrap_or(0);
                self.own.reads.extend(self.own.replica.read(self.now).map(|ticket| (ticket, newest)));
            }
            6 if one_in(&mut self.group.rng, 3) => return self.transfer(other),
            _ => {}
        }
        Ok(())
    }

    fn propose(&mut self) {
        let (rng, bytes_max) = (&mut self.group.rng, self.group.config.entry_bytes_max() as u64);
        let entry = |_| {
            let any = rng.between(1, bytes_max);
            let data = vec![rng.word() as u8; *rng.pick(&[1, 8, 8, 90, any, bytes_max]) as usize];
            (Bytes::from(vec![7; *rng.pick(&[0, 24])]), Bytes::from(data))
        };
        let entries: Vec<_> = (0..=self.own.replica.last() % 3).map(entry).collect();
        if let Ok(first) = self.own.replica.propose(entries.clone(), self.now) {
            let term = self.own.replica.term();
            self.own.expected.proposed.extend((first..).map(|index| (index, term)).zip(entries));
        }
    }

    fn change_members(&mut self, other: ReplicaId) -> Checked {
        let (members, next) = (self.own.replica.members().clone(), self.group.hosts.len() as u64 + 1);
        let is_spare = members.voters().len() > if self.group.victim.is_some() { 3 } else { 1 };
        let leaving = Vec::from_iter(members.votes(other).then_some(other));
        let change = match (self.group.rng.below(5), members.learners().first().copied()) {
            (0, Some(learner)) => MemberChange::Promote { learner, replaced: Vec::new() },
            (1, Some(learner)) if other.0 != self.id => MemberChange::Promote { learner, replaced: leaving },
            (2, Some(learner)) => {
                MemberChange::Reconfigure { promoted: vec![learner], demoted: leaving, removed: Vec::new() }
            }
            (3, _) if is_spare && members.get(other).is_some() => MemberChange::Remove(other),
            (_, None) if next <= REPLICAS_MAX => {
                let (replica, server, address) = (ReplicaId(next), ServerId(next), address(next));
                let newcomer = Newcomer { replica, server, address, auto_promote: true };
                MemberChange::Admit { newcomer, stale_learners: Vec::new() }
            }
            _ => return Ok(()),
        };
        let leave = *self.group.rng.pick(&[Auto, Auto, Explicit]);
        if let Ok(index) = self.own.replica.propose_change_with(&change, leave, self.now) {
            self.note(|| format!("proposes {change:?} at {index}"));
            ensure!(change != MemberChange::Remove(ReplicaId(self.id)), "a leader removes itself");
            if matches!(change, MemberChange::Admit { .. }) {
                self.group.format(next, (0, 0), members.without_roles())?;
            }
            self.pump()?;
            ensure!(self.own.changes().any(|(at, _)| at == index), "{change:?} is not in the log");
        }
        Ok(())
    }
}
