//! Draws the metadata workload. Clients share few names, so that their operations conflict.

use super::kinds::{self, SESSION, SESSION_EXTRAS, SESSION_OVERLAY, SESSION_SCENES};
use super::overlay;
use super::{Pace, random_subset};
use crate::{Action, Step, StepPath, Weights};
use bytes::Bytes;
use mooseng_core::class::CHUNK_BYTES;
use mooseng_core::namespace::{AttrChange, Caller, NewTime, Op, XATTR_VALUE_BYTES_MAX, XattrName};
use mooseng_core::random::{self, Rng};
use mooseng_core::time::WallTime;
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

/// Probability that an extended attribute's value is so long that only a few fit in an inode.
const LONG_VALUE_PPM: u32 = 120_000;
/// The length of a short value. A long one repeats such a word.
const WORD_BYTES: usize = 2;

pub(super) const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
/// Files that are never removed, so that they accumulate many data operations.
pub(super) const FILES: [&str; 2] = ["data-1", "data-2"];
/// Max depth of a drawn directory path below its base.
const DEPTH_MAX: usize = 2;

/// Shortens the values of extended attributes, for journals whose segments are too small for long ones.
pub(super) fn shorten_values(clients: &mut [Vec<Step>]) {
    for step in clients.iter_mut().flatten() {
        if let Action::Change(Op::SetXattr { name, value, .. }) = &mut step.action
            && name.acl_kind().is_none()
        {
            value.truncate(WORD_BYTES);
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
    let pace = Pace::draw(weights, steps, clients, &mut rng);
    let interrupted = *rng.pick(&[0, 0, 10_000, 150_000]);
    let mut plan: Vec<Vec<Step>> = vec![Vec::new(); clients as usize];
    let mut created = Labels::default();
    let mut callers = Callers::draw(seed);
    let extras: Vec<_> = SESSION_EXTRAS.iter().map(|extra| (extra, extra.rate(seed))).collect();
    for number in 0..steps {
        let mut rng = random::stream(seed, "plan: step", 0, number);
        let mut draw = StepDraw { rng: &mut rng, names: &NAMES[..names], nested, created: &created };
        // The first steps create the directories and files that later steps use.
        let action = match number as usize {
            early if early < names => {
                Action::mkdir_with_mode(StepPath::in_root(NAMES[early]), callers.first_mode())
            }
            early if early < names + FILES.len() => Action::create(StepPath::in_root(FILES[early - names])),
            early if early == names + FILES.len() && callers.non_root_ppm > 0 => {
                let change = AttrChange { mode: Some(callers.first_mode()), ..AttrChange::default() };
                Action::setattr(StepPath::root(), change)
            }
            _ => {
                let kind = draw.rng.weighted(&kind_weights);
                kinds::find(SESSION, kinds[kind])(&mut draw)
            }
        };
        let early = number as usize <= names + FILES.len();
        let caller = if early { Caller::ROOT } else { callers.caller(number) };
        let label = created.remember(&action, u32::try_from(number).unwrap_or(u32::MAX));
        let micros = pace.wait_micros(&mut rng);
        let client = rng.below(clients) as usize;
        let timeout = Duration::from_micros(*rng.pick(&[200, 1_000, 5_000, 50_000]));
        let within = rng.chance(interrupted).then_some(timeout);
        let wait = Duration::from_micros(micros);
        let more = match &action {
            Action::Change(Op::Link { inode, .. }) if rng.chance(200_000) => {
                extra_links(inode, &caller, number)
            }
            _ => Vec::new(),
        };
        plan[client].push(Step { wait, action, caller, label, within });
        plan[client].extend(more);
        for (extra, rate) in extras.iter().filter(|_| !early) {
            let Some(mut rng) = extra.follows(seed, *rate, number) else { continue };
            let (action, wait) = ((extra.draw)(&mut rng), Duration::from_micros(rng.below(20_000)));
            plan[client].push(Step::after(wait, action));
        }
        if !early {
            plan[client].extend(scene_steps(seed, number));
        }
    }
    plan
}

/// The scenes that follow the step with this number, in the seeds that have any.
fn scene_steps(seed: u64, number: u64) -> Vec<Step> {
    let mut steps = Vec::new();
    for scene in SESSION_SCENES {
        let Some(mut rng) = scene.follows(seed, scene.rate(seed), number) else { continue };
        for (caller, action) in (scene.draw)(&mut rng) {
            steps.push(Step { caller, ..Step::after(Duration::from_micros(rng.below(3_000)), action) });
        }
    }
    if let Some(mut rng) = SESSION_OVERLAY.follows(seed, SESSION_OVERLAY.rate(seed), number) {
        let file = overlay::UNNAMED + number as u32;
        for action in (SESSION_OVERLAY.draw)(StepPath::labeled(file), &mut rng) {
            let label = overlay::label(&action, file);
            steps.push(Step { label, ..Step::after(Duration::from_micros(rng.below(20_000)), action) });
        }
    }
    steps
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

/// Links an inode under more, unique names, to reach the link limit.
fn extra_links(inode: &StepPath, caller: &Caller, number: u64) -> Vec<Step> {
    let link = |count: u64| {
        let action = Action::link(inode.clone(), StepPath::in_root(&format!("l{number}-{count}")));
        Step { caller: caller.clone(), ..Step::after(Duration::ZERO, action) }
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
            Action::Change(Op::Mkdir { .. }) => self.directories.push(label),
            Action::Change(Op::Create { .. } | Op::Symlink { .. } | Op::Mknod { .. }) => {
                self.files.push(label)
            }
            _ => return None,
        }
        Some(label)
    }
}

/// Picks one of the first `count` names of extended attributes. The first two need no privileges.
pub(super) fn xattr_name(count: usize, rng: &mut ChaCha8Rng) -> XattrName {
    let names = ["user.a", "user.b", "trusted.a", "security.capability"];
    XattrName::new(*rng.pick(&names[..count])).expect("drawn names are valid")
}

/// Draws the arguments of one step.
pub(crate) struct StepDraw<'a> {
    pub(super) rng: &'a mut ChaCha8Rng,
    names: &'a [&'static str],
    /// Probability in ppm that a path gets one more component.
    nested: u32,
    created: &'a Labels,
}

impl StepDraw<'_> {
    fn name(&mut self) -> &'static str {
        self.rng.pick::<&str>(self.names)
    }

    pub(super) fn labeled(&mut self, files: u32) -> Option<StepPath> {
        let created = if self.rng.chance(files) { &self.created.files } else { &self.created.directories };
        (!created.is_empty()).then(|| StepPath::labeled(*self.rng.pick(created)))
    }

    /// The root, a labeled directory, or a path from either. Occasionally it is not a directory.
    pub(super) fn directory(&mut self) -> StepPath {
        let labeled = if self.rng.chance(450_000) { self.labeled(50_000) } else { None };
        let mut path = labeled.unwrap_or_else(StepPath::root);
        while path.names.len() < DEPTH_MAX && self.rng.chance(self.nested) {
            path = path.join(self.name());
        }
        path
    }

    pub(super) fn xattr_name(&mut self) -> XattrName {
        xattr_name(4, self.rng)
    }

    pub(super) fn xattr_value(&mut self) -> Bytes {
        let word = format!("v{}", self.rng.below(4));
        let long = [4_096, 8_192, XATTR_VALUE_BYTES_MAX, XATTR_VALUE_BYTES_MAX + 1];
        let bytes = if self.rng.chance(LONG_VALUE_PPM) { *self.rng.pick(&long) } else { WORD_BYTES };
        word.bytes().cycle().take(bytes).collect()
    }

    /// A labeled inode or a path, of any file type.
    pub(super) fn any_inode(&mut self) -> StepPath {
        let labeled = if self.rng.chance(600_000) { self.labeled(600_000) } else { None };
        labeled.unwrap_or_else(|| self.named())
    }

    /// The inode to link: often a recently created file, which may already have several links.
    pub(super) fn linked(&mut self) -> StepPath {
        let recent = self.created.files.len().saturating_sub(3);
        match &self.created.files[recent..] {
            files if !files.is_empty() && self.rng.chance(500_000) => {
                StepPath::labeled(*self.rng.pick(files))
            }
            _ => self.any_inode(),
        }
    }

    /// Mostly a permanent or recently created file, so that the same files are written often.
    pub(super) fn file(&mut self) -> StepPath {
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

    pub(super) fn offset(&mut self) -> u64 {
        *self.rng.pick(&[0, 5, 50, 90, CHUNK_BYTES - 10, CHUNK_BYTES])
    }

    pub(super) fn named(&mut self) -> StepPath {
        self.directory().join(self.name())
    }

    pub(super) fn change(&mut self) -> AttrChange {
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
