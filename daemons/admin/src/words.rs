//! Formats numbers, times and tables for operators.

use mooseng_net::proto::cluster::ChunkServerLiveness;
use std::fmt::Display;

/// Escapes control characters, so that text from a peer cannot break the line or control the terminal.
pub fn escaped(text: &str) -> String {
    let escape = |letter: char| {
        if letter.is_control() { letter.escape_default().collect() } else { letter.to_string() }
    };
    text.chars().map(escape).collect()
}

/// Formats a size in binary units, such as `1.5 GiB`.
pub fn human_size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    match bytes.max(1).ilog2() / 10 {
        0 => format!("{bytes} B"),
        power => format!("{:.1} {}", bytes as f64 / 1024_u64.pow(power) as f64, UNITS[power as usize]),
    }
}

/// Formats milliseconds in one unit, rounded down, such as `12 min`.
pub fn human_duration(milliseconds: u64) -> String {
    let seconds = milliseconds / 1_000;
    let larger = [(86_400, "d"), (3_600, "h"), (60, "min")].into_iter().find(|(unit, _)| seconds >= 2 * unit);
    let (unit, name) = larger.unwrap_or((1, "s"));
    format!("{} {name}", seconds / unit)
}

/// Formats an estimated time, such as `about 9 minutes`.
pub fn human_estimate(milliseconds: u64) -> String {
    match milliseconds.saturating_add(30_000) / 60_000 {
        0 => "less than a minute".to_owned(),
        minutes @ ..120 => format!("about {}", count(minutes, "minute")),
        minutes => format!("about {} hours", (minutes + 30) / 60),
    }
}

/// Like [`human_duration`], in whole words, such as `12 minutes`.
pub fn long_duration(milliseconds: u64) -> String {
    let seconds = milliseconds / 1_000;
    let units = [(86_400, "day"), (3_600, "hour"), (60, "minute")];
    let (unit, name) = units.into_iter().find(|(unit, _)| seconds >= 2 * unit).unwrap_or((1, "second"));
    count(seconds / unit, name)
}

/// Formats a table cell whose value may be unknown.
pub fn or_dash(value: Option<impl Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Aligns escaped cells in columns.
pub fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> Vec<String> {
    let rows = rows.map(|row| row.map(|cell| escaped(&cell)));
    let rows: Vec<[String; N]> = [header.map(str::to_owned)].into_iter().chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: [usize; N] = std::array::from_fn(width);
    let line = |row: &[String; N]| {
        let cells = row
            .iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell}{}", " ".repeat(width - cell.chars().count())));
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

/// Formats a count with a singular or plural noun.
pub fn count(number: u64, noun: &str) -> String {
    if number == 1 { format!("1 {noun}") } else { format!("{number} {noun}s") }
}

/// Names the metadata groups whose share a reply lacks, if any.
pub fn silent_groups(groups: &[u64]) -> Option<String> {
    let names: Vec<String> = groups.iter().map(|group| format!("group {group}")).collect();
    (!names.is_empty()).then(|| format!("no answer from {}", names.join(", ")))
}

pub fn liveness_name(liveness: ChunkServerLiveness) -> &'static str {
    match liveness {
        ChunkServerLiveness::Alive => "alive",
        ChunkServerLiveness::Silent => "silent",
        ChunkServerLiveness::Lost => "lost",
        ChunkServerLiveness::Unspecified => "unknown",
    }
}

/// Protobuf has an empty text for a missing one.
pub fn present(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(
            escaped("a\n127.0.0.1:1  chunk server 9\x1b[2J"),
            "a\\n127.0.0.1:1  chunk server 9\\u{1b}[2J"
        );
        assert_eq!(escaped("Raum é"), "Raum é");
    }

    #[test]
    fn counts_and_sizes_are_formatted() {
        assert_eq!([count(0, "part"), count(1, "part"), count(2, "part")], ["0 parts", "1 part", "2 parts"]);
        assert_eq!([0, 1023, 1536, u64::MAX].map(human_size), ["0 B", "1023 B", "1.5 KiB", "16.0 EiB"]);
        assert_eq!([999, 119_999, 120_000, 7_200_000].map(human_duration), ["0 s", "119 s", "2 min", "2 h"]);
    }
}
