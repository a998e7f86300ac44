//! The tag of an inode in the trash. It is valid only while the inode is in the trash of the directory that has shown it.
//! Otherwise a mount could read what a file has when it loses another link, outside the export.
//!
//! A file may be in the trash of many directories, so the gate cannot try each. The tag therefore *is* the directory's ID,
//! encrypted for the principal and the inode by a Feistel network. A forged one yields a random ID.

use mooseng_core::capability::{Key, PrincipalId, Tagged};
use mooseng_core::history::View;
use mooseng_core::id::InodeId;

const ROUNDS: u64 = 6;

pub(super) struct TrashTag(Key);

impl TrashTag {
    pub(super) fn new(tag_key: &Key, principal: PrincipalId, inode: InodeId) -> Self {
        Self(tag_key.derive(tag_key.tag(principal, Tagged::Past(View::Trash, inode))))
    }

    pub(super) fn issue(&self, directory: InodeId) -> u64 {
        (0..ROUNDS).fold(directory.raw(), |word, round| self.mix(round, word).rotate_left(32))
    }

    pub(super) fn directory(&self, tag: u64) -> Option<InodeId> {
        InodeId::from_raw((0..ROUNDS).rfold(tag, |word, round| self.mix(round, word.rotate_left(32))))
    }

    /// Changes the low half by a hash of the high one. It is its own inverse.
    fn mix(&self, round: u64, word: u64) -> u64 {
        let hash = self.0.derive((round << 32) | (word >> 32)).0;
        word ^ u64::from(u32::from_le_bytes(std::array::from_fn(|at| hash[at])))
    }
}
