//! Lists or verifies the archive of a metalogger. It needs no cluster.

use super::failure::{CliError, EXIT_ERROR, EXIT_WARNING};
use super::output::{count, escaped, print_line, table};
use super::process::run_main;

use mooseng_core::env::Env;
use mooseng_machine::RealEnv;
use mooseng_machine::calendar::utc;
use mooseng_meta_logger::archive::FileKind;
use mooseng_meta_logger::restore::{self, Listing, RestoreError};
use mooseng_meta_logger::verify::{self, Verdict};
use serde_json::{Value, json};
use std::path::Path;

pub(super) fn verify(directory: &Path, is_json: bool) -> Result<(), CliError> {
    print_verdict(&read(directory, verify::run)?, is_json)
}

pub(super) fn list(directory: &Path, is_json: bool) -> Result<(), CliError> {
    let listing = read(directory, restore::list)?;
    match is_json {
        true => print_line(format_args!("{:#}", to_json(&listing))),
        false => lines(&listing).iter().try_for_each(print_line),
    }
}

/// Runs a job on an archive, which its metalogger may be writing.
pub(super) fn read<T>(
    directory: &Path,
    job: impl AsyncFnOnce(&Env) -> Result<T, RestoreError>,
) -> Result<T, CliError> {
    let mut result = None;
    run_main(async {
        result = Some(job(&RealEnv::for_reading(directory)?.handle()).await);
        Ok(())
    })?;
    let result = result.expect("the job has run");
    result.map_err(|error| CliError::Other(escaped(&format!("{}: {error}", directory.display()))))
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

fn to_json(listing: &Listing) -> Value {
    let points = listing.points.iter().map(|listed| {
        json!({ "time": utc(listed.point.time), "generation": listed.generation, "number": listed.number })
    });
    let backups = listing.backups.iter().map(|backup| {
        let file = FileKind::Backup.path(backup.number);
        json!({ "time": utc(backup.time()), "generation": backup.info.generation, "file": file })
    });
    let gaps = listing.gaps.iter().map(|gap| json!({ "time": utc(gap.time), "reason": gap.reason }));
    json!({
        "points": points.collect::<Value>(),
        "backups": backups.collect::<Value>(),
        "gaps": gaps.collect::<Value>(),
        "end": listing.end.map(utc),
        "defects": listing.defects,
    })
}

fn print_verdict(verdict: &Verdict, is_json: bool) -> Result<(), CliError> {
    let Verdict { files, entries, points, gaps, problems, warnings, end } = verdict;
    if is_json {
        let value = json!({
            "files": files,
            "entries": entries,
            "points": points,
            "gaps": gaps,
            "end": end.map(utc),
            "problems": problems,
            "warnings": warnings,
        });
        print_line(format_args!("{value:#}"))?;
    } else {
        print_line(if problems.is_empty() { "INTACT" } else { "DAMAGED" })?;
        print_line(format_args!(
            "{}, {} replayed, {} verified, {}",
            count(*files, "file"),
            count(*entries, "change"),
            count(*points, "restore point"),
            count(*gaps, "gap")
        ))?;
        if let Some(end) = end {
            print_line(format_args!("the last change of group 1 is from {}", utc(*end)))?;
        }
        warnings.iter().try_for_each(|warning| print_line(format_args!("warning: {warning}")))?;
        problems.iter().try_for_each(|problem| print_line(escaped(problem)))?;
    }
    match (problems.is_empty(), warnings.is_empty()) {
        (true, true) => Ok(()),
        (true, false) => Err(CliError::Reported { exit_code: EXIT_WARNING }),
        (false, _) => Err(CliError::Reported { exit_code: EXIT_ERROR }),
    }
}
