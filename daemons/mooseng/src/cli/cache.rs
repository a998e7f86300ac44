//! `mooseng file cache`: walks a tree in a mount, and asks the mount to warm, count or drop each file in its disk cache.

use super::actions::json_flag;
use super::failure::{CliError, Result};
use super::output::{count, escaped, human_size, print_json, print_line};
use clap::{Arg, ArgMatches, Command, value_parser};

use mooseng_client::disk_cache::DiskCacheStats;
use mooseng_client::file::CacheAction;
use mooseng_fuse::{cache_stats, cache_step};
use mooseng_machine::stderr;
use rustix::io::Errno;
use serde::Serialize;

use mooseng_core::sync::Mutex;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Max files in progress. A small one waits for two round trips.
const THREADS: usize = 8;

const ACTIONS: [(&str, CacheAction, &str); 3] = [
    ("warm", CacheAction::Warm, "Fetch files into the disk cache"),
    ("show", CacheAction::Status, "Show how much of the files is cached"),
    ("drop", CacheAction::Drop, "Remove files from the disk cache"),
];

pub(super) fn command() -> Command {
    let path = Arg::new("path").value_name("PATH").required(true).value_parser(value_parser!(PathBuf));
    let path = path.help("A file or a directory tree in a mount with --cache-dir");
    Command::new("cache")
        .about("Fill, inspect or empty the disk cache of a mount")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands(
            ACTIONS.map(|(name, _, about)| Command::new(name).about(about).args([path.clone(), json_flag()])),
        )
}

pub(super) fn run(matches: &ArgMatches) -> Result<()> {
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
            "some data are not cached; raise the mount's --cache-size, or see its log"
        }
        CacheAction::Drop if totals.cached_bytes > 0 => {
            "some data are still cached; stop their readers, or check the cache's disk"
        }
        _ => return Ok(()),
    };
    Err(CliError::Other(line.to_owned()))
}

#[derive(Default, Serialize)]
struct TreeTotals {
    files: u64,
    bytes: u64,
    cached_bytes: u64,
    #[serde(skip)]
    failures: u64,
}

/// A walk that several threads share.
struct TreeWalk {
    device: u64,
    action: CacheAction,
    pending: Mutex<Vec<PathBuf>>,
    totals: Mutex<TreeTotals>,
}

/// Follows no symbolic link, and stays on `device`. Reports each failure, and goes on.
fn walk(root: &Path, device: u64, action: CacheAction) -> TreeTotals {
    let walk =
        TreeWalk { device, action, pending: Mutex::new(vec![root.to_owned()]), totals: Mutex::default() };
    std::thread::scope(|scope| {
        for _ in 1..THREADS {
            // Fewer threads do the same work.
            let _ = std::thread::Builder::new().spawn_scoped(scope, || walk.work());
        }
        walk.work();
    });
    walk.totals.into_inner()
}

impl TreeWalk {
    fn work(&self) {
        while let Some(path) = self.next_file() {
            if let Err(error) = self.act_on(&path) {
                self.report(&path, &error);
            }
        }
    }

    fn next_file(&self) -> Option<PathBuf> {
        let mut pending = self.pending.lock();
        loop {
            let path = pending.pop()?;
            match self.visit(&path, &mut pending) {
                Ok(true) => return Some(path),
                Ok(false) => {}
                Err(error) => self.report(&path, &error),
            }
        }
    }

    /// Adds the entries of a directory to `pending`. Returns true for a file.
    fn visit(&self, path: &Path, pending: &mut Vec<PathBuf>) -> io::Result<bool> {
        let found = path.symlink_metadata()?;
        if found.dev() == self.device && found.is_dir() {
            for entry in path.read_dir()? {
                pending.push(entry?.path());
            }
        }
        Ok(found.dev() == self.device && found.is_file())
    }

    fn act_on(&self, path: &Path) -> io::Result<()> {
        let mut next = Some(0);
        while let Some(offset) = next {
            let step = cache_step(path, self.action, offset)?;
            if self.action == CacheAction::Warm && step.cached_bytes < step.bytes {
                // The cache takes no data, so the rest would be fetched in vain.
                self.pending.lock().clear();
                break;
            }
            let mut totals = self.totals.lock();
            totals.bytes = totals.bytes.saturating_add(step.bytes);
            totals.cached_bytes = totals.cached_bytes.saturating_add(step.cached_bytes);
            next = step.next;
        }
        self.totals.lock().files += 1;
        Ok(())
    }

    fn report(&self, path: &Path, error: &io::Error) {
        let is_removed = matches!(error.kind(), ErrorKind::NotFound | ErrorKind::StaleNetworkFileHandle);
        if !is_removed {
            stderr::log(describe(path, error));
            self.totals.lock().failures += 1;
        }
    }
}

fn describe(path: &Path, error: &io::Error) -> String {
    let path = escaped(&path.to_string_lossy());
    match Errno::from_io_error(error) {
        Some(Errno::OPNOTSUPP | Errno::NODATA) => {
            format!("{path}: has no disk cache; mount with --cache-dir")
        }
        _ => format!("{path}: {error}"),
    }
}

fn print(totals: &TreeTotals, stats: DiskCacheStats, as_json: bool) -> Result<()> {
    if as_json {
        let cache = WholeCache {
            bytes: stats.bytes,
            bytes_max: stats.bytes_max,
            hit_bytes: stats.hit_bytes,
            miss_bytes: stats.miss_bytes,
            errors: stats.errors,
        };
        return print_json(&Cached { totals, cache });
    }
    let [cached, all] = [totals.cached_bytes, totals.bytes].map(human_size);
    print_line(format_args!("{cached} of {all} cached, in {}", count(totals.files, "file")))?;
    let [used, limit, hits, misses] =
        [stats.bytes, stats.bytes_max, stats.hit_bytes, stats.miss_bytes].map(human_size);
    let errors = count(stats.errors, "error");
    print_line(format_args!("whole cache: {used} of {limit} used, {hits} served, {misses} fetched, {errors}"))
}

#[derive(Serialize)]
struct Cached<'a> {
    #[serde(flatten)]
    totals: &'a TreeTotals,
    cache: WholeCache,
}

#[derive(Serialize)]
struct WholeCache {
    bytes: u64,
    bytes_max: u64,
    hit_bytes: u64,
    miss_bytes: u64,
    errors: u64,
}
