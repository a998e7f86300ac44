//! The processes of rsync. Each function returns false if rsync has skipped files, and has printed why.

use super::problem;
use super::tree::Trees;
use crate::cli::failure::CliError;
use std::ffi::OsStr;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

const EXIT_PARTIAL: i32 = 23;
/// Files were removed from the source meanwhile.
const EXIT_VANISHED: i32 = 24;
/// Of setpriv.
const EXIT_NOT_FOUND: i32 = 127;
/// A line for each change, without its name.
const CHANGES: &str = "--out-format=%i";

/// What a list of files needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Task {
    Copy,
    /// Copy them if their checksums differ.
    Compare,
}

#[derive(Default)]
pub(super) struct Outcome {
    pub(super) copied: u64,
    pub(super) removed: u64,
}

impl Outcome {
    fn count(&mut self, line: &str) {
        self.copied += u64::from(line.starts_with(">f"));
        self.removed += u64::from(line.starts_with("*deleting"));
    }
}

/// `list` is a file of relative paths, each followed by a zero byte.
pub(super) fn copy(trees: &Trees, list: &Path, task: Task, outcome: &mut Outcome) -> Result<bool, CliError> {
    let choice = if task == Task::Copy { "--ignore-times" } else { "--checksum" };
    let flags = [choice, CHANGES, "--ignore-missing-args", "--from0", "--files-from"].map(OsStr::new);
    run(trees, &[&flags[..], &[list.as_os_str()]].concat(), |line| {
        outcome.count(line);
        Ok(())
    })
}

/// Adds hard links, attributes and removals. After an error in a listing, rsync removes nothing more.
pub(super) fn mirror(
    trees: &Trees,
    mut on_change: impl FnMut(),
    outcome: &mut Outcome,
) -> Result<bool, CliError> {
    run(trees, &["--hard-links", "--delete", CHANGES].map(OsStr::new), |line| {
        outcome.count(line);
        on_change();
        Ok(())
    })
}

pub(super) fn compare(
    trees: &Trees,
    on_difference: impl FnMut(&str) -> Result<(), CliError>,
) -> Result<bool, CliError> {
    let flags = ["--dry-run", "--hard-links", "--delete", "--checksum", "--itemize-changes"];
    run(trees, &flags.map(OsStr::new), on_difference)
}

fn run(
    trees: &Trees,
    flags: &[&OsStr],
    mut on_line: impl FnMut(&str) -> Result<(), CliError>,
) -> Result<bool, CliError> {
    trees.check_mounted()?;
    // rsync ends with this process, even if that is killed.
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "TERM", "--", "rsync", "-aAXS", "--numeric-ids", "--open-noatime"]);
    command.args(flags).arg(trees.source.join("")).arg(trees.target.join(""));
    let failed = |error| CliError::Other(format!("setpriv rsync: {error}"));
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().map_err(failed)?;
    let mut lines = BufReader::new(child.stdout.take().expect("it is a pipe")).split(b'\n');
    let read = lines.try_for_each(|line| on_line(&String::from_utf8_lossy(&line.map_err(failed)?)));
    drop(lines);
    let status = child.wait().map_err(failed)?;
    read?;
    match status.code() {
        Some(0 | EXIT_VANISHED) => Ok(true),
        Some(EXIT_PARTIAL) => Ok(false),
        Some(EXIT_NOT_FOUND) => {
            Err(CliError::Other("rsync: not found; install the package rsync".to_owned()))
        }
        _ => {
            Err(problem(&trees.target, format!("rsync has ended with {status}; repeat the command to go on")))
        }
    }
}
