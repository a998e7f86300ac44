//! `mooseng trash restore`: copies removed files back.

use super::path::LocalPath;
use super::{below, failed, problem, run_copier};
use crate::cli::failure::Result;
use crate::cli::output::{count, escaped, print_line};
use crate::settings::FromText;
use clap::{ArgMatches, Args};
use mooseng_client::copier::Files;
use mooseng_core::history::{VIEWS_NAME, View, name_stem, older_name};
use mooseng_core::time::WallTime;
use mooseng_fuse::SystemFiles;
use mooseng_machine::stderr;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

/// Bring back a removed file or tree, or all that a directory has lost
///
/// This copies the newest removed file of each name, and replaces no name. It needs a mount, but no credential.
#[derive(Args)]
pub(in crate::cli) struct RestoreOptions {
    /// Where the file or directory was, or a directory that has lost files; below a mount point
    path: PathBuf,
    /// Only what was removed within this time, like 10m or 2h
    #[arg(long, value_name = "TIME", value_parser = time_ago)]
    since: Option<WallTime>,
    /// Restore to this path instead
    #[arg(long, value_name = "PATH")]
    to: Option<PathBuf>,
}

fn time_ago(text: &str) -> Result<WallTime, String> {
    let ago = Duration::from_text(text).map_err(|why| format!("it {why}; write {}", Duration::FORM))?;
    Ok(WallTime(UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(ago).as_nanos() as i64))
}

pub(in crate::cli) fn run(matches: &ArgMatches) -> Result<()> {
    let options: RestoreOptions = crate::cli::client::parse(matches)?;
    let path = former_path(LocalPath::new(&options.path)?);
    let (mut base, names) = path.in_mount()?;
    let top = base.open()?;
    // Without views, each directory would give a line.
    if SystemFiles::at(&base.0.join(VIEWS_NAME)).is_err() {
        SystemFiles::run(SystemFiles::default().trash(&top)).map_err(|error| failed(&base.0, &error))?;
    }
    let mut to = None;
    if let Some(target) = &options.to {
        let (parent, name) = LocalPath::new(target)?.split()?;
        to = Some((parent.open()?, name));
        base = parent;
    }
    let report =
        run_copier(&base.0, |copier| SystemFiles::run(copier.restore(top, &names, options.since, to)))?;
    let target = options.to.as_ref().unwrap_or(&path.0);
    if let Some(older) = older_directory(&path, options.since) {
        stderr::log(problem(&older, "is an older directory of this name; restore that path with --to"));
    }
    if report.copied > 0 {
        let names = count(report.copied, "name");
        return print_line(escaped(&format!("restored {names} to {}", target.display())));
    }
    let is_file = |above: &&Path| SystemFiles::at(above).is_ok_and(|found| !found.status.is_directory());
    if options.to.is_none()
        && let Some(file) = path.0.ancestors().skip(1).find(is_file)
    {
        return Err(problem(file, "is no directory now; move it away, or restore with --to"));
    }
    match LocalPath::new(target)?.open() {
        Ok(found) if found.status.is_directory() => {
            print_line(escaped(&format!("the trash has nothing that {} lacks", target.display())))
        }
        Ok(_) if options.to.is_none() => {
            Err(problem(target, "exists; restore an earlier file of this name with --to"))
        }
        _ => {
            let within = if options.since.is_some() { " from that time" } else { "" };
            Err(problem(
                &path.0,
                format!("your trash has nothing of it{within}; list .mooseng/trash in its directory"),
            ))
        }
    }
}

/// The newest directory that the trash shows as `NAME@TIME`. A restore of `NAME` leaves it out.
fn older_directory(path: &LocalPath, since: Option<WallTime>) -> Option<PathBuf> {
    let files = SystemFiles::default();
    let (parent, name) = path.split().ok()?;
    let trash = SystemFiles::run(files.trash(&parent.open().ok()?)).ok()?;
    SystemFiles::run(files.find(&trash, &name)).ok().filter(|newest| newest.status.is_directory())?;
    let is_meant =
        |(stem, time): (&[u8], WallTime)| stem == &*name_stem(name.as_bytes()) && Some(time) >= since;
    let mut entries = SystemFiles::run(files.list(&trash.node)).ok()?.into_iter();
    let older = entries
        .find(|entry| entry.is_directory && older_name(entry.name.as_bytes()).is_some_and(is_meant))?;
    Some(below(&parent.0.join(".mooseng/trash"), &[older.name]))
}

/// Takes `DIRECTORY/.mooseng/trash/NAME` for `DIRECTORY/NAME`.
fn former_path(path: LocalPath) -> LocalPath {
    let trash = path.0.ancestors().find(|above| {
        above.ends_with(".mooseng/trash")
            && SystemFiles::at(above).is_ok_and(|found| found.status.view == View::Trash)
    });
    let former =
        trash.and_then(|trash| Some(trash.parent()?.parent()?.join(path.0.strip_prefix(trash).ok()?)));
    former.map_or(path, LocalPath)
}
