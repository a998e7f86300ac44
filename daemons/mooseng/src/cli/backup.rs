//! `mooseng backup`: writes the metadata to a file, describes or verifies such a file, or releases its data.

pub(super) mod held;
mod target;

use super::client::{self, run_client};
use super::failure::{CliError, Result};
use super::output::{count, escaped, human_size, print_json, print_line};
use super::restore::plan::advise;
use super::{archive, master_keys};
use clap::{ArgMatches, Args};
use mooseng_admin::context::Admin;
use mooseng_core::id::ClusterId;
use mooseng_core::time::WallTime;
use mooseng_machine::calendar::utc;
use mooseng_meta_server::backup::{self, BackupError, LeaderClient, file};
use mooseng_meta_state::{CrossCheck, State, check};
use mooseng_net::proto::backup::ImageInfo;
use mooseng_net::rpc::{ChannelConfig, Channels};
use serde::Serialize;

use std::fmt::Display;
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
pub(super) use target::FileTarget;

/// Save the metadata to a file; the cluster keeps the data of its newest backups
#[derive(Args)]
pub(super) struct CreateOptions {
    /// The new backup
    file: PathBuf,
    /// Only save the metadata; the cluster does not keep their data
    #[arg(long)]
    no_hold: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Describe a backup, or list the restore points, backups and gaps of an archive
#[derive(Args)]
pub(super) struct ShowOptions {
    /// A backup, or the data directory of a metalogger
    #[arg(value_name = "FILE|DIRECTORY")]
    path: PathBuf,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Read a backup in full and check its master key, or replay an archive and compare its hashes
#[derive(Args)]
pub(super) struct VerifyOptions {
    /// A backup, or the data directory of a metalogger
    #[arg(value_name = "FILE|DIRECTORY")]
    path: PathBuf,
    /// The master key to check [default: /etc/mooseng/master.key, if it exists]
    #[arg(long, value_name = "FILE")]
    master_key: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn show(matches: &ArgMatches) -> Result<()> {
    let ShowOptions { path, json } = client::parse(matches)?;
    if path.is_dir() {
        archive::list(&path, json)
    } else {
        print_info(&path, "not verified", &read_info(&path)?, json)
    }
}

pub(super) fn verify(matches: &ArgMatches) -> Result<()> {
    let VerifyOptions { path, master_key, json } = client::parse(matches)?;
    if path.is_dir() {
        return archive::verify(&path, json);
    }
    let found = |why: &dyn Display| CliError::Found(about(&path, why).0);
    let (info, states) = file::read(open(&path)?).map_err(|error| found(&error))?;
    check_groups(&info, &states).map_err(|why| {
        found(&format!("intact, but its metadata are inconsistent ({why}); run `mooseng cluster fsck`"))
    })?;
    let outcome = check_master_key(master_key.as_ref(), &states[0])
        .map_err(|error| CliError::Found(error.to_string()))?;
    print_info(&path, outcome, &info, json)?;
    advise("data      not checked; `mooseng backup ls` lists the backups that are still held", matches)
}

pub(super) fn create(matches: &ArgMatches) -> Result<()> {
    let options: CreateOptions = client::parse(matches)?;
    let path = &options.file;
    let (settings, mut target) = (client::read_settings(matches)?, FileTarget::create(path)?);
    run_client(settings, async |admin| {
        let hold = !options.no_hold;
        let mut leader = admin.leader();
        let before = leader.report().await?.held_backups;
        let taken = backup::take(&mut leader_client(&admin), &mut target, hold).await;
        print_info(path, "written", &taken.map_err(|error| name_file(path, error))?, options.json)?;
        // The backup has succeeded, even if the leader is gone now.
        let Ok(after) = leader.report().await else { return Ok(()) };
        before.iter().filter(|old| !after.held_backups.contains(old)).try_for_each(|old| {
            let time = utc(WallTime(old.time));
            advise(
                &format!("released  number {} of {time}; see the setting backups.held", old.index),
                matches,
            )
        })
    })
}

/// The replicas of a server do not show one instant, so they may contradict each other.
fn check_groups(info: &ImageInfo, states: &[State]) -> Result<(), String> {
    states.iter().try_for_each(check)?;
    let defects = if info.survivor == 0 { CrossCheck::of_all(states) } else { Vec::new() };
    defects.into_iter().next().map_or(Ok(()), |defect| Err(defect.text))
}

/// Fails if the key could not restore this state. Returns the outcome of the verification.
fn check_master_key(named: Option<&PathBuf>, state: &State) -> Result<&'static str> {
    if state.hosts.authority().is_none() {
        return Ok("intact");
    }
    let path = named.cloned().unwrap_or_else(master_keys::default_path);
    if named.is_none() && !path.exists() {
        return Ok("intact, but a restore also needs the master key; check that with --master-key FILE");
    }
    master_keys::open_backup(&path, state).map(|_| "intact, and the master key opens it")
}

pub(super) fn leader_client(Admin { env, settings, .. }: &Admin) -> LeaderClient {
    let channels = Channels::new(env.handle(), ChannelConfig::default());
    LeaderClient::new(env, channels, settings.servers.clone(), settings.timeout)
}

/// Reads and verifies a backup file.
pub(super) fn read(path: &Path) -> Result<(ImageInfo, Vec<State>), BackupError> {
    file::read(open(path)?).map_err(|error| about(path, error))
}

pub(super) fn read_info(path: &Path) -> Result<ImageInfo, BackupError> {
    file::read_info(open(path)?).map_err(|error| about(path, error))
}

fn open(path: &Path) -> Result<BufReader<File>, BackupError> {
    File::open(path).map(BufReader::new).map_err(|error| about(path, error))
}

fn about(path: &Path, why: impl Display) -> BackupError {
    BackupError(format!("{}: {why}", path.display()))
}

/// Puts the path into an error of code that knows its target only as `file`.
pub(super) fn name_file(path: &Path, error: BackupError) -> BackupError {
    error.0.strip_prefix("file: ").map(|why| about(path, why)).unwrap_or(error)
}

pub(super) fn print_info(path: &Path, outcome: &str, info: &ImageInfo, as_json: bool) -> Result<()> {
    let (cluster, time) = (ClusterId(info.cluster), utc(WallTime(info.time)));
    if as_json {
        return print_json(&Description {
            cluster: cluster.to_string(),
            time,
            level: info.level,
            number: info.index,
            generation: info.generation,
            inodes: info.inodes,
            bytes: info.bytes,
            members: info.members.clone(),
            held: info.held,
            groups: info.terms.len(),
        });
    }
    // The file cannot tell whether the cluster still holds the data.
    let held = if info.held { "held when the backup was taken" } else { "not held" };
    print_line(escaped(&format!("{}: {outcome}", path.display())))?;
    print_line(format_args!("cluster   {cluster}, format level {}", info.level))?;
    match info.survivor {
        0 => print_line(format_args!("taken     {time}, as number {}", info.index))?,
        server => print_line(format_args!("replicas  of metadata server {server}, last changed {time}"))?,
    }
    let inodes = count(info.inodes, "inode");
    print_line(format_args!("contents  {inodes}; {} of data, {held}", human_size(info.bytes)))
}

#[derive(Serialize)]
struct Description {
    cluster: String,
    time: String,
    level: u32,
    number: u64,
    generation: u64,
    inodes: u64,
    bytes: u64,
    members: Vec<String>,
    held: bool,
    groups: usize,
}
