//! What overlayfs does in its upper layer: it fills an unnamed file, links it, and renames with a whiteout.

use crate::{Action, StepPath};
use mooseng_core::namespace::{Op, RenameMode};
use mooseng_core::random::Rng;

/// The first label of unnamed files, above those of all other steps.
pub(super) const UNNAMED: u32 = 1_000_000;

/// The label of a scene's step.
pub(super) fn label(action: &Action, number: u32) -> Option<u32> {
    matches!(action, Action::Change(Op::CreateUnnamed { .. })).then_some(number)
}

/// `file` refers to the unnamed file, `uses` are steps on it, and `name` draws a path.
pub(super) fn scene<R: Rng>(
    file: &StepPath,
    uses: Vec<Action>,
    name: impl Fn(&mut R) -> StepPath,
    rng: &mut R,
) -> Vec<Action> {
    let mut parent = name(rng);
    parent.names.pop();
    let mut steps =
        vec![Action::Change(Op::CreateUnnamed { parent, mode: 0o666, umasked: 0, uid: 0, gid: 0 })];
    steps.extend(uses);
    let linked = name(rng);
    steps.push(Action::link(file.clone(), linked.clone()));
    if rng.chance(200_000) {
        // Once it has had a name, it is an orphan like any other.
        steps.extend([Action::unlink(linked.clone()), Action::link(file.clone(), linked.clone())]);
    }
    let source = if rng.chance(700_000) { linked } else { name(rng) };
    let mode = *rng.pick(&[RenameMode::Whiteout, RenameMode::Whiteout, RenameMode::KeepWhiteout]);
    steps.extend([
        Action::rename(source.clone(), name(rng), mode),
        Action::lookup(source),
        Action::getattr(file.clone()),
    ]);
    steps
}
