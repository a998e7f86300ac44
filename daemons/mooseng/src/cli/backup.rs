//! `mooseng backup`: writes the metadata to a file, describes or verifies such a file, or releases its data.

mod held;
mod target;

use super::client::{self, ClientSettings, run_client};
use super::consent::confirm;
use super::failure::CliError;
use super::leader::Leader;
use super::master_keys;
use super::node::report;
use super::output::{count, escaped, human_size, print_line};
use super::restore::plan::advise;
use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command, value_parser};
use mooseng_core::id::ClusterId;
use mooseng_core::time::WallTime;
use mooseng_machine::RealEnv;
use mooseng_machine::calendar::utc;
use mooseng_meta_server::backup::{self, BackupError, LeaderClient, file};
use mooseng_meta_state::{CrossCheck, State, check};
use mooseng_net::proto::backup::ImageInfo;
use mooseng_net::rpc::{ChannelConfig, Channels};
use serde_json::json;
use std::fmt::Display;
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
pub(super) use target::FileTarget;

const RELEASED: &str = "released; a restore may now miss data that files no longer have";
const RELEASE_WARNING: &str = "\
Without a file, this releases ALL backups. The cluster will DELETE the data that
only they hold, so no restore can bring back removed or overwritten files.";

pub(super) fn command() -> Command {
    let flag = |name: &'static str, help| Arg::new(name).long(name).action(ArgAction::SetTrue).help(help);
    let file = Arg::new("file")
        .value_name("FILE")
        .value_parser(value_parser!(PathBuf))
        .help("The backup file, with a `/` or `.` in its path; with --release also its number");
    let command = Command::new("backup")
        .about("Save the metadata to a file; the cluster keeps the data of its newest backups")
        .subcommand(held::command())
        .subcommand_negates_reqs(true)
        .arg(file.required_unless_present("release"))
        .arg(flag("no-hold", "Only save the metadata; the cluster does not keep their data"))
        .arg(flag("info", "Describe an existing backup"))
        .arg(flag("verify", "Read an existing backup in full, and check it and the master key"))
        .arg(
            Arg::new("master-key")
                .long("master-key")
                .value_name("FILE")
                .value_parser(value_parser!(PathBuf))
                .requires("verify")
                .help("The master key to check [default: /etc/mooseng/master.key, if it exists]"),
        )
        .arg(
            flag("release", "Stop keeping the data of this backup, or without FILE of all")
                .conflicts_with("json"),
        )
        .arg(flag("yes", "Do not ask before releasing").requires("release"))
        .arg(flag("json", "Print JSON"))
        .group(ArgGroup::new("action").args(["no-hold", "info", "verify", "release"]));
    client::SECTION.flags(command)
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    if let Some(list) = matches.subcommand_matches("ls") {
        return held::list(list);
    }
    let path = match matches.get_one::<PathBuf>("file") {
        Some(path) if !matches.get_flag("release") => path,
        path => return release(matches, path),
    };
    let print = |outcome, info: &ImageInfo| print_info(path, outcome, info, matches.get_flag("json"));
    if matches.get_flag("info") {
        return print("not verified", &read_info(path)?);
    }
    if matches.get_flag("verify") {
        let (info, states) = read(path)?;
        let inconsistent =
            |why| format!("intact, but its metadata are inconsistent ({why}); run `mooseng fsck`");
        check_groups(&info, &states).map_err(|why| about(path, inconsistent(why)))?;
        print(check_master_key(matches.get_one("master-key"), &states[0])?, &info)?;
        return advise(
            "data      not checked; `mooseng backup ls` lists the backups that are still held",
            matches,
        );
    }
    check_is_file_name(path)?;
    let (settings, mut target) = (ClientSettings::read(matches)?, FileTarget::create(path)?);
    run_client(settings, async |env, settings| {
        let hold = !matches.get_flag("no-hold");
        let mut leader = Leader::new(&env, settings.clone());
        let before = report(&mut leader).await?.held_backups;
        let taken = backup::take(&mut leader_client(&env, settings), &mut target, hold).await;
        print("written", &taken.map_err(|error| name_file(path, error))?)?;
        // The backup has succeeded, even if the leader is gone now.
        let Ok(after) = report(&mut leader).await else { return Ok(()) };
        before.iter().filter(|old| !after.held_backups.contains(old)).try_for_each(|old| {
            let time = utc(WallTime(old.time));
            advise(
                &format!("released  number {} of {time}; see the setting backups.held", old.index),
                matches,
            )
        })
    })
}

/// Refuses a bare word, which may be meant as a subcommand. A backup by mistake would release the oldest one.
fn check_is_file_name(path: &Path) -> Result<(), CliError> {
    let name = escaped(&path.to_string_lossy());
    if name.contains(['/', '.']) {
        return Ok(());
    }
    Err(CliError::Usage(format!(
        "file: `{name}` is no subcommand; see --help, or write ./{name} to take a backup into that file"
    )))
}

fn release(matches: &ArgMatches, path: Option<&PathBuf>) -> Result<(), CliError> {
    if let Some(number) = path.and_then(|path| path.to_str()?.parse().ok()) {
        return held::release(matches, number);
    }
    let info = path.map(|path| read_info(path)).transpose()?;
    let settings = ClientSettings::read(matches)?;
    if path.is_none() && !matches.get_flag("yes") {
        print_line(RELEASE_WARNING)?;
        confirm()?;
    }
    run_client(settings, async |env, settings| {
        leader_client(&env, settings).release(info.as_ref()).await?;
        print_line(RELEASED)
    })
}

/// The replicas of a server do not show one instant, so they may contradict each other.
fn check_groups(info: &ImageInfo, states: &[State]) -> Result<(), String> {
    states.iter().try_for_each(check)?;
    let defects = if info.survivor == 0 { CrossCheck::of_all(states) } else { Vec::new() };
    defects.into_iter().next().map_or(Ok(()), |defect| Err(defect.text))
}

/// Fails if the key could not restore this state. Returns the outcome of the verification.
fn check_master_key(named: Option<&PathBuf>, state: &State) -> Result<&'static str, CliError> {
    if state.hosts.authority().is_none() {
        return Ok("intact");
    }
    let path = named.cloned().unwrap_or_else(master_keys::default_path);
    if named.is_none() && !path.exists() {
        return Ok("intact, but a restore also needs the master key; check that with --master-key FILE");
    }
    master_keys::open_backup(&path, state).map(|_| "intact, and the master key opens it")
}

pub(super) fn leader_client(env: &RealEnv, settings: ClientSettings) -> LeaderClient {
    let channels = Channels::new(env.handle(), ChannelConfig::default());
    LeaderClient::new(env, channels, settings.servers, settings.timeout)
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

pub(super) fn print_info(
    path: &Path,
    outcome: &str,
    info: &ImageInfo,
    as_json: bool,
) -> Result<(), CliError> {
    let (cluster, time) = (ClusterId(info.cluster), utc(WallTime(info.time)));
    if as_json {
        let json = json!({
            "cluster": cluster.to_string(),
            "time": time,
            "level": info.level,
            "index": info.index,
            "generation": info.generation,
            "inodes": info.inodes,
            "bytes": info.bytes,
            "members": info.members,
            "held": info.held,
            "groups": info.terms.len(),
        });
        return print_line(format_args!("{json:#}"));
    }
    // The file cannot tell whether the cluster still holds the data.
    let held = if info.held { "held when the backup was taken" } else { "not held" };
    print_line(escaped(&format!("{}: {outcome}", path.display())))?;
    print_line(format_args!("cluster   {cluster}, format level {}", info.level))?;
    match info.survivor {
        0 => print_line(format_args!("taken     {time}, as number {}", info.index))?,
        server => print_line(format_args!("replicas  of metadata server {server}, last changed {time}"))?,
    }
    print_line(format_args!(
        "contents  {}; {} of data, {held}",
        count(info.inodes, "inode"),
        human_size(info.bytes)
    ))
}
