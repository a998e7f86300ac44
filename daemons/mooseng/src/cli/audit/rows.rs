//! Prints rows as a table, as JSON lines or as CSV. No name can forge a row or run as a formula.

use crate::cli::failure::Result;
use crate::cli::output::{print_bytes, print_line, table};
use clap::Args;
use serde_json::{Map, Value};

/// A spreadsheet evaluates a cell that begins with one of these.
const FORMULA_STARTS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];

#[derive(Args, Clone, Copy)]
pub(in crate::cli) struct Format {
    /// Print one JSON object in each line
    #[arg(long, conflicts_with = "csv")]
    pub(super) json: bool,
    /// Print CSV with a header, for a spreadsheet
    #[arg(long)]
    pub(super) csv: bool,
}

impl Format {
    pub(super) fn print<const N: usize>(self, columns: [&str; N], rows: Vec<[Value; N]>) -> Result<()> {
        if self.json {
            let object = |row: [Value; N]| Map::from_iter(columns.map(str::to_owned).into_iter().zip(row));
            return rows.into_iter().try_for_each(|row| print_line(Value::Object(object(row))));
        }
        let mut rows = rows.into_iter().map(|row| row.map(cell));
        if self.csv {
            print_csv(&columns.map(str::to_owned))?;
            return rows.try_for_each(|row| print_csv(&row));
        }
        let header = columns.map(str::to_uppercase);
        let dashed = rows.map(|row| row.map(|text| if text.is_empty() { "-".to_owned() } else { text }));
        table(header.each_ref().map(String::as_str), dashed).iter().try_for_each(print_line)
    }
}

fn cell(value: Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => visible(text.as_bytes()),
        other => other.to_string(),
    }
}

/// Writes backslashes, invisible characters and invalid bytes as escapes.
pub(super) fn visible(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '"' | '\'' => text.push(character),
                _ => text.extend(character.escape_debug()),
            }
        }
        text.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    text
}

/// The cells must be [`visible`].
pub(super) fn print_csv(cells: &[String]) -> Result<()> {
    let cells = Vec::from_iter(cells.iter().map(|text| csv_cell(text)));
    print_bytes(format!("{}\r\n", cells.join(",")).as_bytes())
}

/// In many countries, a spreadsheet also begins a cell after a semicolon.
fn csv_cell(text: &str) -> String {
    let guard = |part: &str| {
        let is_formula = part.trim_start_matches([' ', '"']).starts_with(FORMULA_STARTS);
        format!("{}{}", if is_formula { "'" } else { "" }, part.replace('"', "\"\""))
    };
    format!("\"{}\"", Vec::from_iter(text.split(';').map(guard)).join(";"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_one_cell_and_no_formula() {
        for (name, expected) in [
            ("/in/bär, \"alt\".jpg".as_bytes(), r#""/in/bär, ""alt"".jpg""#),
            (b"=1+1", r#""'=1+1""#),
            (b" @SUM(A1)", r#""' @SUM(A1)""#),
            (b"/a;=cmd|x; b", r#""/a;'=cmd|x; b""#),
            (b"\t=1\r\n\xff\\n", r#""\t=1\r\n\xff\\n""#),
        ] {
            assert_eq!(csv_cell(&visible(name)), expected);
        }
    }
}
