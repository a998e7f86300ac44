//! Draws scenes in which names and bytes enter and leave directories with quotas.

use crate::{Action, StepPath};
use mooseng_core::namespace::{AttrChange, Caller, Limit, Op, Query, QuotaLimits, RenameMode};
use mooseng_core::random::Rng;
use rand_chacha::ChaCha8Rng;

/// The first two get quotas.
const DIRECTORIES: [&str; 4] = ["/limited", "/limited/inner", "/free", "/free/inner"];

fn path(text: &str) -> StepPath {
    text.parse().expect("drawn paths are valid")
}

fn directory(rng: &mut impl Rng) -> StepPath {
    path(rng.pick::<&str>(&DIRECTORIES))
}

fn entry(rng: &mut impl Rng) -> StepPath {
    directory(rng).join(rng.pick::<&str>(&["x", "y"]))
}

/// Limits below `inodes` and `bytes`. A few are invalid, and a few remove the quota.
pub fn limits(inodes: u64, bytes: u64, rng: &mut impl Rng) -> QuotaLimits {
    let mut limit = |max: u64| Limit {
        soft: rng.chance(400_000).then(|| rng.below(max * 2 / 3)),
        hard: rng.chance(500_000).then(|| rng.between(max / 2, max)),
    };
    QuotaLimits { bytes: limit(bytes), inodes: limit(inodes), grace_seconds: *rng.pick(&[0, 1, 1, 1_000]) }
}

fn set(directory: &str, limits: QuotaLimits) -> Action {
    Action::Change(Op::SetQuota { directory: path(directory), limits })
}

fn change_name(rng: &mut impl Rng) -> Action {
    let mode = *rng.pick(&[RenameMode::Replace, RenameMode::Replace, RenameMode::Exchange]);
    match rng.below(10) {
        0..3 => Action::create(entry(rng)),
        3..5 => Action::link(entry(rng), entry(rng)),
        5..7 => Action::rename(entry(rng), entry(rng), mode),
        7 => Action::rename(path(DIRECTORIES[3]), path(DIRECTORIES[0]).join("moved"), mode),
        _ => Action::unlink(entry(rng)),
    }
}

fn begin(rng: &mut impl Rng) -> Vec<Action> {
    let mut actions = Vec::from(DIRECTORIES.map(|directory| Action::mkdir(path(directory))));
    actions.push(Action::rename(
        path(DIRECTORIES[0]).join("moved"),
        path(DIRECTORIES[3]),
        RenameMode::Replace,
    ));
    actions.extend([(); 3].map(|()| Action::create(entry(rng))));
    actions
}

pub(super) fn session_scene(rng: &mut ChaCha8Rng) -> Vec<(Caller, Action)> {
    let usage = |directory| Action::Query(Query::Usage { directory });
    let mut actions = begin(rng);
    actions.push(usage(StepPath::root()));
    actions.extend(DIRECTORIES[..2].iter().map(|directory| set(directory, limits(6, 120, rng))));
    actions.extend((0..rng.between(10, 25)).map(|_| match rng.below(10) {
        0..5 => change_name(rng),
        5 | 6 => Action::Write { file: entry(rng), offset: rng.below(80), length: rng.between(1, 40) as u32 },
        7 => Action::setattr(entry(rng), AttrChange { size: Some(rng.below(100)), ..AttrChange::default() }),
        8 => usage(directory(rng)),
        _ => Action::Query(Query::Space { inode: entry(rng) }),
    }));
    actions.push(usage(path(DIRECTORIES[0])));
    actions.into_iter().map(|action| (Caller::ROOT, action)).collect()
}

/// Only hard limits on inodes: the model of mounts knows neither the time nor when buffered bytes count.
pub(super) fn mount_scene(rng: &mut ChaCha8Rng) -> Vec<Action> {
    let mut actions = begin(rng);
    let inodes = Limit { soft: None, hard: Some(rng.between(1, 5)) };
    actions.push(set(rng.pick::<&str>(&DIRECTORIES[..2]), QuotaLimits { inodes, ..QuotaLimits::default() }));
    actions.extend((0..rng.between(4, 10)).map(|_| change_name(rng)));
    actions
}
