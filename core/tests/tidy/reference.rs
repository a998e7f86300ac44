//! Generates the reference pages of metrics, events and warnings from their declarations, and compares those with the
//! source. The comparisons find code by what it contains, so they do not depend on its file.

mod events;
mod metrics;
mod strings;
mod warnings;

use std::fs;

/// The cells of a line that declares something. `None` for prose.
fn cells(line: &str) -> Option<Vec<&str>> {
    (line.contains(" | ") && !line.starts_with("//")).then(|| line.split('|').map(str::trim).collect())
}

fn rows(declarations: &str) -> impl Iterator<Item = Vec<&str>> {
    declarations.lines().filter_map(cells)
}

/// Turns `group table` into `` `group`, `table` ``.
fn code_list(words: &str) -> String {
    Vec::from_iter(words.split_whitespace().map(|word| format!("`{word}`"))).join(", ")
}

/// Keeps the prose, and turns each run of declarations into a table.
fn page(declarations: &str, columns: &[&str], format_row: fn(&[&str]) -> String) -> String {
    let head = format!("| {} |\n|{}\n", columns.join(" | "), "---|".repeat(columns.len()));
    let mut page = String::new();
    for line in declarations.lines().filter(|line| !line.starts_with("//")) {
        match cells(line) {
            Some(cells) if page.ends_with("|\n") => page += &format_row(&cells),
            Some(cells) => page += &format!("{head}{}", format_row(&cells)),
            None => page += line,
        }
        page.push('\n');
    }
    page
}

/// Fails if a page in `docs/manual/reference` differs from `text`.
#[track_caller]
fn assert_current(name: &str, text: &str) {
    let path = crate::root().join("docs/manual/reference").join(name);
    if std::env::var("INSTA_UPDATE").is_ok_and(|mode| mode == "always") {
        fs::write(&path, text).expect("a writable page");
    }
    let is_current = fs::read_to_string(path).is_ok_and(|saved| saved == text);
    assert!(is_current, "{name} is stale; run this test with INSTA_UPDATE=always");
}
