//! `mooseng cache`: walks a tree in a mount, and asks the mount to warm, count or drop each file in its disk cache.

use super::failure::CliError;
use super::output::{count, escaped, human_size, print_line};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use mooseng_client::disk_cache::DiskCacheStats;
use mooseng_client::file::CacheAction;
use mooseng_fuse::{cache_stats, cache_step};
use mooseng_machine::stderr;
use rustix::io::Errno;
use serde_json::json;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const ACTIONS: [(&str, CacheAction, &str); 3] = [
    ("warm", CacheAction::Warm, "Fetch files into the disk cache"),
    ("status", CacheAction::Status, "Show how much of the files is cached"),
    ("drop", CacheAction::Drop, "Remove files from the disk cache"),
];

pub(super) fn command() -> Command {
    let path = Arg::new("path").value_name("PATH").required(true).value_parser(value_parser!(PathBuf));
    let path = path.help("A file or a directory tree in a mount with --cache-dir");
    let json = Arg::new("json").long("json").action(ArgAction::SetTrue).help("Print JSON");
    Command::new("cache")
        .about("Fill, inspect or empty the disk cache of a mount")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands(
            ACTIONS
                .map(|(name, _, about)| Command::new(name).about(about).args([path.clone(), json.clone()])),
        )
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let (name, matches) = matches.subcommand().expect("clap requires a subcommand");
    let (_, action, _) = ACTIONS.into_iter().find(|known| known.0 == name).expect("a known subcommand");
    let path: &PathBuf = matches.get_one("path").expect("clap requires a path");
    let failed = |error: io::Error| CliError::Other(describe(path, &error));
    let root = path.canonicalize().map_err(failed)?;
    cache_stats(&root).map_err(failed)?;
    let device = root.metadata().map_err(failed)?.dev();
    let mut totals = walk(&root, device, action);
    if action == CacheAction::Warm && totals.failures == 0 {
        // Later files may have evicted earlier ones.
        totals = walk(&root, device, CacheAction::Status);
    }
    print(&totals, cache_stats(&root).map_err(failed)?, matches.get_flag("json"))?;
    let line = match action {
        _ if totals.failures > 0 => return Err(CliError::Reported { exit_code: 1 }),
        CacheAction::Warm if totals.cached_bytes < totals.bytes => {
            "some data are not cached; raise the mount's --cache-size, or check its disk"
        }
        CacheAction::Drop if totals.cached_bytes > 0 => {
            "some data are still cached; stop their readers, or check the cache's disk"
        }
        _ => return Ok(()),
    };
    Err(CliError::Other(line.to_owned()))
}

#[derive(Default)]
struct TreeTotals {
    files: u64,
    bytes: u64,
    cached_bytes: u64,
    failures: u64,
}

/// Follows no symbolic link, and stays on `device`. Reports each failure, and goes on.
fn walk(root: &Path, device: u64, action: CacheAction) -> TreeTotals {
    let mut totals = TreeTotals::default();
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        match visit(&path, device, action, &mut totals) {
            Ok(children) => pending.extend(children),
            // It was removed meanwhile.
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::StaleNetworkFileHandle) => {
            }
            Err(error) => {
                stderr::log(describe(&path, &error));
                totals.failures += 1;
            }
        }
    }
    totals
}

/// Acts on a file, or returns the entries of a directory.
fn visit(path: &Path, device: u64, action: CacheAction, totals: &mut TreeTotals) -> io::Result<Vec<PathBuf>> {
    let found = path.symlink_metadata()?;
    if found.dev() == device && found.is_dir() {
        return path.read_dir()?.map(|entry| entry.map(|entry| entry.path())).collect();
    }
    if found.dev() == device && found.is_file() {
        let mut next = Some(0);
        while let Some(offset) = next {
            let step = cache_step(path, action, offset)?;
            totals.bytes = totals.bytes.saturating_add(step.bytes);
            totals.cached_bytes = totals.cached_bytes.saturating_add(step.cached_bytes);
            next = step.next;
        }
        totals.files += 1;
    }
    Ok(Vec::new())
}

fn describe(path: &Path, error: &io::Error) -> String {
    let path = escaped(&path.to_string_lossy());
    match Errno::from_io_error(error) {
        Some(Errno::OPNOTSUPP | Errno::NODATA) => {
            format!("{path}: has no disk cache; mount with --cache-dir, or see the mount's log")
        }
        _ => format!("{path}: {error}"),
    }
}

fn print(totals: &TreeTotals, stats: DiskCacheStats, as_json: bool) -> Result<(), CliError> {
    if as_json {
        return print_line(json!({
            "files": totals.files,
            "bytes": totals.bytes,
            "cached_bytes": totals.cached_bytes,
            "cache": {
                "bytes": stats.bytes,
                "bytes_max": stats.bytes_max,
                "hit_bytes": stats.hit_bytes,
                "miss_bytes": stats.miss_bytes,
                "errors": stats.errors,
            },
        }));
    }
    let [cached, all] = [totals.cached_bytes, totals.bytes].map(human_size);
    print_line(format_args!("{cached} of {all} cached, in {}", count(totals.files, "file")))?;
    let [used, limit, hits, misses] =
        [stats.bytes, stats.bytes_max, stats.hit_bytes, stats.miss_bytes].map(human_size);
    let errors = count(stats.errors, "error");
    print_line(format_args!("whole cache: {used} of {limit} used, {hits} served, {misses} fetched, {errors}"))
}
