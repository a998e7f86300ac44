//! Orders and counts the trash by owner. All changes of the two tables pass here.
//!
//! A slot's *queues* are sorted by expiry. A second, small index has the head of each, so no search visits all owners.
//!
//! After a step of the clock, a record may wait for its whole lifetime again, and so do those behind it. Each queue
//! therefore has a *lane* for each power of two of lifetimes: no record waits for one that lives twice as long.

use super::{RemovedName, TrashedInode};
use crate::{Data, EntryKey, Namespace, State, Trash, fields};
use mooseng_core::age::ClockHistory;
use mooseng_core::id::{IdKind, InodeId, Slot};
use mooseng_core::time::WallTime;
use mooseng_meta_store::summand;
use mooseng_meta_store::tree::Tree;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Estimates of memory: a record with its index, a hidden file's inode, and a slice with its extent.
const RECORD_MEMORY: u64 = 172;
const INODE_MEMORY: u64 = 110;
const SLICE_MEMORY: u64 = 136;
/// The same for a trashed inode alone, an extended attribute without its bytes, and an ACL.
const TRASHED_MEMORY: u64 = 88;
const XATTR_MEMORY: usize = 40;
const ACL_MEMORY: usize = 80;
/// The same for each further extent of a slice.
const EXTENT_MEMORY: u64 = 8;
const SLICE_BYTES: u64 = 4 << 20;

/// Whom a record is charged to. A tenant may choose the user, but not the quota.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct TrashOwner {
    /// The raw ID of the nearest directory with a quota over the removed name, or 0.
    pub quota: u64,
    pub user: u32,
}

/// Each owner has two queues, so a purge for disk space leaves names and directories alone.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct TrashQueue {
    pub owner: TrashOwner,
    pub has_data: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct TrashLane {
    queue: TrashQueue,
    /// The number of bits of the lifetime in nanoseconds.
    lifetime_bits: u32,
}

impl TrashLane {
    fn new(queue: TrashQueue, removed: WallTime, expiry: WallTime) -> Self {
        let lifetime = expiry.0.saturating_sub(removed.0).max(0);
        Self { queue, lifetime_bits: i64::BITS - lifetime.leading_zeros() }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum TrashKey {
    Name { directory: InodeId, cookie: u64 },
    Inode { inode: InodeId, directory: InodeId },
}

/// Names a record. The expiry distinguishes it from a later one with the same key, so a late purge is harmless.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TrashItem {
    pub expiry: WallTime,
    pub record: TrashKey,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TrashTotal {
    pub records: u64,
    /// The hidden files, and their data without holes and redundancy.
    pub files: u64,
    pub bytes: u64,
    /// The memory of removed directories, extended attributes, ACLs, fragments and the targets of symlinks.
    pub extra_memory: u64,
}

fields!(closed struct TrashOwner { quota, user });
fields!(closed struct TrashQueue { owner, has_data });
fields!(closed struct TrashLane { queue, lifetime_bits });
fields!(closed enum TrashKey {
    1 => Name { directory, cookie },
    2 => Inode { inode, directory },
});
fields!(closed struct TrashItem { expiry, record });
fields!(closed struct TrashTotal { records, files, bytes, extra_memory });
summand!(TrashTotal { records, files, bytes, extra_memory });

impl TrashTotal {
    /// A rough estimate, to compare owners.
    pub fn memory(self) -> u64 {
        self.records * RECORD_MEMORY
            + self.files * INODE_MEMORY
            + self.bytes / SLICE_BYTES * SLICE_MEMORY
            + self.extra_memory
    }
}

/// What the indexes know of a record.
struct Queued {
    slot: Slot,
    lane: TrashLane,
    item: TrashItem,
    total: TrashTotal,
}

impl Queued {
    fn name(key: EntryKey, name: &RemovedName) -> Self {
        let EntryKey { directory, cookie } = key;
        let owner = TrashOwner { quota: name.quota.raw(), user: name.owner };
        Self {
            slot: directory.slot(),
            lane: TrashLane::new(TrashQueue { owner, has_data: false }, name.removed, name.expiry),
            item: TrashItem { expiry: name.expiry, record: TrashKey::Name { directory, cookie } },
            total: TrashTotal { records: 1, ..TrashTotal::default() },
        }
    }

    fn inode(inode: InodeId, directory: InodeId, trashed: &TrashedInode) -> Self {
        let bytes = trashed.bytes.unwrap_or(0);
        let owner = TrashOwner { quota: trashed.quota.raw(), user: trashed.owner };
        Self {
            slot: inode.slot(),
            lane: TrashLane::new(TrashQueue { owner, has_data: bytes > 0 }, trashed.removed, trashed.expiry),
            item: TrashItem { expiry: trashed.expiry, record: TrashKey::Inode { inode, directory } },
            total: TrashTotal {
                records: 1,
                files: trashed.bytes.is_some().into(),
                bytes,
                extra_memory: trashed.extra_memory.into(),
            },
        }
    }
}

type Queues = Tree<(TrashLane, TrashItem), ()>;

fn start_of(lane: TrashLane) -> (TrashLane, TrashItem) {
    let record = TrashKey::Name { directory: InodeId::default(), cookie: 0 };
    (lane, TrashItem { expiry: WallTime(i64::MIN), record })
}

fn lanes_of(queues: &Queues, queue: TrashQueue) -> impl Iterator<Item = TrashLane> {
    let first_from = move |lifetime_bits| {
        let ((found, _), ()) = queues.first_from(&start_of(TrashLane { queue, lifetime_bits }))?;
        (found.queue == queue).then_some(*found)
    };
    std::iter::successors(first_from(0), move |lane| first_from(lane.lifetime_bits + 1))
}

fn items_of(queues: &Queues, lane: TrashLane) -> impl Iterator<Item = TrashItem> {
    queues.iter_from(&start_of(lane)).map_while(move |((found, item), ())| (*found == lane).then_some(*item))
}

fn head_of(queues: &Queues, lane: TrashLane) -> Option<(WallTime, TrashLane)> {
    let ((found, item), ()) = queues.first_from(&start_of(lane))?;
    (*found == lane).then_some((item.expiry, lane))
}

/// All replicas get the same result, unlike from a summary.
pub(super) fn extra_memory(data: &Data, namespace: &Namespace, inode: InodeId) -> u32 {
    let Some(record) = namespace.inodes().get(&inode) else { return 0 };
    let xattrs =
        namespace.xattrs_of(inode).map(|(key, xattr)| key.name().len() + xattr.0.len() + XATTR_MEMORY);
    let acls = record.acls.kinds().count() * ACL_MEMORY + (usize::from(namespace.acls_kib(inode)) << 10);
    let attributes = xattrs.sum::<usize>() + acls;
    let target = namespace.targets().get(&inode).map_or(0, |target| target.len());
    // The bytes stand for one extent in each slice.
    let fragments = match record.covered() {
        0 => 0,
        covered => data.extents_count_of(inode).saturating_sub(1 + covered / SLICE_BYTES),
    };
    let bytes = attributes as u64
        + fragments * EXTENT_MEMORY
        + if record.is_directory() { INODE_MEMORY } else { target };
    u32::try_from(bytes + bytes / 4).unwrap_or(u32::MAX)
}

impl Trash {
    pub fn total(&self) -> TrashTotal {
        self.trash_totals.total(&None)
    }

    /// In the order of the owners.
    pub fn by_owner(&self) -> impl Iterator<Item = (TrashOwner, TrashTotal)> {
        self.trash_totals.totals().filter_map(|(owner, total)| Some(((*owner)?, *total)))
    }

    /// The items whose retention has provably ended.
    pub fn expired(&self, clock: &ClockHistory) -> impl Iterator<Item = TrashItem> {
        self.trash_until(clock.time(), |item| {
            self.removed_at(*item).is_some_and(|time| clock.has_reached(time, item.expiry))
        })
    }

    fn removed_at(&self, item: TrashItem) -> Option<WallTime> {
        match item.record {
            TrashKey::Name { directory, cookie } => {
                Some(self.removed_names.get(&EntryKey { directory, cookie })?.removed)
            }
            TrashKey::Inode { inode, directory } => self.removal_time(inode, directory),
        }
    }

    /// The items that expire by `now`. Each lane ends before its first item that is not due.
    pub fn trash_until(
        &self,
        now: WallTime,
        is_due: impl Fn(&TrashItem) -> bool + Copy,
    ) -> impl Iterator<Item = TrashItem> {
        self.trash_heads.partitions().flat_map(move |(slot, heads)| {
            let due = heads.iter().map_while(move |((expiry, lane), ())| (*expiry <= now).then_some(*lane));
            let lanes = due.filter_map(move |lane| Some(items_of(self.trash_queues.partition(slot)?, lane)));
            lanes.flat_map(move |items| items.take_while(move |item| item.expiry <= now && is_due(item)))
        })
    }

    /// The items of these queues in all slots, by their expiry.
    pub fn oldest<'a>(&'a self, queues: &[TrashQueue]) -> impl Iterator<Item = TrashItem> + use<'a> {
        let mut walks = Vec::new();
        let mut heads = BinaryHeap::new();
        for (_, partition) in self.trash_queues.partitions() {
            for lane in queues.iter().flat_map(|queue| lanes_of(partition, *queue)) {
                let mut walk = items_of(partition, lane);
                if let Some(item) = walk.next() {
                    heads.push(Reverse((item, walks.len())));
                    walks.push(walk);
                }
            }
        }
        std::iter::from_fn(move || {
            let Reverse((item, position)) = heads.pop()?;
            heads.extend(walks[position].next().map(|next| Reverse((next, position))));
            Some(item)
        })
    }

    /// The removed directory that the item names or keeps.
    pub fn trashed_directory(&self, item: TrashItem) -> Option<InodeId> {
        let inode = match item.record {
            TrashKey::Name { directory, cookie } => {
                self.removed_names.get(&EntryKey { directory, cookie })?.entry.inode()
            }
            TrashKey::Inode { inode, .. } => inode,
        };
        (inode.kind() == IdKind::Directory).then_some(inode)
    }

    /// What the item adds to [`TrashTotal::bytes`].
    pub fn bytes_of(&self, item: TrashItem) -> u64 {
        let TrashKey::Inode { inode, directory } = item.record else { return 0 };
        self.trashed_inodes.get(&(inode, directory)).and_then(|trashed| trashed.bytes).unwrap_or(0)
    }

    pub(super) fn put_removed_name(&mut self, key: EntryKey, name: RemovedName) {
        self.enqueue(Queued::name(key, &name));
        let before = self.removed_names.insert(key, name);
        assert!(before.is_none(), "the key of a removed name must be unused");
    }

    pub(super) fn take_removed_name(&mut self, key: EntryKey) {
        if let Some(name) = self.removed_names.remove(&key) {
            self.dequeue(Queued::name(key, &name));
        }
    }

    pub(super) fn put_trashed(&mut self, inode: InodeId, directory: InodeId, trashed: TrashedInode) {
        let queued = Queued::inode(inode, directory, &trashed);
        if let Some(before) = self.trashed_inodes.insert((inode, directory), trashed) {
            self.dequeue(Queued::inode(inode, directory, &before));
        }
        self.enqueue(queued);
    }

    pub(super) fn take_trashed(&mut self, inode: InodeId, directory: InodeId) -> Option<TrashedInode> {
        let trashed = self.trashed_inodes.remove(&(inode, directory))?;
        self.dequeue(Queued::inode(inode, directory, &trashed));
        Some(trashed)
    }

    fn enqueue(&mut self, Queued { slot, lane, item, total }: Queued) {
        self.change_lane(slot, lane, |queues| _ = queues.insert((lane, item), ()));
        self.trash_totals.add(slot, None, total);
        self.trash_totals.add(slot, Some(lane.queue.owner), total);
    }

    fn dequeue(&mut self, Queued { slot, lane, item, total }: Queued) {
        self.change_lane(slot, lane, |queues| _ = queues.remove(&(lane, item)));
        self.trash_totals.subtract(slot, None, total);
        self.trash_totals.subtract(slot, Some(lane.queue.owner), total);
    }

    fn change_lane(&mut self, slot: Slot, lane: TrashLane, change: impl FnOnce(&mut Queues)) {
        let (before, after) = self.trash_queues.edit(slot, |queues| {
            let before = head_of(queues, lane);
            change(queues);
            (before, head_of(queues, lane))
        });
        if before != after {
            self.trash_heads.edit(slot, |heads| {
                after.into_iter().for_each(|head| _ = heads.insert(head, ()));
                before.iter().for_each(|head| _ = heads.remove(head));
            });
        }
    }

    pub(crate) fn rebuild_indexes(&mut self) {
        self.trash_queues = Default::default();
        self.trash_heads = Default::default();
        self.trash_totals = Default::default();
        for (key, name) in self.removed_names.clone().iter() {
            self.enqueue(Queued::name(*key, name));
        }
        for ((inode, directory), trashed) in self.trashed_inodes.clone().iter() {
            self.enqueue(Queued::inode(*inode, *directory, trashed));
        }
    }
}

impl State {
    /// Estimates the part of [`Self::memory`] that a purge of everything would free.
    pub fn trash_memory(&self) -> u64 {
        let TrashTotal { files, bytes, extra_memory, .. } = self.trash.total();
        let tables = self.trash.removed_names.summary() + self.trash.trash_queues.summary();
        let inodes = self.trash.trashed_inodes.len() as u64 * TRASHED_MEMORY + files * INODE_MEMORY;
        let slices = (files + bytes / SLICE_BYTES).min(self.data.live().len() as u64);
        tables.bytes as u64 + inodes + slices * SLICE_MEMORY + extra_memory
    }
}
