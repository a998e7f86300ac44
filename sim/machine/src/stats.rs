//! Statistics of a run.

use super::fault::FaultKind;
use std::collections::BTreeMap;

/// How often a kind of fault was injected, and how often it took effect (`struck`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FaultCount {
    pub injected: u64,
    pub struck: u64,
}

/// Counters of one buggify point.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PointCount {
    pub calls: u64,
    pub fired: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Stats {
    pub polls: u64,
    pub events: u64,
    pub frames: u64,
    pub frame_bytes: u64,
    /// Frames that were really encoded and decoded.
    pub frames_encoded: u64,
    /// Pieces of frames that have met a full queue.
    pub dropped_pieces: u64,
    /// Of files and of directories.
    pub syncs: u64,
    /// Of spinning disks.
    pub seeks: u64,
    pub faults: BTreeMap<&'static str, FaultCount>,
    pub points: BTreeMap<&'static str, PointCount>,
}

impl Stats {
    pub(crate) fn injected(&mut self, kind: FaultKind) {
        self.faults.entry(kind).or_default().injected += 1;
    }

    pub(crate) fn struck(&mut self, kind: FaultKind) {
        self.faults.entry(kind).or_default().struck += 1;
    }
}
