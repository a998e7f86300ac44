//! The FUSE request handlers. Each calls the mount and replies.

use super::adapter::{Adapter, MountRef, reply_empty};
use super::contents::{FileIo, IoRoute};
use super::convert::{
    FlagsArgument, apply_umask, file_kind, file_type, new_time, open_mode, rename_mode, reserve, seek,
};
use super::details::CLASS_XATTR;
use super::errno::errno;
use super::locks::{END, LockRequest};
use super::privilege::Checked;
use super::process::{Capability, Process};
use super::xattrs::{xattr_change, xattr_name};
use crate::kernel::Kernel;
use crate::views::Listing;
use crate::{holes, kernel_checks_permissions};
use bytes::Bytes;
use fuser::{
    AccessFlags, CopyFileRangeFlags, Errno, FallocateFlags, FileHandle, FileType, Filesystem, FopenFlags,
    INodeNo, InitFlags, IoctlFlags, KernelConfig, LockOwner, LockType, Mode, OpenFlags, Owner, RenameFlags,
    ReplyAttr, ReplyCopyFileRange, ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty,
    ReplyEntry, ReplyIoctl, ReplyLock, ReplyLseek, ReplyOpen, ReplyStatfs, ReplyWrite, ReplyXattr, Request,
    RequestId, SecurityContext, SetAttr, Whence, WriteFlags, XattrFlags,
};
use mooseng_client::mount::{FsError, HandleId, NewFile, NewOwner, ViewFile, WriteMode};
use mooseng_core::namespace::{self, Access, AttrChange, Caller, LockKind, Op, Refusal, Target};
use mooseng_core::telemetry::Counter;
use mooseng_machine::{LogLevel, RECORDER};
use rustix::fs::OFlags;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

/// Capabilities requested from the kernel: parallel lookups in a directory, cached symlinks (they never
/// change), clearing of set-id bits by the file system, adaptive READDIRPLUS, file locks (so that they hold
/// across mounts), lookups of `.` and `..` (so that file handles outlive the kernel's cache), and ACLs.
const CAPABILITIES: [InitFlags; 9] = [
    InitFlags::FUSE_PARALLEL_DIROPS,
    InitFlags::FUSE_CACHE_SYMLINKS,
    InitFlags::FUSE_HANDLE_KILLPRIV_V2,
    InitFlags::FUSE_DO_READDIRPLUS,
    InitFlags::FUSE_READDIRPLUS_AUTO,
    InitFlags::FUSE_POSIX_LOCKS,
    InitFlags::FUSE_FLOCK_LOCKS,
    InitFlags::FUSE_EXPORT_SUPPORT,
    // The umask does not apply under a default ACL, so the kernel must leave it to the file system.
    InitFlags::FUSE_DONT_MASK,
];
/// Max size of one write request.
const WRITE_BYTES_MAX: u32 = 1 << 20;
/// Max read-ahead and write-back requests in flight. With a low limit, read-ahead that waits for another client would
/// block the write-back that this client waits for.
const BACKGROUND_MAX: u16 = u16::MAX;
/// Directory entries fetched per request: more than fit the kernel's buffer.
const READDIR_ENTRIES_MAX: usize = 1_000;
const READDIRPLUS_ENTRIES_MAX: usize = 256;
/// Max bytes per copy_file_range request. With older kernels, the reply's length field has 32 bits.
const COPY_BYTES_MAX: u64 = 1 << 30;
const O_EXCL: i32 = 0o200;

impl Filesystem for Adapter {
    fn init(&mut self, _request: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // Ignore capabilities that an older kernel lacks.
        for capability in CAPABILITIES {
            let _ = config.add_capabilities(capability);
        }
        // This flag also makes the kernel check permissions.
        if kernel_checks_permissions(self.mount.export()) {
            let _ = config.add_capabilities(InitFlags::FUSE_POSIX_ACL);
        }
        self.maps_direct_handles = config.add_capabilities(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP).is_ok();
        let _ = config.set_max_write(WRITE_BYTES_MAX);
        let _ = config.set_max_background(BACKGROUND_MAX);
        // An error names the nearest value that the kernel takes.
        if let Some(Err(nearest)) = self.abort_after.map(|limit| config.set_request_timeout(limit))
            && (nearest.is_zero() || config.set_request_timeout(nearest).is_err())
        {
            self.env.log(LogLevel::Warning, format_args!("abort-after has no effect; it needs Linux 6.15"));
        }
        Ok(())
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let _span = self.trace("lookup", parent);
        self.look_up(request, parent, name, reply);
    }

    fn forget(&self, _request: &Request, ino: INodeNo, lookups: u64) {
        self.forget_inode(ino, lookups);
    }

    /// Any signal ends the wait for a lock. Other requests end only for a fatal one: see [`Process::fatal_signal`].
    fn interrupt(&self, _request: &Request, interrupted: RequestId) -> Result<(), Errno> {
        self.lock_calls.end_wait(interrupted);
        Ok(())
    }

    fn getattr(&self, request: &Request, ino: INodeNo, fh: Option<FileHandle>, reply: ReplyAttr) {
        let _span = self.trace("getattr", ino);
        self.get_attributes(request, ino, fh, reply);
    }

    fn setattr(
        &self,
        request: &Request,
        ino: INodeNo,
        changes: SetAttr,
        fh: Option<FileHandle>,
        kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let _span = self.trace("setattr", ino);
        let change = AttrChange {
            mode: changes.mode.map(|mode| mode.bits()),
            uid: changes.uid,
            gid: changes.gid,
            size: changes.size,
            atime: changes.atime.map(new_time),
            mtime: changes.mtime.map(new_time),
            by_handle: false,
        };
        self.set_attributes(request, ino, fh, change, kill_suid_gid, reply);
    }

    fn readlink(&self, request: &Request, ino: INodeNo, reply: ReplyData) {
        let _span = self.trace("readlink", ino);
        if self.is_view(ino) {
            return self.read_view_link(request, ino, reply);
        }
        let work =
            move |mount: MountRef, caller| async move { mount.readlink(&caller, mount.inode(ino)?).await };
        self.serve(request, work, |result| match result {
            Ok(target) => reply.data(target.as_bytes()),
            Err(error) => reply.error(error),
        });
    }

    fn mknod(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        umask: Mode,
        rdev: u32,
        owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let _span = self.trace("mknod", parent);
        let work = move |mount: MountRef, caller: Caller, (parent, name)| async move {
            let kind = file_kind(kind);
            let (mode, umasked) = apply_umask(mode, umask);
            let Owner { uid, gid, .. } = owner;
            mount
                .change_inode(&caller, &Op::Mknod { parent, name, kind, mode, umasked, rdev, uid, gid })
                .await
        };
        self.serve_entry(request, Checked::Use(parent), self.mount.entry_key(parent, name), work, reply);
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let _span = self.trace("mkdir", parent);
        let work = move |mount: MountRef, caller: Caller, (parent, name)| async move {
            let (mode, umasked) = apply_umask(mode, umask);
            let Owner { uid, gid, .. } = owner;
            mount.change_inode(&caller, &Op::Mkdir { parent, name, mode, umasked, uid, gid }).await
        };
        self.serve_entry(request, Checked::Use(parent), self.mount.entry_key(parent, name), work, reply);
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let _span = self.trace("unlink", parent);
        let op = self.mount.entry_key(parent, name).map(|(parent, name)| Op::Unlink {
            parent,
            name,
            expected: None,
        });
        self.serve_removal(request, op, reply);
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let _span = self.trace("rmdir", parent);
        let op = self.mount.entry_key(parent, name).map(|(parent, name)| Op::Rmdir { parent, name });
        self.serve_removal(request, op, reply);
    }

    fn symlink(
        &self,
        request: &Request,
        parent: INodeNo,
        link_name: &OsStr,
        target: &Path,
        owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let _span = self.trace("symlink", parent);
        let target = Target::new(Bytes::copy_from_slice(target.as_os_str().as_bytes()));
        let work = move |mount: MountRef, caller: Caller, (parent, name)| {
            let Owner { uid, gid, .. } = owner;
            let op = target.clone().map(|target| Op::Symlink { parent, name, target, uid, gid });
            async move { mount.change_inode(&caller, &op?).await }
        };
        self.serve_entry(request, Checked::Use(parent), self.mount.entry_key(parent, link_name), work, reply);
    }

    fn rename(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        flags: RenameFlags,
        _owner: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let _span = self.trace("rename", parent);
        let op = || {
            let (source_parent, source_name) = self.mount.entry_key(parent, name)?;
            let (target_parent, target_name) = self.mount.entry_key(newparent, newname)?;
            let mode = rename_mode(flags).ok_or(Refusal::Invalid)?;
            Ok(Op::Rename { source_parent, source_name, target_parent, target_name, mode, expected: None })
        };
        self.serve_removal(request, op(), reply);
    }

    fn link(&self, request: &Request, ino: INodeNo, newparent: INodeNo, newname: &OsStr, reply: ReplyEntry) {
        let _span = self.trace("link", ino);
        let work = move |mount: MountRef, caller, (parent, name)| async move {
            mount.change_inode(&caller, &Op::Link { inode: mount.inode(ino)?, parent, name }).await
        };
        let entry_key = self.mount.entry_key(newparent, newname);
        self.serve_entry(request, Checked::Use(newparent), entry_key, work, reply);
    }

    fn setxattr(
        &self,
        request: &Request,
        ino: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: XattrFlags,
        _position: u32,
        _kill_sgid: bool,
        reply: ReplyEmpty,
    ) {
        let _span = self.trace("setxattr", ino);
        if name == CLASS_XATTR {
            return self.set_class(request, ino, value, reply);
        }
        let op = self.mount.inode(ino).and_then(|inode| xattr_change(inode, name, value, flags));
        self.change_xattr(request, op, reply);
    }

    fn getxattr(&self, request: &Request, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        let _span = self.trace("getxattr", ino);
        self.get_xattr(request, ino, name, size, reply);
    }

    fn listxattr(&self, request: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        let _span = self.trace("listxattr", ino);
        self.list_xattrs(request, ino, size, reply);
    }

    fn removexattr(&self, request: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let _span = self.trace("removexattr", ino);
        let op = || Ok(Op::RemoveXattr { name: xattr_name(name)?, inode: self.mount.inode(ino)? });
        self.change_xattr(request, op(), reply);
    }

    /// Gets or sets inode flags, for lsattr(1) and chattr(1).
    fn ioctl(
        &self,
        request: &Request,
        ino: INodeNo,
        _fh: FileHandle,
        _flags: IoctlFlags,
        cmd: u32,
        in_data: &[u8],
        _out_size: u32,
        reply: ReplyIoctl,
    ) {
        let _span = self.trace("ioctl", ino);
        let Some(argument) = FlagsArgument::of(cmd) else { return reply.error(Errno::ENOTTY) };
        if self.is_view(ino) && cmd == argument.get {
            return self.get_view_flags(request, ino, argument, reply);
        }
        let wanted = (cmd != argument.get).then(|| argument.decode(in_data).ok_or(FsError::Unsupported));
        let process = Process::of(request);
        let work = move |mount: MountRef, caller, wanted| async move {
            let inode = mount.inode(ino)?;
            match wanted {
                None => Ok(argument.encode(mount.getattr(&caller, inode).await?.flags)),
                Some(flags) => {
                    let is_capable = process.has(Capability::LinuxImmutable);
                    let caller = if is_capable { mount.on_behalf_of(&caller) } else { caller };
                    mount.change(&caller, &Op::SetFlags { inode, flags }).await.map(|_| Vec::new())
                }
            }
        };
        self.serve_with(request, wanted.transpose(), work, |result| match result {
            Ok(bytes) => reply.ioctl(0, &bytes),
            Err(error) => reply.error(error),
        });
    }

    fn access(&self, request: &Request, ino: INodeNo, mask: AccessFlags, reply: ReplyEmpty) {
        let _span = self.trace("access", ino);
        if self.is_view(ino) {
            return self.check_view_access(request, ino, mask, reply);
        }
        self.kernel.directory_events.notify_one();
        let work = move |mount: MountRef, caller| async move {
            let bits = (mask.bits() & 7) as u8;
            let access = Access::new(bits).ok_or(FsError::Refused(Refusal::Invalid))?;
            mount.access(&caller, mount.inode(ino)?, access).await
        };
        self.serve(request, work, |result| reply_empty(reply, result));
    }

    fn open(
        &self,
        request: &Request,
        ino: INodeNo,
        flags: OpenFlags,
        _kill_suid_gid: bool,
        reply: ReplyOpen,
    ) {
        let _span = self.trace("open", ino);
        self.open_file(request, ino, flags, reply);
    }

    fn create(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        _kill_suid_gid: bool,
        owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let _span = self.trace("create", parent);
        let entry_key = self.mount.entry_key(parent, name);
        let (replier, key) = (self.replier(), entry_key.clone());
        let may_exist = flags.0 & O_EXCL == 0;
        let work = move |mount: MountRef, caller: Caller, (parent, name)| async move {
            let (permissions, umasked) = apply_umask(mode, umask);
            // The kernel has checked only the directory, so a privilege must not open a file that another mount has
            // just created. After ESTALE, the kernel looks that file up and checks it.
            let exclusive = !may_exist || caller.uid != owner.uid;
            let tenant = mount.tenant(owner.uid, parent);
            let owner = Some(NewOwner { uid: owner.uid, gid: owner.gid });
            let file = NewFile { parent, name, permissions, umasked, exclusive, owner };
            match mount.open_for(tenant, mount.create(&caller, file, open_mode(flags.0)), |made| made.1).await
            {
                Err(FsError::Refused(Refusal::Exists)) if may_exist => Err(Refusal::Stale.into()),
                created => created,
            }
        };
        self.serve_checked(request, Checked::Use(parent), entry_key, work, move |result| {
            replier.created(reply, Some(&key), flags.0, result)
        });
    }

    fn tmpfile(
        &self,
        request: &Request,
        parent: INodeNo,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        _kill_suid_gid: bool,
        owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let _span = self.trace("tmpfile", parent);
        let (mode, umasked) = apply_umask(mode, umask);
        let Owner { uid, gid, .. } = owner;
        let work = move |mount: MountRef, caller, parent| async move {
            let op = Op::CreateUnnamed { parent, mode, umasked, uid, gid };
            let create = mount.create_unnamed(&caller, &op, open_mode(flags.0));
            mount.open_for(mount.tenant(uid, parent), create, |made| made.1).await
        };
        let replier = self.replier();
        self.serve_checked(request, Checked::Use(parent), self.mount.inode(parent), work, move |result| {
            replier.created(reply, None, flags.0, result)
        });
    }

    fn read(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        size: u32,
        flags: OpenFlags,
        lock_owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let _span = self.trace("read", ino);
        if self.is_view(ino) {
            return self.read_view_file(request, ino, fh, offset, size, reply);
        }
        let route = IoRoute::of(lock_owner, flags);
        let thread = request.pid().try_into().ok();
        let io = FileIo { inode: ino, handle: HandleId(fh.0), offset, route, thread };
        self.read_file(request, io, size, reply);
    }

    fn write(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        data: &[u8],
        write_flags: WriteFlags,
        flags: OpenFlags,
        lock_owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let _span = self.trace("write", ino);
        RECORDER.count(Counter::MountWritten, data.len() as u64);
        // Write-back of a mapped page goes to its own offset, even with O_APPEND.
        let mapped = write_flags.contains(WriteFlags::FUSE_WRITE_CACHE);
        let route = if mapped { IoRoute::Mapped } else { IoRoute::of(lock_owner, flags) };
        let thread = request.pid().try_into().ok();
        let io = FileIo { inode: ino, handle: HandleId(fh.0), offset, route, thread };
        let open_flags = OFlags::from_bits_retain(flags.0.cast_unsigned());
        let mode = WriteMode {
            append: open_flags.contains(OFlags::APPEND) && !mapped,
            drops_privileges: write_flags.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID),
            // An FSYNC follows only some of these writes, and if it failed, their data would stay buffered.
            // O_SYNC includes the bit of O_DSYNC.
            sync: !mapped && open_flags.intersects(OFlags::SYNC),
            mapped,
            keeps_data: false,
        };
        if !mapped {
            self.kernel.reloads.end_open(ino.0, fh.0);
        }
        self.write_file(request, io, data, mode, reply);
    }

    fn flush(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        lock_owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        let _span = self.trace("flush", ino);
        if self.is_view(ino) {
            return reply.ok();
        }
        let work = move |mount: MountRef, _| async move {
            mount.close_descriptor(HandleId(fh.0), lock_owner.0).await
        };
        let calls = self.lock_calls.clone();
        self.serve(request, work, move |result| {
            calls.flushed(ino, HandleId(fh.0));
            reply_empty(reply, result);
        });
    }

    fn fsync(&self, request: &Request, ino: INodeNo, fh: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        let _span = self.trace("fsync", ino);
        if self.is_view(ino) {
            return reply.ok();
        }
        let work = move |mount: MountRef, _| async move { mount.fsync(HandleId(fh.0)).await };
        self.serve(request, work, |result| reply_empty(reply, result));
    }

    /// Never interrupted: no process waits for the result.
    fn release(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        let _span = self.trace("release", ino);
        if self.is_view(ino) {
            return self.release_view_file(fh, reply);
        }
        self.kernel.release(ino, HandleId(fh.0));
        let work = move |mount: MountRef, _| async move { mount.release(HandleId(fh.0)).await };
        let calls = self.lock_calls.clone();
        calls.begin_release(ino, HandleId(fh.0));
        self.serve_until(request, Checked::Nothing, std::future::pending(), work, move |result| {
            calls.end_release(ino, HandleId(fh.0));
            reply_empty(reply, result);
        });
    }

    fn getlk(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        lock_owner: LockOwner,
        start: u64,
        end: u64,
        lock_type: LockType,
        reply: ReplyLock,
    ) {
        let _span = self.trace("getlk", ino);
        let owner = namespace::LockOwner { kind: LockKind::Fcntl, number: lock_owner.0 };
        let lock = LockRequest { inode: ino, handle: HandleId(fh.0), owner, start, end, lock_type, pid: 0 };
        self.get_lock(request, lock, reply);
    }

    fn setlk(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        lock_owner: LockOwner,
        start: u64,
        end: u64,
        lock_type: LockType,
        pid: u32,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        // Waiting for a lock is no sign of trouble.
        let _span = (!sleep).then(|| self.trace("setlk", ino));
        let owner = namespace::LockOwner { kind: LockKind::Fcntl, number: lock_owner.0 };
        let lock = LockRequest { inode: ino, handle: HandleId(fh.0), owner, start, end, lock_type, pid };
        self.set_lock(request, lock, sleep, reply);
    }

    fn flock(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        lock_owner: LockOwner,
        lock_type: LockType,
        pid: u32,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        // Waiting for a lock is no sign of trouble.
        let _span = (!sleep).then(|| self.trace("flock", ino));
        let owner = namespace::LockOwner { kind: LockKind::Flock, number: lock_owner.0 };
        let lock =
            LockRequest { inode: ino, handle: HandleId(fh.0), owner, start: 0, end: END, lock_type, pid };
        self.set_lock(request, lock, sleep, reply);
    }

    fn fallocate(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let _span = self.trace("fallocate", ino);
        self.kernel.sizes.may_grow(ino.0, offset.saturating_add(length));
        let process = Process::of(request);
        let work = move |mount: MountRef, caller| async move {
            let action = reserve(mode).ok_or(FsError::Unsupported)?;
            // The caller's groups decide whether the set-gid bit stays.
            mount.reserve(&process.add_groups(caller), HandleId(fh.0), offset, length, action).await
        };
        self.serve(request, work, |result| reply_empty(reply, result));
    }

    /// On EOPNOTSUPP the kernel falls back to read and write. ENOSYS would disable the request permanently.
    fn copy_file_range(
        &self,
        request: &Request,
        ino_in: INodeNo,
        fh_in: FileHandle,
        offset_in: u64,
        ino_out: INodeNo,
        fh_out: FileHandle,
        offset_out: u64,
        len: u64,
        _flags: CopyFileRangeFlags,
        reply: ReplyCopyFileRange,
    ) {
        let _span = self.trace("copy_file_range", ino_in);
        let (source, target) = ((HandleId(fh_in.0), offset_in), (HandleId(fh_out.0), offset_out));
        let length = len.min(COPY_BYTES_MAX);
        self.kernel.sizes.may_grow(ino_out.0, offset_out.saturating_add(length));
        let process = Process::of(request);
        let work = move |mount: MountRef, caller, in_view: Option<Arc<ViewFile>>| async move {
            let caller = process.add_groups(caller);
            match in_view {
                Some(file) => mount.copy_from_view(&caller, (&file, offset_in), target, length).await,
                None => mount.copy_range(&caller, source, target, length).await,
            }
        };
        self.serve_with(request, self.view_file(ino_in, fh_in), work, |result| match result {
            Ok(copied) => reply.copied(copied),
            Err(error) => reply.error(error),
        });
    }

    fn lseek(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        whence: Whence,
        reply: ReplyLseek,
    ) {
        let _span = self.trace("lseek", ino);
        let work = move |mount: MountRef, _, (kernel, in_view): (Arc<Kernel>, Option<Arc<ViewFile>>)| async move {
            let target = seek(whence);
            match in_view {
                Some(file) => file.seek(offset, target).await,
                None => holes::find(&mount, &kernel, ino, HandleId(fh.0), offset, target).await,
            }
        };
        let args = self.view_file(ino, fh).map(|in_view| (self.kernel.clone(), in_view));
        self.serve_with(request, args, work, |result| match result {
            Ok(Some(found)) => reply.offset(found),
            Ok(None) => reply.error(Errno::ENXIO),
            Err(error) => reply.error(error),
        });
    }

    fn opendir(&self, request: &Request, ino: INodeNo, flags: OpenFlags, reply: ReplyOpen) {
        let _span = self.trace("opendir", ino);
        if self.is_view(ino) {
            return self.open_view_directory(request, ino, reply);
        }
        let keeps_atime = open_mode(flags.0).keeps_atime;
        let uid = request.uid().unwrap_or_default();
        let work = move |mount: MountRef, caller, inode| async move {
            let opened =
                mount.opendir_for(mount.tenant(uid, inode), mount.opendir(&caller, inode, keeps_atime)).await;
            mount.or_removed(inode, opened, |attr| mount.opendir_with(&caller, attr, true))
        };
        self.serve_checked(request, Checked::Read(ino), self.mount.inode(ino), work, move |result| {
            match result {
                Ok(handle) => reply.opened(FileHandle(handle.0), FopenFlags::empty()),
                Err(error) => reply.error(error),
            }
        });
    }

    fn readdir(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let _span = self.trace("readdir", ino);
        if self.is_view(ino) {
            return self.list_view(request, ino, offset, Listing::Plain(reply));
        }
        let work = move |mount: MountRef, _| async move {
            mount.readdir(HandleId(fh.0), offset, READDIR_ENTRIES_MAX).await
        };
        let numbers = self.mount.numbers().clone();
        self.serve(request, work, move |result| match result {
            Ok(entries) => {
                for entry in entries {
                    let name = OsStr::from_bytes(&entry.name);
                    if reply.add(numbers.listed(ino, &entry), entry.offset, file_type(entry.kind), name) {
                        break;
                    }
                }
                reply.ok();
            }
            Err(error) => reply.error(error),
        });
    }

    /// Fetches the attributes in parallel, so that a later stat of each entry, as in `ls -l`, hits the cache.
    fn readdirplus(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        reply: ReplyDirectoryPlus,
    ) {
        let _span = self.trace("readdirplus", ino);
        if self.is_view(ino) {
            return self.list_view(request, ino, offset, Listing::Plus(reply));
        }
        let work = move |mount: MountRef, _| async move {
            mount.readdir_with_attributes(HandleId(fh.0), offset, READDIRPLUS_ENTRIES_MAX).await
        };
        let replier = self.replier();
        self.serve(request, work, move |result| match result {
            Ok(entries) => replier.entries(reply, ino, &entries),
            Err(error) => reply.error(error),
        });
    }

    fn releasedir(
        &self,
        _request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        _flags: OpenFlags,
        reply: ReplyEmpty,
    ) {
        if self.is_view(ino) {
            return reply.ok();
        }
        reply_empty(reply, self.mount.releasedir(HandleId(fh.0)).map_err(|error| errno(&error)));
    }

    fn statfs(&self, request: &Request, ino: INodeNo, reply: ReplyStatfs) {
        let _span = self.trace("statfs", ino);
        self.get_space(request, ino, reply);
    }

    /// Commits the queued changes in the directory's group. The root stands for the whole mount.
    fn fsyncdir(&self, request: &Request, ino: INodeNo, _fh: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        if ino != INodeNo::ROOT {
            let _span = self.trace("fsync", ino);
            return self.sync_directory(request, ino, reply);
        }
        let _span = self.trace("syncfs", ino);
        self.sync_root(request, reply);
    }

    fn syncfs(&self, request: &Request, ino: INodeNo, reply: ReplyEmpty) {
        let _span = self.trace("syncfs", ino);
        self.sync_file_system(request, reply);
    }

    fn destroy(&self) {
        if self.delays_unmount {
            self.sync_before_unmount();
        }
    }
}
