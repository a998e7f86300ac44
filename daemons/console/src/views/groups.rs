//! Metadata groups and their replicas. Pure.

use crate::cluster::{ClusterView, commit_of, replicas};
use mooseng_admin::groups::{GroupSummary, summaries};
use serde::Serialize;

#[derive(Clone, Serialize)]
pub(crate) struct Group {
    #[serde(flatten)]
    summary: GroupSummary,
    term: u64,
    entries_per_second: Option<f32>,
    /// Those that answer.
    replicas: Vec<Replica>,
}

#[derive(Clone, Serialize)]
pub(crate) struct Replica {
    server: u64,
    voter: bool,
    /// The committed entries that it has not applied.
    lag_entries: u64,
}

pub(crate) fn list(view: &ClusterView) -> Vec<Group> {
    let mut all = replicas(&view.survey);
    let groups = summaries(&view.survey).into_iter().map(|summary| {
        let own = all.remove(&summary.group).unwrap_or_default();
        let replicas = own.iter().map(|(server, replica)| Replica {
            server: *server,
            voter: summary.has_voter(*server),
            lag_entries: commit_of(&own).saturating_sub(replica.applied),
        });
        Group {
            term: own.values().map(|replica| replica.term).max().unwrap_or(0),
            entries_per_second: view.entry_rates.get(&summary.group).copied(),
            replicas: replicas.collect(),
            summary,
        }
    });
    groups.collect()
}
