//! What the actions for regions, volumes and conflicts share.

use crate::conflicts::ConflictError;
use crate::context::Admin;
use crate::error::{AdminError, Result, failed};
use crate::namespace::Namespace;
use crate::path::PathOr;
use crate::regions::Regions;
use crate::value::{ByteSize, FromText};
use crate::words::escaped;
use mooseng_core::id::{RegionId, VolumeId};
use mooseng_gateway::operator::Operator;
use mooseng_volume::{
    FederationCommand, FederationReply, FederationRequest, FederationTable, Order, VolumeEntry,
};
use serde::{Deserialize, Serialize};

const NOT_FEDERATED: &str =
    "this cluster is in no federation; run `mooseng region init` or `mooseng region join`";
/// A slower link could not carry a block of data before its deadline.
const RATE_MIN: u64 = 64 << 10;

pub fn parse_size(text: &str) -> Result<u64, String> {
    match ByteSize::from_text(text) {
        Ok(ByteSize(0)) => Err("is zero; use a positive size".to_owned()),
        Ok(ByteSize(bytes)) => Ok(bytes),
        Err(why) => Err(format!("{why}; use {}", ByteSize::FORM)),
    }
}

/// Bytes per second, if there is a limit.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Rate {
    pub bytes: Option<u64>,
}

pub fn parse_rate(text: &str) -> Result<Rate, String> {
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

/// Needs no session, so readers may call it.
pub async fn describe_regions(admin: &Admin) -> Result<Regions> {
    let fetch = async |channel, end| Regions::fetch(channel, admin.env.clock().wall(), end).await;
    let regions = admin.leader().call(fetch).await?.ok_or(ConflictError::Unexpected)?;
    if regions.is_federated() { Ok(regions) } else { Err(failed(NOT_FEDERATED.to_owned())) }
}

/// An operator's session in one region.
pub struct RegionSession {
    pub namespace: Namespace,
    pub operator: Operator,
}

impl Admin {
    pub(crate) async fn region(&self) -> Result<RegionSession> {
        Ok(RegionSession::new(self.namespace().await?))
    }
}

impl RegionSession {
    pub fn new(namespace: Namespace) -> Self {
        Self { operator: Operator::new(&namespace.admin.env, namespace.session.clone()), namespace }
    }

    pub async fn table(&self) -> Result<FederationTable> {
        let table = self.operator.federation().await.map_err(failed)?.table;
        table.ok_or_else(|| failed(NOT_FEDERATED.to_owned()))
    }

    /// A removed region counts only while no other has its name.
    pub async fn find_region(&self, name: &str) -> Result<RegionId> {
        let named = self.table().await?.regions.into_iter().filter(|(_, entry)| entry.name == name);
        let found = named.min_by_key(|(_, entry)| entry.is_removed).map(|(region, _)| region);
        found.ok_or_else(|| {
            AdminError::NotFound(escaped(&format!("there is no region {name}; see `mooseng region ls`")))
        })
    }

    /// Finds a volume by its path or its number.
    pub async fn find_volume(&self, wanted: &PathOr<u16>) -> Result<(VolumeId, VolumeEntry)> {
        let name = match wanted {
            PathOr::Path(path) => path.to_string(),
            PathOr::Number(number) => number.to_string(),
        };
        let mut volumes = self.table().await?.volumes.into_iter();
        let found = volumes.find(|(id, entry)| entry.path == name || id.get().to_string() == name);
        found.ok_or_else(|| {
            AdminError::NotFound(escaped(&format!("there is no volume {name}; see `mooseng volume ls`")))
        })
    }

    /// For an order that needs only a few round trips.
    pub async fn order(&self, order: Order) -> Result<()> {
        self.operator.order(&order, self.namespace.admin.settings.timeout).await.map(drop).map_err(failed)
    }

    pub async fn command(&self, command: FederationCommand) -> Result<()> {
        match self.namespace.session.federate(&FederationRequest::Command(command)).await? {
            FederationReply::Failed(error) => Err(failed(error.to_string())),
            _ => Ok(()),
        }
    }
}
