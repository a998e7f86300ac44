//! The list of all subjects, and the lookups that span them.

use crate::delegations::AppliedChange;
use crate::namespace::entry;
use crate::slots::disposal::Disposal;
use crate::subject::subjects::subjects;
use crate::subject::{SlotSubject, Subject, assert_distinct};
use crate::{
    AnswerKey, Backups, Chains, Data, Delegations, Disks, EntryKey, EntryLookup, Exports, Hosts, Inode, Keys,
    LastMoves, Layout, Locks, Moves, NamedClasses, Namespace, OwnerQuotas, Payer, Quotas, Reader, Result,
    Sessions, Settings, Shortage, SlotSet, Snapshots, StateConfig, TableVisitor, Transactions, Trash, Undo,
    Volumes, fields, hierarchy,
};
use mooseng_core::age::ClockHistory;
use mooseng_core::codec::{COUNT_MAX, Field};
use mooseng_core::id::{GroupId, IdKind, InodeId, ReplicaId, SessionId, Slot, VolumeId};
use mooseng_core::level::Level;
use mooseng_core::namespace::{Attr, Name, Refusal};
use mooseng_core::probe;
use mooseng_core::time::{Stamp, WallTime};
use mooseng_meta_store::digest::Digest;
use mooseng_meta_store::edits::{RecordEdit, RecordEdits};
use mooseng_meta_store::summary::Summary;
use mooseng_volume::Change;
use std::sync::Arc;

// Five layers. The methods of a subject read only its own layer, and those before it.
subjects! {
    // The cluster
    settings: Settings,
    hosts: Hosts,
    exports: Exports,
    keys: Keys,
    classes: NamedClasses,
    disks: Disks,
    audit: Chains,
    // The group: what it owns, and who is at work in it
    layout: Layout,
    moves: Moves,
    backups: Backups where in_slots,
    sessions: Sessions,
    transactions: Transactions,
    // Files
    namespace: Namespace where in_slots,
    data: Data where in_slots,
    locks: Locks where in_slots,
    // Ledgers about files
    quotas: Quotas where in_slots,
    owner_quotas: OwnerQuotas,
    undo: Undo where in_slots,
    trash: Trash where in_slots,
    last_moves: LastMoves where in_slots,
    // Protocols
    delegations: Delegations,
    volumes: Volumes where in_slots,
    snapshots: Snapshots,
}

/// What the rules of one command pass to each other, and to its caller. It is neither hashed nor in an image.
#[derive(Clone, Default)]
pub(crate) struct CurrentCommand {
    /// The leader's wall time. Unlike the stamp, it recovers from a clock that was ahead.
    pub(crate) time: WallTime,
    pub(crate) payer: Payer,
    /// The change must wait for an allowance. `None` between commands.
    pub(crate) shortage: Option<Shortage>,
    /// The changes of volumes that it has made or merged.
    pub(crate) changes: Option<Arc<Vec<(VolumeId, Change)>>>,
    /// The same for a batch of local changes.
    pub(crate) batch: Option<Arc<[AppliedChange]>>,
    /// `None` unless a change feed reads them.
    pub(crate) deltas: Option<Vec<crate::deltas::Delta>>,
}

/// The values of a state that are in no table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Scalars {
    /// The index of the last command applied.
    pub applied: u64,
    /// The greatest stamp of a command.
    pub(crate) stamp: Stamp,
    pub(crate) clock: ClockHistory,
    pub(crate) next_session: u64,
    pub(crate) next_replica: u64,
}

impl Scalars {
    /// The time of the last command, by its leader's clock.
    pub(crate) fn time(&self) -> WallTime {
        WallTime(i64::try_from(self.stamp.millis()).unwrap_or(0).saturating_mul(1_000_000))
    }
}

impl State {
    /// A root group that owns all slots, with an empty root directory.
    pub fn new(config: StateConfig) -> Self {
        Self::of_group(config, GroupId::ROOT, 1)
    }

    /// A state of no group. A joining replica has it until its first snapshot arrives.
    pub fn vacant(config: StateConfig) -> Self {
        assert_eq!(config.check(), Ok(()));
        let scalars = Scalars {
            applied: 0,
            stamp: Stamp::default(),
            clock: ClockHistory::default(),
            next_session: 1,
            next_replica: config.first_replica,
        };
        let mut state = Self::empty(config, scalars);
        let mut root = Inode::root();
        root.set_retention(config.root_retention);
        state.namespace.insert_inode(InodeId::ROOT, root);
        state
    }

    pub fn config(&self) -> &StateConfig {
        &self.config
    }

    /// The committed format level.
    pub fn level(&self) -> Level {
        self.config.level
    }

    /// The index of the last command that was applied.
    pub fn applied(&self) -> u64 {
        self.scalars.applied
    }

    /// The greatest stamp of the applied commands. A new leader's clock must observe it.
    pub fn stamp(&self) -> Stamp {
        self.scalars.stamp
    }

    /// What the clocks of the group's leaders have said.
    pub fn clock(&self) -> &ClockHistory {
        &self.scalars.clock
    }

    pub fn time(&self) -> WallTime {
        self.scalars.time()
    }

    /// The number of records in all slots of this group.
    pub fn records_count(&self) -> usize {
        self.slot_summary(None).records
    }

    /// Like [`Self::memory`], for one slot or for all. It leaves out inline data, which stay only for seconds.
    pub fn lasting_memory(&self, slot: Option<Slot>) -> u64 {
        (self.slot_summary(slot).bytes + self.slot_indexes_bytes(slot) - self.data.inline_bytes(slot)) as u64
    }

    /// Estimates the bytes of memory of all slots and the staged records, in constant time.
    pub fn memory(&self) -> u64 {
        (self.slot_summary(None).bytes + self.slot_indexes_bytes(None) + self.staged.summary().bytes) as u64
    }

    /// The incrementally maintained hash. Equal states have equal hashes, regardless of their history.
    pub fn hash(&self) -> u128 {
        self.hash_with(self.tables_sum())
    }

    /// Recomputes the hash from all records, to verify the incremental one.
    pub fn hash_from_scratch(&self) -> u128 {
        self.hash_with(self.tables_sum_from_scratch())
    }

    fn hash_with(&self, tables: u128) -> u128 {
        let mut digest = Digest::new(0);
        self.config.put(&mut digest);
        self.scalars.write(&mut digest);
        let rises = u128::from(self.level().get() - 1);
        digest.finish().wrapping_add(tables).wrapping_add(rises)
    }

    /// Without the files that only the trash keeps.
    pub fn inodes_count(&self) -> usize {
        self.namespace.inodes().len().saturating_sub(self.trash.total().files as usize)
    }

    /// The id of the next session. All lower ones are open or have ended.
    pub fn next_session(&self) -> u64 {
        self.scalars.next_session
    }

    /// Allocates a replica id. Outside `apply`, only the founder of a new group may do that.
    pub fn allocate_replica(&mut self) -> ReplicaId {
        let replica = ReplicaId(self.scalars.next_replica);
        self.scalars.next_replica += 1;
        replica
    }

    pub fn attr(&self, inode: InodeId) -> Option<Attr> {
        self.namespace.inodes().get(&inode).map(|record| self.with_replacements(record.attr(inode)))
    }

    /// Max cached replies for the current number of sessions.
    pub fn answers_max(&self) -> u64 {
        self.config
            .session_window
            .saturating_mul((self.sessions.records().len() + self.sessions.volume_windows().len()) as u64)
    }

    /// Finds the entry for a name in a directory, or the key that a new entry would get.
    pub(crate) fn lookup_entry(&self, directory: InodeId, name: &Name) -> EntryLookup {
        let bucket = entry::bucket(name.as_bytes(), self.config.name_hash_bits);
        let mut free = *bucket.start();
        let mut from = *bucket.start();
        while let Some((key, entry)) =
            self.namespace.entries().first_from(&EntryKey { directory, cookie: from })
        {
            if key.directory != directory || key.cookie > *bucket.end() {
                break;
            }
            if entry.name() == name.as_bytes() {
                return EntryLookup::Taken(*key, entry.inode());
            }
            if key.cookie == free {
                free += 1;
            }
            from = key.cookie + 1;
        }
        assert!(free >= *bucket.start() && free > 0, "a cookie is nonzero and in the name's bucket");
        if free > *bucket.end() {
            return EntryLookup::Full;
        }
        if from != *bucket.start() {
            probe!("two names of a directory share a hash");
        }
        EntryLookup::Free(EntryKey { directory, cookie: free })
    }

    pub fn find(&self, directory: InodeId, name: &Name) -> Result<(EntryKey, InodeId)> {
        match self.lookup_entry(directory, name) {
            EntryLookup::Taken(key, inode) => Ok((key, inode)),
            EntryLookup::Free(_) | EntryLookup::Full => Err(Refusal::NotFound),
        }
    }

    /// The id of the next inode of this kind created in `slot`. [`Self::reserve_id`] reserves it.
    pub fn next_id(&self, region: u8, kind: IdKind, slot: Slot) -> Option<InodeId> {
        let next =
            self.namespace.counters().get(&slot.get()).map_or(self.config.first_counter, |counter| counter.0);
        InodeId::new(region, kind, slot, next)
    }

    /// The number of cached replies and pending slices of a session.
    pub fn records_of(&self, session: SessionId) -> usize {
        let answers = self.sessions.answers().iter_from(&AnswerKey { session, sequence: 0 });
        answers.take_while(|(key, _)| key.session == session).count() + self.data.pending_count(session)
    }

    /// Removes an unlinked inode with its symlink target, extended attributes, ACLs, locks and quota.
    pub(crate) fn remove_inode(&mut self, inode: InodeId) {
        if inode.kind() == IdKind::Directory {
            self.quotas.forget_totals(hierarchy!(self), inode);
            if let Some(volume) = inode.volume().filter(|volume| volume.root() == inode) {
                self.forget_volume(volume);
            }
        }
        self.namespace.remove_inode(inode);
        self.last_moves.forget(&self.trash, &self.namespace, inode);
        self.locks.forget(inode);
        self.quotas.forget_orphan(inode);
    }
}

fields!(struct Scalars { applied, stamp, clock, next_session, next_replica }
    where |scalars| scalars.applied.max(scalars.next_session).max(scalars.next_replica) <= COUNT_MAX);
