//! Reads, writes and coherence of the kernel's page cache.
//!
//! Pages stay cached while the mount has a lease on the file. If the leader refuses the lease, they are
//! dropped right after the reply. That is a last resort: the kernel ignores the size in any reply that
//! overlaps an invalidation. So a handle opened while another client has the file open for writing bypasses
//! the page cache.

use super::adapter::{Adapter, MountRef};
use super::convert::open_mode;
use super::errno::errno;
use super::kernel::Kernel;
use super::locked_pages::pages_of;
use super::reloads::Thread;
use bytes::Bytes;
use fuser::{
    Errno, FileHandle, FopenFlags, INodeNo, LockOwner, OpenFlags, ReplyData, ReplyOpen, ReplyWrite, Request,
};
use futures::FutureExt;
use mooseng_client::mount::{FsError, HandleId, WriteMode};
use mooseng_core::id::InodeId;
use rustix::fs::OFlags;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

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
    Direct,
    Cached,
    /// The kernel writes back a mapped page. A recall may wait for that, so it must not ask for a lease.
    Mapped,
}

impl IoRoute {
    /// The kernel passes a lock owner only for I/O that bypasses the page cache.
    pub(super) fn of(lock_owner: Option<LockOwner>) -> Self {
        if lock_owner.is_some() { Self::Direct } else { Self::Cached }
    }
}

impl FileIo {
    fn bytes(self, length: u32) -> Range<u64> {
        self.offset..self.offset + u64::from(length)
    }

    /// Reads again if a write has overtaken the read. No further one can: the kernel keeps the pages locked.
    async fn read(self, mount: &MountRef, kernel: &Kernel, size: u32) -> Result<Bytes, FsError> {
        kernel.reloads.end_open(self.inode.0, self.handle.0);
        let is_cached = self.route == IoRoute::Cached;
        let mut is_overtaken = is_cached
            .then(|| kernel.reloads.begin_read(self.inode.0, self.thread, self.bytes(size)))
            .flatten();
        loop {
            let bytes = mount.read(self.handle, self.offset, size as usize).await?;
            if !is_overtaken.take().is_some_and(|flag| flag.load(SeqCst)) {
                return Ok(bytes);
            }
        }
    }

    fn finish_write(self, kernel: &Kernel, length: u32, reply: impl FnOnce() + Send + 'static) {
        if self.route == IoRoute::Cached {
            kernel.end_write(self.inode, self.thread, self.bytes(length), reply)
        } else {
            reply()
        }
    }

    /// The kernel keeps a mapped page as clean if its write-back fails. Readers must not see it.
    fn fail_write(self, kernel: &Kernel, reply: ReplyWrite, error: Errno) {
        reply.error(error);
        if self.route == IoRoute::Mapped {
            kernel.drop_contents(self.inode, || {});
        }
    }

    /// Requests a lease if the page cache needs one. Returns whether to drop the pages after the reply.
    /// Meanwhile, a recall need not wait for the pages of the bytes that `locked` returns.
    async fn lease(
        self,
        mount: &MountRef,
        kernel: &Kernel,
        locked: impl FnOnce(InodeId) -> Option<Range<u64>>,
    ) -> Result<bool, FsError> {
        match self.route {
            IoRoute::Direct => return Ok(false),
            IoRoute::Cached => {
                let locked =
                    Some(mount.inode(self.inode)?).filter(|inode| !mount.may_cache(*inode)).and_then(locked);
                let _waiting = locked.map(|bytes| kernel.locked_pages.add(pages_of(self.inode.0, bytes)));
                mount.lease_pages(self.handle).await?;
            }
            IoRoute::Mapped => {}
        }
        // Record first, then check: a recall that ends the lease after the check must find the pages.
        kernel.caches_pages(self.inode);
        Ok(!mount.may_cache(mount.inode(self.inode)?))
    }
}

impl Adapter {
    /// Never sets FOPEN_NOFLUSH: only the flush shows that a process has closed a descriptor, which ends its fcntl locks.
    pub(super) fn open_file(&self, request: &Request, inode: INodeNo, flags: OpenFlags, reply: ReplyOpen) {
        let (mode, may_bypass) = (open_mode(flags.0), self.maps_direct_handles);
        let work = move |mount: MountRef, caller| async move {
            mount.open_file(&caller, mount.inode(inode)?, mode).await
        };
        let reloads = self.kernel.reloads.clone();
        self.serve(request, work, move |result| match result {
            Ok(file) => {
                reloads.open(inode.0, file.handle.0, mode, file.keep_cache);
                let mut reply_flags =
                    cache_flags(flags.0, file.has_other_writer && may_bypass && !mode.execute);
                reply_flags.set(FopenFlags::FOPEN_KEEP_CACHE, file.keep_cache);
                reply.opened(FileHandle(file.handle.0), reply_flags);
            }
            Err(error) => reply.error(error),
        });
    }

    pub(super) fn read_file(&self, request: &Request, io: FileIo, size: u32, reply: ReplyData) {
        let work = move |mount: MountRef, _, kernel: Arc<Kernel>| async move {
            let drops_pages = io.lease(&mount, &kernel, |_| Some(io.bytes(size))).await?;
            Ok((io.read(&mount, &kernel, size).await?, drops_pages))
        };
        let kernel = self.kernel.clone();
        self.serve_with(request, Ok(kernel.clone()), work, move |result| match result {
            Ok((bytes, drops_pages)) => {
                reply.data(&bytes);
                if drops_pages {
                    kernel.drop_contents(io.inode, || {});
                }
            }
            Err(error) => reply.error(error),
        });
    }

    /// A write for which the kernel updates or drops its own pages: a cached one, or one with O_DIRECT.
    pub(super) fn write_file(
        &self,
        request: &Request,
        io: FileIo,
        data: &[u8],
        mode: WriteMode,
        reply: ReplyWrite,
    ) {
        let length = data.len() as u32;
        self.kernel.caches_pages(io.inode);
        // Most writes are buffered at once, without a copy for a task. Repeating a part of one below is harmless.
        if !mode.append && !mode.sync && self.mount.is_delegated(io.handle) {
            let _runtime = self.runtime.enter();
            match self.mount.write(io.handle, io.offset, data, mode).now_or_never() {
                Some(Ok(_)) => return io.finish_write(&self.kernel, length, move || reply.written(length)),
                Some(Err(error)) => return io.fail_write(&self.kernel, reply, errno(&error)),
                None => {}
            }
        }
        if io.route == IoRoute::Cached {
            self.kernel.reloads.delay_write(io.inode.0);
        }
        let work = move |mount: MountRef, _, (kernel, data): (Arc<Kernel>, Bytes)| async move {
            // Only the last page can be locked. It may be valid instead, which matters to readers and mappings.
            let end = io.bytes(length).end;
            let last = |inode| (!mount.has_reader(inode)).then(|| end.saturating_sub(1)..end);
            let drops_pages = io.lease(&mount, &kernel, last).await?;
            // The kernel caches an append where it thinks that the file ends.
            let is_misplaced = mount.write(io.handle, io.offset, &data, mode).await? != io.offset;
            Ok(drops_pages || is_misplaced)
        };
        let kernel = self.kernel.clone();
        let respond = move |result| match result {
            Ok(drops_pages) => io.finish_write(&kernel.clone(), length, move || {
                reply.written(length);
                if drops_pages {
                    kernel.drop_contents(io.inode, || {});
                }
            }),
            Err(error) => io.fail_write(&kernel, reply, error),
        };
        self.serve_with(request, Ok((self.kernel.clone(), Bytes::copy_from_slice(data))), work, respond);
    }

    /// Writes through a handle that bypasses the page cache. Other handles may have cached these pages
    /// meanwhile, so they are dropped before the reply.
    pub(super) fn write_uncached(
        &self,
        request: &Request,
        io: FileIo,
        data: &[u8],
        mode: WriteMode,
        reply: ReplyWrite,
    ) {
        let (FileIo { inode, handle, offset, .. }, length) = (io, data.len() as u32);
        let work = move |mount: MountRef, _, data: Bytes| async move {
            mount.write(handle, offset, &data, mode).await
        };
        let kernel = self.kernel.clone();
        self.serve_with(request, Ok(Bytes::copy_from_slice(data)), work, move |result| match result {
            Ok(written_at) if written_at == offset && !kernel.may_have_pages(inode) => reply.written(length),
            Ok(written_at) => {
                let span = written_at.abs_diff(offset) + u64::from(length);
                kernel.drop_range(inode, written_at.min(offset), span, move || reply.written(length));
            }
            Err(error) => reply.error(error),
        });
    }
}

/// Decides whether a handle bypasses the page cache. Appending handles do: the kernel splits a cached write
/// at page boundaries, and another mount's append could land between the pieces. O_DIRECT needs no flag.
pub(super) fn cache_flags(open_flags: i32, is_shared: bool) -> FopenFlags {
    let flags = OFlags::from_bits_retain(open_flags.cast_unsigned());
    let appends = flags.contains(OFlags::APPEND) && flags.intersects(OFlags::WRONLY | OFlags::RDWR);
    let bypasses = (appends || is_shared) && !flags.contains(OFlags::DIRECT);
    if bypasses { FopenFlags::FOPEN_DIRECT_IO } else { FopenFlags::empty() }
}
