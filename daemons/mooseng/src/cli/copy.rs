//! The commands that run the copier through a mount: `clone`, `trash restore` and `snapshot rollback`.

pub(super) mod clone;
mod path;
pub(super) mod restore;
pub(super) mod rollback;

use super::failure::{CliError, Result, problem};
use super::output::{count, escaped, long_duration};
use super::process::{raise_open_files_limit, runtime, stop_signal};
use mooseng_client::copier::{Copier, Failure, Report};
use mooseng_client::mount::FsError;
use mooseng_core::history::VIEWS_NAME;
use mooseng_core::namespace::{Name, Refusal};
use mooseng_fuse::SystemFiles;
use mooseng_machine::stderr;
use rustix::fs::Mode;
use rustix::rand::{GetRandomFlags, getrandom};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

const INTERRUPTED: &str = "interrupted; repeat the command to finish";

/// Fails unless the copy is complete. `base` is the directory that the copier gets as its target.
///
/// After the first stop signal, the copier removes what is unfinished. After a second, a repeat does.
fn run_copier(base: &Path, work: impl FnOnce(Copier<'_, SystemFiles>) -> Report) -> Result<Report> {
    raise_open_files_limit();
    // The copier names each mode.
    rustix::process::umask(Mode::empty());
    let mut run = [0_u8; 8];
    getrandom(&mut run, GetRandomFlags::empty())
        .map_err(|error| CliError::Other(format!("getrandom: {error}")))?;
    let files = Arc::new(SystemFiles::default());
    let runtime = runtime()?;
    let first = runtime.block_on(async { stop_signal() })?;
    let signalled = files.clone();
    runtime.spawn(async move {
        first.await;
        signalled.interrupt();
        if let Ok(second) = stop_signal() {
            second.await;
            stderr::log_error(INTERRUPTED);
            mooseng_machine::flush_log();
            std::process::exit(1);
        }
    });
    judge(base, work(Copier::new(&files, u64::from_le_bytes(run))))
}

fn judge(base: &Path, report: Report) -> Result<Report> {
    let line = |failure: &Failure| failed(&below(base, &failure.path), &failure.error);
    if report.fatal.is_none()
        && let Some(paths) = first_of(base, &report.replaced)
    {
        stderr::log(format_args!(
            "warning: {paths}: was gone, and is now a copy; if it or a directory in it had a quota, retention, schedule or export, set that again"
        ));
    }
    if let Some(paths) = first_of(base, &report.kept) {
        stderr::log(format_args!(
            "warning: {paths}: may have the last copies of files, because the cluster has purged trash meanwhile"
        ));
    }
    for failure in &report.failures {
        stderr::log_error(line(failure));
    }
    if let Some(failure) = &report.fatal {
        let remedy = match failure.error {
            FsError::Refused(Refusal::QuotaExceeded | Refusal::OwnerQuotaExceeded) => {
                "raise the quota or remove files, and repeat the command"
            }
            FsError::Refused(Refusal::NoSpace) => "free some, and repeat the command",
            FsError::NoSpace { .. } => "free some, or restore to another file system with --to",
            FsError::Refused(Refusal::Exists | Refusal::ReadOnly) => "choose another target",
            _ => "repeat the command to finish",
        };
        let closed =
            if report.has_closed { "; until then, other users cannot enter some directories" } else { "" };
        return Err(CliError::Other(format!("{}; {remedy}{closed}", line(failure))));
    }
    if let Some(paths) = first_of(base, &report.partly_hidden) {
        stderr::log(format_args!(
            "warning: {paths}: may lack removed files of other users; root can restore those"
        ));
    }
    if report.is_purge_unknown {
        stderr::log("warning: a group does not say whether it has purged trash early; see `mooseng status`");
    }
    if let Some(time) = report.early_purge {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let ago = long_duration(now.saturating_sub(time.0.unsigned_abs() / 1_000_000));
        stderr::log(format_args!(
            "warning: the cluster purged trash early {ago} ago, for lack of space; files removed before then may be missing"
        ));
    }
    if report.other_owners > 0 {
        let files = count(report.other_owners, "file");
        stderr::log(format_args!("this user may not set the former owner or group of {files}"));
    }
    if report.other_classes > 0 {
        let names = count(report.other_classes, "name");
        stderr::log(format_args!(
            "warning: kept today's class for {names}, because it has a key, or this user may not choose it; `mooseng class set` changes it"
        ));
    }
    if report.failures.is_empty() {
        return Ok(report);
    }
    if report.copied > 0 {
        stderr::log(format_args!("copied {}, without the above", count(report.copied, "name")));
    }
    Err(CliError::Reported { exit_code: 1 })
}

fn below(base: &Path, names: &[Name]) -> PathBuf {
    let mut path = base.to_owned();
    path.extend(names.iter().map(|name| OsStr::from_bytes(name.as_bytes())));
    path
}

/// Names the first path, and counts the others.
fn first_of(base: &Path, paths: &[Vec<Name>]) -> Option<String> {
    let (first, others) = paths.split_first()?;
    let first = escaped(&below(base, first).display().to_string());
    Some(if others.is_empty() { first } else { format!("{first} (and {} more)", others.len()) })
}

fn failed(path: &Path, error: &FsError) -> CliError {
    match error {
        FsError::Unsupported => problem(
            path,
            "shows no trash and no snapshots; it needs a mount whose export has `history`, and no real entry `.mooseng` (rename that)",
        ),
        FsError::Refused(Refusal::Exists) if path.ends_with(VIEWS_NAME) => {
            problem(path, "this mount reserves the name; copy that entry to another name by hand")
        }
        FsError::Refused(Refusal::CrossesVolumes) => problem(path, "another file system is mounted here"),
        FsError::Refused(Refusal::ReadOnly) => problem(path, "is read-only"),
        FsError::Refused(Refusal::Stale) => {
            problem(path, "it or its source was removed or changed during the copy")
        }
        error => problem(path, error),
    }
}
