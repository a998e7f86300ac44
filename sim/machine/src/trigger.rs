//! Triggers inject faults at an operation instead of at a time: "crash the node at its second sync from now".
//! Operations are counted per node.

use super::fault::Fault;
use super::node::NodeId;
use serde::{Deserialize, Serialize};

/// The operations that are counted, and that a trigger can wait for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OperationKind {
    Read,
    Write,
    Sync,
    SyncDir,
    /// Creating a file or directory, renaming, or removing.
    Names,
    Connect,
    Send,
    Receive,
}

pub(crate) const OPERATION_KINDS: usize = 8;

/// When a trigger fires, relative to its operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Timing {
    /// Before the operation has any effect.
    Before,
    /// While the disk operation or frame is in flight.
    During,
    /// After the operation completes, before the task sees the result.
    After,
}

/// Fires its faults at the `count`-th such operation of the node from now on (1 is the next).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Trigger {
    pub node: String,
    pub kind: OperationKind,
    pub count: u32,
    pub timing: Timing,
    /// Matches only operations whose file path or peer name has this prefix.
    #[serde(default)]
    pub prefix: String,
    pub faults: Vec<Fault>,
}

/// How many operations of each kind a node has begun.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct OperationCounts([u64; OPERATION_KINDS]);

impl OperationCounts {
    pub fn of(&self, kind: OperationKind) -> u64 {
        self.0[kind as usize]
    }

    pub(crate) fn count(&mut self, kind: OperationKind) {
        self.0[kind as usize] += 1;
    }
}

/// An armed trigger, with the number of operations left until it fires.
pub(crate) struct Armed {
    pub(crate) node: NodeId,
    pub(crate) trigger: Trigger,
    pub(crate) left: u32,
}

/// All armed triggers.
#[derive(Default)]
pub(crate) struct Triggers {
    armed: Vec<Armed>,
}

impl Triggers {
    pub(crate) fn arm(&mut self, node: NodeId, trigger: Trigger) {
        assert!(trigger.count > 0, "a trigger's count must be at least 1");
        let left = trigger.count;
        self.armed.push(Armed { node, trigger, left });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.armed.is_empty()
    }

    /// Counts an operation and returns the triggers that it fires.
    pub(crate) fn on_operation(&mut self, node: NodeId, kind: OperationKind, name: &str) -> Vec<Trigger> {
        let mut fired = Vec::new();
        self.armed.retain_mut(|armed| {
            let trigger = &armed.trigger;
            if armed.node != node || trigger.kind != kind || !name.starts_with(trigger.prefix.as_str()) {
                return true;
            }
            armed.left -= 1;
            if armed.left == 0 {
                fired.push(armed.trigger.clone());
            }
            armed.left > 0
        });
        fired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trigger_counts_only_matching_operations_and_fires_once() {
        let mut triggers = Triggers::default();
        let trigger = Trigger {
            node: "a".into(),
            kind: OperationKind::Sync,
            count: 2,
            timing: Timing::Before,
            prefix: "journal/".into(),
            faults: Vec::new(),
        };
        triggers.arm(NodeId(0), trigger);
        let mut on_operation = |node, kind, name| triggers.on_operation(NodeId(node), kind, name).len();
        assert_eq!(on_operation(0, OperationKind::Sync, "journal/1"), 0);
        assert_eq!(on_operation(1, OperationKind::Sync, "journal/1"), 0);
        assert_eq!(on_operation(0, OperationKind::Write, "journal/1"), 0);
        assert_eq!(on_operation(0, OperationKind::Sync, "identity"), 0);
        assert_eq!(on_operation(0, OperationKind::Sync, "journal/2"), 1);
        assert_eq!(on_operation(0, OperationKind::Sync, "journal/2"), 0);
        assert!(triggers.is_empty());
    }
}
