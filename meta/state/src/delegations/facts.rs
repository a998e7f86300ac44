//! Shows the state to the rules that predict a local change.

use crate::State;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::rules::Facts;
use mooseng_core::namespace::{Acl, AclKind, Attr, Name, XattrName};

impl Facts for State {
    fn attr(&self, inode: InodeId) -> Option<Attr> {
        State::attr(self, inode)
    }

    fn entry(&self, parent: InodeId, name: &Name) -> Option<Option<InodeId>> {
        self.layout.owns(parent).then(|| self.find(parent, name).ok().map(|(_, inode)| inode))
    }

    fn acl(&self, inode: InodeId, kind: AclKind) -> Option<Acl> {
        self.namespace.acl(inode, self.namespace.inodes().get(&inode)?, kind)
    }

    fn xattr_sizes(&self, inode: InodeId) -> Option<Vec<(XattrName, usize)>> {
        let xattrs = self.namespace.xattrs_of(inode);
        xattrs.map(|(key, xattr)| Some((XattrName::new(key.name().to_vec()).ok()?, xattr.0.len()))).collect()
    }

    fn directory_of(&self, file: InodeId) -> Option<InodeId> {
        self.namespace.inodes().get(&file)?.named_in()
    }

    fn is_empty(&self, directory: InodeId) -> Option<bool> {
        self.layout.owns(directory).then(|| self.namespace.is_empty_directory(directory))
    }
}
