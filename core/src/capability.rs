//! The MACs with which a mount or a compaction worker proves its rights. Each is 8 bytes of a keyed BLAKE3, and is
//! bound to one principal.
//!
//! ```text
//!   tag key ──────────────────> tag:         the leader has shown this file or slice to the principal
//!   epoch key ──> server key ──> capability:  the principal may read or write this slice's parts on that server
//!   tag key ────> server key ──> receipt:     that server has stored this part with these contents, for any writer
//! ```

use crate::cross_checksum::ContentId;
use crate::history::View;
use crate::id::{InodeId, PartId, ServerId, SliceId};
use crate::identity::{Principal, Role};
use crate::random::{Rng, first_word};
use std::fmt;

/// A secret.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Key(pub [u8; 32]);

/// A hash of a principal. The operator chooses all names, so an attacker cannot search for a collision.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PrincipalId(pub u64);

/// What a tag is issued for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Tagged {
    File(InodeId),
    Slice(SliceId),
    /// A file or a directory in the trash or a snapshot. It gives no access to the inode in any other view.
    Past(View, InodeId),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum PartRight {
    Read,
    Write,
}

/// What a capability permits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PartAccess {
    pub slice: SliceId,
    pub server: ServerId,
    pub right: PartRight,
}

/// Keeps the MACs of different purposes apart.
#[derive(Clone, Copy)]
enum Purpose {
    Derive,
    File,
    Slice,
    Read,
    Write,
    Revocation,
    View,
    Secret,
    Receipt,
}

/// Must this principal prove its rights? Operators and metadata servers may do everything anyway.
pub fn is_restricted(principal: &Principal) -> bool {
    !matches!(principal.role(), Role::Operator | Role::Meta)
}

impl Tagged {
    pub fn inode(view: View, inode: InodeId) -> Self {
        if view == View::Live { Self::File(inode) } else { Self::Past(view, inode) }
    }
}

impl PrincipalId {
    /// Stands for every chunk server, in the capability with which they copy a new part for its writer.
    pub const RELAY: Self = Self(0);

    pub fn of(principal: &Principal) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(principal.role().as_str().as_bytes()).update(b"/").update(principal.name().as_bytes());
        Self(first_word(hasher.finalize().as_bytes()))
    }
}

impl Key {
    pub fn draw(rng: &mut impl Rng) -> Self {
        let words = [(); 4].map(|()| rng.word().to_le_bytes());
        Self(std::array::from_fn(|at| words[at / 8][at % 8]))
    }

    /// A key from which this one cannot be computed.
    pub fn derive(&self, number: u64) -> Self {
        Self(self.mac(Purpose::Derive, 0, number))
    }

    /// The key that one chunk server gets for this epoch key, or for the tag key.
    pub fn for_server(&self, server: ServerId) -> Self {
        self.derive(server.0)
    }

    /// Computes a tag with the tag key.
    pub fn tag(&self, principal: PrincipalId, tagged: Tagged) -> u64 {
        let principal = principal.0;
        first_word(&match tagged {
            Tagged::File(inode) => self.mac(Purpose::File, principal, inode.raw()),
            Tagged::Slice(slice) => self.mac(Purpose::Slice, principal, slice.raw()),
            Tagged::Past(view, inode) => {
                let key = Self(self.mac(Purpose::View, 0, view.raw()));
                crate::plant!("tag-ignores-its-view", key, *self).mac(Purpose::File, principal, inode.raw())
            }
        })
    }

    /// Proves with the tag key that a leader has revoked an export.
    pub fn revocation_tag(&self, principal: PrincipalId) -> u64 {
        first_word(&self.mac(Purpose::Revocation, principal.0, 0))
    }

    /// Computes the secret of an export with the tag key. A broker authenticates the export's users by it.
    pub fn secret(&self, principal: PrincipalId) -> Self {
        Self(self.mac(Purpose::Secret, principal.0, 0))
    }

    /// Computes a capability with a server's key.
    pub fn capability(&self, principal: PrincipalId, slice: SliceId, right: PartRight) -> u64 {
        let purpose = match right {
            PartRight::Read => Purpose::Read,
            PartRight::Write => Purpose::Write,
        };
        first_word(&self.mac(purpose, principal.0, slice.raw()))
    }

    /// Computes a receipt with a server's key. A commit presents the XOR of the receipts of a slice's parts.
    pub fn receipt(&self, part: PartId, content: ContentId) -> u64 {
        let key = self.mac(Purpose::Receipt, part.index.into(), part.slice.raw());
        first_word(blake3::keyed_hash(&key, &content.0).as_bytes())
    }

    fn mac(&self, purpose: Purpose, principal: u64, subject: u64) -> [u8; 32] {
        let words = [purpose as u64, principal, subject].map(u64::to_le_bytes);
        *blake3::keyed_hash(&self.0, words.as_flattened()).as_bytes()
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(secret)")
    }
}
