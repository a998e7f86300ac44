//! Tests of the export formats.

use super::*;
use crate::testing::run;
use clap::ValueEnum;

#[test]
fn markdown_has_medians_ratios_and_notes() {
    let expected = "\
| benchmark | unit | old | new | times as good (99 % interval) | verdict |
|---|---|--:|--:|---|---|
| create | ops/s | 1,002 | ~1,503 | 1.50 (1.50 to 1.50) | better |

fio is left out.

~ marks unstable results: no three of the first rounds agreed within 5 %.

Measured 2027-01-15 08:00 UTC, profile quick, commit 1a2b3c4, on lab (Xeon, 2 cores, 8 GiB).
";
    assert_eq!(ExportFormat::Markdown.render(&run(1, 1_500.0)), expected);
}

#[test]
fn a_loss_and_the_commit_show_even_after_three_rounds() {
    let mut run = run(1, 500.0);
    run.measurements.iter_mut().for_each(|measurement| measurement.rounds.truncate(3));
    assert!(ExportFormat::Markdown.render(&run).contains("\nnew is behind old in 1 of 1: create (0.50).\n"));
    let chart = ExportFormat::Svg.render(&run);
    assert!(
        chart.contains("class=\"worse pale\"") && chart.contains("profile quick, commit 1a2b3c4"),
        "{chart}"
    );
}

#[test]
fn csv_has_every_round_and_no_formula() {
    let mut run = run(1, 1_500.0);
    run.info.targets[1] = "=SUM(1,2)".to_owned();
    let csv = ExportFormat::Csv.render(&run);
    let lines: Vec<&str> = csv.lines().collect();
    assert_eq!(lines.len(), 21);
    assert_eq!(
        lines[11],
        "1,1a2b3c4,lab,quick,create,\"'=SUM(1,2)\",ops/s,higher,false,1,1500.0,1.0,0.5,5368709120"
    );
}

#[test]
fn hostile_names_stay_text() {
    let mut json = ExportFormat::Json.render(&run(1, 1_500.0));
    for text in ["old", "new", "create", "ops/s", "lab", "Xeon", "1a2b3c4", "fio"] {
        json = json.replace(text, "<img>");
    }
    let run: Run = serde_json::from_str(&json).unwrap();
    for format in [ExportFormat::Html, ExportFormat::Svg, ExportFormat::Markdown] {
        let text = format.render(&run);
        assert!(text.contains("&lt;img&gt;") && !text.contains("<img"), "{text}");
    }
}

#[test]
fn extreme_and_empty_runs_can_be_shown() {
    let empty = Run { measurements: Vec::new(), ..run(1, 1.0) };
    for run in [run(1, 0.0), run(1, 1e-17), run(1, 1e17), empty] {
        for format in ExportFormat::value_variants() {
            assert!(!format.render(&run).contains("NaN"));
        }
    }
}

#[test]
fn numbers_have_three_digits_and_separators() {
    assert_eq!(
        [0.0, 0.012_34, 12.34, 123.4, 123_456.0, 1_234_567.0].map(number),
        ["0", "0.0123", "12.3", "123", "123,456", "1,234,567"]
    );
}
