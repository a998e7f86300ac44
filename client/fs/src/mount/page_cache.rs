//! Calls of a page cache above the mount. None of them asks for a lease, so a recall may wait for them.

use super::files::ReadGuard;
use super::{FsError, HandleId, Mount};
use crate::file::Size;
use bytes::Bytes;

impl Mount {
    /// Puts the cached pages of a file under its current lease. Returns false if there is none.
    ///
    /// The pages of earlier leases must be gone. If this lease is lost, and another client writes to the file, the
    /// write-back of a mapped page fails.
    pub fn cache_pages(&self, handle: HandleId) -> bool {
        self.files.get(handle).is_ok_and(|file| file.open.cache_pages())
    }

    /// Is the handle of replaced contents, or of the mount before a fallback? It must not see the pages of newer ones.
    pub fn is_stale(&self, handle: HandleId) -> bool {
        self.files.check_own(handle).is_err()
            || self.files.get(handle).is_ok_and(|file| file.open.is_replaced())
    }

    /// Like [`Self::read`], after [`Self::cache_pages`] has succeeded.
    pub async fn read_pages(&self, handle: HandleId, offset: u64, length: usize) -> Result<Bytes, FsError> {
        let file = self.files.get(handle)?;
        let at = self.env.clock().wall();
        self.check_locks(file.open.inode(), &file.lockers)?;
        let _reading = ReadGuard::new(self, file.open.inode());
        let bytes = file.open.read(offset, length).await?;
        self.check_locks(file.open.inode(), &file.lockers)?;
        self.record_file_read(&file, at);
        Ok(bytes)
    }

    /// One byte, or `None` beyond the end. This leaves the access time as it is.
    pub async fn byte_at(&self, handle: HandleId, offset: u64) -> Result<Option<u8>, FsError> {
        Ok(self.files.get(handle)?.open.read(offset, 1).await?.first().copied())
    }

    /// The newest version that this mount knows, and its size with the uncommitted writes.
    pub fn known_size(&self, handle: HandleId) -> Result<Size, FsError> {
        let file = self.files.get(handle)?;
        Ok(Size {
            bytes: file.open.size(),
            version: file.open.version(),
            replacements: file.open.replacements,
        })
    }
}
