//! Version vectors, and the numbers of changes and epochs.

use crdts::{CmRDT, CvRDT, Dot, VClock};
use mooseng_core::codec::{Field, Reader, Sink};
use mooseng_core::fields;
use mooseng_core::id::RegionId;
use std::collections::BTreeMap;

/// One region's replica of a volume. It is random.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct MemberId(pub u64);

fields!(closed struct MemberId { 0 });

impl MemberId {
    /// Numbers all changes of a volume with a home, so they form one sequence.
    pub const HOME: Self = Self(0);
}

/// Numbers start at 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ChangeId {
    pub member: MemberId,
    pub number: u64,
}

fields!(closed struct ChangeId { member, number });

/// The term of a home. In a convergent volume it is the default.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Epoch {
    pub number: u64,
    pub home: RegionId,
}

fields!(closed struct Epoch { number, home });

/// The epoch and number of a member's last change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Position {
    pub epoch: Epoch,
    pub number: u64,
}

fields!(closed struct Position { epoch, number });

/// For each member, how many of its changes are merged.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Vector(VClock<MemberId>);

impl Vector {
    pub fn get(&self, member: MemberId) -> u64 {
        self.0.get(&member)
    }

    pub fn has(&self, change: ChangeId) -> bool {
        self.get(change.member) >= change.number
    }

    pub fn covers(&self, other: &Self) -> bool {
        other.latest().all(|change| self.has(change))
    }

    pub fn advance(&mut self, change: ChangeId) {
        self.0.apply(Dot::new(change.member, change.number));
    }

    pub fn join(&mut self, other: &Self) {
        self.0.merge(other.0.clone());
    }

    /// The last change of each member.
    pub fn latest(&self) -> impl Iterator<Item = ChangeId> {
        self.0.dots.iter().map(|(member, number)| ChangeId { member: *member, number: *number })
    }
}

impl Field for Vector {
    fn write<S: Sink>(&self, sink: &mut S) {
        self.0.dots.write(sink);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        let dots = BTreeMap::<MemberId, u64>::read(reader)?;
        let is_valid = dots.values().all(|number| (1..1 << 62).contains(number));
        if is_valid { Ok(Self(VClock { dots })) } else { Err("version vector") }
    }
}
