//! What `host drain`, `host maintenance` and `disk rm` share: they find chunk servers, and call the leader.

use crate::cli::failure::CliError;
use crate::cli::leader::Leader;
use crate::cli::output::{escaped, human_size};
use mooseng_admin::stop::{Stop, numbered};
use mooseng_core::time::Instant;
use mooseng_net::proto::admin::{ChunkServerHealth, HealthRequest, LeaderReport};
use mooseng_net::proto::drain::DrainClient;
use mooseng_net::proto::hosts::HostStatus;
use mooseng_net::rpc::{CallError, Code, Status};
use std::fmt::{self, Display};

/// A host with its registered chunk servers, or one chunk server.
pub(super) struct Node {
    pub(super) host: Option<HostStatus>,
    pub(super) chunks: Vec<ChunkServerHealth>,
}

impl Node {
    pub(super) fn of_host(host: &HostStatus, report: LeaderReport) -> Self {
        let mut chunks = report.chunk_servers;
        chunks.retain(|chunk| host.disks.iter().any(|disk| disk.server == chunk.server));
        Self { host: Some(host.clone()), chunks }
    }

    pub(super) async fn find(leader: &mut Leader, name: &str) -> Result<Option<Self>, CliError> {
        let report = report(leader).await?;
        if let Some(chunk) = report.chunk_servers.iter().find(|chunk| name.parse() == Ok(chunk.server)) {
            return Ok(Some(Self { host: None, chunks: vec![chunk.clone()] }));
        }
        let hosts = super::hosts::list(leader).await?;
        Ok(super::hosts::select(&hosts, name).map(|host| Self::of_host(host, report)))
    }

    pub(super) fn chunk_servers(&self) -> Vec<u64> {
        self.chunks.iter().map(|chunk| chunk.server).collect()
    }

    pub(super) fn add_to(&self, stop: &mut Stop) {
        stop.chunk_servers.extend(self.chunk_servers());
        stop.metadata_servers.extend(self.host.iter().filter(|host| host.metadata).map(|host| host.number));
    }

    /// Such as `1.5 TiB on chunk servers 102, 1001`.
    pub(super) fn describe_data(&self) -> String {
        if self.chunks.is_empty() {
            return "no chunk server".to_owned();
        }
        let bytes = self.chunks.iter().map(|chunk| chunk.part_bytes).fold(0, u64::saturating_add);
        format!("{} on {}", human_size(bytes), numbered("chunk server", &self.chunk_servers()))
    }
}

/// What a command names.
pub(super) enum Subject {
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
pub(super) async fn resolve(leader: &mut Leader, subject: &Subject) -> Result<Node, CliError> {
    let mut report = report(leader).await?;
    let (node, problem) = match subject {
        Subject::Host(name) => {
            let host = super::hosts::find(leader, name).await?;
            (Node::of_host(&host, report), format!("host: {} has no disk", escaped(name)))
        }
        Subject::Disk(number) => {
            report.chunk_servers.retain(|chunk| chunk.server == *number);
            (Node { host: None, chunks: report.chunk_servers }, format!("disk: there is no disk {number}"))
        }
    };
    if node.chunks.is_empty() {
        return Err(CliError::Other(format!("{problem}; `mooseng disk ls` lists them")));
    }
    Ok(node)
}

pub(in crate::cli) async fn report(leader: &mut Leader) -> Result<LeaderReport, CliError> {
    let not_leader = || Status::not_leader(None).into();
    leader
        .call(async |admin, deadline| {
            admin.health(&HealthRequest::default(), deadline).await?.report.ok_or_else(not_leader)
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
