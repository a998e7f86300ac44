//! A table of medians and ratios, of the targets of one run or of two runs.

use crate::run::word;
use crate::statistics::{max, median, min};
use crate::{Better, Error, Measurement, Ratio, Result, Round, Run};
use serde::Serialize;
use utoipa::ToSchema;

#[derive(Clone, PartialEq, Debug, Serialize, ToSchema)]
pub struct Comparison {
    /// The first column is the baseline.
    pub columns: Vec<String>,
    pub rows: Vec<ComparisonRow>,
    /// What a reader must know about these figures.
    pub notes: Vec<String>,
}

#[derive(Clone, PartialEq, Debug, Serialize, ToSchema)]
pub struct ComparisonRow {
    pub name: String,
    pub unit: String,
    pub better: Better,
    /// One for each column. Null if the benchmark did not run there.
    pub cells: Vec<Option<ComparisonCell>>,
}

#[derive(Clone, PartialEq, Debug, Serialize, ToSchema)]
pub struct ComparisonCell {
    pub median: f64,
    pub min: f64,
    pub max: f64,
    pub values: Vec<f64>,
    pub stable: bool,
    /// The mean number of busy cores.
    pub cores: f64,
    pub memory_bytes_max: i64,
    /// Null for the baseline, and if there is nothing to divide by.
    pub ratio: Option<Ratio>,
}

impl Comparison {
    /// Compares each target of a run with the first.
    pub fn within(run: &Run) -> Self {
        let mut comparison =
            Self { columns: run.info.targets.clone(), rows: Vec::new(), notes: run.info.notes.clone() };
        for measurement in &run.measurements {
            comparison.insert(measurement.target as usize, measurement);
        }
        comparison.with_ratios(Ratio::paired)
    }

    /// Compares the last target of one run with that of another.
    pub fn between(baseline: &Run, other: &Run) -> Result<Self> {
        let runs = [baseline, other];
        if baseline.info.profile != other.info.profile {
            let [one, two] = runs.map(|run| format!("run {} is {}", run.info.id, word(run.info.profile)));
            return Err(Error::Invalid(format!("profile: {one}, but {two}; compare runs of one profile")));
        }
        let note = if baseline.info.machine == other.info.machine {
            "These rounds did not alternate, so a change in the machine's speed looks like a difference."
        } else {
            "These runs are from different machines."
        };
        let title = |run: &Run| {
            format!("{} in run {}", run.info.targets.last().map_or("", String::as_str), run.info.id)
        };
        let mut comparison =
            Self { columns: runs.map(title).into(), rows: Vec::new(), notes: vec![note.to_owned()] };
        for (column, run) in runs.into_iter().enumerate() {
            for measurement in &run.measurements {
                if measurement.target as usize + 1 == run.info.targets.len() {
                    comparison.insert(column, measurement);
                }
            }
        }
        Ok(comparison.with_ratios(Ratio::unpaired))
    }

    fn insert(&mut self, column: usize, measurement: &Measurement) {
        let Measurement { name, unit, better, .. } = measurement;
        let found = self.rows.iter().position(|row| row.name == *name && row.unit == *unit);
        let index = found.unwrap_or_else(|| {
            let cells = vec![None; self.columns.len()];
            self.rows.push(ComparisonRow { name: name.clone(), unit: unit.clone(), better: *better, cells });
            self.rows.len() - 1
        });
        if let Some(cell) = self.rows[index].cells.get_mut(column) {
            *cell = Some(ComparisonCell::new(measurement));
        }
    }

    fn with_ratios(mut self, ratio: fn(&[f64], &[f64], Better) -> Option<Ratio>) -> Self {
        for row in &mut self.rows {
            let [Some(baseline), others @ ..] = &mut row.cells[..] else { continue };
            for cell in others.iter_mut().flatten() {
                cell.ratio = ratio(&baseline.values, &cell.values, row.better);
            }
        }
        self
    }
}

impl ComparisonRow {
    pub(crate) fn ratio(&self, column: usize) -> Option<Ratio> {
        self.cells.get(column)?.as_ref()?.ratio
    }
}

impl ComparisonCell {
    fn new(measurement: &Measurement) -> Self {
        let values = measurement.values();
        let total = |field: fn(&Round) -> f64| measurement.rounds.iter().map(field).sum::<f64>();
        Self {
            median: median(&values),
            min: min(&values),
            max: max(&values),
            values,
            stable: measurement.stable,
            cores: total(|round| round.cpu_seconds) / total(|round| round.seconds).max(f64::EPSILON),
            memory_bytes_max: measurement.rounds.iter().map(|round| round.memory_bytes).max().unwrap_or(0),
            ratio: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::run;
    use crate::{Difference, Profile};

    #[test]
    fn two_runs_are_compared_by_their_last_targets() {
        let mut later = run(2, 1_500.0);
        let ratio = Comparison::between(&run(1, 3_000.0), &later).unwrap().rows[0].ratio(1).unwrap();
        assert!((ratio.value - 0.5).abs() < 1e-9 && ratio.difference == Difference::Worse, "{ratio:?}");
        later.info.profile = Profile::Full;
        assert!(Comparison::between(&run(1, 3_000.0), &later).is_err());
    }
}
