//! The raw results of one run, as the database and the JSON export hold them.

use crate::Profile;
use mooseng_core::time::WallTime;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use utoipa::ToSchema;

pub(crate) const TARGETS_MAX: usize = 8;
pub(crate) const ROUNDS_MAX: u32 = 1_000;
const MEASUREMENTS_MAX: usize = 2_000;
const TEXT_CHARS_MAX: usize = 400;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Run {
    pub info: RunInfo,
    pub measurements: Vec<Measurement>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct RunInfo {
    /// The number of the run in its database. An import assigns a new one.
    pub id: i64,
    /// Milliseconds since 1970. With the machine, it identifies the run in all databases.
    pub started_ms: i64,
    pub machine: Machine,
    /// Empty if unknown.
    pub commit: String,
    pub profile: Profile,
    /// The names of the targets. The first is the baseline.
    pub targets: Vec<String>,
    pub state: RunState,
    /// Present while the run is running.
    pub progress: Option<Progress>,
    /// What was left out, and why the run has failed.
    pub notes: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, ToSchema)]
pub struct Machine {
    pub name: String,
    pub processor: String,
    pub cores: u32,
    pub memory_gib: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RunState {
    Running,
    Complete,
    Interrupted,
    Failed,
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Progress {
    /// The finished part of the run, from 0 to 1.
    pub fraction: f64,
    pub benchmark: String,
    /// Such as `warming up`, or `round 3 of 10`.
    pub step: String,
}

/// The rounds of one figure on one target.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Measurement {
    /// The benchmark, such as `repair`, or one of its further figures, such as `repair/read-during`.
    pub name: String,
    pub unit: String,
    pub better: Better,
    /// An index into the run's targets.
    pub target: u32,
    /// Whether three consecutive rounds of the warm-up have agreed.
    pub stable: bool,
    /// Rounds with the same index on different targets ran one after the other.
    pub rounds: Vec<Round>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Better {
    Higher,
    Lower,
}

/// One value, and what the workload and the target's processes used during its whole round.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Round {
    pub value: f64,
    pub seconds: f64,
    pub cpu_seconds: f64,
    /// Resident memory at the end.
    pub memory_bytes: i64,
}

impl Run {
    /// Checks a run that comes from outside. The error starts with the field.
    pub(crate) fn validate(&self) -> Result<(), String> {
        let info = &self.info;
        check_text("machine", &info.machine.name)?;
        check_text("processor", &info.machine.processor)?;
        check_text("commit", &info.commit)?;
        info.targets.iter().try_for_each(|name| check_text("targets", name))?;
        info.notes.iter().try_for_each(|note| check_text("notes", note))?;
        if !(1..=TARGETS_MAX).contains(&info.targets.len()) {
            return Err(format!("targets: a run has 1 to {TARGETS_MAX}"));
        }
        if self.measurements.len() > MEASUREMENTS_MAX {
            return Err(format!("measurements: a run has at most {MEASUREMENTS_MAX}"));
        }
        let mut seen = BTreeSet::new();
        for measurement in &self.measurements {
            measurement.validate(info.targets.len())?;
            if !seen.insert((&measurement.name, measurement.target)) {
                return Err(format!("name: `{}` occurs twice for one target", measurement.name));
            }
        }
        Ok(())
    }
}

impl Measurement {
    pub(crate) fn values(&self) -> Vec<f64> {
        self.rounds.iter().map(|round| round.value).collect()
    }

    fn validate(&self, targets: usize) -> Result<(), String> {
        check_text("name", &self.name)?;
        check_text("unit", &self.unit)?;
        if self.target as usize >= targets {
            return Err(format!("target: the run has no target {}", self.target));
        }
        if !(1..=ROUNDS_MAX as usize).contains(&self.rounds.len()) {
            return Err(format!("rounds: `{}` must have 1 to {ROUNDS_MAX}", self.name));
        }
        let mut numbers =
            self.rounds.iter().flat_map(|round| [round.value, round.seconds, round.cpu_seconds]);
        if !numbers.all(is_plausible) {
            return Err(format!("rounds: `{}` has a number that is out of range", self.name));
        }
        Ok(())
    }
}

/// Within this range, no ratio overflows.
pub(crate) fn is_plausible(number: f64) -> bool {
    number == 0.0 || (1e-18..1e18).contains(&number)
}

fn check_text(field: &str, text: &str) -> Result<(), String> {
    if text.chars().count() > TEXT_CHARS_MAX || text.contains(char::is_control) {
        return Err(format!("{field}: must be one line of at most {TEXT_CHARS_MAX} characters"));
    }
    Ok(())
}

/// Formats as `2026-01-31 23:59`, in UTC.
pub(crate) fn date(time_ms: i64) -> String {
    let text = mooseng_machine::calendar::utc(WallTime(time_ms.saturating_mul(1_000_000)));
    text.replace('T', " ").chars().take(16).collect()
}

/// The name that JSON gives to a variant without fields.
pub(crate) fn word(variant: impl Serialize) -> String {
    serde_json::json!(variant).as_str().unwrap_or_default().to_owned()
}

impl fmt::Display for Machine {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} ({}, {} cores, {} GiB)", self.name, self.processor, self.cores, self.memory_gib)
    }
}

impl fmt::Display for RunInfo {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} UTC, profile {}", date(self.started_ms), word(self.profile))?;
        if !self.commit.is_empty() {
            write!(formatter, ", commit {}", self.commit)?;
        }
        write!(formatter, ", on {}", self.machine)?;
        if self.state != RunState::Complete {
            write!(formatter, ", {}", word(self.state))?;
        }
        Ok(())
    }
}
