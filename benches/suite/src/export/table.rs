//! A table for a terminal or for Markdown.

use super::{escape, factor, number};
use crate::{Comparison, ComparisonCell, Difference, Ratio};

pub(super) const UNSTABLE: &str = "~ marks unstable results: no three of the first rounds agreed within 5 %.";

#[derive(Default)]
pub(super) struct Table {
    /// The first is the header.
    pub(super) rows: Vec<Vec<String>>,
    /// These columns are aligned to the right.
    pub(super) numbers: std::ops::Range<usize>,
    pub(super) notes: Vec<String>,
}

impl Table {
    pub(super) fn new(header: &[&str]) -> Self {
        Self { rows: vec![header.iter().map(|title| (*title).to_owned()).collect()], ..Self::default() }
    }

    pub(super) fn of(comparison: &Comparison) -> Self {
        let columns = &comparison.columns;
        let mut table = Self::new(&["benchmark", "unit"]);
        table.numbers = 2..2 + columns.len();
        table.rows[0].extend(columns.iter().cloned());
        for name in columns.iter().skip(1) {
            let title = if columns.len() == 2 {
                "times as good (99 % interval)".to_owned()
            } else {
                format!("{name}: times as good")
            };
            table.rows[0].extend([title, "verdict".to_owned()]);
        }
        for row in &comparison.rows {
            let mut cells = vec![row.name.clone(), row.unit.clone()];
            cells.extend(row.cells.iter().map(|cell| cell.as_ref().map_or("-".to_owned(), median)));
            for ratio in (1..columns.len()).map(|column| row.ratio(column)) {
                cells.push(ratio.map_or("-".to_owned(), interval));
                cells.push(ratio.map_or("-", |ratio| ratio.difference.text()).to_owned());
            }
            table.rows.push(cells);
        }
        table.notes = notes(comparison);
        table
    }

    pub(super) fn text(&self) -> String {
        let width =
            |column: usize| self.rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
        let widths: Vec<usize> = (0..self.rows[0].len()).map(width).collect();
        let mut text = String::new();
        for row in &self.rows {
            let mut line = String::new();
            for (column, (cell, &width)) in row.iter().zip(&widths).enumerate() {
                line += &if self.numbers.contains(&column) {
                    format!("{cell:>width$}  ")
                } else {
                    format!("{cell:width$}  ")
                };
            }
            text.extend([line.trim_end(), "\n"]);
        }
        text.extend(self.notes.iter().flat_map(|note| [note.as_str(), "\n"]));
        text
    }

    pub(super) fn markdown(&self) -> String {
        let line = |row: &Vec<String>| {
            format!("| {} |\n", Vec::from_iter(row.iter().map(|cell| literal(cell))).join(" | "))
        };
        let mut text = line(&self.rows[0]);
        text.extend(
            (0..self.rows[0].len())
                .map(|column| if self.numbers.contains(&column) { "|--:" } else { "|---" }),
        );
        text += "|\n";
        text.extend(self.rows[1..].iter().map(line));
        text.extend(self.notes.iter().map(|note| format!("\n{}\n", literal(note))));
        text
    }
}

pub(super) fn notes(comparison: &Comparison) -> Vec<String> {
    let mut notes = comparison.notes.clone();
    if comparison.rows.iter().flat_map(|row| row.cells.iter().flatten()).any(|cell| !cell.stable) {
        notes.push(UNSTABLE.to_owned());
    }
    notes
}

/// For each target but the baseline, a sentence with the benchmarks in which its ratio is below 1.
pub(super) fn losses(comparison: &Comparison) -> Vec<String> {
    let of_column = |column: usize| {
        let mut ratios = Vec::from_iter(
            comparison.rows.iter().filter_map(|row| Some((row.ratio(column)?.value, &row.name))),
        );
        let compared = ratios.len();
        ratios.retain(|(ratio, _)| *ratio < 1.0);
        ratios.sort_by(|one, other| one.0.total_cmp(&other.0));
        let names = Vec::from_iter(ratios.iter().map(|(ratio, name)| format!("{name} ({})", factor(*ratio))));
        let [baseline, target] = [0, column].map(|column| &comparison.columns[column]);
        (!names.is_empty()).then(|| {
            format!("{target} is behind {baseline} in {} of {compared}: {}.", names.len(), names.join(", "))
        })
    };
    (1..comparison.columns.len()).filter_map(of_column).collect()
}

pub(super) fn median(cell: &ComparisonCell) -> String {
    format!("{}{}", if cell.stable { "" } else { "~" }, number(cell.median))
}

pub(super) fn interval(ratio: Ratio) -> String {
    match ratio.difference {
        Difference::TooFewRounds => factor(ratio.value),
        _ => format!("{} ({} to {})", factor(ratio.value), factor(ratio.low), factor(ratio.high)),
    }
}

fn literal(text: &str) -> String {
    "\\|*_`[".chars().fold(escape(text), |text, special| text.replace(special, &format!("\\{special}")))
}
