//! Scenes (scripted step sequences) in which calls of several mounts overlap. They are independent of the
//! other steps and use their own files.
//!
//! Mounts start at different times and drift apart by hundreds of milliseconds, while a call takes about one. So the
//! mounts of a scene wait for a common time.

use super::first_due_after;
use super::mounts::path;
use crate::{Action, Step, StepPath};
use mooseng_core::namespace::{Op, RenameMode};
use mooseng_core::random::Rng;
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

/// Max lag of a mount behind the sum of its waits, in a run without faults.
const LAG_MS: u32 = 1_000;
/// The time between the starts of two scenes.
const SCENE_MS: u32 = 100;

/// Inserts each scene with probability 1/2. The scenes run in sequence during the safety phase.
pub(super) fn add_scenes(mounts: &mut [Vec<Step>], rng: &mut ChaCha8Rng) {
    assert!(mounts.len() >= 2, "a race takes two mounts");
    let due_ms = rng.below(3_000);
    let mut scenes = Scenes { mounts: vec![Vec::new(); mounts.len()], start_ms: due_ms as u32 + LAG_MS };
    for scene in [Scenes::follow, Scenes::punch, Scenes::append, Scenes::rename_crosswise] {
        if rng.chance(500_000) {
            scene(&mut scenes, rng);
            scenes.start_ms += SCENE_MS;
        }
    }
    for (steps, actions) in mounts.iter_mut().zip(scenes.mounts) {
        let index = first_due_after(steps, Duration::from_millis(due_ms));
        let step = |action| Step::after(Duration::ZERO, action);
        steps.splice(index..index, actions.into_iter().map(step));
    }
}

struct Scenes {
    mounts: Vec<Vec<Action>>,
    /// When the current scene starts.
    start_ms: u32,
}

impl Scenes {
    /// A mount opens and reads a file whose data another mount still buffers.
    fn follow(&mut self, rng: &mut ChaCha8Rng) {
        let file = path("", "followed");
        self.at(0, 0).push(Action::create(file.clone()));
        self.mounts[0].extend(writes(&file, 3_000, rng));
        self.at(1, *rng.pick(&[2, 5, 20])).extend(read_and_close(&file));
        self.at(0, 50).push(Action::CloseFile { file });
    }

    /// A mount punches a hole while the write-back of that range is pending.
    fn punch(&mut self, rng: &mut ChaCha8Rng) {
        let file = path("", "punched");
        let actions = self.at(0, 0);
        actions.push(Action::create(file.clone()));
        actions.extend(writes(&file, 3_000, rng));
        actions.push(Action::Change(Op::Punch {
            inode: file.clone(),
            offset: 0,
            length: rng.between(1, 3_000),
        }));
        actions.push(Action::Fsync { file: file.clone() });
        actions.extend(read_and_close(&file));
    }

    /// All mounts append to one file.
    fn append(&mut self, rng: &mut ChaCha8Rng) {
        let file = path("", "log");
        for mount in 0..self.mounts.len() {
            let actions = self.at(mount, 0);
            actions.push(Action::create(file.clone()));
            for _ in 0..4 {
                actions.push(Action::Append { file: file.clone(), length: rng.between(1, 3_000) as u32 });
            }
            actions.extend(read_and_close(&file));
        }
    }

    /// Two mounts rename each other's dirty file. Each rename waits for the other mount's write-back.
    fn rename_crosswise(&mut self, rng: &mut ChaCha8Rng) {
        let old = |mount: usize| path("", &format!("old{mount}"));
        let new = |mount: usize| path("", &format!("new{mount}"));
        for (mount, other) in [(0, 1), (1, 0)] {
            self.at(mount, 0).push(Action::create(old(mount)));
            let actions = self.at(mount, 20);
            actions.extend(writes(&old(mount), 20_000, rng));
            actions.push(Action::rename(old(other), new(other), RenameMode::Replace));
            actions.extend(read_and_close(&new(other)));
            actions.push(Action::CloseFile { file: new(mount) });
        }
    }

    /// The actions of a mount. The next one begins `ms` after the start of the scene.
    fn at(&mut self, mount: usize, ms: u32) -> &mut Vec<Action> {
        let actions = &mut self.mounts[mount];
        actions.push(Action::WaitUntil { ms: self.start_ms + ms });
        actions
    }
}

/// Writes with gaps between them: with small limits they need several commits.
fn writes(file: &StepPath, length_max: u64, rng: &mut ChaCha8Rng) -> [Action; 4] {
    [0, 24 << 10, 48 << 10, 72 << 10].map(|offset| Action::Put {
        file: file.clone(),
        offset,
        length: rng.between(1, length_max) as u32,
    })
}

fn read_and_close(file: &StepPath) -> [Action; 2] {
    [Action::Get { file: file.clone(), offset: 0, length: 300_000 }, Action::CloseFile { file: file.clone() }]
}
