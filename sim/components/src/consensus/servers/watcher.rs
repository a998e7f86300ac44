//! Checks every event of the servers, every change of their journals, and every reply.

use super::VICTIM;
use crate::consensus::same;
use crate::{Checked, StepLog, Trial, ensure};
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, ReplicaId};
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_server::Tap;
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_state::command::CommandKind;
use mooseng_sim_cluster::audit::journals::JournalAudit;
use mooseng_sim_machine::{Fault, MachineEvent, SimEvent, lock};
use mooseng_sim_oracle::leaders::Leaders;
use mooseng_sim_oracle::promises::Promises;
use mooseng_sim_plan::NodeName;
use mooseng_storage::JournalChange;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// What ends with a server's process.
#[derive(Default)]
pub(super) struct Process {
    pub(super) handles: BTreeMap<GroupId, FileServiceHandle>,
    /// Requests without a reply.
    pub(super) calls: u32,
    pub(super) applied: BTreeMap<GroupId, u64>,
    pub(super) has_uncertain_tail: bool,
    pub(super) journal_end: u64,
    pub(super) released: BTreeMap<u64, u64>,
}

#[derive(Default)]
pub(super) struct Watcher {
    processes: BTreeMap<u32, Process>,
    leaders: Leaders,
    promises: Promises,
    journals: JournalAudit,
    /// The last replica to start on each server.
    pub(super) replicas: BTreeMap<(u32, GroupId), ReplicaId>,
    /// Those of them that a fault may have harmed.
    pub(super) harmed: BTreeSet<(u32, GroupId)>,
    /// Those of them that must not vote before an inquiry.
    uncertain: BTreeSet<(u32, GroupId)>,
    /// Servers whose disks may refuse writes.
    pub(super) may_halt: BTreeSet<u32>,
    /// When the last disk stall ends. Healing does not release an operation that is already stalled.
    pub(super) stalled_until: Option<Instant>,
    /// The victim computes a wrong state.
    pub(super) has_diverged: bool,
    /// The latest term, and the server that leads it.
    pub(super) elected: BTreeMap<GroupId, (u64, u32)>,
    pub(super) acknowledged: BTreeMap<GroupId, u64>,
    hashes: BTreeMap<(GroupId, u64), u128>,
    commands: BTreeMap<(GroupId, u64), CommandKind>,
    refused: Vec<CommandKind>,
    /// The servers of the events that a group at rest does not have, apart from those of each entry.
    pub(super) transitions: Vec<u32>,
}

pub(super) fn tap(watcher: &Arc<Mutex<Watcher>>, log: &StepLog, server: u32) -> Tap {
    let (on_start, on_apply, on_journal, log) =
        (watcher.clone(), watcher.clone(), watcher.clone(), log.clone());
    let mut tap =
        Tap::new(move |group, handle, _| drop(lock(&on_start).process(server).handles.insert(group, handle)));
    tap.on_apply = Some(Arc::new(move |index, command, _, state, _| {
        lock(&on_apply).commands.entry((state.layout.group(), index)).or_insert_with(|| command.kind.clone());
    }));
    tap.on_journal = Some(Arc::new(move |change| log.report(lock(&on_journal).on_journal(server, change))));
    tap
}

impl Watcher {
    pub(super) fn attach(trial: &mut Trial) -> Arc<Mutex<Self>> {
        let watcher = Arc::new(Mutex::new(Self::default()));
        let (shared, log) = (watcher.clone(), trial.log.clone());
        trial.sim.on_event(Box::new(move |timed, _| {
            let Some(node) = timed.node else { return };
            let result = lock(&shared).on_event(node.0, timed.time, &timed.event);
            log.report(result.map_err(|why| format!("server {}: {why}", node.0)));
        }));
        watcher
    }

    pub(super) fn process(&mut self, server: u32) -> &mut Process {
        self.processes.entry(server).or_default()
    }

    /// A new group replaces all replicas, and starts again with the first term.
    pub(super) fn on_new_group(&mut self) {
        self.harmed.extend(self.replicas.keys());
        (self.leaders, self.elected) = Default::default();
    }

    fn on_journal(&mut self, server: u32, change: JournalChange<'_>) -> Checked {
        let process = self.process(server);
        match change {
            JournalChange::Opened(_) => {}
            JournalChange::Appended { position, .. } => process.journal_end = position.0,
            JournalChange::Released { stream, below } => _ = process.released.insert(stream.0, below.0),
        }
        self.journals.on_change(NodeName::Server(server), change)
    }

    fn on_event(&mut self, server: u32, now: Instant, event: &SimEvent) -> Checked {
        match event {
            SimEvent::Machine(MachineEvent::Booted { .. }) => {
                self.processes.remove(&server);
                self.transitions.push(server);
            }
            SimEvent::Machine(MachineEvent::Fault(Fault::DiskStall { for_ms, .. })) => {
                self.stalled_until = self.stalled_until.max(Some(now + Duration::from_millis(*for_ms)));
            }
            SimEvent::Machine(MachineEvent::Halted { reason }) => {
                ensure!(self.may_halt.contains(&server), "it halts: {reason}")
            }
            SimEvent::Logic(Event::Fenced { group, reason, .. }) => {
                ensure!(self.harmed.contains(&(server, *group)), "it loses a sound replica: {reason}");
                self.transitions.push(server);
            }
            SimEvent::Logic(event) => {
                self.leaders.check_term(event)?;
                self.promises.check_event(NodeName::Server(server), event)?;
                self.on_logic(server, event)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn on_logic(&mut self, server: u32, event: &Event) -> Checked {
        match *event {
            Event::Recovered { group, replica, waits, .. } => {
                self.on_start((server, group), replica, waits)?
            }
            Event::Cleared { group, .. } => drop(self.uncertain.remove(&(server, group))),
            Event::Elected { group, term, .. } => {
                let latest = self.elected.entry(group).or_default();
                *latest = (term, server).max(*latest);
            }
            Event::SnapshotTaken { group, index, hash, .. }
            | Event::SnapshotInstalled { group, index, hash, .. } => {
                self.check_hash(server, (group, index), hash)?;
            }
            Event::Members { .. } | Event::SnapshotFetchFailed { .. } | Event::SteppedDown { .. } => {}
            Event::Applied { group, index, hash, .. } => {
                self.process(server).applied.insert(group, index);
                return self.check_hash(server, (group, index), hash);
            }
            Event::Note(ref line) if line.contains("tail is uncertain") => {
                self.process(server).has_uncertain_tail = true
            }
            _ => return Ok(()),
        }
        self.transitions.push(server);
        Ok(())
    }

    fn on_start(&mut self, place: (u32, GroupId), replica: ReplicaId, waits: bool) -> Checked {
        if let Some(old) = self.replicas.insert(place, replica).filter(|old| *old != replica) {
            ensure!(self.harmed.remove(&place), "{replica} replaces the sound replica {old}");
            self.uncertain.remove(&place);
        } else if self.process(place.0).has_uncertain_tail {
            self.uncertain.insert(place);
        }
        ensure!(waits || !self.uncertain.contains(&place), "{replica} ignores its uncertain tail");
        Ok(())
    }

    fn check_hash(&mut self, server: u32, entry: (GroupId, u64), hash: u128) -> Checked {
        if self.has_diverged && server == VICTIM {
            return Ok(());
        }
        same("state hash", hash, *self.hashes.entry(entry).or_insert(hash))
    }

    pub(super) fn on_reply(
        &mut self,
        group: GroupId,
        kind: CommandKind,
        got: Result<u64, Denied>,
    ) -> Checked {
        match got {
            Ok(index) => {
                same("acknowledged entry", self.commands.get(&(group, index)), Some(&kind))?;
                let newest = self.acknowledged.entry(group).or_default();
                *newest = index.max(*newest);
            }
            Err(Denied::Uncertain) => {}
            Err(_) => self.refused.push(kind),
        }
        Ok(())
    }

    pub(super) fn check_refusals(&self) -> Checked {
        let applied = self.commands.iter().find(|(_, command)| self.refused.contains(command));
        same("entry of a refused command", applied.map(|(entry, _)| entry), None)
    }
}
