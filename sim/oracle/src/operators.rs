//! G9 with several groups: when an operator's call returns, every group has done its share. A chunk server is retired
//! only while all groups refuse parts on it, and reports cover the data of all groups.

use crate::{Fact, Observation, Oracle, Promise, Violation};
use mooseng_core::id::{GroupId, ServerId, SessionId};
use mooseng_core::setting::Drain;
use mooseng_meta_state::ServerMode;
use mooseng_meta_state::command::{Applied, CommandKind, Effect, ModeChange, RebalanceChange, Reply};
use mooseng_sim_plan::{Action, Plan};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, Debug)]
pub enum OperatorFact<'a> {
    /// An order for chunk servers is about to be sent. The root group may act on it before the others.
    Ordering,
    /// The order has succeeded.
    Ordered(&'a Action),
    /// The leader has reported that an evicted session is gone.
    Evicted(SessionId),
    /// The last attempt to learn which data cannot be read. `reported` is `None` if it failed.
    Searched { reported: Option<&'a DataLoss>, actual: &'a DataLoss },
    /// The last attempt to learn which failures the data survive.
    Assessed { reported: Option<&'a Survival>, actual: &'a Survival },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Survival {
    /// How many servers, hosts and racks may fail. `None` without data.
    pub failures: Option<[u32; 3]>,
    /// For each set of servers that the operator has asked about.
    pub may_stop: Vec<bool>,
}

/// The number of unreadable slices, and the sorted paths of their files.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DataLoss {
    pub slices: u64,
    pub paths: Vec<String>,
}

/// The parts of the modes on which all groups must agree in the end.
pub fn standing_orders(
    modes: impl Iterator<Item = (ServerId, ServerMode)>,
) -> Vec<(ServerId, Drain, bool, u64)> {
    modes.map(|(server, mode)| (server, mode.drain, mode.is_retired, mode.sealed)).collect()
}

#[derive(Default)]
struct GroupModel {
    modes: BTreeMap<ServerId, ServerMode>,
    /// The threshold of the last order to rebalance. 0 is an order to stop.
    rebalance_percent: u32,
    sessions: BTreeSet<SessionId>,
}

impl GroupModel {
    fn mode(&self, server: ServerId) -> ServerMode {
        self.modes.get(&server).copied().unwrap_or_default()
    }

    fn obeys(&self, action: &Action) -> bool {
        let mode = |number| self.mode(ServerId(Plan::FIRST_CHUNK_SERVER - 1 + u64::from(number)));
        match *action {
            Action::Drain { server, drain } => mode(server).drain == drain,
            Action::Maintain { server, ms } => mode(server).maintenance.is_some() == (ms > 0),
            Action::Retire { server, .. } => mode(server).is_retired,
            Action::Rebalance { percent } => self.rebalance_percent == percent,
            _ => true,
        }
    }

    fn standing_orders(&self) -> Vec<(ServerId, Drain, bool, u64)> {
        standing_orders(self.modes.iter().map(|(server, mode)| (*server, *mode)))
    }
}

#[derive(Default)]
pub struct Operators {
    groups: BTreeMap<GroupId, GroupModel>,
    evicted: BTreeSet<SessionId>,
}

impl Operators {
    /// Fails with the first group that does not satisfy a condition.
    fn all(&self, holds: impl Fn(&GroupModel) -> bool) -> Result<(), GroupId> {
        self.groups.iter().find(|(_, model)| !holds(model)).map_or(Ok(()), |(group, _)| Err(*group))
    }

    fn command(&mut self, group: GroupId, kind: &CommandKind, applied: &Applied) -> Result<(), String> {
        let model = self.groups.entry(group).or_default();
        for effect in &applied.effects {
            match *effect {
                Effect::SessionOpened(session) if self.evicted.contains(&session) => {
                    return Err(format!("{session} was reported as gone, but returns in {group}"));
                }
                Effect::SessionOpened(session) => _ = model.sessions.insert(session),
                Effect::SessionEnded(session) => _ = model.sessions.remove(&session),
                _ => {}
            }
        }
        match *kind {
            _ if applied.reply != Reply::Done => {}
            CommandKind::Rebalance(RebalanceChange::Start { threshold_percent }) => {
                model.rebalance_percent = threshold_percent
            }
            CommandKind::Rebalance(RebalanceChange::Copy(order)) => {
                model.rebalance_percent = if order.is_stopped { 0 } else { order.threshold_percent }
            }
            CommandKind::Rebalance(RebalanceChange::Stop) => model.rebalance_percent = 0,
            CommandKind::ServerMode { server, change: ModeChange::Retire { .. } }
                if !model.mode(server).is_retired =>
            {
                let is_sealed = self.all(|model| model.mode(server).sealed != 0);
                return is_sealed
                    .map_err(|other| format!("{server} is retired, although {other} takes parts on it"));
            }
            _ => {}
        }
        Ok(())
    }

    fn operator(&mut self, fact: OperatorFact<'_>) -> Result<(), String> {
        match fact {
            // A maintenance period may be over already.
            OperatorFact::Ordered(action) if self.groups[&GroupId::ROOT].obeys(action) => self
                .all(|model| model.obeys(action))
                .map_err(|group| format!("`{action}` has returned before {group} has it")),
            OperatorFact::Evicted(session) => {
                self.evicted.insert(session);
                let is_gone = self.all(|model| !model.sessions.contains(&session));
                is_gone.map_err(|group| format!("{session} was reported as gone, but {group} has it"))
            }
            OperatorFact::Assessed { reported, actual } if reported != Some(actual) => {
                Err(format!("the operator learns of {reported:?} instead of {actual:?}"))
            }
            OperatorFact::Searched { reported, actual } if reported != Some(actual) => {
                Err(format!("the operator learns of {reported:?} instead of {actual:?}"))
            }
            _ => Ok(()),
        }
    }
}

impl Oracle for Operators {
    fn identity(&self) -> (&'static str, Promise) {
        ("operators", Promise(9))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        if self.groups.is_empty() {
            self.groups =
                seen.history.owners().groups().map(|group| (group, GroupModel::default())).collect();
        }
        let group = seen.source.unwrap_or(GroupId::ROOT);
        let checked = match seen.fact {
            Fact::Command { command, applied, .. } => self.command(group, &command.kind, applied),
            Fact::ServerModes { modes, .. } => {
                self.groups.entry(group).or_default().modes = modes.clone();
                Ok(())
            }
            Fact::Operator(fact) => self.operator(fact),
            Fact::Drained { .. }
                if self.groups[&group].rebalance_percent != self.groups[&GroupId::ROOT].rebalance_percent =>
            {
                Err(format!("{group} never gets the last order to rebalance"))
            }
            Fact::Drained { .. } => {
                let [own, root] = [group, GroupId::ROOT].map(|group| self.groups[&group].standing_orders());
                let is_final = own == root && own.iter().all(|(.., sealed)| *sealed == 0);
                is_final
                    .then_some(())
                    .ok_or_else(|| format!("{group} ends with {own:?}, the root group with {root:?}"))
            }
            _ => Ok(()),
        };
        checked.map_err(|what| self.violation(seen.at, what))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, apply};
    use super::*;

    #[test]
    fn a_retirement_needs_the_seal_of_every_group() {
        let server = ServerId(101);
        for (sealed, passes) in [([7, 7], true), ([7, 0], false)] {
            let mut oracle = Operators::default();
            for (group, sealed) in (1..).map(GroupId).zip(sealed) {
                oracle.groups.entry(group).or_default().modes.entry(server).or_default().sealed = sealed;
            }
            let retire = CommandKind::ServerMode { server, change: ModeChange::Retire { checked: 7 } };
            assert_eq!(apply(&mut oracle, &Script::new(), (retire, Reply::Done), &[]).is_ok(), passes);
        }
    }
}
