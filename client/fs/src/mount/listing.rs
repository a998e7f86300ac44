//! The readdir cursor: `.` and `..` first, then the service's entries, page by page. Pure.
//!
//! An offset names the entry after which to continue. The service's cookies use 63 bits and are never 0:
//!
//! ```text
//! offset   0 | 1         | 2           | 3 …
//! after    - | `.`       | `..`        | the entry with the cookie (offset - 2)
//! ```

use bytes::Bytes;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{DirEntry, DirPage, FileKind};

const AFTER_SELF: u64 = 1;
const AFTER_PARENT: u64 = 2;

/// One entry of a listing. Reading from `offset` continues after it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListEntry {
    pub offset: u64,
    pub name: Bytes,
    pub inode: InodeId,
    pub kind: FileKind,
}

impl ListEntry {
    /// `.` or `..`.
    pub fn is_dot(&self) -> bool {
        self.offset <= AFTER_PARENT
    }

    /// `..`.
    pub(super) fn is_parent(&self) -> bool {
        self.offset == AFTER_PARENT
    }
}

/// Does `..` follow this offset?
pub(super) fn shows_parent(offset: u64) -> bool {
    offset < AFTER_PARENT
}

/// Converts an offset to the service's cookie. `None` if `.` or `..` comes next.
fn cookie_after(offset: u64) -> Option<u64> {
    (offset >= AFTER_PARENT).then(|| offset - AFTER_PARENT)
}

fn offset_after(cookie: u64) -> u64 {
    // Cookies have 63 bits, so this never saturates.
    cookie.saturating_add(AFTER_PARENT)
}

/// The last page fetched from the service, and its position.
#[derive(Debug)]
pub(super) struct Listing {
    directory: InodeId,
    /// The cookie that the next of `entries` follows.
    at: u64,
    entries: DirPage,
    /// Nothing follows `entries`.
    end: bool,
}

/// The next step of a readdir.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum ListStep {
    /// Return these entries.
    Entries(Vec<ListEntry>),
    /// Fetch the page after this cookie, then try again.
    Fetch { cookie: u64 },
}

impl Listing {
    pub(super) fn new(directory: InodeId) -> Self {
        Self { directory, at: 0, entries: DirPage::default(), end: false }
    }

    /// Returns up to `entries_max` entries after `offset`. An empty result marks the end.
    pub(super) fn step(&mut self, offset: u64, entries_max: usize) -> ListStep {
        let Some(cookie) = cookie_after(offset) else {
            // A rewind must show the current contents.
            *self = Self::new(self.directory);
            let dots = [(AFTER_SELF, &b"."[..]), (AFTER_PARENT, b"..")];
            let due = dots.into_iter().filter(|(after, _)| *after > offset);
            return ListStep::Entries(due.map(|(after, name)| self.dot(after, name)).collect());
        };
        if self.at != cookie && self.entries.iter().any(|entry| entry.cookie == cookie) {
            self.entries = self.entries.after(cookie);
            self.at = cookie;
        }
        if self.at == cookie && (self.end || !self.entries.is_empty()) {
            let mut batch = Vec::with_capacity(entries_max.min(self.entries.len()));
            batch.extend(self.entries.owned().take(entries_max).map(list_entry));
            return ListStep::Entries(batch);
        }
        ListStep::Fetch { cookie }
    }

    /// Stores the page fetched for `cookie`.
    pub(super) fn set_page(&mut self, cookie: u64, entries: DirPage, end: bool) {
        // Treat an empty page as the last one; otherwise it would be fetched forever.
        let end = end || entries.is_empty();
        *self = Self { directory: self.directory, at: cookie, entries, end };
    }

    /// `..` has the directory's own number until the parent's is known.
    fn dot(&self, offset: u64, name: &'static [u8]) -> ListEntry {
        ListEntry { offset, name: Bytes::from_static(name), inode: self.directory, kind: FileKind::Directory }
    }
}

fn list_entry(entry: DirEntry) -> ListEntry {
    ListEntry {
        offset: offset_after(entry.cookie),
        name: entry.name.into_bytes(),
        inode: entry.inode,
        kind: entry.kind,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::{IdKind, Slot};
    use mooseng_core::namespace::Name;

    const COOKIES: [u64; 5] = [1, 2, 7, 1 << 40, u64::MAX >> 1];

    /// A fake service with two entries per page.
    fn page(cookie: u64) -> (DirPage, bool) {
        let inode = InodeId::new(0, IdKind::File, Slot::default(), 9).unwrap();
        let entry = |cookie: u64| DirEntry {
            cookie,
            name: Name::new(cookie.to_string()).unwrap(),
            inode,
            kind: FileKind::Regular,
        };
        let after = || COOKIES.into_iter().filter(|other| *other > cookie);
        (after().take(2).map(entry).collect(), after().count() <= 2)
    }

    fn names(listing: &mut Listing, mut offset: u64, entries_max: usize) -> Vec<String> {
        let mut names = Vec::new();
        loop {
            match listing.step(offset, entries_max) {
                ListStep::Entries(batch) if batch.is_empty() => return names,
                ListStep::Entries(batch) => {
                    offset = batch.last().unwrap().offset;
                    names.extend(batch.iter().map(|entry| String::from_utf8_lossy(&entry.name).into_owned()));
                }
                ListStep::Fetch { cookie } => {
                    let (entries, end) = page(cookie);
                    listing.set_page(cookie, entries, end);
                }
            }
        }
    }

    #[test]
    fn each_entry_is_listed_once_for_any_batch_size() {
        for entries_max in [1, 2, 3, 100] {
            let mut listing = Listing::new(InodeId::ROOT);
            let shown = names(&mut listing, 0, entries_max);
            let expected: Vec<String> =
                [".", ".."].map(str::to_owned).into_iter().chain(COOKIES.map(|c| c.to_string())).collect();
            assert_eq!(shown, expected, "{entries_max} at a time");
        }
    }

    #[test]
    fn a_listing_resumes_from_any_offset_and_rewinds() {
        let mut listing = Listing::new(InodeId::ROOT);
        let all = names(&mut listing, 0, 100);
        for (index, cookie) in COOKIES.into_iter().enumerate() {
            assert_eq!(names(&mut listing, offset_after(cookie), 2), all[index + 3..]);
        }
        assert_eq!(names(&mut listing, AFTER_SELF, 2), all[1..]);
        assert_eq!(names(&mut listing, AFTER_PARENT, 2), all[2..]);
        assert_eq!(names(&mut listing, 0, 2), all);
    }

    #[test]
    fn a_page_without_entries_is_the_end() {
        let mut listing = Listing::new(InodeId::ROOT);
        assert_eq!(listing.step(AFTER_PARENT, 9), ListStep::Fetch { cookie: 0 });
        listing.set_page(0, DirPage::default(), false);
        assert_eq!(listing.step(AFTER_PARENT, 9), ListStep::Entries(Vec::new()));
    }
}
