//! G3: a chunk server keeps a part until a deletion names its incarnation, and a deleted incarnation never returns.
//! Repair would hide both mistakes, so the oracle checks parts that only the simulator stores and deletes.

use crate::{Fact, Observation, Oracle, Promise, Violation};
use mooseng_core::id::PartId;
use mooseng_core::probe;
use mooseng_sim_plan::NodeName;
use std::collections::{BTreeMap, BTreeSet};

/// A step in the requests about one part on one server. They are sent one at a time, but may arrive late.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PartStep {
    /// A reply shows this incarnation, or that the part is absent.
    Shown(Option<u64>),
    /// A deletion of this incarnation is being sent.
    Deleting(u64),
    /// That deletion got its reply.
    Deleted(u64),
}

#[derive(Default)]
struct PartHistory {
    /// The incarnation that must be there.
    kept: Option<u64>,
    /// The incarnations that a deletion has named, and those for which it has got a reply.
    named: BTreeSet<u64>,
    deleted: BTreeSet<u64>,
}

impl PartHistory {
    fn check(&mut self, step: PartStep) -> Result<(), String> {
        match step {
            PartStep::Deleting(incarnation) => {
                self.kept.take_if(|kept| *kept == incarnation);
                self.named.insert(incarnation);
            }
            PartStep::Deleted(incarnation) => drop(self.deleted.insert(incarnation)),
            PartStep::Shown(shown) => {
                if let Some(kept) = self.kept.filter(|kept| Some(*kept) != shown) {
                    return Err(format!("incarnation {kept:x} is gone, but no deletion named it"));
                }
                if let Some(deleted) = shown.filter(|shown| self.deleted.contains(shown)) {
                    return Err(format!("incarnation {deleted:x} is back after its deletion"));
                }
                let kept = shown.filter(|shown| !self.named.contains(shown));
                if std::mem::replace(&mut self.kept, kept) != kept && !self.deleted.is_empty() {
                    probe!("a part is stored again under an old name");
                }
            }
        }
        Ok(())
    }
}

pub struct Incarnations {
    parts: BTreeMap<(NodeName, PartId), PartHistory>,
    /// The servers that had a disk fault. They may lose parts and tombstones.
    faulty: BTreeSet<NodeName>,
    swaps_disks: bool,
}

impl Incarnations {
    pub fn new(swaps_disks: bool) -> Self {
        Self { parts: BTreeMap::new(), faulty: BTreeSet::new(), swaps_disks }
    }

    fn may_be_damaged(&self, node: NodeName) -> bool {
        self.faulty.contains(&node) || self.swaps_disks && !self.faulty.is_empty()
    }
}

impl Oracle for Incarnations {
    fn identity(&self) -> (&'static str, Promise) {
        ("incarnations", Promise(3))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen.fact {
            Fact::DiskFault { node, .. } => drop(self.faulty.insert(node)),
            Fact::Part { node, part, step } if !self.may_be_damaged(node) => {
                let checked = self.parts.entry((node, part)).or_default().check(step);
                return checked
                    .map_err(|what| self.violation(seen.at, format!("part {part} on {node}: {what}")));
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, feed};
    use super::PartStep::{Deleted, Deleting, Shown};
    use super::*;
    use mooseng_core::id::SliceId;

    /// Chunk server 1 gets the steps, after a disk fault on server `faulty`.
    fn passes(faulty: u32, steps: &[PartStep]) -> bool {
        let (mut oracle, script) = (Incarnations::new(false), Script::new());
        feed(&mut oracle, &script, Fact::DiskFault { node: NodeName::Chunk(faulty), silent: false }).unwrap();
        let (node, part) = (NodeName::Chunk(1), PartId { slice: SliceId::from_raw(7).unwrap(), index: 0 });
        steps.iter().all(|&step| feed(&mut oracle, &script, Fact::Part { node, part, step }).is_ok())
    }

    #[test]
    fn a_deletion_affects_only_its_incarnation_and_is_final() {
        let again = [
            Shown(Some(1)),
            Deleting(1),
            Shown(Some(1)),
            Shown(None),
            Shown(Some(2)),
            Deleting(1),
            Deleted(1),
        ];
        let then = |faulty, shown| passes(faulty, &[&again[..], &[Shown(shown)]].concat());
        assert!(then(2, Some(2)) && !then(2, None) && !then(2, Some(3)));
        assert!(then(1, None), "a damaged disk may lose parts");
        assert!(!passes(2, &[Shown(Some(1)), Deleting(1), Deleted(1), Shown(Some(1))]));
    }
}
