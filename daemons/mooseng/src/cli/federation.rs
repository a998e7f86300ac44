//! What the commands `region`, `volume`, `conflict` and `wan` share.

use super::client::{ClientSettings, with_subcommands};
use super::failure::CliError;
use super::leader::Leader;
use super::ns::path::PathOr;
use super::ns::{Namespace, with_namespace};
use super::output::{escaped, print_line};
use crate::settings::{ByteSize, FromText};
use clap::{Arg, ArgAction, Command, Subcommand};
use mooseng_admin::conflicts::ConflictError;
use mooseng_admin::regions::Regions;
use mooseng_core::id::{RegionId, VolumeId};
use mooseng_gateway::operator::Operator;
use mooseng_machine::RealEnv;
use mooseng_volume::{
    FederationCommand, FederationReply, FederationRequest, FederationTable, Order, VolumeEntry,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

const NOT_FEDERATED: &str =
    "this cluster is in no federation; run `mooseng region init` or `mooseng region join`";
/// A slower link could not carry a block of data before its deadline.
const RATE_MIN: u64 = 64 << 10;

/// Builds a client command whose subcommands all take `--json`.
pub(super) fn with_json<V: Subcommand>(name: &'static str, about: &'static str) -> Command {
    let json = Arg::new("json").long("json").action(ArgAction::SetTrue).global(true).help("Print JSON");
    with_subcommands::<V>(name, about).arg(json)
}

/// The line may quote another region.
pub(super) fn failed(line: String) -> CliError {
    CliError::Other(escaped(&line))
}

impl From<ConflictError> for CliError {
    fn from(error: ConflictError) -> Self {
        failed(error.to_string())
    }
}

pub(super) fn parse_size(text: &str) -> Result<u64, String> {
    match ByteSize::from_text(text) {
        Ok(ByteSize(0)) => Err("is zero; use a positive size".to_owned()),
        Ok(ByteSize(bytes)) => Ok(bytes),
        Err(why) => Err(format!("{why}; use {}", ByteSize::FORM)),
    }
}

/// Bytes per second, if there is a limit.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Rate {
    pub(super) bytes: Option<u64>,
}

pub(super) fn parse_rate(text: &str) -> Result<Rate, String> {
    if text == "none" {
        return Ok(Rate { bytes: None });
    }
    let bytes = parse_size(text.trim_end_matches("/s"))?;
    if bytes < RATE_MIN {
        Err("is too small; use 64KiB or more, or `none`".to_owned())
    } else {
        Ok(Rate { bytes: Some(bytes) })
    }
}

/// The result of a command, in both forms.
pub(super) struct Printout {
    pub(super) lines: Vec<String>,
    pub(super) json: Value,
}

impl Printout {
    pub(super) fn new(line: String, json: Value) -> Self {
        Self { lines: vec![escaped(&line)], json }
    }

    pub(super) fn print(&self, is_json: bool) -> Result<(), CliError> {
        if is_json { print_line(&self.json) } else { self.lines.iter().try_for_each(print_line) }
    }
}

/// Needs no session, so readers may call it.
pub(super) async fn describe(env: &RealEnv, settings: ClientSettings) -> Result<Regions, CliError> {
    let mut leader = Leader::new(env, settings);
    let reply = leader
        .call(async |admin, end| Regions::fetch(admin.channel().clone(), env.clock().wall(), end).await);
    let regions = reply.await?.ok_or(ConflictError::Unexpected)?;
    if regions.is_federated() { Ok(regions) } else { Err(failed(NOT_FEDERATED.to_owned())) }
}

/// An operator's session in one region.
pub(super) struct RegionSession<'a> {
    pub(super) namespace: &'a Namespace,
    pub(super) operator: Operator,
}

pub(super) fn with_region(
    settings: ClientSettings,
    subcommand: impl AsyncFnOnce(&RegionSession<'_>) -> Result<(), CliError>,
) -> Result<(), CliError> {
    with_namespace(settings, async |namespace| subcommand(&RegionSession::new(namespace)).await)
}

impl<'a> RegionSession<'a> {
    pub(super) fn new(namespace: &'a Namespace) -> Self {
        Self { namespace, operator: Operator::new(&namespace.env, namespace.session.clone()) }
    }

    pub(super) async fn table(&self) -> Result<FederationTable, CliError> {
        self.operator
            .federation()
            .await
            .map_err(failed)?
            .table
            .ok_or_else(|| failed(NOT_FEDERATED.to_owned()))
    }

    /// A removed region counts only while no other has its name.
    pub(super) async fn find_region(&self, name: &str) -> Result<RegionId, CliError> {
        let named = self.table().await?.regions.into_iter().filter(|(_, entry)| entry.name == name);
        let found = named.min_by_key(|(_, entry)| entry.is_removed).map(|(region, _)| region);
        found.ok_or_else(|| failed(format!("there is no region {name}; see `mooseng region ls`")))
    }

    /// Finds a volume by its path or its number.
    pub(super) async fn find_volume(
        &self,
        wanted: &PathOr<u16>,
    ) -> Result<(VolumeId, VolumeEntry), CliError> {
        let name = match wanted {
            PathOr::Path(path) => path.to_string(),
            PathOr::Number(number) => number.to_string(),
        };
        let mut volumes = self.table().await?.volumes.into_iter();
        let found = volumes.find(|(id, entry)| entry.path == name || id.get().to_string() == name);
        found.ok_or_else(|| failed(format!("there is no volume {name}; see `mooseng volume ls`")))
    }

    /// For an order that needs only a few round trips.
    pub(super) async fn order(&self, order: Order) -> Result<(), CliError> {
        self.operator.order(&order, self.namespace.settings.timeout).await.map(drop).map_err(failed)
    }

    pub(super) async fn command(&self, command: FederationCommand) -> Result<(), CliError> {
        match self.namespace.session.federate(&FederationRequest::Command(command)).await? {
            FederationReply::Failed(error) => Err(failed(error.to_string())),
            _ => Ok(()),
        }
    }
}
