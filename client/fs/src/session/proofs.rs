//! The tags and capabilities that the leader has given to a mount or a compaction worker. Operators get none.
//!
//! Tags do not expire, so a session's successor inherits them. An expired capability is requested again.

use super::link::Target;
use super::{Session, SessionShared};
use crate::error::ClientError;
use mooseng_core::capability::{PartAccess, PartRight, Tagged};
use mooseng_core::delegation::LocalAction;
use mooseng_core::export::Export;
use mooseng_core::history::View;
use mooseng_core::id::{InodeId, ServerId, SliceId};
use mooseng_core::namespace::{Caller, NewSlice, Op};
use mooseng_core::sync::Mutex;
use mooseng_net::convert::put_group;
use mooseng_net::proto::exports::{ExportsClient, GetCapabilityRequest, Proofs, Tag};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

/// Max entries in each generation of a table. The kernel looks a name up again if its tag is gone.
const FILES_MAX: usize = 1 << 19;
const SLICES_MAX: usize = 1 << 16;

/// A table that forgets the entries which were not used for two generations.
struct Recent<K> {
    new: BTreeMap<K, u64>,
    old: BTreeMap<K, u64>,
    /// How many entries the current generation began with.
    kept: usize,
}

impl<K> Default for Recent<K> {
    fn default() -> Self {
        Self { new: BTreeMap::new(), old: BTreeMap::new(), kept: 0 }
    }
}

impl<K: Ord + Copy> Recent<K> {
    fn get(&mut self, key: K) -> Option<u64> {
        if let Some(mac) = self.old.remove(&key) {
            self.new.entry(key).or_insert(mac);
        }
        self.new.get(&key).copied()
    }

    /// Begins a generation if this one is full. Entries that are still `needed` stay.
    fn age(&mut self, count_max: usize, needed: impl Fn(K) -> bool) {
        if self.new.len() >= count_max.max(2 * self.kept) {
            let oldest = std::mem::replace(&mut self.old, std::mem::take(&mut self.new));
            self.new
                .extend(oldest.into_iter().filter(|(key, _)| needed(*key) && !self.old.contains_key(key)));
            self.kept = self.new.len();
        }
    }
}

#[derive(Default)]
struct Tables {
    files: Recent<InodeId>,
    past: Recent<(View, InodeId)>,
    slices: Recent<SliceId>,
    capabilities: Recent<PartAccess>,
    receipts: Recent<SliceId>,
}

#[derive(Default)]
pub(crate) struct ProofStore {
    /// The leader has sent proofs, so it and the chunk servers expect them.
    is_used: AtomicBool,
    /// Locked before the open files and the cache.
    tables: Mutex<Tables>,
}

impl ProofStore {
    fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    /// The capability to try first. `None`: one must be requested.
    pub(crate) fn capability(&self, access: PartAccess) -> Option<u64> {
        if self.is_used() { self.tables.lock().capabilities.get(access) } else { Some(0) }
    }

    pub(crate) fn keep_receipt(&self, slice: SliceId, receipt: u64) {
        if self.is_used() {
            let receipts = &mut self.tables.lock().receipts;
            receipts.age(SLICES_MAX, |_| false);
            receipts.new.insert(slice, receipt);
        }
    }

    /// The receipts of the slices that a change commits.
    fn receipts(&self, op: &Op) -> Vec<Tag> {
        let slices = match op {
            Op::Commit { slices, .. } => Vec::from_iter(slices),
            Op::Batch(batch) => Vec::from_iter(batch.appends().flat_map(|append| &append.slices)),
            _ => Vec::new(),
        };
        let receipts = &mut self.tables.lock().receipts;
        let tag =
            |info: &NewSlice| Some(Tag { id: info.slice.raw(), mac: receipts.get(info.slice)?, view: 0 });
        slices.into_iter().filter_map(tag).collect()
    }

    /// The tags for a request.
    pub(super) fn tags(&self, named: impl IntoIterator<Item = Tagged>) -> Option<Proofs> {
        let (mut tables, mut proofs) = (self.is_used().then(|| self.tables.lock())?, Proofs::default());
        for tagged in named {
            let mac = match tagged {
                Tagged::File(inode) => tables.files.get(inode),
                Tagged::Past(view, inode) => tables.past.get((view, inode)),
                Tagged::Slice(slice) => tables.slices.get(slice),
            };
            mac.into_iter().for_each(|mac| proofs.add_tag(tagged, mac));
        }
        Some(proofs)
    }

    pub(super) fn file_tags(&self, inodes: impl IntoIterator<Item = InodeId>) -> Option<Proofs> {
        self.tags(inodes.into_iter().map(Tagged::File))
    }

    pub(super) fn op_tags(&self, op: &Op) -> Option<Proofs> {
        let mut named: Vec<Tagged> = match op {
            _ if !self.is_used() => return None,
            Op::SetAccessTimes { times } => times.iter().map(|time| Tagged::File(time.inode)).collect(),
            Op::Compact { replaced, .. } => {
                replaced.iter().map(|extent| Tagged::Slice(extent.slice)).collect()
            }
            Op::Rewrite { old, .. } => vec![Tagged::Slice(*old)],
            Op::StoreInline { places, .. } => {
                places.iter().map(|place| Tagged::Slice(place.inline)).collect()
            }
            Op::CopyRange { source, source_view, .. } if *source_view != View::Live => {
                vec![Tagged::Past(*source_view, *source)]
            }
            Op::Batch(batch) => {
                let named = batch.changes.iter().flat_map(|change| match &change.action {
                    LocalAction::Op { op, .. } => op.inodes(),
                    LocalAction::Append(append) => [Some(append.inode), None],
                });
                BTreeSet::from_iter(named.flatten()).into_iter().map(Tagged::File).collect()
            }
            _ => Vec::new(),
        };
        named.extend(op.inodes().into_iter().flatten().map(Tagged::File));
        Some(Proofs { receipts: self.receipts(op), ..self.tags(named)? })
    }
}

impl SessionShared {
    /// Keeps the proofs of a reply.
    pub(super) fn keep_proofs(&self, proofs: Option<Proofs>) {
        let Some(proofs) = proofs else { return };
        self.proofs.is_used.store(true, Ordering::Relaxed);
        let Tables { files, past, slices, capabilities, .. } = &mut *self.proofs.tables.lock();
        // The kernel does not look up a file that is open, and a lookup of a cached one does not reach the leader.
        let is_cached =
            |inode| self.cache_owner.as_ref().is_some_and(|owner| owner.cache().attr(inode).is_some());
        files.age(FILES_MAX, |inode| is_cached(inode) || self.holds().is_open(inode));
        past.age(FILES_MAX, |_| false);
        slices.age(SLICES_MAX, |_| false);
        capabilities.age(SLICES_MAX, |_| false);
        for (tagged, mac) in proofs.tags() {
            match tagged {
                Tagged::File(inode) => files.new.insert(inode, mac),
                Tagged::Past(view, inode) => past.new.insert((view, inode), mac),
                Tagged::Slice(slice) => slices.new.insert(slice, mac),
            };
        }
        capabilities.new.extend(proofs.reads.iter().filter_map(|read| {
            let (slice, server) = (SliceId::from_raw(read.slice)?, ServerId(read.server));
            Some((PartAccess { slice, server, right: PartRight::Read }, read.mac))
        }));
    }

    /// The credentials that the leader will use. The cache must check permissions with the same ones.
    pub(super) fn squashed<'a>(&self, caller: &'a Caller) -> Cow<'a, Caller> {
        match &self.export {
            Some(export) => Cow::Owned(export.rule.squash_caller(caller)),
            None => Cow::Borrowed(caller),
        }
    }
}

impl Session {
    /// The export that confines this session. `None` for operators and compaction workers.
    pub fn export(&self) -> Option<&Export> {
        self.shared.export.as_ref()
    }

    pub(crate) fn proofs(&self) -> &std::sync::Arc<ProofStore> {
        &self.shared.proofs
    }

    /// Requests a capability. `None`: the slice is not pending for this session, or its tag is missing.
    pub(crate) async fn fetch_capability(&self, access: PartAccess) -> Result<Option<u64>, ClientError> {
        let request = GetCapabilityRequest {
            session: self.shared.id.0,
            slice: access.slice.raw(),
            server: access.server.0,
            write: access.right == PartRight::Write,
            proofs: self.shared.proofs.tags([Tagged::Slice(access.slice)]),
            group: 0,
        };
        let call =
            self.shared.call_at(Target::Slot(access.slice.slot()), |client, deadline, owner| {
                let request = GetCapabilityRequest { group: put_group(owner.group), ..request.clone() };
                async move {
                    ExportsClient::new(client.channel().clone()).get_capability(&request, deadline).await
                }
            });
        let reply = call.await?.reply;
        self.shared.keep_proofs(reply.proofs);
        self.shared.proofs.tables.lock().capabilities.new.extend(reply.capability.map(|mac| (access, mac)));
        Ok(reply.capability)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_used_and_needed_entries_outlive_two_generations() {
        let mut table = Recent::<u64>::default();
        for key in 0..100 {
            table.age(10, |key| key == 1);
            table.new.insert(key, key);
            assert_eq!(table.get(0), Some(0));
        }
        assert_eq!([1, 2, 99].map(|key| table.get(key)), [Some(1), None, Some(99)]);
        assert!(table.new.len() + table.old.len() <= 20);
    }
}
