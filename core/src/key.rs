//! The keys of encryption at rest. The ciphers are the machine's [`Authority`].
//!
//! ```text
//!   master key ──seals──► class key ──wraps──► slice key ──seals──► blocks on chunk servers
//!   a file on each        in the root          in the slice's
//!   metadata host         group                record
//! ```
//!
//! Mounts and workers see only clear slice keys. The log and the state hold only wrapped ones.

use crate::env::Authority;
use crate::fields;
use bytes::Bytes;
use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;

pub const KEY_BYTES: usize = 32;
pub const WRAPPED_KEY_BYTES: usize = 40;
/// What sealing adds to a block.
pub const TAG_BYTES: usize = 16;
/// The random input from which the key of an inline slice is derived.
const SALT_BYTES: usize = WRAPPED_KEY_BYTES - TAG_BYTES;
const NAME_BYTES_MAX: usize = 32;

/// The name by which classes refer to a key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct KeyName(String);

/// One version of one key. The versions of all keys share one sequence, so it also identifies the key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct KeyVersion(NonZeroU32);

/// The secret of a [`KeyVersion`]. It never leaves the metadata servers.
#[derive(Clone, PartialEq, Eq)]
pub struct ClassKey(pub [u8; KEY_BYTES]);

/// Seals the blocks of one slice. It must never seal other bytes, because the nonces would repeat.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct SliceKey(pub [u8; KEY_BYTES]);

/// A [`SliceKey`] under a [`ClassKey`]. For an inline slice, it is the salt of its key and the tag of its bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WrappedKey(pub [u8; WRAPPED_KEY_BYTES]);

/// The key of a slice, in a message or a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SliceSecret {
    /// Between a metadata server and its clients.
    Clear(SliceKey),
    /// Among the metadata servers. A client gets one only if the class key is destroyed, and cannot read the slice.
    Wrapped(WrappedKey),
}

/// Seals and opens the blocks of one slice. A block's number is its nonce.
pub trait SliceCipher: Send + Sync {
    /// Encrypts a block in place, and returns its tag.
    fn seal(&self, block: u32, bytes: &mut [u8]) -> [u8; TAG_BYTES];

    /// Decrypts a block that ends with its tag. Returns false if a byte, the key or the number is wrong, or unless
    /// `plain` is exactly [`TAG_BYTES`] shorter.
    #[must_use]
    fn open(&self, block: u32, sealed: &[u8], plain: &mut [u8]) -> bool;
}

impl KeyName {
    /// The key of all classes that name none.
    pub const DEFAULT: &str = "default";

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Default for KeyName {
    fn default() -> Self {
        Self(Self::DEFAULT.to_owned())
    }
}

impl FromStr for KeyName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_allowed = |letter| matches!(letter, 'a'..='z' | '0'..='9' | '-' | '_');
        let begins_with_letter = text.starts_with(|letter: char| letter.is_ascii_lowercase());
        if begins_with_letter && text.len() <= NAME_BYTES_MAX && text.chars().all(is_allowed) {
            return Ok(Self(text.to_owned()));
        }
        Err(format!("a key's name has up to {NAME_BYTES_MAX} of a-z, 0-9, - and _, and begins with a letter"))
    }
}

impl KeyVersion {
    /// Its secret is [`ClassKey::PUBLIC`], so it protects nothing. It serves a slice that a writer has sealed just as its
    /// class lost its key.
    pub const PUBLIC: Self = Self(NonZeroU32::MAX);

    /// `None` for 0, which stands for no key.
    pub fn from_raw(raw: u32) -> Option<Self> {
        NonZeroU32::new(raw).map(Self)
    }

    pub fn to_raw(self) -> u32 {
        self.0.get()
    }
}

impl ClassKey {
    pub const PUBLIC: Self = Self([0; KEY_BYTES]);

    /// Encrypts the bytes of an inline slice. They keep their length, so no limit or budget depends on encryption.
    pub fn seal_inline(&self, tool: &dyn Authority, plain: &[u8]) -> (Bytes, WrappedKey) {
        let random = tool.create_slice_key();
        let salt = &random.0[..SALT_BYTES];
        let mut bytes = plain.to_vec();
        let tag = self.inline_cipher(tool, salt).seal(0, &mut bytes);
        let mut wrapped = [0; WRAPPED_KEY_BYTES];
        wrapped[..SALT_BYTES].copy_from_slice(salt);
        wrapped[SALT_BYTES..].copy_from_slice(&tag);
        (bytes.into(), WrappedKey(wrapped))
    }

    /// Reverses [`Self::seal_inline`]. Fails under another key, or if a byte has changed.
    pub fn open_inline(&self, tool: &dyn Authority, sealed: &[u8], wrapped: &WrappedKey) -> Option<Bytes> {
        let (salt, tag) = wrapped.0.split_at(SALT_BYTES);
        let mut plain = vec![0; sealed.len()];
        self.inline_cipher(tool, salt).open(0, &[sealed, tag].concat(), &mut plain).then(|| plain.into())
    }

    fn inline_cipher(&self, tool: &dyn Authority, salt: &[u8]) -> Box<dyn SliceCipher> {
        tool.slice_cipher(&SliceKey(*blake3::keyed_hash(&self.0, salt).as_bytes()))
    }
}

impl SliceSecret {
    /// The length distinguishes the two kinds.
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        let clear = bytes.try_into().ok().map(|key| Self::Clear(SliceKey(key)));
        clear.or_else(|| bytes.try_into().ok().map(|key| Self::Wrapped(WrappedKey(key))))
    }

    pub fn as_slice(&self) -> &[u8] {
        match self {
            Self::Clear(key) => &key.0,
            Self::Wrapped(key) => &key.0,
        }
    }

    pub fn clear(self) -> Option<SliceKey> {
        if let Self::Clear(key) = self { Some(key) } else { None }
    }

    pub fn wrapped(self) -> Option<WrappedKey> {
        if let Self::Wrapped(key) = self { Some(key) } else { None }
    }
}

fields!(closed struct SliceKey { 0 });
fields!(enum SliceSecret {
    1 => Clear(key),
    2 => Wrapped(key),
});

impl fmt::Display for KeyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for KeyVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Debug for ClassKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClassKey(..)")
    }
}

impl fmt::Debug for SliceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SliceKey(..)")
    }
}
