//! What a group remembers of ended tenures, for mounts that commit their queues late: the unused ids, by which programs
//! know their new files; the unused credit; and the names that other mounts have removed since.
//!
//! An id leaves its record when a file gets it, so none is used twice. A file whose id is not here gets a new one.

use crate::{Delegations, Fact, IntentId, Result, State, fields};
use mooseng_core::checksum::crc32c;
use mooseng_core::delegation::{Credit, IdRange, LateTerms};
use mooseng_core::id::{IdKind, InodeId, SessionId};
use mooseng_core::limit;
use mooseng_core::namespace::{FileExtent, Name, Op, Refusal};
use mooseng_meta_store::keyed_records;
use std::collections::{BTreeMap, BTreeSet};

/// Max ended tenures that a group remembers. Dead mounts never come back for theirs.
const ENDED_TENURES_MAX: usize = 256;
/// Max removed names that an ended tenure remembers.
const REMOVED_NAMES_MAX: usize = 256;

/// The log index at which a tenure has ended, and its number.
type EndedKey = (u64, u64);

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct EndedTenure {
    /// The principal of its session.
    owner: u64,
    /// No range is empty.
    ids: Vec<IdRange>,
    /// Its directories, with their unused credit. No quota reserves that any more.
    credits: BTreeMap<InodeId, Credit>,
    /// The directories and checksums of the names that other mounts have removed. `None` stands for any name.
    removed: BTreeSet<(InodeId, Option<u32>)>,
}

impl EndedTenure {
    fn may_have_lost(&self, parent: InodeId, name: &Name) -> bool {
        self.removed.contains(&(parent, None))
            || self.removed.contains(&(parent, Some(crc32c(name.as_bytes()))))
    }
}

/// The credit that a directory of an ended tenure has left after a change.
pub(crate) struct LatePayment {
    key: EndedKey,
    directory: InodeId,
    left: Credit,
}

fields!(struct EndedTenure { owner, ids, credits, removed });
keyed_records! { 212 => EndedTenure: EndedKey, }

impl Delegations {
    pub(super) fn add_ended_directories(&mut self, key: EndedKey, ended: &EndedTenure) {
        for directory in ended.credits.keys() {
            self.ended_directories.insert((*directory, key), ());
        }
    }

    /// Keeps an export from collecting credit by ending one tenure after another.
    fn cancel_late_credit(&mut self, owner: u64) {
        let last =
            self.ended_tenures.iter().filter(|(_, ended)| ended.owner == owner).map(|(key, _)| *key).max();
        let Some(key) = last else { return };
        self.ended_tenures.change(&key, |ended| {
            ended.credits.values_mut().for_each(|credit| *credit = Credit::default());
        });
    }

    /// Records the name that a successful change has removed, in all ended tenures of its directory but its own.
    pub(crate) fn record_removed_name(&mut self, op: &Op, own_tenure: Option<u64>) {
        let (Op::Unlink { parent, name, .. }
        | Op::Rmdir { parent, name }
        | Op::Rename { source_parent: parent, source_name: name, .. }) = op
        else {
            return;
        };
        let mut from = (0, 0);
        while let Some((&(directory, key), ())) = self.ended_directories.first_from(&(*parent, from))
            && directory == *parent
        {
            from = (key.0, key.1 + 1);
            if own_tenure != Some(key.1)
                && self.ended_tenures.get(&key).is_some_and(|ended| !ended.may_have_lost(directory, name))
            {
                self.ended_tenures.change(&key, |ended| {
                    let checksum = (ended.removed.len() < REMOVED_NAMES_MAX).then(|| crc32c(name.as_bytes()));
                    ended.removed.insert((directory, checksum));
                });
            }
        }
    }

    pub(crate) fn pay_late(&mut self, payment: &LatePayment) {
        self.ended_tenures.change(&payment.key, |ended| {
            ended.credits.insert(payment.directory, payment.left);
        });
    }

    /// Forgets an id that an inode has got, and the earlier ones of its range.
    pub(crate) fn take_late_id(&mut self, tenure: u64, id: InodeId) {
        let Some((&key, _)) = self.ended_tenure(tenure) else { return };
        self.ended_tenures.change(&key, |ended| {
            ended.ids.iter_mut().for_each(|range| *range = range.after(id).unwrap_or(*range));
            ended.ids.retain(|range| range.count > 0);
        });
    }

    fn ended_tenure(&self, tenure: u64) -> Option<(&EndedKey, &EndedTenure)> {
        self.ended_tenures.iter_from(&(tenure, 0)).find(|((_, number), _)| *number == tenure)
    }

    pub(crate) fn forget_ended(&mut self) {
        self.ended_tenures = Default::default();
        self.ended_directories = Default::default();
    }
}

impl State {
    /// Call this while the session and its delegations exist.
    pub(super) fn remember_tenure(&mut self, session: SessionId) {
        let directories = self.delegations.of_session(session);
        let held = directories.filter_map(|directory| self.delegations.records.get(&directory));
        let mut ids = Vec::from_iter(held.flat_map(|delegation| delegation.ids.iter().copied()));
        let spares =
            self.delegations.of_session(session).filter(|directory| self.delegations.is_spare(*directory));
        ids.extend(spares.map(|first| IdRange { first, count: 1 }));
        let Some(owner) = self.sessions.owner(session).filter(|_| !ids.is_empty()) else { return };
        if self.session_rule(session).is_some() {
            self.delegations.cancel_late_credit(owner.0);
        }
        let credit = |directory| Some((directory, self.delegations.records.get(&directory)?.credit.left()));
        let credits = BTreeMap::from_iter(self.delegations.of_session(session).filter_map(credit));
        let key = (self.applied(), self.delegations.tenure(session));
        let ended = EndedTenure { owner: owner.0, ids, credits, removed: BTreeSet::new() };
        self.delegations.add_ended_directories(key, &ended);
        self.delegations.ended_tenures.insert(key, ended);
        if self.delegations.ended_tenures.len() > limit!(ENDED_TENURES_MAX, 1)
            && let Some((&oldest, _)) = self.delegations.ended_tenures.first()
            && let Some(ended) = self.delegations.ended_tenures.remove(&oldest)
        {
            for directory in ended.credits.into_keys() {
                self.delegations.ended_directories.remove(&(directory, oldest));
            }
        }
    }

    /// Refuses a late change that conflicts with those of other mounts. `held` has the facts of other groups.
    pub(crate) fn check_late(
        &self,
        terms: &LateTerms,
        op: &Op,
        named: [Option<InodeId>; 2],
        held: &[(IntentId, &Fact)],
    ) -> Result<()> {
        terms.check(op, named)?;
        if let Some(inode) = terms.guarded(op) {
            let remote =
                held.iter().filter_map(|(_, fact)| fact.inode.as_ref()).find(|held| held.key == inode);
            if let Some(attr) = remote.map(|held| held.record.attr(inode)).or_else(|| self.attr(inode)) {
                terms.check_version(op, named, &attr)?;
            }
        }
        let [first, second] = op.names();
        if terms.is_exclusive
            && let Some((parent, name)) = second.or(first)
            && self
                .delegations
                .ended_tenure(terms.tenure)
                .is_some_and(|(_, ended)| ended.may_have_lost(parent, name))
        {
            return Err(Refusal::Conflict);
        }
        Ok(())
    }

    /// `None` unless the change asks for credit, brings an inode or data, and the credit suffices.
    pub(crate) fn late_payment(&self, session: SessionId, terms: &LateTerms, op: &Op) -> Option<LatePayment> {
        if !terms.uses_credit {
            return None;
        }
        let (directory, cost) = match op {
            Op::Mkdir { parent, .. } | Op::Create { parent, .. } | Op::Mknod { parent, .. } => {
                (*parent, Credit { bytes: 0, inodes: 1 })
            }
            Op::Symlink { parent, target, .. } => {
                (*parent, Credit { bytes: target.as_bytes().len() as u64, inodes: 1 })
            }
            Op::Commit { inode, extents, terms, .. } if !terms.append => {
                let file = self.attr(*inode).filter(|file| file.links == 1)?;
                let end = extents.iter().map(FileExtent::end).max()?;
                (self.covering_directory(*inode)?, Credit { bytes: end.saturating_sub(file.size), inodes: 0 })
            }
            _ => return None,
        };
        let (&key, ended) = self.delegations.ended_tenure(terms.tenure)?;
        let left = ended.credits.get(&directory)?.checked_sub(cost)?;
        self.may_inherit(session, ended).then_some(LatePayment { key, directory, left })
    }

    fn may_inherit(&self, session: SessionId, ended: &EndedTenure) -> bool {
        self.session_rule(session).is_none()
            || self.sessions.owner(session).is_some_and(|owner| owner.0 == ended.owner)
    }

    /// The id that a late change may give to its new inode.
    pub fn late_id(&self, session: SessionId, terms: &LateTerms, op: &Op) -> Option<InodeId> {
        let id = terms.created?;
        let (parent, _) = op.names()[0].filter(|_| op.creates_inode())?;
        if matches!(op, Op::Mkdir { .. }) != (id.kind() == IdKind::Directory) {
            return None;
        }
        let (_, ended) = self.delegations.ended_tenure(terms.tenure)?;
        let is_own = self.may_inherit(session, ended);
        // A resync may have set back the counter of a volume.
        let is_reserved = ended.ids.iter().any(|range| range.after(id).is_some())
            && self.next_id(0, id.kind(), id.birth_slot()).is_none_or(|next| id.counter() < next.counter())
            && self.delegations.reserving_directory(id).is_none()
            && !self.delegations.is_spare(id)
            && !self.namespace.inodes().contains(&id);
        (is_own && is_reserved && self.layout.owns(id) && id.volume() == parent.volume()).then_some(id)
    }
}
