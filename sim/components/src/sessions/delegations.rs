//! The delegations in a client's cache, with a leader that recalls them, changes epochs and refuses claims at random.
//! The client uses, claims and returns each lease exactly while it may.

use super::support::{Action, Draw, create, drive, new_inode, same, state_with_sessions};
use crate::{Checked, Trial};
use mooseng_client::Answered;
use mooseng_client::cache::{CacheConfig, CacheTable, Granted, Invalidation, PollReply};
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::lease::Poll;
use mooseng_core::namespace::{Access, Answer, Attr, Caller, Op, Query};
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a write-back may delay the return of a lease.
const RETURN_MAX: Duration = Duration::from_secs(10);
const ATTR_AGE_MAX: Duration = Duration::from_secs(600);

/// The numbers are the log indexes at which delegations began.
#[derive(Clone, Copy, Default)]
struct ModelFile {
    cached_at: Option<Instant>,
    has_read_lease: bool,
    delegated: Option<u64>,
    deferred: Option<u64>,
    /// With the time by which the lease must be returned.
    recalled: Option<(u64, Instant)>,
}

#[derive(Default)]
struct Driver {
    cache: CacheTable,
    attrs: Vec<Attr>,
    files: BTreeMap<InodeId, ModelFile>,
    now: Instant,
    /// The source of log indexes, epochs and recall numbers.
    counter: u64,
    delegated_max: u64,
    /// The next poll, before the effects of time.
    poll: Poll,
    /// The time and epoch of the poll in flight.
    sent: (Instant, u64),
    lease: Duration,
    until: Instant,
    claims_until: Instant,
    generation: u64,
    was_expired: bool,
    /// The kernel must still learn when the claims expire.
    watches_claims: bool,
    due_closes: BTreeSet<InodeId>,
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    let mut state = state_with_sessions();
    let inodes = [0, 1, 2].map(|number| new_inode(&mut state, create(InodeId::ROOT, number)));
    let driver = Driver {
        cache: CacheTable::new(GroupId::ROOT, CacheConfig::default()),
        attrs: inodes.iter().filter_map(|inode| state.attr(*inode)).collect(),
        files: inodes.map(|inode| (inode, ModelFile::default())).into(),
        lease: trial.rng.millis(&[5_000, 12_500, 50_000, 1_000_000]),
        ..Driver::default()
    };
    let actions: &[Action<Driver>] = &[
        ("open", 16, Driver::open),
        ("close", 6, Driver::close),
        ("renew and recall", 12, Driver::renew),
        ("new epoch", 4, Driver::new_epoch),
        ("return", 4, Driver::give_back),
        ("wait", 8, Driver::wait),
        ("abandon a change", 1, Driver::abandon),
    ];
    drive(trial, driver, actions, Driver::check)
}

impl Driver {
    fn open(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let (attr, access) =
            (*rng.pick(&self.attrs), *rng.pick(&[Access::READ, Access::READ, Access::EXECUTE]));
        let (inode, index, is_cached) = (attr.inode, self.counter, self.is_cached(attr.inode));
        let file = self.files.entry(inode).or_default();
        let is_local = file.deferred.is_some() && is_cached && access == Access::READ;
        same("reopen", self.cache.reopen(&Caller::ROOT, inode, access, self.now).is_some(), is_local)?;
        if is_local {
            file.delegated = file.deferred.take();
            return Ok(());
        }
        let (epoch, inodes) =
            (self.poll.epoch ^ u64::from(rng.one_in(10)), Vec::from_iter((!rng.one_in(6)).then_some(inode)));
        let is_leased = epoch != 0 && epoch == self.poll.epoch && !inodes.is_empty();
        let delegation = *rng.pick(&[Some(true), Some(true), Some(true), Some(false), None]);
        file.cached_at = is_leased.then_some(self.now).or(file.cached_at);
        if delegation == Some(false) {
            (file.delegated, file.has_read_lease) = (None, file.has_read_lease || is_leased);
        } else if delegation.is_some() && is_leased {
            (file.delegated, self.delegated_max) = (file.delegated.or(Some(index)), index);
        }
        let answered =
            Answered { outcome: Ok(Answer::Attr(attr)), group: GroupId::ROOT, index, cached: false };
        let (ticket, granted) =
            (self.cache.begin_query(), Granted { epoch, inodes, attrs: Vec::new(), delegation });
        self.cache.insert(ticket, &Caller::ROOT, &Query::GetAttr { inode }, &answered, &granted);
        Ok(())
    }

    fn close(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let (inode, may_defer) = (rng.pick(&self.attrs).inode, !rng.one_in(3));
        let ModelFile { cached_at, delegated, .. } = self.files[&inode];
        let deferred = delegated.filter(|_| may_defer && cached_at.is_some() && self.poll.claims.is_none());
        self.files.insert(inode, ModelFile { cached_at, deferred, ..ModelFile::default() });
        same("is deferred", self.cache.closed(inode, may_defer), deferred.is_some())
    }

    /// Answers the poll in flight. Returns the end of the lease, unless the client has given up the poll's epoch.
    fn answer(
        &mut self,
        epoch: u64,
        claims_granted: bool,
        inodes: Vec<InodeId>,
    ) -> (Invalidation, Option<Instant>) {
        let (sent_at, sent_epoch) = self.sent;
        let reply = PollReply { epoch, claims_granted, number: self.counter, inodes, lease: self.lease };
        let counts = sent_epoch == self.poll.epoch;
        self.sent = (self.now, if counts { epoch } else { self.poll.epoch });
        // Each of the two clocks may drift by 1 %.
        (
            self.cache.on_poll(sent_at, self.now, sent_epoch, &reply),
            counts.then_some(sent_at + self.lease * 98 / 100),
        )
    }

    fn renew(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        if self.sent.1 == 0 {
            return self.new_epoch(rng);
        }
        let (mut inodes, is_granted) =
            (Vec::from_iter(self.files.keys().copied().filter(|_| rng.one_in(5))), !rng.one_in(3));
        let (dropped, until) = self.answer(self.sent.1, is_granted, inodes.clone());
        let Some(until) = until else { return self.check_dropped(&dropped, |_| false) };
        (self.until, self.poll.received, self.poll.returned) = (until, self.counter, Vec::new());
        let refused = self.poll.claims.take().filter(|_| !is_granted || self.now >= self.claims_until);
        self.watches_claims = false;
        self.generation = if refused.is_some() { self.poll.epoch } else { self.generation };
        let refused = refused.unwrap_or_default();
        inodes.extend(refused.keys());
        for inode in &inodes {
            let file = self.forget(*inode);
            let recalled = file.delegated.map(|since| (since, self.now + RETURN_MAX)).or(file.recalled);
            self.files.entry(*inode).or_default().recalled = recalled
                .map(|(since, due)| (if refused.contains_key(inode) { u64::MAX } else { since }, due));
        }
        self.check_dropped(&dropped, |inode| inodes.contains(&inode))
    }

    fn new_epoch(&mut self, _: &mut ChaCha8Rng) -> Checked {
        let epoch = self.counter + 1;
        let (dropped, until) = self.answer(epoch, false, Vec::new());
        let Some(until) = until else { return self.check_dropped(&dropped, |_| false) };
        // Only a granted claim extends a lease.
        if self.poll.claims.is_none() {
            self.claims_until = self.until;
        }
        let before = self.files.clone();
        self.forget_all();
        (self.poll.epoch, self.poll.acknowledged, self.until) = (epoch, self.counter, until);
        if self.now >= self.claims_until {
            self.generation = epoch;
            return same("dropped", dropped, Invalidation::Everything);
        }
        let claims = self.poll.claims.insert(BTreeMap::new());
        for (inode, ModelFile { delegated, recalled, .. }) in before {
            let unreturned = recalled.filter(|(_, due)| self.now < *due).map(|(since, _)| since);
            claims.extend(delegated.or(unreturned).map(|since| (inode, since)));
            self.files.insert(inode, ModelFile { delegated, recalled, ..ModelFile::default() });
        }
        self.watches_claims = !claims.is_empty();
        self.check_dropped(&dropped, |inode| self.files[&inode].delegated.is_none())
    }

    fn give_back(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let (epoch, inode) = (self.poll.epoch ^ u64::from(rng.one_in(4)), rng.pick(&self.attrs).inode);
        let number = rng.between(0, self.counter);
        self.cache.returned(epoch, inode);
        self.cache.acknowledge(epoch, number);
        if epoch == self.poll.epoch {
            self.poll.returned.push(inode);
            self.poll.acknowledged = self.poll.acknowledged.max(number);
            self.files.entry(inode).or_default().recalled = None;
        }
        Ok(())
    }

    fn wait(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        self.now = self.now + self.lease * *rng.pick(&[1, 10, 20, 20, 49]) / 100;
        Ok(())
    }

    fn abandon(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let (inode, is_visible) = (rng.pick(&self.attrs).inode, rng.one_in(2));
        let op =
            if is_visible { Op::Lengthen { inode, size: 1 } } else { Op::GrantSlices { inode, count: 1 } };
        let pending = self.cache.begin(&op);
        same("change", (pending.epoch, pending.given_up), (self.poll.epoch, self.poll.given_up))?;
        let dropped = self.cache.abandon_change(pending);
        if is_visible {
            self.forget_all();
            self.poll.given_up += 1;
        }
        self.check_dropped(&dropped, |_| is_visible)
    }

    fn forget(&mut self, inode: InodeId) -> ModelFile {
        let file = std::mem::take(self.files.entry(inode).or_default());
        self.due_closes.extend(file.deferred.map(|_| inode));
        file
    }

    fn forget_all(&mut self) {
        for attr in self.attrs.clone() {
            self.forget(attr.inode);
        }
        self.poll =
            Poll { acknowledged: self.poll.acknowledged, given_up: self.poll.given_up, ..Poll::default() };
        (self.until, self.watches_claims) = (Instant::ZERO, false);
    }

    fn is_cached(&self, inode: InodeId) -> bool {
        self.now < self.until && self.files[&inode].cached_at.is_some_and(|at| self.now < at + ATTR_AGE_MAX)
    }

    fn check_dropped(&self, dropped: &Invalidation, is_due: impl Fn(InodeId) -> bool) -> Checked {
        self.files.keys().try_for_each(|inode| same((dropped, inode), dropped.covers(*inode), is_due(*inode)))
    }

    fn check(&mut self, _: &mut ChaCha8Rng) -> Checked {
        self.counter += 1;
        let (now, lasts, mut poll) = (self.now, self.now < self.until, self.poll.clone());
        let lapsed = poll.claims.take_if(|_| now >= self.claims_until);
        for attr @ &Attr { inode, .. } in &self.attrs {
            let file = self.files[&inode];
            let delegated =
                file.delegated.filter(|_| lasts && !lapsed.iter().any(|claims| claims.contains_key(&inode)));
            same(("delegated", inode), self.cache.delegated_at(inode, now), delegated)?;
            same(
                "may cache",
                self.cache.may_cache(inode, now),
                delegated.is_some() || lasts && file.has_read_lease,
            )?;
            let ttl = file.cached_at.map_or(Duration::ZERO, |_| self.until.since(now));
            let newer = Attr { version: attr.version + 1, ..*attr };
            same("TTL", [attr, &newer].map(|attr| self.cache.attr_ttl(attr, now)), [ttl, Duration::ZERO])?;
            let answer = self.cache.answer(&Caller::ROOT, &Query::GetAttr { inode }, now);
            same("is cached", answer.is_some(), self.is_cached(inode))?;
            poll.returned.extend(file.recalled.filter(|(_, due)| now >= *due).map(|_| inode));
        }
        let generation = if lapsed.is_some() { poll.epoch } else { self.generation };
        same("generation", self.cache.lease_generation(now), lasts.then_some(generation))?;
        let (is_expired, claims_expire) =
            (poll.epoch != 0 && !lasts, self.watches_claims && lapsed.is_some());
        same("expiry", self.cache.take_expiry(now), claims_expire || is_expired && !self.was_expired)?;
        (self.was_expired, self.watches_claims) = (is_expired, self.watches_claims && !claims_expire);
        same(
            "next expiry",
            self.cache.until(),
            if self.watches_claims { self.claims_until } else { self.until },
        )?;
        same("newest delegation", self.cache.delegated_max(), self.delegated_max)?;
        same(
            "due closes",
            self.cache.take_due_closes().into_iter().collect(),
            std::mem::take(&mut self.due_closes),
        )?;
        let sorted =
            |poll: Poll| Poll { returned: BTreeSet::from_iter(poll.returned).into_iter().collect(), ..poll };
        same("poll", sorted(self.cache.poll(now)), sorted(poll))
    }
}
