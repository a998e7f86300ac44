//! Keeps a restored or recovered server from replacing a cluster that has resumed its work before the server's first start.

use super::plan::is_listening;
use crate::cli::failure::{CliError, Result, unless_missing};
use crate::cli::host::failure_at;
use crate::credentials::write_secret;
use futures::future::join_all;
use mooseng_core::env::Address;
use mooseng_core::id::{ClusterId, GroupId};
use mooseng_machine::RealEnv;
use mooseng_net::proto::cluster::{ClusterClient, StatusReply, StatusRequest};
use mooseng_net::rpc::{ChannelConfig, Channels};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

/// Holds an [`OldCluster`] as JSON, in the data directory.
pub(in crate::cli) const FILE: &str = "old-cluster";
/// That file's name once the old cluster was seen with a leader. The refusal lasts, because systemd repeats the start,
/// and one attempt would meet an election.
const RESUMED: &str = "old-cluster-resumed";
const CALL_MAX: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
pub(in crate::cli) struct OldCluster {
    cluster: u64,
    /// The generation that replaces it.
    successor: u64,
    members: BTreeSet<String>,
}

impl OldCluster {
    pub(in crate::cli) fn new(cluster: ClusterId, successor: u64, members: BTreeSet<String>) -> Self {
        Self { cluster: cluster.0, successor, members }
    }

    /// Must precede the write of the new groups.
    pub(in crate::cli) fn save(&self, data: &Path) -> Result<()> {
        let path = data.join(FILE);
        let text = serde_json::to_vec(self).map_err(io::Error::from);
        text.and_then(|text| write_secret(&path, &text)).map_err(failure_at(&path))
    }

    async fn serves(mut self, env: &RealEnv, known: &[Address]) -> bool {
        self.members.extend(known.iter().map(Address::to_string));
        let channels = Channels::new(env.handle(), ChannelConfig::default());
        let asks = self.members.iter().map(async |address| {
            if !is_listening(address).await {
                return false;
            }
            let client = ClusterClient::new(channels.to(&Address::new(address.as_str())));
            let reply = client.status(&StatusRequest {}, env.clock().now() + CALL_MAX).await;
            reply.is_ok_and(|status| self.has_leader(&status))
        });
        join_all(asks).await.contains(&true)
    }

    fn has_leader(&self, status: &StatusReply) -> bool {
        status.cluster == self.cluster
            && status.generation < self.successor
            && !status.replaced
            && status.groups.iter().any(|group| group.group == GroupId::ROOT.0 && group.leader != 0)
    }
}

/// Refuses the first start of new groups if the old ones serve. `env` has the server's credential.
///
/// `known` are the servers in this host's files, which may be newer than the backup.
pub(in crate::cli) async fn check_start(env: &RealEnv, data: &Path, known: &[Address]) -> Result<()> {
    let path = data.join(FILE);
    let resumed = data.join(RESUMED);
    // The first start removes that file.
    if !data.join("next-journal").try_exists().map_err(failure_at(data))? {
        let _ = fs::remove_file(path);
        return Ok(());
    }
    if let Some(old) = load(&path).map_err(failure_at(&path))?
        && old.serves(env, known).await
    {
        fs::rename(&path, &resumed).map_err(failure_at(&path))?;
    }
    if !resumed.try_exists().map_err(failure_at(data))? {
        return Ok(());
    }
    let data = data.display();
    Err(CliError::Other(format!(
        "data: {data} was restored or recovered, but the old cluster has served since, and this start would roll it \
         back. To keep the old cluster, move the directory away, and run `mooseng disk add {data}`. To roll it \
         back and LOSE its changes, delete {}, and start again",
        resumed.display()
    )))
}

fn load(path: &Path) -> io::Result<Option<OldCluster>> {
    Ok(unless_missing(fs::read(path))?.map(|text| serde_json::from_slice(&text)).transpose()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_net::proto::cluster::GroupStatus;

    #[test]
    fn only_a_leader_of_an_earlier_generation_prevents_the_start() {
        let old = OldCluster::new(ClusterId(7), 9, BTreeSet::new());
        let status = |leader| StatusReply {
            cluster: 7,
            groups: vec![GroupStatus { group: 1, leader, ..Default::default() }],
            ..Default::default()
        };
        assert!(old.has_leader(&status(2)));
        assert!(!old.has_leader(&status(0)));
        assert!(!old.has_leader(&StatusReply { cluster: 8, ..status(2) }));
        assert!(!old.has_leader(&StatusReply { generation: 10, ..status(2) }));
        assert!(!old.has_leader(&StatusReply { replaced: true, ..status(2) }));
    }
}
