//! `mooseng volume`: the directory trees that regions share.

pub(super) mod adding;
mod limits;
mod orders;

use super::client::{parse_subcommand, run_client};
use super::failure::CliError;
use super::federation::{Printout, describe, with_json, with_region};
use super::output::{human_duration, human_size, or_dash, table};
use clap::{ArgMatches, Command, Subcommand};
use mooseng_admin::regions::{Regions, Volume, mode_name};

#[derive(Subcommand)]
enum VolumeSubcommand {
    /// List the volumes, with their lag, backlog and conflicts
    Ls,
    /// Create an empty volume, and invite other regions to it
    Create(adding::CreateOptions),
    /// Accept an invitation, and copy the volume to this region
    Join(adding::JoinOptions),
    /// Change the limits of a volume, or invite further regions
    Set(limits::SetOptions),
    #[command(flatten)]
    Order(orders::VolumeOrder),
}

pub(super) fn command() -> Command {
    with_json::<VolumeSubcommand>("volume", "Manage the directory trees that regions share")
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let is_json = matches.get_flag("json");
    let (settings, subcommand) = parse_subcommand(matches)?;
    match subcommand {
        VolumeSubcommand::Ls => {
            run_client(settings, async |env, settings| list(&describe(&env, settings).await?).print(is_json))
        }
        VolumeSubcommand::Create(options) => {
            with_region(settings, async |own| adding::create(own, &options).await?.print(is_json))
        }
        VolumeSubcommand::Join(options) => {
            with_region(settings, async |own| adding::join(own, &options).await?.print(is_json))
        }
        VolumeSubcommand::Set(options) => {
            with_region(settings, async |own| limits::set(own, &options).await?.print(is_json))
        }
        VolumeSubcommand::Order(order) => {
            with_region(settings, async |own| orders::run(own, &order, is_json).await)
        }
    }
}

fn list(regions: &Regions) -> Printout {
    let rows = regions.volumes.iter().map(|volume| {
        let lag = volume.slowest();
        [
            volume.id.get().to_string(),
            volume.name.clone(),
            mode_name(volume.mode).to_owned(),
            volume.state().to_owned(),
            or_dash(volume.home.as_ref()),
            or_dash(lag.map(|lag| {
                format!("{}: {}, {}", lag.region, human_duration(lag.age_ms), human_size(lag.bytes))
            })),
            format!("{} %", volume.backlog_percent()),
            volume.conflicts().to_string(),
            Vec::from_iter(volume.lags.iter().map(|lag| lag.region.as_str())).join(","),
        ]
    });
    let header = ["NUMBER", "VOLUME", "MODE", "STATE", "HOME", "LAG", "BACKLOG", "CONFLICTS", "ALSO IN"];
    Printout { lines: table(header, rows), json: regions.volumes.iter().map(Volume::to_json).collect() }
}
