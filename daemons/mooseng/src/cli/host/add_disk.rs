//! `mooseng disk add`: gives this host's chunk server more disks, or replaces a lost store. Nothing restarts.

use crate::cli::client::{parse_subcommand, run_without_credential};
use crate::cli::failure::{CliError, Result};
use crate::cli::host::{
    self, CHUNK_PORT, DiskFile, DiskPlan, HostConfig, HostFiles, check_empty, check_port, check_usable,
    stores,
};
use crate::cli::output::print_line;
use clap::{ArgMatches, Args, ValueHint, value_parser};
use mooseng_admin::value::parse_value;
use mooseng_core::env::Address;
use mooseng_core::id::ServerId;
use mooseng_net::hosts::{LeaderError, LeaderRoute, add_disk};
use mooseng_net::rpc::ChannelConfig;
use mooseng_storage::Role;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Give this host more disks, or replace a lost one; no server restarts
#[derive(Args)]
pub(in crate::cli) struct AddDiskOptions {
    /// An empty directory on each disk. The default name is its last component
    #[arg(required = true, value_name = "[NAME=]DIRECTORY", value_hint = ValueHint::DirPath)]
    disks: Vec<String>,
    /// Kind of these disks [default: what the kernel reports]
    #[arg(long, value_name = "KIND", value_parser = ["ssd", "hdd"])]
    kind: Option<String>,
    /// Port of the chunk server, if this host has none yet [default: 9431]
    #[arg(long, value_name = "NUMBER", value_parser = value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// As for `host join`
    #[arg(long, value_name = "DIRECTORY", value_hint = ValueHint::DirPath)]
    root: Option<PathBuf>,
    /// Without systemd, wait until the server has been started and serves, by default for 2m
    #[arg(long, value_name = "TIME", require_equals = true, value_parser = parse_value::<Duration>)]
    wait: Option<Option<Duration>>,
    /// Do not ask before using the root file system or a new directory, or before replacing a lost store
    #[arg(long)]
    yes: bool,
}

pub(in crate::cli) fn run(matches: &ArgMatches) -> Result<()> {
    let (settings, options) = &parse_subcommand::<AddDiskOptions>(matches)?;
    let timeout = settings.timeout;
    let files = HostFiles::new(options.root.as_deref())?;
    if !files.is_member() {
        return Err(CliError::Other(
            "this computer is no host of a cluster; run `mooseng host join` first".to_owned(),
        ));
    }
    let (_lock, mut config) = (files.lock()?, files.load()?);
    let disks = options.disks.iter().map(|text| parse(&config, text)).collect::<Result<Vec<_>, _>>()?;
    disks.iter().try_for_each(|disk| check_usable(&files, &disk.data))?;
    if let [disk] = &disks[..]
        && files.meta_data().as_ref() == Some(&disk.data)
    {
        return add_metadata_disk(&files, config, &disk.data, options);
    }
    DiskPlan::check_apart(&disks, files.meta_data().as_ref())?;
    let (port, is_running) = chunk_port(&files, &config, options.port)?;
    let numbers =
        disks.iter().map(|disk| check(&files, &config, disk, options)).collect::<Result<Vec<_>, _>>()?;
    config.disks.clear();
    run_without_credential(async |env| {
        let health = host::leader(&env, &files, &config)?.health().await?;
        let members = health.members.iter().map(|member| Address::new(member.address.as_str())).collect();
        let mut leader = LeaderRoute::new(&env, members, ChannelConfig::default(), timeout);
        for (disk, existing) in disks.into_iter().zip(numbers) {
            // For a known name, the leader repeats the number, or refuses it if the disk is retired.
            let (number, credential) = match add_disk(&mut leader, &disk.name).await {
                Err(LeaderError::Refused(status))
                    if existing.is_some() && status.message.contains("retired") =>
                {
                    let steps = replacement_steps(&files, &disk.name);
                    return Err(CliError::Other(format!("disk: {} is retired; {steps}", disk.name)));
                }
                result => result?,
            };
            if !is_running {
                files.install_chunk_server(&config, port, &credential)?;
            }
            let server = existing.unwrap_or(number);
            let kind = options.kind.as_deref().or_else(|| saved_kind(&files, &disk));
            if existing.is_none() {
                files.install_disk(&disk, server, kind)?;
            }
            let asks = existing.is_some() && !options.yes;
            stores::create_if_missing(&disk.data, config.identity(server), Role::Chunks, asks).await?;
            host::give_to_chunk_server(&files, &disk.data)?;
            // A new file makes the server open a failed disk at once.
            files.install_disk(&disk, server, kind)?;
            print_line(format_args!("disk {} of {} has number {}", disk.name, config.name, server.0))?;
            config.disks.push((disk, server));
        }
        let roles: &[&str] = if is_running { &[] } else { &["chunk"] };
        host::start_servers(&env, &files, &config, roles, options.wait).await.map(drop)
    })
}

/// A known directory keeps its name.
fn parse(config: &HostConfig, text: &str) -> Result<DiskPlan> {
    let mut disk = DiskPlan::parse(text)?;
    if !text.contains('=')
        && let Some((known, _)) = config.disks.iter().find(|(other, _)| other.data == disk.data)
    {
        disk.name.clone_from(&known.name);
    }
    Ok(disk)
}

/// The port of the host's chunk server, and whether that runs.
fn chunk_port(files: &HostFiles, config: &HostConfig, flag: Option<u16>) -> Result<(u16, bool)> {
    let Some((address, port)) = files.chunk_address() else {
        let port = flag.unwrap_or(CHUNK_PORT);
        return check_port(&config.address, port).map(|()| (port, false));
    };
    if flag.is_some_and(|flag| flag != port) {
        return Err(CliError::Usage(format!("port: all disks of this host use port {port}; omit the flag")));
    }
    Ok((port, check_port(&address, port).is_err()))
}

/// Returns the number of a known disk. Checks the directory of a new one.
fn check(
    files: &HostFiles,
    config: &HostConfig,
    disk: &DiskPlan,
    options: &AddDiskOptions,
) -> Result<Option<ServerId>> {
    match config.disks.iter().find(|(other, _)| other.name == disk.name || other.data == disk.data) {
        Some((other, server)) if other.name == disk.name && other.data == disk.data => {
            stores::check_owner(&disk.data, config.identity(*server)).map(|()| Some(*server))
        }
        Some((DiskPlan { name, data }, _)) => Err(CliError::Other(format!(
            "disk: {name} exists, at {}; choose another name and directory. If it is retired, {}",
            data.display(),
            replacement_steps(files, name)
        ))),
        None => {
            check_empty(&disk.data)?;
            stores::check_outside_stores(&disk.data)?;
            if !options.yes {
                stores::confirm_place(&disk.data)?;
            }
            Ok(None)
        }
    }
}

fn saved_kind(files: &HostFiles, disk: &DiskPlan) -> Option<&'static str> {
    let is_spinning = DiskFile::read(&files.disk_settings(&disk.name)).ok()?.is_spinning?;
    Some(if is_spinning { "hdd" } else { "ssd" })
}

/// The server joins as a new replica, so it forgets no vote.
fn add_metadata_disk(
    files: &HostFiles,
    mut config: HostConfig,
    data: &Path,
    options: &AddDiskOptions,
) -> Result<()> {
    config.disks.clear();
    run_without_credential(async |env| {
        stores::create_if_missing(data, config.identity(config.number), Role::Metadata, !options.yes).await?;
        print_line(format_args!("{} is the store of metadata server {}", data.display(), config.number.0))?;
        host::start_servers(&env, files, &config, &["meta"], options.wait).await.map(drop)
    })
}

/// How to use the directory of a retired disk again.
fn replacement_steps(files: &HostFiles, name: &str) -> String {
    let file = files.disk_settings(name);
    format!("delete {}, and add the empty directory as NEW_NAME=DIRECTORY", file.display())
}
