//! The tables that the command line prints.

use super::number;
use super::table::{Table, interval};
use crate::error::one_line;
use crate::run::{date, word};
use crate::{BenchmarkInfo, Comparison, History, RunInfo};

pub fn comparison(comparison: &Comparison) -> String {
    Table::of(comparison).text()
}

pub fn benchmarks(benchmarks: &[BenchmarkInfo]) -> String {
    let mut table = Table::new(&["benchmark", "kind", "default", "measures"]);
    for info in benchmarks {
        let default = if info.default { "yes" } else { "" };
        table.rows.push(vec![info.name.clone(), word(info.kind), default.to_owned(), info.summary.clone()]);
    }
    table.text()
}

pub fn runs(runs: &[RunInfo]) -> String {
    let mut table = Table::new(&["run", "started (UTC)", "commit", "machine", "profile", "state", "targets"]);
    for run in runs {
        table.rows.push(vec![
            run.id.to_string(),
            date(run.started_ms),
            one_line(&run.commit),
            one_line(&run.machine.name),
            word(run.profile),
            word(run.state),
            one_line(run.targets.join(", ")),
        ]);
    }
    table.text()
}

pub fn histories(histories: &[History]) -> String {
    Vec::from_iter(histories.iter().map(history)).join("\n")
}

fn history(history: &History) -> String {
    let mut table = Table::new(&["run", "started (UTC)", "commit", &history.unit, "min", "max", "step"]);
    table.numbers = 3..6;
    for point in &history.points {
        let mut row = vec![point.run.to_string(), date(point.started_ms), point.commit.clone()];
        row.extend([point.median, point.min, point.max].map(number));
        row.push(
            point
                .step
                .map(|step| format!("{}: {}", step.difference.text(), interval(step)))
                .unwrap_or_default(),
        );
        table.rows.push(row);
    }
    let History { name, target, profile, machine, .. } = history;
    format!("{name} on {target}, profile {}, {machine}\n{}", word(profile), table.text())
}
