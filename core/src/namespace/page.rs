//! A page of a listing. It has the same bytes on the leader, on the wire and in a client's cache, so no entry takes an
//! allocation or a count of references.
//!
//! ```text
//! entry:  cookie (8, little-endian) | inode (8, little-endian) | kind (1) | length of the name (1) | name
//! ```

use super::{FileKind, NAME_BYTES_MAX, Name};
use crate::codec::Field;
use crate::id::InodeId;
use bytes::Bytes;
use std::borrow::Borrow;
use std::fmt;

const HEADER_BYTES: usize = 18;

/// A directory entry. `cookie` resumes the listing after it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DirEntry<N = Name> {
    pub cookie: u64,
    pub name: N,
    pub inode: InodeId,
    pub kind: FileKind,
}

/// Clones share the bytes.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct DirPage {
    /// Whole, valid entries.
    bytes: Bytes,
    count: usize,
    /// The length of the last entry.
    last_bytes: usize,
}

/// Takes one entry from the start of `bytes`.
fn take_entry<'a>(bytes: &mut &'a [u8]) -> Option<DirEntry<&'a [u8]>> {
    let (cookie, rest) = bytes.split_first_chunk()?;
    let (inode, rest) = rest.split_first_chunk()?;
    let (&[kind, length], rest) = rest.split_first_chunk()?;
    let (name, rest) = rest.split_at_checked(length.into())?;
    *bytes = rest;
    let inode = InodeId::from_raw(u64::from_le_bytes(*inode))?;
    let kind = FileKind::from_bytes(&[kind]).ok()?;
    Some(DirEntry { cookie: u64::from_le_bytes(*cookie), name, inode, kind })
}

impl DirPage {
    pub const ENTRY_BYTES_MAX: usize = HEADER_BYTES + NAME_BYTES_MAX;

    /// Checks the bytes of a page. It copies them, so a cached page does not keep a receive buffer alive.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut page = Self { bytes: Bytes::copy_from_slice(bytes), ..Self::default() };
        let mut rest = bytes;
        while !rest.is_empty() {
            page.count += 1;
            page.last_bytes = rest.len();
            Name::check(take_entry(&mut rest)?.name).ok()?;
        }
        Some(page)
    }

    /// The longest start of these entries that has at most `bytes_max`. Their names must be valid.
    pub fn fill<N: Borrow<[u8]>>(entries: impl IntoIterator<Item = DirEntry<N>>, bytes_max: usize) -> Self {
        let mut page = Self::default();
        let mut bytes = Vec::new();
        for DirEntry { cookie, name, inode, kind } in entries {
            let name = name.borrow();
            if bytes.len() + HEADER_BYTES + name.len() > bytes_max {
                break;
            }
            bytes.extend_from_slice(&cookie.to_le_bytes());
            bytes.extend_from_slice(&inode.raw().to_le_bytes());
            kind.write(&mut bytes);
            bytes.push(name.len().try_into().expect("a name is short"));
            bytes.extend_from_slice(name);
            page.count += 1;
            page.last_bytes = HEADER_BYTES + name.len();
        }
        Self { bytes: bytes.into(), ..page }
    }

    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    pub fn len(&self) -> usize {
        self.count
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub fn iter(&self) -> impl Iterator<Item = DirEntry<&[u8]>> + Clone {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || take_entry(&mut rest))
    }

    /// Like [`Self::iter`], with names that outlive the borrow. They share the page's bytes.
    pub fn owned(&self) -> impl Iterator<Item = DirEntry> {
        self.iter().map(|DirEntry { cookie, name, inode, kind }| {
            let name = Name::checked(self.bytes.slice_ref(name));
            DirEntry { cookie, name, inode, kind }
        })
    }

    pub fn to_vec(&self) -> Vec<DirEntry> {
        self.owned().collect()
    }

    pub fn last(&self) -> Option<DirEntry<&[u8]>> {
        take_entry(&mut &self.bytes[self.bytes.len() - self.last_bytes..])
    }

    /// The page from its first entry with a greater cookie on.
    pub fn after(&self, cookie: u64) -> Self {
        let mut rest = &self.bytes[..];
        for count in (1..=self.count).rev() {
            let start = self.bytes.len() - rest.len();
            if take_entry(&mut rest).is_some_and(|entry| entry.cookie > cookie) {
                return Self { bytes: self.bytes.slice(start..), count, last_bytes: self.last_bytes };
            }
        }
        Self::default()
    }

    pub fn retain(&mut self, is_kept: impl FnMut(&DirEntry<&[u8]>) -> bool) {
        *self = self.iter().filter(is_kept).collect();
    }
}

impl<N: Borrow<[u8]>> FromIterator<DirEntry<N>> for DirPage {
    fn from_iter<I: IntoIterator<Item = DirEntry<N>>>(entries: I) -> Self {
        Self::fill(entries, usize::MAX)
    }
}

impl fmt::Debug for DirPage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.owned()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries() -> Vec<DirEntry> {
        let entry = |(cookie, kind): (u64, FileKind)| {
            let name = Name::new("n".repeat(cookie as usize)).unwrap();
            DirEntry { cookie, name, inode: InodeId::ROOT, kind }
        };
        let kinds = (1..=7).map(|tag| FileKind::from_bytes(&[tag]).unwrap());
        [1, 2, 4, 8, 16, 32, 255].into_iter().zip(kinds).map(entry).collect()
    }

    #[test]
    fn a_page_is_the_same_however_it_was_made() {
        let page = DirPage::from_iter(entries());
        assert_eq!((page.to_vec(), DirPage::decode(page.bytes())), (entries(), Some(page.clone())));
        assert_eq!(page.last(), page.iter().last());
        for cookie in [0, 2, 3, 254, 255] {
            assert_eq!(page.after(cookie), page.iter().filter(|entry| entry.cookie > cookie).collect());
        }
        let lengths = [18, 38, 39].map(|bytes_max| DirPage::fill(entries(), bytes_max).len());
        assert_eq!(lengths, [0, 1, 2]);
    }

    #[test]
    fn malformed_bytes_are_refused() {
        let page = DirPage::from_iter(entries().into_iter().take(1));
        assert_eq!(page.bytes()[..], *b"\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\x01\x01\x01n");
        assert!((1..page.bytes().len()).all(|length| DirPage::decode(&page.bytes()[..length]).is_none()));
        for (offset, byte) in [(8, 0), (16, 0), (16, 8), (17, 0), (17, 2), (18, b'/'), (18, b'.'), (18, 0)] {
            let mut bytes = page.bytes().to_vec();
            bytes[offset] = byte;
            assert_eq!(DirPage::decode(&bytes), None, "{byte} at {offset}");
        }
    }
}
