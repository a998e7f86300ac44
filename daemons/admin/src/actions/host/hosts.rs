//! What the actions for hosts share: they list hosts, and find one by name.

use crate::error::{AdminError, Result};
use crate::leader::Leader;
use crate::words::escaped;
use mooseng_core::time::Instant;
use mooseng_net::proto::admin::{HealthReply, HealthRequest};
use mooseng_net::proto::hosts::{HostStage, HostStatus, HostsClient, ListHostsRequest};
use mooseng_net::rpc::{CallError, Code, Status};

/// Calls the `Hosts` service. A refusal explains itself, and is passed on as it is.
pub async fn call_hosts<T>(
    leader: &mut Leader,
    call: impl AsyncFn(HostsClient, Instant) -> Result<T, CallError>,
) -> Result<T> {
    let attempt = leader.call(async |admin, deadline| {
        match call(HostsClient::new(admin.channel().clone()), deadline).await {
            Err(CallError::Status(status))
                if matches!(status.code, Code::Invalid | Code::Unimplemented | Code::Denied) =>
            {
                Ok(Err(AdminError::Other(escaped(&status.message))))
            }
            result => result.map(Ok),
        }
    });
    attempt.await?
}

/// The health as a confirmed leader reports it.
pub async fn leader_health(leader: &mut Leader) -> Result<HealthReply> {
    let attempt = leader.call(async |admin, deadline| {
        let health = admin.health(&HealthRequest::default(), deadline).await?;
        if health.report.is_some() { Ok(health) } else { Err(Status::not_leader(None).into()) }
    });
    attempt.await
}

/// All hosts, including removed ones.
pub async fn list_hosts(leader: &mut Leader) -> Result<Vec<HostStatus>> {
    let mut hosts = Vec::<HostStatus>::new();
    loop {
        let request = ListHostsRequest { after: hosts.last().map_or(0, |last| last.number) };
        let page =
            call_hosts(leader, async |client, deadline| client.list_hosts(&request, deadline).await).await?;
        if page.hosts.is_empty() {
            return Ok(hosts);
        }
        hosts.extend(page.hosts);
    }
}

/// Finds a host by its name or number. Of several with one name, the newest member counts.
pub fn select<'a>(hosts: &'a [HostStatus], node: &str) -> Option<&'a HostStatus> {
    let named = hosts.iter().filter(|host| host.name == node || node.parse() == Ok(host.number));
    named.max_by_key(|host| (host.stage() == HostStage::Member, host.number))
}

pub async fn find_host(leader: &mut Leader, node: &str) -> Result<HostStatus> {
    let unknown = || {
        AdminError::NotFound(format!(
            "host: there is no host `{}`; `mooseng host ls` lists them",
            escaped(node)
        ))
    };
    select(&list_hosts(leader).await?, node).cloned().ok_or_else(unknown)
}
