//! Makes a change locally if that is possible, and otherwise orders it after the queued ones.

use super::changes::OTHER_GROUPS_WAIT;
use super::sender::Sender;
use super::sessions::MountSessions;
use super::{FsError, Mount};
use crate::cache::{Cache, ExclusionGuard};
use crate::file::OpenFileSet;
use crate::write_behind::{
    Exclusion, MountState, Obstacle, Opens, Queue, QueueObserver, WriteBehind, WriteBehindStats,
};
use crate::{ClientError, Hold, Session};
use futures::channel::oneshot;
use futures::future::join_all;
use mooseng_core::delegation::{LocalAction, LocalAppend};
use mooseng_core::env::{timeout, timeout_at};
use mooseng_core::id::{GroupId, IdKind, InodeId};
use mooseng_core::namespace::{Access, Answer, Attr, Caller, Op, Query};
use std::time::Duration;

/// Max wait for a grant or a refill. The change is synchronous after that.
const GRANT_WAIT_MAX: Duration = Duration::from_secs(1);
/// Max bytes that the queues of all groups keep for their uploads.
const UPLOAD_BYTES_MAX: u64 = 128 << 20;

impl Mount {
    /// A mount starts with [`WriteBehind::Off`]. A new mode returns all delegations.
    pub fn set_write_behind(&self, mode: WriteBehind) {
        let is_writable = self.export().is_none_or(|export| export.rule.writable);
        if is_writable && self.sessions.with_state(|state| std::mem::replace(&mut state.mode, mode) != mode) {
            self.sessions.for_each_queue(Queue::return_all);
        }
    }

    pub fn write_behind(&self) -> WriteBehind {
        self.sessions.with_state(|state| state.mode)
    }

    pub fn write_behind_stats(&self) -> WriteBehindStats {
        let mut stats = WriteBehindStats::default();
        self.sessions.for_each_queue(|queue| queue.add_to(&mut stats));
        stats
    }

    /// Adds an observer. It runs under no lock, and sees a local change before its call returns.
    pub fn observe_queues(&self, observer: QueueObserver) {
        self.sessions.with_state(|state| state.observers.push(observer));
    }

    /// Fails once if queued changes of the inode were lost.
    pub fn report_inode_loss(&self, inode: InodeId) -> Result<(), FsError> {
        Ok(self.sessions.report_inode_loss(inode)?)
    }

    /// Commits the mount's earlier changes in the directory's group, for fsync(2).
    pub async fn sync_directory(&self, directory: InodeId) -> Result<(), FsError> {
        Ok(self.sessions.sync_queue(directory).await?)
    }

    /// Waits until no queued change affects the answers to these queries. It reports no loss: the caller compares
    /// [`WriteBehindStats::late_changes`] before its queries and after this call.
    pub async fn commit_answers(&self, queries: &[Query]) -> Result<(), FsError> {
        let mut flushes = Vec::new();
        self.sessions.for_each_queue(|queue| {
            if queries.iter().any(|query| queue.precedes(query)) {
                flushes.push(queue.flush());
            }
        });
        for flush in flushes {
            self.sessions.wait_for_flush(flush).await?;
        }
        Ok(())
    }
}

impl MountSessions {
    pub(super) fn with_state<R: Default>(&self, work: impl FnOnce(&mut MountState) -> R) -> R {
        self.cache().map(|cache| cache.with_mount_state(work)).unwrap_or_default()
    }

    pub(super) fn with_queue<R: Default>(&self, inode: InodeId, work: impl FnOnce(&mut Queue) -> R) -> R {
        self.cache().map(|cache| cache.with_queue_of(inode, work)).unwrap_or_default()
    }

    pub(super) fn for_each_queue(&self, work: impl FnMut(&mut Queue)) {
        if let Some(cache) = self.cache() {
            cache.for_each_queue(work);
        }
    }

    pub(super) fn open_files(&self) -> Option<OpenFileSet> {
        self.files.get()?.upgrade()
    }

    fn writes_behind(&self) -> bool {
        self.with_state(|state| state.mode != WriteBehind::Off)
    }

    // Local changes.

    /// `None`: the change has to be synchronous.
    pub(super) async fn change_locally(
        &self,
        caller: &Caller,
        op: &Op,
        opens: Opens,
    ) -> Result<Option<(Answer, Option<Hold>)>, ClientError> {
        self.report_directory_loss(op)?;
        if !self.writes_behind() {
            return Ok(None);
        }
        let Some(action) = local_action(op).filter(|_| !self.may_lack_lock(op)) else { return Ok(None) };
        Box::pin(self.queue_change(self.slots.owner(op.slot()), caller, &action, opens)).await
    }

    /// May the truncation rely on a lock or a lock file that this mount has lost?
    fn may_lack_lock(&self, op: &Op) -> bool {
        let awaits_lock_file = |cache: &Cache| !cache.flushes_before_write(self.env.clock().now()).is_empty();
        op.written_file().is_some()
            && (self.check_fence(op).is_err() || self.cache().is_some_and(awaits_lock_file))
    }

    /// `None`: the open needs a request.
    pub(super) async fn open_locally(
        &self,
        caller: &Caller,
        inode: InodeId,
        access: Access,
    ) -> Result<Option<(Attr, Hold)>, ClientError> {
        if !self.writes_behind() {
            return Ok(None);
        }
        Ok(self.current().await?.open_locally(caller, inode, access))
    }

    /// `None`: the data need a commit.
    pub(super) async fn queue_append(&self, append: LocalAppend) -> Option<Attr> {
        let inode = append.inode;
        let mut upload_bytes = 0;
        if !append.is_inline() {
            self.for_each_queue(|queue| upload_bytes += queue.upload_bytes());
        }
        if upload_bytes >= UPLOAD_BYTES_MAX || self.holds().is_fenced(inode) {
            return None;
        }
        let action = LocalAction::Append(append);
        let queued = self.queue_change(self.slots.owner_of(inode), &Caller::ROOT, &action, Opens::No).await;
        let Ok(Some((Answer::Attr(attr), _))) = queued else { return None };
        self.pages().changed(inode, attr.version);
        Some(attr)
    }

    /// Tries once to remove each obstacle.
    async fn queue_change(
        &self,
        group: GroupId,
        caller: &Caller,
        action: &LocalAction,
        opens: Opens,
    ) -> Result<Option<(Answer, Option<Hold>)>, ClientError> {
        let Some(cache) = self.cache() else { return Ok(None) };
        let session = self.current().await?;
        let mut met = Vec::new();
        loop {
            let obstacle = match session.change_locally(group, caller, action, opens) {
                Ok(done) => return Ok(Some(done)),
                Err(obstacle) if met.contains(&obstacle) => return Ok(None),
                Err(obstacle) => obstacle,
            };
            let answers = match &obstacle {
                Obstacle::Synchronous => return Ok(None),
                Obstacle::QueueFull => {
                    self.wait_for_flush(cache.with_queue(group, Queue::flush_head)).await?;
                    continue;
                }
                Obstacle::NotHeld(directories) => self.ask_for(cache, &session, group, directories),
                Obstacle::Shortage(directory) => Vec::from_iter(
                    cache.with_queue(group, |queue| queue.refill(*directory, self.env.clock().now())),
                ),
                Obstacle::Missing(query) => {
                    // The synchronous change reports what is wrong.
                    let _ = timeout(&self.env, GRANT_WAIT_MAX, session.query(query)).await;
                    Vec::new()
                }
            };
            if !answers.is_empty() {
                let _ = timeout(&self.env, GRANT_WAIT_MAX, join_all(answers)).await;
            }
            if let LocalAction::Op { op, .. } = action {
                self.report_directory_loss(op)?;
            }
            met.push(obstacle);
        }
    }

    /// Asks for directories if that is due, and starts the group's sender if none runs.
    fn ask_for(
        &self,
        cache: &Cache,
        session: &Session,
        group: GroupId,
        directories: &[InodeId],
    ) -> Vec<oneshot::Receiver<()>> {
        let Some(sessions) = self.this.upgrade() else { return Vec::new() };
        let mut starts = false;
        let is_owned = self.slots.owned_by(group);
        let answers = cache.with_table(group, |table, _| {
            let now = self.env.clock().now();
            let answers = table.ask_if_active(directories, now);
            if let ([directory], [_]) = (directories, &answers[..]) {
                table.ask_beside(*directory, is_owned, now);
            }
            starts = !answers.is_empty() && table.queue.session.is_none();
            if starts {
                table.queue.session = Some(session.id());
            }
            answers
        });
        if starts {
            let sender = Sender { sessions, session: session.clone(), cache: cache.clone(), group };
            self.env.spawn("write-behind", sender.run());
        }
        answers
    }

    /// Learns from a successful change which directories the next ones will need.
    pub(super) fn anticipate(&self, op: &Op, answer: &Answer) {
        match (op, answer, self.cache()) {
            (Op::Mkdir { .. }, Answer::Attr(made), _) if self.writes_behind() => {
                self.with_queue(made.inode, |queue| queue.demand.on_made(made.inode));
            }
            (Op::Unlink { parent, .. } | Op::Rmdir { parent, .. }, _, Some(cache))
                if self.writes_behind() =>
            {
                let group = self.slots.owner_of(*parent);
                let is_owned = self.slots.owned_by(group);
                let now = self.env.clock().now();
                cache.with_table(group, |table, _| {
                    table.on_removal(*parent, &is_owned, now);
                    if matches!(op, Op::Rmdir { .. }) {
                        table.on_rmdir(*parent, &is_owned, now);
                    }
                });
            }
            _ => {}
        }
    }

    /// Fails the first change in a directory that has lost changes.
    fn report_directory_loss(&self, op: &Op) -> Result<(), ClientError> {
        let is_lost = self.with_state(|state| state.take_name_loss(op));
        if is_lost { Err(ClientError::queue_lost()) } else { Ok(()) }
    }

    // Synchronous changes.

    /// Makes other changes of the same inodes synchronous, too. If they waited, a write-back could deadlock.
    pub(super) fn exclude(&self, op: &Op) -> Option<ExclusionGuard> {
        if matches!(op, Op::GrantSlices { .. }) {
            return None;
        }
        let affects_files = op.names()[0].is_some() && !matches!(op, Op::Mkdir { .. });
        let exclusion =
            |inode| if affects_files { Exclusion::Covered(inode) } else { Exclusion::Inode(inode) };
        Some(self.cache()?.exclude(op.inodes().map(|inode| inode.map(exclusion))))
    }

    /// Commits the queued changes that must precede `op`, and registers its files. Call [`Self::exclude`] first, and take
    /// the sequence number afterwards: the batches need numbers, too.
    pub(super) async fn flush_before(&self, op: &Op) -> Result<(), ClientError> {
        let Some(cache) = self.cache() else { return Ok(()) };
        match op {
            Op::GrantSlices { inode, .. } => return self.flush_if_dirty(*inode).await,
            Op::SetAccessTimes { times } => {
                for time in times {
                    self.flush_if_dirty(time.inode).await?;
                }
            }
            _ if self.is_squashed() && decides_reach(op) => {
                let flushes = self.start_flushes();
                if !flushes.is_empty() {
                    let _ = timeout(&self.env, OTHER_GROUPS_WAIT, join_all(flushes)).await;
                }
            }
            _ => {}
        }
        if op.written_file().is_some() {
            for (until, flush) in cache.flushes_before_write(self.env.clock().now()) {
                let _ = timeout_at(&self.env, until, flush).await;
            }
        }
        // A moved directory may be in another group. A loss below it must be known before it gets its new name.
        let named = op.names().map(|entry| entry.and_then(|(parent, name)| cache.resolve(parent, name)));
        for inode in named {
            if let Some(directory) = inode.filter(|inode| inode.kind() == IdKind::Directory) {
                let is_moved = matches!(op, Op::Rename { .. });
                let flush =
                    |queue: &mut Queue| if is_moved { queue.flush() } else { queue.flush_for(directory) };
                self.wait_for_flush(cache.with_queue_of(directory, flush)).await?;
            }
        }
        for inode in op.inodes().into_iter().flatten() {
            self.wait_for_changes_of(inode, cache.with_queue_of(inode, |queue| queue.flush_for(inode)))
                .await?;
            // The queue of the slot's former owner may have changes, too.
            self.flush_if_dirty(inode).await?;
            for file in cache.with_table(self.slots.owner_of(inode), |table, _| table.files_to_register(op)) {
                Box::pin(self.register(file)).await?;
            }
        }
        self.report_directory_loss(op)
    }

    /// Refuses a new name for what a loss has left incomplete. The directory's report does not suffice: another program may
    /// have taken it. Call [`Self::flush_before`] first, so that no later loss can affect the source.
    pub(super) async fn check_source(&self, caller: &Caller, op: &Op) -> Result<(), ClientError> {
        let query = &match op {
            _ if self.with_state(|state| state.losses == 0) => return Ok(()),
            Op::Link { inode, .. } => Query::GetAttr { inode: *inode },
            Op::Rename { source_parent, source_name, .. } => {
                Query::Lookup { parent: *source_parent, name: source_name.clone() }
            }
            _ => return Ok(()),
        };
        let found = self.retry(|session| async move { session.query_as(caller, query).await }).await?;
        let Ok(Answer::Attr(source)) = found.outcome else { return Ok(()) };
        let is_lost =
            self.with_state(|state| state.is_incomplete(&source) || state.take_directory_loss(source.inode));
        if is_lost { Err(ClientError::queue_lost()) } else { Ok(()) }
    }

    /// Opens a locally opened file at the leader. If the leader refuses, the file's handles fail.
    pub(super) async fn register(&self, file: InodeId) -> Result<(), ClientError> {
        // The creator keeps its access whatever the permissions are.
        let access = if self.is_squashed() { Access::default() } else { Access::WRITE };
        let on_attr = |attr: &Attr| self.open_files().into_iter().for_each(|files| files.update(attr));
        let (answered, hold) = self.open_inode(&Caller::ROOT, file, (access, true), on_attr).await?;
        if let Some(hold) = hold {
            self.release(hold).await;
        }
        if let Err(refusal) = answered.outcome
            && self.remove_unregistered(file)
            && let Some(files) = self.open_files()
        {
            files.undo([file], &refusal.into());
        }
        Ok(())
    }

    /// After a revocation, the file's slot may have left the group of its queue.
    pub(super) fn remove_unregistered(&self, file: InodeId) -> bool {
        let mut was_unregistered = false;
        self.for_each_queue(|queue| was_unregistered |= queue.remove_unregistered(file));
        was_unregistered
    }

    // Flushes. Without queued changes, they need no server.

    async fn wait_for_flush(&self, flush: Option<oneshot::Receiver<()>>) -> Result<(), ClientError> {
        let Some(flush) = flush else { return Ok(()) };
        let files = self.open_files().ok_or_else(ClientError::queue_lost)?;
        let flushed = files.store().unless_stalled(self.operation_timeout, flush).await;
        flushed.map(drop).map_err(|_| ClientError::queue_stalled())
    }

    /// Like [`Self::wait_for_flush`], but fails if a file's changes are lost meanwhile.
    async fn wait_for_changes_of(
        &self,
        inode: InodeId,
        flush: Option<oneshot::Receiver<()>>,
    ) -> Result<(), ClientError> {
        if flush.is_none() {
            return Ok(());
        }
        let seen = self.with_state(|state| state.losses);
        self.wait_for_flush(flush).await?;
        let is_lost =
            inode.kind() == IdKind::File && self.with_state(|state| state.has_lost_since(inode, seen));
        if is_lost { Err(ClientError::queue_lost()) } else { Ok(()) }
    }

    pub(super) async fn flush_if_dirty(&self, inode: InodeId) -> Result<(), ClientError> {
        self.wait_for_changes_of(inode, self.flush_of_dirty(inode)).await
    }

    /// After a revocation, the inode's slot may have left the group of its queue.
    fn flush_of_dirty(&self, inode: InodeId) -> Option<oneshot::Receiver<()>> {
        let mut flush = None;
        self.for_each_queue(|queue| {
            if queue.is_dirty(inode) {
                flush = queue.flush();
            }
        });
        flush
    }

    /// Does a late change of the inode wait for its commit?
    pub(super) fn is_late(&self, inode: InodeId) -> bool {
        let mut is_late = false;
        self.for_each_queue(|queue| is_late |= queue.is_late() && queue.is_dirty(inode));
        is_late
    }

    /// Flushes the inode's group, and reports an earlier loss of the inode's changes once.
    pub(super) async fn sync_queue(&self, inode: InodeId) -> Result<(), ClientError> {
        let flush =
            self.flush_of_dirty(inode).or_else(|| self.with_queue(inode, |queue| queue.flush_for(inode)));
        let flushed = self.wait_for_flush(flush).await;
        self.report_inode_loss(inode).and(flushed)
    }

    fn report_inode_loss(&self, inode: InodeId) -> Result<(), ClientError> {
        if self.with_state(|state| state.take_inode_loss(inode)) {
            Err(ClientError::queue_lost())
        } else {
            Ok(())
        }
    }

    pub(super) fn start_flushes(&self) -> Vec<oneshot::Receiver<()>> {
        let mut flushes = Vec::new();
        self.for_each_queue(|queue| flushes.extend(queue.flush()));
        flushes
    }

    pub(super) async fn flush_queues(&self) -> Result<(), ClientError> {
        let waits: Vec<_> =
            self.start_flushes().into_iter().map(|flush| self.wait_for_flush(Some(flush))).collect();
        join_all(waits).await.into_iter().collect()
    }
}

/// The form in which a change would join a queue. `None` if a delegation is of no use to it.
fn local_action(op: &Op) -> Option<LocalAction> {
    let mut op = op.shape().may_be_local.then(|| op.clone())?;
    // The leader may not know the handle.
    if let Op::SetAttr { change, .. } = &mut op {
        change.by_handle = false;
    }
    Some(LocalAction::Op { op, created: None })
}

/// May the change put directories out of the reach of a squashed export?
fn decides_reach(op: &Op) -> bool {
    let sets_permissions = match op {
        Op::SetAttr { change, .. } => change.mode.is_some() || change.uid.or(change.gid).is_some(),
        _ => op.acl_kind().is_some(),
    };
    sets_permissions && op.inodes()[0].is_some_and(|inode| inode.kind() == IdKind::Directory)
}
