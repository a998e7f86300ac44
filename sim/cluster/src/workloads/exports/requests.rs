//! Draws the operations and queries of hostile clients.

use super::oracle::{Area, Oracle};
use super::setup::name;
use bytes::Bytes;
use mooseng_core::class::StorageClass;
use mooseng_core::history::{Retention, View};
use mooseng_core::id::{IdKind, InodeId, SessionId, SliceId};
use mooseng_core::namespace::{
    Access, AccessTime, AclKind, AttrChange, Caller, CommitTerms, FileExtent, FileKind, FileLock, HeldRange,
    InlinePlace, InodeFlags, LockKind, LockOwner, LockRange, Name, Op, Query, QuotaLimits, RenameMode,
    SliceInfo, Target, XattrMode, XattrName,
};
use mooseng_core::random::Rng;
use mooseng_core::time::WallTime;
use rand_chacha::ChaCha8Rng;

const NAMES: [&str; 8] = ["open", "secret", "common", "locked", "a", "b", "c", "Outside"];
/// The ACL that equals mode 777.
const OPEN_ACL: [u8; 28] =
    *b"\x02\0\0\0\x01\0\x07\0\xff\xff\xff\xff\x04\0\x07\0\xff\xff\xff\xff\x20\0\x07\0\xff\xff\xff\xff";

/// A liar can guess every ID, so it draws from what the oracle knows. It prefers its own area.
pub(super) struct Draw<'a> {
    pub(super) rng: &'a mut ChaCha8Rng,
    pub(super) known: &'a Oracle,
    pub(super) area: Area,
}

impl Draw<'_> {
    pub(super) fn inode(&mut self, kind: IdKind) -> InodeId {
        let area = if self.rng.below(4) == 0 { *self.rng.pick(&Area::ALL) } else { self.area };
        let all = self.known.areas.iter().filter(|(inode, of)| **of == area && inode.kind() == kind);
        match self.rng.below(3) {
            0 if kind == IdKind::Directory => self.known.named[&(area, "")],
            0 => self.known.named[&(area, "common")],
            _ => *self.rng.pick(&all.map(|(inode, _)| *inode).collect::<Vec<_>>()),
        }
    }

    pub(super) fn any_inode(&mut self) -> InodeId {
        let kind = *self.rng.pick(&[IdKind::File, IdKind::File, IdKind::Directory]);
        self.inode(kind)
    }

    /// A slice of any file, or one that was granted lately in the slot of `near`.
    pub(super) fn slice(&mut self, near: InodeId) -> SliceId {
        let granted = self.known.granted.keys().rev().filter(|slice| slice.slot() == near.slot());
        let mut slices: Vec<SliceId> = granted.take(4).copied().collect();
        if slices.is_empty() || self.rng.below(3) == 0 {
            slices = self.known.slices.keys().copied().collect();
        }
        *self.rng.pick(&slices)
    }

    pub(super) fn caller(&mut self) -> Caller {
        let (uid, gid) = (*self.rng.pick(&[0, 0, 500, 7]), *self.rng.pick(&[0, 600, 8]));
        Caller { uid, gid, groups: vec![0; self.rng.below(2) as usize] }
    }

    pub(super) fn lock(&mut self) -> FileLock {
        let held = HeldRange { range: LockRange::ALL, exclusive: self.rng.below(2) == 0, pid: 1 };
        FileLock { owner: LockOwner { kind: LockKind::Flock, number: 1 }, held }
    }

    fn name(&mut self) -> Name {
        name(self.rng.pick::<&str>(&NAMES))
    }

    pub(super) fn query(&mut self, session: SessionId) -> Query {
        let (inode, directory) = (self.inode(IdKind::File), self.inode(IdKind::Directory));
        match self.rng.below(20) {
            0 | 1 => Query::Lookup { parent: directory, name: self.name() },
            2..=4 => Query::ReadDir { directory, cookie: 0, limit: 100 },
            5..=8 => Query::Map { inode, offset: 0, length: 1 << 20 },
            15..=19 => {
                let inode =
                    self.known.named[&(self.area, *self.rng.pick(&["note", "note", "excerpt", "entry"]))];
                Query::Map { inode, offset: self.rng.below(2) * self.rng.below(800), length: 1 << 20 }
            }
            9 => Query::Parent { directory },
            10 => Query::GetAttr { inode: self.any_inode() },
            11 => Query::Access { inode: self.any_inode(), access: Access::READ },
            12 => Query::GetLock { inode, session, lock: self.lock() },
            13 => Query::GetXattr { inode, name: xattr() },
            _ if self.rng.below(2) == 0 => Query::ListXattr { inode },
            _ => Query::ReadLink { inode },
        }
    }

    pub(super) fn op(&mut self, Caller { uid, gid, .. }: &Caller) -> Op {
        let (inode, parent, name) = (self.inode(IdKind::File), self.inode(IdKind::Directory), self.name());
        let (mode, uid, gid) = (*self.rng.pick(&[0o777, 0o6777]), *uid, *gid);
        let set = |change| Op::SetAttr { inode, change };
        let by_handle = self.rng.below(2) == 0;
        match self.rng.below(28) {
            0 => Op::Mkdir { parent, name, mode: 0o777, umasked: 0, uid, gid },
            1 | 2 => Op::Create { parent, name, mode, umasked: 0, uid, gid },
            3 => Op::Mknod { parent, name, kind: FileKind::BlockDevice, mode, umasked: 0, rdev: 8, uid, gid },
            4 => Op::Symlink { parent, name, target: Target::new("/").expect("a valid target"), uid, gid },
            5 | 6 => Op::Unlink { parent, name, expected: None },
            7 => Op::Rmdir { parent, name },
            8 => {
                let (target_parent, target_name) = (self.inode(IdKind::Directory), self.name());
                let mode = RenameMode::Replace;
                Op::Rename {
                    source_parent: parent,
                    source_name: name,
                    target_parent,
                    target_name,
                    mode,
                    expected: None,
                }
            }
            9 => Op::Link { inode, parent, name },
            10 => set(AttrChange { mode: Some(mode), ..AttrChange::default() }),
            11 | 12 => set(AttrChange { size: Some(5_000), by_handle, ..AttrChange::default() }),
            13 => Op::SetXattr { inode, name: xattr(), value: Bytes::new(), mode: XattrMode::Set },
            14 if by_handle => Op::RemoveXattr { inode, name: xattr() },
            14 => Op::SetFlags { inode, flags: InodeFlags::IMMUTABLE },
            15 if by_handle => Op::Lock { inode, lock: self.lock() },
            15 => Op::Unlock { inode, owner: self.lock().owner, range: LockRange::ALL },
            16 => {
                let (atime, seen_atime) = (WallTime(i64::MAX), WallTime(0));
                let time = |seen_version| AccessTime { inode, atime, seen_version, seen_atime };
                Op::SetAccessTimes { times: (0..8).map(time).collect() }
            }
            17 | 18 => {
                let (inode, name) = (self.known.named[&(self.area, "tool")], AclKind::Access.into());
                Op::SetXattr { inode, name, value: Bytes::from_static(&OPEN_ACL), mode: XattrMode::Set }
            }
            19 | 20 => self.policy_op(parent),
            _ => self.data_op(inode),
        }
    }

    /// No grant of a liar permits any of these.
    fn policy_op(&mut self, directory: InodeId) -> Op {
        match self.rng.below(4) {
            0 => Op::SetQuota { directory, limits: QuotaLimits::default() },
            1 => Op::SetRetention { directory, retention: Retention::OFF },
            _ => {
                let class =
                    self.rng.pick(&["copies=9", "copies=1", "class#1"]).parse().expect("a valid class");
                Op::SetClass { inode: self.known.named[&(self.area, "tool")], class }
            }
        }
    }

    /// A slice with parts that no chunk server has.
    fn unstored(&self, slice: SliceId) -> SliceInfo {
        let servers = self.known.roster.chunk_servers().into_iter().map(|server| Some(server.id));
        let parts = servers.chain(std::iter::repeat(None)).take(2).collect();
        SliceInfo::stored(slice, StorageClass::default(), 1, parts)
    }

    fn data_op(&mut self, inode: InodeId) -> Op {
        let slice = self.slice(inode);
        let stored = SliceInfo::stored(slice, StorageClass::default(), 1, Vec::new());
        let new = SliceInfo { inline: Bytes::from_static(b"!"), ..stored };
        let extents = vec![FileExtent { offset: 0, length: 1, slice, slice_offset: 0 }];
        // The new slice of a compaction is invalid. So a worker damages no file, even where it is allowed to.
        match self.rng.below(13) {
            0..=2 => Op::GrantSlices { inode, count: 2 },
            3..=5 => Op::Commit {
                inode,
                slices: vec![if self.rng.below(2) == 0 { new } else { self.unstored(slice) }],
                extents,
                mtime: WallTime(1),
                terms: CommitTerms::default(),
            },
            6 => Op::Compact { inode, replaced: extents.clone(), slices: vec![new], extents },
            7 if self.rng.below(2) == 0 => Op::Rewrite { old: slice, slice: new },
            7 => Op::StoreInline { slice: new, places: vec![InlinePlace { inline: slice, offset: 0 }] },
            8 => Op::AbandonSlices { slices: vec![slice] },
            9 => Op::Punch { inode, offset: 1, length: 1 },
            10 if self.rng.below(2) == 0 => Op::Lengthen { inode, size: 10_000 },
            10 => Op::SetClass { inode, class: StorageClass::default().into() },
            _ => Op::CopyRange {
                source: self.inode(IdKind::File),
                source_view: View::Live,
                source_offset: 0,
                inode,
                offset: 100,
                length: 9,
            },
        }
    }
}

fn xattr() -> XattrName {
    XattrName::new("user.a").expect("a valid name")
}
