//! Open files. They have no position, so many tasks can share one.

use crate::file_system::UMASK;
use crate::walk::{Entry, Place, retrying};
use crate::{FileSystem, io_error};
use mooseng_client::mount::{AccessMode, FsError, HandleId, NewFile, WriteMode};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Attr, AttrChange, FileKind, Refusal};
use rustix::io::Errno;
use std::io;
use std::path::Path;
use tokio::runtime::Handle;

/// Longer reads and writes go in pieces, as those of the kernel do.
const PIECE_BYTES: usize = 1 << 20;

/// As in `std::fs::OpenOptions`.
#[derive(Clone, Copy, Debug, Default)]
pub struct OpenOptions {
    pub read: bool,
    pub write: bool,
    /// Implies `write`.
    pub append: bool,
    pub truncate: bool,
    pub create: bool,
    /// Fails if the name exists, even as a symbolic link.
    pub create_new: bool,
    /// The permissions of a new file, before the umask of 022. By default 666.
    pub mode: Option<u16>,
}

/// Writes are buffered until [`File::sync_all`] or [`File::close`]. A file that is dropped is closed in the background,
/// and only [`FileSystem::close`] reports its errors.
pub struct File {
    files: FileSystem,
    inode: InodeId,
    handle: HandleId,
    pub(crate) mode: AccessMode,
    pub(crate) runtime: Handle,
    is_released: bool,
}

impl FileSystem {
    /// Opens a file for reading.
    pub async fn open(&self, path: impl AsRef<Path>) -> io::Result<File> {
        self.open_with(path, OpenOptions { read: true, ..OpenOptions::default() }).await
    }

    /// Opens a file for writing. It creates or truncates it.
    pub async fn create(&self, path: impl AsRef<Path>) -> io::Result<File> {
        let options = OpenOptions { write: true, create: true, truncate: true, ..OpenOptions::default() };
        self.open_with(path, options).await
    }

    /// Opens only regular files.
    pub async fn open_with(&self, path: impl AsRef<Path>, options: OpenOptions) -> io::Result<File> {
        let path = path.as_ref();
        let OpenOptions { read, write, append, truncate, create, create_new, .. } = options;
        let mode = AccessMode { read, write: write || append, append, ..AccessMode::default() };
        if !mode.write && (!read || truncate || create || create_new) {
            return Err(Errno::INVAL.into());
        }
        retrying(|| async {
            match self.walk(path, !create_new).await? {
                Place::Existing(_) if create_new => Err(Errno::EXIST.into()),
                Place::Existing(found) => self.open_existing(found, mode, truncate).await,
                Place::Free(entry) if create || create_new => self.open_new(entry, mode, options).await,
                Place::Free(_) => Err(Errno::NOENT.into()),
            }
        })
        .await
    }

    async fn open_existing(&self, found: Attr, mode: AccessMode, truncates: bool) -> io::Result<File> {
        match found.kind {
            FileKind::Regular => {}
            FileKind::Directory => return Err(Errno::ISDIR.into()),
            _ => return Err(Errno::OPNOTSUPP.into()),
        }
        let opened = self.mount.open_file(&self.caller, found.inode, mode).await.map_err(io_error)?;
        let file = self.file(found.inode, opened.handle, mode);
        if truncates {
            file.set_len(0).await?;
        }
        Ok(file)
    }

    async fn open_new(&self, entry: Entry, mode: AccessMode, options: OpenOptions) -> io::Result<File> {
        let asked = options.mode.unwrap_or(0o666);
        let new = NewFile {
            permissions: asked & !UMASK,
            umasked: asked & UMASK,
            exclusive: true,
            ..NewFile::plain(entry.parent, entry.name)
        };
        match self.mount.create(&self.caller, new, mode).await {
            Ok((attr, handle)) => Ok(self.file(attr.inode, handle, mode)),
            // Another client was first. It may have made a symbolic link, so the walk begins again.
            Err(FsError::Refused(Refusal::Exists)) if !options.create_new => Err(Errno::STALE.into()),
            Err(error) => Err(io_error(error)),
        }
    }

    fn file(&self, inode: InodeId, handle: HandleId, mode: AccessMode) -> File {
        File { files: self.clone(), inode, handle, mode, runtime: Handle::current(), is_released: false }
    }

    /// Reads a whole file into memory.
    pub async fn read(&self, path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
        let file = self.open(path).await?;
        let mut contents = Vec::new();
        loop {
            let piece =
                self.mount.read(file.handle, contents.len() as u64, PIECE_BYTES).await.map_err(io_error)?;
            contents.try_reserve(piece.len())?;
            contents.extend_from_slice(&piece);
            if piece.len() < PIECE_BYTES {
                return file.close().await.map(|()| contents);
            }
        }
    }

    /// Replaces the contents of a file durably, but not atomically.
    pub async fn write(&self, path: impl AsRef<Path>, contents: impl AsRef<[u8]>) -> io::Result<()> {
        let file = self.create(path).await?;
        file.write_at(contents.as_ref(), 0).await?;
        file.close().await
    }
}

impl File {
    /// Fills the buffer, unless the file ends first. Returns the number of bytes.
    pub async fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if !self.mode.read {
            return Err(Errno::BADF.into());
        }
        check_range(offset, buffer.len())?;
        let mut filled = 0;
        for piece in buffer.chunks_mut(PIECE_BYTES) {
            let read = self.files.mount.read(self.handle, offset + filled as u64, piece.len()).await;
            let bytes = read.map_err(io_error)?;
            piece[..bytes.len()].copy_from_slice(&bytes);
            filled += bytes.len();
            if bytes.len() < piece.len() {
                break;
            }
        }
        Ok(filled)
    }

    /// Writes all bytes.
    pub async fn write_at(&self, bytes: &[u8], mut offset: u64) -> io::Result<()> {
        check_range(offset, bytes.len())?;
        for piece in bytes.chunks(PIECE_BYTES) {
            self.write_piece(piece, offset, false).await?;
            offset += piece.len() as u64;
        }
        Ok(())
    }

    /// Writes all bytes at the end. Appends of other clients may come between two pieces of 1 MiB.
    pub async fn append(&self, bytes: &[u8]) -> io::Result<()> {
        for piece in bytes.chunks(PIECE_BYTES) {
            self.write_piece(piece, 0, true).await?;
        }
        Ok(())
    }

    async fn write_piece(&self, piece: &[u8], offset: u64, append: bool) -> io::Result<()> {
        let mode =
            WriteMode { append, drops_privileges: !self.files.caller.is_root(), ..WriteMode::default() };
        self.files.mount.write(self.handle, offset, piece, mode).await.map(drop).map_err(io_error)
    }

    pub async fn set_len(&self, size: u64) -> io::Result<()> {
        if !self.mode.write {
            return Err(Errno::INVAL.into());
        }
        let FileSystem { mount, caller, .. } = &self.files;
        let change = AttrChange { size: Some(size), ..AttrChange::default() };
        mount.setattr(caller, self.inode, Some(self.handle), change).await.map(drop).map_err(io_error)
    }

    pub async fn metadata(&self) -> io::Result<Attr> {
        self.files.mount.getattr(&self.files.caller, self.inode).await.map_err(io_error)
    }

    /// Returns when all earlier writes are durable.
    pub async fn sync_all(&self) -> io::Result<()> {
        self.files.mount.fsync(self.handle).await.map_err(io_error)
    }

    /// Returns when all writes are durable.
    pub async fn close(mut self) -> io::Result<()> {
        if self.mode.write {
            self.sync_all().await?;
        }
        self.is_released = true;
        self.files.mount.release(self.handle).await.map_err(io_error)
    }

    /// For the methods of [`FileSystem::mount`].
    pub fn handle(&self) -> HandleId {
        self.handle
    }
}

impl Drop for File {
    fn drop(&mut self) {
        if !self.is_released {
            let mount = self.files.mount.clone();
            let handle = self.handle;
            self.runtime.spawn(async move { mount.release(handle).await });
        }
    }
}

/// As in Linux, offsets have 63 bits.
fn check_range(offset: u64, length: usize) -> io::Result<()> {
    match offset.checked_add(length as u64).map(i64::try_from) {
        Some(Ok(_)) => Ok(()),
        _ => Err(Errno::INVAL.into()),
    }
}
