//! Decides what enters the trash, and writes its records.

use super::queues::extra_memory;
use super::records::{RemovedDirectory, bucket};
use super::{RemovedName, TrashedInode};
use crate::{Data, EntryKey, EntryRecord, Inode, Keyed, Namespace, State, Trash, volumes};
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
    /// The nearest quota over the name.
    pub(crate) quota: Option<InodeId>,
    pub(crate) time: WallTime,
    pub(crate) is_replaced: bool,
}

fn removed_directory(
    namespace: &Namespace,
    id: InodeId,
    mut record: Inode,
    parent: InodeId,
    time: WallTime,
) -> Box<RemovedDirectory> {
    probe!("a directory enters the trash");
    record.set_parent(parent);
    record.changed(time);
    let xattrs =
        namespace.xattrs_of(id).map(|(key, xattr)| Keyed { key: key.clone(), record: xattr.clone() });
    Box::new(RemovedDirectory {
        acls: record.acls.kinds().filter_map(|kind| namespace.acls().keyed((id, kind))).collect(),
        xattrs: xattrs.collect(),
        inode: Keyed { key: id, record },
    })
}

impl Trash {
    /// Would a restore bring back a file that this one has replaced? That keeps at most one young file for each old one.
    fn is_last_save(&self, removed: &RemovedEntry<'_>) -> bool {
        let name = removed.name.as_bytes();
        let newest = || self.removed_in(removed.directory, bucket(name)).next();
        !removed.is_replaced
            && !self.removed_names.is_empty()
            && newest().is_some_and(|(_, newest)| newest.is_replaced && newest.entry.name() == name)
    }

    /// Keeps an inode until `expiry`. A file must still count the name, and a directory must still exist.
    pub(crate) fn trash_inode(
        &mut self,
        data: &Data,
        namespace: &Namespace,
        (inode, directory): (InodeId, InodeId),
        quota: InodeId,
        expiry: WallTime,
        time: WallTime,
    ) {
        let Some(record) = namespace.inodes().get(&inode) else { return };
        let version = if record.kind == FileKind::Regular && record.links > 1 { record.version() } else { 0 };
        let earlier = self.trashed_inodes.get(&(inode, directory));
        let trashed = TrashedInode {
            removed: time,
            expiry: earlier.map_or(expiry, |earlier| earlier.expiry.max(expiry)),
            quota,
            owner: record.uid,
            version,
            xattrs_hash: if version == 0 { 0 } else { namespace.xattrs_hash(inode) },
            bytes: None,
            extra_memory: if record.is_directory() { extra_memory(data, namespace, inode) } else { 0 },
            directory: record
                .is_directory()
                .then(|| removed_directory(namespace, inode, record.clone(), directory, time)),
        };
        self.put_trashed(inode, directory, trashed);
    }

    pub(super) fn count_hidden(
        &mut self,
        data: &Data,
        namespace: &Namespace,
        file: InodeId,
        bytes: Option<u64>,
    ) {
        if let Some((directory, trashed)) = self.first_trashed(file) {
            let extra_memory = if bytes.is_some() { extra_memory(data, namespace, file) } else { 0 };
            self.put_trashed(file, directory, TrashedInode { bytes, extra_memory, ..trashed.clone() });
        }
    }
}

impl State {
    /// The record for [`Self::trash_name`], unless the name skips the trash.
    pub(crate) fn removed_name(&self, removed: &RemovedEntry<'_>) -> Option<RemovedName> {
        let RemovedEntry { name, inode, record, user, time, is_replaced, .. } = *removed;
        let expiry = self.expiry_of(removed)?;
        let entry = EntryRecord::new(name, inode, record.kind);
        let time = WallTime(time.0 - time.0 % MILLISECOND);
        let quota =
            removed.quota.filter(|_| plant!("trash-knows-only-users", true, false)).unwrap_or_default();
        Some(RemovedName { entry, quota, owner: record.uid, user, time, removed: time, expiry, is_replaced })
    }

    /// Adds it as the newest of its name, if a cookie is left. Returns the expiry for [`Self::trash_inode`].
    pub(crate) fn trash_name(&mut self, directory: InodeId, mut name: RemovedName) -> Option<WallTime> {
        let expiry = name.expiry;
        let cookies = bucket(name.entry.name());
        let mut cookie = *cookies.end();
        if let Some((newest_cookie, newest)) = self.trash.removed_in(directory, cookies.clone()).next() {
            probe!("the trash has several files of one name");
            cookie = Some(newest_cookie - 1).filter(|cookie| cookies.contains(cookie))?;
            name.time = name.time.max(WallTime(newest.time.0.saturating_add(MILLISECOND)));
        }
        self.trash.put_removed_name(EntryKey { directory, cookie }, name);
        self.keep_for_trash(directory, expiry);
        Some(expiry)
    }

    /// If the directory is removed, it stays in the trash at least until `expiry`.
    pub(crate) fn keep_for_trash(&mut self, directory: InodeId, expiry: WallTime) {
        if self.namespace.directory(directory).is_ok_and(|record| record.trash_expiry() < expiry) {
            self.namespace.change_inode(&directory, |record| record.set_trash_expiry(expiry));
        }
    }

    fn expiry_of(&self, removed: &RemovedEntry<'_>) -> Option<WallTime> {
        let RemovedEntry { directory, inode, record, time, .. } = *removed;
        let mut expiry = time;
        let mut may_have_trash = false;
        if record.is_directory() && plant!("directory-expires-before-its-trash", true, false) {
            expiry = expiry.max(record.trash_expiry());
            // `time` is that of one clock. Only a purge may decide that the trash in it has expired.
            may_have_trash = record.trash_expiry().0 > 0 && !self.has_empty_trash(inode);
        }
        if record.age_seconds(time) >= self.config.trash_age_min || self.trash.is_last_save(removed) {
            let Retention(seconds) = self.retention(directory)?;
            // A queued change has the time of its mount, whose clock may be behind.
            let start = if seconds > 0 { time.max(self.clock().time()) } else { time };
            expiry = expiry.max(WallTime(start.0.saturating_add(i64::from(seconds) * SECOND)));
        }
        let is_needed = expiry > time || may_have_trash;
        (is_needed && !volumes::is_root(inode) && !self.is_in_cache(inode)).then_some(expiry)
    }

    fn is_in_cache(&self, inode: InodeId) -> bool {
        let member = inode.volume().and_then(|volume| self.volume_member(volume));
        member.is_some_and(|member| member.limits.cache_bytes_max.is_some())
    }

    /// Takes the place of an orphan's deletion, if it is in the trash. Returns whether it is.
    pub(crate) fn hide_if_trashed(&mut self, file: InodeId) -> bool {
        if !self.trash.is_trashed(file) || plant!("trashed-file-collected", false, true) {
            return false;
        }
        probe!("a closed file stays in the trash");
        self.forget_orphan(file);
        self.locks.forget(file);
        let bytes = self.namespace.change_inode(&file, Inode::hide).map(|record| record.covered());
        self.trash.count_hidden(&self.data, &self.namespace, file, bytes);
        true
    }

    /// For a removed inode that a merge or a recovery brings back. Its removed names are no longer shown.
    pub(crate) fn take_out_of_trash(&mut self, inode: InodeId) {
        while let Some(directory) = self.trash.removed_from(inode) {
            self.trash.take_trashed(inode, directory);
        }
        self.last_moves.forget(&self.trash, &self.namespace, inode);
    }
}
