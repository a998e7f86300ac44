//! Extended attributes: one record for each, in the order of inodes and names.

use super::inode::take_id;
use crate::State;
use crate::store::record::{Reader, Sink, StateRecord};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{XATTR_VALUE_BYTES_MAX, XattrName};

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

impl State {
    /// Takes its capabilities from a program whose contents or owner change.
    pub(crate) fn remove_file_capabilities(&mut self, inode: InodeId) {
        if self.xattrs_of(inode).next().is_some() {
            self.xattrs.remove(&XattrKey::new(inode, &XattrName::file_capabilities()));
        }
    }
}

impl StateRecord for Xattr {
    type Key = XattrKey;
    const TABLE: u8 = 8;

    fn put<S: Sink>(&self, key: &XattrKey, sink: &mut S) {
        sink.u64(key.inode.raw());
        sink.bytes(&key.name);
        sink.long(&self.0);
    }

    fn take(reader: &mut Reader<'_>) -> Result<(XattrKey, Self), &'static str> {
        let inode = take_id(reader, "inode of an extended attribute")?;
        let name = reader.bytes("name of an extended attribute")?;
        let name = XattrName::new(name.to_vec()).ok().filter(|name| name.acl_kind().is_none());
        let name = name.ok_or("name of an extended attribute")?;
        let value = reader.long("value of an extended attribute")?;
        if value.len() > XATTR_VALUE_BYTES_MAX {
            return Err("value of an extended attribute");
        }
        Ok((XattrKey::new(inode, &name), Self(value.into())))
    }
}
