//! A report in one HTML file, without scripts and without requests.

use super::table::{interval, median, notes};
use super::{chart, escape, number};
use crate::run::word;
use crate::{Comparison, ComparisonCell, ComparisonRow, Difference, Run};

pub(super) fn page(run: &Run) -> String {
    let comparison = Comparison::within(run);
    let title = escape(&format!("Run {}: {}", run.info.id, run.info.targets.join(", ")));
    let info = escape(&run.info.to_string());
    let style = include_str!("page.css");
    let summary = summary(&comparison);
    let rows: String = comparison.rows.iter().map(|row| rows(&comparison, row)).collect();
    let notes: String = notes(&comparison).iter().map(|note| format!("<p>{}</p>\n", escape(note))).collect();
    let ratio_title = if comparison.columns.len() > 1 { "times as good" } else { "" };
    format!(
        r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<title>{title}</title>
<style>
{style}</style>
<main>
<p class="brand">MooseNG benchmarks</p>
<h1>{title}</h1>
<p>{info}</p>
{summary}
<h2>All results</h2>
<div class="table scroll" tabindex="0"><table>
<thead><tr><th class="left">benchmark<th class="left">target<th>median<th class="left">rounds<th>cores<th>memory<th>{ratio_title}</thead>
{rows}</table></div>
{notes}<h2>Method</h2>
<p>After a warm-up, the targets take turns. A ratio is the median over pairs of adjacent rounds, and above 1 is better.
It counts as a difference only if its 99 % bootstrap interval lies wholly beyond ±3 %.
Cores and memory belong to the workload and to the processes that the suite has started for the target.</p>
</main>
</html>
"#
    )
}

fn summary(comparison: &Comparison) -> String {
    let cells = comparison.rows.iter().flat_map(|row| row.cells.iter().flatten());
    let differences: Vec<Difference> = cells.filter_map(|cell| Some(cell.ratio?.difference)).collect();
    if differences.is_empty() {
        return String::new();
    }
    let mut cards = String::new();
    for kind in [Difference::Better, Difference::Unclear, Difference::Worse, Difference::TooFewRounds] {
        let count = differences.iter().filter(|difference| **difference == kind).count();
        if count > 0 {
            cards += &format!(r#"<div><b class="{}">{count}</b>{}</div>"#, word(kind), kind.text());
        }
    }
    format!(
        r#"<div class="cards">{cards}</div><div class="scroll" tabindex="0">{}</div>"#,
        chart::ratios(comparison, None)
    )
}

/// One line for each target.
fn rows(comparison: &Comparison, row: &ComparisonRow) -> String {
    let benchmark = crate::list().into_iter().find(|info| row.name.split('/').next() == Some(&info.name));
    let mut heading = format!(
        r#"<th class="left" rowspan="{}">{}<small>{}</small>"#,
        row.cells.iter().flatten().count(),
        escape(&row.name),
        escape(&benchmark.map(|info| info.summary.replace('`', "")).unwrap_or_default())
    );
    let top = row.cells.iter().flatten().map(|cell| cell.max).fold(f64::MIN_POSITIVE, f64::max);
    let mut html = "<tbody>".to_owned();
    for (target, cell) in comparison.columns.iter().zip(&row.cells) {
        let Some(cell) = cell else { continue };
        html += &format!(r#"<tr>{}<td class="left">{}"#, std::mem::take(&mut heading), escape(target));
        html += &format!("<td>{} {}<td>{}", median(cell), escape(&row.unit), rounds(cell, top));
        html += &format!("<td>{:.1}<td>{} MiB<td>", cell.cores, cell.memory_bytes_max >> 20);
        if let Some(ratio) = cell.ratio {
            html += &format!(
                r#"{}<small class="{}">{}</small>"#,
                interval(ratio),
                word(ratio.difference),
                ratio.difference.text()
            );
        }
    }
    html + "</tbody>\n"
}

/// One column for each round. All targets of a figure share the scale.
fn rounds(cell: &ComparisonCell, top: f64) -> String {
    let columns = cell.values.iter().enumerate();
    let outline: String = columns
        .map(|(index, value)| format!("M{index} 1h.75v-{:.3}h-.75z", (value / top).max(0.04)))
        .collect();
    format!(
        r#"<svg class="rounds" role="img" viewBox="0 0 {} 1" preserveAspectRatio="none"><title>from {} to {}</title><path d="{outline}"/></svg>"#,
        cell.values.len().max(10),
        number(cell.min),
        number(cell.max)
    )
}
