//! What `host drain`, `host maintenance` and `disk rm` share: they find chunk servers, and call the leader.

use crate::error::{AdminError, Result};
use crate::leader::Leader;
use crate::stop::{Stop, numbered};
use crate::words::{escaped, human_size};
use mooseng_core::time::Instant;
use mooseng_net::proto::admin::{ChunkServerHealth, HealthRequest, LeaderReport};
use mooseng_net::proto::drain::DrainClient;
use mooseng_net::proto::hosts::HostStatus;
use mooseng_net::rpc::{CallError, Code, Status};
use std::fmt::{self, Display};

/// A host with its registered chunk servers, or one chunk server.
pub struct Node {
    pub host: Option<HostStatus>,
    pub chunks: Vec<ChunkServerHealth>,
}

impl Node {
    pub fn of_host(host: &HostStatus, report: LeaderReport) -> Self {
        let mut chunks = report.chunk_servers;
        chunks.retain(|chunk| host.disks.iter().any(|disk| disk.server == chunk.server));
        Self { host: Some(host.clone()), chunks }
    }

    pub async fn find(leader: &mut Leader, name: &str) -> Result<Option<Self>> {
        let report = report(leader).await?;
        if let Some(chunk) = report.chunk_servers.iter().find(|chunk| name.parse() == Ok(chunk.server)) {
            return Ok(Some(Self { host: None, chunks: vec![chunk.clone()] }));
        }
        let hosts = super::hosts::list_hosts(leader).await?;
        Ok(super::hosts::select(&hosts, name).map(|host| Self::of_host(host, report)))
    }

    pub fn chunk_servers(&self) -> Vec<u64> {
        self.chunks.iter().map(|chunk| chunk.server).collect()
    }

    pub fn add_to(&self, stop: &mut Stop) {
        stop.chunk_servers.extend(self.chunk_servers());
        stop.metadata_servers.extend(self.host.iter().filter(|host| host.metadata).map(|host| host.number));
    }

    /// Such as `1.5 TiB on chunk servers 102, 1001`.
    pub fn describe_data(&self) -> String {
        if self.chunks.is_empty() {
            return "no chunk server".to_owned();
        }
        let bytes = self.chunks.iter().map(|chunk| chunk.part_bytes).fold(0, u64::saturating_add);
        format!("{} on {}", human_size(bytes), numbered("chunk server", &self.chunk_servers()))
    }
}

/// What a command names.
pub enum Subject {
    Host(String),
    Disk(u64),
}

impl Display for Subject {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(name) => formatter.write_str(name),
            Self::Disk(number) => number.fmt(formatter),
        }
    }
}

/// Finds a disk, or a host that has disks.
pub async fn resolve(leader: &mut Leader, subject: &Subject) -> Result<Node> {
    let mut report = report(leader).await?;
    let (node, problem) = match subject {
        Subject::Host(name) => {
            let host = super::hosts::find_host(leader, name).await?;
            (Node::of_host(&host, report), format!("host: {} has no disk", escaped(name)))
        }
        Subject::Disk(number) => {
            report.chunk_servers.retain(|chunk| chunk.server == *number);
            (Node { host: None, chunks: report.chunk_servers }, format!("disk: there is no disk {number}"))
        }
    };
    if node.chunks.is_empty() {
        return Err(AdminError::Other(format!("{problem}; `mooseng disk ls` lists them")));
    }
    Ok(node)
}

pub async fn report(leader: &mut Leader) -> Result<LeaderReport> {
    let not_leader = || Status::not_leader(None).into();
    leader
        .call(async |admin, deadline| {
            admin.health(&HealthRequest::default(), deadline).await?.report.ok_or_else(not_leader)
        })
        .await
}

/// Calls the `Drain` service. A refusal explains itself, and is passed on as it is.
pub async fn call<T>(
    leader: &mut Leader,
    call: impl AsyncFn(DrainClient, Instant) -> Result<T, CallError>,
) -> Result<T> {
    let attempt = leader.call(async |admin, deadline| {
        match call(DrainClient::new(admin.channel().clone()), deadline).await {
            Err(CallError::Status(status)) if matches!(status.code, Code::Invalid | Code::Unimplemented) => {
                Ok(Err(AdminError::Other(escaped(&status.message))))
            }
            result => result.map(Ok),
        }
    });
    attempt.await?
}
