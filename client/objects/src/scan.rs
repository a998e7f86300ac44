//! Which names of a directory a page of a listing wants, and the token that continues it. Pure.

use crate::codec::{Decoder, Encoder, from_hex, to_hex};
use crate::location::{KEY_BYTES_MAX, split_path};
use crate::{Error, Result};
use mooseng_core::id::InodeId;

/// Max keys, parts or uploads on a page.
pub(crate) const PAGE_ITEMS_MAX: usize = 1_000;
/// Max directories in a token.
pub(crate) const TOKEN_VERSIONS_MAX: usize = 8;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ListRequest {
    pub prefix: String,
    /// An empty one counts as none.
    pub delimiter: Option<String>,
    /// A token overrides it.
    pub start_after: String,
    pub token: Option<String>,
    pub keys_max: usize,
}

/// Any server accepts it. A forged one harms only its own listing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ListToken {
    pub last_key: String,
    /// A version that each directory had during the listing. Its names of that or a later version are fresh enough.
    pub versions: Vec<(InodeId, u64)>,
}

/// The keys of one page.
pub(crate) struct Scan {
    pub(crate) prefix: String,
    pub(crate) is_recursive: bool,
    pub(crate) keys_max: usize,
    pub(crate) after: ListToken,
}

impl ListToken {
    pub fn encode(&self) -> String {
        let mut encoder = Encoder::default();
        encoder.text(&self.last_key);
        for (directory, version) in &self.versions {
            encoder.bytes(&directory.raw().to_be_bytes());
            encoder.bytes(&version.to_be_bytes());
        }
        to_hex(&encoder.0)
    }

    pub fn decode(text: &str) -> Option<Self> {
        let bytes = from_hex(text)?;
        let mut decoder = Decoder(&bytes);
        let last_key = decoder.text().filter(|key| key.len() <= KEY_BYTES_MAX)?;
        let mut versions = Vec::new();
        while !decoder.0.is_empty() && versions.len() < TOKEN_VERSIONS_MAX {
            let directory = InodeId::from_raw(u64::from_be_bytes(decoder.bytes()?))?;
            versions.push((directory, u64::from_be_bytes(decoder.bytes()?)));
        }
        decoder.0.is_empty().then_some(Self { last_key, versions })
    }
}

impl Scan {
    pub(crate) fn new(request: &ListRequest) -> Result<Self> {
        let is_recursive = match request.delimiter.as_deref() {
            None | Some("") => true,
            Some("/") => false,
            Some(_) => return Err(Error::NotImplemented("the only delimiter is `/`")),
        };
        let after = match request.token.as_deref() {
            None | Some("") => ListToken { last_key: request.start_after.clone(), versions: Vec::new() },
            Some(token) => ListToken::decode(token)
                .ok_or(Error::InvalidArgument("the continuation token is not one of this server"))?,
        };
        let keys_max = request.keys_max.min(PAGE_ITEMS_MAX);
        Ok(Self { prefix: request.prefix.clone(), is_recursive, keys_max, after })
    }

    /// The path of the directory that has all keys with the prefix.
    pub(crate) fn top(&self) -> &str {
        split_path(&self.prefix).0
    }

    /// The first name that the page may want in the directory with this path. `None` if all its keys are earlier.
    pub(crate) fn start_in(&self, path: &str) -> Option<String> {
        let last_key = self.after.last_key.as_str();
        let by_position = match last_key.strip_prefix(path) {
            Some(rest) => match rest.find('/') {
                Some(slash) if self.is_recursive => rest[..=slash].to_owned(),
                _ => successor(rest),
            },
            None if last_key < path => String::new(),
            None => return None,
        };
        let by_prefix = self.prefix.strip_prefix(path).unwrap_or_default();
        Some(by_position.max(by_prefix.to_owned()))
    }

    pub(crate) fn version_of(&self, directory: InodeId) -> Option<u64> {
        self.after.versions.iter().find(|(other, _)| *other == directory).map(|(_, version)| *version)
    }
}

/// The first text after this one.
pub(crate) fn successor(name: &str) -> String {
    format!("{name}\0")
}
