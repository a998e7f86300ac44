//! Answers the kernel's requests for a [`super::ForgetfulDisk`]. It has only the operations that servers use.
//!
//! The kernel may not cache names or attributes, and drops a file's pages at each `open`. So a power cut needs no
//! remount.

use super::inode::DiskInode;
use super::{DiskState, SharedDisk};
use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, LockOwner, Mode,
    OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry,
    ReplyStatfs, ReplyWrite, Request, SecurityContext, SetAttr, WriteFlags,
};
use std::ffi::OsStr;
use std::time::{Duration, UNIX_EPOCH};

const TTL: Duration = Duration::ZERO;
const GENERATION: Generation = Generation(0);
/// The disk always reports 16 GiB as free.
const FREE_PAGES: u64 = 4 << 20;

impl DiskState {
    fn attr(&mut self, ino: INodeNo) -> FileAttr {
        let inode = self.inode(ino);
        FileAttr {
            ino,
            size: inode.bytes.len() as u64,
            blocks: 0,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: if inode.is_directory { FileType::Directory } else { FileType::RegularFile },
            perm: 0o755,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4_096,
            flags: 0,
        }
    }

    fn create(&mut self, parent: INodeNo, name: &OsStr, is_directory: bool) -> FileAttr {
        self.inodes.push(DiskInode::new(is_directory));
        let ino = self.inodes.len() as u64;
        self.inode(parent).entries.insert(name.to_owned(), ino);
        self.attr(INodeNo(ino))
    }
}

impl Filesystem for SharedDisk {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let mut disk = self.lock();
        match disk.inode(parent).entries.get(name).copied() {
            Some(ino) => reply.entry(&TTL, &disk.attr(INodeNo(ino)), GENERATION),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&TTL, &self.lock().attr(ino));
    }

    fn setattr(
        &self,
        _: &Request,
        ino: INodeNo,
        changes: SetAttr,
        _: Option<FileHandle>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let mut disk = self.lock();
        if let Some(size) = changes.size {
            disk.inode(ino).truncate(size as usize);
        }
        reply.attr(&TTL, &disk.attr(ino));
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        reply.entry(&TTL, &self.lock().create(parent, name, true), GENERATION);
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: OpenFlags,
        _kill_suid_gid: bool,
        _owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let attr = self.lock().create(parent, name, false);
        reply.created(&TTL, &attr, GENERATION, FileHandle(0), FopenFlags::empty());
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.lock().inode(parent).entries.remove(name);
        reply.ok();
    }

    fn rename(
        &self,
        _: &Request,
        source_parent: INodeNo,
        source: &OsStr,
        target_parent: INodeNo,
        target: &OsStr,
        _: RenameFlags,
        _owner: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let mut disk = self.lock();
        let ino = disk.inode(source_parent).entries.remove(source).expect("the kernel has looked it up");
        disk.inode(target_parent).entries.insert(target.to_owned(), ino);
        reply.ok();
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let mut disk = self.lock();
        let rest = disk.inode(ino).bytes.get(offset as usize..).unwrap_or_default();
        reply.data(&rest[..rest.len().min(size as usize)]);
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        self.lock().inode(ino).write(offset as usize, data);
        reply.written(data.len() as u32);
    }

    fn fsync(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.lock().sync(ino, reply);
    }

    fn fsyncdir(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.lock().sync(ino, reply);
    }

    /// An entry's offset is its inode number, which other creates and removals do not change.
    fn readdir(&self, _: &Request, ino: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let mut disk = self.lock();
        let mut entries: Vec<_> = disk.inode(ino).entries.clone().into_iter().collect();
        entries.sort_by_key(|(_, ino)| *ino);
        for (name, ino) in entries.into_iter().filter(|(_, ino)| *ino > offset) {
            if reply.add(INodeNo(ino), ino, disk.attr(INodeNo(ino)).kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        reply.statfs(FREE_PAGES, FREE_PAGES, FREE_PAGES, 0, 0, 4_096, 255, 4_096);
    }
}
