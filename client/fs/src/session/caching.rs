//! Connects a session to its cache: checks the cache first, inserts replies, and polls for recalls.
//! [`crate::cache`] decides what is cached and for how long.

use super::holding::AttachReason;
use super::link::Target;
use super::retry::Attempt;
use super::{Answered, ProofStore, SessionShared, TimedReply, answered};
use crate::cache::{CacheOwner, Granted, PendingChange, PollReply, SentPoll};
use crate::error::ClientError;
use futures::future::{Either, join_all, select};
use mooseng_core::delegation::TenureStatus;
use mooseng_core::env::{Address, sleep, timeout, timeout_at};
use mooseng_core::id::{GroupId, InodeId, SessionId};
use mooseng_core::lease::Poll;
use mooseng_core::namespace::{Answer, Caller, Op, Query};
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use mooseng_net::convert::{put_group, write_caller};
use mooseng_net::proto::metadata as wire;
use mooseng_net::proto::namespace;
use mooseng_net::rpc::route::Miss;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Longer than an idle leader holds a poll. About as long as replacing a hung leader takes, because the new
/// leader waits for all possible lease holders.
const POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// Initial timeout for a server that has not replied yet, and so has no reason to hold the poll. Doubles
/// after every few timeouts.
const POLL_TIMEOUT_FIRST: Duration = Duration::from_millis(100);
const TIMEOUTS_PER_DOUBLING: u32 = 4;
/// Max write-back time between polls. The next poll returns the leases on flushed files and renews the rest.
/// A short lease is renewed after half its duration.
const WRITE_BACK_MAX: Duration = Duration::from_millis(100);
/// Pause after an empty or failed poll.
const POLL_PAUSE: Duration = Duration::from_millis(10);
/// Pause if the service does not support leases.
const UNSUPPORTED_PAUSE: Duration = Duration::from_secs(5);
/// Max wait for attributes that the program may never need. Their group may have no quorum.
const PREFETCH_TIMEOUT: Duration = Duration::from_millis(200);
/// A listing may take this much longer for each entry.
const PREFETCH_ENTRY_TIME: Duration = Duration::from_millis(1);
/// Buggify delay for polls and recalls. Replies are delayed by a fifth of it.
const BUGGIFY_DELAY: Duration = Duration::from_millis(700);

pub(super) fn is_cacheable(query: &Query) -> bool {
    !matches!(query, Query::Map { .. } | Query::GetLock { .. } | Query::Usage { .. } | Query::Space { .. })
}

/// How much of a reply to cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CacheMode<'a> {
    Nothing,
    Answer,
    /// The reply and, for a listing, the entries' attributes.
    Attributes,
    /// The reply, and the attributes of these inodes of the same group.
    Siblings(&'a [InodeId]),
}

pub(super) fn granted(epoch: u64, leased: Vec<u64>, attrs: Vec<namespace::Attr>) -> Granted {
    let inodes = leased.into_iter().filter_map(InodeId::from_raw).collect();
    let attrs = attrs.into_iter().filter_map(|attr| attr.try_into().ok()).collect();
    Granted { epoch, inodes, attrs, delegation: None }
}

/// Tracks a change in flight for the cache. Dropping it before the reply abandons the change, which may still
/// take effect.
///
/// Only the table of the change's own group takes part. Other groups recall their leases from this session as from
/// any other, and their polls do not wait for the change.
pub(super) struct ChangeGuard {
    shared: Arc<SessionShared>,
    group: GroupId,
    changing: Option<PendingChange>,
}

impl ChangeGuard {
    pub(super) fn begin(shared: &Arc<SessionShared>, group: GroupId, op: &Op) -> Self {
        let changing = shared.cache_of(group).and_then(|cache_owner| cache_owner.begin(op));
        Self { shared: shared.clone(), group, changing }
    }

    /// Begins again in another group, because the last one has not executed the change. Returns false for the same one.
    pub(super) fn move_to(&mut self, group: GroupId, op: &Op) -> bool {
        let is_other = group != self.group;
        if is_other {
            self.not_sent();
            *self = Self::begin(&self.shared, group, op);
        }
        is_other
    }

    /// Adds the lease epoch and the invalidated inodes to the request.
    pub(super) fn describe(&self, request: &mut wire::MutateRequest) {
        if let Some(changing) = &self.changing {
            request.lease_epoch = changing.epoch;
            request.given_up = changing.given_up;
            let is_owned = self.shared.slots.owned_by(self.group);
            request.dropped =
                changing.touched.iter().filter(|inode| is_owned(**inode)).map(|inode| inode.raw()).collect();
        }
    }

    fn take(&mut self) -> Option<(CacheOwner, PendingChange)> {
        Some((self.shared.cache_of(self.group)?, self.changing.take()?))
    }

    pub(super) fn finish_change(&mut self, op: &Op, answered: &Answered, granted: &Granted) {
        if let Some((cache_owner, changing)) = self.take() {
            cache_owner.grow(|table| table.finish_change(changing, op, answered, granted));
        }
    }

    pub(super) fn not_sent(&mut self) {
        if let Some((cache_owner, changing)) = self.take() {
            cache_owner.not_sent(changing);
        }
    }
}

impl Drop for ChangeGuard {
    fn drop(&mut self) {
        if let Some((cache_owner, changing)) = self.take() {
            probe!("an abandoned change ends an epoch");
            let invalidated = cache_owner.abandon_change(changing);
            self.shared.env.spawn("session forgets", invalidated);
        }
    }
}

fn recalls_request(
    session: SessionId,
    group: GroupId,
    poll: Poll,
    proofs: &ProofStore,
) -> wire::RecallsRequest {
    let proofs = poll.claims.as_ref().and_then(|claims| proofs.file_tags(claims.keys().copied()));
    let claiming = poll.claims.is_some();
    let claims = poll.claims.unwrap_or_default().into_iter();
    let (claims, claims_since) = claims.map(|(inode, since)| (inode.raw(), since)).unzip();
    wire::RecallsRequest {
        session: session.0,
        group: put_group(group),
        epoch: poll.epoch,
        acknowledged: poll.acknowledged,
        given_up: poll.given_up,
        claiming,
        claims,
        claims_since,
        received: poll.received,
        proofs,
        unused: poll.unused.into_iter().map(InodeId::raw).collect(),
        flushing: poll.flushing.into_iter().map(InodeId::raw).collect(),
        flushed: poll.flushed,
        storing: poll.is_storing,
        returned: poll.returned.into_iter().map(InodeId::raw).collect(),
    }
}

enum PollResult {
    PollAgain,
    Idle,
    /// The service does not support leases.
    Unsupported,
    SessionLost,
}

/// The server that replied to the last poll, and the number of timeouts since the last reply.
#[derive(Default)]
struct PollHistory {
    server: Option<Address>,
    timeouts: u32,
}

impl PollHistory {
    fn timeout(&self, server: &Address) -> Duration {
        if self.server.as_ref() == Some(server) {
            return POLL_TIMEOUT;
        }
        POLL_TIMEOUT.min(POLL_TIMEOUT_FIRST * (1 << (self.timeouts / TIMEOUTS_PER_DOUBLING).min(8)))
    }
}

/// Polls a group for recalls while the session has handles and owns the cache.
pub(super) async fn wait_for_recalls(session: Weak<SessionShared>, group: GroupId) {
    let mut history = PollHistory::default();
    loop {
        let Some(shared) = session.upgrade() else { return };
        let Some(cache_owner) = shared.cache_of(group) else { return };
        if shared.unlink_if_left(group) {
            cache_owner.reset().await;
            return;
        }
        let env = shared.env.clone();
        if env.buggify("recalls asked for late") {
            sleep(&env, BUGGIFY_DELAY).await;
        }
        let sent_at = env.clock().now();
        let result = shared.poll(group, &cache_owner, &mut history).await;
        if matches!(result, PollResult::Idle)
            && let Some(used_at) = shared.idle_since(group)
            && Box::pin(shared.leave(group, &cache_owner, &mut history, used_at)).await
        {
            return;
        }
        drop(shared);
        let wait = match result {
            PollResult::SessionLost => return,
            PollResult::Unsupported => UNSUPPORTED_PAUSE,
            // Avoid a busy loop if the service returns empty replies immediately.
            PollResult::Idle if env.clock().now().since(sent_at) < POLL_PAUSE => POLL_PAUSE,
            PollResult::PollAgain | PollResult::Idle => continue,
        };
        sleep(&env, wait).await;
    }
}

impl SessionShared {
    pub(super) fn cache_of(&self, group: GroupId) -> Option<CacheOwner> {
        self.cache_owner.as_ref().map(|owner| owner.of(group))
    }

    /// The table of the group that owns the inode.
    pub(super) fn cache_for(&self, inode: InodeId) -> Option<CacheOwner> {
        self.cache_of(self.slots.owner_of(inode))
    }

    pub(super) async fn send_query(
        &self,
        caller: &Caller,
        query: &Query,
        cache_mode: CacheMode<'_>,
    ) -> Result<(Answered, Granted), ClientError> {
        let slot = query.slot();
        let siblings = if let CacheMode::Siblings(inodes) = cache_mode { inodes } else { &[] };
        let request = wire::QueryRequest {
            session: self.id.0,
            slot: u32::from(slot.get()),
            group: 0,
            slot_table_version: 0,
            query: Some(query.into()),
            caller: write_caller(caller),
            lease_wanted: cache_mode != CacheMode::Nothing,
            attrs_wanted: cache_mode == CacheMode::Attributes,
            siblings: siblings.iter().map(|inode| inode.raw()).collect(),
            proofs: self.proofs.file_tags(siblings.iter().copied().chain([query.inode()])),
        };
        let call = self.call_at(Target::Slot(slot), |client, deadline, owner| {
            let request = wire::QueryRequest { group: put_group(owner.group), ..request.clone() };
            async move { client.query(&request, deadline).await }
        });
        let TimedReply { reply, group, .. } = call.await?;
        self.keep_proofs(reply.proofs);
        if reply.attach_wanted {
            self.sync_holds(group, Some(AttachReason::Requested(reply.attach_term)));
        }
        Ok((
            answered(reply.outcome, group, reply.index)?,
            granted(reply.lease_epoch, reply.leased, reply.attrs),
        ))
    }

    pub(super) async fn query_cached(
        &self,
        cache_owner: &CacheOwner,
        caller: &Caller,
        query: &Query,
        cache_mode: CacheMode<'_>,
    ) -> Result<Answered, ClientError> {
        let cached = cache_owner.answer(caller, query, self.env.clock().now());
        if let Some(cached) = cached
            && !self.env.buggify("known answer asked for again")
        {
            return Ok(cached);
        }
        Box::pin(self.query_missed(cache_owner, caller, query, cache_mode)).await
    }

    async fn query_missed(
        &self,
        cache_owner: &CacheOwner,
        caller: &Caller,
        query: &Query,
        cache_mode: CacheMode<'_>,
    ) -> Result<Answered, ClientError> {
        if let Some(Some(listing)) = cache_owner.with(|table| table.prefetch_after(query)) {
            Box::pin(self.prefetch_page(cache_owner, caller, &listing)).await;
            if let Some(cached) = cache_owner.answer(caller, query, self.env.clock().now()) {
                return Ok(cached);
            }
        }
        if let Some(pages @ 1..) = cache_owner.with(|table| table.pages_to_list(query)) {
            Box::pin(self.list_names(cache_owner, caller, query.inode(), pages)).await?;
        }
        self.fill_cache(cache_owner, caller, query, cache_mode).await
    }

    /// Tries to cache a page of a listing with its attributes. Unlike a lookup, it waits for changes of other names.
    async fn prefetch_page(&self, cache_owner: &CacheOwner, caller: &Caller, listing: &Query) {
        let call = self.fill_cache(cache_owner, caller, listing, CacheMode::Attributes);
        let entries = if let Query::ReadDir { limit, .. } = listing { *limit } else { 0 };
        let wait = PREFETCH_TIMEOUT + PREFETCH_ENTRY_TIME * entries;
        let page = timeout(&self.env, wait, call).await.ok().and_then(Result::ok);
        cache_owner
            .with(|table| table.on_prefetched(listing.inode(), page.as_ref().map(|page| &page.outcome)));
        if let Some(page) = page {
            self.prefetch_elsewhere(listing.inode(), &page).await;
        }
    }

    /// Caches the names of a directory, as far as the caller may read them.
    async fn list_names(
        &self,
        cache_owner: &CacheOwner,
        caller: &Caller,
        directory: InodeId,
        pages_max: usize,
    ) -> Result<(), ClientError> {
        const PAGE_ENTRIES: u32 = 1_000;
        let mut cookie = 0;
        for _ in 0..pages_max {
            let query = Query::ReadDir { directory, cookie, limit: PAGE_ENTRIES };
            let page = self.fill_cache(cache_owner, caller, &query, CacheMode::Answer).await?;
            let Ok(Answer::Entries { entries, end: false }) = page.outcome else { break };
            cookie = entries.last().map_or(cookie, |last| last.cookie);
        }
        Ok(())
    }

    /// Tries to cache the attributes of a listing's entries in other groups, with one request to each.
    pub(super) async fn prefetch_elsewhere(&self, directory: InodeId, listing: &Answered) {
        let Ok(Answer::Entries { entries, .. }) = &listing.outcome else { return };
        let Some(own) = self.cache_of(listing.group) else { return };
        let is_owned = self.slots.owned_by(listing.group);
        let entries = Vec::from_iter(entries.iter().filter(|entry| !is_owned(entry.inode)));
        own.grow(|table| table.mark_elsewhere(directory, &entries));
        let mut missing: BTreeMap<GroupId, Vec<InodeId>> = BTreeMap::new();
        for entry in entries.into_iter().filter(|entry| own.cache().attr(entry.inode).is_none()) {
            missing.entry(self.slots.owner_of(entry.inode)).or_default().push(entry.inode);
        }
        let mut requests = Vec::new();
        for (group, mut siblings) in missing {
            let Some(inode) = siblings.pop() else { continue };
            let table = own.of(group);
            requests.push(async move {
                let query = Query::GetAttr { inode };
                self.fill_cache(&table, &Caller::ROOT, &query, CacheMode::Siblings(&siblings)).await
            });
        }
        if !requests.is_empty() {
            let _ = timeout(&self.env, PREFETCH_TIMEOUT, join_all(requests)).await;
        }
    }

    async fn fill_cache(
        &self,
        cache_owner: &CacheOwner,
        caller: &Caller,
        query: &Query,
        cache_mode: CacheMode<'_>,
    ) -> Result<Answered, ClientError> {
        // The reply could not be cached if the flush came after the ticket.
        self.flush_before(query).await?;
        let pending = cache_owner.begin_query();
        let (answered, mut granted) = self.query(caller, query, cache_mode).await?;
        cache_owner.cache().drop_outdated_leases(answered.group, &mut granted);
        if self.env.buggify("answer kept late") {
            sleep(&self.env, BUGGIFY_DELAY / 5).await;
        }
        pending.insert(caller, query, &answered, &granted);
        Ok(answered)
    }

    /// Gives up the leases in an idle group. Returns true if its link has ended.
    async fn leave(
        &self,
        group: GroupId,
        cache_owner: &CacheOwner,
        history: &mut PollHistory,
        used_at: Instant,
    ) -> bool {
        cache_owner.reset().await;
        // The second poll confirms the new epoch, so no other client waits for the old leases.
        for _ in 0..2 {
            self.poll(group, cache_owner, history).await;
        }
        let has_ended = self.unlink(group, used_at);
        if has_ended {
            probe!("an idle link ends");
            cache_owner.reset().await;
        }
        has_ended
    }

    /// Polls once and handles the recalls. The next poll acknowledges them.
    async fn poll(&self, group: GroupId, cache_owner: &CacheOwner, history: &mut PollHistory) -> PollResult {
        let Some(poll) = cache_owner.poll(self.env.clock().now()) else {
            return PollResult::SessionLost;
        };
        let Poll { epoch, given_up, .. } = poll;
        let Ok((server, client)) = self.client(group) else { return PollResult::SessionLost };
        let request = recalls_request(self.id, group, poll, &self.proofs);
        let sent_at = self.env.clock().now();
        let rerouted = self.rerouted(group);
        // A deposed leader may hold the poll while its successor waits for this client.
        let deadline = sent_at + history.timeout(&server);
        let expiry = cache_owner.with(|table| table.until()).filter(|until| *until > sent_at);
        let deadline = expiry.map_or(deadline, |until| deadline.min(until));
        let is_cut_short =
            history.server.as_ref() == Some(&server) && deadline < sent_at + POLL_TIMEOUT_FIRST;
        let call = match select(pin!(client.recalls(&request, deadline)), rerouted).await {
            Either::Left((call, _)) => call,
            Either::Right(_) => return PollResult::PollAgain,
        };
        match self.classify(call) {
            Attempt::Answered(reply) => {
                self.with_link(group, |link, _| link.route.hit());
                *history = PollHistory { server: Some(server), timeouts: 0 };
                let sent = SentPoll { at: sent_at, epoch, given_up };
                match self.handle_recalls(group, cache_owner, sent, reply).await {
                    // The leader answers an offer at once. A pause would delay the next recall.
                    PollResult::Idle if !request.unused.is_empty() => PollResult::PollAgain,
                    result => result,
                }
            }
            Attempt::Fatal(ClientError::SessionLost) => {
                self.mark_lost(self.env.clock().now()).await;
                PollResult::SessionLost
            }
            Attempt::Fatal(_) | Attempt::NoSpace(_) | Attempt::Redirected { .. } => PollResult::Unsupported,
            // The leases ended before the leader could reply. Leaving it would send all calls on a detour.
            Attempt::Missed { miss: Miss::Silent, .. }
                if is_cut_short
                    && self.env.clock().now() >= deadline
                    && plant!("end-of-lease-taken-for-silence", true, false) =>
            {
                history.server = None;
                cache_owner.check_expiry(self.env.clock().now()).await;
                PollResult::PollAgain
            }
            Attempt::Missed { miss, .. } => {
                history.server = None;
                history.timeouts += u32::from(matches!(miss, Miss::Silent | Miss::StaleConnection));
                self.offer_relay(&server, &miss);
                let is_redirected = matches!(miss, Miss::NotLeader(Some(_)));
                // Polls are cheap and sent one at a time, so they do not use the retry budget.
                let wait = self.reroute(group, |link, rng| link.route.miss(&server, miss, rng));
                // A first poll often asks a follower, and the group grants no lease before it has answered one.
                let wait = if is_redirected && wait.is_zero() { wait } else { wait.max(POLL_PAUSE) };
                // The kernel has to drop its pages when the leases end, also during the pause.
                let next = self.env.clock().now() + wait;
                self.env.clock().sleep_until(expiry.map_or(next, |until| until.min(next))).await;
                cache_owner.check_expiry(self.env.clock().now()).await;
                PollResult::PollAgain
            }
        }
    }

    async fn handle_recalls(
        &self,
        group: GroupId,
        cache_owner: &CacheOwner,
        sent: SentPoll,
        reply: wire::RecallsReply,
    ) -> PollResult {
        self.link_to(&reply.gaining_groups);
        self.learn_lock_epochs(&reply.lock_epochs);
        let flush = reply.tenure.as_ref().map_or(0, |status| status.flush);
        let is_idle = reply.inodes.is_empty() && reply.epoch == sent.epoch && flush == 0;
        let recalls = PollReply {
            epoch: reply.epoch,
            claims_granted: reply.claims_granted,
            number: reply.number,
            inodes: reply.inodes.into_iter().filter_map(InodeId::from_raw).collect(),
            lease: Duration::from_millis(reply.lease_ms),
        };
        if self.env.buggify("recall dealt with late") {
            sleep(&self.env, BUGGIFY_DELAY).await;
        }
        if reply.attach_term != 0 {
            self.sync_holds(group, Some(AttachReason::Requested(reply.attach_term)));
        }
        // A lease without a status protects no tenure.
        let status = reply.tenure.and_then(|status| TenureStatus::try_from(status).ok());
        let status = status.unwrap_or(TenureStatus { index: u64::MAX, ..TenureStatus::default() });
        let invalidated = cache_owner.on_poll(sent, self.env.clock().now(), &recalls, status);
        self.report_due_closes(cache_owner);
        let renewal = (recalls.lease / 2).clamp(POLL_PAUSE, WRITE_BACK_MAX);
        let renew_at = self.env.clock().now() + renewal;
        let flushed = cache_owner.with(|table| table.queue.flush_for_readers(flush)).flatten();
        if recalls.epoch != sent.epoch {
            // The leader waits at most one lease duration for old leases.
            let _ = timeout(&self.env, recalls.lease, invalidated).await;
        } else if timeout(&self.env, renewal, invalidated).await.is_err() {
            // The next poll renews the leases, and names the recalls again.
            probe!("write-back for another client takes long");
            return PollResult::PollAgain;
        }
        cache_owner.with(|table| table.acknowledge(recalls.epoch, recalls.number));
        if let Some(flushed) = flushed {
            // If this takes longer, the next reply asks again.
            let _ = timeout_at(&self.env, renew_at, flushed).await;
        }
        if is_idle { PollResult::Idle } else { PollResult::PollAgain }
    }
}
