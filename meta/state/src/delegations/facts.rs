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
        self.owns(parent).then(|| self.find(parent, name).ok().map(|(_, inode)| inode))
    }

    fn acl(&self, inode: InodeId, kind: AclKind) -> Option<Acl> {
        State::acl(self, inode, self.inodes.get(&inode)?, kind)
    }

    fn xattr_sizes(&self, inode: InodeId) -> Option<Vec<(XattrName, usize)>> {
        let xattrs = self.xattrs_of(inode);
        xattrs.map(|(key, xattr)| Some((XattrName::new(key.name().to_vec()).ok()?, xattr.0.len()))).collect()
    }

    fn directory_of(&self, file: InodeId) -> Option<InodeId> {
        self.inodes.get(&file)?.named_in()
    }

    fn is_empty(&self, directory: InodeId) -> Option<bool> {
        self.owns(directory).then(|| State::is_empty(self, directory))
    }
}
