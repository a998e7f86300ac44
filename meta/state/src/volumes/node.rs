//! Converts between the records of an inode and the attributes that regions share.

use super::{Result, View, Volume, malformed, require};
use crate::{Inode, Xattr, XattrKey};
use bytes::Bytes;
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::rules::effects::MODE_MASK;
use mooseng_core::namespace::{Acl, AclKind, FileKind, Name, XATTR_VALUE_BYTES_MAX, XattrName};
use mooseng_volume::{Attribute, Node, Place, VolumeStore};

impl<'a> View<'a> {
    /// The inodes of the tree and the orphans, in the order of their ids.
    pub(super) fn inodes_after(
        self,
        after: Option<InodeId>,
    ) -> impl Iterator<Item = (InodeId, &'a Inode)> + use<'a> {
        let table = self.state.namespace.inodes().partition(self.id.slot());
        let inodes = table.into_iter().flat_map(move |table| table.iter_starting(after.as_ref()));
        inodes
            .map(|(id, record)| (*id, record))
            .filter(move |(id, _)| Some(*id) != after && self.is_inside(*id))
    }

    pub(super) fn inode(self, id: InodeId) -> Result<&'a Inode> {
        require(self.is_inside(id), "an inode outside the volume")?;
        // The trash is regional, so the rules must not see it.
        let record = self.state.namespace.inodes().get(&id).filter(|record| !record.is_hidden());
        record.ok_or_else(|| malformed("an inode does not exist"))
    }

    pub(super) fn lookup(self, place: &Place) -> Option<InodeId> {
        self.inode(place.directory).ok()?;
        self.state.find(place.directory, &place.name).ok().map(|(_, inode)| inode)
    }

    /// The first entry of a directory after a cookie, with its own cookie.
    pub(super) fn entry_after(self, directory: InodeId, cookie: u64) -> Option<(u64, Place, InodeId)> {
        let (cookie, entry) = self.state.namespace.entries_after(directory, cookie).next()?;
        Some((cookie, Place { directory, name: Name::new(entry.name().to_vec()).ok()? }, entry.inode()))
    }

    /// All attributes but the extended ones, always in the same order.
    pub(super) fn basic_attributes(self, id: InodeId, record: &Inode) -> Vec<Attribute> {
        let [access_acl, default_acl] = AclKind::ALL.map(|kind| {
            self.state.namespace.acl(id, record, kind).map(|acl| acl.encode()).unwrap_or_default()
        });
        let mut attributes = vec![
            Attribute::Permissions {
                uid: record.uid,
                gid: record.gid,
                mode: record.mode,
                access_acl,
                default_acl,
            },
            Attribute::Flags(record.flags()),
            Attribute::Mtime(record.mtime),
            Attribute::Ctime(record.ctime),
        ];
        if record.is_directory() {
            attributes.push(Attribute::Quota(self.state.quotas.get(id).unwrap_or_default().limits));
        }
        attributes
    }

    pub(super) fn xattr(self, id: InodeId, name: XattrName) -> Attribute {
        let xattr = self.state.namespace.xattrs().get(&XattrKey::new(id, &name)).map(|xattr| &xattr.0);
        Attribute::Xattr { name, value: xattr.map(|value| Bytes::copy_from_slice(value)) }
    }

    /// Leaves out what this region alone has done to an orphan.
    pub(super) fn node(self, id: InodeId) -> Option<Node> {
        let record = self.inode(id).ok()?;
        if let Some(original) = self.original(id) {
            return Some(original.node);
        }
        let mut attributes = self.basic_attributes(id, record);
        let xattrs = self.state.namespace.xattrs_of(id);
        let names = xattrs.filter_map(|(key, _)| XattrName::new(key.name().to_vec()).ok());
        attributes.extend(names.map(|name| self.xattr(id, name)));
        let target = self.state.namespace.targets().get(&id).and_then(|target| target.target().ok());
        Some(Node { kind: record.kind, rdev: record.attr(id).rdev, target, attributes })
    }
}

impl Volume<'_> {
    /// Changes no time by itself.
    pub(super) fn set_attribute(&mut self, id: InodeId, value: &Attribute) -> Result<()> {
        let mut record = self.view().inode(id)?.clone();
        match value {
            Attribute::Permissions { uid, gid, mode, access_acl, default_acl } => {
                let decode = |acl: &Bytes| Acl::decode(acl).map_err(|_| malformed("an invalid ACL"));
                let access = decode(access_acl)?.filter(Acl::is_extended);
                let default = decode(default_acl)?;
                require(access.is_none() || record.kind != FileKind::Symlink, "an ACL of a symbolic link")?;
                require(default.is_none() || record.is_directory(), "a default ACL of a file")?;
                for (kind, acl) in AclKind::ALL.into_iter().zip([access, default]) {
                    record.acls = self.state.namespace.store_acl(id, kind, acl);
                }
                record.uid = *uid;
                record.gid = *gid;
                record.mode = mode & MODE_MASK;
            }
            Attribute::Flags(flags) => record.set_flags(*flags),
            Attribute::Mtime(time) => record.mtime = *time,
            Attribute::Ctime(time) => record.ctime = *time,
            Attribute::Quota(limits) => {
                let is_valid = limits.is_valid() && (record.is_directory() || limits.is_unlimited());
                require(is_valid, "an invalid quota")?;
                self.state.quotas.set(&self.state.layout, &self.state.scalars, id, *limits);
            }
            Attribute::Xattr { name, value: None } => {
                self.state.namespace.remove_xattr(&XattrKey::new(id, name))
            }
            Attribute::Xattr { name, value: Some(value) } => {
                let is_valid = name.acl_kind().is_none() && value.len() <= XATTR_VALUE_BYTES_MAX;
                require(is_valid, "an invalid extended attribute")?;
                self.state.namespace.insert_xattr(XattrKey::new(id, name), Xattr(value[..].into()));
                record.mark_xattrs();
            }
        }
        self.state.namespace.insert_inode(id, record);
        if let Attribute::Xattr { .. } | Attribute::Permissions { .. } = value {
            self.state.charge_xattrs(id);
        }
        Ok(())
    }

    pub(super) fn remove_xattrs(&mut self, id: InodeId) {
        let keys = Vec::from_iter(self.state.namespace.xattrs_of(id).map(|(key, _)| key.clone()));
        for key in keys {
            self.state.namespace.remove_xattr(&key);
        }
        self.state.charge_xattrs(id);
    }

    /// Keeps this region from allocating an id that it has used in a history that it has lost.
    pub(super) fn skip_past(&mut self, id: InodeId) {
        let next = self.state.next_id(self.region.get(), IdKind::File, self.id.slot());
        let is_own = id.region() == self.region.get() && self.view().is_inside(id);
        if is_own && next.is_some_and(|next| next.counter() <= id.counter()) {
            self.state.namespace.reserve_id(id);
        }
    }
}

impl VolumeStore for Volume<'_> {
    fn lookup(&self, place: &Place) -> Option<InodeId> {
        self.view().lookup(place)
    }

    fn entries(&self, directory: InodeId, limit: usize) -> Vec<(Name, InodeId)> {
        if !self.view().is_inside(directory) {
            return Vec::new();
        }
        let entries = self.state.namespace.entries_after(directory, 0).take(limit);
        entries
            .filter_map(|(_, entry)| Some((Name::new(entry.name().to_vec()).ok()?, entry.inode())))
            .collect()
    }

    fn node(&self, inode: InodeId) -> Option<Node> {
        self.view().node(inode)
    }

    fn allocate(&mut self) -> Option<InodeId> {
        let id = self.state.next_id(self.region.get(), IdKind::File, self.id.slot())?;
        self.state.namespace.reserve_id(id);
        Some(id)
    }
}
