//! Compares `warnings.txt` with the texts of `mooseng status` in the source, and generates `warnings.md`.

use super::strings::{Literal, PRODUCT, literals, phrases, plain, unknown_phrases};
use super::{assert_current, page, rows};
use std::collections::BTreeSet;

const DECLARATIONS: &str = include_str!("warnings.txt");

/// Outside the module `verdict`, a function that words a warning has one of these.
const JUDGING: [&str; 10] = [
    "Topic",
    "(Level, String)",
    "fn warnings(",
    "Trouble::",
    "fn warning(report",
    "fn locked_servers(",
    "fn shortage(",
    "fn remedy(",
    "fn late_hooks(",
    "fn overdue_point(",
];

/// The top-level items that word warnings.
fn judging_items() -> Vec<&'static str> {
    let mut items = Vec::new();
    for (path, code) in PRODUCT.iter().filter(|(path, _)| path.starts_with("daemons/admin/")) {
        let is_judging =
            |item: &&str| path.contains("/verdict") || JUDGING.iter().any(|mark| item.contains(mark));
        items.extend(code.split("\n}\n").filter(is_judging));
    }
    items
}

/// Facts are the lines of `status` that change no verdict.
fn is_fact(literal: &Literal<'_>) -> bool {
    let other = [";\n", ".warn", ".error("].iter().filter_map(|mark| literal.before.rfind(mark)).max();
    let function = literal.before.rsplit("fn ").next().and_then(|rest| rest.split('(').next());
    literal.before.rfind("fact") > other || function.is_some_and(|name| name.contains("fact"))
}

#[test]
fn each_warning_is_declared() {
    let items = judging_items();
    for mark in JUDGING {
        assert!(items.iter().any(|item| item.contains(mark)), "`{mark}` is gone. Update JUDGING.");
    }
    let declared = plain(&DECLARATIONS.replace('~', ""));
    let texts = items.into_iter().flat_map(literals).filter(|literal| !is_fact(literal));
    let all = texts.flat_map(|literal| phrases(&literal.text));
    let missing = BTreeSet::from_iter(all.filter(|phrase| !declared.contains(phrase)));
    assert!(missing.is_empty(), "Add these to core/tests/tidy/reference/warnings.txt: {missing:#?}");
}

#[test]
fn each_declared_warning_exists() {
    let unknown = unknown_phrases(rows(DECLARATIONS).map(|row| row[1]));
    assert!(unknown.is_empty(), "No warning says this any more: {unknown:#?}. Update warnings.txt.");
}

#[test]
fn the_page_of_warnings_is_current() {
    let page = page(DECLARATIONS, &["level", "message", "remedy"], |row| {
        format!("| {} | {} | {} |", row[0], row[1].replace('~', ""), row[2])
    });
    assert_current("warnings.md", &page);
}
