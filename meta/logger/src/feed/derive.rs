//! Derives the lines of each entry, and knows which entries have their lines already. Pure.

use super::event::Event;
use super::logs::{Logs, Positions, Step};
use super::names::Names;
use super::round::Round;
use super::{audit_lines, changes};
use crate::replay::ReplayError;
use mooseng_core::capability::PrincipalId;
use mooseng_core::id::{GroupId, RegionId, SessionId};
use mooseng_core::time::WallTime;
use mooseng_meta_state::State;
use mooseng_meta_state::command::CommandKind;
use std::collections::BTreeMap;

/// Max entries that one call applies.
const ADVANCE_ENTRIES_MAX: usize = 4_096;
/// Max names of principals that are cached.
const PRINCIPALS_MAX: usize = 4_096;
/// `mooseng up` issues this certificate offline.
const FIRST_OPERATOR: &str = "operator/admin";

#[derive(Default)]
pub(super) struct Feed {
    pub(super) logs: Logs,
    pub(super) names: Names,
    pub(super) round: Round,
    /// The time of the newest entry that it has applied.
    pub(super) time: WallTime,
    generation: u64,
    /// The entries up to these have their lines in the store.
    stored: Positions,
    /// No group goes beyond `stored` until all have reached it. Otherwise a path could contradict the stored lines.
    pub(super) is_resuming: bool,
    principals: BTreeMap<PrincipalId, String>,
}

impl Feed {
    /// Starts at the states of a backup. They must not be newer than `stored`, unless the caller adds a gap.
    pub(super) fn new(states: Vec<State>, generation: u64, stored: Positions) -> Self {
        Self {
            names: Names::of(&states),
            time: states.iter().map(State::time).max().unwrap_or_default(),
            logs: Logs::new(states),
            generation,
            stored,
            is_resuming: true,
            ..Self::default()
        }
    }

    /// Gives up the entries between the stored positions and the backup.
    pub(super) fn add_gap(&mut self, since: WallTime, time: WallTime, reason: &str) {
        self.is_resuming = false;
        let entries = self.positions().values().fold(0, |sum: u64, index| sum.wrapping_add(*index));
        let gap = Event::gap(format!("{}.0.{entries}.0", self.generation), time, reason);
        self.round.add(Event { since: Some(since), ..gap });
    }

    /// The positions that the store has once it has the round.
    pub(super) fn positions(&self) -> Positions {
        let stored = |group| self.stored.get(&group).copied().unwrap_or(0);
        self.logs.positions().map(|(group, index)| (group, index.max(stored(group)))).collect()
    }

    /// Applies some entries. False if it needs more of the archive.
    pub(super) fn advance(&mut self) -> Result<bool, ReplayError> {
        for _ in 0..ADVANCE_ENTRIES_MAX {
            match self.logs.step(self.is_resuming.then_some(&self.stored))? {
                Some(step) => self.add(&step),
                None if self.is_resuming && self.has_resumed() => self.is_resuming = false,
                None => return Ok(false),
            }
            if self.round.is_full() {
                break;
            }
        }
        Ok(true)
    }

    /// A group without a stored position had ended, so it must end again.
    fn has_resumed(&self) -> bool {
        self.logs
            .positions()
            .all(|(group, index)| self.stored.get(&group).is_some_and(|stored| index >= *stored))
    }

    fn add(&mut self, step: &Step) {
        self.time = self.time.max(step.command.time);
        let mut events = Vec::new();
        for delta in &step.deltas {
            events.extend(changes::events(&mut self.names, &delta.edits).into_iter().map(|event| Event {
                time: delta.time,
                session: delta.session.map(|session| session.0).filter(|session| *session != 0),
                uid: delta.uid,
                region: delta.region.map(RegionId::get),
                ..event
            }));
        }
        if matches!(step.command.kind, CommandKind::Hosts(_)) || self.principals.len() >= PRINCIPALS_MAX {
            self.principals.clear();
        }
        if self.is_resuming || self.stored.get(&step.group).is_some_and(|stored| step.index <= *stored) {
            return;
        }
        let lines = audit_lines::lines(&self.names, step).into_iter();
        events.extend(lines.map(|line| Event { time: step.command.time, ..line }));
        for (position, event) in events.into_iter().enumerate() {
            let id = format!("{}.{}.{}.{position}", self.generation, step.group.0, step.index);
            let principal = event.session.and_then(|session| self.principal(step, SessionId(session)));
            self.round.add(Event { id, principal, ..event });
        }
    }

    /// The cluster has no record of a certificate that was issued offline. The line then has the hash of its name.
    fn principal(&mut self, step: &Step, session: SessionId) -> Option<String> {
        let mut states = [step.group, GroupId::ROOT].into_iter().filter_map(|group| self.logs.state(group));
        let owner = states.clone().find_map(|state| state.sessions.owner(session));
        let owner = owner.or_else(|| step.ending.get(&session).copied())?;
        let name = self.principals.entry(owner).or_insert_with(|| {
            let export = |state: &State| {
                state.exports.records().get(&owner).map(|record| record.export.principal.clone())
            };
            let found = states.find_map(|state| export(state).or_else(|| state.hosts.principal_with(owner)));
            let first = || FIRST_OPERATOR.parse().ok().filter(|first| PrincipalId::of(first) == owner);
            found
                .or_else(first)
                .map_or_else(|| format!("#{:016x}", owner.0), |principal| principal.to_string())
        });
        Some(name.clone())
    }
}
