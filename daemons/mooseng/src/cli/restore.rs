//! `mooseng cluster restore`: starts new metadata groups from a backup or an archive, in an empty data directory.

mod archived;
mod credentials;
mod node;
pub(super) mod old_cluster;
pub(super) mod plan;

use super::actions::flag;
use super::data_directory::has_store;
use super::failure::{CliError, Result};
use super::process::{create_data_dir, run_main};
use super::{credential, meta, new_store, settings};
use clap::{ArgMatches, Command};
use mooseng_core::env::Clock;
use mooseng_machine::{BootClock, RealEnv};
use mooseng_meta_server::{self as server, FirstVoter, Sources, is_wildcard};
use mooseng_storage::Identity;
use node::NodeSettings;
use old_cluster::OldCluster;
use std::path::PathBuf;

const ADMIT_AGAIN: &str = "\
if the CA was rotated after the backup, admit every host again once this server runs, also this
one for its chunk servers: `mooseng token create host --for HOST`, and there the printed command with `--keep-data`";

pub(super) fn command() -> Command {
    let command = Command::new("restore")
        .about(
            "Create a cluster's first metadata server from a backup or an archive, after all others are lost",
        )
        .after_help("All later changes are lost, and all mounts must be mounted again.")
        .arg(flag("force", "Restore even if a program listens at the address of an old metadata server"));
    meta::SECTION.flags(archived::with_options(plan::with_options(command)))
}

pub(super) fn run(matches: &ArgMatches) -> Result<()> {
    let settings = settings(&meta::SECTION, matches)?;
    let data: PathBuf = settings.get("data")?;
    let config = meta::server_config(&settings)?;
    let address = config.advertise.unwrap_or(config.address);
    if is_wildcard(&address) {
        let remedy = "an address of this computer, or set advertise";
        return Err(settings.invalid("listen", "is a wildcard address", remedy).into());
    }
    let mut sources = Sources { cluster: config.cluster, ..Sources::default() };
    let point = archived::add_sources(&mut sources, matches, BootClock.wall())?;
    let cluster = sources.cluster.expect("clap requires a file");
    let voter = FirstVoter { identity: Identity { cluster, server: config.server }, address };
    let members = std::mem::take(&mut sources.members);
    let mut new = plan::build(sources, matches, BootClock.wall())?;
    if let Some(point) = point {
        point.access.revoke_again(&mut new.states[0], config.server, BootClock.wall());
    }
    let root = &new.states[0];
    let missing = credentials::find_missing(root, config.server, credential::configured(&settings)?)?;
    let has_authority = missing.is_some();
    let node = NodeSettings::plan(root, &voter, &settings, &data)?;
    if matches.get_flag("dry-run") {
        return plan::describe(&new, matches);
    }
    run_main(async {
        // A restore discards all later changes, so it must not happen by mistake beside a working cluster.
        if !matches.get_flag("force")
            && let Some(address) = plan::find_listener(&members).await
        {
            return Err(CliError::Other(format!(
                "{address}: an old metadata server may still run; prefer `mooseng cluster recover` on it, or stop \
                 it, or pass --force"
            )));
        }
        create_data_dir(&data)?;
        let env = RealEnv::start(&data)?;
        plan::check_space(&env, &data, &new, &config.journal).await?;
        if has_store(&data)? {
            let why = "has metadata already; move them away, or use another host";
            return Err(CliError::Other(format!("data: {} {why}", data.display())));
        }
        new_store::begin(&data)?;
        if node.as_ref().is_some_and(NodeSettings::uses_systemd) {
            super::host::wait_for_mount("mooseng-meta", &data)?;
        }
        // A restore cannot be repeated, so it follows the steps that may fail.
        missing.map(|missing| missing.issue(&env)).transpose()?;
        OldCluster::new(cluster, root.backups.generation(), members).save(&data)?;
        let restored = server::restore(&env, &voter, new.states.clone()).await;
        restored.map_err(|error| CliError::Other(format!("{}: {error}", data.display())))?;
        new_store::finish(&data)
    })?;
    // Earlier, a refused restore would leave its settings for the next attempt.
    let start = node.map(NodeSettings::write).transpose()?;
    plan::describe(&new, matches)?;
    start.iter().try_for_each(|line| plan::advise(line, matches))?;
    if has_authority {
        plan::advise(ADMIT_AGAIN, matches)?;
    }
    plan::advise(plan::NEXT_STEPS, matches)
}
