//! What the model's clients do: a script, or random steps on a small tree.

use bytes::Bytes;
use mooseng_core::class::StorageClass;
use mooseng_core::id::{GroupId, IdKind, InodeId, SessionId};
use mooseng_core::namespace::{
    AccessTime, AclKind, AttrChange, Caller, InodeFlags, Name, Op, Query, RenameMode, XattrMode,
};
use mooseng_core::random::Rng;
use mooseng_core::time::WallTime;
use mooseng_meta_state::State;
use mooseng_meta_state::command::CommandKind;
use mooseng_meta_state::fixtures::name;

/// An ACL that gives the user 1 all permissions.
const ACL: &[u8] =
    b"\x02\0\0\0\x01\0\x07\0\xff\xff\xff\xff\x02\0\x07\0\x01\0\0\0\x04\0\x05\0\xff\xff\xff\xff\
                     \x10\0\x07\0\xff\xff\xff\xff\x20\0\x05\0\xff\xff\xff\xff";

/// The steps of the set-up, then those of each client, separated by commas. A word stands for the inode with this
/// name, and `/` for the root. `?` is a random step.
pub(super) type Script = &'static [&'static str];

#[derive(Clone, Debug)]
pub(super) enum Step {
    Change(Op),
    Read(Query),
    Collect(InodeId),
}

pub(super) struct Workload {
    /// The remaining steps, in reverse.
    steps: Vec<Vec<&'static str>>,
    is_set_up: bool,
}

impl Workload {
    /// A step may end in `*` and a count.
    pub(super) fn new(script: Script) -> Self {
        let repeat = |step: &'static str| {
            let (step, count) = step.split_once(" * ").unwrap_or((step, "1"));
            std::iter::repeat_n(step, count.parse().unwrap())
        };
        let steps = script.iter().map(|steps| steps.rsplit(", ").flat_map(repeat).collect()).collect();
        Self { steps, is_set_up: false }
    }

    pub(super) fn is_random(&self) -> bool {
        self.steps.iter().flatten().any(|step| *step == "?")
    }

    /// True once, when the first client has finished the set-up.
    pub(super) fn ends_set_up(&mut self) -> bool {
        self.steps[0].is_empty() && !std::mem::replace(&mut self.is_set_up, true)
    }

    /// The next step of a client. `others` are the steps in progress.
    pub(super) fn next(
        &mut self,
        session: SessionId,
        state: &State,
        others: &[&Step],
        rng: &mut impl Rng,
    ) -> Option<(Caller, Step)> {
        let step = self.steps.get_mut(if self.is_set_up { session.0 as usize } else { 0 })?.pop()?;
        let entry = |word: &str| state.namespace.names().find(|(_, name, _)| *name == word.as_bytes());
        let inode = |word| entry(word).map_or(InodeId::ROOT, |(_, _, inode)| inode);
        let parent = |word| entry(word).map_or(InodeId::ROOT, |(parent, ..)| parent);
        let step = match Vec::from_iter(step.split(' '))[..] {
            ["mkdir", directory, new] => Step::Change(mkdir(inode(directory), name(new), 0)),
            ["touch", directory] => Step::Change(create(inode(directory), name(&rng.word().to_string()), 0)),
            ["rmdir", old] => Step::Change(Op::Rmdir { parent: parent(old), name: name(old) }),
            ["mv", moved, directory] => Step::Change(rename(
                (parent(moved), name(moved)),
                (inode(directory), name(moved)),
                RenameMode::Replace,
            )),
            ["stat", directory, word] => {
                Step::Read(Query::Lookup { parent: inode(directory), name: name(word) })
            }
            ["ls", directory] => {
                Step::Read(Query::ReadDir { directory: inode(directory), cookie: 0, limit: 99 })
            }
            ["?"] => {
                let caller = Caller { uid: u32::from(rng.below(6) == 0), gid: 1, groups: vec![1] };
                let step = Draw { state, others, rng }.step(caller.uid);
                return Some((caller, step));
            }
            _ => panic!("{step} is no step"),
        };
        Some((Caller::ROOT, step))
    }
}

/// The group for a new directory whose name ends in a digit.
pub(super) fn placement(kind: &CommandKind) -> Option<GroupId> {
    let CommandKind::Mutate { op: Op::Mkdir { name, .. }, .. } = kind else { return None };
    char::from(*name.as_bytes().last()?).to_digit(10).map(|digit| GroupId(digit.into()))
}

fn mkdir(parent: InodeId, name: Name, uid: u32) -> Op {
    Op::Mkdir { parent, name, mode: 0o755, umasked: 0o22, uid, gid: 1 }
}

fn create(parent: InodeId, name: Name, uid: u32) -> Op {
    Op::Create { parent, name, mode: 0o644, umasked: 0, uid, gid: 1 }
}

pub(super) fn rename(source: (InodeId, Name), target: (InodeId, Name), mode: RenameMode) -> Op {
    let ((source_parent, source_name), (target_parent, target_name)) = (source, target);
    Op::Rename { source_parent, source_name, target_parent, target_name, mode, expected: None }
}

struct Draw<'a, R> {
    state: &'a State,
    others: &'a [&'a Step],
    rng: &'a mut R,
}

impl<R: Rng> Draw<'_, R> {
    fn step(&mut self, uid: u32) -> Step {
        let ((parent, name), (directory, free)) = (self.entry(), self.place());
        let inode = self.state.find(parent, &name).map_or(parent, |(_, inode)| inode);
        let inode = *self.rng.pick(&[inode, inode, parent]);
        let mode = *self.rng.pick(&[RenameMode::Replace, RenameMode::Replace, RenameMode::Keep]);
        Step::Change(match self.rng.weighted(&[4, 3, 3, 3, 6, 2, 4, 5, 1, 8]) {
            0 => mkdir(directory, free, uid),
            1 => create(directory, free, uid),
            2 => Op::Link { inode: self.file().unwrap_or(inode), parent: directory, name: free },
            3 if inode.kind() == IdKind::Directory => Op::Rmdir { parent, name },
            3 => Op::Unlink { parent, name, expected: None },
            4 => rename((parent, name), (directory, free), mode),
            5 => rename((parent, name), self.entry(), mode),
            6 => rename((parent, name), self.entry(), RenameMode::Exchange),
            7 => self.change_of(inode),
            8 => return Step::Collect(self.state.namespace.orphans_from(None).next().unwrap_or(inode)),
            _ => {
                return Step::Read(match self.rng.below(6) {
                    0 => Query::GetAttr { inode },
                    1 => Query::Parent { directory: inode },
                    2 | 3 => Query::ReadDir { directory: parent, cookie: 0, limit: 99 },
                    _ => Query::Lookup { parent, name },
                });
            }
        })
    }

    fn change_of(&mut self, inode: InodeId) -> Op {
        let mode = Some(*self.rng.pick(&[0o700, 0o777, 0o777, 0o1777, 0o2777]));
        match self.rng.below(8) {
            0 => Op::Lengthen { inode, size: self.rng.below(99) },
            1 => Op::SetClass { inode, class: StorageClass::new(2, 1, false).unwrap().into() },
            2 => Op::SetFlags { inode, flags: *self.rng.pick(&[InodeFlags::NONE, InodeFlags::APPEND_ONLY]) },
            3 => {
                let seen_version = self.state.attr(inode).map_or(0, |attr| attr.version);
                let atime = WallTime(1_000_000 + self.state.applied() as i64);
                Op::SetAccessTimes {
                    times: vec![AccessTime { inode, atime, seen_version, seen_atime: WallTime(0) }],
                }
            }
            4 | 5 => {
                let name = (*self.rng.pick(&AclKind::ALL)).into();
                Op::SetXattr { inode, name, value: Bytes::from_static(ACL), mode: XattrMode::Create }
            }
            _ => Op::SetAttr { inode, change: AttrChange { mode, ..AttrChange::default() } },
        }
    }

    fn file(&mut self) -> Option<InodeId> {
        let files = Vec::from_iter(
            self.state.namespace.attrs().map(|attr| attr.inode).filter(|id| id.kind() == IdKind::File),
        );
        (!files.is_empty()).then(|| *self.rng.pick(&files))
    }

    /// A name that another client is changing, or one that exists.
    fn entry(&mut self) -> (InodeId, Name) {
        let ops =
            self.others.iter().filter_map(|step| if let Step::Change(op) = step { Some(op) } else { None });
        let mut names: Vec<_> =
            ops.flat_map(Op::names).flatten().map(|(id, name)| (id, name.clone())).collect();
        if names.is_empty() || self.rng.below(3) > 0 {
            names = self
                .state
                .namespace
                .names()
                .map(|(id, name, _)| (id, Name::new(name.to_vec()).unwrap()))
                .collect();
        }
        if names.is_empty() { self.place() } else { self.rng.pick(&names).clone() }
    }

    /// A name in any directory, which is likely to be free.
    fn place(&mut self) -> (InodeId, Name) {
        let directories =
            self.state.namespace.attrs().map(|attr| attr.inode).filter(|id| id.kind() == IdKind::Directory);
        (
            *self.rng.pick(&Vec::from_iter(directories)),
            name(self.rng.pick::<&str>(&["a", "b", "c", "d", "e"])),
        )
    }
}
