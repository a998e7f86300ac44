//! Draws the metadata workload. Clients share few names, so that their operations conflict.

use super::super::{Action, Base, Step, StepPath, Weights};
use super::random_subset;
use mooseng_core::class::{CHUNK_BYTES, StorageClass};
use mooseng_core::namespace::{
    Access, AttrChange, Caller, FileLock, HeldRange, LockKind, LockOwner, LockRange, Name, NewTime,
    RenameMode, Target, XATTR_VALUE_BYTES_MAX, XattrMode,
};
use mooseng_core::random::{self, Rng};
use mooseng_core::time::WallTime;
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

/// Probability that an extended attribute's value is so long that only a few fit in an inode.
const LONG_VALUE_PPM: u32 = 120_000;

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
/// Files that are never removed, so that they accumulate many data operations.
const FILES: [&str; 2] = ["data-1", "data-2"];
/// Max depth of a drawn directory path below its base.
const DEPTH_MAX: usize = 2;

/// Shortens the values of extended attributes, for journals whose segments are too small for long ones.
pub(super) fn shorten_values(clients: &mut [Vec<Step>]) {
    for step in clients.iter_mut().flatten() {
        if let Action::SetXattr { value, .. } = &mut step.action
            && let Some((word, _)) = value.split_once('*')
        {
            *value = word.to_owned();
        }
    }
}

pub(super) fn draw(seed: u64, weights: &Weights) -> Vec<Vec<Step>> {
    let mut rng = random::stream(seed, "plan: workload", 0, 0);
    let clients = rng.between(weights.clients_min, weights.clients_max);
    let steps = rng.between(weights.steps_min, weights.steps_max);
    let names = rng.between(2, NAMES.len() as u64) as usize;
    let nested = *rng.pick(&[50_000, 200_000, 500_000]);
    let (kinds, kind_weights) = random_subset(&weights.operations, &mut rng);
    // On average the steps fill the safety phase, in bursts and pauses.
    let span = weights.faults_end.as_micros() as u64;
    let burst = *rng.pick(&weights.bursts);
    let paused = (steps * u64::from(1_000_000 - burst) / 1_000_000).max(1);
    let pause = (2 * span * clients / paused).max(2);
    let interrupted = *rng.pick(&[0, 0, 10_000, 150_000]);
    let mut plan: Vec<Vec<Step>> = vec![Vec::new(); clients as usize];
    let mut created = Labels::default();
    let mut callers = Callers::draw(seed);
    let (locks, copies, reads) = (Locking::draw(seed), Copying::draw(seed), Reading::draw(seed));
    for number in 0..steps {
        let mut rng = random::stream(seed, "plan: step", 0, number);
        let mut draw = StepDraw { rng: &mut rng, names: &NAMES[..names], nested, created: &created };
        // The first steps create the directories and files that later steps use.
        let at = |name| StepPath { base: Base::Root, names: vec![valid_name(name)] };
        let action = match number as usize {
            early if early < names => Action::Mkdir { at: at(NAMES[early]), mode: callers.first_mode() },
            early if early < names + FILES.len() => Action::create(at(FILES[early - names])),
            early if early == names + FILES.len() && callers.non_root_ppm > 0 => {
                let change = AttrChange { mode: Some(callers.first_mode()), ..AttrChange::default() };
                Action::SetAttr { inode: StepPath::root(), change }
            }
            _ => {
                let kind = draw.rng.weighted(&kind_weights);
                draw.action(kinds[kind])
            }
        };
        let early = number as usize <= names + FILES.len();
        let caller = if early { Caller::ROOT } else { callers.caller(number) };
        let label = created.remember(&action, u32::try_from(number).unwrap_or(u32::MAX));
        let micros = if rng.chance(burst) { rng.below(2_000) } else { rng.below(pause) };
        let client = rng.below(clients) as usize;
        let timeout = Duration::from_micros(*rng.pick(&[200, 1_000, 5_000, 50_000]));
        let within = rng.chance(interrupted).then_some(timeout);
        let wait = Duration::from_micros(micros);
        let more = match &action {
            Action::Link { inode, .. } if rng.chance(200_000) => extra_links(inode, &caller, number),
            _ => Vec::new(),
        };
        plan[client].push(Step { wait, action, caller, label, within });
        plan[client].extend(more);
        if !early {
            plan[client].extend(locks.step(number));
            plan[client].extend(copies.step(number));
            plan[client].extend(reads.step(number));
        }
    }
    plan
}

/// Draws the caller of each step from separate random streams.
struct Callers {
    seed: u64,
    rng: ChaCha8Rng,
    /// Probability in ppm that the caller is not root.
    non_root_ppm: u32,
}

impl Callers {
    fn draw(seed: u64) -> Self {
        let mut rng = random::stream(seed, "plan: people", 0, 0);
        let non_root_ppm = *rng.pick(&[0, 0, 200_000, 700_000]);
        Self { seed, rng, non_root_ppm }
    }

    /// The mode of an initial directory.
    fn first_mode(&mut self) -> u16 {
        if self.non_root_ppm == 0 { 0o755 } else { *self.rng.pick(&[0o777, 0o777, 0o1777, 0o2777, 0o755]) }
    }

    fn caller(&self, number: u64) -> Caller {
        let mut rng = random::stream(self.seed, "plan: caller", 0, number);
        if !rng.chance(self.non_root_ppm) {
            return Caller::ROOT;
        }
        let (uid, groups) = rng.pick(&[(1_000, vec![]), (1_000, vec![1_001]), (1_001, vec![5])]).clone();
        Caller { uid, gid: uid, groups }
    }
}

/// Draws extra lock steps from separate random streams: few owners, on a few bytes of the permanent files.
struct Locking {
    seed: u64,
    /// Probability in ppm that a lock or unlock follows a step.
    rate_ppm: u32,
}

impl Locking {
    fn draw(seed: u64) -> Self {
        let rate_ppm = *random::stream(seed, "plan: locks", 0, 0).pick(&[0, 0, 100_000, 400_000]);
        Self { seed, rate_ppm }
    }

    fn step(&self, number: u64) -> Option<Step> {
        let mut rng = random::stream(self.seed, "plan: lock", 0, number);
        if !rng.chance(self.rate_ppm) {
            return None;
        }
        let kind = *rng.pick(&[LockKind::Flock, LockKind::Fcntl, LockKind::Fcntl]);
        let owner = LockOwner { kind, number: rng.between(1, 2) };
        let first = rng.below(8);
        let some = LockRange::new(first, rng.between(first, 8)).unwrap_or(LockRange::ALL);
        let range = if kind == LockKind::Flock || rng.chance(200_000) { LockRange::ALL } else { some };
        let file = StepPath { base: Base::Root, names: vec![valid_name(rng.pick::<&str>(&FILES))] };
        let action = if rng.chance(450_000) {
            Action::Unlock { file, owner, range }
        } else {
            let held = HeldRange { range, exclusive: rng.chance(600_000), pid: 0 };
            Action::Lock { file, lock: FileLock { owner, held }, waits: rng.chance(500_000) }
        };
        let wait = Duration::from_micros(rng.below(20_000));
        Some(Step { wait, action, caller: Caller::ROOT, label: None, within: None })
    }
}

/// Draws extra copies by reference from separate random streams. They make the permanent files share slices.
struct Copying {
    seed: u64,
    /// Probability in ppm that a copy follows a step.
    rate_ppm: u32,
}

impl Copying {
    fn draw(seed: u64) -> Self {
        let rate_ppm = *random::stream(seed, "plan: copying", 0, 0).pick(&[0, 0, 20_000, 100_000]);
        Self { seed, rate_ppm }
    }

    fn step(&self, number: u64) -> Option<Step> {
        let mut rng = random::stream(self.seed, "plan: copy", 0, number);
        if !rng.chance(self.rate_ppm) {
            return None;
        }
        let mut file = || StepPath { base: Base::Root, names: vec![valid_name(rng.pick::<&str>(&FILES))] };
        let (source, file) = (file(), file());
        let from = *rng.pick(&[0, 5, 50]);
        let offset = *rng.pick(&[0, 20, 90, CHUNK_BYTES - 10]);
        let action = Action::Copy { source, from, file, offset, length: *rng.pick(&[1, 20, 100]) };
        let wait = Duration::from_micros(rng.below(20_000));
        Some(Step { wait, action, caller: Caller::ROOT, label: None, within: None })
    }
}

/// Draws extra access time reports from separate random streams, for inodes that change often.
struct Reading {
    seed: u64,
    /// Probability in ppm that a report follows a step.
    rate_ppm: u32,
}

impl Reading {
    fn draw(seed: u64) -> Self {
        let rate_ppm = *random::stream(seed, "plan: reads", 0, 0).pick(&[0, 0, 0, 150_000]);
        Self { seed, rate_ppm }
    }

    fn step(&self, number: u64) -> Option<Step> {
        let mut rng = random::stream(self.seed, "plan: read", 0, number);
        if !rng.chance(self.rate_ppm) {
            return None;
        }
        let name = valid_name(rng.pick::<&str>(&[FILES[0], FILES[1], NAMES[0], NAMES[1]]));
        let inode = StepPath { base: Base::Root, names: vec![name] };
        let action = Action::ReportRead { inode, later: *rng.pick(&[1, 1_000, 1_000_000_000]) };
        let wait = Duration::from_micros(rng.below(20_000));
        Some(Step { wait, action, caller: Caller::ROOT, label: None, within: None })
    }
}

/// Links an inode under more, unique names, to reach the link limit.
fn extra_links(inode: &StepPath, caller: &Caller, number: u64) -> Vec<Step> {
    let link = |count: u64| {
        let name = valid_name(&format!("l{number}-{count}"));
        let at = StepPath { base: Base::Root, names: vec![name] };
        let action = Action::Link { inode: inode.clone(), at };
        Step { wait: Duration::ZERO, action, caller: caller.clone(), label: None, within: None }
    };
    (1..=4).map(link).collect()
}

/// Labels of the steps so far.
#[derive(Default)]
struct Labels {
    directories: Vec<u32>,
    files: Vec<u32>,
}

impl Labels {
    fn remember(&mut self, action: &Action, label: u32) -> Option<u32> {
        match action {
            Action::Mkdir { .. } => self.directories.push(label),
            Action::Create { .. } | Action::Symlink { .. } | Action::Mknod { .. } => self.files.push(label),
            _ => return None,
        }
        Some(label)
    }
}

fn valid_name(name: &str) -> Name {
    Name::new(name.as_bytes().to_vec()).expect("drawn names are valid")
}

struct StepDraw<'a> {
    rng: &'a mut ChaCha8Rng,
    names: &'a [&'static str],
    /// Probability in ppm that a path gets one more component.
    nested: u32,
    created: &'a Labels,
}

impl StepDraw<'_> {
    fn name(&mut self) -> Name {
        valid_name(self.rng.pick::<&str>(self.names))
    }

    fn labeled(&mut self, files: u32) -> Option<StepPath> {
        let created = if self.rng.chance(files) { &self.created.files } else { &self.created.directories };
        (!created.is_empty()).then(|| StepPath::labeled(*self.rng.pick(created)))
    }

    /// The root, a labeled directory, or a path from either. Occasionally it is not a directory.
    fn directory(&mut self) -> StepPath {
        let labeled = if self.rng.chance(450_000) { self.labeled(50_000) } else { None };
        let mut path = labeled.unwrap_or_else(StepPath::root);
        while path.names.len() < DEPTH_MAX && self.rng.chance(self.nested) {
            let name = self.name();
            path.names.push(name);
        }
        path
    }

    fn xattr_name(&mut self) -> String {
        (*self.rng.pick(&["user.a", "user.b", "trusted.a", "security.a"])).to_owned()
    }

    fn xattr_value(&mut self) -> String {
        let word = format!("v{}", self.rng.below(4));
        if !self.rng.chance(LONG_VALUE_PPM) {
            return word;
        }
        let bytes = [4_096, 8_192, XATTR_VALUE_BYTES_MAX, XATTR_VALUE_BYTES_MAX + 1];
        format!("{word}*{}", self.rng.pick(&bytes))
    }

    /// A labeled inode or a path, of any file type.
    fn any_inode(&mut self) -> StepPath {
        let labeled = if self.rng.chance(600_000) { self.labeled(600_000) } else { None };
        labeled.unwrap_or_else(|| self.named())
    }

    /// The inode to link: often a recently created file, which may already have several links.
    fn linked(&mut self) -> StepPath {
        let recent = self.created.files.len().saturating_sub(3);
        match &self.created.files[recent..] {
            files if !files.is_empty() && self.rng.chance(500_000) => {
                StepPath::labeled(*self.rng.pick(files))
            }
            _ => self.any_inode(),
        }
    }

    /// Mostly a permanent or recently created file, so that the same files are written often.
    fn file(&mut self) -> StepPath {
        let files = &self.created.files;
        if files.is_empty() || self.rng.chance(100_000) {
            return self.any_inode();
        }
        let permanent = self.rng.chance(700_000);
        let some = if permanent {
            0..files.len().min(FILES.len())
        } else {
            files.len().saturating_sub(3)..files.len()
        };
        StepPath::labeled(*self.rng.pick(&files[some]))
    }

    fn offset(&mut self) -> u64 {
        *self.rng.pick(&[0, 5, 50, 90, CHUNK_BYTES - 10, CHUNK_BYTES])
    }

    fn named(&mut self) -> StepPath {
        let mut path = self.directory();
        let name = self.name();
        path.names.push(name);
        path
    }

    fn rename(&mut self, mode: RenameMode) -> Action {
        Action::Rename { source: self.named(), target: self.named(), mode }
    }

    fn action(&mut self, kind: &str) -> Action {
        match kind {
            "mkdir" => Action::mkdir(self.named()),
            "create" => Action::create(self.named()),
            "symlink" => {
                let target = self.rng.pick(&["a", "../b", "/nowhere/at/all"]).as_bytes().to_vec();
                Action::Symlink {
                    at: self.named(),
                    target: Target::new(target).expect("drawn targets are valid"),
                }
            }
            "mknod" => {
                let rdev = *self.rng.pick(&[None, Some(259), Some(u32::MAX)]);
                Action::Mknod { at: self.named(), rdev }
            }
            "open" => Action::Open { inode: self.any_inode() },
            "close" => Action::Close,
            "look-at-open" => Action::LookAtOpen,
            "readlink" => Action::ReadLink { inode: self.any_inode() },
            "parent" => {
                let created = self.labeled(50_000);
                Action::Parent { directory: created.unwrap_or_else(|| self.directory()) }
            }
            "set-xattr" => {
                let mode = *self.rng.pick(&[XattrMode::Set, XattrMode::Create, XattrMode::Replace]);
                let (inode, name) = (self.any_inode(), self.xattr_name());
                Action::SetXattr { inode, name, value: self.xattr_value(), mode }
            }
            "remove-xattr" => Action::RemoveXattr { inode: self.any_inode(), name: self.xattr_name() },
            "get-xattr" => Action::GetXattr { inode: self.any_inode(), name: self.xattr_name() },
            "list-xattr" => Action::ListXattr { inode: self.any_inode() },
            "access" => {
                let access = Access::new(self.rng.below(8) as u8).expect("three bits");
                Action::Access { inode: self.any_inode(), access }
            }
            "unlink" => Action::Unlink { at: self.named() },
            "rmdir" => Action::Rmdir { at: self.named() },
            "rename" => self.rename(RenameMode::Replace),
            "rename-keep" => self.rename(RenameMode::Keep),
            "exchange" => self.rename(RenameMode::Exchange),
            "link" => Action::Link { inode: self.linked(), at: self.named() },
            "setattr" => Action::SetAttr { inode: self.any_inode(), change: self.change() },
            "write" => {
                let length = *self.rng.pick(&[1, 20, 100]);
                Action::Write { file: self.file(), offset: self.offset(), length }
            }
            "truncate" => {
                let size = Some(self.offset());
                Action::SetAttr { inode: self.file(), change: AttrChange { size, ..AttrChange::default() } }
            }
            "punch" => {
                let length = *self.rng.pick(&[1, 10, 1_000]);
                Action::Punch { file: self.file(), offset: self.offset(), length }
            }
            "leave" => Action::Leave,
            "compact" => Action::Compact { file: self.file() },
            "set-class" => {
                let class = StorageClass::copies(*self.rng.pick(&[2, 3])).unwrap_or_default();
                Action::SetClass { inode: self.any_inode(), class }
            }
            "map" => {
                let length = *self.rng.pick(&[1, 30, u64::MAX]);
                Action::Map { file: self.file(), offset: self.offset(), length }
            }
            "lookup" => Action::Lookup { at: self.named() },
            "getattr" => Action::GetAttr { inode: self.any_inode() },
            _ => {
                let page = *self.rng.pick(&[1, 2, 3, 64]);
                Action::ReadDir { directory: self.directory(), page }
            }
        }
    }

    fn change(&mut self) -> AttrChange {
        let mut change = AttrChange::default();
        match self.rng.below(8) {
            0 => {
                change.mode = Some(*self.rng.pick(&[0, 0o600, 0o755, 0o777, 0o1777, 0o2770, 0o4755, 0o7777]))
            }
            1 => change.uid = Some(*self.rng.pick(&[0, 1_000, 1_001, u32::MAX])),
            2 => change.gid = Some(*self.rng.pick(&[0, 1_000, 1_001, u32::MAX])),
            3 => change.size = Some(*self.rng.pick(&[0, 1, 1 << 26, i64::MAX as u64])),
            4 => change.mtime = Some(NewTime::At(WallTime(*self.rng.pick(&[0, -1, 1 << 60])))),
            5 => change.atime = Some(NewTime::At(WallTime(*self.rng.pick(&[0, -1, 1 << 60])))),
            6 => (change.atime, change.mtime) = (Some(NewTime::Now), Some(NewTime::Now)),
            _ => {
                change.size = Some(self.rng.below(1 << 20));
                change.by_handle = true;
            }
        }
        change
    }
}
