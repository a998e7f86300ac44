//! Counts that may only fall. A commit that lowers one also lowers its ceiling in `counts.txt`.

use crate::source::{files, sources};
use std::path::Path;

pub(crate) fn relative(path: &Path) -> String {
    path.strip_prefix(crate::root()).expect("a file of the repository").display().to_string()
}

pub(crate) fn is_product(path: &str) -> bool {
    let is_test = |word: &str| {
        ["/", "_"]
            .iter()
            .any(|before| ["/", "."].iter().any(|after| path.contains(&format!("{before}{word}{after}"))))
    };
    !["sim/", "scenarios/", "benches/benches/"].iter().any(|folder| path.starts_with(folder))
        && !["test", "tests", "testing", "fixtures"].into_iter().any(is_test)
}

/// The lines of a file before its module of tests.
pub(crate) fn without_tests(text: &str) -> Vec<&str> {
    let mut lines = Vec::from_iter(text.lines());
    let opens_tests = |pair: &[&str]| {
        pair[0].starts_with("#[cfg(test") && pair[1].starts_with("mod ") && pair[1].contains('{')
    };
    lines.truncate(lines.windows(2).position(opens_tests).unwrap_or(lines.len()));
    lines
}

pub(crate) fn has_word(line: &str, word: &str) -> bool {
    let continues = |rest: &str| rest.starts_with(|next: char| next.is_alphanumeric() || next == '_');
    line.match_indices(word).any(|(at, _)| !continues(&line[at + word.len()..]))
}

fn methods(lines: &[&str], owner: &str) -> usize {
    let is_method = |line: &str| {
        let Some(rest) = line.strip_prefix("    ") else { return false };
        let is_qualifier = |word: &&str| word.starts_with("pub") || ["const", "async"].contains(word);
        rest.split(' ').find(|word| !is_qualifier(word)) == Some("fn")
    };
    let opening = format!("impl {owner} {{");
    let blocks = lines.split(|line| *line == opening).skip(1);
    blocks
        .flat_map(|block| block.iter().take_while(|line| !line.starts_with('}')))
        .filter(|line| is_method(line))
        .count()
}

fn counts() -> String {
    let sources = Vec::from_iter(sources().into_iter().map(|(path, text)| (relative(&path), text)));
    let product = sources.iter().filter(|(path, _)| is_product(path));
    let product = Vec::from_iter(product.flat_map(|(_, text)| without_tests(text)));
    let lines = |is_counted: fn(&str) -> bool| product.iter().filter(|line| is_counted(line)).count();
    let is_shipped = |path: &str| {
        !path.contains("test") && !["sim/", "scenarios/", "benches/"].iter().any(|top| path.starts_with(top))
    };
    let shipped: usize =
        sources.iter().filter(|(path, _)| is_shipped(path)).map(|(_, text)| text.lines().count()).sum();
    let (_, state) = sources.iter().find(|(path, _)| path == "meta/state/src/state.rs").expect("the state");
    let programs = files("daemons/tests").into_iter().filter_map(|path| std::fs::read_to_string(path).ok());
    let fixtures = programs.filter(|text| text.lines().any(|line| has_word(line, "class Cluster"))).count();
    let counts = [
        (shipped.div_ceil(1_000), "thousands of lines in the product"),
        (lines(|line| line.starts_with("impl StateRecord")), "records with a handwritten encoding"),
        (lines(|line| line.contains("json!(")), "JSON values without a type"),
        (lines(|line| line.contains("AskLeaderReply")), "uses of the reply to all questions"),
        (methods(&product, "State"), "methods of State"),
        (lines(|line| has_word(line, "&mut State")), "functions that may change the whole State"),
        (state.lines().filter(|line| line.starts_with("        pub")).count(), "tables without an owner"),
        (methods(&product, "MetaServer"), "methods of MetaServer"),
        (methods(&product, "FileStateMachine"), "methods of FileStateMachine"),
        (
            lines(|line| line.contains("PoisonError::into_inner")),
            "copies of the code that ignores a poisoned lock",
        ),
        (fixtures, "Python classes that start a cluster"),
    ];
    counts.map(|(count, what)| format!("{count} {what}\n")).concat()
}

#[test]
fn no_count_differs_from_its_ceiling() {
    let counts = counts();
    let ceilings = include_str!("counts.txt");
    assert_eq!(counts.lines().count(), ceilings.lines().count(), "counts.txt needs these lines:\n{counts}");
    let differing = counts.lines().zip(ceilings.lines()).filter(|(count, ceiling)| count != ceiling);
    let differing =
        String::from_iter(differing.map(|(count, ceiling)| format!("{count}; the ceiling: {ceiling}\n")));
    assert!(
        differing.is_empty(),
        "Lower the ceiling in counts.txt if a count has fallen, else the count.\n{differing}"
    );
}
