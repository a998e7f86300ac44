//! Operations, queries and attributes.

use super::Malformed;
use super::field::{mode, required};
use super::lock::range;
use super::table::{Field, enums, fields, messages, oneof};
use crate::proto::namespace as proto;
use mooseng_core::history::Retention;
use mooseng_core::namespace::{
    Access, AccessTime, AclKind, AclSummary, Attr, AttrChange, CALLER_GROUPS_MAX, Caller, CommitTerms,
    ExpectedEntry, FileKind, FileLock, InodeFlags, NewTime, Op, Query, RenameMode, SliceInfo, XattrMode,
};
use mooseng_core::time::WallTime;

oneof! {
    Op in op {
        "mkdir" => Mkdir { parent, name, mode, umasked, uid, gid }
        "create" => Create { parent, name, mode, umasked, uid, gid }
        "create_unnamed" => CreateUnnamed { parent, mode, umasked, uid, gid }
        "symlink" => Symlink { parent, name, target, uid, gid }
        "mknod" => Mknod { parent, name, kind, mode, umasked, rdev, uid, gid }
        "unlink" => Unlink { parent, name, expected }
        "rmdir" => Rmdir { parent, name }
        "rename" => Rename { source_parent, source_name, target_parent, target_name, mode, expected }
        "link" => Link { inode, parent, name }
        "set_attr" => SetAttr { inode, change }
        "grant_slices" => GrantSlices { inode, count }
        "abandon_slices" => AbandonSlices { slices }
        "compact" => Compact { inode, replaced, slices, extents }
        "store_inline" => StoreInline { slice, places }
        "rewrite" => Rewrite { old, slice }
        "punch" => Punch { inode, offset, length }
        "lengthen" => Lengthen { inode, size }
        "copy_range" => CopyRange { source, source_view, source_offset, inode, offset, length }
        "set_class" => SetClass { inode, class }
        "set_xattr" => SetXattr { inode, name, value, mode }
        "remove_xattr" => RemoveXattr { inode, name }
        "lock" => Lock { inode, lock }
        "set_access_times" => SetAccessTimes { times }
        "set_flags" => SetFlags { inode, flags }
        "set_quota" => SetQuota { directory, limits }
        "set_retention" => SetRetention { directory, retention }
        "purge_trash" => PurgeTrash { directory, after, last, inodes }
    }
    put {
        Op::Commit { inode, slices, extents, mtime, terms } => proto::op::Kind::Commit(proto::Commit {
            inode: inode.put(),
            slices: slices.put(),
            extents: extents.put(),
            mtime: mtime.put(),
            version: terms.version,
            append: terms.append,
            clear_set_id: terms.clear_set_id,
            keeps_data: terms.keeps_data,
            has_pages: terms.has_pages,
            delegated_since: terms.delegated_since,
        }),
        Op::Batch(batch) => proto::op::Kind::Batch(proto::LocalBatch::from(&**batch)),
        Op::Unlock { inode, owner, range } => proto::op::Kind::Unlock(proto::Unlock {
            inode: inode.put(),
            owner: Some(owner.into()),
            first: range.first(),
            last: range.last(),
        }),
    }
    take {
        proto::op::Kind::Commit(wire) => Op::Commit {
            inode: Field::take("commit.inode", wire.inode)?,
            slices: Field::take("commit.slices", wire.slices)?,
            extents: Field::take("commit.extents", wire.extents)?,
            mtime: WallTime(wire.mtime),
            terms: CommitTerms {
                version: wire.version,
                delegated_since: wire.delegated_since,
                append: wire.append,
                clear_set_id: wire.clear_set_id,
                keeps_data: wire.keeps_data,
                has_pages: wire.has_pages,
            },
        },
        proto::op::Kind::Batch(wire) => Op::Batch(Box::new(super::delegation::batch(wire)?)),
        proto::op::Kind::Unlock(wire) => Op::Unlock {
            inode: Field::take("unlock.inode", wire.inode)?,
            owner: required("unlock.owner", wire.owner)?.try_into()?,
            range: range("unlock.last", wire.first, wire.last)?,
        },
    }
}

oneof! {
    Query in query {
        "lookup" => Lookup { parent, name }
        "get_attr" => GetAttr { inode }
        "read_dir" => ReadDir { directory, cookie, limit }
        "read_link" => ReadLink { inode }
        "parent" => Parent { directory }
        "access" => Access { inode, access }
        "get_xattr" => GetXattr { inode, name }
        "list_xattr" => ListXattr { inode }
        "get_lock" => GetLock { inode, session, lock }
        "usage" => Usage { directory }
        "space" => Space { inode }
    }
    put {
        Query::Map { inode, offset, length } => {
            proto::query::Kind::Map(proto::MapRange { inode: inode.put(), offset: *offset, length: *length })
        }
    }
    take {
        proto::query::Kind::Map(proto::MapRange { inode, offset, length }) => {
            Query::Map { inode: Field::take("map.inode", inode)?, offset, length }
        }
    }
}

messages! {
    "set_access_times.times" => AccessTime { inode, atime, seen_version, seen_atime }
}

enums! {
    FileKind { Regular, Directory, Symlink, Fifo, Socket, CharDevice, BlockDevice }
    RenameMode { Replace, Keep, Exchange, Whiteout, KeepWhiteout }
    XattrMode { Set, Create, Replace }
}

fields! {
    Access as u32: |access| u32::from(access.bits()), access;
    InodeFlags as u32: |flags| u32::from(flags.bits()),
        |field, wire| InodeFlags::new(wire).ok_or_else(|| Malformed::new(field, format!("unknown flags {wire:#x}")));
    AccessTime as proto::AccessTime: |time| time.into(), |_, wire| wire.try_into();
    AttrChange as Option<proto::AttrChange>:
        |change| Some((*change).into()), |field, wire| required(field, wire)?.try_into();
    Retention as u32: |retention| retention.0, |_, wire| Ok(Retention(wire));
    FileLock as Option<proto::FileLock>: |lock| Some(lock.into()), |field, wire| required(field, wire)?.try_into();
    SliceInfo as Option<proto::SliceInfo>:
        |info| Some(info.put()), |field, wire| Field::take(field, required(field, wire)?);
}

impl Field<Option<proto::ExpectedEntry>> for Option<ExpectedEntry> {
    fn put(&self) -> Option<proto::ExpectedEntry> {
        self.map(|expected| match expected {
            ExpectedEntry::Free => proto::ExpectedEntry::default(),
            ExpectedEntry::File { inode, size, mtime } => {
                proto::ExpectedEntry { inode: Some(inode.raw()), size, mtime: mtime.0 }
            }
        })
    }

    fn take(field: &'static str, wire: Option<proto::ExpectedEntry>) -> Result<Self, Malformed> {
        let Some(proto::ExpectedEntry { inode, size, mtime }) = wire else { return Ok(None) };
        Ok(Some(match inode {
            None => ExpectedEntry::Free,
            Some(inode) => {
                ExpectedEntry::File { inode: Field::take(field, inode)?, size, mtime: WallTime(mtime) }
            }
        }))
    }
}

impl From<&Attr> for proto::Attr {
    fn from(attr: &Attr) -> Self {
        Self {
            inode: attr.inode.put(),
            kind: attr.kind.put(),
            mode: attr.acls.safe_mode(attr.mode).put(),
            links: attr.links,
            uid: attr.uid,
            gid: attr.gid,
            size: attr.size,
            atime: attr.atime.put(),
            mtime: attr.mtime.put(),
            ctime: attr.ctime.put(),
            version: attr.version,
            class: attr.class.put(),
            blocks: attr.blocks,
            rdev: attr.rdev,
            flags: attr.flags.put(),
            acls: attr.acls.bits().into(),
            may_have_xattrs: attr.may_have_xattrs,
            replacements: attr.replacements,
            acl_mode: if attr.acls.has(AclKind::Access) { attr.mode.put() } else { 0 },
        }
    }
}

impl TryFrom<proto::Attr> for Attr {
    type Error = Malformed;

    fn try_from(wire: proto::Attr) -> Result<Self, Malformed> {
        let unknown = || Malformed::new("attr.acls", format!("unknown value {:#x}", wire.acls));
        let acls = AclSummary::new(wire.acls).ok_or_else(unknown)?;
        Ok(Self {
            inode: Field::take("attr.inode", wire.inode)?,
            kind: Field::take("attr.kind", wire.kind)?,
            mode: match acls.has(AclKind::Access) {
                true => mode("attr.acl_mode", wire.acl_mode)?,
                false => mode("attr.mode", wire.mode)?,
            },
            links: wire.links,
            uid: wire.uid,
            gid: wire.gid,
            size: wire.size,
            atime: WallTime(wire.atime),
            mtime: WallTime(wire.mtime),
            ctime: WallTime(wire.ctime),
            version: wire.version,
            class: Field::take("attr.class", wire.class)?,
            blocks: wire.blocks,
            rdev: wire.rdev,
            flags: Field::take("attr.flags", wire.flags)?,
            acls,
            may_have_xattrs: wire.may_have_xattrs,
            replacements: wire.replacements,
        })
    }
}

impl From<AttrChange> for proto::AttrChange {
    fn from(change: AttrChange) -> Self {
        let at = |time: Option<NewTime>| match time {
            Some(NewTime::At(time)) => Some(time.0),
            Some(NewTime::Now) | None => None,
        };
        Self {
            mode: change.mode.map(u32::from),
            uid: change.uid,
            gid: change.gid,
            size: change.size,
            atime: at(change.atime),
            mtime: at(change.mtime),
            atime_now: change.atime == Some(NewTime::Now),
            mtime_now: change.mtime == Some(NewTime::Now),
            by_handle: change.by_handle,
        }
    }
}

impl TryFrom<proto::AttrChange> for AttrChange {
    type Error = Malformed;

    fn try_from(change: proto::AttrChange) -> Result<Self, Malformed> {
        let time = |at: Option<i64>, now: bool| match at {
            _ if now => Some(NewTime::Now),
            at => at.map(|at| NewTime::At(WallTime(at))),
        };
        Ok(Self {
            mode: change.mode.map(|raw| mode("set_attr.change.mode", raw)).transpose()?,
            uid: change.uid,
            gid: change.gid,
            size: change.size,
            atime: time(change.atime, change.atime_now),
            mtime: time(change.mtime, change.mtime_now),
            by_handle: change.by_handle,
        })
    }
}

impl From<&Caller> for proto::Caller {
    fn from(caller: &Caller) -> Self {
        Self { uid: caller.uid, gid: caller.gid, groups: caller.groups.clone() }
    }
}

/// Decodes a caller's credentials. Absent means root.
pub fn caller(field: &'static str, caller: Option<proto::Caller>) -> Result<Caller, Malformed> {
    let Some(proto::Caller { uid, gid, groups }) = caller else { return Ok(Caller::ROOT) };
    if groups.len() > CALLER_GROUPS_MAX {
        let why = format!("{} groups exceed the limit of {CALLER_GROUPS_MAX}", groups.len());
        return Err(Malformed::new(field, why));
    }
    Ok(Caller { uid, gid, groups })
}

/// Encodes a caller's credentials. Root is omitted.
pub fn write_caller(caller: &Caller) -> Option<proto::Caller> {
    (*caller != Caller::ROOT).then(|| caller.into())
}

pub fn access(field: &'static str, raw: u32) -> Result<Access, Malformed> {
    let access = u8::try_from(raw).ok().and_then(Access::new);
    access.ok_or_else(|| Malformed::new(field, format!("{raw:#o} has bits other than read, write, execute")))
}
