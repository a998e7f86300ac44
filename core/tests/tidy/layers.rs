//! Checks that the methods of a subject of the metadata state name no subject of a later layer, and not the state.

use crate::counts::{has_word, relative, without_tests};
use crate::source::sources;

/// The types of each layer, from the list in `state.rs`.
fn layers(state: &str) -> Vec<Vec<&str>> {
    let (_, list) = state.split_once("subjects! {\n").expect("the list of subjects");
    let (list, _) = list.split_once("\n}").expect("its end");
    let layers = list.split("    // ").skip(1);
    layers
        .map(|layer| layer.lines().skip(1).filter_map(|line| line.trim().split([' ', ',']).nth(1)).collect())
        .collect()
}

#[test]
fn a_subject_reads_no_later_layer() {
    let sources = Vec::from_iter(sources().into_iter().map(|(path, text)| (relative(&path), text)));
    let (_, state) = sources.iter().find(|(path, _)| path == "meta/state/src/state.rs").expect("the state");
    let layers = layers(state);
    assert_eq!(layers.len(), 5);
    let mut violations = Vec::new();
    for (path, text) in sources.iter().filter(|(path, _)| path.starts_with("meta/state/src")) {
        let mut forbidden = Vec::new();
        for line in without_tests(text) {
            if !line.starts_with(' ') && !line.is_empty() {
                let is_opened = |subject: &&str| line == format!("impl {subject} {{");
                let layer = layers.iter().position(|layer| layer.iter().any(is_opened));
                forbidden = layer
                    .map(|layer| [layers[layer + 1..].concat(), vec!["State"]].concat())
                    .unwrap_or_default();
            }
            let is_named =
                |name: &&&str| ["&", "&mut "].iter().any(|borrow| has_word(line, &format!("{borrow}{name}")));
            violations.extend(forbidden.iter().find(is_named).map(|name| format!("{path}: {name}")));
        }
    }
    assert!(violations.is_empty(), "Move these rules to a later layer, or to `State`: {violations:?}");
}
