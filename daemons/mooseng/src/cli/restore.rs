//! `mooseng restore`: starts a new metadata group from a backup, in an empty data directory.

mod credentials;
mod node;

use super::failure::CliError;
use super::output::{count, print_line};
use super::process::{create_data_dir, runtime};
use super::{backup, credential, meta, settings};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use futures::future::join_all;
use mooseng_core::id::ClusterId;
use mooseng_core::time::WallTime;
use mooseng_machine::RealEnv;
use mooseng_machine::calendar::utc;
use mooseng_meta_server::{self as server, NewGroupConfig, is_wildcard};
use mooseng_meta_state::check;
use node::NodeSettings;
use std::path::PathBuf;
use std::time::Duration;
use tokio::net::TcpStream;

/// How long an old metadata server has to accept a connection.
const CONNECT_MAX: Duration = Duration::from_secs(2);

pub(super) fn command() -> Command {
    let file = Arg::new("file").value_name("FILE").required(true).value_parser(value_parser!(PathBuf));
    let force = Arg::new("force").long("force").action(ArgAction::SetTrue);
    let command = Command::new("restore")
        .about("Create a cluster's first metadata server from a backup, after all others are lost")
        .after_help("All changes since the backup are lost, and all mounts must be mounted again.")
        .arg(file.help("A file that `mooseng backup` wrote"))
        .arg(force.help("Restore even if a program listens at the address of an old metadata server"));
    meta::SECTION.flags(command)
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let settings = settings(&meta::SECTION, matches)?;
    let (data, config): (PathBuf, _) = (settings.get("data")?, meta::server_config(&settings)?);
    let address = config.advertise.unwrap_or(config.address);
    if is_wildcard(&address) {
        let remedy = "an address of this computer, or set advertise";
        return Err(settings.invalid("listen", "is a wildcard address", remedy).into());
    }
    let (info, state) = backup::read(matches.get_one::<PathBuf>("file").expect("clap requires it"))?;
    let (cluster, time, server) = (ClusterId(info.cluster), WallTime(info.time), config.server);
    if config.cluster.is_some_and(|expected| expected != cluster) {
        return Err(CliError::Other(format!(
            "cluster: the backup is of {cluster}; use a backup of this cluster"
        )));
    }
    if let Err(why) = check(&state) {
        mooseng_machine::stderr::log(format_args!(
            "warning: inconsistent metadata ({why}); run `mooseng fsck` afterwards"
        ));
    }
    let missing = credentials::find_missing(&state, server, credential::configured(&settings)?)?;
    let group =
        NewGroupConfig { cluster, server, group: meta::FIRST_GROUP, address, journal: config.journal };
    let node = NodeSettings::plan(&state, &group, &settings, &data)?;
    runtime()?.block_on(async {
        if !matches.get_flag("force") {
            refuse_if_running(&info.members).await?;
        }
        create_data_dir(&data)?;
        let env = RealEnv::start(&data)?;
        // A restore cannot be repeated, so it follows the steps that may fail.
        missing.map(|missing| missing.issue(&env)).transpose()?;
        let restored = server::restore(&env, group, state, time).await;
        restored.map_err(|error| CliError::Other(format!("{}: {error}", data.display())))
    })?;
    print_line(format_args!("restored {} of {cluster} as of {}", count(info.inodes, "inode"), utc(time)))?;
    if info.groups > 1 {
        print_line(format_args!(
            "its {} groups are now one; `mooseng group split` divides it again",
            info.groups
        ))?;
    }
    // Earlier, a refused restore would leave its settings for the next attempt.
    node.map(|node| print_line(node.write()?)).transpose()?;
    print_line("next: start this server, point the chunk servers at it, mount again, and run `mooseng fsck`")
}

/// A restore discards all later changes, so it must not happen by mistake beside a working group.
async fn refuse_if_running(members: &[String]) -> Result<(), CliError> {
    let listens = async |address: &String| {
        matches!(tokio::time::timeout(CONNECT_MAX, TcpStream::connect(address.as_str())).await, Ok(Ok(_)))
    };
    match members.iter().zip(join_all(members.iter().map(listens)).await).find(|(_, listens)| *listens) {
        None => Ok(()),
        Some((address, _)) => Err(CliError::Other(format!(
            "{address}: an old metadata server may still run; prefer `mooseng cluster recover` on it, or stop it, \
             or pass --force"
        ))),
    }
}
