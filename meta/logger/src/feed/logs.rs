//! Replays the logs of all groups in one order, in which each entry follows its causes in other groups. Pure.
//!
//! Each rule waits for an entry that was committed earlier, so the rules cannot deadlock.

use crate::replay::{CommittedEntry, GroupReplay, ReplayError, decode};
use mooseng_core::capability::PrincipalId;
use mooseng_core::id::{GroupId, SessionId};
use mooseng_core::{limit, plant, probe};
use mooseng_meta_state::command::{Applied, Command, CommandKind, GroupCommand, SlotCommand};
use mooseng_meta_state::deltas::Delta;
use mooseng_meta_state::transaction::prepare::intent_of;
use mooseng_meta_state::{IntentId, LayoutCommand, MoveOutcome, State};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Max bytes of entries that wait for other groups. Each group may have one record of the archive beyond that.
const QUEUED_BYTES_MAX: usize = 64 << 20;

/// The index of each group's last applied entry.
pub(super) type Positions = BTreeMap<GroupId, u64>;

/// An entry that was just applied.
pub(super) struct Step {
    pub(super) group: GroupId,
    pub(super) index: u64,
    pub(super) command: Command,
    pub(super) applied: Applied,
    pub(super) deltas: Vec<Delta>,
    /// The sessions that it may have ended, with their owners.
    pub(super) ending: BTreeMap<SessionId, PrincipalId>,
}

#[derive(Default)]
struct Queue {
    entries: VecDeque<CommittedEntry>,
    /// The index of the last entry that it has taken.
    last: u64,
    /// It was full, and takes nothing until the archive is read again.
    has_dropped: bool,
    is_ended: bool,
}

#[derive(Default)]
pub(super) struct Logs {
    replays: BTreeMap<GroupId, GroupReplay>,
    queues: BTreeMap<GroupId, Queue>,
    pub(super) queued_bytes: usize,
    /// The removed groups whose entries are all applied.
    ended: BTreeSet<GroupId>,
    /// The standing intents whose transactions have committed. The coordinator may have forgotten that already.
    committed: BTreeSet<IntentId>,
    /// Its next entry is tried first.
    current: Option<GroupId>,
}

fn bytes_of(entry: &CommittedEntry) -> usize {
    size_of::<CommittedEntry>() + entry.data.len()
}

impl Logs {
    pub(super) fn new(states: Vec<State>) -> Self {
        let mut logs = Self::default();
        let intents =
            states.iter().flat_map(|state| state.transactions.commit_records()).map(|(intent, _)| intent);
        let stands = |intent: &IntentId| {
            states.iter().any(|state| state.transactions.intents_table().get(intent).is_some())
        };
        logs.committed = intents.filter(stands).collect();
        states.into_iter().for_each(|state| logs.add_group(state));
        logs.add_new_groups();
        logs
    }

    fn add_group(&mut self, mut state: State) {
        state.record_deltas();
        self.replays.insert(state.layout.group(), GroupReplay::new(state));
    }

    fn add_new_groups(&mut self) {
        let Some(root) = self.state(GroupId::ROOT) else { return };
        let is_new = |group: &GroupId| !self.replays.contains_key(group) && !self.ended.contains(group);
        let new = root.layout.groups().filter(is_new);
        for state in Vec::from_iter(new.filter_map(|group| root.first_state(group))) {
            self.add_group(state);
        }
    }

    pub(super) fn state(&self, group: GroupId) -> Option<&State> {
        self.replays.get(&group).map(GroupReplay::state)
    }

    pub(super) fn positions(&self) -> impl Iterator<Item = (GroupId, u64)> + '_ {
        self.replays.iter().map(|(group, replay)| (*group, replay.position()))
    }

    /// If so, the caller must note its place in the archive before it calls [`Self::push`].
    pub(super) fn may_drop(&self) -> bool {
        self.is_full() || self.queues.values().any(|queue| queue.has_dropped)
    }

    fn is_full(&self) -> bool {
        self.queued_bytes >= limit!(QUEUED_BYTES_MAX, 1)
    }

    /// True if a group now needs entries that were dropped. The caller must then go back to the place that it has noted.
    pub(super) fn take_rewind(&mut self) -> bool {
        let is_needed = self.queues.values().any(|queue| queue.has_dropped && queue.entries.is_empty());
        if is_needed {
            probe!("the feed reads dropped entries again");
            self.queues.values_mut().for_each(|queue| queue.has_dropped = false);
        }
        is_needed
    }

    /// Ignores the entries that it has had before.
    pub(super) fn push(&mut self, group: GroupId, entries: Vec<CommittedEntry>) {
        if self.is_gone(group) {
            return;
        }
        let is_full = self.is_full();
        let applied = self.replays.get(&group).map_or(0, GroupReplay::position);
        let queue = self.queues.entry(group).or_default();
        let known = queue.last.max(applied);
        let mut new = entries.into_iter().filter(|entry| entry.index > known).peekable();
        queue.has_dropped |= is_full && !queue.entries.is_empty() && new.peek().is_some();
        if !queue.has_dropped {
            for entry in new {
                self.queued_bytes += bytes_of(&entry);
                queue.last = entry.index;
                queue.entries.push_back(entry);
            }
        }
    }

    /// The group has no further entries.
    pub(super) fn end(&mut self, group: GroupId) {
        if group != GroupId::ROOT && !self.is_gone(group) {
            let queue = self.queues.entry(group).or_default();
            queue.is_ended = !queue.has_dropped;
            self.drop_if_ended(group);
        }
    }

    fn drop_if_ended(&mut self, group: GroupId) {
        if self.queues.get(&group).is_some_and(|queue| queue.is_ended && queue.entries.is_empty()) {
            self.queues.remove(&group);
            self.replays.remove(&group);
            self.ended.insert(group);
        }
    }

    fn is_gone(&self, group: GroupId) -> bool {
        let is_removed = || self.state(GroupId::ROOT).is_some_and(|root| root.layout.is_removed(group));
        !self.replays.contains_key(&group) && (self.ended.contains(&group) || is_removed())
    }

    /// Applies the next command whose causes are applied. No group goes beyond its position in `limits`.
    pub(super) fn step(&mut self, limits: Option<&Positions>) -> Result<Option<Step>, ReplayError> {
        if let Some(group) = self.current
            && let Some(step) = self.step_in(group, limits)?
        {
            return Ok(Some(step));
        }
        // The root group comes first, so its Raft entries count for the others in the same pass.
        for group in Vec::from_iter(self.queues.keys().copied()) {
            if let Some(step) = self.step_in(group, limits)? {
                self.current = Some(group);
                return Ok(Some(step));
            }
        }
        Ok(None)
    }

    fn step_in(&mut self, group: GroupId, limits: Option<&Positions>) -> Result<Option<Step>, ReplayError> {
        let last = limits.and_then(|limits| limits.get(&group)).copied().unwrap_or(u64::MAX);
        loop {
            let next = self.queues.get(&group).and_then(|queue| queue.entries.front());
            let (Some(entry), Some(state)) = (next.filter(|entry| entry.index <= last), self.state(group))
            else {
                return Ok(None);
            };
            let command = decode(group, entry)?;
            if command.as_ref().is_some_and(|command| !self.has_causes(state, &command.kind)) {
                probe!("the feed holds an entry back for another group");
                return Ok(None);
            }
            let entry = entry.clone();
            let step = self.apply(group, &entry, command)?;
            self.queues.get_mut(&group).and_then(|queue| queue.entries.pop_front());
            self.queued_bytes -= bytes_of(&entry);
            self.drop_if_ended(group);
            if step.is_some() {
                return Ok(step);
            }
        }
    }

    fn has_causes(&self, state: &State, kind: &CommandKind) -> bool {
        match kind {
            CommandKind::Mutate { plan: Some(plan), .. } => {
                plan.evidence.iter().all(|one| self.has_reached(one.intent.group, one.intent.index))
            }
            CommandKind::Groups(GroupCommand::Resolve(resolution)) if resolution.commit.is_some() => {
                let is_decided =
                    intent_of(state, resolution).is_none_or(|intent| self.committed.contains(&intent));
                plant!("feed-ignores-decisions", is_decided, true)
            }
            CommandKind::Groups(GroupCommand::Slots(SlotCommand::Finish(departure)))
                if matches!(departure.outcome, MoveOutcome::Released { .. }) =>
            {
                let id = departure.id;
                self.has_reached(id.source, id.index)
                    && self.state(id.source).is_none_or(|source| source.pending_departure(id).is_none())
            }
            // The root group knows the name of the session's owner.
            CommandKind::Groups(GroupCommand::RegisterSession { map_index, .. }) => {
                state.layout.group() == GroupId::ROOT || self.has_reached(GroupId::ROOT, *map_index)
            }
            _ => true,
        }
    }

    fn has_reached(&self, group: GroupId, index: u64) -> bool {
        self.replays.get(&group).map_or_else(|| self.is_gone(group), |replay| replay.position() >= index)
    }

    fn apply(
        &mut self,
        group: GroupId,
        entry: &CommittedEntry,
        command: Option<Command>,
    ) -> Result<Option<Step>, ReplayError> {
        let replay = self.replays.get_mut(&group).expect("the caller has seen its state");
        let ending = match command.as_ref().map(|command| &command.kind) {
            Some(CommandKind::CloseSession { session }) => std::slice::from_ref(session),
            Some(CommandKind::ExpireSessions { sessions }) => sessions,
            _ => &[],
        };
        let ending =
            ending.iter().filter_map(|one| Some((*one, replay.state().sessions.owner(*one)?))).collect();
        let applied = replay.apply_decoded(entry, command.as_ref())?;
        let Some((command, applied)) = command.zip(applied) else { return Ok(None) };
        let deltas = replay.take_deltas();
        match &command.kind {
            CommandKind::Mutate { plan: Some(plan), .. } => {
                let intents = plan.evidence.iter().map(|evidence| evidence.intent);
                let has_record = |intent: &IntentId| {
                    self.replays[&group].state().transactions.commit_records_table().get(intent).is_some()
                };
                let stands = |intent: &IntentId| {
                    self.replays.get(&intent.group).is_some_and(|replay| {
                        replay.state().transactions.intents_table().get(intent).is_some()
                    })
                };
                self.committed.extend(intents.filter(|intent| has_record(intent) && stands(intent)));
            }
            CommandKind::Groups(GroupCommand::Resolve(resolution))
                if replay.state().transactions.intents_table().get(&resolution.intent).is_none() =>
            {
                self.committed.remove(&resolution.intent);
            }
            CommandKind::Groups(GroupCommand::Layout(LayoutCommand::CreateGroup { .. })) => {
                self.add_new_groups()
            }
            _ => {}
        }
        Ok(Some(Step { group, index: entry.index, command, applied, deltas, ending }))
    }
}
