//! Extended attributes: one record for each, in the order of inodes and names.

use crate::{Namespace, Result, State, fields};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::rules::effects::{XATTR_FREE_BYTES, charged_kib, check_xattr};
use mooseng_core::namespace::{Acl, Op, XATTR_VALUE_BYTES_MAX, XattrMode, XattrName};
use mooseng_core::plant;
use mooseng_core::time::WallTime;
use mooseng_meta_store::{keyed_records, slot_keys};

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct XattrKey {
    pub(crate) inode: InodeId,
    name: Box<[u8]>,
}

impl XattrKey {
    pub(crate) fn new(inode: InodeId, name: &XattrName) -> Self {
        Self { inode, name: name.as_bytes().into() }
    }

    /// A key that sorts before all attributes of the inode.
    pub(crate) fn first(inode: InodeId) -> Self {
        Self { inode, name: Box::default() }
    }

    pub(crate) fn name(&self) -> &[u8] {
        &self.name
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Xattr(pub(crate) Box<[u8]>);

slot_keys! { XattrKey: |key| key.inode.slot(); }
fields!(closed struct XattrKey { inode, name }
    where |key| XattrName::new(key.name.to_vec()).is_ok_and(|name| name.acl_kind().is_none()));
fields!(struct Xattr { 0 } where |value| value.0.len() <= XATTR_VALUE_BYTES_MAX);
keyed_records! { 8 => Xattr: XattrKey, }

impl Namespace {
    /// The name and the length of each attribute.
    pub(crate) fn xattr_lengths(&self, inode: InodeId) -> impl Iterator<Item = (&[u8], usize)> {
        self.xattrs_of(inode).map(|(key, xattr)| (key.name(), xattr.0.len()))
    }

    /// Counts what the inode's record must have as `xattr_kib`.
    pub(crate) fn count_xattr_kib(&self, inode: InodeId) -> u8 {
        charged_kib(self.xattr_lengths(inode)).saturating_add(self.acls_kib(inode))
    }

    /// By how much this operation would raise what an inode's attributes and ACLs count in quotas.
    pub(crate) fn xattr_growth(
        &self,
        inode: InodeId,
        name: &XattrName,
        value: &[u8],
        mode: XattrMode,
    ) -> u64 {
        let [before, after] = match name.acl_kind() {
            Some(kind) => {
                let acl = Acl::decode(value).ok().flatten();
                [self.acl_kib(inode, kind), acl.as_ref().map_or(0, Acl::charged_kib)]
            }
            None => {
                let after = check_xattr(self.xattr_lengths(inode), name, value, mode);
                [charged_kib(self.xattr_lengths(inode)), after.unwrap_or(0)]
            }
        };
        u64::from(after.saturating_sub(before)) << 10
    }

    /// What the attributes and ACLs of an inode count in quotas.
    pub(crate) fn xattr_bytes(&self, inode: InodeId) -> u64 {
        self.inodes.get(&inode).map_or(0, |record| record.charged_bytes() - record.size())
    }

    /// Would this operation leave an inode with more attributes than quotas give for free?
    pub fn sets_large_xattr(&self, op: &Op) -> bool {
        let Op::SetXattr { inode, name, value, mode } = op else { return false };
        value.len() > XATTR_FREE_BYTES
            || check_xattr(self.xattr_lengths(*inode), name, value, *mode).is_ok_and(|kib| kib > 0)
    }

    /// Takes its capabilities from a program whose contents or owner change.
    pub(crate) fn remove_file_capabilities(&mut self, inode: InodeId) {
        if self.xattrs_of(inode).next().is_some() {
            self.xattrs.remove(&XattrKey::new(inode, &XattrName::file_capabilities()));
        }
    }
}

impl State {
    /// Checks that the quotas admit this many more bytes of attributes or ACLs.
    pub(super) fn check_xattr_growth(&mut self, inode: InodeId, growth: u64, time: WallTime) -> Result<()> {
        if plant!("xattrs-evade-quota", growth > 0, false) {
            self.check_owners_of_growth(inode, growth, time)?;
            self.check_growth(inode, growth, time)?;
        }
        Ok(())
    }

    /// Call this after a change of an inode's attributes or ACLs.
    pub(crate) fn charge_xattrs(&mut self, inode: InodeId) {
        let kib = self.namespace.count_xattr_kib(inode);
        self.change_inode(inode, |record| record.xattr_kib = kib);
    }
}
