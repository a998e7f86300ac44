//! Reads inodes and entries.

use crate::{Counter, EntryKey, EntryRecord, Inode, InodeWithAcl, Namespace, Result, Xattr, XattrKey};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Attr, FileKind, Refusal};
use mooseng_core::owner::{Owner, OwnerUse};
use mooseng_core::plant;
use mooseng_meta_store::summary::Summary;

impl Namespace {
    /// Unlinked inodes that are not collected yet, starting after `after`.
    pub fn orphans_from(&self, after: Option<InodeId>) -> impl Iterator<Item = InodeId> + '_ {
        self.orphans.iter_starting(after.as_ref()).map(|(id, _)| *id).filter(move |id| Some(*id) != after)
    }

    pub fn is_orphan(&self, inode: InodeId) -> bool {
        self.orphans.get(&inode).is_some()
    }

    /// Every inode that is not hidden, by slot and id.
    pub fn attrs(&self) -> impl Iterator<Item = Attr> + '_ {
        self.inodes.iter().filter(|(_, record)| !record.is_hidden()).map(|(id, record)| record.attr(*id))
    }

    /// All directory entries, as (directory, name, inode).
    pub fn names(&self) -> impl Iterator<Item = (InodeId, &[u8], InodeId)> + '_ {
        self.entries.iter().map(|(key, entry)| (key.directory, entry.name(), entry.inode()))
    }

    /// The inode that a directory entry refers to. It must exist, but this does not panic: crashing every
    /// replica at every start would make all other files unavailable, too.
    pub(crate) fn linked_inode(&self, inode: InodeId) -> Result<&Inode> {
        self.inodes.get(&inode).ok_or(Refusal::Stale)
    }

    /// Looks up a directory by its inode id.
    pub(crate) fn directory(&self, inode: InodeId) -> Result<InodeWithAcl<'_>> {
        let record = self.inode_with_acl(inode)?;
        if record.kind == FileKind::Directory { Ok(record) } else { Err(Refusal::NotDirectory) }
    }

    /// The entries of a directory after a cookie, in the order of their cookies.
    pub fn entries_after(
        &self,
        directory: InodeId,
        cookie: u64,
    ) -> impl Iterator<Item = (u64, &EntryRecord)> + '_ {
        let from = EntryKey { directory, cookie: cookie.saturating_add(1) };
        self.entries
            .iter_from(&from)
            .take_while(move |(key, _)| key.directory == directory && key.cookie > cookie)
            .map(|(key, entry)| (key.cookie, entry))
    }

    pub fn is_empty_directory(&self, directory: InodeId) -> bool {
        let first = self.entries.first_from(&EntryKey { directory, cookie: 0 });
        plant!(
            "control-emptiness-by-listing",
            first.is_none_or(|(key, _)| key.directory != directory),
            self.entries_after(directory, 0).next().is_none()
        )
    }

    /// The parent of a directory of this state. It may be in another group.
    pub fn recorded_parent(&self, directory: InodeId) -> Option<InodeId> {
        self.inodes.get(&directory).filter(|record| record.is_directory()).map(Inode::parent)
    }

    /// Reserves an id, so that it is never allocated again.
    pub(crate) fn reserve_id(&mut self, id: InodeId) {
        let next = Counter(id.counter() + 1);
        let before = self.counters.insert(id.birth_slot().get(), next);
        assert!(before.is_none_or(|before| before.0 <= id.counter()), "ids are allocated in order");
    }

    /// The extended attributes of an inode, in the order of their names.
    pub(crate) fn xattrs_of(&self, inode: InodeId) -> impl Iterator<Item = (&XattrKey, &Xattr)> {
        let walk = self.xattrs.iter_from(&XattrKey::first(inode));
        walk.take_while(move |(key, _)| key.inode == inode)
    }

    /// What an owner has in this group.
    pub fn owner_use(&self, owner: Owner) -> OwnerUse {
        self.inodes.owner_sums.total(&owner)
    }

    pub(crate) fn size_of(&self, file: InodeId) -> u64 {
        self.inodes.get(&file).map_or(0, Inode::charged_bytes)
    }

    pub(crate) fn xattrs_hash(&self, file: InodeId) -> u32 {
        self.xattrs_of(file).map(|(key, xattr)| Summary::of(key, xattr)).sum::<Summary>().hash as u32
    }
}
