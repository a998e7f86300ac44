//! Every change that a program can ask for, by every kind of caller, under every kind of quota.
//!
//! Random histories seldom meet a quota at its limit. Here each quota is just full. The model judges permissions and the
//! quotas of directories. For those of owners, a recount of the same change without the quota says whether it grows.

use super::RealShard;
use mooseng_core::class::StorageClass;
use mooseng_core::history::View;
use mooseng_core::id::{InodeId, ServerId, SliceId};
use mooseng_core::namespace::{
    AclKind, Answer, AttrChange, Caller, CommitTerms, FileExtent, FileKind, InodeFlags, Limit, NewSlice,
    NewTime, Op, Outcome, QuotaLimits, Refusal, RenameMode, Target, XattrMode, XattrName,
};
use mooseng_core::owner::Owner;
use mooseng_core::time::WallTime;
use mooseng_meta_state::owner_quota::OwnerCommand;
use mooseng_meta_state::{State, StateConfig};
use mooseng_sim_model::testing::name;
use mooseng_sim_model::{Model, ModelLimits, acl};
use std::collections::BTreeSet;

/// The user and the group of the limited directory and its entries.
const OWNER: u32 = 1;
const FILE_BYTES: u32 = 30;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Holder {
    Directory,
    Owner(Owner),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Strictness {
    Hard,
    SoftWithoutGrace,
    SoftWithGrace,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Quota {
    holder: Holder,
    limits_bytes: bool,
    strictness: Strictness,
}

/// ```text
///   /in/file  /in/empty/     the owner's; `in` is set-gid, and an ACL lets user 4 write
///   /out/other               a larger file of another owner
/// ```
struct Scene {
    shard: RealShard,
    model: Model,
    changes: u64,
    inside: InodeId,
    outside: InodeId,
    file: InodeId,
    other: InodeId,
}

fn callers() -> [Caller; 6] {
    let user = |uid, gid, groups| Caller { uid, gid, groups };
    [
        Caller::ROOT,
        user(OWNER, OWNER, vec![]),
        user(2, OWNER, vec![]),
        user(3, 3, vec![OWNER]),
        user(4, 4, vec![]),
        user(5, 5, vec![]),
    ]
}

fn quotas() -> Vec<Quota> {
    let mut all = Vec::new();
    for holder in [Holder::Directory, Holder::Owner(Owner::User(OWNER)), Holder::Owner(Owner::Group(OWNER))] {
        for strictness in [Strictness::Hard, Strictness::SoftWithoutGrace, Strictness::SoftWithGrace] {
            all.extend([false, true].map(|limits_bytes| Quota { holder, limits_bytes, strictness }));
        }
    }
    all
}

fn commit(inode: InodeId, slice: SliceId, offset: u64, terms: CommitTerms) -> Op {
    let parts = vec![Some(ServerId(1)), Some(ServerId(2))];
    let slices = vec![NewSlice::stored(slice, StorageClass::default(), FILE_BYTES, parts)];
    let extents = vec![FileExtent { offset, length: FILE_BYTES, slice, slice_offset: 0 }];
    Op::Commit { inode, slices, extents, mtime: WallTime(1), terms }
}

impl Scene {
    fn new() -> Self {
        let config = StateConfig::default();
        let model = Model::new(ModelLimits { links_max: config.links_max, numbers_max: u64::MAX });
        let root = InodeId::ROOT;
        let shard = RealShard::new(config);
        let mut scene =
            Self { shard, model, changes: 0, inside: root, outside: root, file: root, other: root };
        let mkdir =
            |parent, text, mode, uid| Op::Mkdir { parent, name: name(text), mode, umasked: 0, uid, gid: uid };
        let create = |parent, text, uid| Op::Create {
            parent,
            name: name(text),
            mode: 0o666,
            umasked: 0,
            uid,
            gid: uid,
        };
        scene.inside = scene.make(&mkdir(root, "in", 0o775, OWNER));
        scene.outside = scene.make(&mkdir(root, "out", 0o777, 9));
        scene.make(&mkdir(scene.inside, "empty", 0o777, OWNER));
        scene.file = scene.make(&create(scene.inside, "file", OWNER));
        scene.other = scene.make(&create(scene.outside, "other", 9));
        for (inode, offset) in [(scene.file, 0), (scene.other, 0), (scene.other, FILE_BYTES.into())] {
            let slice = scene.grant(inode);
            scene.make(&commit(inode, slice, offset, CommitTerms::default()));
        }
        let value = acl::parse("u::7,u:4:7,g::7,m::7,o::5").unwrap();
        scene.make(&Op::SetXattr {
            inode: scene.inside,
            name: AclKind::Access.into(),
            value,
            mode: XattrMode::Set,
        });
        let change = AttrChange { mode: Some(0o2775), ..AttrChange::default() };
        scene.make(&Op::SetAttr { inode: scene.inside, change });
        scene.make(&set_xattr(scene.file));
        scene
    }

    /// The model must accept the outcome. It knows no quotas of owners.
    fn change(&mut self, caller: &Caller, op: &Op) -> Outcome {
        let outcome = self.shard.change(caller, op);
        self.changes += 1;
        if outcome != Err(Refusal::OwnerQuotaExceeded) {
            let judged =
                self.model.apply_as(Some(self.shard.session), caller, self.changes, op, Some(&outcome));
            judged.unwrap_or_else(|why| panic!("{op:?} by {caller:?} gave {outcome:?}, not {why}"));
        }
        outcome
    }

    fn make(&mut self, op: &Op) -> InodeId {
        match self.change(&Caller::ROOT, op).unwrap() {
            Answer::Attr(attr) => attr.inode,
            _ => InodeId::ROOT,
        }
    }

    fn grant(&mut self, inode: InodeId) -> SliceId {
        match self.change(&Caller::ROOT, &Op::GrantSlices { inode, count: 1 }) {
            Ok(Answer::Slices { first, .. }) => first,
            other => panic!("{other:?}"),
        }
    }

    fn fill(&mut self, quota: Quota) {
        let used = used(&self.shard.state, self.inside, quota);
        let limit = match quota.strictness {
            Strictness::Hard => Limit { soft: None, hard: Some(used) },
            _ => Limit { soft: Some(used), hard: None },
        };
        let mut limits = QuotaLimits::default();
        *if quota.limits_bytes { &mut limits.bytes } else { &mut limits.inodes } = limit;
        limits.grace_seconds = if quota.strictness == Strictness::SoftWithGrace { 1_000 } else { 0 };
        match quota.holder {
            Holder::Directory => _ = self.make(&Op::SetQuota { directory: self.inside, limits }),
            Holder::Owner(owner) => _ = self.shard.apply(OwnerCommand::SetQuota { owner, limits }.into()),
        }
    }

    fn changes_of_names(&self, caller: &Caller) -> Vec<Op> {
        let (parent, uid, gid) = (self.inside, caller.uid, caller.gid);
        let new = || name("new");
        let mut all = vec![
            Op::Mkdir { parent, name: new(), mode: 0o755, umasked: 0, uid, gid },
            Op::Create { parent, name: new(), mode: 0o644, umasked: 0, uid, gid },
            Op::CreateUnnamed { parent, mode: 0o644, umasked: 0, uid, gid },
            Op::Symlink { parent, name: new(), target: Target::new("a").unwrap(), uid, gid },
            Op::Mknod {
                parent,
                name: new(),
                kind: FileKind::Fifo,
                mode: 0o644,
                umasked: 0,
                rdev: 0,
                uid,
                gid,
            },
            Op::Link { inode: self.file, parent, name: new() },
            Op::Link { inode: self.other, parent, name: new() },
            Op::Unlink { parent, name: name("file"), expected: None },
            Op::Rmdir { parent, name: name("empty") },
        ];
        let places = [(parent, "file"), (parent, "new"), (self.outside, "other"), (self.outside, "new")];
        for (source_parent, source) in [places[0], places[2]] {
            for (target_parent, target) in places {
                let modes =
                    [RenameMode::Replace, RenameMode::Keep, RenameMode::Exchange, RenameMode::Whiteout];
                all.extend(modes.map(|mode| Op::Rename {
                    source_parent,
                    source_name: name(source),
                    target_parent,
                    target_name: name(target),
                    mode,
                    expected: None,
                }));
            }
        }
        all
    }

    fn changes_of_files(&mut self) -> Vec<Op> {
        let inode = self.file;
        let slice = self.grant(inode);
        let none = AttrChange::default();
        let copy = |offset| Op::CopyRange {
            source: self.other,
            source_view: View::Live,
            source_offset: 0,
            inode,
            offset,
            length: 20,
        };
        let mut all = vec![
            commit(inode, slice, 0, CommitTerms::default()),
            commit(inode, slice, 1, CommitTerms::default()),
            commit(inode, slice, 0, CommitTerms { append: true, ..CommitTerms::default() }),
            copy(0),
            copy(20),
            Op::Lengthen { inode, size: 31 },
            Op::Punch { inode, offset: 10, length: 100 },
            Op::SetClass { inode, class: "copies=3".parse().unwrap() },
            set_xattr(inode),
            Op::RemoveXattr { inode, name: XattrName::new("user.a").unwrap() },
            Op::SetFlags { inode, flags: InodeFlags::APPEND_ONLY },
            Op::SetQuota { directory: self.inside, limits: QuotaLimits::default() },
            Op::SetAttr { inode: self.other, change: AttrChange { uid: Some(OWNER), ..none } },
            Op::SetAttr { inode: self.other, change: AttrChange { gid: Some(OWNER), ..none } },
        ];
        let changes = [
            AttrChange { size: Some(31), ..none },
            AttrChange { size: Some(29), ..none },
            AttrChange { mode: Some(0o6755), ..none },
            AttrChange { uid: Some(9), ..none },
            AttrChange { gid: Some(9), ..none },
            AttrChange { mtime: Some(NewTime::Now), ..none },
            AttrChange { atime: Some(NewTime::At(WallTime(3))), ..none },
        ];
        all.extend(changes.map(|change| Op::SetAttr { inode, change }));
        all
    }

    fn all_changes(&mut self, caller: &Caller) -> Vec<Op> {
        [self.changes_of_names(caller), self.changes_of_files()].concat()
    }
}

fn set_xattr(inode: InodeId) -> Op {
    Op::SetXattr { inode, name: XattrName::new("user.a").unwrap(), value: "v".into(), mode: XattrMode::Set }
}

/// Counts what the quota limits.
fn used(state: &State, directory: InodeId, quota: Quota) -> u64 {
    let inodes = Vec::from_iter(match quota.holder {
        Holder::Directory => {
            let below = state.namespace.names().filter(|(parent, ..)| *parent == directory);
            Vec::from_iter(below.filter_map(|(.., inode)| state.attr(inode)))
        }
        Holder::Owner(owner) => {
            state.namespace.attrs().filter(|attr| Owner::both(attr.uid, attr.gid).contains(&owner)).collect()
        }
    });
    let bytes = inodes.iter().filter(|attr| attr.kind != FileKind::Directory).map(|attr| attr.size);
    if quota.limits_bytes { bytes.sum() } else { inodes.len() as u64 }
}

/// Returns the outcome under the quota.
fn try_change(caller: &Caller, number: usize, quota: Quota) -> Outcome {
    let [mut free, mut limited] = [Scene::new(), Scene::new()];
    let op = free.all_changes(caller).remove(number);
    limited.all_changes(caller);
    limited.fill(quota);
    let before = used(&free.shard.state, free.inside, quota);
    let without = free.change(caller, &op);
    let outcome = limited.change(caller, &op);
    if quota.holder != Holder::Directory && without.is_ok() {
        let grows = used(&free.shard.state, free.inside, quota) > before;
        let is_refused = grows && quota.strictness != Strictness::SoftWithGrace;
        let expected = is_refused.then_some(Refusal::OwnerQuotaExceeded);
        assert_eq!(outcome.clone().err(), expected, "{op:?} by {caller:?} under {quota:?}");
    }
    assert!(without.is_ok() || outcome.is_err(), "{quota:?} admits {op:?} by {caller:?}");
    outcome
}

#[test]
fn every_change_by_every_caller_under_every_quota() {
    // No other user may write to the limited directory, but that user may write to its file.
    let mut unrefused = BTreeSet::new();
    for caller in callers() {
        for quota in quotas().into_iter() {
            let count = Scene::new().all_changes(&caller).len();
            let outcomes = Vec::from_iter((0..count).map(|number| try_change(&caller, number, quota)));
            let is_refused =
                outcomes.iter().any(|outcome| outcome.as_ref().is_err_and(|why| why.is_over_quota()));
            let can_grow =
                quota.limits_bytes || caller.uid != 5 && quota.holder != Holder::Owner(Owner::User(OWNER));
            if !is_refused && can_grow && quota.strictness != Strictness::SoftWithGrace {
                unrefused.insert((caller.uid, quota));
            }
        }
    }
    assert_eq!(unrefused, BTreeSet::new(), "no change of these users meets these quotas");
}

/// A new kind of change must join the combinations, or name its reason here.
#[test]
fn the_combinations_have_every_change_of_a_program() {
    let is_of_programs = |op: &Op| match op {
        Op::Mkdir { .. }
        | Op::Create { .. }
        | Op::CreateUnnamed { .. }
        | Op::Symlink { .. }
        | Op::Mknod { .. } => true,
        Op::Link { .. } | Op::Unlink { .. } | Op::Rmdir { .. } | Op::Rename { .. } => true,
        Op::Commit { .. } | Op::CopyRange { .. } | Op::Lengthen { .. } | Op::Punch { .. } => true,
        Op::SetAttr { .. } | Op::SetClass { .. } | Op::SetFlags { .. } | Op::SetQuota { .. } => true,
        Op::SetXattr { .. } | Op::RemoveXattr { .. } => true,
        // They change no total, and depend on no user.
        Op::GrantSlices { .. } | Op::AbandonSlices { .. } | Op::SetAccessTimes { .. } => false,
        Op::Compact { .. }
        | Op::StoreInline { .. }
        | Op::Rewrite { .. }
        | Op::Lock { .. }
        | Op::Unlock { .. } => false,
        // The oracles `trash` and `predicted` judge these.
        Op::SetRetention { .. } | Op::PurgeTrash { .. } | Op::Batch(_) => false,
    };
    let all = Scene::new().all_changes(&Caller::ROOT);
    assert!(all.iter().all(is_of_programs));
    let kinds = BTreeSet::from_iter(all.iter().map(|op| format!("{:?}", std::mem::discriminant(op))));
    assert_eq!(kinds.len(), 19);
}
