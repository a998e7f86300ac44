//! Runs FUSE requests and turns their results into replies.

use super::contents::{cache_flags, release_unsent};
use super::convert::{attributes, file_type, open_mode};
use super::errno::errno;
use super::kernel::{Kernel, ReplyGuard};
use super::locks::LockCalls;
use super::paths::Paths;
use super::privilege::{Checked, Credentials};
use super::process::Process;
use super::removal::open_unforgotten;
use super::subtree::Subtree;
use bytes::Bytes;
use fuser::{
    Errno, FileAttr, FileHandle, FileType, Generation, INodeNo, ReplyAttr, ReplyCreate, ReplyData,
    ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyXattr, Request,
};
use futures::FutureExt;
use futures::future::{Either, select};
use mooseng_client::mount::{FsError, HandleId, ListEntry};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Attr, Caller, FileKind, Name, Op};
use mooseng_core::telemetry::{Counter, Span};
use mooseng_machine::{LogLevel, RECORDER, RealEnv};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::runtime;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

/// TTL for entries and attributes that the mount would not invalidate. Zero costs an extra request per system
/// call, but the shortest nonzero TTL is a jiffy or two: enough for another mount to change and close a file.
pub(super) const NO_CACHE: Duration = Duration::ZERO;
/// Added to the operation timeout to get a request's deadline, so that a pending call can fail by itself
/// first.
const DEADLINE_MARGIN: Duration = Duration::from_secs(1);
/// Constant, because inode numbers are never reused.
pub(super) const GENERATION: Generation = Generation(0);

/// Inode number 0 marks a negative entry: the name does not exist.
const NEGATIVE_ENTRY: FileAttr = FileAttr {
    ino: INodeNo(0),
    size: 0,
    blocks: 0,
    atime: UNIX_EPOCH,
    mtime: UNIX_EPOCH,
    ctime: UNIX_EPOCH,
    crtime: UNIX_EPOCH,
    kind: FileType::RegularFile,
    perm: 0,
    nlink: 0,
    uid: 0,
    gid: 0,
    rdev: 0,
    blksize: 0,
    flags: 0,
};

pub(super) type MountRef = Arc<Subtree>;

/// One attempt at a request.
pub(super) trait Work<T>: Future<Output = Result<T, FsError>> + Send + 'static {}

impl<T, F: Future<Output = Result<T, FsError>> + Send + 'static> Work<T> for F {}

pub(super) struct Adapter {
    pub(super) env: RealEnv,
    pub(super) mount: MountRef,
    pub(super) kernel: Arc<Kernel>,
    pub(super) lock_calls: Arc<LockCalls>,
    /// Leads to [`open_unforgotten`].
    pub(super) removed_inodes: UnboundedSender<InodeId>,
    /// The kernel allows shared `mmap` of direct I/O handles (`FUSE_DIRECT_IO_ALLOW_MMAP`).
    pub(super) maps_direct_handles: bool,
    /// The kernel waits for the reply to DESTROY.
    pub(super) delays_unmount: bool,
    /// All handles bypass the page cache.
    pub(super) direct_io: bool,
    pub(super) abort_after: Option<Duration>,
    pub(super) runtime: runtime::Handle,
}

impl Adapter {
    pub(super) fn new(
        env: RealEnv,
        mount: MountRef,
        paths: Arc<Paths>,
        runtime: runtime::Handle,
        config: &super::FuseConfig,
    ) -> Self {
        let kernel = Arc::new(Kernel::new(runtime.clone(), mount.numbers().clone(), paths));
        if let Some(cache) = mount.cache() {
            cache.set_listener(kernel.clone());
        }
        let (removed_inodes, removed) = unbounded_channel();
        runtime.spawn(open_unforgotten(mount.clone(), removed));
        Self {
            env,
            mount,
            kernel,
            lock_calls: Arc::default(),
            removed_inodes,
            maps_direct_handles: false,
            delays_unmount: false,
            direct_io: config.direct_io,
            abort_after: config.abort_after,
            runtime,
        }
    }

    /// Runs `work` and replies with its result, or with EINTR if the caller gets a fatal signal.
    /// On a soft mount, replies with ETIMEDOUT at the deadline.
    ///
    /// Cancelling is safe: a change either takes effect or does not. Work that completes immediately stays on
    /// the FUSE thread; work that has to wait moves to its own task.
    pub(super) fn serve<T: Send + 'static, F: Work<T>>(
        &self,
        request: &Request,
        work: impl Fn(MountRef, Caller) -> F + Send + Sync + 'static,
        respond: impl FnOnce(Result<T, Errno>) + Send + 'static,
    ) {
        self.serve_until(request, Checked::Nothing, self.deadline_or_signal(request), work, respond);
    }

    /// Like [`Self::serve_with`], for a request that a capability may permit.
    pub(super) fn serve_checked<A: Clone + Send + Sync + 'static, T: Send + 'static, F: Work<T>>(
        &self,
        request: &Request,
        checked: Checked,
        args: Result<A, FsError>,
        work: impl Fn(MountRef, Caller, A) -> F + Send + Sync + 'static,
        respond: impl FnOnce(Result<T, Errno>) + Send + 'static,
    ) {
        match args {
            Ok(args) => {
                let work = move |mount, caller| work(mount, caller, args.clone());
                self.serve_until(request, checked, self.deadline_or_signal(request), work, respond);
            }
            Err(error) => respond(Err(errno(&error))),
        }
    }

    pub(super) fn deadline_or_signal(&self, request: &Request) -> impl Future<Output = Errno> + use<> {
        let process = Process::of(request);
        // A request may wait for several calls in a row, each with this timeout. One deadline covers them all.
        let limit = self.mount.operation_timeout() + DEADLINE_MARGIN;
        let mount = self.mount.clone();
        async move {
            mount
                .store()
                .unless_stalled(limit, process.fatal_signal())
                .await
                .map_or(Errno::ETIMEDOUT, |()| Errno::EINTR)
        }
    }

    /// Like [`Self::serve`], but `interrupted` decides when to give up and with which error.
    pub(super) fn serve_until<T: Send + 'static, F: Work<T>>(
        &self,
        request: &Request,
        checked: Checked,
        interrupted: impl Future<Output = Errno> + Send + 'static,
        work: impl Fn(MountRef, Caller) -> F + Send + Sync + 'static,
        respond: impl FnOnce(Result<T, Errno>) + Send + 'static,
    ) {
        let began_in_fallback = self.mount.has_fallen_back();
        let mount = self.mount.clone();
        let process = Process::of(request);
        // Only an ID-mapped mount omits them, and this file system allows none.
        let Some((uid, gid)) = request.uid().zip(request.gid()) else {
            return respond(Err(Errno::EOVERFLOW));
        };
        let _runtime = self.runtime.enter();
        let caller = Caller { uid, gid, groups: Vec::new() };
        let work = Box::pin(Credentials { caller, process, checked }.run(mount, work));
        let mut work = Span::take_entered().run(work);
        // A panic must fail only this request, as it would in a task, and not kill the FUSE thread.
        match catch_unwind(AssertUnwindSafe(|| (&mut work).now_or_never())) {
            Ok(None) => {}
            Ok(Some(result)) => return respond(result.map_err(|error| failed(&self.env, process, &error))),
            Err(_) => return respond(Err(Errno::EIO)),
        }
        let env = self.env.clone();
        let mount = self.mount.clone();
        let rest = async move {
            let left = pin!(mount.left_region(began_in_fallback).map(|()| Errno::EIO));
            let interrupted = pin!(interrupted);
            let result = match select(work, select(interrupted, left)).await {
                Either::Left((result, _)) => result.map_err(|error| failed(&env, process, &error)),
                Either::Right((ended, _)) => Err(ended.factor_first().0),
            };
            respond(result);
        };
        // The compiler would copy the runtime's code for each type of future.
        self.runtime.spawn(rest.boxed());
    }

    /// Like [`Self::serve`], but passes a clone of `args` to each attempt. Invalid arguments fail
    /// immediately.
    pub(super) fn serve_with<A: Clone + Send + Sync + 'static, T: Send + 'static, F: Work<T>>(
        &self,
        request: &Request,
        args: Result<A, FsError>,
        work: impl Fn(MountRef, Caller, A) -> F + Send + Sync + 'static,
        respond: impl FnOnce(Result<T, Errno>) + Send + 'static,
    ) {
        self.serve_checked(request, Checked::Nothing, args, work, respond);
    }

    /// Like [`Self::serve_with`], for a change that may be reserved for an owner.
    pub(super) fn serve_change<T: Send + 'static, F: Work<T>>(
        &self,
        request: &Request,
        op: Result<Op, FsError>,
        work: impl Fn(MountRef, Caller, Op) -> F + Send + Sync + 'static,
        respond: impl FnOnce(Result<T, Errno>) + Send + 'static,
    ) {
        let checked = op.clone().map_or(Checked::Nothing, |op| Checked::Change(Box::new(op)));
        self.serve_checked(request, checked, op, work, respond);
    }

    /// Like [`Self::serve_with`], for requests that reply with a directory entry.
    pub(super) fn serve_entry<F: Work<Attr>>(
        &self,
        request: &Request,
        checked: Checked,
        entry_key: EntryKey,
        work: impl Fn(MountRef, Caller, (InodeId, Name)) -> F + Send + Sync + 'static,
        reply: ReplyEntry,
    ) {
        let (replier, key) = (self.replier(), entry_key.clone());
        self.serve_checked(request, checked, entry_key, work, move |result| {
            replier.entry(reply, &key, result)
        });
    }

    /// Looks up `.` or `..`. Path resolution never does this: the kernel asks only when it opens a file
    /// handle and has cached neither the inode nor its path. That requires CAP_DAC_READ_SEARCH, so the lookup
    /// runs as root.
    pub(super) fn lookup_dot(&self, request: &Request, inode: INodeNo, parent: bool, reply: ReplyEntry) {
        let work = move |mount: MountRef, _| async move {
            match parent {
                false => mount.lookup_inode(&Caller::ROOT, mount.inode(inode)?).await,
                true => mount.parent(mount.inode(inode)?).await,
            }
        };
        let replier = self.replier();
        self.serve(request, work, move |result| replier.dot(reply, result));
    }
}

/// Logs the reason for a failed request, of which the program sees only the errno.
fn failed(env: &RealEnv, process: Process, error: &FsError) -> Errno {
    env.log(LogLevel::Debug, format_args!("a request of {process} failed: {error}"));
    errno(error)
}

pub(super) type EntryKey = Result<(InodeId, Name), FsError>;

/// Sends replies that the kernel may cache, with TTLs bounded by the mount's leases.
#[derive(Clone)]
pub(super) struct Replier {
    mount: MountRef,
    kernel: Arc<Kernel>,
    direct_io: bool,
}

impl Adapter {
    pub(super) fn replier(&self) -> Replier {
        Replier { mount: self.mount.clone(), kernel: self.kernel.clone(), direct_io: self.direct_io }
    }
}

impl Replier {
    /// Replies with a positive or negative entry.
    pub(super) fn entry(&self, reply: ReplyEntry, entry_key: &EntryKey, result: Result<Attr, Errno>) {
        let mut guard = self.kernel.begin_reply();
        if let (Ok(entry), Err(Errno::ENOENT)) = (entry_key, &result) {
            self.mount.known().unbind(entry);
        }
        match result {
            Ok(attr) => {
                self.record_path(entry_key, &attr);
                self.mount.known().looked_up(&attr, entry_key.as_ref().ok());
                let (attr_ttl, entry_ttl) = self.ttls(&mut guard, entry_key, &attr);
                reply.entry_with_ttls(&attr_ttl, &entry_ttl, &self.attributes(&attr), GENERATION);
            }
            Err(error) if error == Errno::ENOENT => match self.entry_ttl(&mut guard, entry_key, None) {
                Some(ttl) => {
                    reply.entry_with_ttls(&ttl, &ttl, &NEGATIVE_ENTRY, GENERATION);
                }
                None => reply.error(error),
            },
            Err(error) => reply.error(error),
        }
    }

    /// Replies to a lookup of `.` or `..`. The kernel must not cache the name.
    fn dot(&self, reply: ReplyEntry, result: Result<Attr, Errno>) {
        match result {
            Ok(attr) => {
                let mut guard = self.kernel.begin_reply();
                let attr_ttl = self.attr_ttl(&mut guard, &attr).unwrap_or(NO_CACHE);
                self.mount.known().looked_up(&attr, None);
                reply.entry_with_ttls(&attr_ttl, &NO_CACHE, &self.attributes(&attr), GENERATION);
            }
            Err(error) => reply.error(error),
        }
    }

    pub(super) fn attribute(&self, reply: ReplyAttr, result: Result<Attr, Errno>) {
        match result {
            Ok(attr) => {
                let mut guard = self.kernel.begin_reply();
                let ttl = self.attr_ttl(&mut guard, &attr);
                if attr.inode == self.mount.directory() {
                    // The kernel has the root without a lookup, and never forgets it.
                    self.mount.known().looked_up(&attr, None);
                } else {
                    self.mount.known().update(&attr);
                }
                reply.attr(&ttl.unwrap_or(NO_CACHE), &self.attributes(&attr));
            }
            Err(error) => reply.error(error),
        }
    }

    /// Replies to CREATE, which opened a new or existing file, or to TMPFILE, which has no entry.
    pub(super) fn created(
        &self,
        reply: ReplyCreate,
        entry_key: Option<&EntryKey>,
        open_flags: i32,
        result: Result<(Attr, HandleId), Errno>,
    ) {
        match result {
            Ok((attr, HandleId(handle))) => {
                let mut guard = self.kernel.begin_reply();
                if !self.kernel.separate_stale(&self.mount, attr.inode, HandleId(handle)) {
                    release_unsent(self.mount.clone(), HandleId(handle));
                    return reply.error(Errno::ESTALE);
                }
                self.mount.known().looked_up(&attr, entry_key.and_then(|key| key.as_ref().ok()));
                entry_key.into_iter().for_each(|key| self.record_path(key, &attr));
                let attr_ttl = self.attr_ttl(&mut guard, &attr).unwrap_or(NO_CACHE);
                let entry_ttl = entry_key
                    .and_then(|key| self.entry_ttl(&mut guard, key, Some(attr.inode)))
                    .unwrap_or(NO_CACHE);
                let handle = FileHandle(handle);
                let attributes = self.attributes(&attr);
                let mode = open_mode(open_flags);
                self.kernel.reloads.open(attributes.ino.0, handle.0, mode, false);
                self.kernel.sizes.open(
                    attributes.ino.0,
                    handle.0,
                    mode.write,
                    (attr_ttl != NO_CACHE).then_some(attr.size),
                );
                reply.created_with_ttls(
                    &attr_ttl,
                    &entry_ttl,
                    &attributes,
                    GENERATION,
                    handle,
                    cache_flags(open_flags, self.direct_io),
                );
            }
            Err(error) => reply.error(error),
        }
    }

    /// Replies to READDIRPLUS with as many entries as fit.
    pub(super) fn entries(
        &self,
        mut reply: ReplyDirectoryPlus,
        directory: INodeNo,
        entries: &[(ListEntry, Option<Attr>)],
    ) {
        let mut guard = self.kernel.begin_reply();
        for (entry, attr) in entries {
            let (inode, name) =
                (self.mount.numbers().listed(directory, entry), OsStr::from_bytes(&entry.name));
            let Some(attr) = attr else {
                if reply.add_without_attr(inode, entry.offset, file_type(entry.kind), name) {
                    break;
                }
                continue;
            };
            let entry_key = self.mount.entry_key(directory, name);
            let ttls = self.ttls(&mut guard, &entry_key, attr);
            match &entry_key {
                Ok(entry) if attr.kind != FileKind::Directory => {
                    self.kernel.paths.record_listed(entry.clone(), attr.inode, || self.mount.open_inodes());
                }
                _ => self.record_path(&entry_key, attr),
            }
            if reply.add(entry.offset, name, &ttls.0.min(ttls.1), &self.attributes(attr), GENERATION) {
                break;
            }
            self.mount.known().looked_up(attr, entry_key.as_ref().ok());
        }
        reply.ok();
    }

    fn attributes(&self, attr: &Attr) -> FileAttr {
        if attr.kind == FileKind::Directory && attr.inode != self.mount.directory() {
            self.kernel.directory_events.notify_one();
        }
        self.kernel.sizes.offer(self.mount.numbers().number(attr.inode).0, attr.size);
        attributes(self.mount.numbers().number(attr.inode), attr)
    }

    fn record_path(&self, entry_key: &EntryKey, attr: &Attr) {
        if let Ok(entry) = entry_key {
            self.kernel.paths.record(entry, attr.inode, || self.mount.open_inodes());
        }
    }

    /// Records an entry that the kernel receives. Returns the attribute TTL and the entry TTL.
    fn ttls(&self, guard: &mut ReplyGuard<'_>, entry_key: &EntryKey, attr: &Attr) -> (Duration, Duration) {
        let attributes = self.attr_ttl(guard, attr).unwrap_or(NO_CACHE);
        let name = self.entry_ttl(guard, entry_key, Some(attr.inode)).unwrap_or(NO_CACHE);
        (attributes, name)
    }

    fn attr_ttl(&self, guard: &mut ReplyGuard<'_>, attr: &Attr) -> Option<Duration> {
        guard.attributes(attr, self.mount.attr_ttl(attr))
    }

    fn entry_ttl(
        &self,
        guard: &mut ReplyGuard<'_>,
        entry_key: &EntryKey,
        target: Option<InodeId>,
    ) -> Option<Duration> {
        let (parent, name) = entry_key.as_ref().ok()?;
        let valid_for = self.mount.entry_ttl(*parent, name, target);
        guard.name(*parent, name.as_bytes(), valid_for)
    }
}

/// Replies to an xattr request with a buffer of `size` bytes. Size 0 asks for the required length.
pub(super) fn reply_xattr(reply: ReplyXattr, size: u32, result: Result<Bytes, Errno>) {
    match result {
        Ok(bytes) if size == 0 => reply.size(bytes.len() as u32),
        Ok(bytes) if bytes.len() <= size as usize => reply.data(&bytes),
        Ok(_) => reply.error(Errno::ERANGE),
        Err(error) => reply.error(error),
    }
}

pub(super) fn reply_read(reply: ReplyData, result: Result<Bytes, Errno>) {
    match result {
        Ok(bytes) => {
            RECORDER.count(Counter::MountRead, bytes.len() as u64);
            reply.data(&bytes);
        }
        Err(error) => reply.error(error),
    }
}

pub(super) fn reply_empty(reply: ReplyEmpty, result: Result<(), Errno>) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error),
    }
}
