//! Translates steps into requests on a client's session, and records each request and reply in the history.

use super::super::record::RunRecord;
use super::{Client, StepError};
use mooseng_client::{Answered, ClientError, Hold, NumberedChange, Session};
use mooseng_core::class::{CHUNK_BYTES, StorageClass};
use mooseng_core::env::{Env, timeout};
use mooseng_core::id::{IdKind, InodeId, ServerId, SessionId, SliceId};
use mooseng_core::namespace::{
    Access, AccessTime, Answer, Caller, CommitTerms, FileExtent, FileLock, HeldRange, LockKind, LockOwner,
    LockRange, Name, NewSlice, Op, Query, Refusal, RenameMode,
};
use mooseng_core::time::{Instant, WallTime};
use mooseng_sim_oracle::Fact;
use mooseng_sim_oracle::history::{CallInput, Ending, RequestId};
use mooseng_sim_plan::{Action, Base, StepPath, paths_of, with_inodes};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Max pages read from one directory before the listing counts as endless.
const PAGES_MAX: u32 = 10_000;
/// Slices per grant. More than one, so that some are unused when the session ends.
const GRANT_BATCH: u32 = 3;
/// A create also opens the file if its sequence number is a multiple of this.
const OPENED_EVERY: u64 = 3;
/// Lock wait timeouts: for steps, and for the final check (longer than the run).
const LOCK_TIMEOUT: Duration = Duration::from_millis(300);
const FINAL_LOCK_TIMEOUT: Duration = Duration::from_secs(60);
/// The owner of inodes that root creates.
const UID: u32 = 1_000;
const GID: u32 = 1_000;

/// Executes steps on a client's session with the credentials of `caller`.
pub(crate) struct StepRunner<'a> {
    pub(super) client: &'a Client,
    pub(crate) session: Session,
    pub(super) caller: Caller,
    pub(super) env: Env,
}

impl StepRunner<'_> {
    pub(super) async fn act(&self, action: &Action, label: Option<u32>) -> Result<(), StepError> {
        let answered = match action {
            Action::Change(op) => self.change(self.resolve(op).await?).await?,
            Action::Query(query) => {
                let inode = self.find(&query.inode()).await?;
                self.query(query.clone().map(|_| inode)).await?
            }
            Action::Open { inode } => return self.open(self.find(inode).await?).await,
            Action::Close => {
                self.close();
                return Ok(());
            }
            Action::LookAtOpen => return self.check_open_files().await,
            Action::ReadDir { directory, page } => {
                let directory = self.find(directory).await?;
                self.list(directory, *page).await?;
                return Ok(());
            }
            Action::Write { file, offset, length } => {
                let inode = self.find(file).await?;
                let (slices, slice) = self.slice(inode, *length).await?;
                let extents = vec![FileExtent { offset: *offset, length: *length, slice, slice_offset: 0 }];
                let (mtime, terms) = (WallTime(i64::from(*length)), CommitTerms::default());
                self.change(Op::Commit { inode, slices, extents, mtime, terms }).await?
            }
            Action::Move { directory, parent, name } => {
                self.move_directory(self.find(directory).await?, self.find(parent).await?, name).await?
            }
            Action::Compact { file } => self.compact(self.find(file).await?).await?,
            Action::ReportRead { inode, later } => {
                self.report_read(self.find(inode).await?, i64::from(*later)).await?
            }
            Action::Lock { file, lock, waits } => {
                let wait_max = if *waits { LOCK_TIMEOUT } else { Duration::ZERO };
                return self.lock(self.find(file).await?, *lock, wait_max).await;
            }
            _ => unreachable!("`{action}` needs more than a session"),
        };
        if let (Some(label), Ok(Answer::Attr(attr))) = (label, &answered.outcome) {
            self.client.monitor.record.created(label, attr.inode);
        }
        Ok(())
    }

    /// Looks up an operation's paths, and chooses the owner of a new inode.
    async fn resolve(&self, op: &Op<StepPath>) -> Result<Op, StepError> {
        let mut inodes = Vec::new();
        for path in paths_of(op) {
            inodes.push(self.find(&path).await?);
        }
        let mut op = with_inodes(op, inodes);
        if let Op::Mkdir { uid, gid, .. }
        | Op::Create { uid, gid, .. }
        | Op::CreateUnnamed { uid, gid, .. }
        | Op::Symlink { uid, gid, .. }
        | Op::Mknod { uid, gid, .. } = &mut op
        {
            (*uid, *gid) =
                if self.caller.is_root() { (UID, GID) } else { (self.caller.uid, self.caller.gid) };
        }
        Ok(op)
    }

    /// Takes a granted slice for the file and describes it for a commit of `length` bytes.
    async fn slice(&self, inode: InodeId, length: u32) -> Result<(Vec<NewSlice>, SliceId), StepError> {
        let unused = self.client.progress().slices.get_mut(&inode).and_then(Vec::pop);
        let slice = match unused {
            Some(slice) => slice,
            None => {
                let granted = self.change(Op::GrantSlices { inode, count: GRANT_BATCH }).await?;
                let Ok(Answer::Slices { first, count }) = granted.outcome else {
                    return Err(StepError::Absent);
                };
                let rest = (1..u64::from(count)).filter_map(|ahead| first.plus(ahead));
                self.client.progress().slices.entry(inode).or_default().extend(rest);
                first
            }
        };
        let parts = vec![Some(ServerId(101)), Some(ServerId(102))];
        Ok((vec![NewSlice::stored(slice, StorageClass::default(), length, parts)], slice))
    }

    async fn move_directory(
        &self,
        directory: InodeId,
        target_parent: InodeId,
        name: &Name,
    ) -> Result<Answered, StepError> {
        let found = self.query(Query::Parent { directory }).await?;
        let Ok(Answer::Parent(source_parent)) = found.outcome else { return Err(StepError::Absent) };
        let (source_name, target_name, mode) = (name.clone(), name.clone(), RenameMode::Replace);
        Ok(self
            .change(Op::Rename {
                source_parent,
                source_name,
                target_parent,
                target_name,
                mode,
                expected: None,
            })
            .await?)
    }

    async fn compact(&self, inode: InodeId) -> Result<Answered, StepError> {
        let mapped = self.query(Query::Map { inode, offset: 0, length: CHUNK_BYTES }).await?;
        let Ok(Answer::Map { extents: replaced, .. }) = &mapped.outcome else {
            return Err(StepError::Absent);
        };
        let (Some(first), Some(last)) = (replaced.first(), replaced.last()) else { return Ok(mapped) };
        let (offset, length) = (first.offset, (last.end() - first.offset) as u32);
        let replaced = replaced.clone();
        let (slices, slice) = self.slice(inode, length).await?;
        let moved =
            |old: &FileExtent| FileExtent { slice, slice_offset: (old.offset - offset) as u32, ..*old };
        let extents = replaced.iter().map(moved).collect();
        Ok(self.change(Op::Compact { inode, replaced, slices, extents }).await?)
    }

    async fn report_read(&self, inode: InodeId, later: i64) -> Result<Answered, StepError> {
        let reply = self.query(Query::GetAttr { inode }).await?;
        let Ok(Answer::Attr(attr)) = reply.outcome else { return Err(StepError::Absent) };
        let atime = WallTime(attr.atime.0.saturating_add(later));
        let time = AccessTime { inode, atime, seen_version: attr.version, seen_atime: attr.atime };
        Ok(self.change(Op::SetAccessTimes { times: vec![time] }).await?)
    }

    /// Takes a lock, waiting up to `wait_max` if it conflicts.
    async fn lock(&self, inode: InodeId, lock: FileLock, wait_max: Duration) -> Result<(), StepError> {
        let answered = self.change(Op::Lock { inode, lock }).await?;
        if answered.outcome != Err(Refusal::Locked) || wait_max.is_zero() {
            return Ok(());
        }
        let record = &self.client.monitor.record;
        let wait = record.waits_for_lock(self.session.id(), inode, lock);
        let turn = timeout(&self.env, wait_max, self.session.wait_for_lock(wait.number, inode, &lock)).await;
        drop(wait);
        if matches!(turn, Ok(Ok(Ok(_)))) {
            self.change(Op::Lock { inode, lock }).await?;
        }
        Ok(())
    }

    /// Takes and releases the lock that all clients contend for in the final check.
    async fn check_locking(&self, inode: InodeId) -> Result<(), StepError> {
        let owner = LockOwner { kind: LockKind::Flock, number: u64::MAX };
        let held = HeldRange { range: LockRange::ALL, exclusive: true, pid: 0 };
        self.lock(inode, FileLock { owner, held }, FINAL_LOCK_TIMEOUT).await?;
        self.change(Op::Unlock { inode, owner, range: LockRange::ALL }).await?;
        Ok(())
    }

    /// Opens an inode. The model treats this as an access query.
    async fn open(&self, inode: InodeId) -> Result<(), StepError> {
        let (session, record) = (self.session.id(), &self.client.monitor.record);
        let call = self.call(CallInput::Query(Query::Access { inode, access: Access::default() }));
        // From now on the leader may consider it open, whatever the call returns.
        record.report(Fact::OpenChanged { session, inode, open: true });
        let result = self.session.open_inode_as(&self.caller, inode, Access::default(), false).await;
        let (result, hold) = match result {
            Ok((answered, hold)) => (Ok(answered), hold),
            Err(error) => (Err(error), None),
        };
        call.end(result)?;
        match hold {
            Some(hold) => self.client.progress().open.push((session, hold)),
            None => record.report(Fact::OpenChanged { session, inode, open: false }),
        }
        Ok(())
    }

    /// Closes the oldest open file.
    fn close(&self) {
        let session = self.session.id();
        let hold = {
            let open = &mut self.client.progress().open;
            // Opens end with their session.
            open.retain(|(owner, _)| *owner == session);
            if open.is_empty() {
                return;
            }
            open.remove(0).1
        };
        self.client.monitor.record.report(Fact::OpenChanged { session, inode: hold.inode(), open: false });
        self.session.release(hold);
    }

    fn is_open(&self, inode: InodeId) -> bool {
        let session = self.session.id();
        self.client.progress().open.iter().any(|(owner, hold)| *owner == session && hold.inode() == inode)
    }

    /// Checks that every open file still exists, with all its extents.
    async fn check_open_files(&self) -> Result<(), StepError> {
        let open: Vec<InodeId> = self.client.progress().open.iter().map(|(_, hold)| hold.inode()).collect();
        // Being open does not preserve a removed directory.
        let files = open.into_iter().filter(|inode| inode.kind() == IdKind::File);
        for inode in files.filter(|inode| self.is_open(*inode)) {
            let seen = self.query(Query::Map { inode, offset: 0, length: u64::MAX }).await?;
            // Another worker may have closed it meanwhile.
            if seen.outcome == Err(Refusal::Stale) && self.is_open(inode) {
                self.client
                    .monitor
                    .record
                    .report(Fact::OpenFileMissing { client: self.client.number, inode });
            }
        }
        Ok(())
    }

    pub(crate) async fn find(&self, path: &StepPath) -> Result<InodeId, StepError> {
        let mut inode = match path.base {
            Base::Root => InodeId::ROOT,
            Base::Inode(inode) => inode,
            Base::Label(label) => {
                self.client.monitor.record.labelled_inode(label).ok_or(StepError::Absent)?
            }
        };
        for name in &path.names {
            let answered = self.query(Query::Lookup { parent: inode, name: name.clone() }).await?;
            let Ok(Answer::Attr(attr)) = answered.outcome else { return Err(StepError::Absent) };
            inode = attr.inode;
        }
        Ok(inode)
    }

    /// Lists a directory page by page and returns the inodes of its entries.
    async fn list(&self, directory: InodeId, page: u32) -> Result<Vec<InodeId>, StepError> {
        let mut cookie = 0;
        let mut children = Vec::new();
        for _ in 0..PAGES_MAX {
            let answered = self.query(Query::ReadDir { directory, cookie, limit: page }).await?;
            let Ok(Answer::Entries { entries, end }) = answered.outcome else {
                return Err(StepError::Absent);
            };
            children.extend(entries.iter().map(|entry| entry.inode));
            match entries.last() {
                Some(last) if !end => cookie = last.cookie,
                _ => break,
            }
        }
        Ok(children)
    }

    pub(super) async fn final_check(&self, at: StepPath) -> Result<(), StepError> {
        self.act(&Action::create(at.clone()), None).await?;
        // The new directory is usually in another group.
        let directory = StepPath::in_root(&format!("into-{}", self.client.number + 1));
        self.act(&Action::mkdir(directory.clone()), None).await?;
        match self.act(&Action::rename(at, directory.join("moved"), RenameMode::Replace), None).await {
            // The root may be at its limit of subdirectories.
            Ok(_) | Err(StepError::Absent) => {}
            Err(error) => return Err(error),
        }
        self.check_open_files().await?;
        while !self.client.progress().open.is_empty() {
            self.close();
        }
        let mut open = vec![InodeId::ROOT];
        let mut seen = BTreeSet::new();
        while let Some(directory) = open.pop() {
            for inode in self.list(directory, 64).await? {
                if seen.insert(inode) && inode.kind() == IdKind::Directory {
                    open.push(inode);
                }
            }
        }
        if let Some(file) = seen.iter().find(|inode| inode.kind() == IdKind::File) {
            self.check_locking(*file).await?;
        }
        for inode in &seen {
            match inode.kind() {
                IdKind::Directory => self.query(Query::GetAttr { inode: *inode }).await?,
                IdKind::File => self.query(Query::Map { inode: *inode, offset: 0, length: u64::MAX }).await?,
            };
        }
        Ok(())
    }

    fn call(&self, input: CallInput) -> OpenCall<'_> {
        OpenCall::begin(&self.client.monitor.record, self.client.number, &self.caller, input)
    }

    /// A lookup of an inode of another group makes two calls.
    pub(crate) async fn query(&self, query: Query) -> Result<Answered, ClientError> {
        let answered = self.read(query).await?;
        let Ok(Answer::Elsewhere { inode, .. }) = answered.outcome else { return Ok(answered) };
        self.read(Query::GetAttr { inode }).await
    }

    async fn read(&self, query: Query) -> Result<Answered, ClientError> {
        let call = self.call(CallInput::Query(query.clone()));
        call.end(self.session.read_as(&self.caller, &query).await)
    }

    pub(crate) async fn change(&self, op: Op) -> Result<Answered, ClientError> {
        let call = self.call(CallInput::Change(op.clone()));
        let mut change = match self.session.begin(&op).await {
            Ok(change) => change,
            Err(error) => return call.end(Err(error)),
        };
        let sequence = call.follow(self.session.id(), &mut change);
        let opens = matches!(op, Op::Create { .. } | Op::CreateUnnamed { .. })
            && sequence.is_multiple_of(OPENED_EVERY);
        let result = if opens {
            let created = change.create_open_as(&self.caller, &op).await;
            created.map(|(answered, hold)| {
                hold.into_iter().for_each(|hold| self.keep_open(hold));
                answered
            })
        } else {
            change.execute_as(&self.caller, &op).await
        };
        call.end(result).inspect(|_| self.client.monitor.answered())
    }

    /// Records an open that took effect before the client received the reply.
    fn keep_open(&self, hold: Hold) {
        let session = self.session.id();
        self.client.monitor.record.report(Fact::OpenChanged { session, inode: hold.inode(), open: true });
        self.client.progress().open.push((session, hold));
    }
}

/// A call in flight. If it is interrupted or its client crashes, dropping it records an unknown outcome.
pub(crate) struct OpenCall<'a> {
    record: &'a Arc<RunRecord>,
    number: usize,
    ended: bool,
}

impl<'a> OpenCall<'a> {
    pub(crate) fn begin(
        record: &'a Arc<RunRecord>,
        client: usize,
        caller: &Caller,
        input: CallInput,
    ) -> Self {
        Self { record, number: record.call(client, caller, input), ended: false }
    }

    /// Records the request IDs of the call: one for each group that it goes to. Returns the first number.
    pub(crate) fn follow(&self, session: SessionId, change: &mut NumberedChange) -> u64 {
        let record = self.record.clone();
        let number = self.number;
        let set_request = move |sequence| record.set_request(number, RequestId { session, sequence });
        let sequence = change.keep_sequence(set_request.clone());
        set_request(sequence);
        sequence
    }

    /// Records the result and passes it on.
    pub(crate) fn end(mut self, result: Result<Answered, ClientError>) -> Result<Answered, ClientError> {
        self.ended = true;
        self.record.end(self.number, &result);
        result
    }

    /// Like [`Self::end`], for the compaction worker of `server`.
    pub(crate) fn end_for_worker(
        mut self,
        server: ServerId,
        result: Result<Answered, ClientError>,
    ) -> Result<Answered, ClientError> {
        if !result.as_ref().is_ok_and(|reply| self.record.is_denied(self.number, server, reply)) {
            return self.end(result);
        }
        self.ended = true;
        let at = self.record.now();
        self.record.check(|judge| judge.end(at, self.number, Ending::Denied { at }));
        result
    }
}

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        if !self.ended {
            self.record.interrupted(self.number);
        }
    }
}

/// Converts a call's result to its history entry.
pub(crate) fn ending(at: Instant, result: &Result<Answered, ClientError>) -> Ending {
    match result {
        Ok(Answered { outcome, index, cached, .. }) => {
            Ending::Answered { at, outcome: outcome.clone(), index: *index, cached: *cached }
        }
        Err(ClientError::StoreFirst) => Ending::StoreFirst { at },
        Err(ClientError::NotReached { .. } | ClientError::NoSpace { .. }) => Ending::NotExecuted { at },
        // An earlier attempt may have been executed.
        Err(_) => Ending::Unknown { at },
    }
}
