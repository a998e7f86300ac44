//! Symlink targets. Symlinks are rare, so a separate table keeps inodes small.

use crate::{Result, fields};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Target;
use mooseng_meta_store::keyed_records;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SymlinkTarget(Box<[u8]>);

fields!(struct SymlinkTarget { 0 } where |record| record.target().is_ok());
keyed_records! { 7 => SymlinkTarget: InodeId, }

impl SymlinkTarget {
    pub(crate) fn new(target: &Target) -> Self {
        Self(target.as_bytes().into())
    }

    pub(crate) fn len(&self) -> u64 {
        self.0.len() as u64
    }

    /// The target was validated on creation and on restore from an image.
    pub(crate) fn target(&self) -> Result<Target> {
        Target::new(self.0.to_vec())
    }
}
