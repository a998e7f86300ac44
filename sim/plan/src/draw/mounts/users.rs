//! Draws several users for mounts: the caller of each step, the modes of new inodes, and scenes in which
//! permissions change while a mount caches them.

use super::super::acls;
use super::super::steps::xattr_name;
use super::{DIRECTORIES, MountDraw, NAMES, path};
use crate::{Action, StepPath, Weights};
use mooseng_core::namespace::{Access, AttrChange, Caller, NewTime, Op, Query, RenameMode, XattrMode};
use mooseng_core::random::{self, Rng};
use rand_chacha::ChaCha8Rng;

/// Modes that let every user work, so that not most steps are refused.
const OPEN_DIRECTORY_MODES: [u16; 4] = [0o777, 0o777, 0o1777, 0o2777];
const OPEN_FILE_MODES: [u16; 3] = [0o666, 0o666, 0o6777];
/// In some of these, the owner or the group has fewer permissions than the others.
const RESTRICTED_MODES: [u16; 10] = [0o077, 0o407, 0o444, 0o700, 0o600, 0o711, 0o733, 0o755, 0o770, 0o1773];
/// Set-gid survives a write if the group may not execute the file.
const SET_ID_MODES: [u16; 5] = [0o4777, 0o2777, 0o6777, 0o6767, 0o4666];
/// Probabilities that a new inode has a restricted mode, and that a scene follows a step.
const RESTRICTED_PPM: u32 = 300_000;
const SCENE_PPM: u32 = 100_000;

pub(super) struct Users {
    rng: ChaCha8Rng,
    /// Probability in ppm that root runs a step.
    root_ppm: u32,
}

impl Users {
    pub(super) fn draw(seed: u64, weights: &Weights) -> Option<Self> {
        let mut rng = random::stream(seed, "plan: users", 0, 0);
        rng.chance(weights.users_ppm).then(|| Self { root_ppm: *rng.pick(&[200_000, 600_000]), rng })
    }

    pub(super) fn caller(&mut self) -> Caller {
        caller(self.root_ppm, &mut self.rng)
    }

    /// Draws the mode of the inode that an action creates.
    pub(super) fn vary_mode(&mut self, action: &mut Action) {
        let (mode, open) = match action {
            Action::Change(Op::Mkdir { mode, .. }) => (mode, &OPEN_DIRECTORY_MODES[..]),
            Action::Change(Op::Create { mode, .. }) => (mode, &OPEN_FILE_MODES[..]),
            _ => return,
        };
        let modes = if self.rng.chance(RESTRICTED_PPM) { &RESTRICTED_MODES[..] } else { open };
        *mode = *self.rng.pick(modes);
    }
}

/// Root, or one of three users. Each of these shares a group with another, as its primary or a further group.
fn caller(root_ppm: u32, rng: &mut ChaCha8Rng) -> Caller {
    if rng.chance(root_ppm) {
        return Caller::ROOT;
    }
    match rng.below(3) {
        0 => Caller { uid: 1_000, gid: 1_000, groups: Vec::new() },
        1 => Caller { uid: 1_001, gid: 1_001, groups: vec![1_000] },
        _ => Caller { uid: 1_002, gid: 1_001, groups: vec![1_002] },
    }
}

fn chmod(inode: &StepPath, modes: &[u16], rng: &mut ChaCha8Rng) -> Action {
    Action::setattr(inode.clone(), AttrChange { mode: Some(*rng.pick(modes)), ..AttrChange::default() })
}

fn chown(inode: &StepPath, rng: &mut ChaCha8Rng) -> Action {
    let Caller { uid, gid, .. } = caller(100_000, rng);
    let (uid, gid) = *rng.pick(&[(Some(uid), Some(gid)), (Some(uid), None), (None, Some(gid))]);
    Action::setattr(inode.clone(), AttrChange { uid, gid, ..AttrChange::default() })
}

/// A call whose result depends on the permissions of an inode of any kind.
fn use_inode(inode: StepPath, rng: &mut ChaCha8Rng) -> Action {
    let now = Some(NewTime::Now);
    match rng.below(6) {
        0 | 1 => {
            let access = Access::new(rng.between(1, 7) as u8).expect("three bits");
            Action::Query(Query::Access { inode, access })
        }
        2 => Action::Query(Query::GetXattr { inode, name: xattr_name(4, rng) }),
        3 | 4 => Action::Query(Query::ListXattr { inode }),
        _ => Action::setattr(inode, AttrChange { atime: now, mtime: now, ..AttrChange::default() }),
    }
}

fn use_directory(directory: StepPath, rng: &mut ChaCha8Rng) -> Action {
    let mut entry = || directory.clone().join(&format!("n{}", rng.below(NAMES)));
    let (entry, other) = (entry(), entry());
    match rng.below(10) {
        0..3 => Action::lookup(entry),
        3 => Action::ReadDir { directory, page: 64 },
        4 => Action::ListOn { directory, lines: 3 },
        5 => Action::Query(Query::Parent { directory }),
        6 => Action::unlink(entry),
        7 => Action::rename(entry, other, RenameMode::Replace),
        _ => use_inode(directory, rng),
    }
}

impl MountDraw {
    /// Lets all users work in the initial directories.
    pub(super) fn open_directories(&mut self) {
        for name in DIRECTORIES {
            let Some(Users { rng, .. }) = &mut self.users else { return };
            let action = chmod(&path("", name), &OPEN_DIRECTORY_MODES, rng);
            self.push(0, action);
        }
    }

    /// Sometimes adds a scene, if the plan has several users.
    pub(super) fn add_user_scene(&mut self, mount: usize, mut rng: ChaCha8Rng) {
        if self.users.is_some() && rng.chance(SCENE_PPM) {
            let scene = *rng.pick(&[Self::restrict_directory, Self::restrict_file, Self::modify_set_id_file]);
            scene(self, mount, &mut rng);
        }
    }

    /// Several users meet ACLs, mostly through one mount, which caches the replies to each of them.
    pub(crate) fn use_acls(&mut self, mount: usize, rng: &mut ChaCha8Rng) {
        // Only the sequential model knows when a call must be refused.
        if self.is_concurrent {
            return;
        }
        let directory = path("", rng.pick::<&str>(&[DIRECTORIES[1], "shared", "shared"]));
        for (caller, action) in acls::scene(&directory, rng) {
            let mount = if rng.chance(150_000) { self.any_mount(rng) } else { mount };
            self.push_as(caller, mount, action);
        }
    }

    fn push_as(&mut self, caller: Caller, mount: usize, action: Action) {
        let before = std::mem::replace(&mut self.caller, caller);
        self.push_later(mount, action);
        self.caller = before;
    }

    fn any_mount(&self, rng: &mut ChaCha8Rng) -> usize {
        rng.below(self.mounts.len() as u64) as usize
    }

    /// Any mount restricts an inode's mode, and may change its owner or set an extended attribute.
    fn restrict(&mut self, inode: &StepPath, rng: &mut ChaCha8Rng) {
        let mount = self.any_mount(rng);
        if rng.chance(500_000) {
            self.push_later(mount, chown(inode, rng));
        }
        if rng.chance(500_000) {
            let (inode, name) = (inode.clone(), xattr_name(4, rng));
            let set = Op::SetXattr { inode, name, value: "v".into(), mode: XattrMode::Set };
            self.push_as(caller(800_000, rng), mount, Action::Change(set));
        }
        self.push_as(caller(800_000, rng), mount, chmod(inode, &RESTRICTED_MODES, rng));
    }

    /// Several users work in a directory through one mount, which caches the replies to each of them.
    fn restrict_directory(&mut self, mount: usize, rng: &mut ChaCha8Rng) {
        let directory = self.directory(rng);
        let list = Action::ReadDir { directory: directory.clone(), page: 64 };
        self.push_later(mount, list.clone());
        self.restrict(&directory, rng);
        if rng.chance(500_000) {
            self.push_later(mount, list);
        }
        for _ in 0..rng.between(3, 6) {
            self.push_as(caller(250_000, rng), mount, use_directory(directory.clone(), rng));
        }
        self.push_later(self.any_mount(rng), chmod(&directory, &OPEN_DIRECTORY_MODES, rng));
    }

    /// Several users open, truncate and query a file through one mount.
    fn restrict_file(&mut self, mount: usize, rng: &mut ChaCha8Rng) {
        let file = path("", "private");
        let close = Action::CloseFile { file: file.clone() };
        self.push_later(mount, Action::create(file.clone()));
        self.push(mount, close.clone());
        self.restrict(&file, rng);
        for _ in 0..rng.between(3, 6) {
            let (caller, file) = (caller(300_000, rng), file.clone());
            let (action, closes) = match rng.below(8) {
                0 | 1 => (Action::Follow { file }, true),
                2 => (Action::OpenFile { file }, rng.chance(500_000)),
                3 => (self.truncate_by_name(file, rng), false),
                _ => (use_inode(file, rng), false),
            };
            self.push_as(caller, mount, action);
            if closes {
                self.push(mount, close.clone());
            }
        }
    }

    fn truncate_by_name(&self, file: StepPath, rng: &mut ChaCha8Rng) -> Action {
        Action::setattr(file, AttrChange { size: Some(self.size(rng)), ..AttrChange::default() })
    }

    /// Root and other users modify a file with set-id bits. Then mounts show its mode.
    fn modify_set_id_file(&mut self, mount: usize, rng: &mut ChaCha8Rng) {
        let file = self.file(rng);
        self.push_later(mount, Action::create(file.clone()));
        self.push_later(self.any_mount(rng), chmod(&file, &SET_ID_MODES, rng));
        for _ in 0..rng.between(1, 3) {
            let (file, offset, length) = (file.clone(), self.offset(rng), self.length(rng));
            let action = match rng.below(12) {
                0..4 => Action::Put { file, offset, length },
                4 => Action::Append { file, length },
                5 => Action::Cut { file, size: self.size(rng) },
                6 => self.truncate_by_name(file, rng),
                7 => Action::Change(Op::Punch { inode: file, offset, length: length.into() }),
                8 => Action::Reserve { file, offset, length: length.into() },
                9 => Action::copy(self.file(rng), 0, file, offset, length.into()),
                10 => chown(&file, rng),
                _ => chmod(&file, &SET_ID_MODES, rng),
            };
            self.push_as(caller(400_000, rng), mount, action);
        }
        if rng.chance(500_000) {
            self.push(mount, Action::CloseFile { file: file.clone() });
        }
        self.push_later(self.any_mount(rng), Action::getattr(file));
    }
}
