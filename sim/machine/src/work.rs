//! The records that a node's tasks have visited. A step is one poll of a task, with any job of `compute` in it.

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Work {
    pub visits: u64,
    /// The visits of the longest step, and its task.
    pub step_visits_max: u64,
    pub task: &'static str,
}

impl Work {
    pub(crate) fn add_step(&mut self, task: &'static str, visits: u64) {
        self.visits += visits;
        if visits > self.step_visits_max {
            self.step_visits_max = visits;
            self.task = task;
        }
    }
}
