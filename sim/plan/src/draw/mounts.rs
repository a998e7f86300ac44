//! Draws the workload of mounts. All mounts reuse the same few names and files, so each sees the others'
//! changes.

mod users;

use super::kinds::{self, MOUNT, MOUNT_EXTRAS, MountStep};
use super::overlay;
use super::{Pace, fsync_or_close, random_subset};
use crate::{Action, Plan, Step, StepPath, Weights};
use mooseng_core::namespace::{AttrChange, Caller, InodeFlags, NewTime, Op, RenameMode};
use mooseng_core::random::{self, Rng};
use mooseng_core::time::WallTime;
use rand_chacha::ChaCha8Rng;
use std::time::Duration;
use users::Users;

/// Directories created at the start; `""` is the root.
const DIRECTORIES: [&str; 3] = ["", "d1", "d2"];
/// The number of names per directory.
const NAMES: u64 = 8;
const OFFSET_MAX: u64 = 100 << 10;

/// Gives mounts long deadlines: a call that times out has an uncertain outcome, so little can be checked.
pub(super) fn adjust_knobs(plan: &mut Plan, rng: &mut impl Rng) {
    let knobs = &mut plan.knobs;
    knobs.deadline_ms = *rng.pick(&[3_000, 10_000, 10_000, 10_000]);
    knobs.concurrent_steps = 1;
    // Mounts nearly always cache.
    let all = plan.clients.len() as u32;
    knobs.clients_caching = if rng.chance(900_000) { all } else { knobs.clients_caching };
}

pub(super) fn draw(seed: u64, weights: &Weights) -> Vec<Vec<Step>> {
    let mut rng = random::stream(seed, "plan: mounts", 0, 0);
    let mounts = rng.between(weights.clients_min, weights.clients_max) as usize;
    let users = Users::draw(seed, weights);
    let actions = rng.between(weights.steps_min, weights.steps_max);
    // The scenes of users take the place of a third of the other steps.
    let actions = if users.is_some() { actions * 2 / 3 } else { actions };
    let (kinds, kind_weights) = random_subset(&weights.operations, &mut rng);
    let pace = Pace::draw(weights, actions, 1, &mut rng);
    let interrupted = *rng.pick(&[0, 0, 0, 20_000]);
    let files = rng.between(1, NAMES);
    let extras: Vec<_> = MOUNT_EXTRAS.iter().map(|extra| (extra, extra.rate(seed))).collect();
    let (last_due, is_concurrent) = (vec![0; mounts], weights.concurrent);
    let (steps, caller) = (vec![Vec::new(); mounts], Caller::ROOT);
    let mut draw =
        MountDraw { mounts: steps, due: 0, last_due, files, labels: 0, is_concurrent, users, caller };
    draw.begin(&mut rng);
    draw.open_directories();
    for number in 0..actions {
        let mut rng = random::stream(seed, "plan: mount step", 0, number);
        draw.due += pace.wait_micros(&mut rng);
        let timeout = Duration::from_micros(*rng.pick(&[200, 5_000, 50_000]));
        let within = rng.chance(interrupted).then_some(timeout);
        let mount = rng.below(mounts as u64) as usize;
        let before = draw.mounts[mount].len();
        draw.caller = draw.users.as_mut().map_or(Caller::ROOT, Users::caller);
        match kinds::find(MOUNT, kinds[rng.weighted(&kind_weights)]) {
            MountStep::One(action) => draw.push(mount, action(&draw, &mut rng)),
            MountStep::Scene(scene) => scene(&mut draw, mount, &mut rng),
        }
        if let [only] = &mut draw.mounts[mount][before..] {
            only.within = within;
        }
        draw.caller = Caller::ROOT;
        draw.add_user_scene(mount, random::stream(seed, "plan: user scene", 0, number));
        for (extra, rate) in &extras {
            if let Some(mut rng) = extra.follows(seed, *rate, number) {
                (extra.draw)(&mut draw, mount, &mut rng);
            }
        }
    }
    draw.mounts
}

pub(super) fn path(directory: &str, name: &str) -> StepPath {
    let names = [directory, name].into_iter().filter(|name| !name.is_empty());
    names.fold(StepPath::root(), StepPath::join)
}

/// Draws the steps of all mounts.
pub(crate) struct MountDraw {
    mounts: Vec<Vec<Step>>,
    /// When the next step is due in µs, assuming instant replies. Mounts take turns in the order drawn.
    due: u64,
    last_due: Vec<u64>,
    /// The number of names that file operations use.
    files: u64,
    /// The number of labeled directories. A label still refers to its directory after a rename or removal.
    labels: u32,
    is_concurrent: bool,
    /// `None` if root runs all steps.
    users: Option<Users>,
    /// The user who runs the next steps.
    caller: Caller,
}

impl MountDraw {
    fn push(&mut self, mount: usize, mut action: Action) {
        if let Some(users) = &mut self.users {
            users.vary_mode(&mut action);
        }
        let wait = Duration::from_micros(self.due - std::mem::replace(&mut self.last_due[mount], self.due));
        let label = matches!(action, Action::Change(Op::Mkdir { .. })).then_some(self.labels);
        self.labels += u32::from(label.is_some());
        self.mounts[mount].push(Step { label, caller: self.caller.clone(), ..Step::after(wait, action) });
    }

    /// Runs [`overlay::scene`] on names of its own, because other steps would open a whiteout as a file.
    pub(super) fn copy_up(&mut self, mount: usize, rng: &mut ChaCha8Rng) {
        let label = overlay::UNNAMED + self.mounts.iter().map(Vec::len).sum::<usize>() as u32;
        let file = StepPath::labeled(label);
        let name = |rng: &mut ChaCha8Rng| {
            path(rng.pick::<&str>(&DIRECTORIES), rng.pick::<&str>(&["upper-1", "upper-2"]))
        };
        let uses = vec![Action::Put { file: file.clone(), offset: 0, length: self.length(rng) }];
        for action in overlay::scene(&file, uses, name, rng) {
            self.push_later(mount, action);
            if let Some(step) = self.mounts[mount].last_mut() {
                step.label = overlay::label(&step.action, label);
            }
        }
        self.push(mount, Action::CloseFile { file });
    }

    /// Like `push`, but delayed so that the earlier steps have probably finished.
    fn push_later(&mut self, mount: usize, action: Action) {
        self.due += 5_000;
        self.push(mount, action);
    }

    fn begin(&mut self, rng: &mut ChaCha8Rng) {
        for name in &DIRECTORIES[1..] {
            self.push(0, Action::mkdir(path("", name)));
        }
        self.due += 300_000;
        for _ in 0..rng.between(0, 12) {
            let at = self.name(rng);
            self.push(0, Action::create(at));
        }
    }

    pub(super) fn name(&self, rng: &mut ChaCha8Rng) -> StepPath {
        // Like a path relative to a process's working directory.
        if self.labels > 0 && rng.chance(120_000) {
            let created = StepPath::labeled(rng.below(u64::from(self.labels)) as u32);
            return created.join(&format!("n{}", rng.below(NAMES)));
        }
        path(rng.pick::<&str>(&DIRECTORIES), &format!("n{}", rng.below(NAMES)))
    }

    /// A directory that may have been moved or removed.
    pub(super) fn labeled_directory(&self, rng: &mut ChaCha8Rng) -> StepPath {
        match self.labels {
            0 => self.name(rng),
            labels => StepPath::labeled(rng.below(u64::from(labels)) as u32),
        }
    }

    /// One of the few files that get most file operations.
    pub(super) fn file(&self, rng: &mut ChaCha8Rng) -> StepPath {
        path(DIRECTORIES[rng.below(2) as usize], &format!("n{}", rng.below(self.files)))
    }

    pub(super) fn mostly_file(&self, rng: &mut ChaCha8Rng) -> StepPath {
        if rng.chance(150_000) { self.directory(rng) } else { self.file(rng) }
    }

    pub(super) fn directory(&self, rng: &mut ChaCha8Rng) -> StepPath {
        path("", rng.pick::<&str>(&DIRECTORIES))
    }

    fn other(&self, mount: usize, rng: &mut ChaCha8Rng) -> usize {
        let others = self.mounts.len() as u64 - 1;
        (mount + 1 + rng.below(others) as usize) % self.mounts.len()
    }

    pub(super) fn length(&self, rng: &mut ChaCha8Rng) -> u32 {
        let max = *rng.pick(&[10, 3_000, 3_000, 20_000]);
        rng.between(1, max) as u32
    }

    pub(super) fn offset(&self, rng: &mut ChaCha8Rng) -> u64 {
        match rng.below(4) {
            0 => 0,
            1 => 4_096 * rng.below(8),
            2 => rng.below(10_000),
            _ => rng.below(OFFSET_MAX),
        }
    }

    pub(super) fn change(&self, rng: &mut ChaCha8Rng) -> AttrChange {
        let time = |rng: &mut ChaCha8Rng| {
            let at = NewTime::At(WallTime(1_000_000_000_000_000_000 + rng.below(1_000_000_000) as i64));
            if rng.chance(850_000) { at } else { NewTime::Now }
        };
        match rng.below(8) {
            0 => AttrChange { mode: Some(*rng.pick(&[0o600, 0o644, 0o755])), ..AttrChange::default() },
            1 => AttrChange { uid: Some(1_000 + rng.below(3) as u32), ..AttrChange::default() },
            2 => AttrChange { gid: Some(1_000 + rng.below(3) as u32), ..AttrChange::default() },
            3 => AttrChange { size: Some(self.size(rng)), ..AttrChange::default() },
            4 => AttrChange { atime: Some(time(rng)), ..AttrChange::default() },
            5 => AttrChange { atime: Some(time(rng)), mtime: Some(time(rng)), ..AttrChange::default() },
            6 => AttrChange { mtime: Some(time(rng)), by_handle: true, ..AttrChange::default() },
            _ => AttrChange { mtime: Some(time(rng)), ..AttrChange::default() },
        }
    }

    pub(super) fn size(&self, rng: &mut ChaCha8Rng) -> u64 {
        match rng.below(3) {
            0 => 0,
            1 => *rng.pick(&[1, 4_096, 10_000]),
            _ => rng.below(OFFSET_MAX),
        }
    }

    pub(super) fn scene(&mut self, mount: usize, rng: &mut ChaCha8Rng) {
        let (file, other) = (self.file(rng), self.other(mount, rng));
        match rng.below(6) {
            0 => self.archive(mount, other, file, rng),
            1 => self.list_while_emptying(mount, other, rng),
            2 => self.remote_truncate(mount, other, file, rng),
            3 => self.close_to_open(mount, other, file, rng),
            4 => self.poll_attributes(mount, file, rng),
            _ => self.log(mount, other, file, rng),
        }
    }

    /// Like extracting an archive: creates, writes, sets an old mtime, and closes.
    fn archive(&mut self, mount: usize, other: usize, file: StepPath, rng: &mut ChaCha8Rng) {
        let mtime = Some(NewTime::At(WallTime(900_000_000_000_000_000 + rng.below(1_000_000) as i64)));
        self.push(mount, Action::create(file.clone()));
        self.push(mount, Action::Put { file: file.clone(), offset: 0, length: self.length(rng) });
        let by_handle = rng.chance(500_000);
        let change = AttrChange { mtime, by_handle, ..AttrChange::default() };
        self.push(mount, Action::setattr(file.clone(), change));
        if rng.chance(500_000) {
            self.push(mount, Action::getattr(file.clone()));
        }
        self.push(mount, Action::CloseFile { file: file.clone() });
        let reader = if rng.chance(500_000) { mount } else { other };
        self.push_later(reader, Action::getattr(file));
    }

    /// One mount lists a directory while another empties it.
    fn list_while_emptying(&mut self, mount: usize, other: usize, rng: &mut ChaCha8Rng) {
        let directory = *rng.pick::<&str>(&DIRECTORIES);
        let list = |lines| Action::ListOn { directory: path("", directory), lines };
        let lines = *rng.pick(&[1, 1, 2, 3]);
        let names: Vec<StepPath> =
            (0..rng.between(2, NAMES)).map(|name| path(directory, &format!("n{name}"))).collect();
        if rng.chance(500_000) {
            for at in &names {
                self.push(mount, Action::create(at.clone()));
            }
        }
        self.due += 5_000;
        // `.` and `..` count as entries.
        for _ in 0..rng.between(2, 3) {
            self.push(mount, list(lines));
        }
        self.due += 5_000;
        let stays = rng.below(NAMES) as usize;
        let replaced = rng.chance(250_000);
        for (_, at) in names.into_iter().enumerate().filter(|(number, _)| *number != stays) {
            if replaced {
                let source = path("", &format!("r{}", rng.below(100)));
                self.push(other, Action::create(source.clone()));
                self.push(other, Action::CloseFile { file: source.clone() });
                self.push(other, Action::rename(source, at, RenameMode::Replace));
            } else {
                self.push(other, Action::unlink(at));
            }
        }
        self.due += 5_000;
        for _ in 0..rng.between(2, 10) {
            self.push(mount, list(lines));
        }
    }

    /// One mount truncates a file that another has opened and written to.
    fn remote_truncate(&mut self, mount: usize, other: usize, file: StepPath, rng: &mut ChaCha8Rng) {
        self.push(mount, Action::Put { file: file.clone(), offset: self.offset(rng), length: 5_000 });
        self.push(mount, fsync_or_close(&file, 700_000, rng));
        self.push_later(other, Action::Cut { file: file.clone(), size: rng.below(5_000) });
        if rng.chance(500_000) {
            self.push(other, Action::CloseFile { file: file.clone() });
        }
        self.due += 5_000;
        if rng.chance(500_000) {
            self.push(mount, Action::OpenFile { file: file.clone() });
        }
        self.push(mount, Action::getattr(file.clone()));
        self.push(mount, Action::Get { file, offset: 0, length: 300_000 });
    }

    /// Close-to-open: one mount writes and closes, then another opens and reads.
    fn close_to_open(&mut self, mount: usize, other: usize, file: StepPath, rng: &mut ChaCha8Rng) {
        let (offset, length) = (self.offset(rng), self.length(rng));
        self.push(mount, Action::Put { file: file.clone(), offset, length });
        self.push(mount, Action::CloseFile { file: file.clone() });
        self.push_later(other, Action::OpenFile { file: file.clone() });
        self.push(other, Action::getattr(file.clone()));
        self.push(other, Action::Get { file, offset: 0, length: 300_000 });
    }

    /// Calls getattr repeatedly while the file's write-back is in flight.
    fn poll_attributes(&mut self, mount: usize, file: StepPath, rng: &mut ChaCha8Rng) {
        self.push(
            mount,
            Action::Put { file: file.clone(), offset: self.offset(rng), length: self.length(rng) },
        );
        self.due += *rng.pick(&[0, 1_000, 50_000]);
        for _ in 0..rng.between(3, 8) {
            self.push(mount, Action::getattr(file.clone()));
        }
    }

    /// Like `tail -f`: the other mounts follow a log that mostly the first mount writes.
    pub(super) fn follow(&mut self, _mount: usize, rng: &mut ChaCha8Rng) {
        let file = path("", "log");
        self.push(0, Action::create(file.clone()));
        for _ in 0..rng.between(1, 4) {
            let writer = if rng.chance(30_000) { self.other(0, rng) } else { 0 };
            let (log, length) = (file.clone(), rng.between(1, 500) as u32);
            let change = match rng.below(8) {
                0 => Action::Cut { file: log, size: rng.below(500) },
                1 => Action::CloseFile { file: log },
                2 | 3 => Action::Put { file: log, offset: rng.below(500), length },
                _ => Action::Append { file: log, length },
            };
            self.push_later(writer, change);
            self.push_later(self.other(0, rng), Action::Follow { file: file.clone() });
        }
    }

    /// Like `cat` in a loop: one mount opens, reads and closes a file that another one changes now and then.
    pub(super) fn reread(&mut self, reader: usize, rng: &mut ChaCha8Rng) {
        let (file, writer) = (path("", "config"), self.other(reader, rng));
        self.push(reader, Action::create(file.clone()));
        self.push(reader, Action::CloseFile { file: file.clone() });
        for _ in 0..rng.between(2, 4) {
            self.push_later(reader, Action::Follow { file: file.clone() });
            self.push(reader, Action::CloseFile { file: file.clone() });
            if rng.chance(500_000) {
                self.push_later(
                    writer,
                    Action::Append { file: file.clone(), length: rng.between(1, 500) as u32 },
                );
            }
        }
        self.push(writer, Action::CloseFile { file });
    }

    /// Any mount makes a file immutable while one has buffered writes to it, and goes on writing.
    pub(super) fn seal(&mut self, mount: usize, rng: &mut ChaCha8Rng) {
        // Only the sequential model knows when a write must be refused.
        if self.is_concurrent {
            return;
        }
        let (file, sealer) = (path("", "sealed"), rng.below(self.mounts.len() as u64) as usize);
        self.push(mount, Action::create(file.clone()));
        for flags in [InodeFlags::IMMUTABLE, InodeFlags::NONE] {
            self.push_later(mount, Action::Put { file: file.clone(), offset: 0, length: self.length(rng) });
            self.push_later(sealer, Action::Change(Op::SetFlags { inode: file.clone(), flags }));
            self.push_later(mount, Action::getattr(file.clone()));
        }
        self.push_later(sealer, Action::Get { file: file.clone(), offset: 0, length: 300_000 });
        self.push(sealer, Action::CloseFile { file });
    }

    pub(super) fn meet_quotas(&mut self, mount: usize, rng: &mut ChaCha8Rng) {
        // Only the sequential model knows when a name must be refused.
        if !self.is_concurrent {
            super::quotas::mount_scene(rng).into_iter().for_each(|action| self.push_later(mount, action));
        }
    }

    /// Like `cp`, from a file that was just written to.
    pub(super) fn copy(&mut self, mount: usize, rng: &mut ChaCha8Rng) {
        let directory = DIRECTORIES[rng.below(2) as usize];
        let mut file = || path(directory, &format!("n{}", rng.below(self.files)));
        let (source, file) = (file(), file());
        let (from, length) = (self.offset(rng), self.length(rng));
        self.push(mount, Action::Put { file: source.clone(), offset: from, length });
        let (from, offset, length) = if source == file {
            (from, from + u64::from(length), u64::from(length))
        } else {
            (0, 0, 1 << 20)
        };
        self.push(mount, Action::copy(source, from, file.clone(), offset, length));
        self.push(mount, Action::Get { file: file.clone(), offset: 0, length: 300_000 });
        if rng.chance(500_000) {
            self.push(mount, Action::CloseFile { file });
        }
    }

    /// Two mounts take turns appending to a log.
    fn log(&mut self, mount: usize, other: usize, file: StepPath, rng: &mut ChaCha8Rng) {
        for writer in [mount, other, mount] {
            self.push_later(writer, Action::Append { file: file.clone(), length: self.length(rng) });
            let sync = match rng.below(3) {
                0 => Action::Flush { file: file.clone() },
                1 => Action::Fsync { file: file.clone() },
                _ => Action::CloseFile { file: file.clone() },
            };
            self.push(writer, sync);
        }
        self.push_later(other, Action::getattr(file));
    }
}
