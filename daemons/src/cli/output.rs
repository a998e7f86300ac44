//! Output of subcommands. If the reader closes the pipe, as in `mooseng ns ls / | head -1`, the subcommand
//! exits silently.

use super::failure::CliError;
use std::fmt::Display;
use std::io::{self, Write};

pub(super) fn print_line(line: impl Display) -> Result<(), CliError> {
    writeln!(io::stdout().lock(), "{line}").map_err(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => CliError::BrokenPipe,
        _ => CliError::Other(format!("standard output: {error}")),
    })
}

/// Escapes control characters, so that text from a peer cannot break the line or control the terminal.
pub(super) fn escaped(text: &str) -> String {
    let escape = |letter: char| {
        if letter.is_control() { letter.escape_default().collect() } else { letter.to_string() }
    };
    text.chars().map(escape).collect()
}

/// Formats a size in binary units, such as `1.5 GiB`.
pub(super) fn human_size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    match bytes.max(1).ilog2() / 10 {
        0 => format!("{bytes} B"),
        power => format!("{:.1} {}", bytes as f64 / 1024_u64.pow(power) as f64, UNITS[power as usize]),
    }
}

/// Formats a count with a singular or plural noun.
pub(super) fn count(number: u64, noun: &str) -> String {
    if number == 1 { format!("1 {noun}") } else { format!("{number} {noun}s") }
}

/// Prints a line and ignores errors. For processes that must keep running if the pipe closes.
pub(super) fn announce(line: impl Display) {
    let _ = print_line(line);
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
    }
}
