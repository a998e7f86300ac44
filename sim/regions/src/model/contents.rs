//! The bytes of files, and M8: their attributes.

use super::{Turn, View, is_directory};
use bytes::Bytes;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::XattrName;
use mooseng_core::random::mix;
use mooseng_volume::{Attribute, Effect, FileWrite};
use std::collections::BTreeMap;

/// The permissions under `None`, and each extended attribute under its name.
pub type Registers = BTreeMap<Option<XattrName>, Attribute>;

/// The last value of each register wins.
pub fn registers<'a>(values: impl IntoIterator<Item = &'a Attribute>) -> Registers {
    let mut registers = Registers::new();
    for value in values {
        match value {
            Attribute::Permissions { .. } => registers.insert(None, value.clone()),
            Attribute::Xattr { name, value: Some(_) } => registers.insert(Some(name.clone()), value.clone()),
            Attribute::Xattr { name, value: None } => registers.remove(&Some(name.clone())),
            _ => None,
        };
    }
    registers
}

/// The bytes of a written range. They follow from its length, because a change does not contain them.
pub fn pattern(length: u64) -> Vec<u8> {
    let words = (0..length.div_ceil(8)).map(|index| match index % 64 {
        // A quarter of a longer pattern is compressible.
        3 | 48.. => u64::from_le_bytes(*MARKER),
        _ => mix((length << 32) + index),
    });
    words.flat_map(u64::to_le_bytes).take(length as usize).collect()
}

/// A text in each [`pattern`] of 32 bytes or more. No disk of an encrypted region may hold it.
pub const MARKER: &[u8; 8] = b"CONTENTS";

pub fn apply_write(bytes: &mut Vec<u8>, write: &FileWrite) {
    if let Some(hole) = write.hole {
        bytes.iter_mut().skip(hole.offset as usize).take(hole.length as usize).for_each(|byte| *byte = 0);
    }
    for range in &write.ranges {
        let end = (range.offset + range.length) as usize;
        bytes.resize(bytes.len().max(end), 0);
        bytes[range.offset as usize..end].copy_from_slice(&pattern(range.length));
    }
    bytes.resize(write.size as usize, 0);
}

impl View<'_> {
    pub fn size(&self, file: InodeId) -> u64 {
        self.files.writes.get(&self.version(file)).map_or(0, |written| written.write.size)
    }

    /// The writes that have made a file's version, oldest first.
    fn writes_of(&self, file: InodeId) -> Vec<&FileWrite> {
        let writes = &self.files.writes;
        let newest_first =
            std::iter::successors(writes.get(&self.version(file)), |written| writes.get(&written.base));
        let mut found = Vec::from_iter(newest_first.map(|written| written.write));
        found.reverse();
        found
    }

    pub fn bytes(&self, file: InodeId) -> Vec<u8> {
        let mut bytes = Vec::new();
        for write in self.writes_of(file) {
            apply_write(&mut bytes, write);
        }
        bytes
    }

    pub fn registers(&self, inode: InodeId) -> Registers {
        registers(&self.values(inode, None))
    }

    /// All values of an inode's attributes, oldest first. A conflict copy begins with those that its writer knew.
    fn values(&self, inode: InodeId, known_to: Option<Turn>) -> Vec<Attribute> {
        let mut values = Vec::new();
        let mut left = None;
        if let Some(first) = self.files.writes.get(&inode) {
            values.extend(self.values(first.write.file, Some(first.turn)).iter().map(without_privileges));
            left = self.files.left_by_writer(&self.history, inode).0;
            values.extend(left.map(|(_, value)| without_privileges(value)));
        }
        for (turn, effect) in self.history.effects() {
            match effect {
                _ if known_to.is_some_and(|writer| !self.history.knew(writer, turn)) => {}
                Effect::Create { inode: own, node } if *own == inode => {
                    values.extend_from_slice(&node.attributes)
                }
                Effect::Set { inode: own, value, .. } if *own == inode => {
                    let unknown = left.filter(|(written, _)| !self.history.knew(turn, *written));
                    values.push(
                        if let Some(both) = unknown.and_then(|(_, left)| allowed_by_both(left, value)) {
                            both
                        } else if self.is_written_beside(inode, turn) {
                            without_privileges(value)
                        } else {
                            value.clone()
                        },
                    );
                }
                Effect::Set { inode: united, value: value @ Attribute::Permissions { .. }, .. }
                    if self.names.hosts.get(united) == Some(&inode) =>
                {
                    values.push(value.clone())
                }
                _ => {}
            }
        }
        values
    }

    /// Is a write to the file, or to one of its relatives, concurrent with this change?
    fn is_written_beside(&self, inode: InodeId, turn: Turn) -> bool {
        !is_directory(inode)
            && self.files.writes.values().any(|written| {
                !self.history.knew(turn.max(written.turn), turn.min(written.turn))
                    && self.files.original(written.base) == self.files.original(inode)
            })
    }
}

/// `None` unless both are permissions.
fn allowed_by_both(left: &Attribute, own: &Attribute) -> Option<Attribute> {
    let parts = |value: &Attribute| match value {
        Attribute::Permissions { uid, gid, mode, access_acl, .. } => {
            Some((*mode, (*uid, *gid, access_acl.is_empty())))
        }
        _ => None,
    };
    let (left_mode, (uid, gid, is_plain)) = parts(left)?;
    let (own_mode, users) = parts(own)?;
    let mask = if is_plain && users == (uid, gid, true) { 0o1777 } else { 0o700 };
    let mode = left_mode & own_mode & mask;
    Some(Attribute::Permissions { uid, gid, mode, access_acl: Bytes::new(), default_acl: Bytes::new() })
}

fn without_privileges(value: &Attribute) -> Attribute {
    let mut value = value.clone();
    match &mut value {
        Attribute::Permissions { mode, .. } => *mode &= !0o6000,
        Attribute::Xattr { name, value } if *name == XattrName::file_capabilities() => *value = None,
        _ => {}
    }
    value
}
