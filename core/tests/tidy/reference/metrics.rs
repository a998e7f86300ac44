//! Compares `daemons/api/src/http/metrics.txt` with the metrics in the source, and generates `metrics.md`.

use super::strings::{Literal, PRODUCT, is_in_name, literals};
use super::{assert_current, code_list, page, rows};
use crate::counts::has_word;
use std::collections::BTreeSet;

const DECLARATIONS: &str = include_str!("../../../../daemons/api/src/http/metrics.txt");

struct Exported {
    name: String,
    is_histogram: bool,
    /// The code of its file.
    code: &'static str,
}

/// The items of a constant array: `NAME` in `code`, or `Type::NAME` in any file.
fn constant(path: &str, code: &'static str) -> Option<&'static str> {
    if let Some((owner, name)) = path.split_once("::") {
        let opening = format!("impl {owner} {{");
        return PRODUCT.iter().find_map(|(_, code)| constant(name, code.split_once(&opening)?.1));
    }
    let (_, definition) = code.split_once(&format!("const {path}: ["))?;
    Some(definition.split_once(" =")?.1.split_once("];")?.0)
}

/// The names that a template such as `mooseng_group_{name}` gets from the array of the loop around it.
fn expand(template: &Literal<'_>, code: &'static str) -> Vec<String> {
    let Some((prefix, rest)) = template.text.split_once('{') else { return vec![template.text.clone()] };
    let (variable, suffix) = rest.split_once('}').expect("a placeholder ends");
    let array = template.before.rsplit(" for ").find_map(|head| {
        let (pattern, rest) = head.split_once(" in")?;
        has_word(pattern, variable).then(|| rest.split("{\n").next().unwrap_or_default().trim())
    });
    let mut array = array.unwrap_or_else(|| panic!("no loop gives {} its names", template.text));
    if !array.starts_with('[') {
        array = constant(array, code).unwrap_or_else(|| panic!("{array} is no constant array"));
    }
    let words = literals(array).into_iter().map(|literal| literal.text);
    let words = words.filter(|word| !["gauge", "counter"].contains(&word.as_str()));
    words.map(|word| format!("{prefix}{word}{suffix}")).collect()
}

fn exported() -> Vec<Exported> {
    let mut found = Vec::new();
    for (path, code) in PRODUCT.iter() {
        let is_recorder = path.starts_with("core/");
        if !is_recorder && !has_word(code, "Metrics") {
            continue;
        }
        for literal in literals(code) {
            let text = &literal.text;
            let has_prefix = text.starts_with("mooseng_") || text.starts_with("process_");
            if has_prefix && !text.ends_with('_') && text.replace(['{', '}'], "").chars().all(is_in_name) {
                let is_histogram = literal.follows(".histogram(") || is_recorder && literal.follows("=>");
                let names = expand(&literal, code);
                found.extend(names.into_iter().map(|name| Exported { name, is_histogram, code }));
            }
        }
    }
    found
}

#[test]
fn exactly_the_exported_metrics_are_declared() {
    let declared = BTreeSet::from_iter(rows(DECLARATIONS).map(|row| row[0].to_owned()));
    assert_eq!(declared.len(), rows(DECLARATIONS).count(), "a metric is declared twice");
    let exported = BTreeSet::from_iter(exported().into_iter().map(|metric| metric.name));
    let differing = Vec::from_iter(exported.symmetric_difference(&declared));
    assert!(
        differing.is_empty(),
        "These are new or gone: {differing:?}. Update daemons/api/src/http/metrics.txt."
    );
}

#[test]
fn each_metric_has_its_declared_type_and_labels() {
    for Exported { name, is_histogram, code } in exported() {
        let Some(row) = rows(DECLARATIONS).find(|row| row[0] == name) else { continue };
        // `Metrics::add` asserts that exactly the counters end in this way.
        let scalar = if name.ends_with("_total") { "counter" } else { "gauge" };
        let mut words = row[1].split(' ');
        assert_eq!(words.next(), Some(if is_histogram { "histogram" } else { scalar }), "{name}");
        for label in words {
            assert!(code.contains(&format!("\"{label}\"")), "the file of {name} has no label {label}");
        }
        assert!(row[2].ends_with('.'), "the help of {name} is no sentence");
    }
}

#[test]
fn the_page_of_metrics_is_current() {
    let page = page(DECLARATIONS, &["metric", "type", "labels", "meaning"], |row| {
        let (kind, labels) = row[1].split_once(' ').unwrap_or((row[1], ""));
        format!("| `{}` | {kind} | {} | {} |", row[0], code_list(labels), row[2])
    });
    assert_current("metrics.md", &page);
}
