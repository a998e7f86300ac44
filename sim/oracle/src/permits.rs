//! G15: a permitted restart costs neither the quorum nor a slice, and clients do not notice it. A healed cluster
//! permits every restart in the end.

use super::upgrades::{Roster, UpgradeFact, chunk_node};
use crate::{Down, Fact, Observation, Oracle, Promise, RunSettings, Violation, seconds};
use mooseng_core::event::Event;
use mooseng_core::extent::SliceInfo;
use mooseng_core::time::Instant;
use mooseng_sim_plan::NodeName;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// No leader can know of a more recent failure: a survey and its permit may each take 0.7 s.
const UNKNOWN_MAX: Duration = Duration::from_millis(1_500);

#[derive(Default)]
pub struct Permits {
    pause_max: Option<Duration>,
    lost_after: Duration,
    /// The operator may have switched these servers off.
    retiring: BTreeSet<NodeName>,
    roster: Roster,
    leading: BTreeSet<NodeName>,
    /// Since when servers are down, for any reason and with a permit.
    down: BTreeMap<NodeName, Instant>,
    restarting: BTreeMap<NodeName, Instant>,
    first_request: Option<Instant>,
}

impl Permits {
    pub fn new(settings: &RunSettings) -> Self {
        let (pause_max, lost_after, retiring) =
            (settings.pause_max, settings.lost_after, settings.retiring.clone());
        Self { pause_max, lost_after, retiring, ..Self::default() }
    }

    fn check_permit(&self, node: NodeName, slices: &[SliceInfo], now: Instant) -> Option<String> {
        let counts = |other: NodeName| other != node && !self.retiring.contains(&other);
        // A restart that takes as long as a loss counts as one.
        let is_under_way =
            |(other, at): &(&NodeName, &Instant)| counts(**other) && now.since(**at) < self.lost_after / 2;
        if let Some((other, _)) = self.restarting.iter().find(is_under_way) {
            return Some(format!("{other} is restarting"));
        }
        let is_down =
            |other| counts(other) && self.down.get(&other).is_some_and(|at| now.since(*at) > UNKNOWN_MAX);
        if let Some(voter) = self.roster.voters().find(|voter| is_down(*voter)) {
            return Some(format!("the voter {voter} is down"));
        }
        let is_latest = self.roster.leader.is_some_and(|(_, leader, at)| leader == node && at < now);
        if is_latest && self.leading.contains(&node) && self.roster.voters().count() > 1 {
            return Some("it leads".to_owned());
        }
        let becomes_unreadable = |info: &&SliceInfo| {
            let holders = || info.parts.iter().flatten().map(|server| chunk_node(*server));
            let left = holders().filter(|holder| *holder != node && !is_down(*holder)).count();
            info.class.parity() > 0
                && holders().any(|holder| holder == node)
                && left < usize::from(info.class.data())
        };
        slices.iter().find(becomes_unreadable).map(|info| format!("{} cannot be read without it", info.slice))
    }

    fn check(&mut self, fact: &Fact<'_>, now: Instant) -> Option<String> {
        match *fact {
            Fact::Event { node, event: Event::Elected { .. } } => _ = self.leading.insert(node),
            Fact::Event { node, event: Event::SteppedDown { .. } } => _ = self.leading.remove(&node),
            Fact::WentDown { node, how: Down::Crashed | Down::Halted } => {
                self.leading.remove(&node);
                self.down.entry(node).or_insert(now);
            }
            Fact::Upgrade(UpgradeFact::Started { node, .. }) => {
                self.down.remove(&node);
                self.restarting.remove(&node);
            }
            Fact::Upgrade(UpgradeFact::Requested { .. }) => _ = self.first_request.get_or_insert(now),
            Fact::Upgrade(UpgradeFact::Permitted { node, slices }) => {
                self.restarting.insert(node, now);
                return self
                    .check_permit(node, slices, now)
                    .map(|why| format!("{node} may restart, although {why}"));
            }
            Fact::Upgrade(UpgradeFact::StepEnded { began }) => {
                let took = now.since(began.max(self.first_request?));
                return (took > self.pause_max?).then(|| format!("a client waited for {}", seconds(took)));
            }
            Fact::Upgrade(UpgradeFact::Unfinished { waiting }) => {
                return Some(format!(
                    "the healed cluster does not finish its upgrade; {waiting:?} wait to restart"
                ));
            }
            _ => {}
        }
        None
    }
}

impl Oracle for Permits {
    fn identity(&self) -> (&'static str, Promise) {
        ("permits", Promise(15))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        self.roster.observe(seen);
        self.check(&seen.fact, seen.at).map_or(Ok(()), |what| Err(self.violation(seen.at, what)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::class::StorageClass;
    use mooseng_core::id::{ServerId, SliceId};

    #[test]
    fn the_last_readable_copy_must_not_restart() {
        let (mut oracle, later) = (Permits::default(), Instant::ZERO + 2 * UNKNOWN_MAX);
        let parts = vec![Some(ServerId(101)), Some(ServerId(102))];
        let slices = [SliceInfo::stored(SliceId::from_raw(1).unwrap(), StorageClass::default(), 9, parts)];
        assert_eq!(oracle.check_permit(NodeName::Chunk(1), &slices, later), None);
        oracle.check(&Fact::WentDown { node: NodeName::Chunk(2), how: Down::Crashed }, Instant::ZERO);
        assert!(oracle.check_permit(NodeName::Chunk(1), &slices, later).is_some());
        assert_eq!(oracle.check_permit(NodeName::Chunk(3), &slices, later), None);
    }
}
