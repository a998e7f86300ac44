//! Reads and writes, and what the kernel's page cache may keep of them.
//!
//! Pages stay while the mount has a lease on the file. If the leader refuses one, they are dropped right after the
//! answer. That is the last resort: the kernel ignores the size in any answer that an invalidation overlaps. So a
//! handle that is opened beside another client's writer bypasses the page cache.

use super::convert::open_mode;
use super::edge::{Edge, Shared, known};
use super::errno::errno;
use super::kernel::Kernel;
use bytes::Bytes;
use fuser::{
    FileHandle, FopenFlags, INodeNo, LockOwner, OpenFlags, ReplyData, ReplyOpen, ReplyWrite, Request,
};
use futures::FutureExt;
use mooseng_client::mount::{FsError, Handle, WriteMode};
use rustix::fs::OFlags;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// Where a read or write goes.
#[derive(Clone, Copy)]
pub(super) struct FileIo {
    pub(super) inode: INodeNo,
    pub(super) handle: Handle,
    pub(super) offset: u64,
    pub(super) route: Route,
}

/// What the page cache has to do with a read or write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    Direct,
    Cached,
    /// The kernel writes back a mapped page. A recall may wait for that, so it must not ask for a lease.
    Mapped,
}

impl Route {
    /// The kernel names a lock owner only for reads and writes that bypass the page cache.
    pub(super) fn of(lock_owner: Option<LockOwner>) -> Self {
        if lock_owner.is_some() { Self::Direct } else { Self::Cached }
    }
}

impl FileIo {
    /// Asks for a lease if the page cache needs one. Returns whether the pages must be dropped after the answer.
    async fn lease(self, mount: &Shared, kernel: &Kernel) -> Result<bool, FsError> {
        match self.route {
            Route::Direct => return Ok(false),
            Route::Cached => mount.lease_pages(self.handle).await?,
            Route::Mapped => {}
        }
        // In this order: a recall that ends the lease after the check finds the pages.
        kernel.caches_pages(self.inode);
        Ok(!mount.may_cache(known(self.inode)?))
    }
}

impl Edge {
    /// Never sets FOPEN_NOFLUSH: only the flush shows that a process has closed a descriptor, which ends its fcntl locks.
    pub(super) fn open_file(&self, request: &Request, inode: INodeNo, flags: OpenFlags, reply: ReplyOpen) {
        let (mode, may_bypass) = (open_mode(flags.0), self.maps_direct_handles);
        let work =
            move |mount: Shared, caller| async move { mount.open_file(&caller, known(inode)?, mode).await };
        self.serve(request, work, move |done| match done {
            Ok(file) => {
                let mut answer = cache_flags(flags.0, file.has_other_writer && may_bypass && !mode.execute);
                answer.set(FopenFlags::FOPEN_KEEP_CACHE, file.keeps_bytes);
                reply.opened(FileHandle(file.handle.0), answer);
            }
            Err(error) => reply.error(error),
        });
    }

    pub(super) fn read_file(&self, request: &Request, io: FileIo, size: u32, reply: ReplyData) {
        self.kernel.page_reads(io.inode).fetch_add(usize::from(io.route == Route::Cached), Relaxed);
        let work = move |mount: Shared, _, kernel: Arc<Kernel>| async move {
            let drops_pages = io.lease(&mount, &kernel).await?;
            Ok((mount.read(io.handle, io.offset, size as usize).await?, drops_pages))
        };
        let kernel = self.kernel.clone();
        self.serve_with(request, Ok(kernel.clone()), work, move |done| match done {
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
        let reads = self.kernel.page_reads(io.inode).load(Relaxed);
        // Most writes are buffered at once, without a copy for a task. Repeating a part of one below is harmless.
        if !mode.append && !mode.sync && self.mount.is_delegated(io.handle) {
            let _inside = self.runtime.enter();
            match self.mount.write(io.handle, io.offset, data, mode).now_or_never() {
                Some(Ok(_)) => return reply.written(length),
                Some(Err(error)) => return reply.error(errno(&error)),
                None => {}
            }
        }
        let work = move |mount: Shared, _, (kernel, data): (Arc<Kernel>, Bytes)| async move {
            let drops_pages = io.lease(&mount, &kernel).await?;
            // The kernel caches an append where it thinks that the file ends.
            let is_misplaced = mount.write(io.handle, io.offset, &data, mode).await? != io.offset;
            Ok(drops_pages || is_misplaced)
        };
        let kernel = self.kernel.clone();
        let answer = move |done| match done {
            Ok(drops_pages) => {
                // A recall may have dropped the written pages meanwhile, and a read may have loaded the old ones.
                let is_reloaded = kernel.page_reads(io.inode).load(Relaxed) != reads;
                reply.written(length);
                if drops_pages {
                    kernel.drop_contents(io.inode, || {});
                } else if is_reloaded && io.route == Route::Cached {
                    kernel.drop_range(io.inode, io.offset, length.into(), || {});
                }
            }
            Err(error) => reply.error(error),
        };
        self.serve_with(request, Ok((self.kernel.clone(), Bytes::copy_from_slice(data))), work, answer);
    }

    /// Writes through a handle that bypasses the page cache. Other handles may have cached these pages meanwhile, so
    /// they are dropped before the answer.
    pub(super) fn write_uncached(
        &self,
        request: &Request,
        io: FileIo,
        data: &[u8],
        mode: WriteMode,
        reply: ReplyWrite,
    ) {
        let (FileIo { inode, handle, offset, .. }, length) = (io, data.len() as u32);
        let work = move |mount: Shared, _, data: Bytes| async move {
            mount.write(handle, offset, &data, mode).await
        };
        let kernel = self.kernel.clone();
        self.serve_with(request, Ok(Bytes::copy_from_slice(data)), work, move |done| match done {
            Ok(place) if place == offset && !kernel.may_have_pages(inode) => reply.written(length),
            Ok(place) => {
                let span = place.abs_diff(offset) + u64::from(length);
                kernel.drop_range(inode, place.min(offset), span, move || reply.written(length));
            }
            Err(error) => reply.error(error),
        });
    }
}

/// Does a handle bypass the page cache? One that appends does: the kernel splits a cached write at page borders, and
/// another mount's append could come between the pieces. O_DIRECT bypasses the cache by itself.
pub(super) fn cache_flags(open_flags: i32, is_shared: bool) -> FopenFlags {
    let flags = OFlags::from_bits_retain(open_flags.cast_unsigned());
    let appends = flags.contains(OFlags::APPEND) && flags.intersects(OFlags::WRONLY | OFlags::RDWR);
    let bypasses = (appends || is_shared) && !flags.contains(OFlags::DIRECT);
    if bypasses { FopenFlags::FOPEN_DIRECT_IO } else { FopenFlags::empty() }
}
