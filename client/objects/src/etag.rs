//! The ETag of an object or a part.

use crate::codec::{from_hex, to_hex};
use mooseng_core::namespace::Attr;
use std::fmt;

/// It is shown without quotes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Etag {
    pub digest: [u8; 16],
    /// 0 if the digest is the MD5 of the contents.
    pub parts: u16,
}

impl Etag {
    pub fn md5(digest: [u8; 16]) -> Self {
        Self { digest, parts: 0 }
    }

    /// For a file whose MD5 is unknown. It has a number of parts, so clients do not compare it with the contents.
    pub(crate) fn of_file(file: &Attr) -> Self {
        let fields = [file.inode.raw().to_be_bytes(), file.size.to_be_bytes(), file.mtime.0.to_be_bytes()];
        let mut digest = [0; 16];
        digest.copy_from_slice(&blake3::hash(fields.as_flattened()).as_bytes()[..16]);
        Self { digest, parts: 1 }
    }

    /// The quotes are optional.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim().trim_matches('"');
        let (digest, parts) = text.split_once('-').unwrap_or((text, "0"));
        let digest = from_hex(&digest.to_ascii_lowercase())?.try_into().ok()?;
        Some(Self { digest, parts: parts.parse().ok()? })
    }

    /// Does the value of an `If-Match` or `If-None-Match` header name it?
    pub(crate) fn is_in(self, header: &str) -> bool {
        let mut items = header.split(',').map(str::trim);
        items.any(|item| item == "*" || Self::parse(item.trim_start_matches("W/")) == Some(self))
    }
}

impl fmt::Display for Etag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&to_hex(&self.digest))?;
        if self.parts > 0 { write!(f, "-{}", self.parts) } else { Ok(()) }
    }
}
