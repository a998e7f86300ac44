//! Adds copies by reference between the files of several slots, so that loans begin and end all the time.

use crate::{Action, Plan, Step, StepPath};
use mooseng_core::namespace::AttrChange;
use mooseng_core::random::{self, Rng};
use std::time::Duration;

/// Each has one file.
const DIRECTORIES: [&str; 4] = ["copies0", "copies1", "copies2", "copies3"];
const SCENES_PER_CLIENT: usize = 8;
/// A leader sends its returns this long after the first. Pauses of this length let a new copy meet one.
const RETURN_DELAY_US: u64 = 100_000;

impl Plan {
    #[must_use]
    pub(super) fn with_copies(mut self) -> Self {
        let rng = &mut random::stream(self.seed, "plan: copies", 0, 0);
        let has_data = self.topology.chunk_servers > 0;
        for steps in &mut self.clients {
            let first = usize::from(matches!(steps.first(), Some(Step { action: Action::Join { .. }, .. })));
            for _ in 0..SCENES_PER_CLIENT {
                let position = rng.between(first as u64, steps.len() as u64) as usize;
                steps.splice(position..position, scene(has_data, rng));
            }
            let set_up = DIRECTORIES.into_iter().flat_map(|directory| {
                [Action::mkdir(StepPath::in_root(directory)), Action::create(file_in(directory))]
            });
            steps.splice(first..first, set_up.map(at_once));
        }
        self
    }
}

fn file_in(directory: &str) -> StepPath {
    StepPath::in_root(directory).join("file")
}

fn at_once(action: Action) -> Step {
    Step::after(Duration::ZERO, action)
}

/// Borrows a slice, returns it, borrows it again, and passes it on after its first file has dropped it.
fn scene(has_data: bool, rng: &mut impl Rng) -> Vec<Step> {
    let [source, middle, last] = [(); 3].map(|()| file_in(rng.pick::<&str>(&DIRECTORIES)));
    let length = *rng.pick(&[100, 5_000]);
    let part = u64::from(length) / rng.between(1, 3);
    let empty = |file: &StepPath| match has_data {
        true => Action::Cut { file: file.clone(), size: 0 },
        false => Action::setattr(file.clone(), AttrChange { size: Some(0), ..AttrChange::default() }),
    };
    let copy = Action::copy(source.clone(), 0, middle.clone(), 0, length.into());
    let write = match has_data {
        true => Action::Put { file: source.clone(), offset: 0, length },
        false => Action::Write { file: source.clone(), offset: 0, length },
    };
    let read = match has_data {
        true => Action::Get { file: last.clone(), offset: 0, length },
        false => Action::Compact { file: last.clone() },
    };
    let pause = Duration::from_micros(RETURN_DELAY_US + 1_000 - rng.below(6_000));
    vec![
        at_once(write),
        at_once(copy.clone()),
        at_once(empty(&middle)),
        Step::after(pause, copy),
        at_once(empty(&source)),
        at_once(Action::copy(middle.clone(), 0, last, *rng.pick(&[0, 50]), part)),
        at_once(empty(&middle)),
        Step::after(pause * rng.below(3) as u32, read),
    ]
}
