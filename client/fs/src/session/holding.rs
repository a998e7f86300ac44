//! Reports a session's open files to the leaders of their groups, and reports them all again when a leader has
//! lost the list.
//!
//! Destructors send nothing. A background task sends their releases and any unconfirmed ones. It starts on
//! demand, at the latest with the next keep-alive.

use super::caching::granted;
use super::link::{GroupLink, Target};
use super::{Answered, Session, SessionShared, TimedReply, answered};
use crate::cache::{CacheOwner, Granted, PendingQuery};
use crate::error::ClientError;
use crate::holds::Released;
use crate::write_behind::WriteBehind;
use mooseng_core::env::sleep;
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::{Access, Answer, Attr, Caller, Op, Query, Refusal};
use mooseng_core::plant;
use mooseng_net::convert::{put_group, write_caller};
use mooseng_net::proto::metadata::{self as wire, hold_request::What};
use mooseng_net::proto::namespace as proto;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Max consecutive rounds of updates to the leader.
const ATTACH_TRIES_MAX: u32 = 8;
/// How long a release waits to be batched with others.
const BATCH_DELAY: Duration = Duration::from_millis(20);

/// Why the client sends the full list of open files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AttachReason {
    /// The leader of this term requested it; 0 if the term is unknown.
    Requested(u64),
    /// The files were opened under an earlier session, or at an earlier owner of their slot.
    Unsolicited,
}

/// One open reference to an inode. While the hold and its session live, the inode exists even if it is
/// unlinked.
pub struct Hold {
    shared: Arc<SessionShared>,
    inode: InodeId,
    /// The leader may have granted the open, but no reply has arrived.
    uncertain: bool,
    /// Another client may have had the file open for writing when the leader answered.
    pub(crate) has_other_writer: bool,
    /// The leader has granted this open, and knew no other writer.
    may_defer_close: bool,
}

impl Hold {
    pub(super) fn new(shared: &Arc<SessionShared>, inode: InodeId) -> Self {
        Self {
            shared: shared.clone(),
            inode,
            uncertain: false,
            has_other_writer: false,
            may_defer_close: false,
        }
    }

    pub fn inode(&self) -> InodeId {
        self.inode
    }

    /// Handles the leader's answer to the open. `None` if it has refused.
    fn finish_open(
        mut self,
        writes: bool,
        pending: Option<PendingQuery<'_>>,
        answer: &Answered,
        mut granted: Granted,
        on_attr: impl Fn(&Attr),
    ) -> Option<Self> {
        let inode = self.inode;
        if let Ok(Answer::Attr(attr)) = &answer.outcome {
            on_attr(attr);
        }
        self.has_other_writer = granted.delegation == Some(false);
        {
            let mut holds = self.shared.holds();
            if writes && answer.outcome.is_ok() {
                holds.granted_writes(inode);
            }
            if !writes && !holds.is_read_only(inode) {
                // An open for writing has overtaken this answer, whose delegation is a reader's.
                granted.delegation = None;
            }
            if let Some(pending) = pending {
                pending.insert(&Caller::ROOT, &Query::GetAttr { inode }, answer, &granted);
            }
        }
        self.uncertain = false;
        answer.outcome.as_ref().ok()?;
        self.shared.holds().granted(inode);
        self.may_defer_close = !self.has_other_writer;
        Some(self)
    }
}

fn hold_answer(reply: wire::HoldReply, group: GroupId) -> Result<(Answered, Granted), ClientError> {
    let mut granted = granted(reply.lease_epoch, reply.leased, Vec::new());
    granted.delegation = Some(reply.delegated);
    Ok((answered(reply.outcome, group, reply.index)?, granted))
}

impl Drop for Hold {
    fn drop(&mut self) {
        let on_last = |may_defer: bool| {
            let cache_owner = self.shared.cache_owner.as_ref();
            cache_owner.is_some_and(|owner| owner.closed(self.inode, may_defer && self.may_defer_close))
        };
        self.shared.holds().close(self.inode, self.uncertain, on_last);
    }
}

/// Keeps an update number in flight until dropped.
struct UpdateGuard<'a> {
    shared: &'a SessionShared,
    number: u64,
}

impl Drop for UpdateGuard<'_> {
    fn drop(&mut self) {
        self.shared.holds().end_update(self.number);
    }
}

/// Queues an unconfirmed release again when dropped.
struct ReleaseGuard<'a> {
    shared: &'a SessionShared,
    released: Released,
}

impl Drop for ReleaseGuard<'_> {
    fn drop(&mut self) {
        self.shared.holds().requeue(&self.released);
    }
}

/// A create-and-open in flight. If it is dropped before the reply, the file may still be created and open, so
/// a release is queued.
pub(super) struct PendingCreate {
    shared: Arc<SessionShared>,
    number: u64,
    /// The outcome is still unknown.
    pending: bool,
}

impl PendingCreate {
    pub(super) fn begin(shared: &Arc<SessionShared>, op: &Op) -> Self {
        let [parent, _] = op.inodes();
        let number = shared.holds().begin_create(parent.unwrap_or(InodeId::ROOT));
        Self { shared: shared.clone(), number, pending: true }
    }

    pub(super) fn goes_to(&self, group: GroupId) {
        self.shared.holds().send_create(self.number, group);
    }

    /// Its update number, and the lowest one in flight.
    pub(super) fn numbers(&self) -> (u64, u64) {
        (self.number, self.shared.holds().low_water())
    }

    /// Handles a successful create-and-open. `None`: the file must be opened again.
    pub(super) fn created(mut self, inode: InodeId) -> Option<Hold> {
        self.pending = false;
        let open = self.shared.holds().created(inode, self.number);
        open.then(|| Hold::new(&self.shared, inode))
    }

    /// The file was not created and never will be.
    pub(super) fn create_failed(mut self) {
        self.pending = false;
        self.shared.holds().create_failed(self.number, false);
    }
}

impl Drop for PendingCreate {
    fn drop(&mut self) {
        if self.pending {
            self.shared.holds().create_failed(self.number, true);
        }
    }
}

impl Session {
    /// Opens an inode if the caller has `access`. On success, returns its attributes and a hold. `writes`:
    /// open for writing.
    pub async fn open_inode_as(
        &self,
        caller: &Caller,
        inode: InodeId,
        access: Access,
        writes: bool,
    ) -> Result<(Answered, Option<Hold>), ClientError> {
        self.open_inode_with(caller, inode, (access, writes), |_| {}).await
    }

    /// Like [`Self::open_inode_as`]. `on_attr` gets the attributes before any other task can see a lease that
    /// comes with them.
    pub(crate) async fn open_inode_with(
        &self,
        caller: &Caller,
        inode: InodeId,
        (access, writes): (Access, bool),
        on_attr: impl Fn(&Attr),
    ) -> Result<(Answered, Option<Hold>), ClientError> {
        let caller = &*self.shared.squashed(caller);
        if !writes && let Some(answer) = self.shared.reopen(caller, inode, access) {
            let mut hold = Hold::new(&self.shared, inode);
            hold.may_defer_close = true;
            return Ok((answer, Some(hold)));
        }
        let number = self.shared.holds().open(inode, writes).ok_or(ClientError::TooManyOpen)?;
        let mut hold = Hold::new(&self.shared, inode);
        hold.uncertain = plant!("cancelled-open-not-released", true, false);
        // A delegation covers all handles of the file, and the leader may not know the others.
        let writes = writes || !self.shared.holds().is_read_only(inode);
        let open = wire::HoldOpen { inode: inode.raw(), access: u32::from(access.bits()), writes };
        let cache_owner = self.shared.cache_for(inode);
        let pending = cache_owner.as_ref().map(CacheOwner::begin_query);
        let (answer, granted) = self
            .shared
            .send_update(Target::Slot(inode.slot()), number, What::Open(open), write_caller(caller))
            .await?;
        let hold = hold.finish_open(writes, pending, &answer, granted, on_attr);
        Ok((answer, hold))
    }

    /// Opens files of one slot before a program does, and defers their closes. Returns the maps of their first bytes.
    pub(crate) async fn open_ahead(
        &self,
        mut files: Vec<InodeId>,
        map_bytes: u64,
        on_attr: impl Fn(&Attr),
    ) -> Result<Vec<Answer>, ClientError> {
        let shared = &self.shared;
        let Some(&first) = files.first() else { return Ok(Vec::new()) };
        let Some(number) = shared.holds().open_ahead(&mut files) else { return Ok(Vec::new()) };
        let cache_owner = shared.cache_for(first);
        let mut opens = Vec::new();
        for file in &files {
            let mut hold = Hold::new(shared, *file);
            hold.uncertain = true;
            opens.push((hold, cache_owner.as_ref().map(CacheOwner::begin_query)));
        }
        let ahead = wire::HoldAhead { inodes: files.into_iter().map(InodeId::raw).collect(), map_bytes };
        let (reply, group) =
            shared.send_hold(Target::Slot(first.slot()), number, What::Ahead(ahead), None).await?;
        let mut maps = Vec::new();
        for ((hold, pending), opened) in opens.into_iter().zip(reply.ahead) {
            if let Some(open) = opened.open {
                let delegated = open.delegated && !open.is_forwarding;
                let (answer, granted) = hold_answer(wire::HoldReply { delegated, ..open }, group)?;
                drop(hold.finish_open(false, pending, &answer, granted, &on_attr));
            }
            if let Some(map) = opened.map {
                shared.keep_proofs(map.proofs);
                maps.extend(answered(map.outcome, group, map.index)?.outcome.ok());
            }
        }
        shared.report_closes();
        Ok(maps)
    }

    /// Releases a hold, and reports all closed files to their leaders in the background.
    pub fn release(&self, hold: Hold) {
        drop(hold);
        self.shared.report_closes();
    }

    /// Opens a session to replace this lost one. Open files carry over if they still exist.
    pub async fn open_successor(&self) -> Result<Self, ClientError> {
        let SessionShared { env, config, proofs, inherited, .. } = &*self.shared;
        if inherited.is_restored.load(Ordering::Relaxed) {
            return Err(ClientError::restored());
        }
        let session = Self::open_with(env, config.clone(), proofs.clone(), Some(self)).await?;
        session.shared.attach_open_files(|_| true);
        Ok(session)
    }
}

impl SessionShared {
    /// No further call needs to look for a leader. Programs see only EIO, so the log has the remedy.
    pub(super) fn on_restored(&self) -> ClientError {
        self.inherited.is_restored.store(true, Ordering::Relaxed);
        self.env.note(Event::Note(crate::error::RESTORED.to_owned()));
        ClientError::restored()
    }

    /// Opens a file for reading without a request, if its last close is still deferred.
    fn reopen(&self, caller: &Caller, inode: InodeId, access: Access) -> Option<Answered> {
        let cache_owner = self.cache_for(inode)?;
        let check =
            || cache_owner.with(|table| table.reopen(caller, inode, access, self.env.clock().now()))?;
        self.holds().reopen(inode, check)
    }

    async fn send_update(
        &self,
        target: Target,
        number: u64,
        what: What,
        caller: Option<proto::Caller>,
    ) -> Result<(Answered, Granted), ClientError> {
        let opened = if let What::Open(open) = &what { InodeId::from_raw(open.inode) } else { None };
        let (mut reply, group) = self.send_hold(target, number, what, caller).await?;
        // Without write-behind, a delegation outside a volume's home serves only as a read lease.
        reply.delegated &= !reply.is_forwarding || self.is_writing_behind();
        if reply.delegated
            && reply.is_forwarding
            && let Some(file) = opened
        {
            self.holds().granted_forwarding(file);
        }
        hold_answer(reply, group)
    }

    fn is_writing_behind(&self) -> bool {
        let cache = self.cache_owner.as_ref().map(CacheOwner::cache);
        cache.is_some_and(|cache| cache.with_mount_state(|state| state.mode != WriteBehind::Off))
    }

    async fn send_hold(
        &self,
        target: Target,
        number: u64,
        what: What,
        caller: Option<proto::Caller>,
    ) -> Result<(wire::HoldReply, GroupId), ClientError> {
        let guard = UpdateGuard { shared: self, number };
        let named = match &what {
            What::Open(open) => std::slice::from_ref(&open.inode),
            What::Ahead(ahead) => &ahead.inodes,
            What::Attach(attach) => &attach.inodes,
            What::Release(_) => &[],
        };
        let proofs = self.proofs.file_tags(named.iter().copied().filter_map(InodeId::from_raw));
        let mut request = wire::HoldRequest {
            session: self.id.0,
            number,
            low_water: 0,
            what: Some(what),
            caller,
            proofs,
            group: 0,
            slot_moves: 0,
        };
        let call = self.call_at(target, |client, deadline, owner| {
            (request.group, request.slot_moves) = (put_group(owner.group), owner.moves());
            request.low_water = self.holds().low_water();
            let request = request.clone();
            async move { client.hold(&request, deadline).await }
        });
        let TimedReply { mut reply, group, .. } = call.await?;
        drop(guard);
        if let Some(map) = reply.slot_map.take() {
            self.learn(|known| known.merge(map))?;
        }
        Ok((reply, group))
    }

    /// Reports the deferred closes whose leases have ended, or all if the mount is idle.
    pub(super) fn report_due_closes(&self, cache_owner: &CacheOwner) {
        let due = cache_owner.take_due_closes(self.env.clock().now());
        if !due.is_empty() {
            due.into_iter().for_each(|inode| self.holds().end_deferred(inode));
            self.report_closes();
        }
    }

    /// Starts to send the pending releases of all groups in use.
    pub(super) fn report_closes(&self) {
        self.groups_in_use().into_iter().for_each(|group| self.sync_holds(group, None));
    }

    /// Reports the open files to those of their groups that `is_unaware` selects.
    pub(super) fn attach_open_files(&self, is_unaware: impl Fn(&GroupId) -> bool) {
        let groups: BTreeSet<GroupId> =
            self.holds().in_use().map(|inode| self.slots.owner_of(inode)).collect();
        for group in groups.into_iter().filter(is_unaware) {
            self.sync_holds(group, Some(AttachReason::Unsolicited));
        }
    }

    pub(super) fn has_update(&self, group: GroupId, link: &GroupLink) -> bool {
        link.attach_wanted.is_some() || self.holds().has_pending_release(group, self.slots.owned_by(group))
    }

    /// Starts the task that sends a group its pending releases and, if needed, the list of open files. At most one
    /// runs at a time for each group.
    pub(super) fn sync_holds(&self, group: GroupId, attach_wanted: Option<AttachReason>) {
        let Some(shared) = self.this.upgrade() else { return };
        if let (Some(AttachReason::Requested(term)), Some(cache_owner)) =
            (attach_wanted, self.cache_of(group))
        {
            cache_owner.with(|table| table.set_unattached_term(term));
        }
        let starts = self.with_link(group, |link, _| {
            link.attach_wanted = attach_wanted.or(link.attach_wanted);
            self.has_update(group, link) && !std::mem::replace(&mut link.syncing_holds, true)
        });
        if !starts {
            return;
        }
        self.env.spawn("session catches up", async move {
            if attach_wanted.is_none() {
                // Batch consecutive closes.
                sleep(&shared.env, BATCH_DELAY).await;
            }
            for _ in 0..ATTACH_TRIES_MAX {
                if !shared.sync_holds_once(group).await {
                    break;
                }
            }
            shared.with_link(group, |link, _| link.syncing_holds = false);
        });
    }

    /// Sends one round of updates. Returns true if it succeeded and more are pending.
    async fn sync_holds_once(&self, group: GroupId) -> bool {
        let (attach, target) =
            (self.with_link(group, |link, _| link.attach_wanted.take()), Target::Group(group));
        let mut succeeded = true;
        if let Some(reason) = attach {
            let map = self.slots.map();
            let (number, inodes, writes) = self.holds().attach(|inode| map.slots.owner_of(inode) == group);
            let raw = |inodes: Vec<InodeId>| inodes.into_iter().map(InodeId::raw).collect();
            let (inodes, writes) = (raw(inodes), raw(writes));
            let (term, unsolicited) = match reason {
                AttachReason::Requested(term) => (term, false),
                AttachReason::Unsolicited => (0, true),
            };
            let attach = wire::HoldAttach {
                inodes,
                term,
                unsolicited,
                writes,
                gains_hash: map.slots.gains_hash(group),
            };
            let answer = self.send_update(target, number, What::Attach(attach), None).await;
            // A leader repeats its own request, but cannot know that an unsolicited list got lost.
            if answer.as_ref().map_or(unsolicited, |(answer, _)| answer.outcome == Err(Refusal::Conflict)) {
                self.with_link(group, |link, _| {
                    let newer =
                        link.attach_wanted.filter(|newer| matches!(newer, AttachReason::Requested(_)));
                    link.attach_wanted = newer.or(Some(reason));
                });
            }
            succeeded &= answer.is_ok();
        }
        let released = self.holds().release(group, self.slots.owned_by(group));
        if let Some(released) = released {
            let (number, made) = (released.number, released.created.keys().copied().collect());
            let inodes = released.inodes.iter().map(|inode| inode.raw()).collect();
            let mut guard = ReleaseGuard { shared: self, released };
            let answer = self
                .send_update(target, number, What::Release(wire::HoldRelease { inodes, made }), None)
                .await;
            if answer.is_ok() {
                self.holds().confirmed(&std::mem::take(&mut guard.released));
            }
            succeeded &= answer.is_ok();
        }
        succeeded && self.with_link(group, |link, _| self.has_update(group, link))
    }
}
