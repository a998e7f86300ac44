//! Keeps a read or a seek from using a size that another mount has changed.
//!
//! The kernel may ignore the size in a reply, and does not say so. But /proc shows the size that it has. If that is
//! wrong, the mount delays its reply, and lets a child process call stat(2) until the kernel has adopted the right one.

use super::adapter::MountRef;
use super::kernel::Kernel;
use super::mount_table::cached_inode;
use super::moves::look_up;
use super::process::Process;
use fuser::INodeNo;
use mooseng_client::mount::FsError;
use mooseng_core::namespace::{Attr, Caller};
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;
use tokio::time::timeout;

/// If the kernel ignores this many replies in a row, the call fails.
const REFRESHES_MAX: u32 = 1_000;
const POLL_PAUSE: Duration = Duration::from_millis(1);

/// The kernel's size of a file that a caller has open.
pub(super) struct SizeCheck<'a> {
    kernel: &'a Kernel,
    process: Process,
    file: INodeNo,
    link: Option<PathBuf>,
    refreshes: u32,
}

impl<'a> SizeCheck<'a> {
    pub(super) fn new(kernel: &'a Kernel, process: Process, file: INodeNo) -> Self {
        Self { kernel, process, file, link: None, refreshes: 0 }
    }

    /// `None` if /proc shows no descriptor of the file.
    pub(super) fn size(&mut self) -> Option<u64> {
        let device = self.kernel.device.get()?;
        let size_at = |link: &PathBuf| {
            cached_inode(link, device)
                .filter(|found| found.stx_ino == self.file.0)
                .map(|found| found.stx_size)
        };
        if self.link.is_none() {
            self.link = self.process.links_to(self.file.0).find(|link| size_at(link).is_some());
        }
        size_at(self.link.as_ref()?)
    }

    /// Waits until the kernel's size is no older than `first`. Returns the latest attributes.
    pub(super) async fn adopt(mut self, mount: &MountRef, first: Attr) -> Result<Attr, FsError> {
        let sizes = &self.kernel.sizes;
        if !sizes.may_be_below(self.file.0, first.size) && !sizes.may_be_above(self.file.0, first.size) {
            return Ok(first);
        }
        let mut latest = first;
        while let Some(size) = self.size() {
            if self.refreshes > 0 && size != latest.size {
                latest = mount.getattr(&Caller::ROOT, first.inode).await?;
            }
            if (first.size.min(latest.size)..=first.size.max(latest.size)).contains(&size) {
                if size == latest.size {
                    self.confirm(mount, &latest);
                }
                break;
            }
            self.refresh(size).await?;
        }
        Ok(latest)
    }

    /// The second look at the lease finds a recall that has come just before the record.
    fn confirm(&self, mount: &MountRef, attr: &Attr) {
        if !mount.attr_ttl(attr).is_zero() {
            self.kernel.sizes.confirm(self.file.0);
        }
        if mount.attr_ttl(attr).is_zero() {
            self.kernel.sizes.recall(self.file.0);
        }
    }

    /// May a read end at `end`? The kernel fills it with zeros up to its own size. If not, the read must start again.
    pub(super) async fn allows_end(&mut self, end: u64) -> Result<bool, FsError> {
        if !self.kernel.sizes.may_be_above(self.file.0, end) {
            return Ok(true);
        }
        match self.size() {
            Some(size) if size > end => return self.refresh(size).await.map(|()| false),
            Some(_) => self.kernel.sizes.lower(self.file.0, end),
            None => {}
        }
        Ok(true)
    }

    async fn refresh(&mut self, outdated: u64) -> Result<(), FsError> {
        self.refreshes += 1;
        if self.refreshes > REFRESHES_MAX {
            return Err(FsError::Io { what: "the kernel keeps ignoring a new size".to_owned() });
        }
        let Some(link) = self.link.clone() else { return Ok(()) };
        self.kernel.drop_attributes(self.file);
        let root = Caller::ROOT;
        let mut child = pin!(look_up(&link, &root));
        // After it has set the size, the child waits for the pages that this request keeps locked.
        while timeout(POLL_PAUSE, &mut child).await.is_err() && self.size() == Some(outdated) {}
        Ok(())
    }
}
