//! Open files, and extents that can be sent to a socket without copying.

use super::host::unless_released;
use super::mapping::{MAPPED_BYTES_MIN, map};
use super::{Root, disk_error, fdatasync};
use crate::RECORDER;
use crate::pool::{DroppedOn, ThreadPool};
use bytes::Bytes;
use mooseng_core::env::{DiskError, Extent, File, async_trait};
use mooseng_core::telemetry::{Counter, Family};
use rustix::buffer::spare_capacity;
use rustix::fd::AsFd;
use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};
use rustix::io::ReadWriteFlags;
use std::fmt;
use std::io::{self, IoSliceMut};
use std::num::NonZero;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Instant;

/// Reads up to this size first try the page cache without blocking, which saves a thread switch.
pub(crate) const CACHED_READ_BYTES_MAX: usize = 64 << 10;
/// Larger reads check the file's length before allocating.
const UNCHECKED_READ_BYTES_MAX: usize = 2 << 20;
/// Linux caches a large write in one large folio. Each later write or sync of a block then visits all blocks of it.
const FILLER_BYTES_MAX: usize = 32 << 10;
/// The largest common size of a page.
const UNCACHED_BYTES_MIN: u64 = 64 << 10;

/// State shared by all handles and extents of an open file. Dropping the last one closes the file.
pub(super) struct FileInner {
    /// On a hung disk, closing a deleted file blocks.
    pub(super) file: DroppedOn<std::fs::File>,
    pub(super) inode: u64,
    pub(super) path: String,
    pub(super) root: Arc<Root>,
    pub(super) pool: ThreadPool,
}

impl FileInner {
    fn length(&self) -> Result<u64, DiskError> {
        Ok(self.file.metadata().map_err(|error| self.disk_error(&error))?.len())
    }

    fn disk_error(&self, error: &io::Error) -> DiskError {
        disk_error(&self.path, error)
    }

    fn read_at(&self, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        let len = if len <= UNCHECKED_READ_BYTES_MAX {
            len
        } else {
            let available = self.length()?.saturating_sub(offset);
            len.min(usize::try_from(available).unwrap_or(len))
        };
        // The kernel refuses such an offset, but no file reaches it, so there is nothing to read.
        if len == 0 || i64::try_from(offset.saturating_add(len as u64)).is_err() {
            return Ok(Bytes::new());
        }
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            let from = offset + bytes.len() as u64;
            match timed("read", || rustix::io::pread(&*self.file, spare_capacity(&mut bytes), from)) {
                Ok(0) => break,
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(self.disk_error(&error.into())),
            }
        }
        bytes.truncate(len);
        Ok(Bytes::from(bytes))
    }

    /// Reads the range if it is short, and all of it is in the page cache. Never blocks.
    fn read_cached(&self, offset: u64, len: usize) -> Option<Bytes> {
        // The kernel treats offset -1 as the current file position.
        if len == 0
            || len > CACHED_READ_BYTES_MAX
            || i64::try_from(offset.saturating_add(len as u64)).is_err()
        {
            return None;
        }
        let mut bytes = vec![0; len];
        let read = rustix::io::preadv2(
            &*self.file,
            &mut [IoSliceMut::new(&mut bytes)],
            offset,
            ReadWriteFlags::NOWAIT,
        );
        (read == Ok(len)).then(|| Bytes::from(bytes))
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        RECORDER.count(Counter::DiskWritten, bytes.len() as u64);
        timed("write", || self.file.write_all_at(bytes, offset)).map_err(|error| self.disk_error(&error))
    }

    fn fallocate(&self, flags: FallocateFlags, offset: u64, len: u64) -> rustix::io::Result<()> {
        // The kernel refuses an empty range.
        if len == 0 {
            return Ok(());
        }
        rustix::io::retry_on_intr(|| fallocate(&*self.file, flags, offset, len))
    }

    fn allocate(&self, len: u64) -> Result<(), DiskError> {
        let end = self.length()?;
        match self.fallocate(FallocateFlags::empty(), end, len.saturating_sub(end)) {
            Err(rustix::io::Errno::OPNOTSUPP) => {
                let zeros = vec![0; FILLER_BYTES_MAX];
                for offset in (end..len).step_by(zeros.len()) {
                    self.write_at(offset, &zeros[..zeros.len().min((len - offset) as usize)])?;
                }
                Ok(())
            }
            result => result.map_err(|error| self.disk_error(&error.into())),
        }
    }

    fn punch(&self, offset: u64, len: u64) -> Result<(), DiskError> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        self.fallocate(flags, offset, len).map_err(|error| self.disk_error(&error.into()))
    }

    fn sync(&self) -> Result<(), DiskError> {
        let synced = self.root.failures.guard(self.inode, || timed("sync", || fdatasync(&*self.file)));
        synced.map_err(|what| DiskError::Io { path: self.path.clone(), what })
    }
}

fn timed<T>(operation: &'static str, call: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let result = call();
    RECORDER.record(Family::Disk, operation, start.elapsed());
    result
}

#[derive(Clone)]
pub struct RealFile(pub(super) Arc<FileInner>);

impl RealFile {
    async fn read(&self, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        match self.0.read_cached(offset, len) {
            Some(bytes) => Ok(bytes),
            None => self.run(move |handle| handle.read_at(offset, len)).await,
        }
    }

    async fn map_or_read(&self, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        if len < MAPPED_BYTES_MIN {
            return self.read(offset, len).await;
        }
        self.run(move |handle| {
            let mapped =
                timed("read", || map(handle, offset, len)).map_err(|error| handle.disk_error(&error))?;
            mapped.map_or_else(|| handle.read_at(offset, len), Ok)
        })
        .await
    }

    /// Loads a range into the page cache, unless its end is there. Otherwise `sendfile` would wait for the disk in the
    /// middle of a frame: that holds up the connection, and looks like a slow network. The send reports any error.
    async fn prefetch(&self, offset: u64, len: u64) {
        // The probe starts to read what it misses. So it covers all of a short range, which then takes one read of the disk.
        let probed = if len <= CACHED_READ_BYTES_MAX as u64 { len } else { 1 };
        let start = offset + len - probed;
        let mut bytes = vec![0; probed as usize];
        let cached = rustix::io::preadv2(
            &*self.0.file,
            &mut [IoSliceMut::new(&mut bytes)],
            start,
            ReadWriteFlags::NOWAIT,
        );
        if cached == Err(rustix::io::Errno::AGAIN) || cached.is_ok_and(|read| read < bytes.len()) {
            let load = move |handle: &Arc<FileInner>| {
                let _ = fadvise(&*handle.file, offset, NonZero::new(len), Advice::WillNeed);
                handle.read_at(start, probed as usize)
            };
            let _ = self.run(load).await;
        }
    }

    async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Arc<FileInner>) -> Result<T, DiskError> + Send + 'static,
    ) -> Result<T, DiskError> {
        let handle = self.0.clone();
        unless_released(
            self.0.pool.run(move || handle.root.gate.pass(&handle.root.directory, || job(&handle))).await,
        )
        .await
    }
}

#[async_trait]
impl File for RealFile {
    async fn read_at(&self, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        self.read(offset, len).await.inspect(|bytes| RECORDER.count(Counter::DiskRead, bytes.len() as u64))
    }

    async fn read_immutable(&self, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        self.map_or_read(offset, len)
            .await
            .inspect(|bytes| RECORDER.count(Counter::DiskRead, bytes.len() as u64))
    }

    async fn write_at(&self, offset: u64, bytes: Bytes) -> Result<(), DiskError> {
        self.run(move |handle| handle.write_at(offset, &bytes)).await
    }

    async fn write_filler(&self, offset: u64, bytes: Bytes) -> Result<(), DiskError> {
        self.run(move |handle| {
            let mut pieces = bytes.chunks(FILLER_BYTES_MAX).zip((0..).step_by(FILLER_BYTES_MAX));
            pieces.try_for_each(|(piece, start)| handle.write_at(offset + start, piece))
        })
        .await
    }

    async fn write_durably(&self, offset: u64, bytes: Bytes) -> Result<(), DiskError> {
        self.run(move |handle| {
            handle.write_at(offset, &bytes)?;
            handle.sync()
        })
        .await
    }

    async fn sync(&self) -> Result<(), DiskError> {
        self.run(|handle| handle.sync()).await
    }

    async fn uncache(&self, offset: u64, len: u64) {
        // The kernel keeps a page that the range covers only in part.
        let start = offset - offset % UNCACHED_BYTES_MIN;
        let len = NonZero::new(len)
            .and_then(|_| NonZero::new((offset + len).next_multiple_of(UNCACHED_BYTES_MIN) - start));
        let _ = self.run(move |handle| Ok(fadvise(&*handle.file, start, len, Advice::DontNeed))).await;
    }

    /// Does not block: an open file's length is in memory.
    async fn length(&self) -> Result<u64, DiskError> {
        self.0.length()
    }

    async fn set_len(&self, len: u64) -> Result<(), DiskError> {
        self.run(move |handle| handle.file.set_len(len).map_err(|error| handle.disk_error(&error))).await
    }

    async fn allocate(&self, len: u64) -> Result<(), DiskError> {
        self.run(move |handle| handle.allocate(len)).await
    }

    async fn punch(&self, offset: u64, len: u64) -> Result<(), DiskError> {
        self.run(move |handle| handle.punch(offset, len)).await
    }

    async fn extent(&self, offset: u64, len: u64) -> Result<Arc<dyn Extent>, DiskError> {
        let length = self.length().await?;
        match offset.checked_add(len) {
            Some(end) if end <= length => {
                self.prefetch(offset, len).await;
                RECORDER.count(Counter::DiskRead, len);
                Ok(Arc::new(RealExtent { handle: self.0.clone(), offset, len }))
            }
            _ => Err(DiskError::Io {
                path: self.0.path.clone(),
                what: format!("{len} bytes at offset {offset} exceed the file length {length}"),
            }),
        }
    }
}

/// A range of a file. It keeps the file open and its space allocated.
#[derive(Clone)]
pub struct RealExtent {
    handle: Arc<FileInner>,
    offset: u64,
    len: u64,
}

impl RealExtent {
    /// Reads up to `len` bytes at `offset` within the extent, for streams without `sendfile`.
    pub async fn read(&self, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        let len = len.min(usize::try_from(self.len.saturating_sub(offset)).unwrap_or(len));
        RealFile(self.handle.clone()).map_or_read(self.offset.saturating_add(offset), len).await
    }

    /// Reads the whole extent if it is short and in the page cache.
    pub(crate) fn read_cached(&self) -> Option<Bytes> {
        self.handle.read_cached(self.offset, usize::try_from(self.len).ok()?)
    }

    /// Sends the extent, after its first `sent` bytes, to a non-blocking socket. Returns the bytes written.
    /// Runs off the reactor, because `sendfile` blocks on uncached pages.
    pub(crate) async fn send_to(
        &self,
        socket: impl AsFd + Send + 'static,
        sent: u64,
    ) -> rustix::io::Result<usize> {
        assert!(sent <= self.len, "sent past the end of the extent");
        let (handle, mut offset, left) = (self.handle.clone(), self.offset + sent, self.len - sent);
        let count = usize::try_from(left).unwrap_or(usize::MAX);
        let send = move || rustix::fs::sendfile(socket, &*handle.file, Some(&mut offset), count);
        self.handle.pool.run(send).await
    }
}

impl Extent for RealExtent {
    fn len(&self) -> u64 {
        self.len
    }

    fn slice(&self, offset: u64, len: u64) -> Arc<dyn Extent> {
        Arc::new(Self { offset: self.offset + offset, len, ..self.clone() })
    }
}

impl fmt::Debug for RealExtent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}[{}, +{}]", self.handle.path, self.offset, self.len)
    }
}
