//! The session that a mount works under, and its successor when it is lost.
//!
//! A query that meets a lost session is repeated under the next one. A change is repeated only if it certainly was
//! not applied, which the leader knows.
//!
//! Locks end with their session. One lock often guards many files, as a database's lock file does. So if another
//! client holds a lock that was lost here, the mount fences its buffered data and every file that it has open for
//! writing. After an eviction it does so even if the lock is still free, because its next holder is about to come.
//! A volume can also take its own locks from a living session. That fences only the files in the volume.

use super::FsError;
use super::locks::OwnerTable;
use super::pages::PageVersions;
use super::quota_retries::{QuotaRetries, RETRY_PAUSE};
use crate::cache::{Cache, Invalidation, LeaseGeneration};
use crate::file::WeakOpenFileSet;
use crate::holds::Holds;
use crate::session::{Inherited, ProofStore};
use crate::slots::KnownSlots;
use crate::write_behind::{Exclusion, Opens};
use crate::{Answered, ClientError, Hold, Session, SessionConfig};
use mooseng_core::env::{Env, sleep};
use mooseng_core::event::Event;
use mooseng_core::export::{Export, Squash};
use mooseng_core::id::{GroupId, InodeId, SessionId, VolumeId};
use mooseng_core::namespace::{Access, Answer, Attr, Caller, Op, Outcome, Query, Refusal, RequestFate};
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_core::time::Instant;
use mooseng_core::{limit, plant};
use mooseng_net::disks::DiskLists;
use mooseng_net::proto::cluster::ChunkServersReply;
use mooseng_net::slot_map::SlotMap;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

/// Max files whose page cache version is remembered.
const PAGES_MAX: usize = 65_536;

/// Changes whenever an open file may have been delegated to another client: leases expired, the file moved to another
/// group, or a leader did not know this client's open files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SharingEpoch {
    Leased { generation: LeaseGeneration, unattached_term: u64 },
    WithoutLeases { group: GroupId, lost_sessions: u64, unattached_term: u64 },
}

struct Current {
    session: Session,
    /// Queries for the locks of lost sessions. No change is sent before they are answered.
    takeover_queries: Vec<Query>,
    /// An operator has evicted the session of those locks.
    evicted: bool,
}

/// When the mount last found a lost lock taken over. Data that were buffered before are fenced.
#[derive(Default)]
struct Takeover {
    map: Arc<SlotMap>,
    /// The log index of each group.
    indexes: BTreeMap<GroupId, u64>,
}

impl Takeover {
    /// That time in the history of the inode's slot.
    fn position(&self, inode: InodeId) -> u64 {
        let line = self.map.slots.line_of(inode);
        line.position(self.indexes.get(&line.group).copied().unwrap_or(0))
    }
}

pub(super) struct MountSessions {
    /// For the tasks that send the queues.
    pub(super) this: Weak<Self>,
    pub(super) files: OnceLock<WeakOpenFileSet>,
    pub(super) operation_timeout: Duration,
    pub(super) env: Env,
    pub(super) export: Option<Export>,
    pub(super) proofs: Arc<ProofStore>,
    pub(super) slots: KnownSlots,
    current: futures::lock::Mutex<Current>,
    /// How many sessions were lost so far.
    pub(super) lost: AtomicU64,
    pub(super) inherited: Arc<Inherited>,
    is_abandoned: AtomicBool,
    /// When the next refusal may be reported.
    pub(super) next_report: Mutex<Instant>,
    takeover: Mutex<Takeover>,
    quota_retries: Mutex<QuotaRetries>,
    cache: Option<Cache>,
    pages: Mutex<PageVersions>,
    pub(super) locks: OwnerTable,
}

impl MountSessions {
    pub(super) async fn open(env: &Env, config: SessionConfig) -> Result<Arc<Self>, ClientError> {
        let operation_timeout = config.operation_timeout;
        let session = Session::open(env, config).await?;
        Ok(Arc::new_cyclic(|this| Self {
            this: this.clone(),
            files: OnceLock::new(),
            operation_timeout,
            env: env.clone(),
            export: session.export().cloned(),
            proofs: session.proofs().clone(),
            slots: session.slots().clone(),
            inherited: session.inherited().clone(),
            cache: session.cache().cloned(),
            current: Current { session, takeover_queries: Vec::new(), evicted: false }.into(),
            lost: AtomicU64::new(0),
            is_abandoned: AtomicBool::new(false),
            next_report: Mutex::default(),
            takeover: Mutex::default(),
            quota_retries: Mutex::default(),
            pages: Mutex::new(PageVersions::new(limit!(PAGES_MAX, 2))),
            locks: OwnerTable::default(),
        }))
    }

    /// Are this mount's requests as root run as another user?
    pub(super) fn is_squashed(&self) -> bool {
        self.export.as_ref().is_some_and(|export| export.rule.squash != Squash::None)
    }

    /// The credentials for a query that the mount makes for itself while it serves `caller`.
    pub(super) fn on_behalf_of(&self, caller: &Caller) -> Caller {
        if self.is_squashed() { caller.clone() } else { Caller::ROOT }
    }

    /// The cache that all sessions share.
    pub(super) fn cache(&self) -> Option<&Cache> {
        self.cache.as_ref()
    }

    pub(super) fn pages(&self) -> MutexGuard<'_, PageVersions> {
        self.pages.lock()
    }

    /// Forgets the page versions of the closed files whose leases have ended.
    pub(super) fn forget_pages(&self, dropped: &Invalidation) {
        let inodes = match dropped {
            Invalidation::Inodes(inodes) => inodes.clone(),
            _ => self.pages().inodes().into_iter().filter(|inode| dropped.covers(*inode)).collect(),
        };
        let holds = self.holds();
        let mut pages = self.pages();
        inodes.into_iter().filter(|inode| !holds.is_open(*inode)).for_each(|inode| pages.forget(inode));
    }

    /// `None` while a session is being replaced.
    pub(super) fn current_id(&self) -> Option<SessionId> {
        Some(self.current.try_lock()?.session.id())
    }

    /// Returns the current session. Opens a new one if the last was lost.
    pub(super) async fn current(&self) -> Result<Session, ClientError> {
        let Current { session, takeover_queries, evicted } = &mut *self.current.lock().await;
        loop {
            if self.is_abandoned.load(Ordering::Relaxed) {
                return Err(ClientError::Refused {
                    what: "the mount has moved to another region".to_owned(),
                });
            }
            self.fence_volumes(session);
            if let Some(loss) = session.loss() {
                // First, because the next call may time out, and the owners may unlock before another attempt.
                if takeover_queries.is_empty() {
                    *takeover_queries = self.locks.takeover_queries(session.id());
                    *evicted = loss.at < loss.granted_until;
                }
                *session = Box::pin(session.open_successor()).await?;
                self.lost.fetch_add(1, Ordering::Relaxed);
                continue;
            }
            let Some(query) = takeover_queries.last() else { return Ok(session.clone()) };
            match Box::pin(session.query(query)).await {
                Ok(Answered { outcome, group, index, .. })
                    if *evicted || matches!(outcome, Ok(Answer::Lock(Some(_)))) =>
                {
                    self.fence(query.inode(), group, index);
                    takeover_queries.clear();
                }
                Ok(_) => drop(takeover_queries.pop()),
                Err(ClientError::SessionLost) => {}
                Err(error) => return Err(error),
            }
        }
    }

    pub(super) async fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::Relaxed);
        self.with_state(|state| state.is_closed = true);
        let session = self.current.lock().await.session.clone();
        session.give_up().await;
    }

    fn fence(&self, locked: InodeId, group: GroupId, index: u64) {
        // A group logs the new session before it delegates to it, so later delegations have higher indexes.
        let mut indexes = self.cache.as_ref().map(Cache::above_delegations).unwrap_or_default();
        indexes.insert(group, index);
        *self.takeover.lock() = Takeover { map: self.slots.map(), indexes };
        self.fence_writers(locked, None);
    }

    /// Fences the volumes in which exclusive locks were lost. Every open and every change passes here first.
    fn fence_volumes(&self, session: &Session) {
        if session.ended_lock_epochs().is_none() {
            return;
        }
        // One task fences, and the others wait here. A second fence could hit a file that was opened after the first.
        let _fencing = self.takeover.lock();
        while let Some((volume, epochs)) = session.ended_lock_epochs() {
            if let Some(locked) = self.locks.lost_exclusive(volume, epochs.start) {
                self.fence_writers(locked, plant!("lost-lock-fences-other-volumes", Some(volume), None));
                if let Some(files) = self.open_files() {
                    plant!("lost-lock-spares-closed-files", files.fence_queued(volume), ());
                }
            }
            session.on_fenced(volume, epochs.end);
        }
    }

    /// Does the operation commit data that were queued when their volume was fenced?
    fn commits_fenced_data(&self, op: &Op) -> bool {
        let Op::Commit { inode, .. } = op else { return false };
        inode.volume().is_some() && self.open_files().is_some_and(|files| files.is_next_change_fenced(*inode))
    }

    fn fence_writers(&self, locked: InodeId, volume: Option<VolumeId>) {
        let count = self.holds().fence_writers(volume);
        self.env.note(Event::Note(format!(
            "another client may hold the lost lock on {locked}; writes to {count} open files fail until they are closed"
        )));
    }

    /// Refuses to change contents that the next owner of a lost lock may rely on.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn check_fence(&self, op: &Op) -> Result<(), ClientError> {
        let Some(inode) = op.written_file() else { return Ok(()) };
        // A commit that names a version fails by itself if another client has written, unless the home executes it.
        let names_version = matches!(op, Op::Commit { terms, .. } if terms.version.is_some())
            && !self.holds().is_forwarding(inode);
        // Data that wait for space stay buffered after the last close.
        let before_takeover = 1..self.takeover.lock().position(inode);
        let is_older =
            matches!(op, Op::Commit { terms, .. } if before_takeover.contains(&terms.delegated_since));
        let is_fenced = self.holds().is_fenced(inode) || is_older;
        if is_fenced || self.commits_fenced_data(op) || !names_version && self.locks.has_lost(inode) {
            return Err(ClientError::Refused { what: "a file lock or a lock file was lost".to_owned() });
        }
        Ok(())
    }

    pub(super) fn holds(&self) -> MutexGuard<'_, Holds> {
        self.inherited.holds.lock()
    }

    pub(super) fn lease_generation(&self, inode: InodeId) -> Option<LeaseGeneration> {
        self.cache()?.lease_generation(inode, self.env.clock().now())
    }

    pub(super) fn sharing_epoch(&self, inode: InodeId) -> SharingEpoch {
        let unattached_term = self.cache().map_or(0, |cache| cache.unattached_term(inode));
        match self.lease_generation(inode) {
            Some(generation) => SharingEpoch::Leased { generation, unattached_term },
            None => SharingEpoch::WithoutLeases {
                group: self.slots.owner_of(inode),
                lost_sessions: self.lost.load(Ordering::Relaxed),
                unattached_term,
            },
        }
    }

    /// Is the inode in a group other than the root, in which the cache has no lease epoch?
    pub(super) fn awaits_epoch(&self, inode: InodeId) -> bool {
        self.slots.owner_of(inode) != GroupId::ROOT
            && self.cache.is_some()
            && self.lease_generation(inode).is_none()
    }

    pub(super) fn is_one_group(&self, first: InodeId, second: InodeId) -> bool {
        self.slots.owner_of(first) == self.slots.owner_of(second)
    }

    pub(super) async fn change(&self, caller: &Caller, op: &Op) -> Result<Answer, FsError> {
        Ok(self.mutate(caller, op, &[], Opens::No).await?.0?)
    }

    /// Applies a change once, under as many sessions as that takes. If it `opens` the created file
    /// and returns no hold, the caller must open that separately.
    pub(super) async fn mutate(
        &self,
        caller: &Caller,
        op: &Op,
        replacements: &[u32],
        opens: Opens,
    ) -> Result<(Outcome, Option<Hold>), ClientError> {
        if let Some((answer, hold)) = self.change_locally(caller, op, opens).await? {
            self.quota_retries().note_success(op, &answer);
            let outcome = Ok(answer);
            self.changed(op, &outcome);
            return Ok((outcome, hold));
        }
        Box::pin(self.mutate_at_leader(caller, op, replacements, opens)).await
    }

    async fn mutate_at_leader(
        &self,
        caller: &Caller,
        op: &Op,
        replacements: &[u32],
        opens: Opens,
    ) -> Result<(Outcome, Option<Hold>), ClientError> {
        let mut refused = None;
        let _excluded = self.exclude(op);
        self.flush_before(op).await?;
        Box::pin(self.check_source(caller, op)).await?;
        let (outcome, hold) = loop {
            let session = self.current().await?;
            let mut change = session.begin(op).await?;
            self.fence_volumes(&session);
            self.check_fence(op)?;
            change.require_replacements(op, replacements);
            let unsynced = self.unsynced_file(op);
            change.accepts_unsafe = unsynced.is_some();
            let result = match opens {
                Opens::Any | Opens::New => change.create_open_as(caller, op).await,
                Opens::No => change.execute_as(caller, op).await.map(|answered| (answered, None)),
            };
            if let (true, Some(file), Ok((answered, _))) = (change.is_unsafe, unsynced, &result) {
                Box::pin(self.on_unsafe_change(file, &answered.outcome)).await?;
            }
            if matches!(result, Ok((Answered { outcome: Err(Refusal::LocksLost), .. }, _))) {
                continue;
            }
            let is_first = refused.is_none();
            if let Ok((answered, _)) = &result
                && self.quota_retries().is_due(op, &answered.outcome, &mut refused, self.env.clock().now())
            {
                drop(change);
                let is_directory_quota = matches!(answered.outcome, Err(Refusal::QuotaExceeded));
                if is_first && is_directory_quota && Box::pin(self.is_refusal_final(op)).await {
                    break (Err(Refusal::QuotaExceeded), None);
                }
                sleep(&self.env, RETRY_PAUSE).await;
                continue;
            }
            if !matches!(result, Err(ClientError::SessionLost)) {
                break result.map(|(answered, hold)| (answered.outcome, hold))?;
            }
            let Some(request) = change.unanswered() else { continue };
            match self.retry(|session| async move { session.find_answer(request).await }).await? {
                RequestFate::Applied { outcome, .. } => break (outcome, None),
                RequestFate::NeverApplied => {}
                RequestFate::Unknown => return Err(ClientError::SessionLost),
            }
        };
        self.changed(op, &outcome);
        Ok((outcome, hold))
    }

    pub(super) fn quota_retries(&self) -> MutexGuard<'_, QuotaRetries> {
        self.quota_retries.lock()
    }

    /// Runs an idempotent call, and retries it under the next session if its session is lost.
    pub(super) async fn retry<T, F>(&self, call: impl Fn(Session) -> F) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        loop {
            match call(self.current().await?).await {
                Err(ClientError::SessionLost) => {}
                result => return result,
            }
        }
    }

    pub(super) async fn disk_lists(&self) -> Result<(DiskLists, ChunkServersReply), ClientError> {
        self.retry(|session| async move { session.disk_lists(false).await }).await
    }

    /// Updates the kernel's caches after a change.
    fn changed(&self, op: &Op, outcome: &Outcome) {
        if let Ok(answer) = outcome {
            self.anticipate(op, answer);
            if let Op::SetAttr { inode, change } = op
                && change.size.is_some()
            {
                self.with_state(|state| state.on_truncated(*inode));
            }
        }
        match (op, outcome) {
            // Pages of the target cached during the copy belong to the previous version.
            (Op::CopyRange { inode, .. }, _) => self.pages().invalidate(*inode),
            // The kernel gives the new name the TTL of the old one, which came from another group's lease.
            (Op::Rename { source_parent, target_parent, .. }, Ok(_))
                if !self.is_one_group(*source_parent, *target_parent) =>
            {
                if let Some(cache) = &self.cache {
                    self.env.spawn(
                        "names forgotten",
                        cache.invalidate_kernel_names(vec![*source_parent, *target_parent]),
                    );
                }
            }
            (_, Ok(Answer::Attr(attr))) => self.pages().changed(attr.inode, attr.version),
            _ => {}
        }
    }

    pub(super) async fn query(&self, caller: &Caller, query: &Query) -> Result<Answer, FsError> {
        Ok(self.retry(|session| async move { session.query_as(caller, query).await }).await?.outcome?)
    }

    /// Fetches a page of a listing, and perhaps tries to cache the entries' attributes, too.
    pub(super) async fn list(
        &self,
        caller: &Caller,
        query: &Query,
        attributes: bool,
    ) -> Result<Answer, FsError> {
        if !attributes {
            return self.query(caller, query).await;
        }
        Ok(self.retry(|session| async move { session.list_as(caller, query).await }).await?.outcome?)
    }

    /// Sends an open after the inode's queued changes. That registers a locally created file.
    pub(super) async fn open_inode(
        &self,
        caller: &Caller,
        inode: InodeId,
        mode: (Access, bool),
        on_attr: impl Fn(&Attr) + Copy,
    ) -> Result<(Answered, Option<Hold>), ClientError> {
        let _excluded = self.cache().map(|cache| cache.exclude([Some(Exclusion::Inode(inode)), None]));
        self.flush_if_dirty(inode).await?;
        let open =
            |session: Session| async move { session.open_inode_with(caller, inode, mode, on_attr).await };
        let (answered, hold) = self.retry(open).await?;
        if hold.is_some() {
            self.remove_unregistered(inode);
        }
        Ok((answered, hold))
    }

    /// Releases a hold without waiting for the leader.
    pub(super) async fn release(&self, hold: Hold) {
        let inode = hold.inode();
        self.current.lock().await.session.release(hold);
        // Without a lease, no recall follows.
        if self.cache().is_some_and(|cache| cache.attr(inode).is_none()) {
            self.forget_pages(&Invalidation::Inodes(vec![inode]));
        }
    }
}
