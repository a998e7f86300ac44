//! The timing of a spinning disk: one queue, and a seek for each sync, each first open of a file, and each access that
//! does not continue the last one. It has no page cache and does not reorder, so a real disk seeks less.

use super::operation::DiskOp;
use crate::control::Control;
use crate::node::NodeId;
use crate::slab::SlabKey;
use crate::stats::Stats;
use std::collections::BTreeSet;

const SEEK_NS: u64 = 8_000_000;
/// 200 MB/s.
const BYTE_NS: u64 = 5;

#[derive(Default)]
pub(super) struct Spindle {
    /// When the last queued operation ends.
    busy_until: u64,
    /// Where the last queued access ends.
    head: Option<(SlabKey, u64)>,
    /// The paths that were opened since the last power cut.
    opened: BTreeSet<String>,
}

impl Spindle {
    /// Returns the operation's latency, with its wait in the queue. `None` if the kernel needs no disk for it.
    pub(super) fn enqueue(&mut self, now: u64, path: &str, op: &DiskOp, stats: &mut Stats) -> Option<u64> {
        let (seeks, bytes) = match *op {
            DiskOp::Read { file, offset, len } => self.access(file, offset, len as u64),
            DiskOp::Extent { file, offset, len } => self.access(file, offset, len),
            DiskOp::Write { file, offset, ref bytes } => self.access(file, offset, bytes.len() as u64),
            DiskOp::Sync { .. } | DiskOp::SyncDirectory | DiskOp::Punch { .. } => (true, 0),
            DiskOp::Open { .. } if self.opened.insert(path.to_owned()) => (true, 0),
            _ => return None,
        };
        stats.seeks += u64::from(seeks);
        self.busy_until = self.busy_until.max(now) + u64::from(seeks) * SEEK_NS + bytes * BYTE_NS;
        Some(self.busy_until - now)
    }

    /// Moves the head. Returns whether it seeks, and the bytes that it transfers.
    fn access(&mut self, file: SlabKey, offset: u64, len: u64) -> (bool, u64) {
        let before = self.head.replace((file, offset.saturating_add(len)));
        (before != Some((file, offset)), len)
    }
}

impl Control {
    /// Gives a node's disk the timing of a spinning one.
    pub fn set_spinning(&self, node: NodeId) {
        self.shared.lock().node_mut(node).disk.spindle = Some(Spindle::default());
    }
}
