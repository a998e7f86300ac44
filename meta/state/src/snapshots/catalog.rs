//! The *catalog*: the snapshots of a cluster, with those in volumes. Only the root group has it.

use crate::{Layout, Snapshots, fields};
use bytes::Bytes;
use mooseng_core::history::{Snapshot, SnapshotNumber};
use mooseng_core::id::{GroupId, InodeId, VolumeId};
use mooseng_core::namespace::Name;
use mooseng_core::plant;
use mooseng_core::time::WallTime;
use mooseng_meta_store::keyed_records;
use mooseng_meta_store::tree::Tree;
use std::cmp::Reverse;

pub const ROOT_SNAPSHOTS_MAX: usize = 1_024;
pub const SNAPSHOTS_MAX: usize = 65_536;
/// How many requests of removed snapshots the catalog remembers.
pub(super) const ENDED_REQUESTS_MAX: usize = 256;

/// What an operator or a schedule asks for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotRequest {
    pub root: InodeId,
    pub name: Name,
    /// The root's path. It finds the snapshot once the root is gone.
    pub path: Bytes,
    pub is_scheduled: bool,
    /// Distinguishes a retry from a second request for the name.
    pub nonce: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotRecord {
    pub request: SnapshotRequest,
    pub time: WallTime,
    pub ancestors: super::Ancestors,
}

/// A request whose snapshot an operator has removed. A late copy of it must not take another. The keys count up.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct EndedRequest {
    name: Name,
    nonce: u64,
}

/// The numbers above `decided`, up to `last`, belong to the attempt that is under way.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct SnapshotNumbers {
    pub(super) decided: SnapshotNumber,
    pub(super) last: SnapshotNumber,
}

fields!(struct SnapshotRequest { root, name, path, is_scheduled, nonce });
fields!(struct SnapshotRecord { request, time, ancestors });
fields!(struct EndedRequest { name, nonce });
fields!(struct SnapshotNumbers { decided, last });

keyed_records! {
    223 => SnapshotRecord: SnapshotNumber,
    224 => SnapshotNumbers: (),
    241 => EndedRequest: u32,
}

pub(crate) type SnapshotsByRoot = Tree<(InodeId, Reverse<SnapshotNumber>), ()>;
pub(crate) type SnapshotsByName = Tree<(InodeId, Name), SnapshotNumber>;

impl SnapshotRecord {
    pub fn snapshot(&self, number: SnapshotNumber) -> Snapshot {
        let SnapshotRequest { root, ref name, is_scheduled, .. } = self.request;
        Snapshot { number, root, name: name.clone(), time: self.time, is_scheduled }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SnapshotStatus {
    Known(Snapshot),
    /// It was removed or aborted, or its root is on the other side of a volume's border.
    Ended,
    NotYetKnown,
}

/// Why the catalog takes no snapshot for a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Obstacle {
    /// An earlier copy of the request has made this one.
    Taken(SnapshotNumber),
    /// The same, but that snapshot is removed.
    Removed,
    NameTaken,
    RootFull,
    ClusterFull,
}

/// A copy of the catalog. It is made in constant time, and keeps no other table alive.
pub type Catalog = Snapshots;

impl Snapshots {
    /// Empty, unless this is the root group.
    pub fn catalog(&self) -> Catalog {
        self.clone()
    }

    pub fn count(&self) -> usize {
        self.records.len()
    }

    /// A number up to this one that has no snapshot will never get one.
    pub fn decided(&self) -> SnapshotNumber {
        self.catalog_numbers().decided
    }

    /// The highest number that an attempt has taken.
    pub fn last(&self) -> SnapshotNumber {
        self.catalog_numbers().last
    }

    /// Changes with the snapshots and with [`Self::decided`].
    pub fn hash(&self) -> u128 {
        self.records.sum().wrapping_add(self.decided().0.into())
    }

    pub fn record(&self, number: SnapshotNumber) -> Option<&SnapshotRecord> {
        self.records.get(&number)
    }

    pub fn get(&self, number: SnapshotNumber) -> Option<Snapshot> {
        self.record(number).map(|record| record.snapshot(number))
    }

    /// What a number means for the inodes in `volume`, or outside all volumes.
    pub fn status(&self, volume: Option<VolumeId>, number: SnapshotNumber) -> SnapshotStatus {
        match self.get(number) {
            Some(snapshot) if snapshot.root.volume() == volume => SnapshotStatus::Known(snapshot),
            _ if number > self.decided() => SnapshotStatus::NotYetKnown,
            _ => SnapshotStatus::Ended,
        }
    }

    /// All snapshots, oldest first.
    pub fn all(&self) -> impl Iterator<Item = Snapshot> {
        self.records.iter().map(|(number, record)| record.snapshot(*number))
    }

    /// The snapshots with higher numbers, oldest first.
    pub fn after(&self, after: SnapshotNumber) -> impl Iterator<Item = (SnapshotNumber, &SnapshotRecord)> {
        let records = self.records.iter_from(&after).map(|(number, record)| (*number, record));
        records.skip_while(move |(number, _)| *number == after)
    }

    /// The snapshots of a root, newest first.
    pub fn of_root(&self, root: InodeId) -> impl Iterator<Item = Snapshot> {
        self.numbers_of(root, self.last()).filter_map(|number| self.get(number))
    }

    /// The numbers of a root's snapshots, from `until` downwards.
    pub fn numbers_of(&self, root: InodeId, until: SnapshotNumber) -> impl Iterator<Item = SnapshotNumber> {
        let keys = self.by_root.iter_from(&(root, Reverse(until))).map(|(key, ())| *key);
        keys.take_while(move |(other, _)| *other == root).map(|(_, number)| number.0)
    }

    pub fn named(&self, root: InodeId, name: &Name) -> Option<SnapshotNumber> {
        self.by_name.get(&(root, name.clone())).copied()
    }

    pub fn obstacle(&self, request: &SnapshotRequest) -> Option<Obstacle> {
        let mut requests = self.ended_requests.iter();
        let is_ended = requests.any(|(_, ended)| ended.nonce == request.nonce && ended.name == request.name);
        if plant!("late-request-retakes-snapshot", is_ended, false) {
            return Some(Obstacle::Removed);
        }
        if let Some(number) = self.named(request.root, &request.name) {
            let is_retry = self.record(number).is_some_and(|record| record.request.nonce == request.nonce);
            return Some(if is_retry { Obstacle::Taken(number) } else { Obstacle::NameTaken });
        }
        let limit = if self.numbers_of(request.root, self.last()).count() >= ROOT_SNAPSHOTS_MAX {
            Some(Obstacle::RootFull)
        } else {
            (self.count() >= SNAPSHOTS_MAX).then_some(Obstacle::ClusterFull)
        };
        limit.filter(|_| !self.replaces_another(request))
    }

    pub(super) fn catalog_numbers(&self) -> SnapshotNumbers {
        self.catalog_numbers.get(&()).copied().unwrap_or_default()
    }

    pub(super) fn add(&mut self, number: SnapshotNumber, record: SnapshotRecord) {
        self.index(number, &record.request);
        self.records.insert(number, record);
    }

    fn index(&mut self, number: SnapshotNumber, request: &SnapshotRequest) {
        self.by_root.insert((request.root, Reverse(number)), ());
        self.by_name.insert((request.root, request.name.clone()), number);
    }

    pub(crate) fn remove(&mut self, number: SnapshotNumber) {
        let Some(SnapshotRecord { request, .. }) = self.records.remove(&number) else { return };
        let indexed = self.by_root.remove(&(request.root, Reverse(number)));
        assert!(indexed.is_some(), "snapshot {number:?} is not listed under its root");
        self.by_name.remove(&(request.root, request.name));
    }

    /// An operator's removal.
    pub(super) fn end(&mut self, number: SnapshotNumber) {
        let Some(SnapshotRecord { request, .. }) = self.records.get(&number).cloned() else { return };
        self.remove(number);
        if request.nonce == 0 || request.is_scheduled {
            return;
        }
        let first = self.ended_requests.first().map_or(0, |(key, _)| *key);
        let next = first.saturating_add(self.ended_requests.len() as u32);
        self.ended_requests.insert(next, EndedRequest { name: request.name, nonce: request.nonce });
        if self.ended_requests.len() > ENDED_REQUESTS_MAX {
            self.ended_requests.remove(&first);
        }
    }

    /// Ends the attempt that is under way. Later ones take numbers above `highest`.
    pub(crate) fn decide_snapshot_numbers(&mut self, highest: SnapshotNumber) {
        let numbers = self.catalog_numbers();
        let last = numbers.last.max(highest);
        if last > numbers.decided {
            self.catalog_numbers.insert((), SnapshotNumbers { decided: last, last });
        }
    }

    pub(crate) fn rebuild_indexes(&mut self) {
        self.by_root = Tree::default();
        self.by_name = Tree::default();
        for (number, record) in self.records.clone().iter() {
            self.index(*number, &record.request);
        }
    }

    pub(crate) fn check_catalog(&self, layout: &Layout) -> Result<(), String> {
        if self.count() > 0 && layout.group() != GroupId::ROOT {
            return Err("a group other than the root has a catalog".into());
        }
        if self.decided() > self.last() || self.after(self.last()).next().is_some() {
            return Err("the catalog has a number that no attempt has taken".into());
        }
        if [self.by_root.len(), self.by_name.len()] != [self.count(); 2] {
            return Err("the indexes of the catalog do not match its snapshots".into());
        }
        Ok(())
    }
}
