//! The leader's table of client leases. A lease lets a session serve an inode from its cache until the lease
//! is recalled or expires. The table is lost with leadership, so a new leader waits for all sessions that may
//! hold leases of an earlier one.
//!
//! ```text
//!   query ─────> granted ──────────────> recalled ──> acknowledged ──> (not leased for a while)
//!                   └── not renewed in time: all of the session's leases and its epoch end ────┘
//! ```
//!
//! Replies may be lost, and requests may be delayed or duplicated. So the leader assumes that a client has
//! dropped its cache only once it polls under a newer **epoch**: a client drops everything before it adopts
//! an epoch. After a leader change it may instead claim unexpired leases of its last epoch, so that it need
//! not write back dirty data at once.
//!
//! Time is an argument. Each reply to a poll renews the session's leases. The client counts their duration
//! from before it sent the poll, and this table from the reply.

mod budget;
mod changes;
pub(crate) mod leasing;
mod overdue;
pub mod touched;
mod turns;

#[cfg(test)]
mod tests;

pub(crate) use budget::BudgetShare;
pub use budget::{LEASE_BYTES, LeaseBudget};
pub use changes::ClientChange;
pub(crate) use changes::{KeptLease, MappedWriter};
pub use overdue::RECALL_MAX;

use super::multimap::MultiMap;
use crate::sessions::contacts::drift_margin;
use crate::sessions::opens::Opens;
use changes::Changes;
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::lease::{CLAIMS_MAX, Poll, UNUSED_MAX};
use mooseng_core::namespace::Attr;
use mooseng_core::time::Instant;
use mooseng_core::{limit, plant, probe};
use mooseng_meta_state::SlotSet;
use overdue::Waiters;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use turns::ReaderTurns;

/// Max recalls in one reply.
pub const RECALLS_MAX: usize = 4_096;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeasesConfig {
    /// How long leases last after the last reply to a poll.
    pub lease: Duration,
    /// Max time that a poll waits for a recall: see [`Self::hold`].
    pub hold: Duration,
    /// How long a recalled inode is not leased to any session.
    pub contended: Duration,
}

impl Default for LeasesConfig {
    fn default() -> Self {
        Self {
            lease: Duration::from_secs(5),
            hold: Duration::from_millis(250),
            contended: Duration::from_secs(1),
        }
    }
}

impl LeasesConfig {
    /// The poll timeout, at most a third of the lease, because clients count the lease from the start of the
    /// poll.
    pub fn hold(&self) -> Duration {
        self.hold.min(self.lease / 3)
    }
}

/// The leases granted with a reply.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Grant {
    /// May be 0 if `inodes` is empty.
    pub epoch: u64,
    pub inodes: Vec<InodeId>,
    /// Attributes of the leased inodes that the reply itself does not describe.
    pub attrs: Vec<Attr>,
    /// The lease on the opened file is a delegation: the session may buffer writes while it lasts.
    pub delegated: bool,
    /// The commits under that delegation go to the home of the file's volume.
    pub is_forwarding: bool,
}

/// The reply to a poll.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recalls {
    pub epoch: u64,
    /// The session has the leases that it claimed.
    pub claims_granted: bool,
    /// The highest recall number sent to the session.
    pub number: u64,
    pub inodes: Vec<InodeId>,
    pub lease: Duration,
}

/// What the driver must do with a poll.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PollAction {
    /// Reply immediately.
    Answer,
    /// Hold the poll: no recall is pending.
    Wait,
    /// The session may not hold leases until a log entry enables caching for it.
    Defer,
}

/// A session's lease on an inode.
#[derive(Clone, Copy, Debug)]
struct Lease {
    /// The epoch of the latest grant.
    epoch: u64,
    /// The log index at which the lease began. No other session has changed the inode since.
    since: u64,
}

#[derive(Clone, Copy, Debug)]
struct Recall {
    inode: InodeId,
    at: Instant,
    /// See [`Poll::flushing`].
    is_flushing: bool,
}

#[derive(Clone, Debug, Default)]
struct SessionLeases {
    /// 0 if the session has no epoch.
    epoch: u64,
    /// The session has polled under its epoch, so it caches nothing of an earlier one.
    confirmed: bool,
    /// When the leases expire. For a new session, the deadline for its first poll.
    until: Instant,
    /// Disabling caching was proposed, and the outcome is not known yet.
    disabling: bool,
    leases: BTreeMap<InodeId, Lease>,
    /// Unacknowledged recalls, by number and by inode.
    recalls: BTreeMap<u64, Recall>,
    recalled: BTreeMap<InodeId, u64>,
    /// The number of the last recall.
    number: u64,
    acknowledged: u64,
    /// How many changes the client has reported as abandoned.
    given_up: u64,
    claims_granted: bool,
    /// The last poll with [`Poll::is_storing`].
    stored_at: Instant,
    /// The log names the session for an overdue recall.
    is_reported: bool,
    /// Where [`LeaseTable::reclaim`] continues.
    next_reclaimed: Option<InodeId>,
}

#[derive(Clone, Debug, Default)]
pub struct LeaseTable {
    config: LeasesConfig,
    /// Margin for clock drift: leases last this much longer here than on the client.
    grace: Duration,
    /// This group's part of the server's budget.
    leases_max: usize,
    /// The last epoch issued. It contains the term, so different leaders issue different epochs.
    epoch: u64,
    sessions: BTreeMap<SessionId, SessionLeases>,
    holders: MultiMap<InodeId, SessionId>,
    /// Sessions that may hold leases of an earlier leader until `inherited_until`.
    inherited: BTreeSet<SessionId>,
    inherited_until: Instant,
    changes: Changes,
    /// Inodes that are not leased before the given time. `cooldowns` lists them in time order.
    contended: BTreeMap<InodeId, Instant>,
    cooldowns: VecDeque<(Instant, InodeId)>,
    /// Contended inodes on which a change has timed out. Their cooldown lets its retry through.
    reserved: BTreeSet<InodeId>,
    /// Inodes that are not leased before the given time, because a transaction will try again to lock them.
    withheld: BTreeMap<InodeId, Instant>,
    pub(crate) waiters: Waiters,
    pub(crate) turns: ReaderTurns,
    /// Changes up to this log index may be untracked, so no lease is granted before it is applied.
    untracked_until: u64,
    /// Sessions with recalls that have not been sent yet.
    unnotified: BTreeSet<SessionId>,
    /// A parked change may have become unblocked.
    retry_due: bool,
}

impl LeaseTable {
    pub fn new(config: LeasesConfig, drift_ppm: u32) -> Self {
        let grace = drift_margin(config.lease, drift_ppm);
        Self { config, grace, leases_max: usize::MAX, ..Self::default() }
    }

    pub fn config(&self) -> &LeasesConfig {
        &self.config
    }

    /// Resets the table for a new term. `sessions` are those with caching enabled.
    pub fn lead(&mut self, term: u64, sessions: impl Iterator<Item = SessionId>, now: Instant) {
        self.clear();
        self.epoch = plant!("epochs-repeat-across-terms", term << 32, 0);
        self.sessions = sessions.map(|session| (session, SessionLeases::default())).collect();
        self.inherited = self.sessions.keys().copied().collect();
        let lease = plant!("old-leases-awaited-for-one-poll", self.config.lease, self.config.hold());
        self.inherited_until = now + lease + self.grace;
    }

    /// Clears the table when leadership ends.
    pub fn clear(&mut self) {
        let Self { config, grace, leases_max, inherited_until, .. } = *self;
        *self = Self { config, grace, leases_max, inherited_until, ..Self::default() };
    }

    /// Enables caching for a session. Idempotent: existing leases are kept.
    ///
    /// `here` means that this leader enabled it, so the session has no leases of another leader. `last` is
    /// the end of the log: if no session was caching, the changes up to it are untracked.
    pub fn enable_caching(&mut self, session: SessionId, here: bool, last: u64, now: Instant) {
        if self.sessions.is_empty() {
            self.untracked_until = self.untracked_until.max(last);
        }
        if plant!("enabling-caching-resets-leases", self.sessions.contains_key(&session), false) {
            probe!("a session may hold leases already");
        } else {
            let until = now + self.config.lease;
            self.sessions.insert(session, SessionLeases { until, ..SessionLeases::default() });
        }
        if !here {
            self.inherited.insert(session);
        }
    }

    /// Removes a session whose leases were all returned or have expired.
    pub fn ended(&mut self, session: SessionId) {
        self.retry_due |= self.inherited.remove(&session);
        self.unnotified.remove(&session);
        if let Some(entry) = self.sessions.remove(&session) {
            entry.leases.keys().for_each(|inode| self.remove_holder(session, *inode));
        }
    }

    /// True if no session has caching enabled.
    pub fn is_idle(&self) -> bool {
        self.sessions.is_empty()
    }

    /// May the session still serve from its cache?
    pub fn is_alive(&self, session: SessionId, now: Instant) -> bool {
        let inherited = self.inherited.contains(&session) && now < self.inherited_until;
        inherited || self.sessions.get(&session).is_some_and(|entry| entry.epoch != 0 && now < entry.until)
    }

    pub(crate) fn holders(&self, inode: InodeId) -> impl Iterator<Item = SessionId> {
        self.holders.get(&inode)
    }

    /// Is the session's lease on the inode recalled? `None` if it has none.
    pub(crate) fn is_recalled(&self, session: SessionId, inode: InodeId) -> Option<bool> {
        let entry = self.sessions.get(&session)?;
        entry.leases.contains_key(&inode).then(|| entry.recalled.contains_key(&inode))
    }

    pub(crate) fn recalled(&self, session: SessionId) -> impl Iterator<Item = InodeId> {
        self.sessions.get(&session).into_iter().flat_map(|entry| entry.recalled.keys().copied())
    }

    /// May the session hold leases? If not, it caches nothing of its open files.
    pub fn may_hold(&self, session: SessionId) -> bool {
        self.sessions.contains_key(&session)
    }

    /// Is caching enabled for the session, and not being disabled?
    pub fn is_caching(&self, session: SessionId) -> bool {
        self.sessions.get(&session).is_some_and(|entry| !entry.disabling)
    }

    /// Selects sessions whose leases have expired. The caller proposes to disable their caching, so that the
    /// next leader does not wait for them.
    ///
    /// Until the outcome is known ([`Self::ended`], [`Self::cancel_disable`]) they get no leases and are not
    /// selected again. A duplicate entry could apply after they hold new leases, and no change would wait for
    /// those.
    pub fn begin_disable(&mut self, now: Instant, count_max: usize) -> Vec<SessionId> {
        let idle = |(session, entry): (&SessionId, &SessionLeases)| {
            let expired =
                plant!("caching-disabled-with-leases", now >= entry.until, true) && !entry.disabling;
            let alive = plant!("caching-disabled-with-leases", self.is_alive(*session, now), false);
            (expired && !alive).then_some(*session)
        };
        let idle: Vec<SessionId> = self.sessions.iter().filter_map(idle).take(count_max).collect();
        self.set_disabling(&idle, true);
        idle
    }

    /// Undoes [`Self::begin_disable`] after the proposal has failed.
    pub fn cancel_disable(&mut self, sessions: &[SessionId]) {
        self.set_disabling(sessions, false);
    }

    fn set_disabling(&mut self, sessions: &[SessionId], disabling: bool) {
        for session in sessions {
            self.sessions.entry(*session).and_modify(|entry| entry.disabling = disabling);
        }
    }

    /// Handles a poll, which acknowledges recalls up to a number and waits for new ones.
    pub fn poll(&mut self, session: SessionId, poll: &Poll, now: Instant) -> PollAction {
        self.expire_if_due(session, now);
        let entry = self.sessions.get_mut(&session).filter(|entry| !entry.disabling);
        let Some(entry) = entry else { return PollAction::Defer };
        entry.given_up = entry.given_up.max(poll.given_up);
        if poll.is_storing {
            entry.stored_at = now;
        }
        if poll.epoch == 0 || poll.epoch != entry.epoch {
            probe!("a session begins a new epoch of leases");
            self.epoch += 1;
            (entry.epoch, entry.confirmed, entry.claims_granted) = (self.epoch, false, false);
            return PollAction::Answer;
        }
        if !entry.confirmed {
            let granted = self.grant_claims(session, poll, now);
            self.confirm(session);
            if granted {
                return PollAction::Answer;
            }
        }
        self.acknowledge(session, poll.acknowledged);
        self.take_returned(session, poll);
        self.mark_flushing(session, poll);
        for inode in poll.unused.iter().take(UNUSED_MAX) {
            self.take_back(session, *inode, now);
        }
        let no_recalls = self.sessions.get(&session).is_none_or(|entry| entry.recalls.is_empty());
        if no_recalls && poll.unused.is_empty() { PollAction::Wait } else { PollAction::Answer }
    }

    /// Builds the reply to a session's poll, and renews its leases.
    pub fn answer(&mut self, session: SessionId, now: Instant) -> Recalls {
        self.unnotified.remove(&session);
        let lease = self.config.lease;
        let Some(entry) = self.sessions.get_mut(&session) else {
            return Recalls { epoch: 0, claims_granted: false, number: 0, inodes: Vec::new(), lease };
        };
        let until = now + lease + self.grace;
        entry.until = plant!("renewal-not-counted", until, if entry.confirmed { entry.until } else { until });
        let pending = entry.recalls.iter().take(if entry.confirmed { limit!(RECALLS_MAX, 1) } else { 0 });
        let (mut number, mut inodes) = (entry.acknowledged, Vec::new());
        for (recall, Recall { inode, .. }) in pending {
            number = *recall;
            inodes.push(*inode);
        }
        Recalls { epoch: entry.epoch, claims_granted: entry.claims_granted, number, inodes, lease }
    }

    /// Requests a reply to the session's poll.
    pub(crate) fn notify(&mut self, session: SessionId) {
        self.unnotified.insert(session);
    }

    /// Takes the sessions that have unsent recalls.
    pub fn take_unnotified(&mut self) -> BTreeSet<SessionId> {
        std::mem::take(&mut self.unnotified)
    }

    /// Grants leases on those inodes that are not being changed, recalled or contended. `applied` is the log
    /// index of the state that the reply was read from.
    pub fn grant(
        &mut self,
        session: SessionId,
        inodes: impl IntoIterator<Item = InodeId>,
        applied: u64,
        now: Instant,
    ) -> Grant {
        self.expire_cooldowns(now);
        let count_max = self.count() + self.capacity(session);
        let Some(entry) = self.sessions.get_mut(&session) else { return Grant::default() };
        let is_early = applied < self.untracked_until && plant!("untracked-change-leased", true, false);
        if entry.epoch == 0 || now >= entry.until || is_early {
            return Grant::default();
        }
        let epoch = entry.epoch;
        let mut granted = Grant { epoch, ..Grant::default() };
        for inode in inodes {
            let changing = plant!("lease-granted-while-changing", self.changes.is_touched(inode), false);
            let full = self.holders.pairs() >= count_max && !entry.leases.contains_key(&inode);
            let contended = self.contended.contains_key(&inode)
                || self.withheld.contains_key(&inode)
                || self.waiters.excludes(session, inode);
            if changing || full || entry.recalled.contains_key(&inode) || contended {
                continue;
            }
            entry.leases.entry(inode).or_insert(Lease { epoch, since: applied }).epoch = epoch;
            self.holders.insert(inode, session);
            granted.inodes.push(inode);
        }
        granted
    }

    /// Ends the cooldown in which a recalled inode is not leased. The next recall starts another one.
    pub fn end_contention(&mut self, inode: InodeId) {
        if !self.reserved.contains(&inode) {
            self.contended.remove(&inode);
        }
    }

    /// Stops tracking a change that has waited too long for leases, and reserves its inodes for the retry.
    pub fn timed_out(&mut self, number: u64) {
        let touched = self.finish(number);
        self.reserved.extend(touched.into_iter().filter(|inode| self.contended.contains_key(inode)));
    }

    pub fn is_contended(&self, inode: InodeId) -> bool {
        self.contended.contains_key(&inode)
    }

    /// The epoch of a session, 0 if it has none.
    pub fn epoch(&self, session: SessionId) -> u64 {
        self.sessions.get(&session).map_or(0, |entry| entry.epoch)
    }

    /// Returns whether parked changes should be retried, and clears the flag.
    pub fn take_retry_due(&mut self) -> bool {
        std::mem::take(&mut self.retry_due)
    }

    /// Requests a retry of the parked changes.
    pub fn request_retry(&mut self) {
        self.retry_due = true;
    }

    /// Returns true if no session can hold a lease on the inode. Recalls any known leases.
    pub fn is_free(&mut self, inode: InodeId, now: Instant) -> bool {
        !self.has_inherited_leases(now) && self.recall_all(inode, None, now)
    }

    /// Like [`Self::is_free`], for all inodes of these slots.
    pub fn recall_slots(&mut self, slots: &SlotSet, now: Instant) -> bool {
        let inodes =
            Vec::from_iter(self.holders.keys().copied().filter(|inode| slots.contains(&inode.slot())));
        let leased = inodes.into_iter().filter(|inode| !self.recall_all(*inode, None, now)).count();
        leased == 0 && !self.has_inherited_leases(now)
    }

    /// Recalls the leases that conflict with an open: those of other sessions that may cache the file's
    /// contents or have dirty data. Returns true if none is left.
    pub fn recall_for_open(
        &mut self,
        opens: &Opens,
        session: SessionId,
        inode: InodeId,
        now: Instant,
    ) -> bool {
        if self.has_inherited_leases(now) {
            probe!("open waits for delegations of an earlier leader");
            return false;
        }
        let conflicting = opens.conflicting(session, inode);
        // The open files of an unattached session are unknown, so any lease that it has claimed may conflict.
        let unknown = |holder: &SessionId| !opens.is_attached(*holder);
        let holders = self.holders.get(&inode);
        let others =
            holders.filter(|holder| *holder != session && (conflicting.contains(holder) || unknown(holder)));
        let mut free = true;
        for holder in others.collect::<Vec<_>>() {
            if !self.expire_if_due(holder, now) {
                self.recall(holder, inode, now);
                free = false;
            }
        }
        free
    }

    /// Recalls other sessions' leases for a directory delegation. Returns true if none is left. It starts no cooldown,
    /// because the new holder needs leases itself.
    pub(crate) fn recall_for_grant(&mut self, session: SessionId, inodes: &[InodeId], now: Instant) -> bool {
        let mut is_free = true;
        for inode in inodes {
            for holder in Vec::from_iter(self.holders.get(inode).filter(|holder| *holder != session)) {
                if !self.expire_if_due(holder, now) {
                    self.take_back(holder, *inode, now);
                    is_free = false;
                }
            }
        }
        is_free
    }

    /// May any session still hold leases of an earlier leader?
    pub(crate) fn has_inherited_leases(&mut self, now: Instant) -> bool {
        if !self.inherited.is_empty() && now >= self.inherited_until {
            probe!("leases of an earlier leader have expired");
            self.inherited.clear();
        }
        !self.inherited.is_empty()
    }

    /// Recalls the inode from all sessions except `own`. Returns true if no other holder is left.
    pub(crate) fn recall_all(&mut self, inode: InodeId, own: Option<SessionId>, now: Instant) -> bool {
        let holders: Vec<SessionId> = self.holders.get(&inode).collect();
        let mut free = true;
        for session in holders {
            // The changing session keeps its lease: the rest of its cache stays valid.
            if own == Some(session) || self.expire_if_due(session, now) {
                continue;
            }
            self.recall(session, inode, now);
            free = plant!("recall-not-waited-for", false, true);
        }
        free
    }

    /// Queues the recall of a lease. Returns false if there is none, or it is recalled already.
    fn take_back(&mut self, session: SessionId, inode: InodeId, now: Instant) -> bool {
        let Some(entry) = self.sessions.get_mut(&session) else { return false };
        if entry.recalled.contains_key(&inode) || !entry.leases.contains_key(&inode) {
            return false;
        }
        entry.number += 1;
        entry.recalls.insert(entry.number, Recall { inode, at: now, is_flushing: false });
        entry.recalled.insert(inode, entry.number);
        self.unnotified.insert(session);
        true
    }

    /// Recalls a lease that is in the way of a request, and starts the inode's cooldown.
    fn recall(&mut self, session: SessionId, inode: InodeId, now: Instant) {
        if !self.take_back(session, inode, now) {
            return;
        }
        probe!("lease recalled");
        if self.config.contended > Duration::ZERO {
            let until = now + self.config.contended;
            self.contended.insert(inode, until);
            self.cooldowns.push_back((until, inode));
        }
    }

    /// Releases the leases of all recalls up to this number.
    fn acknowledge(&mut self, session: SessionId, number: u64) {
        let Some(entry) = self.sessions.get_mut(&session) else { return };
        entry.acknowledged = entry.acknowledged.max(number.min(entry.number));
        let next = entry.acknowledged + 1;
        let left = entry.recalls.split_off(&next);
        let returned = std::mem::replace(&mut entry.recalls, left);
        returned.values().for_each(|recall| _ = entry.recalled.remove(&recall.inode));
        returned.into_values().for_each(|recall| self.release(session, recall.inode));
    }

    /// Releases leases that were returned out of order, because earlier recalls take longer to write back.
    fn take_returned(&mut self, session: SessionId, poll: &Poll) {
        for inode in &poll.returned {
            let Some(entry) = self.sessions.get_mut(&session) else { return };
            // The lease may have been granted and recalled again since the client sent this poll.
            let received = plant!("late-poll-returns-newer-lease", poll.received, u64::MAX);
            let Some(number) = entry.recalled.get(inode).copied().filter(|number| *number <= received) else {
                continue;
            };
            probe!("a lease is returned before others that were recalled earlier");
            entry.recalled.remove(inode);
            entry.recalls.remove(&number);
            self.release(session, *inode);
        }
    }

    /// Grants the claimed leases if this leader still waits for the session, or knows that it holds them.
    /// Otherwise another session may have been granted a conflicting lease.
    fn grant_claims(&mut self, session: SessionId, poll: &Poll, now: Instant) -> bool {
        let waited_for = self.inherited.contains(&session) && now < self.inherited_until;
        let Some(claims) = poll.claims.as_ref().filter(|claims| claims.len() <= limit!(CLAIMS_MAX, 2)) else {
            return false;
        };
        let Some(entry) = self.sessions.get_mut(&session) else { return false };
        if !waited_for && !claims.keys().all(|inode| entry.leases.contains_key(inode)) {
            return false;
        }
        probe!("leases of an earlier epoch claimed");
        entry.claims_granted = true;
        let epoch = entry.epoch;
        for (inode, since) in claims {
            let lease = entry.leases.entry(*inode).or_insert(Lease { epoch, since: *since });
            lease.epoch = epoch;
            // Trust the claimed index only for an earlier leader's lease. This leader knows when its own began.
            if waited_for {
                lease.since = lease.since.min(*since);
            }
            self.holders.insert(*inode, session);
        }
        true
    }

    /// Has the session held its lease on this inode without a break since log index `index`? If so, no other
    /// session has changed the inode since. A recalled lease counts as held until it is returned.
    pub fn is_held_since(&self, session: SessionId, inode: InodeId, index: u64, now: Instant) -> bool {
        let entry = self.sessions.get(&session).filter(|entry| entry.epoch != 0 && now < entry.until);
        let lease = entry.and_then(|entry| entry.leases.get(&inode));
        lease.is_some_and(|lease| lease.since <= index)
    }

    /// Records that the session has adopted its epoch, and drops its leases of earlier epochs.
    fn confirm(&mut self, session: SessionId) {
        self.retry_due |= self.inherited.remove(&session);
        let Some(entry) = self.sessions.get_mut(&session) else { return };
        entry.confirmed = true;
        let epoch = entry.epoch;
        let is_old =
            |lease: &Lease| lease.epoch != epoch || plant!("confirmation-drops-new-leases", false, true);
        let old =
            Vec::from_iter(entry.leases.extract_if(.., |_, lease| is_old(lease)).map(|(inode, _)| inode));
        for inode in &old {
            if let Some(number) = entry.recalled.remove(inode) {
                entry.recalls.remove(&number);
            }
        }
        old.iter().for_each(|inode| self.remove_holder(session, *inode));
    }

    /// Drops the session's leases and epoch if they have expired. Returns true if it has no epoch now.
    fn expire_if_due(&mut self, session: SessionId, now: Instant) -> bool {
        let Some(entry) = self.sessions.get_mut(&session) else { return true };
        if entry.epoch == 0 || now < entry.until {
            return entry.epoch == 0;
        }
        probe!("leases expire");
        let leases = std::mem::take(&mut entry.leases);
        entry.recalls.clear();
        entry.recalled.clear();
        entry.epoch = plant!("epoch-outlives-its-leases", 0, entry.epoch);
        self.retry_due = true;
        leases.keys().for_each(|inode| self.remove_holder(session, *inode));
        true
    }

    fn release(&mut self, session: SessionId, inode: InodeId) {
        let Some(entry) = self.sessions.get_mut(&session) else { return };
        if entry.leases.remove(&inode).is_some() {
            self.remove_holder(session, inode);
        }
    }

    fn remove_holder(&mut self, session: SessionId, inode: InodeId) {
        self.retry_due = true;
        self.holders.remove(&inode, session);
    }

    /// The number of entries that keep inodes from being leased for a while.
    pub fn cooldowns(&self) -> usize {
        self.cooldowns.len() + self.withheld.len()
    }

    fn expire_cooldowns(&mut self, now: Instant) {
        while let Some((until, inode)) = self.cooldowns.pop_front_if(|(until, _)| *until <= now) {
            if self.contended.get(&inode) == Some(&until) {
                self.contended.remove(&inode);
                self.reserved.remove(&inode);
            }
        }
    }
}
