//! What `node drain`, `node maintenance` and `node retire` share: they find chunk servers, and call the leader.

use crate::cli::failure::CliError;
use crate::cli::leader::Leader;
use crate::cli::output::escaped;
use crate::machine::RealEnv;
use mooseng_core::time::Instant;
use mooseng_net::proto::admin::{HealthRequest, LeaderReport};
use mooseng_net::proto::drain::DrainClient;
use mooseng_net::rpc::{CallError, Code, Status};

/// The numbers of the chunk servers that `node` names.
pub(super) async fn resolve(leader: &mut Leader, node: &str) -> Result<Vec<u64>, CliError> {
    let report = report(leader).await?;
    match node.parse() {
        Ok(number) if report.chunk_servers.iter().any(|chunk| chunk.server == number) => Ok(vec![number]),
        _ => Err(CliError::Other(format!(
            "node: there is no chunk server `{}`; `mooseng status -v` lists them",
            escaped(node)
        ))),
    }
}

pub(super) async fn report(leader: &mut Leader) -> Result<LeaderReport, CliError> {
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
    call: impl AsyncFn(DrainClient<RealEnv>, Instant) -> Result<T, CallError>,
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
