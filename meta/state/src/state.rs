//! The list of all tables, and the lookups that several subjects share.

use crate::backup::generation::Generation;
use crate::backup::{BackupRecord, Held, slot_backups};
use crate::chunk_servers::part_index::{ClassTotal, PartTotal};
use crate::data::extent_table::ExtentTable;
use crate::data::formats::FormatTotal;
use crate::data::loans::{Borrowed, Loan, LoanSerial};
use crate::data::recent::{FileChange, Recent, SliceChange};
use crate::data::rewrite::Alias;
use crate::data::slice_sets::SliceSets;
use crate::delegations::{AppliedChange, Delegation, Tenure};
use crate::exports::{AccessKeys, ExportRecord};
use crate::groups::layout;
use crate::groups::membership::{Membership, Owners};
use crate::hosts::{
    AuthorityRecord, BrokerRecord, CertifiedClient, DataPath, HostRecord, InvitedPrincipal, NextNumber,
    RevokedPrincipal, RotationRecord, TokenRecord,
};
use crate::namespace::entry;
use crate::namespace::inode_table::{InodeTable, OwnerSums};
use crate::owner_quota::{OwnerCap, OwnerQuotasUsed};
use crate::quota::allowance::Allowance;
use crate::quota::border::{Batch, Receipt};
use crate::quota::names::FurtherNames;
use crate::quota::orphan_limit::OrphanLimit;
use crate::quota::orphans::RemovedDirectory;
use crate::quota::recount::Recount;
use crate::quota::totals::{Total, Unpropagated, Unsent};
use crate::quota::version::QuotaVersion;
use crate::setting::SettingValue;
use crate::slots::disposal::Disposal;
use crate::snapshots::catalog;
use crate::store::by_slot::{BySlot, Partition, Partitioned, SlotSums};
use crate::store::digest::Digest;
use crate::store::edits::{Editable, RecordEdit, RecordEdits, edits};
use crate::store::slot_records::slot_records;
use crate::store::summary::Summary;
use crate::store::tables;
use crate::store::tracked::Tracked;
use crate::store::tree::Tree;
use crate::trash::{EarlyPurge, RemovedName, TrashItem, TrashQueue, TrashTotal, TrashedInode};
use crate::undo;
use crate::volumes::{DecodedFederation, FederationPart, RecordPart};
use crate::{
    AllocatedReplica, Amount, AnswerKey, Arrival, Balancing, CachedReply, CachingSession, CallId,
    ChunkServerRecord, CommitRecord, Counter, Cut, Departure, EntryKey, EntryLookup, EntryRecord, ExtentKey,
    Garbage, Inline, Inode, InodeWithAcl, Intent, IntentId, Item, Live, LockTable, Nonce, Orphan, Pending,
    Placement, Reader, Rebalance, ServerMode, SessionRecord, Shortage, SliceCounter, SliceMark, SlotSet,
    StateConfig, StateRecord, StateTable, SymlinkTarget, Table, TableVisitor, Usage, Xattr, XattrKey, fields,
};
use mooseng_core::age::ClockHistory;
use mooseng_core::class::ClassDefinition;
use mooseng_core::codec::{COUNT_MAX, Field};
use mooseng_core::delegation::Budget;
use mooseng_core::id::{GroupId, IdKind, InodeId, ReplicaId, ServerId, SessionId, SliceId, Slot, VolumeId};
use mooseng_core::key::WrappedKey;
use mooseng_core::level::Level;
use mooseng_core::namespace::{Acl, Attr, FileKind, Name, Quota, Refusal};
use mooseng_core::slot_table::Ownership;
use mooseng_core::time::{Stamp, WallTime};
use mooseng_core::{plant, probe};
use mooseng_volume::Change;
use std::sync::Arc;

tables::state! {
    // The records of slots, which move with them. An edit names its table by its place in the first three lists.
    slot_tables {
        pub inodes: InodeTable,
        pub entries: Tracked<EntryRecord>,
        /// The next inode counter of every slot that has allocated an id.
        pub counters: BySlot<StateTable<Counter>>,
        /// Symlink targets.
        pub(crate) targets: Tracked<SymlinkTarget>,
        pub orphans: BySlot<StateTable<Orphan>>,
        pub(crate) xattrs: Tracked<Xattr>,
        pub(crate) extents: ExtentTable,
        /// Ranges of files whose extents are hidden and still to be deleted.
        pub(crate) cuts: BySlot<StateTable<Cut>>,
        pub live: BySlot<StateTable<Live>>,
        /// The stored IDs of rewritten slices, and the keys of encrypted ones.
        pub(crate) aliases: BySlot<StateTable<Alias>>,
        pub(crate) slice_keys: BySlot<StateTable<WrappedKey>>,
        pub(crate) pending: BySlot<StateTable<Pending>>,
        pub garbage: BySlot<StateTable<Garbage>>,
        /// The next counter of every slot that has granted slices.
        pub(crate) slice_counters: BySlot<StateTable<SliceCounter>>,
        pub locks: LockTable,
        /// The bytes of live slices that are not on chunk servers yet.
        pub(crate) inline: BySlot<StateTable<Inline>>,
        /// The live slices that only a backup refers to.
        pub(crate) held: BySlot<StateTable<Held>>,
        pub acls: Tracked<Acl>,
        pub slice_marks: BySlot<StateTable<SliceMark>>,
        /// The loans of a slot's slices, the slices that it has borrowed, and those that it returns.
        pub(crate) loans: BySlot<StateTable<Loan>>,
        pub(crate) borrowed: BySlot<StateTable<Borrowed>>,
        pub(crate) returns: BySlot<StateTable<LoanSerial>>,
        pub(crate) totals: BySlot<StateTable<Total>>,
        pub(crate) further_names: Tracked<FurtherNames>,
        /// The answer to each group's last batch of differences.
        pub(crate) receipts: BySlot<StateTable<Receipt>>,
        pub(crate) quotas: BySlot<StateTable<Quota>>,
        pub(crate) orphan_limits: BySlot<StateTable<OrphanLimit>>,
        pub(crate) slot_backups: BySlot<StateTable<slot_backups::SlotBackups>>,
        pub(crate) volume_parts: BySlot<StateTable<RecordPart>>,
        pub(crate) volume_numbers: BySlot<StateTable<undo::VolumeNumbers>>,
        /// What inodes were at earlier barriers, with the values and the data that have changed since.
        pub(crate) undo_records: BySlot<StateTable<undo::UndoRecord>>,
        pub(crate) saved_values: BySlot<StateTable<undo::SavedValue>>,
        pub(crate) saved_ranges: BySlot<StateTable<undo::SavedRange>>,
        pub(crate) undo_files: BySlot<StateTable<undo::UndoFile>>,
        pub(crate) removed_names: BySlot<StateTable<RemovedName>>,
        pub(crate) trashed_inodes: BySlot<StateTable<TrashedInode>>,
        pub(crate) last_moves: BySlot<StateTable<crate::exports::residence::LastMove>>,
        pub(crate) removed_directories: BySlot<StateTable<RemovedDirectory>>,
    }
    // Derived, each partition from its own slot's records alone. They move with the slot as they are.
    slot_indexes {
        /// The extents that refer to inline slices.
        pub(crate) inline_extents: BySlot<Tree<(SliceId, ExtentKey), ()>>,
        /// The live slices with a part on each chunk server, and the totals of those parts.
        pub(crate) server_slices: BySlot<SliceSets<ServerId>>,
        pub(crate) part_totals: SlotSums<ServerId, PartTotal>,
        /// The stored slices of files, by their raw storage class.
        pub(crate) class_totals: SlotSums<u32, ClassTotal>,
        /// The live slices by their raw format. The sets have those that a rewrite can replace.
        pub(crate) format_totals: SlotSums<u64, FormatTotal>,
        pub(crate) format_slices: BySlot<SliceSets<u64>>,
        /// The reverse of the aliases.
        pub(crate) first_ids: BySlot<Tree<SliceId, SliceId>>,
        /// Space used by live slices.
        pub(crate) usage: SlotSums<(), Usage>,
        /// Undo records by their verdict.
        pub(crate) undo_index: undo::UndoIndex,
        pub(crate) undo_totals: undo::UndoTotals,
        /// The trash by owner and expiry, and the first expiry of each queue.
        pub(crate) trash_queues: BySlot<Tree<(TrashQueue, TrashItem), ()>>,
        pub(crate) trash_heads: BySlot<Tree<(WallTime, TrashQueue), ()>>,
        /// The trash of each owner, and of all.
        pub(crate) trash_totals: SlotSums<Option<u32>, TrashTotal>,
    }
    // Like those, but a table keeps them current.
    nested_indexes {
        owner_sums in inodes: OwnerSums,
    }
    // The records of the group.
    tables {
        pub sessions: StateTable<SessionRecord>,
        pub answers: StateTable<CachedReply>,
        pub(crate) replicas: StateTable<AllocatedReplica>,
        pub chunk_servers: StateTable<ChunkServerRecord>,
        /// The sessions whose clients cache replies under leases.
        pub(crate) caching: StateTable<CachingSession>,
        /// The chunk servers that are draining, in maintenance or retired.
        pub(crate) server_modes: StateTable<ServerMode>,
        pub(crate) authority: StateTable<AuthorityRecord>,
        /// Join tokens, by the hash of their secret.
        pub tokens: StateTable<TokenRecord>,
        pub(crate) hosts: StateTable<HostRecord>,
        pub revoked: StateTable<RevokedPrincipal>,
        pub(crate) next_number: StateTable<NextNumber>,
        pub exports: StateTable<ExportRecord>,
        /// One record, once the leader has drawn keys.
        pub(crate) access_keys: StateTable<AccessKeys>,
        pub(crate) backups: StateTable<BackupRecord>,
        pub(crate) points: StateTable<crate::backup::points::Point>,
        pub(crate) generation: StateTable<Generation>,
        pub(crate) settings: StateTable<SettingValue>,
        pub(crate) classes: StateTable<ClassDefinition>,
        pub(crate) rebalance: StateTable<Rebalance>,
        pub(crate) rotation: StateTable<RotationRecord>,
        pub(crate) invited: StateTable<InvitedPrincipal>,
        pub(crate) certified: StateTable<CertifiedClient>,
        pub(crate) brokers: StateTable<BrokerRecord>,
        pub(crate) data_paths: StateTable<DataPath>,
        /// One record, unless the state is vacant.
        pub(crate) membership: StateTable<Membership>,
        pub(crate) added_groups: StateTable<layout::AddedGroup>,
        pub(crate) placed_leaders: StateTable<layout::PlacedLeader>,
        pub(crate) placements: StateTable<Placement>,
        pub(crate) removals: StateTable<crate::Removal>,
        pub intents: StateTable<Intent>,
        pub commit_records: StateTable<CommitRecord>,
        /// The owners of the slots that have moved. Only the lines of this group's own slots are always current.
        pub moved_slots: StateTable<Ownership>,
        /// One record, while slots move out of this group.
        pub(crate) departure: StateTable<Departure>,
        /// The last move from each other group.
        pub(crate) arrivals: StateTable<Arrival>,
        pub(crate) balancing: StateTable<Balancing>,
        /// Differences on their way to the totals, in three stages. They may be for any group's directories.
        pub(crate) unpropagated: StateTable<Unpropagated>,
        pub(crate) unsent: StateTable<Unsent>,
        pub(crate) batches: StateTable<Batch>,
        /// The files whose size is not yet counted under all their names.
        pub(crate) recounts: StateTable<Recount>,
        pub(crate) allowances: StateTable<Allowance>,
        pub(crate) quota_version: StateTable<QuotaVersion>,
        pub(crate) owner_caps: StateTable<OwnerCap>,
        pub(crate) owner_quotas_used: StateTable<OwnerQuotasUsed>,
        pub(crate) federation_parts: StateTable<FederationPart>,
        pub(crate) volume_windows: StateTable<crate::sessions::VolumeWindow>,
        pub(crate) tenures: StateTable<Tenure>,
        pub(crate) delegations: StateTable<Delegation>,
        pub(crate) ended_tenures: StateTable<crate::delegations::EndedTenure>,
        /// One record, from the first barrier of a snapshot on.
        pub(crate) group_numbers: StateTable<undo::Numbers>,
        pub(crate) early_purge: StateTable<EarlyPurge>,
        pub(crate) snapshots: StateTable<catalog::SnapshotRecord>,
        /// One record, once a snapshot was attempted.
        pub(crate) catalog_numbers: StateTable<catalog::SnapshotNumbers>,
        pub(crate) schedules: StateTable<crate::snapshots::ScheduleRecord>,
        pub(crate) ended_requests: StateTable<catalog::EndedRequest>,
        pub(crate) key_versions: StateTable<crate::keys::KeyRecord>,
        /// One record, once the cluster has had a key.
        pub(crate) key_counters: StateTable<crate::keys::KeyCounters>,
        pub(crate) buckets: StateTable<crate::chunk_servers::buckets::BucketRecord>,
        pub(crate) chains: StateTable<crate::audit::ChainRecord>,
    }
    // Derived from the tables, so neither hashed nor in an image.
    indexes {
        /// Pending slices by session.
        pub(crate) pending_of: Tree<(SessionId, SliceId), ()>,
        pub recent_files: Recent<FileChange>,
        pub recent_slices: Recent<SliceChange>,
        /// Sessions by their nonce.
        pub(crate) nonces: Tree<Nonce, SessionId>,
        pub(crate) owners: Owners,
        pub(crate) federation: DecodedFederation,
        /// The items of all intents.
        pub(crate) locked_items: Tree<(Item, IntentId), ()>,
        /// Intents by the call that created them.
        pub prepared_calls: Tree<CallId, IntentId>,
        /// The quotas whose use the current command has changed.
        pub(crate) charged_quotas: Tree<InodeId, ()>,
        /// A cache of the nearest *place* at or above a directory: a quota or a border.
        pub(crate) nearest_places: Tree<InodeId, Option<InodeId>>,
        /// A cache of how many names of a file with hard links have each nearest place.
        pub(crate) names_by_place: Tree<(InodeId, Option<InodeId>), u32>,
        /// A cache of what is below each place.
        pub(crate) place_use: Tree<InodeId, Amount>,
        /// Delegated directories by session.
        pub(crate) delegated_to: Tree<(SessionId, InodeId), ()>,
        /// Delegated directories by the last id of each of their ranges.
        pub(crate) reserved_ids: Tree<InodeId, InodeId>,
        /// The directories of the ended tenures, each with its tenure's key.
        pub(crate) ended_directories: Tree<(InodeId, (u64, u64)), ()>,
        /// One value: the budgets of all tenures.
        pub(crate) budget_sum: Tree<(), Budget>,
        pub(crate) snapshots_by_root: catalog::SnapshotsByRoot,
        pub(crate) snapshots_by_name: catalog::SnapshotsByName,
    }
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
        state.inodes.insert(InodeId::ROOT, root);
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

    /// The time of the last command, by its leader's clock.
    pub fn time(&self) -> WallTime {
        WallTime(i64::try_from(self.stamp().millis()).unwrap_or(0).saturating_mul(1_000_000))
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
        self.inodes.len().saturating_sub(self.trash_total().files as usize)
    }

    /// Unlinked inodes that are not collected yet, starting after `after`.
    pub fn orphans_from(&self, after: Option<InodeId>) -> impl Iterator<Item = InodeId> + '_ {
        self.orphans.iter_starting(after.as_ref()).map(|(id, _)| *id).filter(move |id| Some(*id) != after)
    }

    pub fn is_orphan(&self, inode: InodeId) -> bool {
        self.orphans.get(&inode).is_some()
    }

    pub fn sessions_count(&self) -> usize {
        self.sessions.len()
    }

    /// All sessions, in order.
    pub fn sessions(&self) -> impl Iterator<Item = SessionId> + '_ {
        self.sessions.iter().map(|(id, _)| *id)
    }

    /// Every session that may hold leases, in order.
    pub fn caching_sessions(&self) -> impl Iterator<Item = SessionId> + '_ {
        self.caching.iter().map(|(id, _)| *id)
    }

    pub fn caches(&self, session: SessionId) -> bool {
        self.caching.get(&session).is_some()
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

    pub fn has_session(&self, session: SessionId) -> bool {
        self.sessions.get(&session).is_some()
    }

    pub fn attr(&self, inode: InodeId) -> Option<Attr> {
        self.inodes.get(&inode).map(|record| self.with_replacements(record.attr(inode)))
    }

    /// Every inode that is not hidden, by slot and id.
    pub fn attrs(&self) -> impl Iterator<Item = Attr> + '_ {
        self.inodes.iter().filter(|(_, record)| !record.is_hidden()).map(|(id, record)| record.attr(*id))
    }

    /// All directory entries, as (directory, name, inode).
    pub fn names(&self) -> impl Iterator<Item = (InodeId, &[u8], InodeId)> + '_ {
        self.entries.iter().map(|(key, entry)| (key.directory, entry.name(), entry.inode()))
    }

    /// The number of cached replies of all sessions.
    pub fn answers_count(&self) -> usize {
        self.answers.len()
    }

    /// Max cached replies for the current number of sessions.
    pub fn answers_max(&self) -> u64 {
        self.config.session_window.saturating_mul((self.sessions.len() + self.volume_windows.len()) as u64)
    }

    /// The inode that a directory entry refers to. It must exist, but this does not panic: crashing every
    /// replica at every start would make all other files unavailable, too.
    pub(crate) fn linked_inode(&self, inode: InodeId) -> Result<&Inode, Refusal> {
        self.inodes.get(&inode).ok_or(Refusal::Stale)
    }

    /// Looks up a directory by its inode id.
    pub(crate) fn directory(&self, inode: InodeId) -> Result<InodeWithAcl<'_>, Refusal> {
        let record = self.inode_with_acl(inode)?;
        if record.kind == FileKind::Directory { Ok(record) } else { Err(Refusal::NotDirectory) }
    }

    /// Finds the entry for a name in a directory, or the key that a new entry would get.
    pub(crate) fn lookup_entry(&self, directory: InodeId, name: &Name) -> EntryLookup {
        let bucket = entry::bucket(name.as_bytes(), self.config.name_hash_bits);
        let mut free = *bucket.start();
        let mut from = *bucket.start();
        while let Some((key, entry)) = self.entries.first_from(&EntryKey { directory, cookie: from }) {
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

    pub fn find(&self, directory: InodeId, name: &Name) -> Result<(EntryKey, InodeId), Refusal> {
        match self.lookup_entry(directory, name) {
            EntryLookup::Taken(key, inode) => Ok((key, inode)),
            EntryLookup::Free(_) | EntryLookup::Full => Err(Refusal::NotFound),
        }
    }

    /// The entries of a directory after a cookie, in the order of their cookies.
    pub fn entries_after(
        &self,
        directory: InodeId,
        cookie: u64,
    ) -> impl Iterator<Item = (u64, &EntryRecord)> + '_ {
        let from = EntryKey { directory, cookie: cookie.saturating_add(1) };
        self.entries
            .iter_from(&from)
            .take_while(move |(key, _)| key.directory == directory && key.cookie > cookie)
            .map(|(key, entry)| (key.cookie, entry))
    }

    pub(crate) fn is_empty(&self, directory: InodeId) -> bool {
        let first = self.entries.first_from(&EntryKey { directory, cookie: 0 });
        plant!(
            "control-emptiness-by-listing",
            first.is_none_or(|(key, _)| key.directory != directory),
            self.entries_after(directory, 0).next().is_none()
        )
    }

    /// The parent of a directory of this state. It may be in another group.
    pub fn recorded_parent(&self, directory: InodeId) -> Option<InodeId> {
        self.inodes.get(&directory).filter(|record| record.is_directory()).map(Inode::parent)
    }

    /// The id of the next inode of this kind created in `slot`. [`Self::reserve_id`] reserves it.
    pub fn next_id(&self, region: u8, kind: IdKind, slot: Slot) -> Option<InodeId> {
        let next = self.counters.get(&slot.get()).map_or(self.config.first_counter, |counter| counter.0);
        InodeId::new(region, kind, slot, next)
    }

    /// Reserves an id, so that it is never allocated again.
    pub(crate) fn reserve_id(&mut self, id: InodeId) {
        let next = Counter(id.counter() + 1);
        let before = self.counters.insert(id.birth_slot().get(), next);
        assert!(before.is_none_or(|before| before.0 <= id.counter()), "ids are allocated in order");
    }

    /// The key of a session's oldest cached reply.
    pub(crate) fn oldest_answer(&self, session: SessionId, first: u64) -> Option<AnswerKey> {
        let (key, _) = self.answers.first_from(&AnswerKey { session, sequence: first })?;
        (key.session == session).then_some(*key)
    }

    /// The number of cached replies and pending slices of a session.
    pub fn records_of(&self, session: SessionId) -> usize {
        let answers = self.answers.iter_from(&AnswerKey { session, sequence: 0 });
        answers.take_while(|(key, _)| key.session == session).count() + self.pending_count(session)
    }

    /// Removes an unlinked inode with its symlink target, extended attributes, ACLs, locks and quota.
    pub(crate) fn remove_inode(&mut self, inode: InodeId) {
        if inode.kind() == IdKind::Directory {
            self.forget_totals(inode);
            if let Some(volume) = inode.volume().filter(|volume| volume.root() == inode) {
                self.forget_volume(volume);
            }
        }
        let record = self.inodes.remove(&inode);
        for kind in record.iter().flat_map(|record| record.acls.kinds()) {
            self.acls.remove(&(inode, kind));
        }
        if record.is_some_and(|record| record.kind == FileKind::Symlink) {
            self.targets.remove(&inode);
        }
        let keys: Vec<XattrKey> = self.xattrs_of(inode).map(|(key, _)| key.clone()).collect();
        for key in keys {
            self.xattrs.remove(&key);
        }
        self.forget_move(inode);
        self.forget_locks(inode);
        self.orphan_limits.remove(&inode);
    }

    /// The extended attributes of an inode, in the order of their names.
    pub(crate) fn xattrs_of(&self, inode: InodeId) -> impl Iterator<Item = (&XattrKey, &Xattr)> {
        let walk = self.xattrs.iter_from(&XattrKey::first(inode));
        walk.take_while(move |(key, _)| key.inode == inode)
    }

    pub(crate) fn allocated_replica(&self, server: ServerId) -> Option<(Nonce, ReplicaId)> {
        self.replicas.get(&server).map(|record| (record.nonce, record.replica))
    }
}

fields!(struct Scalars { applied, stamp, clock, next_session, next_replica }
    where |scalars| scalars.applied.max(scalars.next_session).max(scalars.next_replica) <= COUNT_MAX);
