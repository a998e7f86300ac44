//! The inodes that the kernel has, from the first reply that names one until its FORGET. Does no I/O.
//!
//! The kernel uses inodes without opening them: as working directories, FIFOs, bind mounts and `O_PATH` descriptors.

use bytes::Bytes;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{AclKind, AclSummary, Attr, FileKind, Name};
use std::collections::BTreeMap;

/// A directory, and a name in it.
pub(super) type Entry = (InodeId, Name);

/// The mode without the set-ID bits, which a write clears.
const ACCESS_BITS: u16 = 0o1777;

/// Max hard links that one lookup examines.
const OTHER_NAMES_MAX: usize = 16;

struct KnownInode {
    /// The kernel's reference count.
    lookups: u64,
    /// As last sent.
    attr: Attr,
    /// The names that the kernel may have for it. Another mount may have removed them.
    names: Vec<Entry>,
    /// Its version when a name was last found to be right. `None` if it was reached only through a file handle.
    named_version: Option<u64>,
    /// The access ACL as last sent.
    acl: Option<Bytes>,
    /// The owner, the mode or the ACL has changed, so the kernel may have checked a request against the former.
    had_other_permissions: bool,
    /// This mount has removed a name of it.
    is_unlinked: bool,
}

impl KnownInode {
    fn has_other_acl(&self, acl: Option<&Bytes>) -> bool {
        self.acl.is_some() && self.acl.as_ref() != acl
    }
}

/// `Hold` keeps a removed inode at the leader.
pub(super) struct KnownInodes<Hold> {
    inodes: BTreeMap<InodeId, Box<KnownInode>>,
    entries: BTreeMap<Entry, InodeId>,
    holds: BTreeMap<InodeId, Hold>,
}

impl<Hold> KnownInodes<Hold> {
    pub(super) fn new() -> Self {
        Self { inodes: BTreeMap::new(), entries: BTreeMap::new(), holds: BTreeMap::new() }
    }

    /// Counts a reference. Call it before the reply, which a FORGET may follow at once.
    pub(super) fn looked_up(&mut self, attr: &Attr, entry: Option<&Entry>) {
        let new = || KnownInode {
            lookups: 0,
            attr: *attr,
            names: Vec::new(),
            named_version: None,
            acl: None,
            had_other_permissions: false,
            is_unlinked: false,
        };
        self.inodes.entry(attr.inode).or_insert_with(|| Box::new(new())).lookups += 1;
        self.update(attr);
        if let Some(entry) = entry {
            self.bind(entry, attr.inode);
            self.confirm_name(attr);
        }
    }

    pub(super) fn update(&mut self, attr: &Attr) {
        if let Some(known) = self.inodes.get_mut(&attr.inode) {
            known.had_other_permissions |= !has_same_permissions(&known.attr, attr);
            known.attr = *attr;
        }
    }

    pub(super) fn sent_acl(&mut self, inode: InodeId, acl: Option<&Bytes>) {
        if let Some(known) = self.inodes.get_mut(&inode) {
            known.had_other_permissions |=
                acl.is_some() != known.attr.acls.has(AclKind::Access) || known.has_other_acl(acl);
            known.acl = acl.cloned();
        }
    }

    /// Records the reply to a chmod or chown. The kernel always applies it, and forgets the ACL.
    pub(super) fn changed(&mut self, attr: &Attr) {
        if let Some(known) = self.inodes.get_mut(&attr.inode) {
            known.had_other_permissions = false;
            known.acl = None;
            known.attr = *attr;
        }
    }

    /// Returns the hold that ends with the last reference.
    pub(super) fn forget(&mut self, inode: InodeId, lookups: u64) -> Option<Hold> {
        let known = self.inodes.get_mut(&inode)?;
        known.lookups = known.lookups.saturating_sub(lookups);
        if known.lookups > 0 {
            return None;
        }
        for entry in self.inodes.remove(&inode)?.names {
            self.entries.remove(&entry);
        }
        self.holds.remove(&inode)
    }

    fn bind(&mut self, entry: &Entry, inode: InodeId) {
        if self.resolve(entry) == Some(inode) {
            return;
        }
        self.unbind(entry);
        let Some(known) = self.inodes.get_mut(&inode) else { return };
        // The kernel moves a directory to its new name.
        if known.attr.kind == FileKind::Directory
            && let Some(former) = known.names.pop()
        {
            self.entries.remove(&former);
        }
        if known.names.is_empty() {
            known.names.reserve_exact(1);
        }
        known.names.push(entry.clone());
        self.entries.insert(entry.clone(), inode);
        // A cached name delays the FORGET for any time, and with it the release of the space.
        self.holds.remove(&inode);
    }

    pub(super) fn unbind(&mut self, entry: &Entry) -> Option<InodeId> {
        let inode = self.entries.remove(entry)?;
        self.inodes.get_mut(&inode)?.names.retain(|name| name != entry);
        Some(inode)
    }

    pub(super) fn rename(&mut self, source: &Entry, target: &Entry, exchanges: bool) {
        let moved = self.unbind(source);
        if !exchanges {
            self.unlink(target);
        } else if let Some(replaced) = self.unbind(target) {
            self.bind(source, replaced);
        }
        if let Some(moved) = moved {
            self.bind(target, moved);
        }
    }

    pub(super) fn resolve(&self, entry: &Entry) -> Option<InodeId> {
        self.entries.get(entry).copied()
    }

    /// The names that the kernel may have for an inode, apart from this one.
    pub(super) fn other_names(&self, inode: InodeId, entry: &Entry) -> Vec<Entry> {
        let names = self.inodes.get(&inode).into_iter().flat_map(|known| &known.names);
        names.filter(|name| *name != entry).take(OTHER_NAMES_MAX).cloned().collect()
    }

    /// The inode that needs a hold if this name is removed. The leader keeps no directories.
    pub(super) fn last_named_by(&self, entry: &Entry) -> Option<InodeId> {
        let known = self.inodes.get(&self.resolve(entry)?)?;
        (known.names.len() == 1 && known.attr.kind != FileKind::Directory).then_some(known.attr.inode)
    }

    /// Keeps the hold of an inode without a name. Returns a hold that is not needed.
    pub(super) fn keep(&mut self, inode: InodeId, hold: Hold) -> Option<Hold> {
        match self.inodes.get(&inode) {
            Some(known) if known.names.is_empty() => self.holds.insert(inode, hold),
            _ => Some(hold),
        }
    }

    pub(super) fn take_hold_if(&mut self, inode: InodeId, is_wanted: impl Fn(&Hold) -> bool) -> Option<Hold> {
        if is_wanted(self.holds.get(&inode)?) { self.holds.remove(&inode) } else { None }
    }

    pub(super) fn contains(&self, inode: InodeId) -> bool {
        self.inodes.contains_key(&inode)
    }

    /// Records that this mount has removed a name.
    pub(super) fn unlink(&mut self, entry: &Entry) {
        if let Some(known) = self.unbind(entry).and_then(|inode| self.inodes.get_mut(&inode)) {
            known.is_unlinked = true;
        }
    }

    pub(super) fn is_unlinked(&self, inode: InodeId) -> bool {
        self.inodes.get(&inode).is_some_and(|known| known.is_unlinked)
    }

    /// The attributes of an inode that the leader has deleted. A regular file has none: its size may have changed.
    pub(super) fn removed(&self, inode: InodeId) -> Option<Attr> {
        let attr = self.inodes.get(&inode)?.attr;
        let mode = attr.acls.safe_mode(attr.mode);
        (attr.kind != FileKind::Regular).then_some(Attr { links: 0, mode, acls: AclSummary::NONE, ..attr })
    }

    /// Has the kernel certainly checked its pending requests against this owner, mode and access ACL?
    pub(super) fn knows_permissions(&self, current: &Attr, acl: Option<&Bytes>) -> bool {
        self.inodes.get(&current.inode).is_some_and(|known| {
            !known.had_other_permissions
                && has_same_permissions(&known.attr, current)
                && !known.has_other_acl(acl)
        })
    }

    pub(super) fn last_sent_size(&self, inode: InodeId) -> Option<u64> {
        Some(self.inodes.get(&inode)?.attr.size)
    }

    pub(super) fn name_of(&self, directory: InodeId) -> Option<Entry> {
        self.inodes.get(&directory)?.names.first().cloned()
    }

    /// The directory directly below `root` that has this inode, as far as the kernel's names show it.
    pub(super) fn top_directory(&self, mut inode: InodeId, root: InodeId) -> Option<InodeId> {
        // Renames on other mounts can leave a cycle.
        for _ in 0..self.inodes.len() {
            let (parent, _) = self.inodes.get(&inode)?.names.first()?;
            if *parent == root {
                return Some(inode);
            }
            inode = *parent;
        }
        None
    }

    /// A move changes a directory's version.
    pub(super) fn may_have_moved(&self, current: &Attr) -> bool {
        let named_version = self.inodes.get(&current.inode).and_then(|known| known.named_version);
        current.kind == FileKind::Directory && named_version.is_some_and(|version| version < current.version)
    }

    /// Makes the next request look for the directory again.
    pub(super) fn invalidate_name(&mut self, directory: InodeId) {
        if let Some(entry) = self.name_of(directory) {
            self.unbind(&entry);
        }
        if let Some(known) = self.inodes.get_mut(&directory) {
            known.named_version = Some(0);
        }
    }

    /// Forgets holds and versions, which mean nothing in another region.
    pub(super) fn leave_region(&mut self) {
        self.holds.clear();
        self.inodes.values_mut().flat_map(|known| &mut known.named_version).for_each(|version| *version = 0);
    }

    pub(super) fn confirm_name(&mut self, attr: &Attr) {
        if let Some(known) = self.inodes.get_mut(&attr.inode) {
            known.named_version = Some(attr.version);
        }
    }
}

fn has_same_permissions(one: &Attr, other: &Attr) -> bool {
    one.uid == other.uid
        && one.gid == other.gid
        && one.mode & ACCESS_BITS == other.mode & ACCESS_BITS
        && one.acls.has(AclKind::Access) == other.acls.has(AclKind::Access)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::time::WallTime;

    const FILE: InodeId = InodeId::UNUSED;

    fn file(uid: u32) -> Attr {
        Attr {
            inode: FILE,
            kind: FileKind::Regular,
            mode: 0o644,
            links: 1,
            uid,
            gid: 0,
            size: 0,
            atime: WallTime(0),
            mtime: WallTime(0),
            ctime: WallTime(0),
            version: 1,
            class: Default::default(),
            blocks: 0,
            rdev: 0,
            flags: Default::default(),
            acls: AclSummary::NONE,
            may_have_xattrs: false,
            replacements: 0,
        }
    }

    fn entry(name: &'static str) -> Entry {
        (InodeId::ROOT, Name::new(name).unwrap())
    }

    #[test]
    fn a_hold_lasts_from_the_last_name_to_the_last_reference() {
        let mut known = KnownInodes::new();
        ["a", "a", "b"].into_iter().for_each(|name| known.looked_up(&file(1), Some(&entry(name))));
        assert_eq!(known.last_named_by(&entry("a")), None);
        known.unbind(&entry("a"));
        assert_eq!(known.keep(FILE, "early"), Some("early"));
        known.rename(&entry("b"), &entry("c"), false);
        assert_eq!(known.last_named_by(&entry("c")), Some(FILE));
        known.unbind(&entry("c"));
        assert_eq!(known.keep(FILE, "hold"), None);
        assert_eq!([known.forget(FILE, 2), known.forget(FILE, 1)], [None, Some("hold")]);
        assert!(known.inodes.is_empty() && known.entries.is_empty() && known.holds.is_empty());
    }

    #[test]
    fn only_a_change_through_this_kernel_makes_a_new_owner_certain() {
        let mut known = KnownInodes::<()>::new();
        known.looked_up(&file(1), None);
        assert!(known.knows_permissions(&file(1), None) && !known.knows_permissions(&file(2), None));
        known.update(&file(2));
        assert!(!known.knows_permissions(&file(2), None));
        known.changed(&file(2));
        assert!(known.knows_permissions(&file(2), None));
        assert!(!known.knows_permissions(&Attr { mode: file(2).mode ^ 0o004, ..file(2) }, None));
    }
}
