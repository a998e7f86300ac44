//! G15: builds of different levels run together, and an upgrade can be undone until it is finished.
//!
//! - The level rises only if every server has run the new build, without a pending downgrade, since `finish` was called.
//! - Until then, no command of a higher level enters the log, and no server refuses the cluster.
//! - Afterwards, an old build applies nothing.
//! - No group is ahead of the root group, and none is behind it when `finish` returns.

use crate::{Fact, Observation, Oracle, Promise, Violation};
use mooseng_core::event::Event;
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::{GroupId, ReplicaId, ServerId};
use mooseng_core::level::Level;
use mooseng_core::time::Instant;
use mooseng_meta_state::command::CommandKind;
use mooseng_sim_plan::{NodeName, Plan};
use std::collections::{BTreeMap, BTreeSet};

/// What the operator of an upgrade does and sees.
#[derive(Clone, Copy, Debug)]
pub enum UpgradeFact<'a> {
    /// A server starts a build whose newest level is `level`.
    Started {
        node: NodeName,
        level: Level,
    },
    /// A server is asked to restart into such a build.
    Requested {
        node: NodeName,
        level: Level,
    },
    /// A server restarts with permission, while these slices are live.
    Permitted {
        node: NodeName,
        slices: &'a [SliceInfo],
    },
    /// A server has stopped itself.
    Halted {
        node: NodeName,
        reason: &'a str,
    },
    FinishCalled,
    /// A group other than the root has risen to this level.
    Copied {
        group: GroupId,
        level: Level,
    },
    /// `finish` has returned `level`, while these groups were below it.
    Finished {
        level: Level,
        behind: &'a [GroupId],
    },
    /// A client has completed the step that it began at this time.
    StepEnded {
        began: Instant,
    },
    /// The healed cluster has not completed the upgrade in time. These servers still wait to restart.
    Unfinished {
        waiting: &'a [NodeName],
    },
}

pub fn is_level_refusal(reason: &str) -> bool {
    reason.contains("has format level")
}

/// The members of the group, according to the latest leader.
#[derive(Default)]
pub(super) struct Roster {
    /// The latest term, with its leader and the time of the election.
    pub(super) leader: Option<(u64, NodeName, Instant)>,
    nodes: BTreeMap<ReplicaId, NodeName>,
    /// The voters and learners that each server knows.
    members: BTreeMap<NodeName, [Vec<ReplicaId>; 2]>,
}

impl Roster {
    pub(super) fn observe(&mut self, seen: &Observation<'_>) {
        let Fact::Event { node, event } = seen.fact else { return };
        match event {
            Event::Elected { term, .. } => self.leader = self.leader.max(Some((*term, node, seen.at))),
            Event::Recovered { replica, .. } => _ = self.nodes.insert(*replica, node),
            Event::Members { voters, learners, .. } => {
                _ = self.members.insert(node, [voters.clone(), learners.clone()])
            }
            _ => {}
        }
    }

    fn with_role(&self, role: usize) -> impl Iterator<Item = NodeName> {
        let members = self.leader.and_then(|(_, leader, _)| self.members.get(&leader));
        members
            .into_iter()
            .flat_map(move |members| &members[role])
            .filter_map(|replica| self.nodes.get(replica).copied())
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = NodeName> {
        self.with_role(0)
    }

    fn members(&self) -> impl Iterator<Item = NodeName> {
        self.voters().chain(self.with_role(1))
    }
}

pub(super) fn chunk_node(server: ServerId) -> NodeName {
    NodeName::Chunk(server.0.saturating_sub(Plan::FIRST_CHUNK_SERVER - 1) as u32)
}

pub struct Levels {
    level: Level,
    roster: Roster,
    registered: BTreeSet<NodeName>,
    /// The level of each server's latest build, and of the one that it waits to start.
    running: BTreeMap<NodeName, Level>,
    next: BTreeMap<NodeName, Level>,
    /// For each call of `finish`, the members that have been old ever since. Any call may still take effect.
    calls: Vec<BTreeSet<NodeName>>,
    /// The index at which the level rose. 0 until its replica has reported it.
    raised_at: Option<u64>,
}

impl Levels {
    pub fn new(level: Level) -> Self {
        let (roster, registered, running, next, calls) = Default::default();
        Self { level, roster, registered, running, next, calls, raised_at: None }
    }

    fn runs_old(&self, node: NodeName) -> bool {
        self.running.get(&node).is_some_and(|level| *level < Level::TEST)
    }

    fn old_servers(&self) -> BTreeSet<NodeName> {
        let returns = |node| self.next.get(&node).is_some_and(|level| *level < Level::TEST);
        let servers = self.roster.members().chain(self.registered.iter().copied());
        servers.filter(|node| self.runs_old(*node) || returns(*node)).collect()
    }

    fn may_be_raised(&self) -> bool {
        self.calls.iter().any(BTreeSet::is_empty)
    }

    fn check_command(&mut self, kind: &CommandKind) -> Option<String> {
        match kind {
            CommandKind::RegisterServer { server, .. } => _ = self.registered.insert(chunk_node(*server)),
            CommandKind::RaiseLevel { .. } if !self.may_be_raised() => {
                return Some(format!("the level rose, although {:?} had an old build", self.calls.last()));
            }
            CommandKind::RaiseLevel { level } => {
                (self.level, self.raised_at) = (*level, self.raised_at.or(Some(0)))
            }
            _ => {}
        }
        (kind.level() > self.level).then(|| format!("{kind:?} entered the log at level {}", self.level))
    }

    fn check(&mut self, fact: &Fact<'_>) -> Option<String> {
        match *fact {
            Fact::Command { command, .. } => return self.check_command(&command.kind),
            Fact::Event {
                node,
                event:
                    &(Event::Applied { index, .. }
                    | Event::SnapshotInstalled { index, .. }
                    | Event::Recovered { applied: index, .. }),
            } => {
                let raised_at = self.raised_at.map(|at| if at == 0 { index } else { at })?;
                self.raised_at = Some(raised_at);
                let is_wrong = index >= raised_at && self.runs_old(node);
                return is_wrong
                    .then(|| format!("the old build of {node} has a state of level {}", self.level));
            }
            Fact::Upgrade(UpgradeFact::Halted { node, reason }) => {
                let is_wrong = is_level_refusal(reason) && !(self.may_be_raised() && self.runs_old(node));
                return is_wrong
                    .then(|| format!("{node} must be able to run at level {}: {reason}", self.level));
            }
            Fact::Upgrade(UpgradeFact::Permitted { node, .. }) => {
                let is_wrong = self.next.get(&node).is_some_and(|next| *next < self.level);
                return is_wrong
                    .then(|| format!("{node} may restart into a build below level {}", self.level));
            }
            Fact::Upgrade(UpgradeFact::Copied { group, level }) if level > self.level => {
                return Some(format!("{group} has level {level} before the root group"));
            }
            Fact::Upgrade(UpgradeFact::Finished { level, behind }) if !behind.is_empty() => {
                return Some(format!("the upgrade is finished, but {behind:?} lack level {level}"));
            }
            Fact::Upgrade(UpgradeFact::Started { node, level }) => {
                self.running.insert(node, level);
                self.next.remove(&node);
            }
            Fact::Upgrade(UpgradeFact::Requested { node, level }) => _ = self.next.insert(node, level),
            Fact::Upgrade(UpgradeFact::FinishCalled) => self.calls.push(self.old_servers()),
            Fact::Event { event: Event::Members { .. } | Event::Elected { .. }, .. } => {}
            _ => return None,
        }
        let old = self.old_servers();
        self.calls.iter_mut().for_each(|servers| servers.retain(|node| old.contains(node)));
        None
    }
}

impl Oracle for Levels {
    fn identity(&self) -> (&'static str, Promise) {
        ("levels", Promise(15))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        self.roster.observe(seen);
        self.check(&seen.fact).map_or(Ok(()), |what| Err(self.violation(seen.at, what)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_level_rises_only_after_the_last_server_has_the_new_build() {
        let (mut oracle, node) = (Levels::new(Level::OLDEST), NodeName::Chunk(1));
        let raise = CommandKind::RaiseLevel { level: Level::TEST };
        oracle.registered.insert(node);
        for fact in [UpgradeFact::Started { node, level: Level::OLDEST }, UpgradeFact::FinishCalled] {
            assert_eq!(oracle.check(&Fact::Upgrade(fact)), None);
        }
        assert!(oracle.check_command(&raise).is_some());
        assert_eq!(oracle.check(&Fact::Upgrade(UpgradeFact::Started { node, level: Level::TEST })), None);
        assert_eq!(oracle.check_command(&raise), None);
    }
}
