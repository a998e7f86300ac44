//! Draws ratios as bars on a logarithmic axis, so that half as good looks as large as twice as good.

use super::{escape, factor, number};
use crate::run::word;
use crate::targets::MODE_PREFIX;
use crate::{Comparison, ComparisonRow, Difference, Ratio, RunInfo};

const WIDTH: f64 = 880.0;
const MARGIN: f64 = 24.0;
const ROW: f64 = 26.0;
const HEAD: f64 = 96.0;
const FOOT: f64 = 16.0;
/// About the width of one letter.
const LETTER: f64 = 7.2;
/// Where the bars and the columns of numbers end.
const BARS_END: f64 = 530.0;
const FACTOR_END: f64 = 610.0;
const MEDIAN_ENDS: [f64; 2] = [700.0, 790.0];

/// One panel for each target but the baseline. A chart that stands alone names its run.
pub(super) fn ratios(comparison: &Comparison, run: Option<&RunInfo>) -> String {
    let mut body = String::new();
    let mut height = 0.0;
    for panel in (1..comparison.columns.len()).filter_map(|column| Panel::new(comparison, column)) {
        body += &format!("<g transform=\"translate(0 {height})\">\n{}</g>\n", panel.draw());
        height += HEAD + panel.height() + FOOT;
    }
    if body.is_empty() {
        body = text(MARGIN, 36.0, "start", "soft", "A chart of ratios needs results of two targets.");
        height = 64.0;
    }
    if let Some(run) = run {
        body += &text(MARGIN, height + 6.0, "start", "soft", &format!("Measured {run}."));
        height += ROW;
    }
    format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" class="chart" role="img" aria-label="Ratios to the baseline" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}">
<style>
{}</style>
<rect class="paper" x="0.5" y="0.5" width="{}" height="{}" rx="8"/>
{body}</svg>
"#,
        include_str!("chart.css"),
        WIDTH - 1.0,
        height - 1.0
    )
}

struct Bar<'a> {
    row: &'a ComparisonRow,
    ratio: Ratio,
}

struct Panel<'a> {
    comparison: &'a Comparison,
    column: usize,
    /// Best first.
    bars: Vec<Bar<'a>>,
    bars_start: f64,
    /// The ends of the axis, as powers of two.
    low: i32,
    high: i32,
}

impl<'a> Panel<'a> {
    fn new(comparison: &'a Comparison, column: usize) -> Option<Self> {
        let mut bars = Vec::from_iter(
            comparison.rows.iter().filter_map(|row| Some(Bar { row, ratio: row.ratio(column)? })),
        );
        bars.sort_by(|one, other| other.ratio.value.total_cmp(&one.ratio.value));
        let letters = bars.iter().map(|bar| label(bar.row).chars().count()).max()?;
        let low = bars.iter().map(|bar| bar.ratio.low.log2().floor() as i32).fold(-1, i32::min);
        let high = bars.iter().map(|bar| bar.ratio.high.log2().ceil() as i32).fold(1, i32::max);
        Some(Self { comparison, column, bars, bars_start: 2.0 * MARGIN + LETTER * letters as f64, low, high })
    }

    fn height(&self) -> f64 {
        ROW * self.bars.len() as f64
    }

    fn x(&self, ratio: f64) -> f64 {
        let part = (ratio.log2() - f64::from(self.low)) / f64::from(self.high - self.low);
        (self.bars_start + part * (BARS_END - self.bars_start)).round() + 0.5
    }

    fn draw(&self) -> String {
        let names = [0, self.column].map(|column| &self.comparison.columns[column]);
        let title = format!("{} against {}", shortened(names[1], 36), shortened(names[0], 36));
        let legend = if self.bars.iter().any(|bar| bar.ratio.difference == Difference::TooFewRounds) {
            "Bars to the right are better, and bars to the left are worse. There are too few rounds for intervals."
        } else {
            "Bars to the right are better. Lines are 99 % intervals. Grey bars show no clear difference."
        };
        let mut svg =
            text(MARGIN, 34.0, "start", "title", &title) + &text(MARGIN, 54.0, "start", "soft", legend);
        svg += &text(FACTOR_END, HEAD - 10.0, "end", "soft", "ratio");
        for (name, end) in names.into_iter().zip(MEDIAN_ENDS) {
            svg += &text(
                end,
                HEAD - 10.0,
                "end",
                "soft",
                &shortened(name.split(MODE_PREFIX).next().unwrap_or(name), 11),
            );
        }
        let stride = (self.high - self.low) / 8 + 1;
        for power in (self.low..=self.high).filter(|power| power % stride == 0) {
            let x = self.x(f64::from(power).exp2());
            let size = f64::from(power.abs()).exp2();
            let tick = if power < 0 { format!("1/{size}") } else { format!("{size}×") };
            svg += &text(x, HEAD - 10.0, "middle", "soft", &tick);
            svg += &path(if power == 0 { "ink" } else { "grid" }, &format!("M{x} {HEAD}v{}", self.height()));
        }
        svg.extend(self.bars.iter().enumerate().map(|(index, bar)| self.draw_bar(index, bar)));
        svg
    }

    fn draw_bar(&self, index: usize, bar: &Bar<'_>) -> String {
        let Bar { row, ratio } = bar;
        let top = HEAD + ROW * index as f64;
        let middle = top + ROW / 2.0;
        let line = middle + 4.5;
        let mut svg = String::new();
        if index.is_multiple_of(2) {
            svg += &path("stripe", &format!("M12 {top}H{}v{ROW}H12z", WIDTH - 12.0));
        }
        svg += &text(MARGIN, line, "start", "name", &label(row));
        let [one, value, low, high] = [1.0, ratio.value, ratio.low, ratio.high].map(|ratio| self.x(ratio));
        svg += &path(&colour(*ratio), &format!("M{one} {}H{value}v15H{one}z", middle - 7.0));
        if ratio.difference != Difference::TooFewRounds {
            svg += &path("ink", &format!("M{low} {}v7m0 -3.5H{high}m0 -3.5v7", middle - 3.0));
        }
        svg += &text(FACTOR_END, line, "end", "factor", &format!("{}×", factor(ratio.value)));
        for (cell, end) in [&row.cells[0], &row.cells[self.column]].into_iter().flatten().zip(MEDIAN_ENDS) {
            svg += &text(end, line, "end", "median", &number(cell.median));
        }
        svg + &text(MEDIAN_ENDS[1] + 8.0, line, "start", "soft", &shortened(&row.unit, 11))
    }
}

fn colour(ratio: Ratio) -> String {
    match ratio.difference {
        Difference::TooFewRounds if ratio.value < 1.0 => "worse pale".to_owned(),
        Difference::TooFewRounds => "better pale".to_owned(),
        verdict => word(verdict),
    }
}

fn label(row: &ComparisonRow) -> String {
    shortened(&row.name, 46)
}

/// Keeps the end, where paths differ.
fn shortened(text: &str, letters_max: usize) -> String {
    match text.chars().count().saturating_sub(letters_max) {
        0 => text.to_owned(),
        excess => "…".chars().chain(text.chars().skip(excess + 1)).collect(),
    }
}

fn text(x: f64, y: f64, anchor: &str, class: &str, text: &str) -> String {
    format!("<text x=\"{x}\" y=\"{y}\" text-anchor=\"{anchor}\" class=\"{class}\">{}</text>\n", escape(text))
}

fn path(class: &str, outline: &str) -> String {
    format!("<path class=\"{class}\" d=\"{outline}\"/>\n")
}
