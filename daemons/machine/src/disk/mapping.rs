//! Maps a range of a file into memory, so that TLS and hashes read it straight from the page cache.
//!
//! A mapped page that the kernel cannot read raises SIGBUS, which would end the process. So the range is loaded first,
//! which reports a bad sector as an error, and then locked, so that the kernel never has to load it again.

#![expect(unsafe_code, reason = "a mapping is sound only while its file stays as it is")]

use super::file::FileInner;
use bytes::Bytes;
use memmap2::{Mmap, MmapOptions};
use rustix::fs::{Advice, fadvise, sendfile};
use std::fs::File;
use std::io;
use std::num::NonZero;
use std::sync::{Arc, LazyLock};

/// A copy of fewer bytes is cheaper.
pub(super) const MAPPED_BYTES_MIN: usize = 256 << 10;

static NULL: LazyLock<Option<File>> = LazyLock::new(|| File::options().write(true).open("/dev/null").ok());

/// The fields are dropped in this order. So the disk's threads close the file, which may block.
struct Mapping {
    pages: Mmap,
    _file: Arc<FileInner>,
}

impl AsRef<[u8]> for Mapping {
    fn as_ref(&self) -> &[u8] {
        &self.pages
    }
}

/// Blocks. `None` if a copy must do: the file is too short, or the process may lock no more memory.
pub(super) fn map(handle: &Arc<FileInner>, offset: u64, len: usize) -> io::Result<Option<Bytes>> {
    if !load(&handle.file, offset, len)? {
        return Ok(None);
    }
    // SAFETY: The range is in the file, and the caller neither changes nor truncates it while the result lives. The lock
    // keeps every page in memory, and no page is read unless it has succeeded.
    let pages = unsafe { MmapOptions::new().offset(offset).len(len).map(&*handle.file) };
    let locked = pages.ok().filter(|pages| pages.lock().is_ok());
    Ok(locked.map(|pages| Bytes::from_owner(Mapping { pages, _file: handle.clone() })))
}

/// Brings a range into the page cache without a copy, and returns whether it has all of it. `mlock` would do that, too,
/// but a failing disk would then hold up every `mmap` of the process.
fn load(file: &File, mut offset: u64, len: usize) -> io::Result<bool> {
    let (Some(null), Some(end)) = (&*NULL, offset.checked_add(len as u64)) else { return Ok(false) };
    let _ = fadvise(file, offset, NonZero::new(len as u64), Advice::WillNeed);
    while offset < end {
        let left = (end - offset) as usize;
        match sendfile(null, file, Some(&mut offset), left) {
            Ok(0) | Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOSYS) => return Ok(false),
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests;
