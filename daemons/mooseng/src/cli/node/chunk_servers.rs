//! What `node drain`, `node maintenance` and `node retire` share: they find chunk servers, and call the leader.

use crate::cli::failure::CliError;
use crate::cli::leader::Leader;
use crate::cli::output::escaped;
use mooseng_core::time::Instant;
use mooseng_net::proto::admin::{HealthRequest, LeaderReport};
use mooseng_net::proto::drain::DrainClient;
use mooseng_net::rpc::{CallError, Code, Status};

/// The numbers of the chunk servers that `node` names.
pub(super) async fn resolve(leader: &mut Leader, node: &str) -> Result<Vec<u64>, CliError> {
    let report = report(leader).await?;
    let is_registered = |number: &u64| report.chunk_servers.iter().any(|chunk| chunk.server == *number);
    if let Some(number) = node.parse().ok().filter(is_registered) {
        return Ok(vec![number]);
    }
    let hosts = super::hosts::list(leader).await?;
    let disks = super::hosts::select(&hosts, node).into_iter().flat_map(|host| &host.disks);
    match disks.map(|disk| disk.server).filter(is_registered).collect::<Vec<_>>() {
        servers if servers.is_empty() => Err(CliError::Other(format!(
            "node: there is no chunk server `{}`; `mooseng status -v` lists them",
            escaped(node)
        ))),
        servers => Ok(servers),
    }
}

pub(in crate::cli) async fn report(leader: &mut Leader) -> Result<LeaderReport, CliError> {
    let not_leader = || Status::not_leader(None).into();
    leader
        .call(async |admin, deadline| {
            admin.health(&HealthRequest {}, deadline).await?.report.ok_or_else(not_leader)
        })
        .await
}

/// Calls the `Drain` service. A refusal explains itself, and is passed on as it is.
pub(super) async fn call<T>(
    leader: &mut Leader,
    call: impl AsyncFn(DrainClient, Instant) -> Result<T, CallError>,
) -> Result<T, CliError> {
    let attempt = leader.call(async |admin, deadline| {
        match call(DrainClient::new(admin.channel().clone()), deadline).await {
            Err(CallError::Status(status)) if matches!(status.code, Code::Invalid | Code::Unimplemented) => {
                Ok(Err(CliError::Other(escaped(&status.message))))
            }
            result => result.map(Ok),
        }
    });
    attempt.await?
}
