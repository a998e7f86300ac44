//! G10: a full disk is reported to clients. Changes that grow the tree are refused while the leader's disk is
//! full, and only then. Changes that free space are never refused for lack of space. Changes that add extents
//! are refused only while the memory for file maps is full. While a majority of the voters has space, growth must
//! wait for a handover before it fails.

use super::full_maps::{FullMaps, extents_added};
use crate::history::{Ending, Operation};
use crate::{Fact, Observation, Oracle, Promise, Violation};
use mooseng_core::event::Event;
use mooseng_core::id::ReplicaId;
use mooseng_core::namespace::{Op, RenameMode};
use mooseng_core::time::Instant;
use mooseng_sim_plan::NodeName;
use std::collections::BTreeMap;
use std::time::Duration;

/// A full leader lets growth wait for 3 s, but its clock may run fast.
const GROWTH_WAIT_MIN: Duration = Duration::from_secs(2);

pub struct FreeSpace {
    maps: FullMaps,
    /// The servers that report a full disk, and since when.
    short: BTreeMap<NodeName, Instant>,
    /// The replicas whose disks were ever full, with the start of a shortage that has not ended. A node that learned
    /// of one may not know yet that space is free again.
    ever_full: BTreeMap<(NodeName, ReplicaId), Option<Instant>>,
    /// The size of the smallest set of voters so far.
    voters_min: usize,
    /// An earlier shortage has outlasted the wait for a handover, or any of several groups was short.
    is_excused: bool,
    /// The latest term. `leader` is its leader and the time of the election.
    term: u64,
    leader: Option<(NodeName, Instant)>,
}

/// Whether the operation grows the state. Duplicates [`Op::grows`] on purpose, because that function is under
/// test.
fn grows(operation: &Op) -> bool {
    matches!(
        operation,
        Op::Mkdir { .. }
            | Op::Create { .. }
            | Op::CreateUnnamed { .. }
            | Op::Rename { mode: RenameMode::Whiteout | RenameMode::KeepWhiteout, .. }
            | Op::Symlink { .. }
            | Op::Mknod { .. }
            | Op::Link { .. }
            | Op::SetXattr { .. }
            | Op::GrantSlices { .. }
            | Op::CopyRange { .. }
    )
}

impl FreeSpace {
    pub fn new(extents_max: u64) -> Self {
        let maps = FullMaps::new(extents_max);
        Self {
            maps,
            short: BTreeMap::new(),
            ever_full: BTreeMap::new(),
            voters_min: usize::MAX,
            is_excused: false,
            term: 0,
            leader: None,
        }
    }

    fn has_long_shortage(&self, at: Instant) -> bool {
        self.ever_full.values().flatten().any(|since| at.since(*since) >= GROWTH_WAIT_MIN)
    }

    /// Checks that a refusal for lack of space was justified.
    fn check_refused(&self, at: Instant, number: usize, operations: &[Operation]) -> Result<(), String> {
        let operation = &operations[number];
        let grows = operation.change().is_some_and(grows);
        let may_lack_majority = 2 * self.ever_full.len() >= self.voters_min;
        if grows && (may_lack_majority || self.is_excused || self.has_long_shortage(at)) {
            return Ok(());
        }
        if extents_added(operation) > 0 {
            let what = || format!("{operation} was refused for lack of space, but map memory is not full");
            return self.maps.denied_last(operation).map(drop).ok_or_else(what);
        }
        if !grows {
            return Err(format!("{operation} was refused for lack of space, but it needs none"));
        }
        if !self.ever_full.is_empty() {
            return Err(format!(
                "{operation} was refused for lack of space, but it should wait for a handover"
            ));
        }
        Err(format!("{operation} was refused for lack of space, but no disk was full"))
    }

    /// Checks that the leader did not accept growth while its disk was full.
    fn check_accepted(&self, operation: &Operation) -> Result<(), String> {
        let Ending::Answered { outcome: Ok(_), cached: false, .. } = operation.ending else { return Ok(()) };
        let Some((leader, elected)) = self.leader else { return Ok(()) };
        let Some(short) = self.short.get(&leader) else { return Ok(()) };
        if operation.change().is_some_and(grows) && operation.called > elected.max(*short) {
            return Err(format!("{operation} was executed by {leader}, whose disk is full since {short}"));
        }
        Ok(())
    }

    fn event(&mut self, at: Instant, node: NodeName, event: &Event) {
        match event {
            Event::DiskSpace { short: true, replica, .. } => {
                self.ever_full.entry((node, *replica)).or_default().get_or_insert(at);
                self.short.entry(node).or_insert(at);
            }
            Event::DiskSpace { short: false, replica, .. } => {
                self.is_excused |= self.has_long_shortage(at);
                self.ever_full.insert((node, *replica), None);
                self.short.remove(&node);
            }
            Event::Members { voters, .. } if !voters.is_empty() => {
                self.voters_min = self.voters_min.min(voters.len())
            }
            // A restarted replica has not checked its free space yet.
            Event::Recovered { .. } => drop(self.short.remove(&node)),
            Event::Elected { term, .. } if *term > self.term => {
                self.term = *term;
                self.leader = Some((node, at));
            }
            Event::SteppedDown { term, .. } if *term == self.term => self.leader = None,
            _ => {}
        }
    }
}

impl Oracle for FreeSpace {
    fn identity(&self) -> (&'static str, Promise) {
        ("space", Promise(10))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        self.maps.observe(seen);
        let (number, result) = match seen.fact {
            Fact::Event { node, event } => {
                self.event(seen.at, node, event);
                return Ok(());
            }
            Fact::WentDown { node, .. } => {
                self.short.remove(&node);
                return Ok(());
            }
            Fact::GroupShortOfSpace => {
                self.is_excused = true;
                return Ok(());
            }
            Fact::NoSpace { number } => {
                (number, self.check_refused(seen.at, number, seen.history.operations()))
            }
            Fact::Ended { number } => (number, self.check_accepted(&seen.history.operations()[number])),
            _ => return Ok(()),
        };
        result.map_err(|what| self.violation(seen.at, what).of_operation(number))
    }
}

#[cfg(test)]
mod tests {
    use super::super::Down;
    use super::super::testing::{GROUP, Script, feed};
    use super::*;
    use crate::history::CallInput;
    use mooseng_core::id::InodeId;
    use mooseng_core::namespace::Name;

    const NODE: NodeName = NodeName::Server(1);

    fn disk_space(short: bool) -> Event {
        Event::DiskSpace { group: GROUP, replica: ReplicaId(1), short, free_bytes: 7, reserved_bytes: 8 }
    }

    fn report(oracle: &mut FreeSpace, script: &Script, event: &Event) {
        assert_eq!(feed(oracle, script, Fact::Event { node: NODE, event }), Ok(()));
    }

    /// An oracle that has observed a leader with a full disk.
    fn full(script: &mut Script) -> FreeSpace {
        let mut oracle = FreeSpace::new(100);
        report(&mut oracle, script, &Event::Elected { group: GROUP, replica: ReplicaId(1), term: 3 });
        report(&mut oracle, script, &disk_space(true));
        script.wait(Duration::from_secs(1));
        oracle
    }

    #[test]
    fn refusing_a_change_that_needs_no_space_is_found() {
        let mut script = Script::new();
        let mut oracle = full(&mut script);
        script.wait(GROWTH_WAIT_MIN);
        let grown = script.call_mkdir(0, "a");
        assert_eq!(feed(&mut oracle, &script, Fact::NoSpace { number: grown }), Ok(()));
        let name = Name::new(b"a".to_vec()).unwrap();
        let freed = script.call(0, CallInput::Change(Op::Rmdir { parent: InodeId::ROOT, name }));
        let violation = feed(&mut oracle, &script, Fact::NoSpace { number: freed }).unwrap_err();
        assert_eq!((violation.oracle, violation.operation), ("space", Some(freed)));
        assert!(violation.what.ends_with("but it needs none"), "{violation}");
    }

    #[test]
    fn an_early_refusal_is_found_if_a_majority_has_space() {
        for (count, is_allowed) in [(1, true), (2, true), (3, false)] {
            let mut script = Script::new();
            let mut oracle = full(&mut script);
            let (voters, learners) = ((1..=count).map(ReplicaId).collect(), Vec::new());
            report(
                &mut oracle,
                &script,
                &Event::Members { group: GROUP, replica: ReplicaId(1), voters, learners },
            );
            let number = script.call_mkdir(0, "a");
            assert_eq!(feed(&mut oracle, &script, Fact::NoSpace { number }).is_ok(), is_allowed);
        }
    }

    #[test]
    fn a_refusal_without_a_full_disk_is_found() {
        let mut script = Script::new();
        let number = script.call_mkdir(0, "a");
        let violation = feed(&mut FreeSpace::new(100), &script, Fact::NoSpace { number }).unwrap_err();
        assert!(violation.what.ends_with("but no disk was full"), "{violation}");
    }

    #[test]
    fn growth_accepted_on_a_full_disk_is_found() {
        let mut script = Script::new();
        let mut oracle = full(&mut script);
        let created = script.mkdir(0, "a");
        let ended = Fact::Ended { number: created.number };
        let violation = feed(&mut oracle, &script, ended.clone()).unwrap_err();
        assert!(violation.what.contains("meta-1, whose disk is full"), "{violation}");
        let down = Fact::WentDown { node: NODE, how: Down::Paused };
        for excuse in [down, Fact::Event { node: NODE, event: &disk_space(false) }] {
            let mut oracle = full(&mut Script::new());
            assert_eq!(feed(&mut oracle, &script, excuse), Ok(()));
            assert_eq!(feed(&mut oracle, &script, ended.clone()), Ok(()));
        }
    }

    #[test]
    fn growth_requested_before_the_disk_filled_passes() {
        let mut script = Script::new();
        let created = script.mkdir(0, "a");
        script.wait(Duration::from_secs(1));
        let mut oracle = full(&mut script);
        assert_eq!(feed(&mut oracle, &script, Fact::Ended { number: created.number }), Ok(()));
    }
}
