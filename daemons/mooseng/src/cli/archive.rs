//! Lists or verifies the archive of a metalogger. It needs no cluster.

use super::failure::{CliError, Result, problem};
use super::output::{count, escaped, print_json, print_line, table};
use super::process::run_main;
use mooseng_admin::error::{EXIT_ERROR, EXIT_WARNING};
use mooseng_core::env::Env;
use mooseng_machine::RealEnv;
use mooseng_machine::calendar::utc;
use mooseng_meta_logger::archive::FileKind;
use mooseng_meta_logger::restore::{self, Listing, RestoreError};
use mooseng_meta_logger::verify::{self, Verdict};
use serde::Serialize;
use std::path::Path;

pub(super) fn verify(directory: &Path, is_json: bool) -> Result<()> {
    let Verdict { files, entries, points, gaps, problems, warnings, end } = read(directory, verify::run)?;
    let outcome = match (problems.is_empty(), warnings.is_empty()) {
        (true, true) => Ok(()),
        (true, false) => Err(CliError::Reported { exit_code: EXIT_WARNING }),
        (false, _) => Err(CliError::Reported { exit_code: EXIT_ERROR }),
    };
    if is_json {
        print_json(&Verification { files, entries, points, gaps, end: end.map(utc), problems, warnings })?;
    } else {
        print_line(if problems.is_empty() { "INTACT" } else { "DAMAGED" })?;
        let counts = [(files, "file"), (entries, "change"), (points, "restore point"), (gaps, "gap")];
        let [files, changes, points, gaps] = counts.map(|(number, noun)| count(number, noun));
        print_line(format_args!("{files}, {changes} replayed, {points} verified, {gaps}"))?;
        if let Some(end) = end {
            print_line(format_args!("the last change of group 1 is from {}", utc(end)))?;
        }
        warnings.iter().try_for_each(|warning| print_line(format_args!("warning: {warning}")))?;
        problems.iter().try_for_each(|problem| print_line(escaped(problem)))?;
    }
    outcome
}

pub(super) fn list(directory: &Path, is_json: bool) -> Result<()> {
    let listing = read(directory, restore::list)?;
    match is_json {
        true => print_json(&Contents::of(&listing)),
        false => lines(&listing).iter().try_for_each(print_line),
    }
}

/// Runs a job on an archive, which its metalogger may be writing.
pub(super) fn read<T>(directory: &Path, job: impl AsyncFnOnce(&Env) -> Result<T, RestoreError>) -> Result<T> {
    let result = run_main(async { Ok(job(&RealEnv::for_reading(directory)?.handle()).await) })?;
    result.map_err(|error| problem(directory, error))
}

fn lines(listing: &Listing) -> Vec<String> {
    let points = listing.points.iter().map(|listed| {
        (listed.point.time, "point", listed.generation.to_string(), format!("number {}", listed.number))
    });
    let backups = listing.backups.iter().map(|backup| {
        (backup.time(), "backup", backup.info.generation.to_string(), FileKind::Backup.path(backup.number))
    });
    let gaps = listing.gaps.iter().map(|gap| (gap.time, "gap", String::new(), gap.reason.clone()));
    let end = listing.end.map(|time| (time, "end", String::new(), "the last change of group 1".to_owned()));
    let mut rows = Vec::from_iter(points.chain(backups).chain(gaps));
    rows.sort();
    rows.extend(end);
    let rows =
        rows.into_iter().map(|(time, kind, generation, detail)| [utc(time), kind.into(), generation, detail]);
    let mut lines = table(["TIME", "KIND", "GENERATION", "DETAIL"], rows);
    lines.extend(listing.defects.iter().map(|defect| format!("warning: {}", escaped(defect))));
    lines
}

#[derive(Serialize)]
struct Contents {
    points: Vec<Point>,
    backups: Vec<Backup>,
    gaps: Vec<Gap>,
    end: Option<String>,
    defects: Vec<String>,
}

impl Contents {
    fn of(listing: &Listing) -> Self {
        let points = listing.points.iter().map(|listed| Point {
            time: utc(listed.point.time),
            generation: listed.generation,
            number: listed.number,
        });
        let backups = listing.backups.iter().map(|backup| Backup {
            time: utc(backup.time()),
            generation: backup.info.generation,
            file: FileKind::Backup.path(backup.number),
        });
        let gaps = listing.gaps.iter().map(|gap| Gap { time: utc(gap.time), reason: gap.reason.clone() });
        let end = listing.end.map(utc);
        let defects = listing.defects.clone();
        Self { points: points.collect(), backups: backups.collect(), gaps: gaps.collect(), end, defects }
    }
}

#[derive(Serialize)]
struct Point {
    time: String,
    generation: u64,
    number: u64,
}

#[derive(Serialize)]
struct Backup {
    time: String,
    generation: u64,
    file: String,
}

#[derive(Serialize)]
struct Gap {
    time: String,
    reason: String,
}

#[derive(Serialize)]
struct Verification {
    files: u64,
    entries: u64,
    points: u64,
    gaps: u64,
    end: Option<String>,
    problems: Vec<String>,
    warnings: Vec<String>,
}
