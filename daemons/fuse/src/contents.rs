//! Reads, writes and coherence of the kernel's page cache.
//!
//! Pages enter the cache only under a lease on the file, and stay as long as that. Beside a writer no lease lasts, so a
//! handle that is opened while another client has the file open for writing bypasses the page cache.

use super::adapter::{Adapter, MountRef, reply_read};
use super::appends::UncertainWrite;
use super::convert::open_mode;
use super::growth::raise_size;
use super::kernel::Kernel;
use super::privilege::Checked;
use super::process::Process;
use super::reloads::Thread;
use super::size_checks::SizeCheck;
use super::sizes::{StoreLock, WriteStart};
use bytes::Bytes;
use fuser::{
    Errno, FileHandle, FopenFlags, INodeNo, LockOwner, OpenFlags, ReplyData, ReplyOpen, ReplyWrite, Request,
};
use futures::FutureExt;
use futures::future::select;
use mooseng_client::cache::{INVALIDATE_TIMEOUT, RETURN_MAX};
use mooseng_client::mount::{FsError, HandleId, WriteMode};
use mooseng_core::namespace::Refusal;
use rustix::fs::OFlags;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// Max time that an open waits to give the kernel the current size. That needs a chunk server.
const SIZE_TIMEOUT: Duration = Duration::from_secs(5);

/// The target of a read or write.
#[derive(Clone, Copy)]
pub(super) struct FileIo {
    pub(super) inode: INodeNo,
    pub(super) handle: HandleId,
    pub(super) offset: u64,
    pub(super) route: IoRoute,
    pub(super) thread: Thread,
}

/// How a read or write uses the page cache.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IoRoute {
    /// The handle has O_DIRECT. The kernel drops the pages of a write itself.
    Direct,
    /// The mount has made the handle bypass the page cache. Other handles may still use it.
    Uncached,
    Cached,
    /// The kernel writes back a mapped page. A recall may wait for that, so it must not ask for a lease.
    Mapped,
}

impl IoRoute {
    /// The kernel passes a lock owner only for I/O that bypasses the page cache.
    pub(super) fn of(lock_owner: Option<LockOwner>, flags: OpenFlags) -> Self {
        let flags = OFlags::from_bits_retain(flags.0.cast_unsigned());
        match lock_owner {
            None => Self::Cached,
            Some(_) if flags.contains(OFlags::DIRECT) => Self::Direct,
            Some(_) => Self::Uncached,
        }
    }
}

impl FileIo {
    fn bytes(self, length: u32) -> Range<u64> {
        self.offset..self.offset + u64::from(length)
    }

    /// Reads pages for the page cache.
    ///
    /// Reads again if a recall or a write has overtaken the read. Each time, recalls wait twice as long for it.
    async fn read_pages(
        self,
        mount: &MountRef,
        kernel: &Kernel,
        process: Process,
        size: u32,
    ) -> Result<Bytes, FsError> {
        let Self { inode, handle, offset, .. } = self;
        let mut recall_delay = INVALIDATE_TIMEOUT;
        let mut size_check = SizeCheck::new(kernel, process, inode);
        loop {
            let reading = kernel.locked_pages.read(inode.0, self.bytes(size), Instant::now() + recall_delay);
            if !kernel.admit_pages(mount, inode, handle) {
                // No lease helps a stale number.
                mount.inode(inode)?;
                drop(reading);
                let _waiting = kernel.locked_pages.read(inode.0, self.bytes(size), Instant::now());
                kernel.drops.ended(inode).await;
                mount.wait_for_lease(handle).await?;
                continue;
            }
            let is_overwritten = kernel.reloads.begin_read(inode.0, self.thread, self.bytes(size));
            let bytes = mount.read_pages(handle, offset, size as usize).await?;
            if bytes.len() < size as usize {
                let end = offset + bytes.len() as u64;
                if !size_check.allows_end(end).await? {
                    continue;
                }
                kernel.sizes.offer(inode.0, end);
            }
            if reading.finish() && !is_overwritten.is_some_and(|flag| flag.load(SeqCst)) {
                return Ok(bytes);
            }
            recall_delay = (2 * recall_delay).min(RETURN_MAX);
        }
    }

    /// Writes bytes that the kernel has already put into its pages. Drops these unless they may stay.
    async fn write_pages(
        self,
        mount: &MountRef,
        kernel: &Kernel,
        data: &[u8],
        mode: WriteMode,
    ) -> Result<u64, FsError> {
        let Self { inode, handle, offset, .. } = self;
        let _writing = kernel.locked_pages.write(inode.0, offset + data.len() as u64);
        // Older mapped pages must be written back first.
        kernel.drops.ended(inode).await;
        mount.lease_pages(handle).await?;
        let is_leased = kernel.admit_pages(mount, inode, handle);
        let written_at = mount.write(handle, offset, data, mode).await?;
        // The kernel caches an append where it thinks that the file ends.
        if !is_leased || written_at != offset {
            kernel.drop_pages(inode);
            kernel.drops.ended(inode).await;
        }
        Ok(written_at)
    }

    /// Replies to a write, once no page has its old bytes.
    fn finish_write(self, kernel: &Kernel, written_at: u64, length: u32, reply: ReplyWrite) {
        let Self { inode, offset, .. } = self;
        let reply = move || reply.written(length);
        let is_misplaced = written_at != offset;
        match self.route {
            IoRoute::Cached => kernel.end_write(inode, self.thread, self.bytes(length), reply),
            route if is_misplaced || (route == IoRoute::Uncached && kernel.may_have_pages(inode)) => {
                let span = written_at.abs_diff(offset) + u64::from(length);
                kernel.drop_range(inode, written_at.min(offset), span, reply);
            }
            _ => reply(),
        }
    }

    /// The kernel keeps a mapped page as clean if its write-back fails. Readers must not see it.
    fn fail_write(self, kernel: &Kernel, reply: ReplyWrite, error: Errno) {
        if matches!(self.route, IoRoute::Direct | IoRoute::Uncached) {
            kernel.sizes.expect_rollback(self.inode.0, self.handle.0);
        }
        reply.error(error);
        if self.route == IoRoute::Mapped {
            kernel.drop_contents(self.inode, || {});
        }
    }
}

impl Adapter {
    /// Never sets FOPEN_NOFLUSH: only the flush shows that a process has closed a descriptor, which ends its fcntl locks.
    pub(super) fn open_file(&self, request: &Request, inode: INodeNo, flags: OpenFlags, reply: ReplyOpen) {
        let mode = open_mode(flags.0);
        if self.is_view(inode) {
            return self.open_view_file(request, inode, mode, reply);
        }
        let may_bypass = self.maps_direct_handles && !mode.execute;
        let always_bypasses = self.direct_io && !mode.execute;
        let uid = request.uid().unwrap_or_default();
        let storing = mode.write.then(|| self.kernel.sizes.begin_writer_open(inode.0));
        let work = move |mount: MountRef, caller, storing: Option<StoreLock>| async move {
            if let Some(storing) = storing {
                drop(storing.lock().await);
            }
            let inode = mount.inode(inode)?;
            mount
                .open_for(mount.tenant(uid, inode), mount.open_file(&caller, inode, mode), |file| file.handle)
                .await
        };
        let mount = self.mount.clone();
        let kernel = self.kernel.clone();
        let checked = if mode.write || mode.execute { Checked::Use(inode) } else { Checked::Read(inode) };
        self.serve_checked(request, checked, Ok(storing), work, move |result| {
            let opened =
                result.map(|file| (file, kernel.open(&mount, inode, file.handle, mode, file.keep_cache)));
            if mode.write {
                kernel.sizes.end_writer_open(inode.0);
            }
            let (file, keeps_pages) = match opened {
                Ok((file, Some(keeps_pages))) => (file, keeps_pages),
                Ok((file, None)) => {
                    release_unsent(mount, file.handle);
                    return reply.error(Errno::ESTALE);
                }
                Err(error) => return reply.error(error),
            };
            let mut reply_flags =
                cache_flags(flags.0, always_bypasses || (file.has_other_writer && may_bypass));
            reply_flags.set(FopenFlags::FOPEN_KEEP_CACHE, keeps_pages);
            if !file.has_other_writer {
                return reply.opened(FileHandle(file.handle.0), reply_flags);
            }
            // The open has made that writer commit, and sendfile(2) does not ask for the size.
            tokio::spawn(async move {
                let _ = timeout(SIZE_TIMEOUT, raise_size(&mount, &kernel, inode, file.handle)).await;
                reply.opened(FileHandle(file.handle.0), reply_flags);
            });
        });
    }

    pub(super) fn read_file(&self, request: &Request, io: FileIo, size: u32, reply: ReplyData) {
        self.kernel.reloads.end_open(io.inode.0, io.handle.0);
        let process = Process::of(request);
        let kernel = self.kernel.clone();
        let work = move |mount: MountRef, _| {
            let kernel = kernel.clone();
            async move {
                match io.route {
                    IoRoute::Cached => io.read_pages(&mount, &kernel, process, size).await,
                    _ => mount.read(io.handle, io.offset, size as usize).await,
                }
            }
        };
        let deadline_or_signal = self.deadline_or_signal(request);
        let interrupted = async move {
            if io.route != IoRoute::Cached {
                return deadline_or_signal.await;
            }
            // Read-ahead keeps the file open after its thread has exited. Other readers of the pages ask again.
            let exited = process.exited().map(|()| Errno::EINTR);
            select(pin!(deadline_or_signal), pin!(exited)).await.factor_first().0
        };
        self.serve_until(request, Checked::Nothing, interrupted, work, move |result| {
            reply_read(reply, result)
        });
    }

    pub(super) fn write_file(
        &self,
        request: &Request,
        io: FileIo,
        data: &[u8],
        mode: WriteMode,
        reply: ReplyWrite,
    ) {
        let FileIo { inode, handle, offset, route, .. } = io;
        let length = data.len() as u32;
        let piece = mode.append.then(|| self.kernel.appends.begin(inode.0, io.bytes(length)));
        let size_min = self.kernel.sizes.size_min(inode.0);
        let start = match mode.append {
            true => self.kernel.sizes.append_start(inode.0, offset),
            false => self.kernel.sizes.write(inode.0, io.bytes(length)),
        };
        let is_at_end = || self.mount.known_size(handle).is_ok_and(|size| size.bytes == offset);
        let may_have_flag =
            route != IoRoute::Mapped && if mode.append { !is_at_end() } else { start != WriteStart::Inside };
        let is_offset_right = !may_have_flag || start == WriteStart::MaybeAtEnd || is_at_end();
        let uses_pages = matches!(route, IoRoute::Cached | IoRoute::Mapped);
        let is_admitted = !uses_pages || self.kernel.admit_pages(&self.mount, inode, handle);
        // Most writes are buffered at once, without a copy for a task.
        let _runtime = self.runtime.enter();
        if is_admitted && is_offset_right && self.mount.write_at_once(handle, offset, data, mode) {
            return io.finish_write(&self.kernel, offset, length, reply);
        }
        if route == IoRoute::Cached {
            self.kernel.reloads.delay_write(inode.0);
        }
        let uncertain = UncertainWrite {
            io,
            process: Process::of(request),
            start,
            has_append_mode: mode.append,
            size_min,
        };
        let data = Bytes::copy_from_slice(data);
        let work = move |mount: MountRef, _, kernel: Arc<Kernel>| {
            let data = data.clone();
            async move {
                let mode = if may_have_flag { uncertain.mode(&mount, &kernel, mode).await? } else { mode };
                if uncertain.has_append_mode && mode.append {
                    let follows_gap = may_have_flag && uncertain.follows_gap(&mount, &kernel);
                    kernel.appends.wait_for_turn(inode.0, offset, follows_gap).await;
                }
                let written = match route {
                    IoRoute::Cached => io.write_pages(&mount, &kernel, &data, mode).await,
                    _ => mount.write(handle, offset, &data, mode).await,
                };
                if written == Err(Refusal::Exists.into()) { Err(Refusal::Stale.into()) } else { written }
            }
        };
        let kernel = self.kernel.clone();
        self.serve_with(request, Ok(kernel.clone()), work, move |result| {
            if mode.append && result.is_ok() {
                kernel.sizes.raise(inode.0, io.bytes(length).end);
            }
            drop(piece);
            match result {
                Ok(written_at) => io.finish_write(&kernel, written_at, length, reply),
                Err(error) => {
                    kernel.sizes.offer(inode.0, size_min);
                    io.fail_write(&kernel, reply, error);
                }
            }
        });
    }
}

/// Closes a handle that the kernel does not get.
pub(super) fn release_unsent(mount: MountRef, handle: HandleId) {
    tokio::spawn(async move { mount.release(handle).await });
}

/// Decides whether a handle bypasses the page cache. Appending handles do: the kernel splits a cached write
/// at page boundaries, and another mount's append could land between the pieces. O_DIRECT needs no flag.
pub(super) fn cache_flags(open_flags: i32, is_shared: bool) -> FopenFlags {
    let flags = OFlags::from_bits_retain(open_flags.cast_unsigned());
    let appends = flags.contains(OFlags::APPEND) && flags.intersects(OFlags::WRONLY | OFlags::RDWR);
    let bypasses = (appends || is_shared) && !flags.contains(OFlags::DIRECT);
    if bypasses { FopenFlags::FOPEN_DIRECT_IO } else { FopenFlags::empty() }
}
