//! A minimal in-memory FUSE file system that replies on the thread that receives the request. As a baseline,
//! it separates MooseNG's overhead from the kernel's.

use fuser::{
    Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, LockOwner,
    Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty,
    ReplyEntry, ReplyOpen, ReplyWrite, Request, SecurityContext, SetAttr, TimeOrNow, WriteFlags,
};
use mooseng_core::sync::Mutex;
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::time::{Duration, SystemTime};

/// How long the kernel may cache entries and attributes.
const TTL: Duration = Duration::ZERO;
const GENERATION: Generation = Generation(0);

struct Memory(Mutex<MemoryTree>);

struct MemoryTree {
    entries: BTreeMap<(u64, OsString), u64>,
    files: BTreeMap<u64, MemoryFile>,
    inode_last: u64,
}

struct MemoryFile {
    attr: FileAttr,
    bytes: Vec<u8>,
}

impl Memory {
    fn new() -> Self {
        let root = MemoryFile { attr: attr(INodeNo::ROOT.0, FileType::Directory, 0o755), bytes: Vec::new() };
        Self(Mutex::new(MemoryTree {
            entries: BTreeMap::new(),
            files: BTreeMap::from([(INodeNo::ROOT.0, root)]),
            inode_last: INodeNo::ROOT.0,
        }))
    }
}

impl MemoryTree {
    fn find(&self, parent: INodeNo, name: &OsStr) -> Option<u64> {
        self.entries.get(&(parent.0, name.to_owned())).copied()
    }

    fn has_entries(&self, directory: u64) -> bool {
        self.entries
            .range((directory, OsString::new())..)
            .next()
            .is_some_and(|((parent, _), _)| *parent == directory)
    }

    fn create(&mut self, parent: INodeNo, name: &OsStr, kind: FileType, mode: Mode) -> FileAttr {
        self.inode_last += 1;
        let attr = attr(self.inode_last, kind, mode.bits());
        self.entries.insert((parent.0, name.to_owned()), self.inode_last);
        self.files.insert(self.inode_last, MemoryFile { attr, bytes: Vec::new() });
        attr
    }

    fn remove(&mut self, parent: INodeNo, name: &OsStr) -> Option<()> {
        let inode = self.entries.remove(&(parent.0, name.to_owned()))?;
        self.files.remove(&inode).map(drop)
    }

    fn rename(&mut self, parent: INodeNo, name: &OsStr, new_parent: INodeNo, new_name: &OsStr) -> Option<()> {
        let inode = self.entries.remove(&(parent.0, name.to_owned()))?;
        if let Some(replaced) = self.entries.insert((new_parent.0, new_name.to_owned()), inode) {
            self.files.remove(&replaced);
        }
        Some(())
    }
}

impl MemoryFile {
    fn resize(&mut self, bytes: u64) {
        self.bytes.resize(bytes as usize, 0);
        self.attr.size = bytes;
        self.attr.blocks = bytes.div_ceil(512);
        self.attr.mtime = SystemTime::now();
        self.attr.ctime = self.attr.mtime;
    }

    fn write(&mut self, offset: u64, data: &[u8]) {
        let end = offset + data.len() as u64;
        self.resize(end.max(self.attr.size));
        self.bytes[offset as usize..end as usize].copy_from_slice(data);
    }

    fn read(&self, offset: u64, size: u32) -> &[u8] {
        let begin = self.bytes.len().min(offset as usize);
        let end = self.bytes.len().min(begin + size as usize);
        &self.bytes[begin..end]
    }
}

fn attr(inode: u64, kind: FileType, mode: u16) -> FileAttr {
    let now = SystemTime::now();
    FileAttr {
        ino: INodeNo(inode),
        size: 0,
        blocks: 0,
        atime: now,
        mtime: now,
        ctime: now,
        crtime: now,
        kind,
        perm: mode & 0o7777,
        nlink: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: 4_096,
        flags: 0,
    }
}

fn done(reply: ReplyEmpty, done: Option<()>) {
    match done {
        Some(()) => reply.ok(),
        None => reply.error(Errno::ENOENT),
    }
}

impl Filesystem for Memory {
    fn lookup(&self, _request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let tree = self.0.lock();
        match tree.find(parent, name).and_then(|inode| tree.files.get(&inode)) {
            Some(file) => reply.entry(&TTL, &file.attr, GENERATION),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn getattr(&self, _request: &Request, ino: INodeNo, _fh: Option<FileHandle>, reply: ReplyAttr) {
        match self.0.lock().files.get(&ino.0) {
            Some(file) => reply.attr(&TTL, &file.attr),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn setattr(
        &self,
        _request: &Request,
        ino: INodeNo,
        changes: SetAttr,
        _fh: Option<FileHandle>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let mut tree = self.0.lock();
        let Some(file) = tree.files.get_mut(&ino.0) else { return reply.error(Errno::ENOENT) };
        if let Some(mode) = changes.mode {
            file.attr.perm = mode.bits();
        }
        if let Some(size) = changes.size {
            file.resize(size);
        }
        match changes.mtime {
            Some(TimeOrNow::SpecificTime(time)) => file.attr.mtime = time,
            Some(TimeOrNow::Now) => file.attr.mtime = SystemTime::now(),
            None => {}
        }
        reply.attr(&TTL, &file.attr);
    }

    fn mkdir(
        &self,
        _request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _umask: Mode,
        _owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        reply.entry(&TTL, &self.0.lock().create(parent, name, FileType::Directory, mode), GENERATION);
    }

    fn create(
        &self,
        _request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _umask: Mode,
        _flags: OpenFlags,
        _kill_suid_gid: bool,
        _owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let attr = self.0.lock().create(parent, name, FileType::RegularFile, mode);
        reply.created(&TTL, &attr, GENERATION, FileHandle(0), FopenFlags::empty());
    }

    fn open(
        &self,
        _request: &Request,
        _ino: INodeNo,
        _flags: OpenFlags,
        _kill_suid_gid: bool,
        reply: ReplyOpen,
    ) {
        reply.opened(FileHandle(0), FopenFlags::empty());
    }

    fn read(
        &self,
        _request: &Request,
        ino: INodeNo,
        _fh: FileHandle,
        offset: u64,
        size: u32,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.0.lock().files.get(&ino.0) {
            Some(file) => reply.data(file.read(offset, size)),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn write(
        &self,
        _request: &Request,
        ino: INodeNo,
        _fh: FileHandle,
        offset: u64,
        data: &[u8],
        _write_flags: WriteFlags,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.0.lock().files.get_mut(&ino.0) {
            Some(file) => {
                file.write(offset, data);
                reply.written(data.len() as u32);
            }
            None => reply.error(Errno::ENOENT),
        }
    }

    fn flush(
        &self,
        _request: &Request,
        _ino: INodeNo,
        _fh: FileHandle,
        _owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        reply.ok();
    }

    fn fsync(&self, _request: &Request, _ino: INodeNo, _fh: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        reply.ok();
    }

    fn unlink(&self, _request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        done(reply, self.0.lock().remove(parent, name));
    }

    fn rmdir(&self, _request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let mut tree = self.0.lock();
        if tree.find(parent, name).is_some_and(|directory| tree.has_entries(directory)) {
            return reply.error(Errno::ENOTEMPTY);
        }
        done(reply, tree.remove(parent, name));
    }

    fn rename(
        &self,
        _request: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        _flags: RenameFlags,
        _owner: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        done(reply, self.0.lock().rename(parent, name, newparent, newname));
    }

    fn readdir(
        &self,
        _request: &Request,
        ino: INodeNo,
        _fh: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let tree = self.0.lock();
        // The offset is the entry's inode number, which is stable across concurrent creates and removals.
        let of_directory = tree.entries.range((ino.0, OsString::new())..(ino.0 + 1, OsString::new()));
        let mut found: Vec<(u64, &OsString)> = of_directory
            .map(|((_, name), inode)| (*inode, name))
            .filter(|(inode, _)| *inode > offset)
            .collect();
        found.sort_unstable();
        for (inode, name) in found {
            let kind = tree.files.get(&inode).map_or(FileType::RegularFile, |file| file.attr.kind);
            if reply.add(INodeNo(inode), inode, kind, name) {
                break;
            }
        }
        reply.ok();
    }
}

/// Serves an empty file system until it is unmounted.
pub fn serve(directory: &Path) -> std::io::Result<()> {
    let mut config = Config::default();
    config.n_threads = Some(2);
    config.clone_fd = true;
    fuser::mount(Memory::new(), directory, &config)
}
