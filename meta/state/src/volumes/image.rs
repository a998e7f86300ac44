//! The image of a volume, for a resync. It has no slices, and nothing else that is regional.
//!
//! ```text
//!   piece 0   Header
//!   others    Part ...  Edits (the tree, from the top) ...  each inode's further items ...  Data (held) ...  Member
//! ```
//!
//! The tree is whole after each item, so a piece may end after any.

use super::forward::encode_op;
use super::key::RecordKey;
use super::locks::owner_of;
use super::records::{PartKey, SHARED_TABLES, Table};
use super::space::Space;
use super::unsent::History;
use super::versions::{VersionRecord, byte_range};
use super::{Result, View, is_root, is_unplaced};
use crate::{Field, State, fields};
use bytes::Bytes;
use mooseng_core::class::CHUNK_BYTES;
use mooseng_core::id::{IdKind, InodeId, RegionId, SessionId, VolumeId};
use mooseng_core::limit;
use mooseng_core::namespace::{FileKind, Op};
use mooseng_meta_regions::Member;
use mooseng_volume::{Attribute, ByteRange, Mode, Node, TreeEdit, VolumeError};
use std::collections::{BTreeSet, VecDeque};

/// A piece takes no further item beyond this length. No item has 128 KiB.
const VOLUME_PIECE_BYTES: usize = 128 << 10;
/// Max inodes, names or ranges that one piece visits.
const VISITS_MAX: usize = 2_048;
/// Max extents that one range joins.
const JOINED_MAX: usize = 256;

pub(super) struct Header {
    pub(super) member: Bytes,
    pub(super) history: History,
}

pub(super) enum Item {
    Part {
        key: PartKey,
        bytes: Bytes,
    },
    Edits(Vec<TreeEdit>),
    File {
        file: InodeId,
        size: u64,
        is_unnamed: bool,
    },
    /// At most one chunk of bytes that are no hole.
    Data {
        space: Space,
        range: ByteRange,
    },
    Lock {
        region: RegionId,
        session: SessionId,
        op: Bytes,
    },
    Member(Bytes),
}

fields!(struct Header { member, history });
fields!(enum Item {
    1 => Part { key, bytes },
    2 => Edits(edits),
    3 => File { file, size, is_unnamed },
    4 => Data { space, range },
    5 => Lock { region, session, op },
    6 => Member(shared),
});

/// Where a walk continues.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Cursor {
    Parts(PartKey),
    Entries { directory: InodeId, cookie: u64 },
    Inodes { after: Option<InodeId> },
    Versions { first: u64 },
    Data { space: Space, offset: u64 },
    Member,
}

fields!(enum Cursor {
    1 => Parts(key),
    2 => Entries { directory, cookie },
    3 => Inodes { after },
    4 => Versions { first },
    5 => Data { space, offset },
    6 => Member,
});

pub(super) fn first_cursors(volume: VolumeId) -> Vec<Cursor> {
    vec![
        Cursor::Member,
        Cursor::Versions { first: 0 },
        Cursor::Inodes { after: None },
        Cursor::Entries { directory: volume.root(), cookie: 0 },
        Cursor::Parts((RecordKey::new(&[SHARED_TABLES.start]), 0)),
    ]
}

fn is_full_piece(bytes: usize, visits: usize) -> bool {
    bytes >= limit!(VOLUME_PIECE_BYTES, 2_048) || visits >= VISITS_MAX
}

/// Walks on for one piece, and returns the number of visits, too. Several pieces may create a file with several names.
pub(super) fn next_items(view: View<'_>, member: Member, cursors: &mut Vec<Cursor>) -> (Vec<Item>, usize) {
    let mut walk = Walk::new(member, std::mem::take(cursors));
    let mut items = Vec::new();
    let mut bytes = 0;
    let mut visits = 0;
    while !is_full_piece(bytes, visits)
        && let Some(cursor) = walk.cursors.pop()
    {
        walk.advance(view, cursor);
        visits += 1;
        bytes += walk.items.iter().map(|item| item.to_bytes().len()).sum::<usize>();
        items.extend(walk.items.drain(..));
    }
    *cursors = walk.cursors;
    (items, visits)
}

/// Produces the pieces from a copy of the state, so the volume can keep changing.
pub struct VolumeImage {
    state: State,
    header: Option<Bytes>,
    walk: Walk,
}

struct Walk {
    member: Member,
    /// The last one goes first.
    cursors: Vec<Cursor>,
    items: VecDeque<Item>,
    /// The files with several names that the image has created.
    linked: BTreeSet<InodeId>,
}

impl VolumeImage {
    pub fn new(state: &State, volume: VolumeId) -> Result<Self> {
        let member = state.volume_member(volume).ok_or(VolumeError::Unknown)?;
        let view = state.view(volume);
        if member.limits.cache_bytes_max.is_some() {
            return Err(VolumeError::Refused("a cache cannot be the source of a resync".into()));
        }
        if view.has_steps() || state.is_unfilled(volume) || !member.phase.takes_part() {
            return Err(VolumeError::Busy);
        }
        let header = Header { member: member.shared(), history: view.history(&member) };
        let walk = Walk::new(member, first_cursors(volume));
        Ok(Self { state: state.clone(), header: Some(header.to_bytes()), walk })
    }

    /// Returns at most 256 KiB, and whether they end the image.
    pub fn next_piece(&mut self) -> (Bytes, bool) {
        if let Some(header) = self.header.take() {
            return (header, false);
        }
        let walk = &mut self.walk;
        let mut piece = Vec::<u8>::new();
        let mut visits = 0;
        while !is_full_piece(piece.len(), visits) {
            if let Some(item) = walk.items.pop_front() {
                item.write(&mut piece);
                continue;
            }
            let Some(cursor) = walk.cursors.pop() else { break };
            walk.advance(self.state.view(walk.member.volume.id), cursor);
            visits += 1;
        }
        (piece.into(), walk.items.is_empty() && walk.cursors.is_empty())
    }
}

/// A removed file that cannot come back is regional.
fn is_shared(view: View<'_>, inode: InodeId) -> bool {
    !view.state.is_hidden(inode) && (!view.is_removed(inode) || mooseng_meta_merge::has_history(&view, inode))
}

fn is_xattr(value: &Attribute) -> bool {
    matches!(value, Attribute::Xattr { .. })
}

/// Each extended attribute follows as an item of its own.
fn creation(inode: InodeId, mut node: Node) -> TreeEdit {
    node.attributes.retain(|value| !is_xattr(value));
    TreeEdit::Create { inode, node }
}

impl Walk {
    fn new(member: Member, cursors: Vec<Cursor>) -> Self {
        Self { member, cursors, items: VecDeque::new(), linked: BTreeSet::new() }
    }

    /// Adds the items at a cursor, and the cursors behind it. `None` if it was at its end.
    fn advance(&mut self, view: View<'_>, cursor: Cursor) -> Option<()> {
        match cursor {
            Cursor::Parts(next) => {
                let (key, bytes) = view.part_from(next)?;
                if SHARED_TABLES.contains(&key.0.table()) {
                    self.cursors.push(Cursor::Parts((key.0.clone(), key.1.checked_add(1)?)));
                    let file = key.0.with_bytes(mooseng_meta_merge::collected_with);
                    if file.is_none_or(|file| is_shared(view, file)) {
                        self.items.push_back(Item::Part { key: key.clone(), bytes: bytes.clone() });
                    }
                }
            }
            Cursor::Entries { directory, cookie } => {
                let (cookie, place, inode) = view.entry_after(directory, cookie)?;
                self.cursors.push(Cursor::Entries { directory, cookie });
                let is_directory = inode.kind() == IdKind::Directory;
                self.cursors.extend(is_directory.then_some(Cursor::Entries { directory: inode, cookie: 0 }));
                let mut edits = Vec::new();
                if is_directory || view.inode(inode).ok()?.links == 1 || self.linked.insert(inode) {
                    edits.push(creation(inode, view.node(inode)?));
                }
                edits.push(TreeEdit::Link { inode, place });
                self.items.push_back(Item::Edits(edits));
            }
            Cursor::Inodes { after } => {
                let (inode, _) = view.inodes_after(after).next()?;
                self.cursors.push(Cursor::Inodes { after: Some(inode) });
                if is_shared(view, inode) {
                    self.add_inode(view, inode)?;
                }
            }
            Cursor::Versions { first } => {
                let (number, _) = view.scan::<VersionRecord>(Table::Versions, &[], first).next()?;
                self.cursors.extend(number.checked_add(1).map(|first| Cursor::Versions { first }));
                let version = InodeId::from_raw(number)?;
                let spaces = [Space::Written(version), Space::Replaced(version)];
                self.cursors.extend(spaces.map(|space| Cursor::Data { space, offset: 0 }));
            }
            Cursor::Data { space, offset } => {
                let stored = if let Space::File(file) = space { view.shared_space(file) } else { space };
                let start = view.extents(stored, offset..u64::MAX).next()?.offset;
                let extents = view.extents(stored, start..(start + 1).next_multiple_of(CHUNK_BYTES));
                let mut end = start;
                for extent in extents.take(JOINED_MAX) {
                    if extent.offset != end {
                        break;
                    }
                    end = extent.end();
                }
                self.cursors.push(Cursor::Data { space, offset: end });
                self.items.push_back(Item::Data { space, range: byte_range(start..end) });
            }
            Cursor::Member => self.items.push_back(Item::Member(self.member.shared())),
        }
        Some(())
    }

    /// Adds all that the walk through the tree has left out of an inode.
    fn add_inode(&mut self, view: View<'_>, inode: InodeId) -> Option<()> {
        let record = view.inode(inode).ok()?;
        let node = view.node(inode)?;
        if record.links == 0 || (is_unplaced(inode, record) && !is_root(inode)) {
            self.items.push_back(Item::Edits(vec![creation(inode, node.clone())]));
        }
        let values = node.attributes.into_iter().filter(|value| is_root(inode) || is_xattr(value));
        self.items
            .extend(values.map(|value| Item::Edits(vec![TreeEdit::Set { inode, value, before: None }])));
        if record.kind == FileKind::Regular {
            let size = view.original(inode).map_or(record.size(), |original| original.size);
            self.items.push_back(Item::File { file: inode, size, is_unnamed: record.is_unnamed() });
            self.cursors.push(Cursor::Data { space: Space::File(inode), offset: 0 });
        }
        if self.member.mode != Mode::Convergent {
            for (session, lock) in view.state.locks.table().of_file(inode) {
                let (region, session) = owner_of(self.member.region, session);
                let op = encode_op(&Op::Lock { inode, lock });
                self.items.push_back(Item::Lock { region, session, op });
            }
        }
        Some(())
    }
}
