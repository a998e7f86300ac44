//! What the actions for hosts and disks share: they find a host or a disk by its name or number.

use crate::disks::has_disk;
use crate::error::{AdminError, Result};
use crate::leader::Leader;
use crate::stop::{Stop, numbered};
use crate::words::{escaped, human_size};
use mooseng_net::proto::admin::{ChunkServerHealth, LeaderReport};
use mooseng_net::proto::hosts::{HostStage, HostStatus};

/// A host with its registered chunk servers, or one chunk server.
pub struct Node {
    pub host: Option<HostStatus>,
    pub chunks: Vec<ChunkServerHealth>,
}

impl Node {
    pub fn of_host(host: &HostStatus, report: LeaderReport) -> Self {
        let mut chunks = report.chunk_servers;
        chunks.retain(|chunk| has_disk(host, chunk.server));
        Self { host: Some(host.clone()), chunks }
    }

    pub async fn find(leader: &mut Leader, name: &str) -> Result<Option<Self>> {
        let report = leader.report().await?;
        if let Some(chunk) = report.chunk_servers.iter().find(|chunk| name.parse() == Ok(chunk.server)) {
            return Ok(Some(Self { host: None, chunks: vec![chunk.clone()] }));
        }
        let hosts = leader.hosts().await?;
        Ok(select(&hosts, name).map(|host| Self::of_host(host, report)))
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
#[derive(strum::Display)]
pub enum Subject {
    #[strum(to_string = "{0}")]
    Host(String),
    #[strum(to_string = "{0}")]
    Disk(u64),
}

/// Finds a disk, or a host that has disks.
pub async fn resolve(leader: &mut Leader, subject: &Subject) -> Result<Node> {
    let mut report = leader.report().await?;
    let (node, problem) = match subject {
        Subject::Host(name) => {
            let host = find_host(leader, name).await?;
            (Node::of_host(&host, report), format!("host: {} has no disk", escaped(name)))
        }
        Subject::Disk(number) => {
            report.chunk_servers.retain(|chunk| chunk.server == *number);
            (Node { host: None, chunks: report.chunk_servers }, format!("disk: there is no disk {number}"))
        }
    };
    if node.chunks.is_empty() {
        return Err(AdminError::NotFound(format!("{problem}; `mooseng disk ls` lists them")));
    }
    Ok(node)
}

/// Finds a host by its name or number. Of several with one name, the newest member counts.
fn select<'a>(hosts: &'a [HostStatus], node: &str) -> Option<&'a HostStatus> {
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
    select(&leader.hosts().await?, node).cloned().ok_or_else(unknown)
}
