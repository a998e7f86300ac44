//! Checks on source text.

use std::fs;
use std::path::{Path, PathBuf};

const LINES_MAX: usize = 800;

/// The top-level folders with source code.
pub(crate) const FOLDERS: [&str; 10] =
    ["core", "net", "storage", "meta", "chunk", "client", "sim", "scenarios", "daemons", "benches"];

/// Path and contents of every Rust file in the workspace.
pub(crate) fn sources() -> Vec<(PathBuf, String)> {
    let mut found = Vec::from_iter(FOLDERS.into_iter().flat_map(files));
    found.retain(|path| path.extension().is_some_and(|extension| extension == "rs"));
    assert!(found.len() > 10, "the source tree was not found");
    found.sort();
    found.into_iter().map(|path| (path.clone(), fs::read_to_string(path).expect("source is UTF-8"))).collect()
}

/// All files below a folder, except what Cargo builds.
pub(crate) fn files(folder: impl AsRef<Path>) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(crate::root().join(folder)).into_iter().flatten() {
        let path = entry.expect("a readable folder").path();
        if !path.is_dir() {
            found.push(path);
        } else if !path.ends_with("target") {
            found.extend(files(&path));
        }
    }
    found
}

pub(crate) fn check(rule: &str, violation: impl Fn(&Path, &str) -> Option<String>) {
    let violations: Vec<String> = sources()
        .iter()
        .filter_map(|(path, text)| {
            let shown = path.strip_prefix(crate::root()).unwrap_or(path);
            violation(path, text).map(|what| format!("{}: {what}", shown.display()))
        })
        .collect();
    assert!(violations.is_empty(), "{rule}\n{}", violations.join("\n"));
}

#[test]
fn every_file_has_a_module_comment() {
    check("Start each file with a `//!` comment that describes it.", |_, text| {
        (!text.starts_with("//!")).then(|| "no module comment".to_owned())
    });
}

#[test]
fn no_file_exceeds_the_line_limit() {
    check("Split long files by subject.", |_, text| {
        let lines = text.lines().count();
        (lines > LINES_MAX).then(|| format!("{lines} lines, {LINES_MAX} at most"))
    });
}

#[test]
fn source_has_no_unfinished_work_markers() {
    // The strings are split so that this file passes its own check.
    let marks =
        [concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X"), concat!("unimple", "mented!")];
    check("Record unfinished work in the issue tracker, not in the source.", |_, text| {
        text.lines()
            .enumerate()
            .find(|(_, line)| marks.iter().any(|mark| line.contains(mark)))
            .map(|(index, line)| format!("line {}: {}", index + 1, line.trim()))
    });
}

#[test]
fn only_three_files_are_unsafe() {
    let lint = concat!("unsafe", "_code");
    let allowed = [
        "core/src/erasure/x86.rs",
        "daemons/fuse/src/isolated_writer.rs",
        "daemons/machine/src/disk/mapping.rs",
    ];
    check("Only the files that ARCHITECTURE.md names may use unsafe code.", |path, text| {
        (!allowed.iter().any(|file| path.ends_with(file)) && text.contains(lint))
            .then(|| format!("allows {lint}"))
    });
}

/// Prints the distribution of file lengths:
/// `cargo test -p mooseng-core --test tidy most_files -- --nocapture`.
#[test]
fn most_files_are_short() {
    let mut lengths: Vec<usize> = sources().iter().map(|(_, text)| text.lines().count()).collect();
    lengths.sort_unstable();
    let at = |percent: usize| lengths[(lengths.len() - 1) * percent / 100];
    println!(
        "{} files; median {} lines, nine in ten below {}, longest {}",
        lengths.len(),
        at(50),
        at(90),
        at(100)
    );
    assert!(at(90) <= 600, "the 90th percentile of file length is {} lines; the limit is 600", at(90));
}
