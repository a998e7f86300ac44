//! File I/O of a simulated client. It reads and writes through open files as a mount does, and reports both
//! to the oracles. Metadata requests use the client's session, so they enter the history.

use super::client::{Client, StepError, StepRunner};
use mooseng_client::data::{ServerList, ServerSource, SliceStore, SliceStoreConfig};
use mooseng_client::file::{
    CommitLimits, Delegation, FileConfig, FileError, FileService, OpenFile, PendingAnswer,
};
use mooseng_client::mount::{AtimeConfig, AtimeMode};
use mooseng_client::{Answered, ClientError};
use mooseng_core::env::Env;
use mooseng_core::event::Event;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Access, Answer, Attr, Caller, Op, Query, Refusal};
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_net::rpc::ChannelConfig;
use mooseng_net::rpc::hello::Versions;
use mooseng_sim_machine::lock;
use mooseng_sim_model::contents::{DataChange, Origin, SeenRead, Tick, bytes_of};
use mooseng_sim_oracle::Fact;
use mooseng_sim_plan::tiers::assumed_redundancy;
use mooseng_sim_plan::{Action, FaultBudget, Plan};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A client's data path configuration.
#[derive(Clone)]
pub(super) struct DataConfig {
    pub(super) store: SliceStoreConfig,
    pub(super) file: FileConfig,
    pub(super) atime: AtimeConfig,
    pub(super) sync_streak_min: u8,
    /// How many chunk servers the faults of the run may damage.
    damaged_max: usize,
}

impl DataConfig {
    pub(super) fn new(plan: &Plan, rack: String, channel: &ChannelConfig) -> Self {
        let data = &plan.knobs.data;
        let millis = Duration::from_millis;
        let deadline = millis(plan.knobs.deadline_ms);
        let mut store = SliceStoreConfig {
            rack: rack.into(),
            put_bytes_max: data.put_bytes_max as usize,
            put_timeout: millis(data.put_timeout_ms),
            read_timeout: millis(data.read_timeout_ms),
            write_max: deadline,
            ..SliceStoreConfig::default()
        };
        (store.channel.versions, store.channel.cluster) = (channel.versions, channel.cluster);
        let (extents_max, slices_max) = (data.commit_extents_max as usize, data.commit_slices_max as usize);
        let file = FileConfig {
            commit: CommitLimits { extents_max, slices_max },
            flush_bytes: data.flush_bytes as usize,
            dirty_age: millis(data.dirty_age_ms),
            slice_bytes_max: data.slice_bytes_max as usize,
            batches_max: data.batches_max as usize,
            file_unwritten_max: data.file_unwritten_max as usize,
            unwritten_max: data.unwritten_max as usize,
            ahead_bytes_max: data.read_ahead_bytes_max,
            ahead_age: millis(data.read_ahead_age_ms),
            map_age: millis(data.map_age_ms),
            copy_bytes_min: 0,
            inline_bytes_max: data.inline_bytes_max as usize,
            grant_batch: data.grant_batch,
            operation_timeout: deadline,
            ..FileConfig::default()
        };
        let mode = match data.atime_ms {
            0 => AtimeMode::Never,
            _ if data.atime_strict => AtimeMode::Strict,
            _ => AtimeMode::Relative,
        };
        let atime = AtimeConfig { mode, delay: millis(data.atime_ms) };
        // Within the fault budget, no storage class loses more servers than it tolerates.
        let damaged_max = if plan.budget == FaultBudget::Within { 0 } else { plan.chunk_servers_damaged() };
        Self { store, file, atime, sync_streak_min: data.sync_streak_min, damaged_max }
    }

    pub(super) fn with_versions(&self, versions: Versions) -> Self {
        let mut config = self.clone();
        config.store.channel.versions = versions;
        config
    }
}

/// Sends the metadata requests of open files through the client's current session.
struct SessionProxy {
    client: Arc<Client>,
    env: Env,
}

impl SessionProxy {
    async fn runner(&self) -> Result<StepRunner<'_>, ClientError> {
        self.client.runner(&self.env, Caller::ROOT).await
    }

    fn answer(&self, result: Result<Answered, ClientError>) -> Result<Answer, FileError> {
        if matches!(result, Err(ClientError::SessionLost)) {
            self.client.forget_session();
        }
        Ok(result?.outcome?)
    }
}

impl FileService for SessionProxy {
    fn change<'a>(&'a self, caller: &'a Caller, op: &'a Op, _: &'a [u32]) -> PendingAnswer<'a> {
        Box::pin(async move {
            let runner = self.client.runner(&self.env, caller.clone()).await?;
            self.answer(runner.change(op.clone()).await)
        })
    }

    fn ask<'a>(&'a self, query: &'a Query) -> PendingAnswer<'a> {
        Box::pin(async move { self.answer(self.runner().await?.query(query.clone()).await) })
    }

    /// Clients without mounts write back at close and revalidate at open.
    fn delegation(&self, _: InodeId) -> Option<Delegation> {
        Some(Delegation::CloseToOpen(self.client.sessions_lost()))
    }
}

impl ServerSource for SessionProxy {
    async fn chunk_servers(&self, lacks_space: bool) -> Result<ServerList, ClientError> {
        ServerSource::chunk_servers(&self.runner().await?.session, lacks_space).await
    }
}

struct OpenedFile {
    file: OpenFile,
    /// Unique among all opens of the run.
    handle: u64,
    /// When the open began.
    opened: Tick,
    /// Whether its storage class tolerates as many server losses as this run may cause.
    survives: bool,
    /// The file had no name when it was opened.
    is_orphan: bool,
}

/// The open files of one client incarnation.
pub(super) struct ClientFiles {
    client: Arc<Client>,
    env: Env,
    files: mooseng_client::file::OpenFileSet,
    open: Mutex<BTreeMap<InodeId, Arc<OpenedFile>>>,
    damaged_max: usize,
}

impl ClientFiles {
    pub(super) fn new(client: &Arc<Client>, env: &Env, config: &DataConfig) -> Self {
        let proxy = || SessionProxy { client: client.clone(), env: env.clone() };
        let store = SliceStore::new(env, config.store.clone(), proxy());
        let files =
            mooseng_client::file::OpenFileSet::new(env, config.file.clone(), store, Arc::new(proxy()));
        let damaged_max = config.damaged_max;
        Self { client: client.clone(), env: env.clone(), files, open: Mutex::default(), damaged_max }
    }

    fn open_files(&self) -> MutexGuard<'_, BTreeMap<InodeId, Arc<OpenedFile>>> {
        lock(&self.open)
    }

    fn tick(&self) -> Tick {
        self.client.monitor.record.tick()
    }

    fn trace(&self, what: impl FnOnce() -> String) {
        if self.client.monitor.is_tracing() {
            self.env.note(Event::Note(what()));
        }
    }

    pub(super) async fn act(&self, runner: &StepRunner<'_>, action: &Action) -> Result<(), StepError> {
        match action {
            Action::OpenFile { file } => {
                let open = self.open(runner, runner.find(file).await?).await?;
                self.open_files().insert(open.file.inode(), open);
            }
            Action::Put { file, offset, length } => {
                let open = self.ensure_open(runner, runner.find(file).await?).await?;
                self.write(&open, *offset, *length).await;
            }
            Action::Get { file, offset, length } => {
                let inode = runner.find(file).await?;
                let existing = self.open_files().get(&inode).cloned();
                let open = match existing {
                    Some(open) => open,
                    None => self.open(runner, inode).await?,
                };
                // The judge already has the result.
                let _ = self.read(&open, *offset, u64::from(*length), false).await;
            }
            Action::Fsync { file } => {
                let inode = runner.find(file).await?;
                let existing = self.open_files().get(&inode).cloned();
                if let Some(open) = existing {
                    self.sync(&open, "fsync").await;
                }
            }
            Action::CloseFile { file } => {
                let inode = runner.find(file).await?;
                let existing = self.open_files().remove(&inode);
                if let Some(open) = existing {
                    self.sync(&open, "close").await;
                }
            }
            Action::Cut { file, size } => {
                let open = self.ensure_open(runner, runner.find(file).await?).await?;
                self.truncate(&open, *size).await;
            }
            Action::Change(Op::CopyRange {
                source,
                source_offset: from,
                inode: file,
                offset,
                length,
                ..
            }) => {
                let source = self.ensure_open(runner, runner.find(source).await?).await?;
                let open = self.ensure_open(runner, runner.find(file).await?).await?;
                self.copy(&source, *from, &open, (*offset, *length)).await;
            }
            _ => unreachable!("only actions on open files are dispatched here"),
        }
        Ok(())
    }

    /// Returns the open file, opening it first if needed. It stays open.
    async fn ensure_open(
        &self,
        runner: &StepRunner<'_>,
        inode: InodeId,
    ) -> Result<Arc<OpenedFile>, StepError> {
        if let Some(open) = self.open_files().get(&inode) {
            return Ok(open.clone());
        }
        let open = self.open(runner, inode).await?;
        self.open_files().insert(inode, open.clone());
        Ok(open)
    }

    async fn open(&self, runner: &StepRunner<'_>, inode: InodeId) -> Result<Arc<OpenedFile>, StepError> {
        let opened = self.tick();
        let access = Access::READ.and(Access::WRITE);
        match runner.query(Query::Access { inode, access }).await?.outcome {
            Ok(Answer::Attr(attr)) if inode.kind() == mooseng_core::id::IdKind::File => {
                Ok(self.add(&attr, opened))
            }
            _ => Err(StepError::Absent),
        }
    }

    fn add(&self, attr: &Attr, opened: Tick) -> Arc<OpenedFile> {
        let file = self.files.open(attr.inode, attr.class, attr.into());
        let handle = self.client.monitor.record.handle();
        self.trace(|| format!("opens {:?}, {} bytes, as handle {handle}", attr.inode, attr.size));
        let survives = usize::from(assumed_redundancy(attr.class).parity()) >= self.damaged_max;
        Arc::new(OpenedFile { file, handle, opened, survives, is_orphan: attr.links == 0 })
    }

    /// Closes the file after an error. The next action on it reopens it.
    fn close_on_error(&self, open: &OpenedFile, verb: &str, error: &FileError) {
        self.trace(|| format!("{verb} of handle {}: {error}", open.handle));
        let mut all = self.open_files();
        if all.get(&open.file.inode()).is_some_and(|existing| existing.handle == open.handle) {
            all.remove(&open.file.inode());
        }
    }

    async fn write(&self, open: &OpenedFile, offset: u64, length: u32) {
        let (file, record) = (open.file.inode(), &self.client.monitor.record);
        let change = DataChange::Write { offset, length: u64::from(length) };
        let (id, _) = record.begin_change(file, self.client.number, open.handle, change);
        self.trace(|| format!("handle {}: change {id} writes {length} bytes at {offset}", open.handle));
        match open.file.write(offset, &bytes_of(id, offset, length as usize)).await {
            Ok(()) => {
                let now = self.tick();
                record.contents(|contents| contents.returned(file, id, now));
            }
            Err(error) => self.close_on_error(open, "write", &error),
        }
    }

    async fn sync(&self, open: &OpenedFile, verb: &str) {
        let (file, begun, record) = (open.file.inode(), self.tick(), &self.client.monitor.record);
        let began = record.now();
        let result = if verb == "close" { open.file.flush().await } else { open.file.fsync().await };
        record.report(Fact::Synced { client: self.client.number, file, began, result: &result });
        match result {
            Ok(()) => {
                let now = self.tick();
                record.contents(|contents| contents.synced(file, open.handle, begun, now));
                self.trace(|| format!("{verb} of handle {} is acknowledged", open.handle));
            }
            Err(error) => self.close_on_error(open, verb, &error),
        }
    }

    async fn truncate(&self, open: &OpenedFile, size: u64) {
        let (file, record) = (open.file.inode(), &self.client.monitor.record);
        let change = DataChange::Truncate { size };
        let (id, _) = record.begin_change(file, self.client.number, open.handle, change);
        self.trace(|| format!("handle {}: change {id} truncates to {size}", open.handle));
        match open.file.truncate(&Caller::ROOT, size).await {
            Ok(()) => {
                let now = self.tick();
                record.contents(|contents| contents.committed(file, id, now));
            }
            Err(error) => self.close_on_error(open, "truncate", &error),
        }
    }

    async fn copy(&self, source: &OpenedFile, from: u64, open: &OpenedFile, (offset, length): (u64, u64)) {
        let (file, record) = (open.file.inode(), &self.client.monitor.record);
        let origin = Origin { file: source.file.inode(), offset: from, opened: source.opened };
        let change = DataChange::Copy { offset, length, origin };
        let (id, _) = record.begin_change(file, self.client.number, open.handle, change);
        let copied = match source.file.copy_range(&Caller::ROOT, from, (&open.file, offset), length).await {
            Ok(copied) => copied,
            // A program would fall back to read and write, which other steps cover.
            Err(FileError::Refused(Refusal::Unsupported)) => 0,
            Err(error) => return self.close_on_error(open, "copy", &error),
        };
        let (inode, now) = (source.file.inode(), self.tick());
        record.contents(|contents| contents.copied(file, id, copied, now));
        self.trace(|| {
            format!("handle {}: change {id} copies {copied} bytes at {from} of {inode:?}", open.handle)
        });
    }

    /// Reads and passes the result to the judge.
    async fn read(&self, open: &OpenedFile, offset: u64, wanted: u64, last: bool) -> Result<(), FileError> {
        let (file, began) = (open.file.inode(), self.tick());
        let result = open.file.read(offset, wanted as usize).await;
        let (ended, record, client) = (self.tick(), &self.client.monitor.record, self.client.number);
        match &result {
            Ok(bytes) => {
                self.trace(|| format!("handle {}: reads {} bytes at {offset}", open.handle, bytes.len()));
                let read =
                    SeenRead { file, client, opened: open.opened, began, ended, offset, wanted, bytes };
                let at = record.now();
                record.check(|judge| judge.read(at, &read, last));
            }
            // The file may have been removed.
            Err(FileError::Refused(_) | FileError::SessionLost) if !last => {}
            // The final read holds no file open, so the leader may collect an orphan under it.
            Err(FileError::Refused(Refusal::Stale)) if open.is_orphan => {}
            Err(error) => {
                self.trace(|| format!("handle {}: read at {offset}: {error}", open.handle));
                self.unreadable(open, &error.to_string(), matches!(error, FileError::Io { .. }), last);
            }
        }
        result.map(|_| ())
    }

    fn unreadable(&self, open: &OpenedFile, what: &str, lost: bool, last: bool) {
        let (record, client) = (&self.client.monitor.record, self.client.number);
        let file = open.file.inode();
        // The faults may exceed what its storage class tolerates.
        let promised = open.survives && record.contents(|contents| contents.has_durable_change(file));
        record.report(Fact::Unreadable { client, file, what, promised, lost, last });
    }

    /// Reads every remaining file in full.
    pub(super) async fn read_all(&self, runner: &StepRunner<'_>) -> Result<(), StepError> {
        let record = &self.client.monitor.record;
        let files: Vec<InodeId> = record.contents(|contents| contents.files().collect());
        for inode in files {
            let opened = self.tick();
            let Ok(Answer::Attr(attr)) = runner.query(Query::GetAttr { inode }).await?.outcome else {
                continue;
            };
            let wanted = record.contents(|contents| contents.length_max(inode)).max(attr.size + 1);
            let open = self.add(&attr, opened);
            if let Err(FileError::SessionLost) = self.read(&open, 0, wanted, true).await {
                return Err(StepError::Failed(ClientError::SessionLost));
            }
        }
        Ok(())
    }
}
