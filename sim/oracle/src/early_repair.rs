//! G9: a new leader declares no chunk server lost before the full timeout. Until then it moves a part only because of
//! damage, a drain or a rebalance, or to another rack or pool. Otherwise every election could rebuild whole servers.
//!
//! Only the root group's leader listens to chunk servers. So for the leader of another group, the time counts from the
//! root group's last election before its own.

use crate::{Fact, Observation, Oracle, Promise, Violation, seconds};
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, ServerId};
use mooseng_core::label::DiskKind;
use mooseng_core::time::Instant;
use mooseng_meta_state::command::{CommandKind, ModeChange};
use mooseng_sim_plan::NodeName;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Default)]
pub struct EarlyRepair {
    lost_after: Duration,
    may_be_damaged: bool,
    has_rebalanced: bool,
    places: BTreeMap<ServerId, (Box<str>, DiskKind)>,
    /// The disks that share a host. Repair spreads parts from them to other hosts.
    neighbours: BTreeSet<ServerId>,
    /// The servers whose labels have changed.
    labelled: BTreeSet<ServerId>,
    /// The servers that have been draining or are retired.
    leaving: BTreeSet<ServerId>,
    /// Since when the leader of each group and term can have known of a silence.
    elected: BTreeMap<(GroupId, u64), Instant>,
    root_elected: Option<Instant>,
    /// The source of the move that is being applied. Only the event that follows has its term.
    source: Option<ServerId>,
}

impl EarlyRepair {
    pub fn new(lost_after: Duration) -> Self {
        // The leader's clock may run 1 % fast.
        Self { lost_after: lost_after * 99 / 100, ..Self::default() }
    }
}

impl Oracle for EarlyRepair {
    fn identity(&self) -> (&'static str, Promise) {
        ("early-repair", Promise(9))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen.fact {
            Fact::DiskFault { node: NodeName::Chunk(_), .. } => self.may_be_damaged = true,
            Fact::Event { event: Event::Elected { group, term, .. }, .. } => {
                if *group == GroupId::ROOT {
                    self.root_elected = Some(seen.at);
                }
                self.elected.insert((*group, *term), self.root_elected.unwrap_or(seen.at));
            }
            Fact::ServerModes { modes, .. } => {
                let leaving = modes.iter().filter(|(_, mode)| mode.is_draining() || mode.is_retired);
                self.leaving.extend(leaving.map(|(server, _)| *server));
            }
            Fact::Command { command, .. } => match &command.kind {
                CommandKind::Rebalance(_) => self.has_rebalanced = true,
                CommandKind::RegisterServer { server, process, rack, kind, .. } => {
                    if server != process {
                        self.neighbours.extend([*server, *process]);
                    }
                    _ = self.places.insert(*server, (rack.clone(), *kind))
                }
                CommandKind::ServerMode { server, change: ModeChange::Label(_) } => {
                    _ = self.labelled.insert(*server)
                }
                CommandKind::MovePart { source: Some(source), target: Some(target), .. }
                    if !self.may_be_damaged
                        && !self.has_rebalanced
                        && !self.leaving.contains(source)
                        && (!self.neighbours.contains(source) || self.neighbours.contains(target))
                        && !self.labelled.contains(target)
                        && self.places.get(source) == self.places.get(target) =>
                {
                    self.source = Some(*source);
                }
                _ => {}
            },
            Fact::Event { event: Event::Applied { group, term, .. }, .. } => {
                if let (Some(source), Some(elected)) =
                    (self.source.take(), self.elected.get(&(*group, *term)))
                    && seen.at < *elected + self.lost_after
                {
                    let after = seconds(seen.at.since(*elected));
                    return Err(self
                        .violation(seen.at, format!("a part left {source} only {after} after an election")));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{GROUP, Script, apply, elected, observe};
    use super::*;
    use mooseng_core::id::{ReplicaId, SliceId};
    use mooseng_meta_state::command::Reply;

    fn may_move_after(seconds: u64) -> bool {
        let (mut script, mut oracle) = (Script::new(), EarlyRepair::new(Duration::from_secs(60)));
        observe(&mut oracle, &script, &elected(1, 2)).unwrap();
        script.wait(Duration::from_secs(seconds));
        let (slice, source, target) = (SliceId::from_raw(7).unwrap(), Some(ServerId(1)), Some(ServerId(2)));
        apply(
            &mut oracle,
            &script,
            (CommandKind::MovePart { slice, index: 0, source, target }, Reply::Done),
            &[],
        )
        .unwrap();
        let applied = Event::Applied {
            group: GROUP,
            replica: ReplicaId(1),
            index: 5,
            term: 2,
            hash: 0,
            request: None,
            stamp: None,
        };
        observe(&mut oracle, &script, &applied).is_ok()
    }

    #[test]
    fn a_new_leader_waits_before_it_replaces_a_server() {
        assert!(may_move_after(60) && !may_move_after(1));
    }
}
