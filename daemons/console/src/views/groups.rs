//! Metadata groups and their replicas. Pure.

use crate::cluster::{ClusterView, commit_of, replicas};
use mooseng_admin::groups::summaries;
use serde::Serialize;
use utoipa::ToSchema;

#[derive(Clone, Serialize, ToSchema)]
pub(crate) struct Group {
    group: u64,
    /// `healthy`, `degraded`, `no leader` or `no quorum`.
    state: String,
    /// The server that leads.
    leader: Option<u64>,
    term: u64,
    voters: Option<usize>,
    voters_available: usize,
    slots: u32,
    inodes: Option<u64>,
    /// The size of each replica.
    memory_bytes: u64,
    /// It is being removed.
    leaving: bool,
    entries_per_second: Option<f32>,
    /// Those that answer.
    replicas: Vec<Replica>,
}

#[derive(Clone, Serialize, ToSchema)]
pub(crate) struct Replica {
    server: u64,
    votes: bool,
    /// The committed entries that it has not applied.
    lag: u64,
}

pub(crate) fn list(view: &ClusterView) -> Vec<Group> {
    let mut all = replicas(&view.survey);
    let groups = summaries(&view.survey).into_iter().map(|summary| {
        let own = all.remove(&summary.group).unwrap_or_default();
        let replicas = own.iter().map(|(server, replica)| Replica {
            server: *server,
            votes: summary.running.contains(&(*server, true)),
            lag: commit_of(&own).saturating_sub(replica.applied),
        });
        Group {
            group: summary.group,
            state: summary.state.name().to_owned(),
            leader: summary.leader,
            term: own.values().map(|replica| replica.term).max().unwrap_or(0),
            voters: summary.voters,
            voters_available: summary.voters_available,
            slots: summary.slots,
            inodes: summary.inodes,
            memory_bytes: summary.memory_bytes,
            leaving: summary.is_leaving,
            entries_per_second: view.entry_rates.get(&summary.group).copied(),
            replicas: replicas.collect(),
        }
    });
    groups.collect()
}
