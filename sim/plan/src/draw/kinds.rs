//! The kinds of steps that seeds draw: each with its name, its weight and the function that draws its arguments.
//!
//! A new row in [`SESSION`] or [`MOUNT`] changes the plan of every seed. A new [`Extra`] has random streams of its
//! own, so it changes only the seeds that enable it.

use super::mounts::MountDraw;
use super::steps::{FILES, NAMES, StepDraw, xattr_name};
use super::{acls, overlay, quotas};
use crate::{Action, StepPath};
use MountStep::{One, Scene};
use mooseng_core::class::{CHUNK_BYTES, StorageClass};
use mooseng_core::history::{Retention, View};
use mooseng_core::namespace::{
    Access, AttrChange, Caller, FileKind, FileLock, HeldRange, InodeFlags, LockKind, LockOwner, LockRange,
    Op, Query, RenameMode, Target, XattrMode,
};
use mooseng_core::random::{self, Rng};
use rand_chacha::ChaCha8Rng;

/// A name, a weight, and a function that draws the step.
type Kind<Draw> = (&'static str, u32, Draw);

type SessionStep = fn(&mut StepDraw<'_>) -> Action;
type SessionScene = fn(&mut ChaCha8Rng) -> Vec<(Caller, Action)>;
type SessionExtra = fn(&mut ChaCha8Rng) -> Action;

/// Adds several steps. The number is the mount whose turn it is.
type MountScene = fn(&mut MountDraw, usize, &mut ChaCha8Rng);

#[derive(Clone, Copy)]
pub(crate) enum MountStep {
    One(fn(&MountDraw, &mut ChaCha8Rng) -> Action),
    Scene(MountScene),
}

/// The steps of clients that use a session directly.
pub(crate) const SESSION: &[Kind<SessionStep>] = &[
    ("mkdir", 12, |draw| Action::mkdir(draw.named())),
    ("create", 18, |draw| Action::create(draw.named())),
    ("unlink", 8, |draw| Action::unlink(draw.named())),
    ("rmdir", 8, |draw| rmdir(draw.named())),
    ("rename", 14, |draw| Action::rename(draw.named(), draw.named(), RenameMode::Replace)),
    ("rename-keep", 3, |draw| {
        let source = draw.named();
        let target = draw.named();
        if draw.rng.chance(500_000) {
            Action::rename_if_free(source, target)
        } else {
            Action::rename(source, target, RenameMode::Keep)
        }
    }),
    ("exchange", 4, |draw| Action::rename(draw.named(), draw.named(), RenameMode::Exchange)),
    ("link", 8, |draw| Action::link(draw.linked(), draw.named())),
    ("setattr", 6, |draw| Action::setattr(draw.any_inode(), draw.change())),
    ("write", 20, |draw| {
        let length = *draw.rng.pick(&[1, 20, 100]);
        Action::Write { file: draw.file(), offset: draw.offset(), length }
    }),
    ("truncate", 3, |draw| {
        let size = Some(draw.offset());
        Action::setattr(draw.file(), AttrChange { size, ..AttrChange::default() })
    }),
    ("punch", 3, |draw| {
        let length = *draw.rng.pick(&[1, 10, 1_000]);
        Action::Change(Op::Punch { inode: draw.file(), offset: draw.offset(), length })
    }),
    ("compact", 3, |draw| Action::Compact { file: draw.file() }),
    ("set-class", 2, |draw| {
        let class = StorageClass::copies(*draw.rng.pick(&[2, 3])).unwrap_or_default().into();
        Action::Change(Op::SetClass { inode: draw.any_inode(), class })
    }),
    ("set-retention", 1, |draw| {
        let retention = Retention(*draw.rng.pick(&[0, 1, 4]));
        Action::Change(Op::SetRetention { directory: draw.directory(), retention })
    }),
    ("map", 8, |draw| {
        let length = *draw.rng.pick(&[1, 30, u64::MAX]);
        Action::Query(Query::Map { inode: draw.file(), offset: draw.offset(), length })
    }),
    ("leave", 2, |_| Action::Leave),
    ("lookup", 14, |draw| Action::lookup(draw.named())),
    ("getattr", 8, |draw| Action::getattr(draw.any_inode())),
    ("readdir", 8, |draw| Action::ReadDir {
        page: *draw.rng.pick(&[1, 2, 3, 64]),
        directory: draw.directory(),
    }),
    ("symlink", 4, |draw| symlink(draw.rng.pick::<&str>(&["a", "../b", "/nowhere/at/all"]), draw.named())),
    ("mknod", 2, |draw| {
        let rdev = *draw.rng.pick(&[0, 259, u32::MAX]);
        let kind = if rdev == 0 { FileKind::Fifo } else { FileKind::CharDevice };
        let node =
            |parent, name| Op::Mknod { parent, name, kind, mode: 0o644, umasked: 0, rdev, uid: 0, gid: 0 };
        Action::on_entry(draw.named(), node)
    }),
    ("readlink", 4, |draw| Action::Query(Query::ReadLink { inode: draw.any_inode() })),
    ("access", 3, |draw| {
        let access = Access::new(draw.rng.below(8) as u8).expect("three bits");
        Action::Query(Query::Access { inode: draw.any_inode(), access })
    }),
    ("open", 8, |draw| Action::Open { inode: draw.any_inode() }),
    ("close", 4, |_| Action::Close),
    ("look-at-open", 6, |_| Action::LookAtOpen),
    ("set-xattr", 5, |draw| {
        let mode = *draw.rng.pick(&[XattrMode::Set, XattrMode::Create, XattrMode::Replace]);
        let (inode, name) = (draw.any_inode(), draw.xattr_name());
        Action::Change(Op::SetXattr { inode, name, value: draw.xattr_value(), mode })
    }),
    ("remove-xattr", 2, |draw| {
        Action::Change(Op::RemoveXattr { inode: draw.any_inode(), name: draw.xattr_name() })
    }),
    ("get-xattr", 4, |draw| {
        Action::Query(Query::GetXattr { inode: draw.any_inode(), name: draw.xattr_name() })
    }),
    ("list-xattr", 2, |draw| Action::Query(Query::ListXattr { inode: draw.any_inode() })),
    ("parent", 4, |draw| {
        let directory = draw.labeled(50_000).unwrap_or_else(|| draw.directory());
        Action::Query(Query::Parent { directory })
    }),
];

/// The steps of mounts.
pub(crate) const MOUNT: &[Kind<MountStep>] = &[
    ("create", 16, One(|draw, rng| Action::create(draw.name(rng)))),
    ("mkdir", 4, One(|draw, rng| Action::mkdir(draw.name(rng)))),
    ("unlink", 10, One(|draw, rng| Action::unlink(draw.name(rng)))),
    ("rmdir", 3, One(|draw, rng| rmdir(draw.name(rng)))),
    ("rename", 8, One(|draw, rng| Action::rename(draw.name(rng), draw.name(rng), RenameMode::Replace))),
    ("rename-keep", 2, One(|draw, rng| Action::rename(draw.name(rng), draw.name(rng), RenameMode::Keep))),
    ("exchange", 2, One(|draw, rng| Action::rename(draw.name(rng), draw.name(rng), RenameMode::Exchange))),
    ("link", 4, One(|draw, rng| Action::link(draw.name(rng), draw.name(rng)))),
    ("symlink", 3, One(|draw, rng| symlink(&format!("to-{}", rng.below(100)), draw.name(rng)))),
    ("readlink", 3, One(|draw, rng| Action::Query(Query::ReadLink { inode: draw.name(rng) }))),
    ("set-xattr", 4, One(mount_set_xattr)),
    (
        "remove-xattr",
        2,
        One(|draw, rng| Action::Change(Op::RemoveXattr { inode: draw.file(rng), name: xattr_name(2, rng) })),
    ),
    (
        "get-xattr",
        4,
        One(|draw, rng| Action::Query(Query::GetXattr { inode: draw.file(rng), name: xattr_name(2, rng) })),
    ),
    ("list-xattr", 2, One(|draw, rng| Action::Query(Query::ListXattr { inode: draw.file(rng) }))),
    ("lookup", 8, One(|draw, rng| Action::lookup(draw.name(rng)))),
    ("getattr", 14, One(|draw, rng| Action::getattr(draw.mostly_file(rng)))),
    (
        "readdir",
        5,
        One(|draw, rng| Action::ReadDir { directory: draw.directory(rng), page: *rng.pick(&[1, 2, 64]) }),
    ),
    (
        "list-on",
        12,
        One(|draw, rng| Action::ListOn {
            directory: draw.directory(rng),
            lines: *rng.pick(&[1, 1, 2, 3, 64]),
        }),
    ),
    ("open", 6, One(|draw, rng| Action::OpenFile { file: draw.file(rng) })),
    (
        "put",
        20,
        One(|draw, rng| Action::Put {
            file: draw.file(rng),
            offset: draw.offset(rng),
            length: draw.length(rng),
        }),
    ),
    ("append", 8, One(|draw, rng| Action::Append { file: draw.file(rng), length: draw.length(rng) })),
    ("get", 12, One(|draw, rng| Action::Get { file: draw.file(rng), offset: 0, length: 300_000 })),
    ("fsync", 5, One(|draw, rng| Action::Fsync { file: draw.file(rng) })),
    ("flush", 4, One(|draw, rng| Action::Flush { file: draw.file(rng) })),
    ("close", 10, One(|draw, rng| Action::CloseFile { file: draw.file(rng) })),
    ("cut", 6, One(|draw, rng| Action::Cut { file: draw.file(rng), size: draw.size(rng) })),
    ("setattr", 12, One(|draw, rng| Action::setattr(draw.file(rng), draw.change(rng)))),
    (
        "punch",
        4,
        One(|draw, rng| {
            Action::Change(Op::Punch {
                inode: draw.file(rng),
                offset: draw.offset(rng),
                length: draw.length(rng).into(),
            })
        }),
    ),
    (
        "seek",
        5,
        One(|draw, rng| Action::Seek {
            file: draw.file(rng),
            offset: draw.offset(rng),
            hole: rng.chance(500_000),
        }),
    ),
    (
        "reserve",
        4,
        One(|draw, rng| Action::Reserve {
            file: draw.file(rng),
            offset: draw.offset(rng),
            length: draw.length(rng).into(),
        }),
    ),
    ("scene", 36, Scene(MountDraw::scene)),
    (
        "access",
        2,
        One(|draw, rng| Action::Query(Query::Access { inode: draw.file(rng), access: Access::READ })),
    ),
    ("parent", 4, One(|draw, rng| Action::Query(Query::Parent { directory: draw.labeled_directory(rng) }))),
];

/// A kind of step that may follow any other.
pub(super) struct Extra<Draw> {
    /// The names of two random streams: for the rate, and for each step.
    streams: [&'static str; 2],
    /// Probabilities in ppm that it follows a step. Each plan picks one.
    rates: &'static [u32],
    pub(super) draw: Draw,
}

pub(super) const SESSION_EXTRAS: &[Extra<SessionExtra>] = &[
    Extra { streams: ["plan: locks", "plan: lock"], rates: &[0, 0, 100_000, 400_000], draw: lock },
    Extra { streams: ["plan: copying", "plan: copy"], rates: &[0, 0, 20_000, 100_000], draw: copy },
    Extra { streams: ["plan: reads", "plan: read"], rates: &[0, 0, 0, 150_000], draw: report_read },
    Extra { streams: ["plan: flags", "plan: set flags"], rates: &[0, 0, 0, 0, 60_000], draw: set_flags },
];

/// Unlike the extras above, these have several steps, each with its own caller.
pub(super) const SESSION_SCENES: &[Extra<SessionScene>] = &[
    Extra { streams: ["plan: ACLs", "plan: ACL scene"], rates: &[0, 0, 0, 0, 0, 50_000], draw: use_acls },
    Extra { streams: QUOTA_STREAMS, rates: QUOTA_RATES, draw: quotas::session_scene },
];

pub(super) const SESSION_OVERLAY: Extra<fn(StepPath, &mut ChaCha8Rng) -> Vec<Action>> =
    Extra { streams: OVERLAY_STREAMS, rates: OVERLAY_RATES, draw: copy_up };

const OVERLAY_STREAMS: [&str; 2] = ["plan: overlay", "plan: overlay scene"];
const OVERLAY_RATES: &[u32] = &[0, 0, 0, 0, 40_000];
const QUOTA_STREAMS: [&str; 2] = ["plan: quotas", "plan: quota scene"];
const QUOTA_RATES: &[u32] = &[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 40_000];

pub(super) const MOUNT_EXTRAS: &[Extra<MountScene>] = &[
    Extra { streams: ["plan: copying", "plan: copy"], rates: &[0, 30_000, 100_000], draw: MountDraw::copy },
    Extra { streams: ["plan: following", "plan: follow"], rates: &[0, 0, 50_000], draw: MountDraw::follow },
    Extra { streams: ["plan: following", "plan: reread"], rates: &[0, 0, 25_000], draw: MountDraw::reread },
    Extra { streams: ["plan: flags", "plan: seal"], rates: &[0, 0, 0, 0, 20_000], draw: MountDraw::seal },
    Extra {
        streams: ["plan: ACLs", "plan: ACL scene"],
        rates: &[0, 0, 0, 0, 0, 50_000],
        draw: MountDraw::use_acls,
    },
    Extra { streams: QUOTA_STREAMS, rates: QUOTA_RATES, draw: MountDraw::meet_quotas },
    Extra { streams: OVERLAY_STREAMS, rates: OVERLAY_RATES, draw: MountDraw::copy_up },
];

impl<Draw> Extra<Draw> {
    /// Picks the plan's rate.
    pub(super) fn rate(&self, seed: u64) -> u32 {
        *random::stream(seed, self.streams[0], 0, 0).pick(self.rates)
    }

    /// The random stream for its arguments, if it follows the step with this number.
    pub(super) fn follows(&self, seed: u64, rate: u32, number: u64) -> Option<ChaCha8Rng> {
        let mut rng = random::stream(seed, self.streams[1], 0, number);
        rng.chance(rate).then_some(rng)
    }
}

pub(crate) fn weights<Draw>(kinds: &[Kind<Draw>]) -> Vec<(&'static str, u32)> {
    kinds.iter().map(|(name, weight, _)| (*name, *weight)).collect()
}

pub(super) fn find<Draw: Copy>(kinds: &[Kind<Draw>], name: &str) -> Draw {
    kinds.iter().find(|kind| kind.0 == name).expect("weights name only known kinds").2
}

fn rmdir(at: StepPath) -> Action {
    Action::on_entry(at, |parent, name| Op::Rmdir { parent, name })
}

fn symlink(target: &str, at: StepPath) -> Action {
    let target = Target::new(target.to_owned()).expect("drawn targets are valid");
    Action::on_entry(at, |parent, name| Op::Symlink { parent, name, target, uid: 0, gid: 0 })
}

fn mount_set_xattr(draw: &MountDraw, rng: &mut ChaCha8Rng) -> Action {
    let (inode, name) = (draw.file(rng), xattr_name(2, rng));
    let mode = *rng.pick(&[XattrMode::Set, XattrMode::Set, XattrMode::Create, XattrMode::Replace]);
    Action::Change(Op::SetXattr { inode, name, value: format!("v{}", rng.below(1_000)).into(), mode })
}

fn permanent_file(rng: &mut ChaCha8Rng) -> StepPath {
    StepPath::in_root(rng.pick::<&str>(&FILES))
}

fn use_acls(rng: &mut ChaCha8Rng) -> Vec<(Caller, Action)> {
    // Other steps use the first of these directories, too.
    acls::scene(&StepPath::in_root(rng.pick::<&str>(&[NAMES[0], "shared", "shared"])), rng)
}

fn copy_up(file: StepPath, rng: &mut ChaCha8Rng) -> Vec<Action> {
    let name = |rng: &mut ChaCha8Rng| {
        StepPath::in_root(rng.pick::<&str>(&NAMES[..2])).join(rng.pick::<&str>(&NAMES))
    };
    let uses = vec![Action::Write { file: file.clone(), offset: 0, length: 20 }];
    overlay::scene(&file, uses, name, rng)
}

/// A few owners lock and unlock a few bytes of the permanent files.
fn lock(rng: &mut ChaCha8Rng) -> Action {
    let kind = *rng.pick(&[LockKind::Flock, LockKind::Fcntl, LockKind::Fcntl]);
    let owner = LockOwner { kind, number: rng.between(1, 2) };
    let first = rng.below(8);
    let some = LockRange::new(first, rng.between(first, 8)).unwrap_or(LockRange::ALL);
    let range = if kind == LockKind::Flock || rng.chance(200_000) { LockRange::ALL } else { some };
    let file = permanent_file(rng);
    if rng.chance(450_000) {
        return Action::Change(Op::Unlock { inode: file, owner, range });
    }
    let held = HeldRange { range, exclusive: rng.chance(600_000), pid: 0 };
    Action::Lock { file, lock: FileLock { owner, held }, waits: rng.chance(500_000) }
}

/// Copies by reference make the permanent files share slices.
fn copy(rng: &mut ChaCha8Rng) -> Action {
    Action::Change(Op::CopyRange {
        source: permanent_file(rng),
        inode: permanent_file(rng),
        source_view: View::Live,
        source_offset: *rng.pick(&[0, 5, 50]),
        offset: *rng.pick(&[0, 20, 90, CHUNK_BYTES - 10]),
        length: *rng.pick(&[1, 20, 100]),
    })
}

/// Reports access times of inodes that change often.
fn report_read(rng: &mut ChaCha8Rng) -> Action {
    let inode = StepPath::in_root(rng.pick::<&str>(&[FILES[0], FILES[1], NAMES[0], NAMES[1]]));
    Action::ReportRead { inode, later: *rng.pick(&[1, 1_000, 1_000_000_000]) }
}

/// Sets or clears the flags of inodes that change often.
fn set_flags(rng: &mut ChaCha8Rng) -> Action {
    let inode = StepPath::in_root(rng.pick::<&str>(&[FILES[0], FILES[1], NAMES[0], NAMES[1]]));
    let flags = InodeFlags::new(*rng.pick(&[0, 0, 0, 1, 2, 3])).expect("two bits");
    Action::Change(Op::SetFlags { inode, flags })
}
