//! Checks a change from another region, as far as that needs no state.

use crate::attributes::{is_permissions, register_of};
use crate::{Result, require};
use mooseng_core::extent::SIZE_MAX;
use mooseng_core::id::{IdKind, InodeId, RegionId, VolumeId};
use mooseng_core::namespace::{Acl, FileKind, XATTR_VALUE_BYTES_MAX};
use mooseng_volume::{Attribute, ByteRange, Change, Effect, FileWrite, Node, Place};
use std::collections::BTreeSet;

const EFFECTS_MAX: usize = 1_024;
/// Above any wall time, and far enough from an overflow.
const COUNT_MAX: u64 = 1 << 62;

/// The member checks what concerns the member: causes, epochs and controls.
pub fn validate(volume: VolumeId, change: &Change) -> Result<()> {
    require((1..COUNT_MAX).contains(&change.id.number), "the number of a change")?;
    require((1..COUNT_MAX).contains(&change.stamp.0), "the stamp of a change")?;
    require(change.seen.get(change.id.member) == change.id.number - 1, "the vector of a change")?;
    require(change.effects.len() <= EFFECTS_MAX, "too many effects")?;
    let mut check = Check {
        volume,
        created: BTreeSet::new(),
        placed: BTreeSet::new(),
        needs_place: BTreeSet::new(),
        targets: BTreeSet::new(),
    };
    change.effects.iter().try_for_each(|effect| check.effect(effect))?;
    require(check.needs_place.is_subset(&check.placed), "a new directory or a renamed file gets no name")
}

struct Check {
    volume: VolumeId,
    created: BTreeSet<InodeId>,
    /// The files that gain a link, and the directories that are moved or removed.
    placed: BTreeSet<InodeId>,
    needs_place: BTreeSet<InodeId>,
    targets: BTreeSet<Place>,
}

impl Check {
    fn effect(&mut self, effect: &Effect) -> Result<()> {
        match effect {
            Effect::Create { inode, node } => {
                require(self.created.insert(*inode), "an inode is created twice")?;
                self.needs_place.extend((inode.kind() == IdKind::Directory).then_some(*inode));
                self.node(*inode, node)
            }
            Effect::AddLink { file, tag, place } => {
                self.placed.insert(*file);
                self.files(&[*file, *tag])?;
                self.target(place)
            }
            Effect::RemoveLink { file, tag, place, deletes, version, .. } => {
                self.needs_place.extend((!*deletes).then_some(*file));
                self.files(&[*file, *tag, *version])?;
                self.place(place)
            }
            Effect::MoveDirectory { directory, source, target } => {
                self.directory(*directory, source.is_none())?;
                require(*directory != target.directory, "a directory is its own parent")?;
                source.iter().try_for_each(|place| self.place(place))?;
                self.target(target)
            }
            Effect::Unite { directory, into } => {
                require(self.placed.contains(into), "a union without a move")?;
                self.directory(*directory, false)?;
                self.id(*into, IdKind::Directory)
            }
            Effect::RemoveDirectory { directory, place } => {
                self.directory(*directory, false)?;
                self.place(place)
            }
            Effect::Write { write, base, place } => {
                self.files(&[write.file, write.version, *base])?;
                require(![write.file, *base].contains(&write.version), "the version of a write")?;
                place.iter().try_for_each(|place| self.place(place))?;
                check_ranges(write)
            }
            Effect::Set { inode, value, before } => {
                self.inode(*inode)?;
                if let Some(before) = before {
                    require(register_of(before) == register_of(value), "the former value of an attribute")?;
                    check_attribute(*inode, before)?;
                }
                check_attribute(*inode, value)
            }
            Effect::Access { file, version, permissions, place } => {
                self.files(&[*file, *version])?;
                require(permissions.iter().all(is_permissions), "the permissions of a version")?;
                permissions.iter().try_for_each(|value| check_attribute(*file, value))?;
                place.iter().try_for_each(|place| self.place(place))
            }
            Effect::Discard { file } | Effect::Keep { file } => self.files(&[*file]),
            Effect::ClearConflict { inode } => self.inode(*inode),
            Effect::Lock { .. } | Effect::EndSessions { .. } | Effect::Control(_) => Ok(()),
        }
    }

    /// The root and the held file have the counter 1.
    fn id(&self, id: InodeId, kind: IdKind) -> Result<()> {
        require(id.volume() == Some(self.volume), "an id outside the volume")?;
        require(id.counter() > 1 && RegionId::new(id.region()).is_some(), "a reserved id")?;
        require(id.kind() == kind, "the kind of an id")
    }

    fn inode(&self, id: InodeId) -> Result<()> {
        if id == self.volume.root() { Ok(()) } else { self.id(id, id.kind()) }
    }

    fn files(&self, ids: &[InodeId]) -> Result<()> {
        ids.iter().try_for_each(|id| self.id(*id, IdKind::File))
    }

    fn directory(&mut self, id: InodeId, is_new: bool) -> Result<()> {
        require(self.placed.insert(id), "a directory is moved twice")?;
        require(self.created.contains(&id) == is_new, "the source of a directory")?;
        self.id(id, IdKind::Directory)
    }

    fn place(&self, place: &Place) -> Result<()> {
        require(place.directory.kind() == IdKind::Directory, "a parent is no directory")?;
        self.inode(place.directory)
    }

    fn target(&mut self, place: &Place) -> Result<()> {
        require(self.targets.insert(place.clone()), "a name is given twice")?;
        self.place(place)
    }

    fn node(&self, id: InodeId, node: &Node) -> Result<()> {
        self.id(id, if node.kind == FileKind::Directory { IdKind::Directory } else { IdKind::File })?;
        require(node.target.is_some() == (node.kind == FileKind::Symlink), "the target of a symbolic link")?;
        let registers: BTreeSet<_> = node.attributes.iter().map(register_of).collect();
        require(registers.len() == node.attributes.len(), "an attribute appears twice")?;
        node.attributes.iter().try_for_each(|value| check_attribute(id, value))
    }
}

fn check_ranges(write: &FileWrite) -> Result<()> {
    let ends_by = |range: &ByteRange, limit: u64| {
        range.offset.checked_add(range.length).is_some_and(|end| end <= limit)
    };
    require(write.size <= SIZE_MAX && write.payload_bytes() <= SIZE_MAX, "the size of a file")?;
    require(write.hole.is_none_or(|hole| ends_by(&hole, u64::MAX)), "the hole of a write")?;
    require(
        write.ranges.iter().all(|range| range.length > 0 && ends_by(range, write.size)),
        "a range of a write",
    )
}

fn check_attribute(inode: InodeId, value: &Attribute) -> Result<()> {
    let is_directory = inode.kind() == IdKind::Directory;
    match value {
        Attribute::Permissions { mode, access_acl, default_acl, .. } => {
            require(*mode <= 0o7777, "a mode")?;
            require(is_directory || default_acl.is_empty(), "a file has a default ACL")?;
            require(
                [access_acl, default_acl].iter().all(|acl| acl.is_empty() || Acl::decode(acl).is_ok()),
                "an ACL",
            )
        }
        Attribute::Quota(limits) => {
            require(limits.is_valid() && (is_directory || limits.is_unlimited()), "a quota")
        }
        Attribute::Xattr { name, value } => {
            let fits = value.as_ref().is_none_or(|value| value.len() <= XATTR_VALUE_BYTES_MAX);
            require(fits && name.acl_kind().is_none(), "an extended attribute")
        }
        Attribute::Flags(_) | Attribute::Mtime(_) | Attribute::Ctime(_) => Ok(()),
    }
}
