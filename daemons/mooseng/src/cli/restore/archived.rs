//! `cluster restore --at` and `--latest`: takes the copies of the groups from the archive of a metalogger.

use super::plan;
use crate::cli::actions::flag;
use crate::cli::failure::{CliError, Result};
use crate::cli::output::{escaped, human_duration};
use crate::cli::{archive, backup};
use clap::{Arg, ArgGroup, ArgMatches, Command, value_parser};
use mooseng_core::time::WallTime;
use mooseng_machine::calendar::{parse_utc, utc};
use mooseng_meta_logger::restore::{self, ListedPoint, Restored};
use mooseng_meta_server::Sources;
use std::path::{Path, PathBuf};

const DAY_NANOS: i64 = 86_400 * 1_000_000_000;

pub(super) fn with_options(command: Command) -> Command {
    let generation = Arg::new("generation").long("generation").value_name("NUMBER").requires("archive");
    command
        .arg(Arg::new("at").long("at").value_name("TIME").help(
            "Restore the archive's last point up to this time in UTC, such as 14:05 or 2027-03-01T14:05:30",
        ))
        .arg(flag("latest", "Restore all that the archive has"))
        .group(ArgGroup::new("archive").args(["at", "latest"]))
        .arg(generation.value_parser(value_parser!(u64)).help(
            "Use the archive's history from before a restore; `mooseng backup show` has the numbers",
        ))
        .arg(flag("allow-damage", "Give up the changes after a damaged file of the archive").requires("latest"))
        .mut_arg("file", |file| {
            file.required(true).help(
                "Files of `mooseng backup create` or `mooseng cluster recover --save`; with --at or --latest, the data \
                 directory of a metalogger",
            )
        })
}

/// Adds all that the command line names. Returns the point that `--at` has chosen.
pub(super) fn add_sources(
    sources: &mut Sources,
    matches: &ArgMatches,
    now: WallTime,
) -> Result<Option<ListedPoint>> {
    let paths = Vec::from_iter(matches.get_many::<PathBuf>("file").into_iter().flatten());
    let generation = matches.get_one::<u64>("generation").copied();
    if let Some(text) = matches.get_one::<String>("at") {
        let [directory] = paths[..] else {
            return Err(CliError::Usage("at: takes one archive; name only its directory".into()));
        };
        let listed = choose_point(directory, parse_time(text, now)?, generation)?;
        join(sources, directory, archive::read(directory, async |env| restore::at(env, &listed).await)?)?;
        let age =
            human_duration(u64::try_from(now.0.saturating_sub(listed.point.time.0) / 1_000_000).unwrap_or(0));
        plan::advise(
            &format!("restore point {} of {}, {age} ago", listed.number, utc(listed.point.time)),
            matches,
        )?;
        return Ok(Some(listed));
    }
    let has_archive = paths.iter().any(|path| path.is_dir());
    if has_archive != matches.get_flag("latest") {
        return Err(CliError::Usage(match has_archive {
            true => "file: is a directory; to restore an archive, add --latest or --at TIME".into(),
            false => "latest: needs an archive; name the data directory of a metalogger".into(),
        }));
    }
    for path in paths {
        if !path.is_dir() {
            let (info, states) = backup::read(path)?;
            sources.add(&path.display().to_string(), &info, states)?;
            continue;
        }
        let mut restored = archive::read(path, async |env| restore::latest(env, generation).await)?;
        restored.defects.extend(restored.torn_end.take());
        if let Some(defect) = restored.defects.first().filter(|_| !matches.get_flag("allow-damage")) {
            return Err(CliError::Other(escaped(&format!(
                "{}: {defect}; use another metalogger's archive, restore a point with --at, or pass --allow-damage",
                path.display()
            ))));
        }
        join(sources, path, restored)?;
    }
    Ok(None)
}

fn warn(directory: &Path, defect: &str) {
    mooseng_machine::stderr::log(format_args!("warning: {}: {}", directory.display(), escaped(defect)));
}

fn join(sources: &mut Sources, directory: &Path, mut restored: Restored) -> Result<()> {
    restored.defects.iter().for_each(|defect| warn(directory, defect));
    let name = directory.display().to_string();
    restored.sources.copies.iter_mut().for_each(|copy| copy.source.clone_from(&name));
    Ok(sources.join(&name, restored.sources)?)
}

fn choose_point(directory: &Path, time: WallTime, generation: Option<u64>) -> Result<ListedPoint> {
    let listing = archive::read(directory, restore::list)?;
    listing.defects.iter().for_each(|defect| warn(directory, defect));
    listing.point_at(time, generation).cloned().ok_or_else(|| {
        CliError::Other(format!(
            "at: the archive has no restore point up to {}; see `mooseng backup show {}`",
            utc(time),
            directory.display()
        ))
    })
}

/// A time of day without a date is the last such time up to `now`.
fn parse_time(text: &str, now: WallTime) -> Result<WallTime> {
    let today = utc(now);
    let bare = text.strip_suffix('Z').unwrap_or(text);
    let dated = bare.split_once(['T', ' ']);
    let (date, clock) = dated.unwrap_or((today.split('T').next().unwrap_or_default(), bare));
    let parsed = [":00.000", ".000", ""].iter().find_map(|rest| parse_utc(&format!("{date}T{clock}{rest}Z")));
    let time = parsed.ok_or_else(|| {
        let text = escaped(text);
        CliError::Usage(format!("at: `{text}` is no time; write 14:05 or 2027-03-01T14:05:30, in UTC"))
    })?;
    Ok(if dated.is_none() && time > now { WallTime(time.0 - DAY_NANOS) } else { time })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_of_day_lies_in_the_past() {
        let now = parse_utc("2027-03-01T14:30:00.000Z").unwrap();
        let parsed = |text| parse_time(text, now).ok().map(utc);
        for (text, time) in [
            ("14:05", "2027-03-01T14:05:00.000Z"),
            ("14:30:01", "2027-02-28T14:30:01.000Z"),
            ("2027-03-02 09:00", "2027-03-02T09:00:00.000Z"),
            ("2027-03-01T14:05:09.412Z", "2027-03-01T14:05:09.412Z"),
        ] {
            assert_eq!(parsed(text).unwrap(), time);
        }
        assert!(
            ["", "14", "24:00", "2027-03-01", "14:05+01:00"].into_iter().all(|text| parsed(text).is_none())
        );
    }
}
