//! Adds clock faults on every kind of node. Mounts time their leases and stamp their writes with their own clocks.

use super::faults;
use crate::{Plan, Weights};
use mooseng_core::random;

const FAULTS: [(&str, u32); 8] = [
    ("drift", 3),
    ("wall-step", 3),
    ("wall-freeze", 2),
    ("client-drift", 3),
    ("client-wall-step", 3),
    ("client-wall-freeze", 2),
    ("chunk-drift", 1),
    ("chunk-wall-step", 1),
];

impl Plan {
    /// Adds two to six clock faults to a plan of `mounts` that has other faults.
    #[must_use]
    pub fn with_clock_faults(mut self) -> Self {
        if !self.faults.is_empty() {
            let weights =
                Weights { faults: FAULTS.to_vec(), faults_min: 2, faults_max: 6, ..Weights::mounts() };
            let added = faults::draw(random::once(self.seed, "plan: clock faults", 0, 0), &weights, &self);
            self.faults.extend(added);
            faults::sort(&mut self.faults);
        }
        self
    }
}
