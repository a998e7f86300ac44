//! The copier's calls as system calls, in the process of a command. They block, so each worker is a thread.
//!
//! Each inode is a descriptor, mostly with O_PATH. Calls that refuse those go through its link in /proc, which leads to
//! that very inode, even if it is a symbolic link.

use crate::convert::{kind_of, permissions};
use crate::details::{self, CLASS_XATTR, DETAILS_XATTR, Details, PURGE_XATTR, SPACE_XATTR};
use crate::views::{SNAPSHOTS, TRASH};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use mooseng_client::copier::{Attribute, Entry, Files, Found, NewInode, Status};
use mooseng_client::mount::{FsError, RestoreSpace};
use mooseng_core::history::{VIEWS_NAME, View};
use mooseng_core::namespace::{
    FileKind, InodeFlags, Name, Refusal, Target, XATTR_VALUE_BYTES_MAX, XattrName,
};
use mooseng_core::time::WallTime;
use mooseng_fs::errno::from_system;
use rustix::fs::{
    self, AtFlags, CWD, FileType, Gid, IFlags, Mode, OFlags, RawDir, RenameFlags, SeekFrom, StatxFlags,
    StatxTimestamp, Timespec, Timestamps, Uid, XattrFlags,
};
use rustix::io::{self, Errno};
use std::mem::MaybeUninit;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

/// Max bytes of one copy_file_range(2), which may have to read them. An interruption waits for it.
const RANGE_BYTES_MAX: u64 = 256 << 20;
const BUFFER_BYTES: usize = 1 << 20;
const LISTING_BYTES: usize = 32 << 10;
const NANOS: i64 = 1_000_000_000;

#[derive(Default)]
pub struct SystemFiles {
    is_interrupted: AtomicBool,
}

pub struct SystemNode {
    descriptor: OwnedFd,
    device: Device,
}

/// The numbers of a device and of its mount. A bind mount differs only in the second, which Linux has since 5.8.
type Device = [u64; 2];

pub type SystemFile = Found<SystemNode>;

impl SystemNode {
    fn path(&self) -> String {
        path_of(&self.descriptor)
    }

    /// Only for a regular file or a directory. The open of a device could have effects.
    fn reader(&self, flags: OFlags) -> io::Result<OwnedFd> {
        fs::open(self.path(), flags | OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())
    }
}

fn path_of(descriptor: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", descriptor.as_raw_fd())
}

fn pin(directory: impl AsFd, name: &[u8]) -> io::Result<OwnedFd> {
    fs::openat(directory, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
}

fn status_of(descriptor: &OwnedFd) -> io::Result<(Status, Device)> {
    let stat = fs::statx(descriptor, "", AtFlags::EMPTY_PATH, StatxFlags::BASIC_STATS | StatxFlags::MNT_ID)?;
    let time = |time: StatxTimestamp| {
        WallTime(time.tv_sec.saturating_mul(NANOS).saturating_add(time.tv_nsec.into()))
    };
    let status = Status {
        view: View::Live,
        inode: stat.stx_ino,
        version: 0,
        volume: None,
        group: None,
        kind: kind_of(stat.stx_mode.into()).ok_or(Errno::INVAL)?,
        mode: permissions(stat.stx_mode.into()),
        links: stat.stx_nlink,
        uid: stat.stx_uid,
        gid: stat.stx_gid,
        size: stat.stx_size,
        blocks: stat.stx_blocks,
        rdev: fs::makedev(stat.stx_rdev_major, stat.stx_rdev_minor) as u32,
        atime: time(stat.stx_atime),
        mtime: time(stat.stx_mtime),
        ctime: time(stat.stx_ctime),
        class: None,
        flags: InodeFlags::NONE,
        may_have_xattrs: true,
    };
    let mut words = Details::default();
    let status = match fs::getxattr(path_of(descriptor), DETAILS_XATTR, words.as_flattened_mut()) {
        Err(Errno::OPNOTSUPP | Errno::NODATA) => status,
        read => read.and_then(|_| details::decode(words, status).ok_or(Errno::INVAL))?,
    };
    Ok((status, [fs::makedev(stat.stx_dev_major, stat.stx_dev_minor), stat.stx_mnt_id]))
}

fn found(descriptor: io::Result<OwnedFd>) -> Result<SystemFile, FsError> {
    let descriptor = descriptor.map_err(from_system)?;
    let (status, device) = status_of(&descriptor).map_err(from_system)?;
    Ok(Found { node: SystemNode { descriptor, device }, status })
}

/// Any user may have made a real `.mooseng`, so only the mount can say what is a view.
fn view(directory: &SystemFile, names: &[&[u8]]) -> Result<SystemFile, FsError> {
    let views = match found(pin(&directory.node.descriptor, VIEWS_NAME.as_bytes())) {
        Err(FsError::Refused(Refusal::NotFound)) => return Err(FsError::Unsupported),
        views => views?,
    };
    if views.status.inode != directory.status.inode || views.node.device != directory.node.device {
        return Err(FsError::Unsupported);
    }
    found(names.iter().try_fold(views.node.descriptor, |above, name| pin(above, name)))
}

impl SystemFiles {
    /// Runs a future that waits only for calls of this type.
    pub fn run<T>(future: impl Future<Output = T>) -> T {
        future.now_or_never().expect("system calls block instead")
    }

    pub fn interrupt(&self) {
        self.is_interrupted.store(true, Relaxed);
    }

    /// Opens an absolute path, and follows no symbolic link.
    pub fn at(path: &Path) -> Result<SystemFile, FsError> {
        found(
            pin(CWD, b"/")
                .and_then(|root| path.iter().try_fold(root, |above, name| pin(above, name.as_bytes()))),
        )
    }

    /// A directory as a snapshot has it. [`FsError::Unsupported`]: the directory shows no views.
    pub fn snapshot(directory: &SystemFile, name: &Name) -> Result<SystemFile, FsError> {
        view(directory, &[SNAPSHOTS.as_bytes(), name.as_bytes()])
    }

    /// A copy of bytes would fill the holes, so this skips them.
    fn copy_file(&self, source: &SystemFile, target: &OwnedFd) -> io::Result<()> {
        let Status { size, blocks, .. } = source.status;
        let source = source.node.reader(OFlags::empty())?;
        if blocks.saturating_mul(512) >= size {
            return self.copy_range(&source, target, 0..size);
        }
        let mut end = 0;
        while end < size {
            let start = match fs::seek(&source, SeekFrom::Data(end)) {
                Err(Errno::NXIO) => break,
                start => start?,
            };
            end = fs::seek(&source, SeekFrom::Hole(start))?.min(size);
            self.copy_range(&source, target, start..end)?;
        }
        fs::ftruncate(target, size)
    }

    fn copy_range(&self, source: &OwnedFd, target: &OwnedFd, mut range: Range<u64>) -> io::Result<()> {
        while !range.is_empty() {
            if self.is_interrupted() {
                return Err(Errno::INTR);
            }
            let length = (range.end - range.start).min(RANGE_BYTES_MAX) as usize;
            let [mut from, mut to] = [range.start; 2];
            let copied = match fs::copy_file_range(source, Some(&mut from), target, Some(&mut to), length) {
                Err(Errno::XDEV | Errno::OPNOTSUPP | Errno::NOSYS) => {
                    io::pwrite(target, &read_at(source, range.start, length.min(BUFFER_BYTES))?, range.start)?
                }
                copied => copied?,
            };
            if copied == 0 {
                // A program has truncated the source.
                return Err(Errno::STALE);
            }
            range.start += copied as u64;
        }
        Ok(())
    }
}

fn read_at(file: &OwnedFd, offset: u64, length: usize) -> io::Result<Bytes> {
    let mut bytes = vec![0_u8; length];
    let length = io::pread(file, &mut bytes[..], offset)?;
    bytes.truncate(length);
    Ok(bytes.into())
}

fn list(directory: &SystemNode) -> io::Result<Vec<Entry>> {
    let mut buffer = vec![MaybeUninit::uninit(); LISTING_BYTES];
    let mut listing = RawDir::new(directory.reader(OFlags::DIRECTORY)?, &mut buffer);
    let mut entries = Vec::new();
    while let Some(entry) = listing.next() {
        let entry = entry?;
        // Only `.` and `..` are invalid.
        let Ok(name) = Name::new(entry.file_name().to_bytes().to_vec()) else { continue };
        entries.push(Entry {
            name,
            number: entry.ino(),
            is_directory: entry.file_type() == FileType::Directory,
        });
    }
    Ok(entries)
}

fn xattr(path: &str, name: &XattrName) -> io::Result<Bytes> {
    let mut buffer = vec![0_u8; XATTR_VALUE_BYTES_MAX];
    let length = fs::getxattr(path, name.as_bytes(), &mut buffer[..])?;
    Ok(Bytes::copy_from_slice(&buffer[..length]))
}

fn xattrs(path: &str) -> io::Result<Vec<(XattrName, Bytes)>> {
    let mut buffer = vec![0_u8; XATTR_VALUE_BYTES_MAX];
    let length = match fs::listxattr(path, &mut buffer[..]) {
        Err(Errno::OPNOTSUPP) => 0,
        length => length?,
    };
    let names =
        buffer[..length].split(|byte| *byte == 0).filter_map(|name| XattrName::new(name.to_vec()).ok());
    let mut all = Vec::new();
    for name in names {
        let value = xattr(path, &name)?;
        all.push((name, value));
    }
    Ok(all)
}

fn create(directory: &OwnedFd, name: &[u8], new: &NewInode) -> io::Result<OwnedFd> {
    match *new {
        NewInode::File { mode } => {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            return fs::openat(directory, name, flags, Mode::from_raw_mode(mode.into()));
        }
        NewInode::Directory { mode } => fs::mkdirat(directory, name, Mode::from_raw_mode(mode.into()))?,
        NewInode::Symlink(ref target) => fs::symlinkat(target.as_bytes(), directory, name)?,
        NewInode::Special { kind, rdev } => {
            let kind = match kind {
                FileKind::Socket => FileType::Socket,
                FileKind::CharDevice => FileType::CharacterDevice,
                FileKind::BlockDevice => FileType::BlockDevice,
                _ => FileType::Fifo,
            };
            fs::mknodat(directory, name, kind, Mode::empty(), rdev.into())?;
        }
    }
    pin(directory, name)
}

fn set(node: &SystemNode, attribute: Attribute) -> io::Result<()> {
    let path = node.path();
    match attribute {
        Attribute::Owner { uid, gid } => {
            match fs::chown(path, uid.map(Uid::from_raw), gid.map(Gid::from_raw)) {
                // This user namespace lacks the ID.
                Err(Errno::INVAL) => Err(Errno::PERM),
                result => result,
            }
        }
        Attribute::Mode(mode) => fs::chmod(path, Mode::from_raw_mode(mode.into())),
        Attribute::Times { atime, mtime } => {
            let [last_access, last_modification] = [atime, mtime].map(|WallTime(time)| Timespec {
                tv_sec: time.div_euclid(NANOS),
                tv_nsec: time.rem_euclid(NANOS),
            });
            fs::utimensat(CWD, path, &Timestamps { last_access, last_modification }, AtFlags::empty())
        }
        Attribute::Class(class) => {
            fs::setxattr(path, CLASS_XATTR, class.to_string().as_bytes(), XattrFlags::empty())
        }
        Attribute::Flags(flags) => {
            let file = node.reader(OFlags::empty())?;
            let mut all = fs::ioctl_getflags(&file)?;
            all.set(IFlags::IMMUTABLE, flags.contains(InodeFlags::IMMUTABLE));
            all.set(IFlags::APPEND, flags.contains(InodeFlags::APPEND_ONLY));
            fs::ioctl_setflags(&file, all)
        }
        Attribute::Xattr(name, Some(value)) => {
            fs::setxattr(path, name.as_bytes(), &value, XattrFlags::empty())
        }
        Attribute::Xattr(name, None) => fs::removexattr(path, name.as_bytes()),
    }
}

impl Files for SystemFiles {
    type Node = SystemNode;
    const WORKERS: usize = 32;

    /// This thread is a worker, too. So the jobs get done even if no other can start.
    fn join<'a>(&'a self, mut workers: Vec<BoxFuture<'a, ()>>) -> BoxFuture<'a, ()> {
        let own = workers.pop();
        thread::scope(|scope| {
            for worker in workers {
                let _ = thread::Builder::new().spawn_scoped(scope, || Self::run(worker));
            }
            own.into_iter().for_each(Self::run);
        });
        ready(()).boxed()
    }

    fn user(&self) -> u32 {
        rustix::process::geteuid().as_raw()
    }

    fn is_interrupted(&self) -> bool {
        self.is_interrupted.load(Relaxed)
    }

    async fn find(&self, directory: &SystemFile, name: &Name) -> Result<SystemFile, FsError> {
        let child = found(pin(&directory.node.descriptor, name.as_bytes()))?;
        if child.node.device != directory.node.device {
            return Err(Refusal::CrossesVolumes.into());
        }
        // `.mooseng` has the inode of its directory.
        if child.status.inode == directory.status.inode { Err(Refusal::NotFound.into()) } else { Ok(child) }
    }

    async fn trash(&self, directory: &SystemFile) -> Result<SystemFile, FsError> {
        view(directory, &[TRASH.as_bytes()])
    }

    async fn last_early_purge(&self, live: &SystemNode) -> Result<Option<WallTime>, FsError> {
        let mut time = [0_u8; 8];
        let length = fs::getxattr(live.path(), PURGE_XATTR, &mut time).map_err(from_system)?;
        Ok((length > 0).then_some(WallTime(i64::from_le_bytes(time))))
    }

    async fn restore_space(&self, directory: &SystemNode) -> Result<RestoreSpace, FsError> {
        let mut words = [[0_u8; 8]; 2];
        fs::getxattr(directory.path(), SPACE_XATTR, words.as_flattened_mut()).map_err(from_system)?;
        let [shares_data, bytes_max] = words.map(u64::from_le_bytes);
        Ok(RestoreSpace { shares_data: shares_data != 0, bytes_max })
    }

    async fn status(&self, node: &SystemNode) -> Result<Status, FsError> {
        Ok(status_of(&node.descriptor).map_err(from_system)?.0)
    }

    async fn list(&self, directory: &SystemNode) -> Result<Vec<Entry>, FsError> {
        list(directory).map_err(from_system)
    }

    async fn read_link(&self, link: &SystemNode) -> Result<Target, FsError> {
        Ok(Target::new(fs::readlinkat(&link.descriptor, "", Vec::new()).map_err(from_system)?.into_bytes())?)
    }

    async fn xattrs(&self, node: &SystemNode) -> Result<Vec<(XattrName, Bytes)>, FsError> {
        xattrs(&node.path()).map_err(from_system)
    }

    async fn xattr(&self, node: &SystemNode, name: &XattrName) -> Result<Bytes, FsError> {
        xattr(&node.path(), name).map_err(from_system)
    }

    async fn next_data(&self, file: &SystemNode, offset: u64) -> Result<Option<u64>, FsError> {
        match file.reader(OFlags::empty()).and_then(|file| fs::seek(file, SeekFrom::Data(offset))) {
            Err(Errno::NXIO) => Ok(None),
            found => found.map(Some).map_err(from_system),
        }
    }

    async fn read(&self, file: &SystemNode, offset: u64, length: usize) -> Result<Bytes, FsError> {
        file.reader(OFlags::empty()).and_then(|file| read_at(&file, offset, length)).map_err(from_system)
    }

    async fn create(
        &self,
        directory: &SystemFile,
        name: &Name,
        new: &NewInode,
    ) -> Result<SystemFile, FsError> {
        found(create(&directory.node.descriptor, name.as_bytes(), new))
    }

    async fn copy_data(&self, source: &SystemFile, target: &SystemNode) -> Result<(), FsError> {
        self.copy_file(source, &target.descriptor).map_err(from_system)
    }

    async fn set(&self, node: &SystemNode, attribute: Attribute) -> Result<(), FsError> {
        set(node, attribute).map_err(from_system)
    }

    async fn close(&self, node: SystemNode) -> Result<(), FsError> {
        nix::unistd::close(node.descriptor)
            .map_err(|error| from_system(Errno::from_raw_os_error(error as i32)))
    }

    async fn link(&self, file: &SystemNode, directory: &SystemNode, name: &Name) -> Result<(), FsError> {
        fs::linkat(CWD, file.path(), &directory.descriptor, name.as_bytes(), AtFlags::SYMLINK_FOLLOW)
            .map_err(from_system)
    }

    async fn rename(
        &self,
        directory: &SystemNode,
        from: &Name,
        to: &Name,
        replaces: bool,
    ) -> Result<(), FsError> {
        let flags = if replaces { RenameFlags::empty() } else { RenameFlags::NOREPLACE };
        let directory = &directory.descriptor;
        fs::renameat_with(directory, from.as_bytes(), directory, to.as_bytes(), flags).map_err(from_system)
    }

    async fn remove(&self, directory: &SystemNode, name: &Name, is_directory: bool) -> Result<(), FsError> {
        let flags = if is_directory { AtFlags::REMOVEDIR } else { AtFlags::empty() };
        fs::unlinkat(&directory.descriptor, name.as_bytes(), flags).map_err(from_system)
    }

    async fn sync(&self, directory: &SystemNode) -> Result<(), FsError> {
        match directory.reader(OFlags::DIRECTORY) {
            Err(Errno::ACCESS) => crate::sync_mount(Path::new(&directory.path()))
                .map_err(|error| from_system(Errno::from_io_error(&error).unwrap_or(Errno::IO))),
            opened => opened.and_then(fs::fsync).map_err(from_system),
        }
    }
}
