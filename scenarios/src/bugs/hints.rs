//! The seeds that caught bugs in earlier searches, as lines of scenario, bug and seed. They only change the order of a
//! search, so the file may be stale or damaged.
#![allow(clippy::disallowed_methods, reason = "the file belongs to the runner, not to a simulation")]

use super::{BUGS, Bug};
use crate::errln;
use std::collections::BTreeMap;
use std::path::PathBuf;

#[derive(Default)]
pub struct Hints {
    path: Option<PathBuf>,
    /// By scenario and bug.
    seeds: BTreeMap<(&'static str, &'static str), u64>,
}

impl Hints {
    /// Ignores a missing file, and each line that matches no row of the table.
    pub fn load(path: PathBuf) -> Self {
        let parse = |line: &str| {
            let [scenario, name, seed] = Vec::from_iter(line.split(' '))[..] else { return None };
            let bug = BUGS.iter().find(|bug| bug.scenario == scenario && bug.name == name)?;
            Some(((bug.scenario, bug.name), seed.parse().ok()?))
        };
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        Self { path: Some(path), seeds: text.lines().filter_map(parse).collect() }
    }

    pub fn get(&self, bug: &Bug) -> Option<u64> {
        self.seeds.get(&(bug.scenario, bug.name)).copied()
    }

    /// Writes the file at once, so that an interrupted search helps the next one.
    pub fn set(&mut self, bug: &Bug, seed: u64) {
        self.seeds.insert((bug.scenario, bug.name), seed);
        let Some(path) = &self.path else { return };
        let lines = self.seeds.iter().map(|((scenario, name), seed)| format!("{scenario} {name} {seed}\n"));
        if let Err(error) = std::fs::write(path, String::from_iter(lines)) {
            errln!("{}: hints are not saved: {error}", path.display());
        }
    }
}
