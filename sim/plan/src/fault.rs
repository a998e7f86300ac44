//! Faults and their triggers: a time, a cluster event, or a node's operation ("crash the leader at its second
//! sync after it was elected").
//!
//! A planned fault is a machine [`Fault`] that may also name a node by role: `leader`, `follower-1` (the
//! other servers, in order), or `there` (the node that reached the fault's milestone). With several
//! groups, `leader` and `follower-1` refer to a random group, and `leader-2` is the leader of group 2.

use mooseng_sim_machine::{Fault, OperationKind, Timing};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A cluster event that can trigger a fault.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Milestone {
    /// A server sends a vote.
    Voted,
    /// A server acknowledges a leader's message.
    Acknowledged,
    Elected,
    SteppedDown,
    /// A leader starts a leadership transfer.
    HandingOver,
    Recovered,
    Applied,
    SnapshotTaken,
    SnapshotInstalled,
    Members,
    /// The root group's leader reports new members.
    LeaderMembers,
    Fenced,
    /// A node of any kind reaches a `probe!` that the run has not reached before.
    Probe,
    /// A client received the reply to a change.
    Answered,
}

impl Milestone {
    pub fn is_server_event(self) -> bool {
        self != Milestone::Answered
    }
}

/// Triggers at a node's `count`-th operation of a kind, counted from when the trigger is armed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OperationTrigger {
    pub node: String,
    pub kind: OperationKind,
    pub count: u32,
    pub timing: Timing,
    /// Counts only operations on files or peers whose name has this prefix.
    pub prefix: String,
}

/// When a fault is injected: `wait` after the start of the run or after the n-th occurrence of a milestone.
/// If `then` is set, the fault then waits for that operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct When {
    pub after: Option<(Milestone, u32)>,
    /// From the start of the run, or from the milestone. Whole milliseconds.
    pub wait: Duration,
    pub then: Option<OperationTrigger>,
}

/// A fault and its trigger.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PlannedFault {
    pub when: When,
    pub fault: Fault,
}

impl When {
    pub fn at(wait: Duration) -> Self {
        Self { after: None, wait, then: None }
    }

    pub fn after(milestone: Milestone, count: u32) -> Self {
        Self { after: Some((milestone, count)), wait: Duration::ZERO, then: None }
    }

    /// Makes the fault also wait for this operation.
    #[must_use]
    pub fn then(mut self, node: &str, kind: OperationKind, count: u32, timing: Timing) -> Self {
        let prefix = String::new();
        self.then = Some(OperationTrigger { node: node.to_owned(), kind, count, timing, prefix });
        self
    }
}

impl PlannedFault {
    /// All nodes that the fault and its trigger refer to, by name or by role.
    pub fn nodes(&self) -> Vec<&str> {
        let mut nodes = self.fault.nodes();
        nodes.extend(self.when.then.as_ref().map(|trigger| trigger.node.as_str()));
        nodes
    }

    /// Applies `rename` to every node name. Returns `None` if `rename` does for any of them.
    pub fn renamed(&self, rename: &impl Fn(&str) -> Option<String>) -> Option<Self> {
        let mut planned = self.clone();
        planned.fault = renamed(&self.fault, rename)?;
        if let Some(trigger) = &mut planned.when.then {
            trigger.node = rename(&trigger.node)?;
        }
        Some(planned)
    }
}

/// Applies `rename` to every node name, to resolve roles or to renumber nodes after one was removed. Returns
/// `None` if `rename` does for any of them.
pub fn renamed(fault: &Fault, rename: &impl Fn(&str) -> Option<String>) -> Option<Fault> {
    const KEYS: [&str; 5] = ["node", "source", "target", "left", "right"];
    let mut value = serde_json::to_value(fault).ok()?;
    for key in KEYS {
        match value.get_mut(key) {
            Some(serde_json::Value::String(name)) => *name = rename(name)?,
            Some(serde_json::Value::Array(names)) => {
                for name in names {
                    *name = rename(name.as_str()?)?.into();
                }
            }
            _ => {}
        }
    }
    serde_json::from_value(value).ok()
}
