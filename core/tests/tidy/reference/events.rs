//! Compares `events.txt` with the events in the source, and generates `events.md`.

use super::strings::{Literal, PRODUCT, literals, unknown_phrases};
use super::{assert_current, code_list, page, rows};
use std::collections::BTreeSet;

const DECLARATIONS: &str = include_str!("events.txt");

/// A file that names kinds of events has one of these.
const EMITTING: [&str; 5] =
    ["LogEvent::new(", "impl LogEvent", "HistoryWarning {", "impl Trouble", ".note(\""];
/// What precedes a kind of one word. Longer kinds show by their `_`.
const BEFORE_KIND: [&str; 7] = ["Error,", "Warning,", "Info,", "Debug,", "(level,", " of(", " new("];

/// The kinds and the fields of all events.
fn emitted() -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for (path, code) in PRODUCT.iter().filter(|(path, _)| path.starts_with("daemons/")) {
        let is_emitting = EMITTING.iter().any(|mark| code.contains(mark));
        for literal in literals(code).into_iter().filter(Literal::is_name) {
            let is_kind = literal.text.contains('_') || BEFORE_KIND.iter().any(|code| literal.follows(code));
            let is_action = path.starts_with("daemons/console/") && literal.follows(" ACTION: &str =");
            if is_emitting && (is_kind || literal.follows(".with(")) || is_action {
                names.insert(literal.text);
            }
        }
    }
    names
}

#[test]
fn exactly_the_emitted_events_are_declared() {
    let names = rows(DECLARATIONS).flat_map(|row| row[2].split_whitespace().chain([row[0]]));
    let declared = BTreeSet::from_iter(names.map(str::to_owned));
    let emitted = emitted();
    let differing = Vec::from_iter(emitted.symmetric_difference(&declared));
    assert!(
        differing.is_empty(),
        "These kinds or fields are new or gone: {differing:?}. Update core/tests/tidy/reference/events.txt."
    );
}

#[test]
fn each_declared_event_has_its_message() {
    let unknown = unknown_phrases(rows(DECLARATIONS).map(|row| row[3]));
    assert!(unknown.is_empty(), "No event says this any more: {unknown:#?}. Update events.txt.");
}

#[test]
fn the_page_of_events_is_current() {
    let page = page(DECLARATIONS, &["kind", "level", "fields", "message", "meaning and remedy"], |row| {
        let message = row[3].replace('~', "");
        format!("| `{}` | {} | {} | {message} | {} |", row[0], row[1], code_list(row[2]), row[4])
    });
    assert_current("events.md", &page);
}
