//! In-flight disk operations. A task starts one and it completes later. It may complete even if the task
//! drops its future, because disk I/O cannot be cancelled.

use super::super::config::NanosRange;
use super::super::env::SimProcess;
use super::super::node::NodeId;
use super::super::observe::SimEvent;
use super::super::queue::Scheduled;
use super::super::slab::SlabKey;
use super::super::trace::Tag;
use super::super::trigger::{OperationKind, Trigger};
use super::super::world::SimWorld;
use super::SimExtent;
use super::damage::take_matching;
use bytes::Bytes;
use mooseng_core::env::{DiskError, DiskSpace};
use mooseng_core::random::Rng;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

const SYNC_FAILED: &str = "input/output error: the sync failed";

/// A request to a disk.
#[derive(Clone)]
pub(crate) enum DiskOp {
    Open { new: bool },
    Rename { target: String },
    Remove,
    CreateDirectory,
    List,
    SyncDirectory,
    Space,
    Read { file: SlabKey, offset: u64, len: usize },
    Write { file: SlabKey, offset: u64, bytes: Bytes },
    Sync { file: SlabKey },
    Length { file: SlabKey },
    SetLength { file: SlabKey, length: u64 },
    Allocate { file: SlabKey, length: u64 },
    Punch { file: SlabKey, offset: u64, len: u64 },
    Extent { file: SlabKey, offset: u64, len: u64 },
}

/// The result of a successful request.
pub(crate) enum DiskReply {
    Done,
    Opened(SlabKey, Arc<()>),
    Names(Vec<String>),
    Space(DiskSpace),
    Bytes(Bytes),
    Length(u64),
}

impl DiskOp {
    fn name(&self) -> &'static str {
        match self {
            DiskOp::Open { new: false } => "open",
            DiskOp::Open { new: true } => "create",
            DiskOp::Rename { .. } => "rename",
            DiskOp::Remove => "remove",
            DiskOp::CreateDirectory => "create directory",
            DiskOp::List => "list",
            DiskOp::SyncDirectory => "sync directory",
            DiskOp::Space => "space",
            DiskOp::Read { .. } => "read",
            DiskOp::Write { .. } => "write",
            DiskOp::Sync { .. } => "sync",
            DiskOp::Length { .. } => "length",
            DiskOp::SetLength { .. } => "set length",
            DiskOp::Allocate { .. } => "allocate",
            DiskOp::Punch { .. } => "punch",
            DiskOp::Extent { .. } => "extent",
        }
    }

    fn kind(&self) -> Option<OperationKind> {
        match self {
            DiskOp::Read { .. } => Some(OperationKind::Read),
            DiskOp::Write { .. }
            | DiskOp::SetLength { .. }
            | DiskOp::Allocate { .. }
            | DiskOp::Punch { .. } => Some(OperationKind::Write),
            DiskOp::Sync { .. } => Some(OperationKind::Sync),
            DiskOp::SyncDirectory => Some(OperationKind::SyncDir),
            DiskOp::Open { new: true } | DiskOp::Rename { .. } | DiskOp::Remove | DiskOp::CreateDirectory => {
                Some(OperationKind::Names)
            }
            DiskOp::Open { new: false }
            | DiskOp::List
            | DiskOp::Space
            | DiskOp::Length { .. }
            | DiskOp::Extent { .. } => None,
        }
    }

    fn range(&self) -> (u64, u64) {
        match self {
            DiskOp::Read { offset, len, .. } => (*offset, *len as u64),
            DiskOp::Write { offset, bytes, .. } => (*offset, bytes.len() as u64),
            DiskOp::SetLength { length, .. } | DiskOp::Allocate { length, .. } => (*length, 0),
            DiskOp::Punch { offset, .. } => (*offset, 0),
            _ => (0, 0),
        }
    }
}

/// An operation that is in flight, or whose result has not been collected yet.
pub(crate) struct DiskOperation {
    node: NodeId,
    path: Arc<str>,
    op: DiskOp,
    waker: Option<Waker>,
    /// Its future was dropped.
    abandoned: bool,
    /// It is a read that began on a slow disk.
    is_slow_read: bool,
    result: Option<Result<DiskReply, DiskError>>,
    after: Vec<Trigger>,
}

impl SimWorld {
    /// Starts an operation. Returns `None` if it fired a trigger that stopped the node.
    fn begin_operation(
        &mut self,
        node: NodeId,
        path: Arc<str>,
        op: DiskOp,
        waker: &Waker,
    ) -> Option<SlabKey> {
        let now = self.now;
        let latency = self.operation_latency(node, &path, &op);
        let after = match op.kind() {
            Some(kind) => self.on_operation(node, kind, &path, latency)?,
            None => Vec::new(),
        };
        let (offset, bytes) = op.range();
        let name = op.name();
        let details = [offset.wrapping_mul(31) ^ bytes, latency];
        self.trace.absorb(Tag::DiskBegun, now, Some(node), details, || SimEvent::DiskBegun {
            what: name,
            path: path.to_string(),
            offset,
            bytes,
        });
        let mut done_at = now + latency;
        let disk = &mut self.node_mut(node).disk;
        let is_slow_read = disk.damage.slow_factor > 1 && matches!(op, DiskOp::Read { .. });
        if let DiskOp::Sync { file } = op {
            disk.begin_sync(file);
            if let Some(file) = disk.files.get_mut(file) {
                done_at = done_at.max(file.sync_done_at + 1);
                file.sync_done_at = done_at;
            }
        }
        if matches!(op, DiskOp::Sync { .. } | DiskOp::SyncDirectory) {
            self.stats.syncs += 1;
        }
        let waker = Some(waker.clone());
        let operation =
            DiskOperation { node, path, op, waker, abandoned: false, is_slow_read, result: None, after };
        let key = self.operations.insert(operation);
        self.queue.push(done_at, Scheduled::Disk(key));
        Some(key)
    }

    fn operation_latency(&mut self, node: NodeId, path: &str, op: &DiskOp) -> u64 {
        let now = self.now;
        let config = &self.config.disk;
        let span: NanosRange = match op {
            DiskOp::Read { .. } => config.read_ns,
            DiskOp::Write { .. } => config.write_ns,
            DiskOp::Sync { .. } | DiskOp::SyncDirectory => config.sync_ns,
            _ => config.name_ns,
        };
        let disk = &mut self.nodes[node.0 as usize].disk;
        let rng = disk.rng.at(now);
        let transfer_ns = op.range().1.saturating_mul(1_000_000_000) / config.bytes_per_second.max(1);
        let queued =
            disk.spindle.as_mut().and_then(|spindle| spindle.enqueue(now, path, op, &mut self.stats));
        let latency =
            queued.unwrap_or_else(|| span.draw(rng) + transfer_ns).saturating_mul(disk.damage.slow_factor);
        if config.stall_ppm > 0 && rng.chance(config.stall_ppm) {
            disk.damage.stalled_until = disk.damage.stalled_until.max(now + config.stall_ns.draw(rng));
        }
        latency.max(disk.damage.stalled_until.saturating_sub(now))
    }

    /// A factor that slows a fast sync to a second can make a read last a minute, long after the disk has healed.
    pub(crate) fn finish_slow_reads(&mut self) {
        for key in self.operations.keys_where(|operation| operation.is_slow_read) {
            self.queue.push(self.now, Scheduled::Disk(key));
        }
    }

    pub(crate) fn disk_done(&mut self, key: SlabKey) {
        let Some(operation) = self.operations.get_mut(key) else { return };
        let node = operation.node;
        if operation.result.is_some() {
            return;
        }
        let host = &mut self.nodes[node.0 as usize];
        if host.suspensions > 0 {
            return host.held.push(key);
        }
        if host.disk.damage.stalled_until > self.now {
            // The stall began after the operation did.
            return self.queue.push(host.disk.damage.stalled_until, Scheduled::Disk(key));
        }
        let (op, path) = (operation.op.clone(), operation.path.clone());
        let after = std::mem::take(&mut operation.after);
        let name = op.name();
        let result = self.perform(node, &path, op);
        let details = [u64::from(key.index), u64::from(result.is_err())];
        self.trace.absorb(Tag::DiskDone, self.now, Some(node), details, || SimEvent::DiskDone {
            what: name,
            error: result.as_ref().err().map(ToString::to_string),
        });
        let Some(operation) = self.operations.get_mut(key) else { return };
        operation.result = Some(result);
        if operation.abandoned {
            self.operations.remove(key);
        } else {
            self.actions.wake(&mut operation.waker);
        }
        self.fire_all(after);
    }

    /// Applies a request to the disk.
    fn perform(&mut self, node: NodeId, path: &str, op: DiskOp) -> Result<DiskReply, DiskError> {
        let now = self.now;
        let disk = &mut self.nodes[node.0 as usize].disk;
        match op {
            DiskOp::Open { new } => disk.open(path, new).map(|(key, pin)| DiskReply::Opened(key, pin)),
            DiskOp::Rename { target } => disk.rename(path, &target).map(|()| DiskReply::Done),
            DiskOp::Remove => disk.remove(path).map(|()| DiskReply::Done),
            DiskOp::CreateDirectory => disk.tree.create_directories(path).map(|()| DiskReply::Done),
            DiskOp::List => disk.tree.list(path).map(DiskReply::Names),
            DiskOp::SyncDirectory => self.perform_sync_directory(node, path),
            DiskOp::Space => Ok(DiskReply::Space(disk.space())),
            DiskOp::Length { file } | DiskOp::Extent { file, .. } => {
                disk.file(file, path).map(|file| DiskReply::Length(file.live.length()))
            }
            DiskOp::SetLength { file, length } => {
                disk.set_length(file, path, length).map(|()| DiskReply::Done)
            }
            DiskOp::Allocate { file, length } => {
                let allocated = disk.allocate(file, path, length);
                self.finish_growth(node, path, allocated)
            }
            DiskOp::Punch { file, offset, len } => {
                disk.punch(file, path, offset, len).map(|()| DiskReply::Done)
            }
            DiskOp::Read { file, mut offset, len } => {
                if take_matching(&mut disk.damage.misdirected_reads, path) {
                    let elsewhere = disk.misdirect(file, offset, now);
                    self.struck(node, "misdirected-read", format!("{path} at {offset} read at {elsewhere}"));
                    offset = elsewhere;
                }
                let disk = &self.nodes[node.0 as usize].disk;
                disk.read(file, path, offset, len).map(DiskReply::Bytes)
            }
            DiskOp::Write { file, offset, bytes } => self.perform_write(node, path, file, offset, &bytes),
            DiskOp::Sync { file } => self.perform_sync(node, path, file),
        }
    }

    fn perform_write(
        &mut self,
        node: NodeId,
        path: &str,
        file: SlabKey,
        offset: u64,
        bytes: &[u8],
    ) -> Result<DiskReply, DiskError> {
        let now = self.now;
        let mut target = offset;
        let disk = &mut self.nodes[node.0 as usize].disk;
        if take_matching(&mut disk.damage.misdirected_writes, path) {
            target = disk.misdirect(file, offset, now);
            self.struck(node, "misdirected-write", format!("{path} at {offset} written at {target}"));
        }
        let ppm = self.config.disk.writeback_ppm;
        let disk = &mut self.nodes[node.0 as usize].disk;
        let written = disk.write(file, path, target, bytes);
        if ppm > 0 && disk.rng.at(now).chance(ppm) {
            disk.write_back(file, now);
        }
        self.finish_growth(node, path, written)
    }

    /// Reports the fault of a full disk if it has caused this result.
    fn finish_growth(
        &mut self,
        node: NodeId,
        path: &str,
        written: Result<(), DiskError>,
    ) -> Result<DiskReply, DiskError> {
        let disk = &self.node(node).disk;
        if matches!(written, Err(DiskError::NoSpace { .. })) && disk.damage.used_pages_max != u64::MAX {
            self.struck(node, "disk-full", path.to_string());
        }
        written.map(|()| DiskReply::Done)
    }

    fn perform_sync(&mut self, node: NodeId, path: &str, file: SlabKey) -> Result<DiskReply, DiskError> {
        let now = self.now;
        let disk = &mut self.nodes[node.0 as usize].disk;
        if take_matching(&mut disk.damage.failing_syncs, path) {
            disk.fail_sync(file, now);
            self.struck(node, "sync-fails", path.to_string());
            return Err(DiskError::Io { path: path.into(), what: SYNC_FAILED.into() });
        }
        if disk.damage.lies > 0 {
            disk.cancel_sync(file);
            self.stats.struck("sync-lies");
            return Ok(DiskReply::Done);
        }
        disk.end_sync(file, path).map(|()| DiskReply::Done)
    }

    fn perform_sync_directory(&mut self, node: NodeId, path: &str) -> Result<DiskReply, DiskError> {
        let now = self.now;
        let disk = &mut self.nodes[node.0 as usize].disk;
        if take_matching(&mut disk.damage.failing_syncs, path) {
            disk.fail_sync_dir(path, now);
            self.struck(node, "sync-fails", format!("directory {path:?}"));
            return Err(DiskError::Io { path: path.into(), what: SYNC_FAILED.into() });
        }
        if disk.damage.lies > 0 {
            self.stats.struck("sync-lies");
            return Ok(DiskReply::Done);
        }
        disk.sync_dir(path).map(|()| DiskReply::Done)
    }

    /// Handles a dropped future. A write is then applied on time, late or never, at random.
    fn abandon_operation(&mut self, key: SlabKey) -> Option<DiskOperation> {
        let now = self.now;
        let operation = self.operations.get_mut(key)?;
        let read_only = matches!(
            operation.op,
            DiskOp::Read { .. }
                | DiskOp::List
                | DiskOp::Space
                | DiskOp::Length { .. }
                | DiskOp::Extent { .. }
        );
        if operation.result.is_some() || read_only {
            return self.operations.remove(key);
        }
        operation.abandoned = true;
        if let Some(waker) = operation.waker.take() {
            self.actions.retire(waker);
        }
        if matches!(operation.op, DiskOp::Write { .. }) {
            let config = &self.config.disk;
            let rng = self.nodes[operation.node.0 as usize].disk.rng.at(now);
            let fate = rng.below(1_000_000) as u32;
            if fate < config.dropped_never_ppm {
                return self.operations.remove(key);
            }
            if fate - config.dropped_never_ppm < config.dropped_late_ppm {
                // Use a new key to invalidate the old queue entry.
                let wait = rng.below(config.late_ns.max(1));
                let operation = self.operations.remove(key)?;
                let later = self.operations.insert(operation);
                self.queue.push(now + wait, Scheduled::Disk(later));
            }
        }
        None
    }

    /// Applies or discards, at random, each in-flight operation of a process that stops.
    pub(crate) fn stop_operations(&mut self, node: NodeId) {
        let now = self.now;
        for key in self.operations.keys_where(|operation| operation.node == node) {
            let Some(operation) = self.operations.remove(key) else { continue };
            if let Some(waker) = operation.waker {
                self.actions.retire(waker);
            }
            if operation.result.is_some() {
                continue;
            }
            let disk = &mut self.nodes[node.0 as usize].disk;
            let applied = disk.rng.at(now).below(2) == 0;
            match operation.op {
                DiskOp::Sync { file } => disk.cancel_sync(file),
                DiskOp::Write { file, offset, bytes } if applied => {
                    drop(disk.write(file, &operation.path, offset, &bytes));
                }
                DiskOp::Rename { target } if applied => drop(disk.rename(&operation.path, &target)),
                DiskOp::Remove if applied => drop(disk.remove(&operation.path)),
                DiskOp::Open { new: true } if applied => drop(disk.open(&operation.path, true)),
                DiskOp::CreateDirectory if applied => drop(disk.tree.create_directories(&operation.path)),
                DiskOp::SyncDirectory if applied => drop(disk.sync_dir(&operation.path)),
                DiskOp::SetLength { file, length } if applied => {
                    drop(disk.set_length(file, &operation.path, length));
                }
                DiskOp::Allocate { file, length } if applied => {
                    drop(disk.allocate(file, &operation.path, length))
                }
                DiskOp::Punch { file, offset, len } if applied => {
                    drop(disk.punch(file, &operation.path, offset, len))
                }
                _ => {}
            }
        }
        self.nodes[node.0 as usize].held.clear();
    }

    /// Completes the operations that came due while the node was suspended.
    pub(crate) fn resume_operations(&mut self, node: NodeId) {
        for key in std::mem::take(&mut self.nodes[node.0 as usize].held) {
            self.queue.push(self.now, Scheduled::Disk(key));
        }
    }
}

/// A future that starts a disk operation and waits for its result.
pub(super) struct DiskFuture {
    env: SimProcess,
    state: FutureState,
}

enum FutureState {
    Idle(Arc<str>, DiskOp),
    Waiting(SlabKey),
    /// The result was collected, or the node stopped.
    Finished,
}

impl DiskFuture {
    pub(super) fn new(env: SimProcess, path: Arc<str>, op: DiskOp) -> Self {
        Self { env, state: FutureState::Idle(path, op) }
    }
}

impl Future for DiskFuture {
    type Output = Result<DiskReply, DiskError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        let Some(mut guard) = this.env.world() else { return Poll::Pending };
        let world = &mut *guard;
        match std::mem::replace(&mut this.state, FutureState::Finished) {
            FutureState::Idle(path, op) => {
                if let Some(key) = world.begin_operation(this.env.node, path, op, context.waker()) {
                    this.state = FutureState::Waiting(key);
                }
                Poll::Pending
            }
            FutureState::Waiting(key) => {
                let Some(operation) = world.operations.get_mut(key) else { return Poll::Pending };
                if operation.result.is_none() {
                    world.actions.park(&mut operation.waker, context.waker());
                    this.state = FutureState::Waiting(key);
                    return Poll::Pending;
                }
                let done = world.operations.remove(key).and_then(|operation| operation.result);
                done.map_or(Poll::Pending, Poll::Ready)
            }
            FutureState::Finished => Poll::Pending,
        }
    }
}

impl Drop for DiskFuture {
    fn drop(&mut self) {
        if let FutureState::Waiting(key) = self.state {
            let abandoned = self.env.shared.lock().abandon_operation(key);
            drop(abandoned);
        }
    }
}

impl SimWorld {
    /// Reads a frame body that is sent directly from the disk.
    pub(crate) fn read_extent(&mut self, extent: &SimExtent) -> Result<Bytes, DiskError> {
        let (env, key, path) = extent.location();
        let disk = &self.node(env.node).disk;
        let bytes = disk.read(key, path, extent.offset, extent.len as usize)?;
        if bytes.len() as u64 != extent.len {
            let what = "the file is shorter than the extent".to_string();
            return Err(DiskError::Io { path: path.to_string(), what });
        }
        Ok(bytes)
    }
}
