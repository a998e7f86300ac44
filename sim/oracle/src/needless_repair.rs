//! G9: a cluster without faults, drains, rebalances or changes of pools repairs nothing. Only the first slices are
//! exempt, because their writers may not have known all chunk servers: repair may complete them, and move their parts
//! to other racks.

use crate::{Fact, Observation, Oracle, Promise, Violation};
use mooseng_client::data::SliceStoreConfig;
use mooseng_core::event::Event;
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::namespace::Answer;
use mooseng_core::time::Instant;
use mooseng_meta_state::command::{CommandKind, Reply};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Max time for a client to fetch the list of chunk servers.
const FETCH_MAX: Duration = Duration::from_millis(100);

#[derive(Default)]
pub struct NeedlessRepair {
    disturbed: bool,
    racks: BTreeMap<ServerId, Box<str>>,
    /// The disks that share a host.
    neighbours: BTreeSet<ServerId>,
    /// From then on, every client knows all registered chunk servers.
    known_from: Instant,
    /// The slices that were granted since.
    informed: BTreeSet<SliceId>,
}

impl NeedlessRepair {
    fn is_justified(&self, slice: SliceId, source: Option<ServerId>, target: Option<ServerId>) -> bool {
        let rack = |server: Option<ServerId>| self.racks.get(&server?);
        let shares_host =
            |server: Option<ServerId>| server.is_some_and(|disk| self.neighbours.contains(&disk));
        let spreads = rack(source) != rack(target) || (shares_host(source) && !shares_host(target));
        !self.informed.contains(&slice) && spreads
    }
}

impl Oracle for NeedlessRepair {
    fn identity(&self) -> (&'static str, Promise) {
        ("needless-repair", Promise(9))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        self.disturbed |= match seen.fact {
            Fact::WentDown { .. } | Fact::FaultBegan { .. } => true,
            // A new leader does not know which chunk servers are alive.
            Fact::Event { event: Event::Elected { .. }, .. } => !self.racks.is_empty(),
            Fact::ServerModes { .. } | Fact::Operator(_) => true,
            Fact::Command { command, .. } => {
                matches!(command.kind, CommandKind::Rebalance(_) | CommandKind::Classes(_))
            }
            _ => false,
        };
        let (Fact::Command { command, applied, .. }, false) = (&seen.fact, self.disturbed) else {
            return Ok(());
        };
        match (&command.kind, &applied.reply) {
            (CommandKind::RegisterServer { server, process, rack, .. }, _) => {
                if server != process {
                    self.neighbours.extend([*server, *process]);
                }
                let config = SliceStoreConfig::default();
                self.known_from = seen.at + config.table_age + config.backoff.max + FETCH_MAX;
                self.racks.insert(*server, rack.clone());
                self.informed.clear();
            }
            (_, Reply::Outcome { outcome: Ok(Answer::Slices { first, count }), .. })
                if seen.at >= self.known_from =>
            {
                self.informed.extend((0..u64::from(*count)).filter_map(|ahead| first.plus(ahead)));
            }
            (&CommandKind::MovePart { slice, index, source, target }, _)
                if !self.is_justified(slice, source, target) =>
            {
                let what =
                    format!("part {index} of {slice} moved from {source:?} to {target:?} without a fault");
                return Err(self.violation(seen.at, what));
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, apply, feed, request};
    use super::*;
    use mooseng_core::namespace::Op;
    use mooseng_sim_model::testing::file;

    /// Servers 1 and 3 share a rack. A slice is granted after `seconds`, and its part moves away from server 1.
    fn may_move(seconds: u64, fault: bool, target: u64) -> bool {
        let (mut script, mut oracle) = (Script::new(), NeedlessRepair::default());
        for (server, rack) in [(1, "a"), (2, "b"), (3, "a")] {
            let kind = CommandKind::RegisterServer {
                server: ServerId(server),
                process: ServerId(server),
                kind: Default::default(),
                address: "x".into(),
                rack: rack.into(),
            };
            apply(&mut oracle, &script, (kind, Reply::Done), &[]).unwrap();
        }
        script.wait(Duration::from_secs(seconds));
        let slice = SliceId::from_raw(7).unwrap();
        let granted = Ok(Answer::Slices { first: slice, count: 1 });
        apply(&mut oracle, &script, request(1, Op::GrantSlices { inode: file(2), count: 1 }, granted), &[])
            .unwrap();
        if fault {
            feed(&mut oracle, &script, Fact::FaultBegan { excuses: true }).unwrap();
        }
        let kind = CommandKind::MovePart {
            slice,
            index: 0,
            source: Some(ServerId(1)),
            target: Some(ServerId(target)),
        };
        apply(&mut oracle, &script, (kind, Reply::Done), &[]).is_ok()
    }

    #[test]
    fn a_repair_needs_a_fault_or_an_uninformed_writer() {
        assert!(!may_move(9, false, 2) && !may_move(0, false, 3));
        assert!(may_move(9, true, 2) && may_move(0, false, 2));
    }
}
