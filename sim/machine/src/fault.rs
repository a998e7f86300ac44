//! Faults as serializable values for plans. `inject` applies them to the machine.

use serde::{Deserialize, Serialize};

/// A fault. `for_ms` is in true time; without it the fault lasts until everything is healed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "fault", rename_all = "kebab-case")]
pub enum Fault {
    /// Power cut: tasks are dropped, peers are not notified, and any subset of the unsynced data survives.
    /// With `restart_ms` the node reboots after that delay.
    Crash { node: String, restart_ms: Option<u64> },
    /// Power cut for good: no restart or healing boots the node again.
    Die { node: String },
    /// Kills the process but not the kernel: written data survives and connections are reset.
    Kill { node: String, restart_ms: Option<u64> },
    /// Kills the process. It restarts with another wire protocol version.
    Version { node: String, wire_version: u32, restart_ms: Option<u64> },
    /// A node that is down boots again.
    Restart { node: String },
    /// Pauses the node's tasks. Its clock, disk and connections keep running.
    Pause { node: String, for_ms: Option<u64> },
    /// Suspends the whole host: tasks, disk and network stop, but its clock keeps running.
    Suspend { node: String, for_ms: Option<u64> },
    /// `compute` jobs and steps of work take `factor` times longer.
    SlowCpu { node: String, factor: u32, for_ms: Option<u64> },
    /// One in four times that a task is ready, it first waits up to `wait_us`, while the node's other tasks run.
    Preempt { node: String, wait_us: u64, for_ms: Option<u64> },
    /// Like `Preempt`, but only for the tasks with this name. So the waits can be long without stopping the node.
    SlowTask { node: String, task: String, wait_ms: u64, for_ms: Option<u64> },

    /// Drops all traffic from `source` to `target`. The other direction is unaffected.
    Cut { source: String, target: String, for_ms: Option<u64> },
    /// Drops all traffic between the two groups.
    Partition { left: Vec<String>, right: Vec<String>, for_ms: Option<u64> },
    /// Drops all traffic between the node and all others.
    Isolate { node: String, for_ms: Option<u64> },
    /// Drops the frames above `bytes_max` that the node receives, or else those that it sends, as a wrong MTU does. Each
    /// holds up the rest of its connection.
    DropLarge { node: String, inbound: bool, bytes_max: u64, for_ms: Option<u64> },
    /// Delays traffic from `source` to `target` until the fault ends.
    Clog { source: String, target: String, for_ms: Option<u64> },
    /// Adds latency to traffic from `source` to `target`, and may limit its bandwidth.
    SlowLink {
        source: String,
        target: String,
        extra_us: u64,
        bytes_per_second: Option<u64>,
        for_ms: Option<u64>,
    },
    /// Resets every connection between the two nodes.
    Reset { left: String, right: String },
    /// `source` loses its connections to `target`, which does not notice until it sends. It then gets a reset
    /// or, with `silent`, no reply, as if a middlebox had lost the connections too.
    HalfOpen { source: String, target: String, silent: bool },
    /// Flips one bit in each of the next frames from `source` to `target`.
    Corrupt { source: String, target: String, frames: u32 },
    /// The next frames from `source` to `target` get random headers with valid checksums, as from a broken or
    /// foreign peer.
    Malformed { source: String, target: String, frames: u32 },

    /// The clock runs `ppm` too fast, or too slow if negative.
    Drift { node: String, ppm: i32 },
    /// Monotonic time jumps ahead on this node only, which violates the drift bound.
    ClockJump { node: String, by_ms: u64 },
    /// Wall time steps ahead, or back if negative. Monotonic time is unaffected.
    WallStep { node: String, by_ms: i64 },
    /// Wall time stands still, and catches up when the fault ends.
    WallFreeze { node: String, for_ms: Option<u64> },

    /// Only `free_bytes` of space are left.
    DiskFull { node: String, free_bytes: u64, for_ms: Option<u64> },
    /// Every disk operation takes `factor` times longer.
    DiskSlow { node: String, factor: u32, for_ms: Option<u64> },
    /// No disk operation completes for `for_ms`.
    DiskStall { node: String, for_ms: u64 },
    /// The next sync of a file or a directory whose path begins with `prefix` fails.
    SyncFails { node: String, prefix: String },
    /// Syncs report success without making anything durable.
    SyncLies { node: String, for_ms: Option<u64> },
    /// Durable sectors become unreadable until they are rewritten.
    LatentError { node: String, spot: Spot, sectors: u32 },
    /// Flips one bit in each of `sectors` durable sectors.
    BitRot { node: String, spot: Spot, sectors: u32 },
    /// The next write to a file matching `prefix` goes to the wrong offset.
    MisdirectedWrite { node: String, prefix: String },
    /// The next read of a file matching `prefix` comes from the wrong offset.
    MisdirectedRead { node: String, prefix: String },
    /// Up to `blocks` stored blocks in files matching `prefix` read as a neighbour of the same kind and length, with
    /// that neighbour's checksums. A block is a part, a journal batch or a block of a snapshot.
    NeighbourReads { node: String, prefix: String, blocks: u32, for_ms: Option<u64> },
    /// Saves the disk's durable state for a later `Rollback`.
    Checkpoint { node: String },
    /// Power cut, after which the disk reverts to its last checkpoint.
    Rollback { node: String, restart_ms: Option<u64> },
    /// Power cut on both nodes, after which each has the other's disk. After `for_ms` a second power cut
    /// swaps them back. Without `for_ms` the swap is permanent.
    SwapDisks { left: String, right: String, restart_ms: Option<u64>, for_ms: Option<u64> },
    /// Power cut, after which the disk is empty.
    Empty { node: String, restart_ms: Option<u64> },
}

/// The target of disk damage: randomly chosen written sectors between two offsets, in files whose path begins
/// with `prefix`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Spot {
    pub prefix: String,
    pub from: Option<u64>,
    pub to: Option<u64>,
    /// Only sectors that the most recent sync of a matching file made durable.
    #[serde(default)]
    pub newest: bool,
}

/// The name of a kind of fault, for counting.
pub(crate) type FaultKind = &'static str;

impl Fault {
    /// The kind's name, as plans write it.
    pub fn kind(&self) -> &'static str {
        match self {
            Fault::Crash { .. } => "crash",
            Fault::Die { .. } => "die",
            Fault::Kill { .. } => "kill",
            Fault::Version { .. } => "version",
            Fault::Restart { .. } => "restart",
            Fault::Pause { .. } => "pause",
            Fault::Suspend { .. } => "suspend",
            Fault::SlowCpu { .. } => "slow-cpu",
            Fault::Preempt { .. } => "preempt",
            Fault::SlowTask { .. } => "slow-task",
            Fault::Cut { .. } => "cut",
            Fault::Partition { .. } => "partition",
            Fault::Isolate { .. } => "isolate",
            Fault::DropLarge { .. } => "drop-large",
            Fault::Clog { .. } => "clog",
            Fault::SlowLink { .. } => "slow-link",
            Fault::Reset { .. } => "reset",
            Fault::HalfOpen { .. } => "half-open",
            Fault::Corrupt { .. } => "corrupt",
            Fault::Malformed { .. } => "malformed",
            Fault::Drift { .. } => "drift",
            Fault::ClockJump { .. } => "clock-jump",
            Fault::WallStep { .. } => "wall-step",
            Fault::WallFreeze { .. } => "wall-freeze",
            Fault::DiskFull { .. } => "disk-full",
            Fault::DiskSlow { .. } => "disk-slow",
            Fault::DiskStall { .. } => "disk-stall",
            Fault::SyncFails { .. } => "sync-fails",
            Fault::SyncLies { .. } => "sync-lies",
            Fault::LatentError { .. } => "latent-error",
            Fault::BitRot { .. } => "bit-rot",
            Fault::MisdirectedWrite { .. } => "misdirected-write",
            Fault::MisdirectedRead { .. } => "misdirected-read",
            Fault::NeighbourReads { .. } => "neighbour-reads",
            Fault::Checkpoint { .. } => "checkpoint",
            Fault::Rollback { .. } => "rollback",
            Fault::SwapDisks { .. } => "swap-disks",
            Fault::Empty { .. } => "empty",
        }
    }

    /// The fault's duration, after which [`super::MachineEvent::FaultOver`] is emitted. `None` if the fault
    /// is instantaneous or lasts until healed.
    pub fn lasts_ms(&self) -> Option<u64> {
        match self {
            Fault::DiskStall { for_ms, .. } => Some(*for_ms),
            Fault::Pause { for_ms, .. }
            | Fault::Suspend { for_ms, .. }
            | Fault::SlowCpu { for_ms, .. }
            | Fault::Preempt { for_ms, .. }
            | Fault::SlowTask { for_ms, .. }
            | Fault::Cut { for_ms, .. }
            | Fault::Partition { for_ms, .. }
            | Fault::Isolate { for_ms, .. }
            | Fault::DropLarge { for_ms, .. }
            | Fault::Clog { for_ms, .. }
            | Fault::SlowLink { for_ms, .. }
            | Fault::WallFreeze { for_ms, .. }
            | Fault::DiskFull { for_ms, .. }
            | Fault::DiskSlow { for_ms, .. }
            | Fault::SwapDisks { for_ms, .. }
            | Fault::NeighbourReads { for_ms, .. }
            | Fault::SyncLies { for_ms, .. } => *for_ms,
            _ => None,
        }
    }

    /// Every node the fault names.
    pub fn nodes(&self) -> Vec<&str> {
        match self {
            Fault::Cut { source, target, .. }
            | Fault::Clog { source, target, .. }
            | Fault::SlowLink { source, target, .. }
            | Fault::HalfOpen { source, target, .. }
            | Fault::Corrupt { source, target, .. }
            | Fault::Malformed { source, target, .. } => vec![source, target],
            Fault::Reset { left, right } | Fault::SwapDisks { left, right, .. } => vec![left, right],
            Fault::Partition { left, right, .. } => left.iter().chain(right).map(String::as_str).collect(),
            Fault::Crash { node, .. }
            | Fault::Die { node }
            | Fault::Kill { node, .. }
            | Fault::Version { node, .. }
            | Fault::Restart { node }
            | Fault::Pause { node, .. }
            | Fault::Suspend { node, .. }
            | Fault::SlowCpu { node, .. }
            | Fault::Preempt { node, .. }
            | Fault::SlowTask { node, .. }
            | Fault::Isolate { node, .. }
            | Fault::DropLarge { node, .. }
            | Fault::Drift { node, .. }
            | Fault::ClockJump { node, .. }
            | Fault::WallStep { node, .. }
            | Fault::WallFreeze { node, .. }
            | Fault::DiskFull { node, .. }
            | Fault::DiskSlow { node, .. }
            | Fault::DiskStall { node, .. }
            | Fault::SyncFails { node, .. }
            | Fault::SyncLies { node, .. }
            | Fault::LatentError { node, .. }
            | Fault::BitRot { node, .. }
            | Fault::MisdirectedWrite { node, .. }
            | Fault::MisdirectedRead { node, .. }
            | Fault::NeighbourReads { node, .. }
            | Fault::Checkpoint { node }
            | Fault::Rollback { node, .. }
            | Fault::Empty { node, .. } => vec![node],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_round_trips_through_readable_toml() {
        let spot = Spot { prefix: "journal/".into(), from: Some(4096), to: None, newest: false };
        let fault = Fault::BitRot { node: "meta-1".into(), spot, sectors: 2 };
        let text = toml::to_string(&fault).unwrap();
        assert!(text.starts_with("fault = \"bit-rot\"\nnode = \"meta-1\"\n"), "{text}");
        assert_eq!(toml::from_str::<Fault>(&text).unwrap(), fault);
        let cut: Fault = toml::from_str("fault = \"cut\"\nsource = \"a\"\ntarget = \"b\"").unwrap();
        assert_eq!(cut, Fault::Cut { source: "a".into(), target: "b".into(), for_ms: None });
    }

    #[test]
    fn kind_matches_the_serialized_name() {
        let fault = Fault::SyncFails { node: "a".into(), prefix: String::new() };
        let value = serde_json::to_value(&fault).unwrap();
        assert_eq!(value["fault"], fault.kind());
        assert_eq!(fault.nodes(), ["a"]);
    }
}
