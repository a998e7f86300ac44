//! `mooseng node add-disk`: gives this host another chunk server, or one of its servers an empty store.

use super::hosts::leader_health;
use crate::cli::client::run_without_credential;
use crate::cli::failure::CliError;
use crate::cli::host::{
    self, DiskPlan, HostConfig, HostFiles, check_empty, check_port, check_usable, stores,
};
use crate::cli::output::print_line;
use clap::{Args, ValueHint, value_parser};
use mooseng_core::env::Address;
use mooseng_net::hosts::{LeaderError, LeaderRoute, add_disk};
use mooseng_net::rpc::ChannelConfig;
use mooseng_storage::Role;
use std::path::{Path, PathBuf};
use std::time::Duration;

const PORT_FIRST: u16 = 9431;

#[derive(Args)]
pub(super) struct AddDiskOptions {
    /// An empty directory on the disk. The default name is its last component
    #[arg(value_name = "[NAME=]DIRECTORY", value_hint = ValueHint::DirPath)]
    disk: String,
    /// Port of its chunk server [default: the next one]
    #[arg(long, value_name = "NUMBER", value_parser = value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// As for `node join`
    #[arg(long, value_name = "DIRECTORY", value_hint = ValueHint::DirPath)]
    root: Option<PathBuf>,
    /// Without systemd, wait until the server has been started and serves
    #[arg(long)]
    wait: bool,
    /// Do not ask before using the root file system or a new directory, or before replacing a lost store
    #[arg(long)]
    yes: bool,
}

pub(super) fn run(options: &AddDiskOptions, timeout: Duration) -> Result<(), CliError> {
    let files = HostFiles::new(options.root.as_deref())?;
    if !files.is_member() {
        return Err(CliError::Other(
            "this computer is no host of a cluster; run `mooseng node join` first".to_owned(),
        ));
    }
    let (_lock, mut config) = (files.lock()?, files.load()?);
    let next = config.disks.iter().map(|(disk, _)| disk.port.saturating_add(1)).max().unwrap_or(PORT_FIRST);
    let mut disk = DiskPlan::parse(&options.disk, options.port.unwrap_or(next))?;
    check_usable(&files, &disk.data)?;
    if files.meta_data().as_ref() == Some(&disk.data) {
        return add_metadata_disk(&files, config, &disk.data, options);
    }
    if !options.disk.contains('=')
        && let Some((known, _)) = config.disks.iter().find(|(other, _)| other.data == disk.data)
    {
        disk.name.clone_from(&known.name);
    }
    let same = config.disks.iter().find(|(other, _)| other.name == disk.name || other.data == disk.data);
    if let Some((other, _)) = same.filter(|(other, _)| (&other.name, &other.data) != (&disk.name, &disk.data))
    {
        let (name, data) = (&other.name, other.data.display());
        return Err(CliError::Other(format!(
            "disk: {name} exists, at {data}; choose another name and directory. If it is retired, {}",
            replacement_steps(&files, name)
        )));
    }
    let existing = same.map(|(_, server)| *server);
    run_without_credential(async |env| {
        if existing.is_none() {
            check_empty(&disk.data)?;
            stores::check_outside_stores(&disk.data)?;
            check_port(&config.address, disk.port)?;
            if !options.yes {
                stores::confirm_place(&disk.data)?;
            }
        }
        let health = leader_health(&mut host::leader(&env, &files, &config)?).await?;
        let members = health.members.iter().map(|member| Address::new(member.address.as_str())).collect();
        let mut leader = LeaderRoute::new(&env, members, ChannelConfig::default(), timeout);
        // For a known name, the leader repeats the number, or refuses it if the disk is retired.
        let server = match (add_disk(&mut leader, &disk.name).await, existing) {
            (Err(LeaderError::Refused(status)), Some(_)) if status.message.contains("retired") => {
                let steps = replacement_steps(&files, &disk.name);
                return Err(CliError::Other(format!("disk: {} is retired; {steps}", disk.name)));
            }
            (result, Some(server)) => result.map(|_| server)?,
            (result, None) => {
                let chunk = result?;
                files.install_disk(&config, &disk, &chunk)?;
                chunk.0
            }
        };
        let asks = existing.is_some() && !options.yes;
        stores::create_if_missing(&disk.data, config.identity(server), Role::Chunks, asks).await?;
        print_line(format_args!("disk {} of {} is chunk server {}", disk.name, config.name, server.0))?;
        config.disks = vec![(disk, server)];
        host::start_servers(&env, &files, &config, &[], options.wait).await.map(drop)
    })
}

/// The server joins as a new replica, so it forgets no vote.
fn add_metadata_disk(
    files: &HostFiles,
    mut config: HostConfig,
    data: &Path,
    options: &AddDiskOptions,
) -> Result<(), CliError> {
    config.disks.clear();
    run_without_credential(async |env| {
        stores::create_if_missing(data, config.identity(config.number), Role::Metadata, !options.yes).await?;
        print_line(format_args!("{} is the store of metadata server {}", data.display(), config.number.0))?;
        host::start_servers(&env, files, &config, &["meta"], options.wait).await.map(drop)
    })
}

/// How to use the directory of a retired disk again.
fn replacement_steps(files: &HostFiles, name: &str) -> String {
    format!(
        "run `systemctl disable --now mooseng-chunk@{name}`, delete {}, and add the empty directory as \
         NEW_NAME=DIRECTORY",
        files.disk_settings(name).display()
    )
}
