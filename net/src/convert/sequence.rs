//! The ranges of a session's sequence numbers. A number names one request in the logs of all groups.

use mooseng_core::id::{GroupId, Slot, VolumeId};

/// The bits above these name the [`FailureDomain`].
pub const SEQUENCE_RANGE_BITS: u32 = 48;

/// A part of the cluster that can stop answering on its own. Each has its own window of sequence numbers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FailureDomain {
    Group(GroupId),
    /// It keeps its window when it moves to another group.
    Volume(VolumeId),
}

impl FailureDomain {
    pub fn new(group: GroupId, volume: Option<VolumeId>) -> Self {
        volume.map_or(Self::Group(group), Self::Volume)
    }

    /// The number before its first one.
    pub fn range_start(self) -> u64 {
        let range = match self {
            Self::Group(group) => group.0.saturating_sub(GroupId::ROOT.0),
            Self::Volume(volume) => volume.slot().get().into(),
        };
        range << SEQUENCE_RANGE_BITS
    }
}

/// The volume whose window has this number.
pub fn volume_of_sequence(sequence: u64) -> Option<VolumeId> {
    Slot::new((sequence >> SEQUENCE_RANGE_BITS) as u16)?.volume()
}
