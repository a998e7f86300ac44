//! Checks the addresses that servers advertise, and spreads this server's own, with the path of its data.

use super::HostsService;
use crate::{Result, is_wildcard};
use mooseng_core::env::{Address, sleep, timeout};
use mooseng_core::id::{GroupId, ServerId};
use mooseng_core::identity::Principal;
use mooseng_meta_raft::handle::Input;
use mooseng_meta_raft::members::ADDRESS_BYTES_MAX;
use mooseng_meta_state::hosts::HostCommand;
use mooseng_net::proto::chunk::{ChunkClient, ChunkStatusRequest};
use mooseng_net::proto::hosts::{AddressAnnouncement, HostsClient, WallClockRequest};
use mooseng_net::rpc::{Call, Status};
use std::collections::BTreeSet;
use std::time::Duration;

const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(2);
/// Until the replica has started.
const START_PAUSE: Duration = Duration::from_millis(100);
/// Shorter than the time for which a chunk server waits for the leader, so that it learns the reason.
const CONNECT_BACK_TIMEOUT: Duration = Duration::from_millis(400);

/// Sends this server's address to all members, for as long as it runs. The leader alone would not do: the group may
/// need this server to elect one, and a follower that lags behind could not reply to it.
pub(crate) async fn announce(hosts: HostsService, address: Address) {
    let (own, mut is_announced) = (hosts.identity.server, BTreeSet::new());
    loop {
        let mut pause = START_PAUSE;
        for group in hosts.replicas.groups() {
            // A group with an outdated address is not quiescent.
            if is_announced.contains(&group) && hosts.presence.lock().is_quiescent(group) {
                continue;
            }
            let Ok(handle) = hosts.replicas.serving(group) else { continue };
            let Ok(view) = handle.view().await else { continue };
            pause = ANNOUNCE_INTERVAL;
            is_announced.insert(group);
            handle.notify(Input::Announced { server: own, address: address.clone() });
            let path = if group == GroupId::ROOT { hosts.unrecorded_path().await } else { String::new() };
            let announcement =
                AddressAnnouncement { group: group.0, server: own.0, address: address.to_string(), path };
            for (_, member) in view.answer.members.iter().filter(|(_, member)| member.server != own) {
                let client = HostsClient::new(hosts.channels.to_server(&member.address, member.server));
                let _ = client.announce_address(&announcement);
            }
            hosts.record_announced_path(own, announcement.path).await;
        }
        sleep(&hosts.env, pause).await;
    }
}

impl HostsService {
    pub(super) async fn on_announcement(&self, call: &Call, announcement: AddressAnnouncement) {
        let (server, address) = (ServerId(announcement.server), Address::new(announcement.address));
        if call.require(&Principal::meta(server)).is_ok()
            && address.as_str().len() <= ADDRESS_BYTES_MAX
            && let Ok(handle) = self.replicas.serving(GroupId(announcement.group))
            && self.connect_back(server, None, &address).await.is_ok()
        {
            handle.notify(Input::Announced { server, address });
            self.record_announced_path(server, announcement.path).await;
        }
    }

    /// The path of this server's data directory. Empty if the state has it.
    async fn unrecorded_path(&self) -> String {
        let path = &self.config.process.data_path;
        let own = Principal::meta(self.identity.server);
        let is_new = !path.is_empty()
            && self.copy_root().await.is_some_and(|(_, state)| state.hosts.data_path(&own) != path);
        if is_new { path.clone() } else { String::new() }
    }

    /// Only the leader succeeds. The server repeats its announcement until then.
    async fn record_announced_path(&self, server: ServerId, path: String) {
        if !path.is_empty() {
            let _ = timeout(&self.env, CONNECT_BACK_TIMEOUT, self.record_path(Principal::meta(server), path))
                .await;
        }
    }

    pub(crate) async fn record_path(&self, server: Principal, path: String) -> Result<()> {
        Box::pin(self.commit_hosts(HostCommand::SetDataPath { server, path: path.into() })).await.map(drop)
    }

    /// Refuses an address at which this server does not reach that one. A chunk server must answer for its `disk`.
    pub(crate) async fn connect_back(
        &self,
        server: ServerId,
        disk: Option<ServerId>,
        address: &Address,
    ) -> Result<()> {
        let refuse = |why: String| {
            let remedy = "use an address at which the other hosts reach it, and open its port";
            Err(Status::invalid(format!("address: {why}; {remedy}")))
        };
        if is_wildcard(address) {
            return refuse(format!("{address} is a wildcard address"));
        }
        let channel = self.channels.to_server(address, server);
        let deadline = self.now() + CONNECT_BACK_TIMEOUT;
        let reached = match disk {
            Some(disk) => ChunkClient::new(channel)
                .status(&ChunkStatusRequest { server: disk.0 }, deadline)
                .await
                .map(drop),
            None => HostsClient::new(channel).wall_clock(&WallClockRequest {}, deadline).await.map(drop),
        };
        reached.or_else(|error| {
            refuse(format!("the leader cannot connect back to {server} at {address} ({error})"))
        })
    }
}
