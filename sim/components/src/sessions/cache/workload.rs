//! Random changes and queries on a tree that is small enough for most of them to meet.

use crate::sessions::support::{Draw, create, mkdir, name};
use mooseng_core::class::StorageClass;
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{
    Access, Answer, AttrChange, Caller, DirEntry, InodeFlags, Op, Query, RenameMode, Target, XattrMode,
    XattrName,
};
use mooseng_core::random::Rng;
use mooseng_meta_state::State;
use mooseng_meta_state::query::query;
use mooseng_sim_model::acl::{self, ACCESS, DEFAULT};
use rand_chacha::ChaCha8Rng;

pub(super) struct Workload {
    names: usize,
    ops: Vec<u32>,
    queries: Vec<u32>,
    /// The root and the newest inodes. Some may be gone.
    inodes: Vec<InodeId>,
    inodes_max: usize,
    xattrs: [XattrName; 3],
}

impl Workload {
    pub(super) fn draw(rng: &mut ChaCha8Rng) -> Self {
        let xattrs = [ACCESS, ACCESS, DEFAULT, "user.a", "user.b", "trusted.a", "security.a"];
        Self {
            names: rng.index(3) + 2,
            ops: rng.mix([3, 2, 1, 2, 2, 6, 1, 3, 4, 2, 1, 1, 1]),
            queries: rng.mix([4, 3, 3, 2, 1, 2, 3, 2]),
            inodes: vec![InodeId::ROOT],
            inodes_max: rng.index(6) + 1,
            xattrs: [(); 3].map(|()| acl::name(rng.pick::<&str>(&xattrs))),
        }
    }

    pub(super) fn add(&mut self, inode: InodeId) {
        if !self.inodes.contains(&inode) {
            self.inodes.insert(1, inode);
            self.inodes.truncate(self.inodes_max);
        }
    }

    fn directory(&self, rng: &mut ChaCha8Rng) -> InodeId {
        let mut drawn = (0..4).map(|_| *rng.pick(&self.inodes));
        drawn.find(|inode| inode.kind() == IdKind::Directory).unwrap_or(InodeId::ROOT)
    }

    pub(super) fn op(&self, rng: &mut ChaCha8Rng) -> Op {
        let (inode, parent, number) = (*rng.pick(&self.inodes), self.directory(rng), rng.index(self.names));
        let xattr = rng.pick(&self.xattrs).clone();
        match rng.weighted(&self.ops) {
            0 => mkdir(parent, number),
            1 => create(parent, number),
            2 => {
                let target = Target::new(rng.word().to_string()).expect("a valid target");
                Op::Symlink { parent, name: name(number), target, uid: 0, gid: 0 }
            }
            3 => Op::Unlink { parent, name: name(number), expected: None },
            4 => Op::Rmdir { parent, name: name(number) },
            5 => Op::Rename {
                source_parent: parent,
                source_name: name(number),
                target_parent: self.directory(rng),
                target_name: name(rng.index(self.names)),
                mode: *rng.pick(&[
                    RenameMode::Replace,
                    RenameMode::Replace,
                    RenameMode::Keep,
                    RenameMode::Exchange,
                ]),
                expected: None,
            },
            6 => Op::Link { inode, parent, name: name(number) },
            7 => {
                let [uid, gid] = [(); 2].map(|()| rng.one_in(3).then(|| rng.below(3) as u32));
                let mode = rng.one_in(2).then(|| rng.below(0o1000) as u16);
                Op::SetAttr { inode, change: AttrChange { mode, uid, gid, ..AttrChange::default() } }
            }
            8 => {
                let entries =
                    ["u:", "u:1", "g:", "m:", "o:"].map(|tag| format!("{tag}:{}", rng.pick(&[7, 4, 1, 0])));
                let value = acl::parse(&entries.join(",")).expect("the entries are well formed");
                Op::SetXattr { inode, name: xattr, value, mode: XattrMode::Set }
            }
            9 => Op::RemoveXattr { inode, name: xattr },
            10 => Op::Lengthen { inode, size: rng.below(1_000) },
            11 => {
                Op::SetClass { inode, class: StorageClass::copies(number as u8).unwrap_or_default().into() }
            }
            _ => Op::SetFlags {
                inode,
                flags: if rng.one_in(4) { InodeFlags::IMMUTABLE } else { InodeFlags::NONE },
            },
        }
    }

    pub(super) fn query(&self, state: &State, rng: &mut ChaCha8Rng) -> (Caller, Query) {
        let (inode, directory, uid) =
            (*rng.pick(&self.inodes), self.directory(rng), *rng.pick(&[0, 0, 1, 2]));
        let query = match rng.weighted(&self.queries) {
            0 => Query::Lookup { parent: directory, name: name(rng.index(self.names)) },
            1 => Query::GetAttr { inode },
            2 => {
                let cookie = listing(state, directory, 0).get(rng.index(5)).map_or(0, |entry| entry.cookie);
                Query::ReadDir { directory, cookie, limit: *rng.pick(&[1, 2, 9]) }
            }
            3 => Query::Parent { directory },
            4 => Query::ReadLink { inode },
            5 => Query::Access { inode, access: *rng.pick(&[Access::READ, Access::WRITE, Access::EXECUTE]) },
            6 => Query::GetXattr { inode, name: rng.pick(&self.xattrs).clone() },
            _ => Query::ListXattr { inode },
        };
        (Caller { uid, gid: uid, groups: vec![uid] }, query)
    }
}

/// All entries after a cookie.
pub(super) fn listing(state: &State, directory: InodeId, cookie: u64) -> Vec<DirEntry> {
    let page = query(state, &Caller::ROOT, &Query::ReadDir { directory, cookie, limit: 9 });
    let Ok(Answer::Entries { entries, end }) = page else { return Vec::new() };
    let mut entries = entries.to_vec();
    if !end {
        entries.extend(listing(state, directory, entries[entries.len() - 1].cookie));
    }
    entries
}
