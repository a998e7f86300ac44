//! One figure over many runs, with the steps where it has changed.

use crate::statistics::{max, median, min};
use crate::{Better, Machine, Measurement, Profile, Ratio, Run, RunInfo};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::{IntoParams, ToSchema};

/// A run is compared with up to this many runs since the last step, so that slow changes add up to a step.
const LEVEL_RUNS_MAX: usize = 3;

#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct HistoryFilter {
    /// A benchmark, or one of its figures.
    pub benchmark: Option<String>,
    /// The name of a machine.
    pub machine: Option<String>,
}

/// A history never mixes machines, profiles or targets.
#[derive(Clone, PartialEq, Debug, Serialize, ToSchema)]
pub struct History {
    pub name: String,
    pub unit: String,
    pub better: Better,
    pub target: String,
    pub profile: Profile,
    pub machine: Machine,
    /// Oldest first.
    pub points: Vec<HistoryPoint>,
}

#[derive(Clone, PartialEq, Debug, Serialize, ToSchema)]
pub struct HistoryPoint {
    pub run: i64,
    pub started_ms: i64,
    pub commit: String,
    pub median: f64,
    pub min: f64,
    pub max: f64,
    /// Present if this run clearly differs from the runs before it.
    pub step: Option<Ratio>,
}

impl HistoryFilter {
    fn admits(&self, name: &str) -> bool {
        self.benchmark
            .as_deref()
            .is_none_or(|wanted| name == wanted || name.split('/').next() == Some(wanted))
    }
}

/// The runs must be in the order of their starts.
pub(crate) fn histories(runs: &[Run], filter: &HistoryFilter) -> Vec<History> {
    let mut series: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for Run { info, measurements } in runs {
        for measurement in measurements.iter().filter(|measurement| filter.admits(&measurement.name)) {
            let target = &info.targets[measurement.target as usize];
            let key = (&info.machine, info.profile, &measurement.name, &measurement.unit, target);
            series.entry(key).or_default().push(Entry { info, measurement });
        }
    }
    series.values().map(|entries| history(entries)).collect()
}

struct Entry<'a> {
    info: &'a RunInfo,
    measurement: &'a Measurement,
}

fn history(entries: &[Entry<'_>]) -> History {
    let mut level: Vec<Vec<f64>> = Vec::new();
    let mut points = Vec::new();
    for Entry { info, measurement } in entries {
        let values = measurement.values();
        let ratio = Ratio::unpaired(&level.concat(), &values, measurement.better);
        let step = ratio.filter(|ratio| ratio.difference.is_clear());
        points.push(HistoryPoint {
            run: info.id,
            started_ms: info.started_ms,
            commit: info.commit.clone(),
            median: median(&values),
            min: min(&values),
            max: max(&values),
            step,
        });
        if step.is_some() {
            level.clear();
        }
        if level.len() < LEVEL_RUNS_MAX {
            level.push(values);
        }
    }
    let Entry { info, measurement } = entries[0];
    History {
        name: measurement.name.clone(),
        unit: measurement.unit.clone(),
        better: measurement.better,
        target: info.targets[measurement.target as usize].clone(),
        profile: info.profile,
        machine: info.machine.clone(),
        points,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::run;

    fn steps(runs: &[Run]) -> Vec<i64> {
        let points =
            histories(runs, &HistoryFilter::default()).into_iter().flat_map(|history| history.points);
        points.filter(|point| point.step.is_some()).map(|point| point.run).collect()
    }

    #[test]
    fn a_sudden_and_a_slow_change_are_marked_once() {
        assert_eq!(steps(&[run(1, 100.0), run(2, 101.0), run(3, 80.0), run(4, 80.0)]), [3]);
        assert_eq!(steps(&[run(1, 100.0), run(2, 99.0), run(3, 98.0), run(4, 96.5), run(5, 94.5)]), [5]);
    }

    #[test]
    fn another_processor_starts_another_history() {
        let mut runs = [run(1, 100.0), run(2, 50.0)];
        runs[1].info.machine.processor = "older".to_owned();
        assert!(steps(&runs).is_empty());
    }
}
