//! A whole cluster of hosts with forgetful disks: three metadata servers and two chunk servers.

use super::voters::wait_for_complete_changes;
use super::{Host, status};
use crate::mount::ExtraMount;
use crate::support::{TempDir, wait_for};
use serde_json::Value;
use std::ops::Range;

/// Indexes into `Site::hosts`.
pub(super) const METADATA: Range<usize> = 0..3;
pub(super) const CHUNKS: Range<usize> = 3..5;

pub(super) struct Site {
    pub(super) hosts: Vec<Host>,
    /// The addresses of the first metadata servers. Chunk servers and mounts are never given others.
    configured: String,
    lost_after: &'static str,
    /// Where mounts save addresses.
    pub(super) state: TempDir,
}

impl Site {
    pub(super) fn start(lost_after: &'static str) -> Self {
        Self::with_groups(lost_after, super::default_groups())
    }

    pub(super) fn with_groups(lost_after: &'static str, groups: u16) -> Self {
        let hosts = [1, 2, 3, 101, 102].map(Host::with_forgetful_disk).into();
        let mut site = Self { hosts, configured: String::new(), lost_after, state: TempDir::fresh() };
        site.configured = site.addresses();
        super::group::create(&site.hosts[0].data(), &site.hosts[0].address, groups);
        (METADATA.start..CHUNKS.end).for_each(|index| site.start_host(index));
        site.hosts[METADATA].iter().for_each(Host::wait_for_three_voters);
        site.wait_for_groups();
        site.wait_for_chunk_servers(true);
        site
    }

    /// Segments are small and snapshots frequent, so that a short test sees many of both.
    pub(super) fn start_host(&mut self, index: usize) {
        if CHUNKS.contains(&index) {
            return self.hosts[index].spawn("chunk", &["--metadata", &self.configured, "--segment", "1MiB"]);
        }
        let options =
            ["--join", &self.addresses(), "--lost-after", self.lost_after, "--snapshot-every", "50"];
        self.hosts[index].start(&options);
    }

    /// The addresses of the current metadata servers.
    pub(super) fn addresses(&self) -> String {
        self.hosts[METADATA].iter().map(|host| host.address.as_str()).collect::<Vec<_>>().join(",")
    }

    pub(super) fn mount(&self) -> ExtraMount {
        ExtraMount::start_at(&self.configured, &["--state", self.state.as_str(), "--timeo", "2m"])
    }

    /// Waits until the three metadata servers agree that they are the voters. Returns their replica numbers.
    pub(super) fn wait_for_voters(&self) -> Vec<u64> {
        let groups = || self.hosts[METADATA].iter().map(Host::group).collect::<Vec<_>>();
        let replicas = |groups: &[Value]| {
            let mut replicas: Vec<u64> =
                groups.iter().filter_map(|group| group["replica"].as_u64()).collect();
            replicas.sort_unstable();
            replicas
        };
        replicas(&wait_for("the metadata servers are the voters", groups, |groups| {
            groups.iter().all(|group| group["voters"] == Value::from(replicas(groups)))
        }))
    }

    /// Waits until the three metadata servers vote in every group, and any one of them may fail.
    pub(super) fn wait_for_groups(&self) {
        let list =
            || super::run(&["cluster", "group", "ls", "--json", "--metadata", &self.addresses()]).stdout;
        let is_healthy = |group: &Value| group["state"] == "healthy" && group["voters"] == 3;
        let groups = wait_for(
            "all groups are healthy",
            || crate::binary::list_in(list(), "groups"),
            |groups: &Vec<Value>| !groups.is_empty() && groups.iter().all(is_healthy),
        );
        wait_for_complete_changes(&self.addresses(), groups.len() as u64);
    }

    /// Waits until the leader counts all chunk servers as alive, or none.
    pub(super) fn wait_for_chunk_servers(&self, are_alive: bool) {
        let is_reached = |status: &Value| {
            status["chunk_servers"].as_array().is_some_and(|all| {
                all.len() == CHUNKS.len() && all.iter().all(|one| (one["liveness"] == "alive") == are_alive)
            })
        };
        wait_for("the leader notices the chunk servers", || status(&self.addresses()), is_reached);
    }
}
