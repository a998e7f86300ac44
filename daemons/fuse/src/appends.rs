//! Decides whether a write appends. FUSE omits RWF_APPEND and RWF_NOAPPEND, so /proc must show them.
//!
//! With RWF_APPEND, the kernel sends a plain write at the size that it saw last. If /proc shows no flags, a write at
//! exactly that size may be either. It then goes to its offset, but fails instead of replacing another mount's data.

use super::adapter::MountRef;
use super::contents::{FileIo, IoRoute};
use super::kernel::Kernel;
use super::process::{AppendFlag, Process};
use super::size_checks::SizeCheck;
use super::sizes::WriteStart;
use mooseng_client::mount::{FsError, WriteMode};

/// A write that may have one of the flags.
#[derive(Clone, Copy)]
pub(super) struct UncertainWrite {
    pub(super) io: FileIo,
    pub(super) process: Process,
    pub(super) start: WriteStart,
    /// The handle has O_APPEND.
    pub(super) has_append_mode: bool,
    /// The kernel's size was at least this before the write.
    pub(super) size_min: u64,
}

impl UncertainWrite {
    pub(super) async fn mode(
        self,
        mount: &MountRef,
        kernel: &Kernel,
        plain: WriteMode,
    ) -> Result<WriteMode, FsError> {
        let FileIo { inode, route, .. } = self.io;
        // The thread of a direct write may have gone on, unless the write extends the file.
        if route == IoRoute::Direct && !plain.append && !self.begins_at_end(mount, kernel) {
            return Ok(plain);
        }
        match self.process.append_flag(inode.0).await {
            AppendFlag::NoAppend => Ok(WriteMode { append: false, ..plain }),
            _ if plain.append && self.begins_inside(kernel) => Err(FsError::Unsupported),
            AppendFlag::Neither => Ok(plain),
            // The requests of a long direct write arrive in any order, and only the first is recognized.
            AppendFlag::Append if route != IoRoute::Direct => Ok(WriteMode { append: true, ..plain }),
            _ if !plain.append => Ok(WriteMode { keeps_data: self.begins_at_end(mount, kernel), ..plain }),
            _ => Ok(plain),
        }
    }

    /// Is an earlier request of the same append not finished?
    pub(super) fn follows_gap(self, mount: &MountRef, kernel: &Kernel) -> bool {
        self.io.route != IoRoute::Cached
            && self.io.offset > self.size_min
            && !self.begins_at_end(mount, kernel)
    }

    /// Does the write begin where the kernel thinks that the file ends?
    fn begins_at_end(self, mount: &MountRef, kernel: &Kernel) -> bool {
        let FileIo { inode, offset, .. } = self.io;
        let sent = mount.inode(inode).ok().and_then(|inode| mount.known().last_sent_size(inode));
        if offset == self.size_min.max(sent.unwrap_or(0)) {
            return true;
        }
        if self.start != WriteStart::MaybeAtStaleEnd {
            return false;
        }
        let Some(size) = SizeCheck::new(kernel, self.process, inode).size() else { return false };
        if !self.has_append_mode {
            // Later writes below it need no check.
            kernel.sizes.raise(inode.0, sent.unwrap_or(0).min(size));
        }
        size == offset
    }

    /// With O_APPEND, only RWF_NOAPPEND makes a write begin below the kernel's size.
    fn begins_inside(self, kernel: &Kernel) -> bool {
        self.start == WriteStart::Inside
            && SizeCheck::new(kernel, self.process, self.io.inode)
                .size()
                .is_some_and(|size| self.io.offset < size)
    }
}
