//! Copies and compares what entries contain. It reads no hole that a file system shows.

use super::attributes::Attributes;
use super::tree::find;
use rustix::fs::{CWD, FileType, Mode, OFlags, SeekFrom, mknodat, open, seek};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

const BUFFER_BYTES: u64 = 1 << 20;
/// A block of zeros becomes a hole.
const BLOCK_BYTES: usize = 4_096;
/// Leaves space for the rest of a temporary name.
const NAME_BYTES_MAX: usize = 200;

/// Does not hang if the name has become a FIFO.
fn open_to_read(path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let opened = open(path, flags | OFlags::NOATIME, Mode::empty());
    Ok(opened.or_else(|_| open(path, flags, Mode::empty()))?.into())
}

/// The first offset from `at` on that may have data.
fn next_data(file: &File, at: u64) -> io::Result<Option<u64>> {
    match seek(file, SeekFrom::Data(at)) {
        Ok(start) => Ok(Some(start)),
        Err(Errno::NXIO) => Ok(None),
        Err(Errno::INVAL | Errno::OPNOTSUPP) => Ok(Some(at)),
        Err(error) => Err(error.into()),
    }
}

/// Returns fewer bytes if the file has shrunk.
fn read_piece(file: &File, start: u64, size: u64) -> io::Result<Vec<u8>> {
    let mut piece = vec![0; BUFFER_BYTES.min(size - start) as usize];
    let mut filled = 0;
    while filled < piece.len() {
        match file.read_at(&mut piece[filled..], start + filled as u64)? {
            0 => piece.truncate(filled),
            count => filled += count,
        }
    }
    Ok(piece)
}

/// Whether two entries have the same kind and contents. The entries of a directory do not count.
pub(super) fn are_equal(paths: [&Path; 2], [one, other]: [&Metadata; 2]) -> io::Result<bool> {
    if one.file_type() != other.file_type() {
        return Ok(false);
    }
    if one.is_symlink() {
        return Ok(fs::read_link(paths[0])?.as_os_str() == fs::read_link(paths[1])?.as_os_str());
    }
    if !one.is_file() {
        return Ok(one.is_dir() || one.rdev() == other.rdev());
    }
    let size = one.len();
    if size != other.len() {
        return Ok(false);
    }
    let one = open_to_read(paths[0])?;
    let other = open_to_read(paths[1])?;
    let mut at = 0;
    while at < size {
        let starts = next_data(&one, at)?.into_iter().chain(next_data(&other, at)?);
        let Some(start) = starts.min().filter(|start| *start < size) else { break };
        if read_piece(&one, start, size)? != read_piece(&other, start, size)? {
            return Ok(false);
        }
        at = start + BUFFER_BYTES;
    }
    Ok(true)
}

/// Replaces `target` with a copy of any entry but a directory.
pub(super) fn copy(source: &Path, target: &Path) -> io::Result<()> {
    // These come first: a change during the copy must leave the source newer than the target.
    let found = fs::symlink_metadata(source)?;
    let attributes = Attributes::read(source, &found)?;
    replace(target, |new| {
        if found.is_file() {
            copy_data(&open_to_read(source)?, new, found.len())?;
        } else if found.is_symlink() {
            symlink(fs::read_link(source)?, new)?;
        } else {
            mknodat(CWD, new, FileType::from_raw_mode(found.mode()), Mode::empty(), found.rdev())?;
        }
        attributes.give_to(new)
    })
}

fn copy_data(source: &File, target: &Path, size: u64) -> io::Result<()> {
    let target = File::options().write(true).create_new(true).mode(0o600).open(target)?;
    let is_zero = |block: &[u8]| block == &[0; BLOCK_BYTES][..block.len()];
    let mut at = 0;
    let mut written = 0;
    while at < size
        && let Some(start) = next_data(source, at)?.filter(|start| *start < size)
    {
        let piece = read_piece(source, start, size)?;
        let blocks = Vec::from_iter(piece.chunks(BLOCK_BYTES));
        let mut offset = 0;
        for run in blocks.chunk_by(|one, other| is_zero(one) == is_zero(other)) {
            let end = piece.len().min(offset + run.len() * BLOCK_BYTES);
            if !is_zero(run[0]) {
                target.write_all_at(&piece[offset..end], start + offset as u64)?;
                written = start + end as u64;
            }
            offset = end;
        }
        at = start + BUFFER_BYTES;
    }
    if written < size {
        target.set_len(size)?;
    }
    // A mount reports here that it has lost buffered data.
    Ok(nix::unistd::close(target)?)
}

/// Lets `make` create an entry beside `target`, and renames that. The next pass removes one that a kill has left.
pub(super) fn replace(target: &Path, make: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let new = temporary_name(target)?;
    let replaced = make(&new).and_then(|()| fs::rename(&new, target));
    if replaced.is_err() {
        let _ = fs::remove_file(&new);
    }
    replaced
}

fn temporary_name(target: &Path) -> io::Result<PathBuf> {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let name = target.file_name().unwrap_or_default().as_bytes();
    loop {
        let suffix = format!(".{}-{}", std::process::id(), NEXT.fetch_add(1, Relaxed));
        let new = [b".", &name[..name.len().min(NAME_BYTES_MAX)], suffix.as_bytes()].concat();
        let new = target.with_file_name(OsStr::from_bytes(&new));
        if find(&new)?.is_none() {
            return Ok(new);
        }
    }
}
