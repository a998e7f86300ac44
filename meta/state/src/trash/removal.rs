//! Decides what enters the trash, and writes its records.

use super::records::{RemovedDirectory, bucket};
use super::{RemovedName, TrashedInode};
use crate::{EntryKey, EntryRecord, Inode, Keyed, State, volumes};
use mooseng_core::history::Retention;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{FileKind, Name};
use mooseng_core::time::WallTime;
use mooseng_core::{plant, probe};

const MILLISECOND: i64 = 1_000_000;
const SECOND: i64 = 1_000 * MILLISECOND;

/// A name that goes without being moved. Its directory is in this group.
pub(crate) struct RemovedEntry<'a> {
    pub(crate) directory: InodeId,
    pub(crate) name: &'a Name,
    pub(crate) inode: InodeId,
    pub(crate) record: &'a Inode,
    pub(crate) user: u32,
    pub(crate) time: WallTime,
}

impl State {
    /// Puts a name into the trash, unless it skips that. Returns the expiry for [`Self::trash_inode`].
    pub(crate) fn trash_name(&mut self, removed: &RemovedEntry<'_>) -> Option<WallTime> {
        let RemovedEntry { directory, name, inode, record, user, time } = *removed;
        let expiry = self.expiry_of(removed)?;
        let cookies = bucket(name.as_bytes());
        let mut cookie = *cookies.end();
        let mut time = WallTime(time.0 - time.0 % MILLISECOND);
        if let Some((newest_cookie, newest)) = self.removed_in(directory, cookies.clone()).next() {
            probe!("the trash has several files of one name");
            cookie = Some(newest_cookie - 1).filter(|cookie| cookies.contains(cookie))?;
            time = time.max(WallTime(newest.time.0.saturating_add(MILLISECOND)));
        }
        let entry = EntryRecord::new(name, inode, record.kind);
        let name = RemovedName { entry, owner: record.uid, user, time, expiry };
        self.put_removed_name(EntryKey { directory, cookie }, name);
        if self.inodes.get(&directory).is_some_and(|parent| parent.trash_expiry() < expiry) {
            self.inodes.change(&directory, |parent| parent.set_trash_expiry(expiry));
        }
        Some(expiry)
    }

    fn expiry_of(&self, removed: &RemovedEntry<'_>) -> Option<WallTime> {
        let RemovedEntry { directory, inode, record, time, .. } = *removed;
        let mut expiry = time;
        if record.is_directory() && plant!("directory-expires-before-its-trash", true, false) {
            expiry = expiry.max(record.trash_expiry());
        }
        if record.age_seconds(time) >= self.config.trash_age_min {
            let Retention(seconds) = self.retention(directory)?;
            expiry = expiry.max(WallTime(time.0.saturating_add(i64::from(seconds) * SECOND)));
        }
        (expiry > time && !volumes::is_root(inode) && !self.is_in_cache(inode)).then_some(expiry)
    }

    fn is_in_cache(&self, inode: InodeId) -> bool {
        let member = inode.volume().and_then(|volume| self.volume_member(volume));
        member.is_some_and(|member| member.limits.cache_bytes_max.is_some())
    }

    /// Keeps an inode until `expiry`. A file must still count the name, and a directory must still exist.
    pub(crate) fn trash_inode(
        &mut self,
        inode: InodeId,
        directory: InodeId,
        expiry: WallTime,
        time: WallTime,
    ) {
        let Some(record) = self.inodes.get(&inode) else { return };
        let version = match self.first_trashed(inode) {
            Some((_, earlier)) => earlier.version,
            None if record.kind == FileKind::Regular && record.links > 1 => record.version(),
            None => 0,
        };
        let earlier = self.trashed_inodes.get(&(inode, directory));
        let trashed = TrashedInode {
            expiry: earlier.map_or(expiry, |earlier| earlier.expiry.max(expiry)),
            owner: record.uid,
            version,
            bytes: None,
            directory: record
                .is_directory()
                .then(|| self.removed_directory(inode, record.clone(), directory, time)),
        };
        self.put_trashed(inode, directory, trashed);
    }

    fn removed_directory(
        &self,
        id: InodeId,
        mut record: Inode,
        parent: InodeId,
        time: WallTime,
    ) -> Box<RemovedDirectory> {
        probe!("a directory enters the trash");
        record.set_parent(parent);
        record.changed(time);
        let xattrs = self.xattrs_of(id).map(|(key, xattr)| Keyed { key: key.clone(), record: xattr.clone() });
        Box::new(RemovedDirectory {
            acls: record.acls.kinds().filter_map(|kind| self.acls.keyed((id, kind))).collect(),
            xattrs: xattrs.collect(),
            inode: Keyed { key: id, record },
        })
    }

    /// Takes the place of an orphan's deletion, if it is in the trash. Returns whether it is.
    pub(crate) fn hide_if_trashed(&mut self, file: InodeId) -> bool {
        if !self.is_trashed(file) || plant!("trashed-file-collected", false, true) {
            return false;
        }
        probe!("a closed file stays in the trash");
        self.forget_orphan(file);
        self.forget_locks(file);
        let bytes = self.inodes.change(&file, Inode::hide).map(Inode::covered);
        self.count_hidden(file, bytes);
        true
    }

    pub(super) fn count_hidden(&mut self, file: InodeId, bytes: Option<u64>) {
        if let Some((directory, trashed)) = self.first_trashed(file) {
            self.put_trashed(file, directory, TrashedInode { bytes, ..trashed.clone() });
        }
    }

    /// For a removed inode that a merge or a recovery brings back. Its removed names are no longer shown.
    pub(crate) fn take_out_of_trash(&mut self, inode: InodeId) {
        while let Some(directory) = self.removed_from(inode) {
            self.take_trashed(inode, directory);
        }
    }
}
