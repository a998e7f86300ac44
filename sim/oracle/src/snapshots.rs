//! G10: an idle replica keeps at most two snapshots: its newest one, and an older one that a peer was fetching. The
//! newest one is readable, or the next restart would lose the replica. No snapshot is unfinished or overdue.
//! After healing, no replica writes the same snapshot again and again.
//!
//! A snapshot beyond the replica's checkpoint does not count, because it may be about to become the newest.

use crate::{Fact, Observation, Oracle, Promise, Violation};
use mooseng_core::event::Event;
use mooseng_sim_plan::NodeName;
use std::collections::BTreeMap;

const SNAPSHOTS_MAX: usize = 2;
/// Max snapshots of one index. A replica writes another each time that a peer's fetch finds it damaged.
const REWRITES_MAX: u32 = 16;

/// The snapshots on a replica's disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredSnapshots {
    /// The index of the snapshot that the journal points to.
    pub newest: u64,
    /// The result of restoring a state from that snapshot.
    pub restored: Result<(), String>,
    pub indexes: Vec<u64>,
    /// The file of an unfinished snapshot.
    pub partial: Option<String>,
    /// The entries since the newest snapshot, if they are enough for another one.
    pub overdue: Option<u64>,
}

impl StoredSnapshots {
    /// Describes the first defect. `may_be_damaged` excuses an unreadable snapshot.
    pub fn defect(&self, may_be_damaged: bool) -> Option<String> {
        let Self { newest, restored, indexes, partial, overdue } = self;
        if let Some(name) = partial {
            return Some(format!("keeps the unfinished snapshot {name}"));
        }
        if let Some(entries) = overdue {
            return Some(format!("has taken no snapshot for {entries} entries"));
        }
        if let (Err(why), false) = (restored, may_be_damaged) {
            return Some(format!("cannot restore its newest snapshot: {why}"));
        }
        let kept = indexes.iter().filter(|index| *index <= newest).count();
        (kept > SNAPSHOTS_MAX).then(|| format!("keeps the snapshots {indexes:?}, but needs only {newest}"))
    }
}

/// The bytes of log after a snapshot that are enough for the next one.
pub fn log_bytes_due(snapshot_bytes: u64) -> u64 {
    snapshot_bytes * 3 / 4
}

#[derive(Default)]
pub struct SnapshotFiles {
    /// A fault may have damaged a disk. Swaps can carry the damage to any server.
    may_be_damaged: bool,
    is_healed: bool,
    /// How often each server has written the snapshot of an index since healing.
    written: BTreeMap<(NodeName, u64), u32>,
}

impl Oracle for SnapshotFiles {
    fn identity(&self) -> (&'static str, Promise) {
        ("snapshots", Promise(10))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        self.may_be_damaged |= matches!(seen.fact, Fact::DiskFault { .. });
        self.is_healed |= matches!(seen.fact, Fact::Healed);
        if let Fact::Event { node, event: Event::SnapshotTaken { index, .. } } = seen.fact {
            let times = self.written.entry((node, *index)).or_default();
            *times += u32::from(self.is_healed);
            if *times > REWRITES_MAX {
                return Err(self.violation(seen.at, format!("{node} keeps rewriting its snapshot {index}")));
            }
        }
        let Fact::Snapshots { node, stored } = seen.fact else { return Ok(()) };
        let Some(defect) = stored.defect(self.may_be_damaged) else { return Ok(()) };
        Err(self.violation(seen.at, format!("{node} {defect}")))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{GROUP, Script, feed};
    use super::*;
    use mooseng_core::id::ReplicaId;

    const NODE: NodeName = NodeName::Server(1);

    fn passes(oracle: &mut SnapshotFiles, indexes: &[u64], restored: Result<(), String>) -> bool {
        let stored =
            StoredSnapshots { newest: 7, restored, indexes: indexes.to_vec(), partial: None, overdue: None };
        feed(oracle, &Script::new(), Fact::Snapshots { node: NODE, stored: &stored }).is_ok()
    }

    #[test]
    fn a_third_snapshot_is_found() {
        assert!(passes(&mut SnapshotFiles::default(), &[5, 7, 9], Ok(())));
        assert!(!passes(&mut SnapshotFiles::default(), &[3, 5, 7], Ok(())));
    }

    #[test]
    fn an_unfinished_or_overdue_snapshot_is_found() {
        let sound =
            StoredSnapshots { newest: 7, restored: Ok(()), indexes: vec![7], partial: None, overdue: None };
        assert!(
            StoredSnapshots { partial: Some("9.partial".into()), ..sound.clone() }.defect(true).is_some()
        );
        assert!(StoredSnapshots { overdue: Some(64), ..sound }.defect(true).is_some());
    }

    #[test]
    fn endless_rewrites_after_healing_are_found() {
        let (script, mut oracle) = (Script::new(), SnapshotFiles::default());
        let event = &Event::SnapshotTaken { group: GROUP, replica: ReplicaId(1), index: 7, hash: 0 };
        let rewrite = |oracle: &mut SnapshotFiles| {
            (0..=REWRITES_MAX).position(|_| feed(oracle, &script, Fact::Event { node: NODE, event }).is_err())
        };
        assert_eq!(rewrite(&mut oracle), None);
        feed(&mut oracle, &script, Fact::Healed).unwrap();
        assert_eq!(rewrite(&mut oracle), Some(REWRITES_MAX as usize));
    }

    #[test]
    fn only_a_disk_fault_excuses_an_unreadable_snapshot() {
        let mut oracle = SnapshotFiles::default();
        assert!(!passes(&mut oracle, &[7], Err("damaged".into())));
        feed(&mut oracle, &Script::new(), Fact::DiskFault { node: NODE, silent: false }).unwrap();
        assert!(passes(&mut oracle, &[7], Err("damaged".into())));
    }
}
