//! Shows results as text, CSV, JSON, Markdown, HTML and SVG. Names may come from an import, so each format escapes them.

mod chart;
mod html;
mod table;
#[cfg(test)]
mod tests;
pub mod text;

use crate::run::word;
use crate::{Comparison, Run};
use serde::{Deserialize, Serialize};
use table::Table;
use utoipa::ToSchema;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum ExportFormat {
    Csv,
    Json,
    Markdown,
    Html,
    Svg,
}

impl ExportFormat {
    pub fn render(self, run: &Run) -> String {
        match self {
            Self::Csv => csv(run).expect("writing to memory succeeds"),
            Self::Json => serde_json::to_string(run).expect("a run is plain data") + "\n",
            Self::Markdown => markdown(run),
            Self::Html => html::page(run),
            Self::Svg => chart::ratios(&Comparison::within(run), Some(&run.info)),
        }
    }

    pub fn media_type(self) -> &'static str {
        match self {
            Self::Csv => "text/csv; charset=utf-8",
            Self::Json => "application/json",
            Self::Markdown => "text/markdown; charset=utf-8",
            Self::Html => "text/html; charset=utf-8",
            Self::Svg => "image/svg+xml",
        }
    }

    pub fn extension(self) -> &'static str {
        match self {
            Self::Csv => "csv",
            Self::Json => "json",
            Self::Markdown => "md",
            Self::Html => "html",
            Self::Svg => "svg",
        }
    }
}

/// One line for each round.
fn csv(run: &Run) -> csv::Result<String> {
    const HEADER: &str = "run,commit,machine,profile,benchmark,target,unit,better,stable,round,value,seconds,cpu_seconds,memory_bytes";
    // A spreadsheet would run such a cell as a formula.
    let cell = |text: &str| {
        if text.starts_with(['=', '+', '-', '@']) { format!("'{text}") } else { text.to_owned() }
    };
    let info = &run.info;
    let mut writer = csv::WriterBuilder::new().has_headers(false).from_writer(Vec::new());
    writer.write_record(HEADER.split(','))?;
    for measurement in &run.measurements {
        let target = &info.targets[measurement.target as usize];
        let texts = [
            &info.commit,
            &info.machine.name,
            &word(info.profile),
            &measurement.name,
            target,
            &measurement.unit,
        ]
        .map(|text| cell(text));
        for (number, round) in (1..).zip(&measurement.rounds) {
            writer.serialize((info.id, &texts, measurement.better, measurement.stable, number, round))?;
        }
    }
    writer.flush()?;
    Ok(String::from_utf8_lossy(writer.get_ref()).into_owned())
}

fn markdown(run: &Run) -> String {
    let comparison = Comparison::within(run);
    let mut table = Table::of(&comparison);
    table.notes = [table::losses(&comparison), table.notes].concat();
    table.notes.push(format!("Measured {}.", run.info));
    table.markdown()
}

/// Formats with at least three significant digits, such as `0.0123` or `12,345`.
fn number(value: f64) -> String {
    if value > 0.0 && value < 99.95 {
        let decimals = (2.0 - value.log10().floor()).min(9.0) as usize;
        return format!("{value:.decimals$}");
    }
    let mut digits = format!("{value:.0}");
    for index in (1..digits.len().saturating_sub(2)).rev().step_by(3) {
        digits.insert(index, ',');
    }
    digits
}

fn factor(value: f64) -> String {
    if (0.1..10.0).contains(&value) { format!("{value:.2}") } else { number(value) }
}

/// Escapes text for HTML and SVG.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
