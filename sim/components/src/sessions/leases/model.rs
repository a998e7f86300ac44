//! The rules of leases at one leader, over flat tables without indexes.

use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::lease::{CLAIMS_MAX, Poll};
use mooseng_core::limit;
use mooseng_core::time::Instant;
use mooseng_meta_service::leases::PollAction;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Clone, Copy, Default)]
pub(super) struct Holder {
    pub(super) epoch: u64,
    pub(super) has_adopted_epoch: bool,
    pub(super) claims_granted: bool,
    pub(super) until: Instant,
    pub(super) is_disabling: bool,
    pub(super) given_up: u64,
    pub(super) last_recall: u64,
    pub(super) acknowledged: u64,
}

pub(super) struct Lease {
    epoch: u64,
    pub(super) since: u64,
    pub(super) recall: Option<u64>,
}

#[derive(Default)]
pub(super) struct Model {
    pub(super) now: Instant,
    pub(super) cooldown: Duration,
    pub(super) holders: BTreeMap<SessionId, Holder>,
    pub(super) leases: BTreeMap<(SessionId, InodeId), Lease>,
    /// The sessions that may have leases of an earlier leader, and when those end.
    pub(super) inherited: BTreeSet<SessionId>,
    pub(super) inherited_until: Instant,
    /// The end of each cooldown, and whether a retry relies on it.
    pub(super) contended: BTreeMap<InodeId, (Instant, bool)>,
    pub(super) withheld: BTreeMap<InodeId, Instant>,
    pub(super) untracked_until: u64,
    pub(super) unnotified: BTreeSet<SessionId>,
    /// This step has removed something that a change may wait for.
    pub(super) has_unblocked: bool,
}

impl Model {
    pub(super) fn holder(&self, session: SessionId) -> Holder {
        self.holders.get(&session).copied().unwrap_or_default()
    }

    pub(super) fn is_current(&self, session: SessionId) -> bool {
        self.holder(session).epoch != 0 && self.now < self.holder(session).until
    }

    pub(super) fn is_awaited(&self, session: SessionId) -> bool {
        self.now < self.inherited_until && self.inherited.contains(&session)
    }

    pub(super) fn knows_all_leases(&self) -> bool {
        self.inherited.iter().all(|session| !self.is_awaited(*session))
    }

    pub(super) fn grant(&mut self, session: SessionId, inode: InodeId, since: u64) -> &mut Lease {
        let epoch = self.holder(session).epoch;
        let lease = self.leases.entry((session, inode)).or_insert(Lease { epoch, since, recall: None });
        lease.epoch = epoch;
        lease
    }

    fn end_leases(&mut self, session: SessionId, ends: impl Fn(InodeId, &Lease) -> bool) {
        let ended =
            self.leases.extract_if(.., |(holder, inode), lease| *holder == session && ends(*inode, lease));
        self.has_unblocked |= ended.count() > 0;
    }

    /// The session caches nothing from other epochs than this one.
    pub(super) fn keep_only(&mut self, session: SessionId, epoch: Option<u64>) {
        self.has_unblocked |= self.is_awaited(session);
        self.inherited.remove(&session);
        self.end_leases(session, |_, lease| Some(lease.epoch) != epoch);
    }

    /// Expired leases end when a poll or a recall meets them. Until then, a reply may still renew them.
    fn expire(&mut self, session: SessionId) {
        if !self.is_current(session) {
            self.holders.entry(session).and_modify(|holder| holder.epoch = 0);
            self.end_leases(session, |_, _| true);
        }
    }

    /// Returns whether a recall begins.
    fn take_back(&mut self, session: SessionId, inode: InodeId) -> bool {
        let Some(Lease { recall: recall @ None, .. }) = self.leases.get_mut(&(session, inode)) else {
            return false;
        };
        let holder = self.holders.entry(session).or_default();
        holder.last_recall += 1;
        *recall = Some(holder.last_recall);
        self.unnotified.insert(session);
        true
    }

    /// Recalls the leases that are in the way. Returns true if there are none.
    pub(super) fn recall(&mut self, is_in_the_way: impl Fn(SessionId, InodeId) -> bool) -> bool {
        let keys = Vec::from_iter(
            self.leases.keys().copied().filter(|(session, inode)| is_in_the_way(*session, *inode)),
        );
        for &(session, inode) in &keys {
            self.expire(session);
            if self.take_back(session, inode) && !self.cooldown.is_zero() {
                self.contended.entry(inode).or_default().0 = self.now + self.cooldown;
            }
        }
        !keys.iter().any(|key| self.leases.contains_key(key))
    }

    pub(super) fn recalls(&self, session: SessionId) -> BTreeMap<u64, InodeId> {
        let own = self.leases.iter().filter(|((holder, _), _)| *holder == session);
        own.filter_map(|((_, inode), lease)| Some((lease.recall?, *inode))).collect()
    }

    pub(super) fn poll(
        &mut self,
        session: SessionId,
        poll: &Poll,
        new_epoch: impl FnOnce() -> u64,
    ) -> PollAction {
        self.expire(session);
        let Some(holder) = self.holders.get_mut(&session).filter(|holder| !holder.is_disabling) else {
            return PollAction::Defer;
        };
        holder.given_up = holder.given_up.max(poll.given_up);
        if holder.epoch == 0 || holder.epoch != poll.epoch {
            (holder.epoch, holder.has_adopted_epoch, holder.claims_granted) = (new_epoch(), false, false);
            return PollAction::Answer;
        }
        if !std::mem::replace(&mut holder.has_adopted_epoch, true) {
            poll.claims.iter().for_each(|claims| self.claim(session, claims));
            self.keep_only(session, Some(poll.epoch));
            if self.holder(session).claims_granted {
                return PollAction::Answer;
            }
        }
        let holder = self.holders.entry(session).or_default();
        holder.acknowledged = poll.acknowledged.clamp(holder.acknowledged, holder.last_recall);
        self.end_leases(session, |inode, lease| {
            lease.recall.is_some_and(|number| {
                number <= poll.acknowledged || number <= poll.received && poll.returned.contains(&inode)
            })
        });
        for inode in &poll.unused {
            self.take_back(session, *inode);
        }
        if self.recalls(session).is_empty() && poll.unused.is_empty() {
            PollAction::Wait
        } else {
            PollAction::Answer
        }
    }

    fn claim(&mut self, session: SessionId, claims: &BTreeMap<InodeId, u64>) {
        let is_awaited = self.is_awaited(session);
        if claims.len() > limit!(CLAIMS_MAX, 2)
            || claims.keys().any(|inode| !is_awaited && !self.leases.contains_key(&(session, *inode)))
        {
            return;
        }
        self.holders.entry(session).or_default().claims_granted = true;
        for (&inode, &since) in claims {
            let lease = self.grant(session, inode, since);
            if is_awaited {
                lease.since = lease.since.min(since);
            }
        }
    }
}
