//! `mooseng up --regions N`: clusters with a CA each, whose gateways talk through relays in this process.

mod control;
mod joining;
mod relay;

pub(in crate::cli) use control::{ask_wan, find_region};

use super::claim::{self, Port};
use super::formed::{self, failure_at};
use super::supervisor::{ProcessSpec, Supervisor, SupervisorConfig};
use super::{Cluster, NO_MOUNT, check_ports, console};
use crate::cli::failure::{CliError, Result};
use crate::cli::meta::metadata_budget;
use crate::cli::output::announce;
use crate::cli::process::{raise_open_files_limit, run_main, runtime, stop_signal};
use crate::cli::reload::ignore_user_signal;
use crate::settings::{RoleSettings, SettingKey, key};
use control::Wan;
use futures::FutureExt;
use futures::channel::mpsc::unbounded;
use futures::future::{join, pending, select};
use mooseng_core::env::Address;
use mooseng_core::identity::{Principal, Role};
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::pin::pin;

pub(super) const REGIONS: SettingKey = key(
    "regions",
    "NUMBER",
    None,
    "Run 2 to 5 clusters that share volumes; the ports of each are 100 higher",
);
pub(super) const GATEWAY_PORT: SettingKey = key(
    "gateway-port",
    "NUMBER",
    Some("9426"),
    "With --regions, the first of two consecutive ports for gateways",
);

const REGIONS_MAX: u64 = 5;
const GATEWAYS: u64 = 2;
const PORT_STEP: u64 = 100;
/// Holds the number of regions.
const FILE: &str = "regions";

struct Region {
    name: String,
    cluster: Cluster,
    gateways: Vec<Gateway>,
}

struct Gateway {
    principal: Principal,
    address: Address,
}

/// The number of regions that the data directory has, or is to get. `None`: it is a single cluster.
pub(super) fn count(settings: &RoleSettings) -> Result<Option<u64>> {
    let data: PathBuf = settings.get("data")?;
    let recorded = fs::read_to_string(data.join(FILE)).ok().and_then(|text| text.trim().parse::<u64>().ok());
    let Some(count) = settings.find::<u64>(REGIONS.name)?.or(recorded) else { return Ok(None) };
    if !(2..=REGIONS_MAX).contains(&count) {
        return Err(settings.invalid(REGIONS.name, "is not supported", "2 to 5").into());
    }
    if recorded.is_some_and(|recorded| recorded != count) || formed::read(&data)?.is_some() {
        let why = format!("is not what {} was created with", data.display());
        return Err(settings.invalid(REGIONS.name, &why, "another --data, or omit the option").into());
    }
    if settings.text("mount").is_some_and(|point| point != NO_MOUNT) {
        return Err(settings.invalid("mount", "cannot serve several regions", "`none`, or omit it").into());
    }
    Ok(Some(count))
}

pub(super) fn run(settings: &RoleSettings, count: u64) -> Result<()> {
    let data: PathBuf = settings.get("data")?;
    let _lock = claim::lock_directory(&data)?;
    let mut ports = Vec::new();
    let regions = (0..count).map(|index| Region::read(settings, index, &mut ports));
    let mut regions = regions.collect::<Result<Vec<_>, _>>()?;
    fs::write(data.join(FILE), format!("{count}\n")).map_err(failure_at(&data))?;
    for Region { cluster, gateways, .. } in &mut regions {
        cluster.metadata_budget = metadata_budget(settings, count * cluster.voters.len() as u64)?;
        cluster.id = runtime()?.block_on(cluster.format_once())?;
        cluster.warn_omitted();
        cluster.provide_credentials(gateways.iter().map(|gateway| gateway.principal.clone()).collect())?;
    }
    super::beacon::start(&regions[0].cluster.addresses());
    raise_open_files_limit();
    run_main(supervise(&data, &regions))
}

async fn supervise(data: &Path, regions: &[Region]) -> Result<()> {
    let (switch, switches) = unbounded();
    let wan = Wan::new(regions, switch)?;
    let mut specs = Vec::new();
    for region in regions {
        let routes = wan.start_relays(region, regions).await;
        specs.extend(
            region.process_specs(&routes.map_err(|error| CliError::Other(format!("relay: {error}")))?)?,
        );
    }
    let stop = stop_signal()?;
    ignore_user_signal()?;
    announce(format_args!("starting {} regions; data and logs are in {}", regions.len(), data.display()));
    let supervised = pin!(Supervisor::new(specs, SupervisorConfig::default()).run_switched(stop, switches));
    let others = pin!(join(wan.serve(), joining::report(data, regions)).then(|_| pending()));
    let (result, _) = select(supervised, others).await.factor_first();
    result.map_err(CliError::Other)
}

/// Begins the name of each process of a region.
fn process_prefix(region: &str) -> String {
    format!("{region}: ")
}

impl Region {
    /// Adds its ports to those of the earlier regions.
    fn read(common: &RoleSettings, index: u64, ports: &mut Vec<Port>) -> Result<Self> {
        let name = format!("r{}", index + 1);
        let mut settings = common.clone();
        settings.set_from_command_line("data", format!("{}/{name}", common.get::<String>("data")?));
        for key in ["port", "chunk-port", "grpc-port", "http-port", GATEWAY_PORT.name] {
            if let Some(port) = common.find::<u64>(key)? {
                settings.set_from_command_line(key, port.saturating_add(index * PORT_STEP).to_string());
            }
        }
        let first = check_ports(&settings, GATEWAY_PORT.name, settings.get(GATEWAY_PORT.name)?, GATEWAYS)?;
        let mut cluster = Cluster::read(&settings)?;
        if index > 0 && cluster.console.is_some() {
            cluster.console = Some(console::FREE_PORTS.map(str::to_owned).into());
        }
        let voters = cluster.voters.len() as u64;
        ports.extend(Cluster::read_ports(&settings, voters, cluster.chunks.len() as u64)?);
        let mut gateways = Vec::new();
        for number in first..first + GATEWAYS {
            let principal =
                Principal::new(Role::Gateway, &format!("g{}", gateways.len() + 1)).expect("a valid name");
            let port = Port { key: GATEWAY_PORT.name, number, owner: format!("{principal} of {name}") };
            claim::check_free([&port])?;
            ports.push(port);
            gateways.push(Gateway { principal, address: Address::new(format!("127.0.0.1:{number}")) });
        }
        match claim::find_conflict(ports.iter()) {
            Some((key, why)) => Err(common.invalid(key, &why, "port ranges that do not overlap").into()),
            None => Ok(Self { name, cluster, gateways }),
        }
    }

    fn process_specs(&self, routes: &str) -> Result<Vec<ProcessSpec>> {
        let mut specs = self.cluster.process_specs()?;
        let program = specs[0].program.clone();
        for Gateway { principal, address } in &self.gateways {
            let mut arguments = self.cluster.service_arguments("gateway", principal);
            arguments.extend(["--listen", address.as_str(), "--via", routes].map(OsString::from));
            let spec = self.cluster.spec(&program, &format!("gateway-{}", principal.name()), arguments);
            specs.push(ProcessSpec { name: format!("gateway {}", principal.name()), ..spec });
        }
        specs.iter_mut().for_each(|spec| spec.name.insert_str(0, &process_prefix(&self.name)));
        Ok(specs)
    }
}
