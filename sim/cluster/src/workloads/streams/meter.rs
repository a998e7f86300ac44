//! Measures the links while streams work without faults, and shows the results to the oracle `goodput`.

use super::Scene;
use super::commits::Commits;
use crate::ClusterRun;
use mooseng_core::id::SessionId;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_sim_machine::{NodeId, lock};
use mooseng_sim_oracle::goodput::{Bottleneck, GOODPUT, Traffic, check_mount};
use mooseng_sim_oracle::queues::Judged;
use mooseng_sim_plan::{NodeName, Streams};
use std::collections::BTreeSet;
use std::time::Duration;

const STEP: Duration = Duration::from_millis(100);
const SLICE_BYTES: u64 = 4 << 20;
/// The writer sends each copy of a shorter slice itself if its program waits for it.
const SHORT_SLICE_BYTES: u64 = 1 << 20;

pub(super) struct Meter<'a> {
    scene: &'a Scene,
    commits: &'a Mutex<Commits>,
    chunk_servers: Vec<NodeId>,
    /// One node of each host with a limited link.
    limited: Vec<NodeId>,
    began: Instant,
    /// The counts at that time.
    elections: u64,
    sent: Vec<u64>,
    /// Those of the mounts.
    sessions: BTreeSet<SessionId>,
}

impl<'a> Meter<'a> {
    pub(super) fn new(
        run: &ClusterRun<'_>,
        scene: &'a Scene,
        commits: &'a Mutex<Commits>,
        sessions: BTreeSet<SessionId>,
    ) -> Self {
        let links = &run.plan.machine.network.links;
        let mut meter = Self {
            scene,
            commits,
            chunk_servers: run.chunk_servers.names().iter().filter_map(|name| run.sim.node(name)).collect(),
            limited: links.iter().filter_map(|link| run.sim.node(link.nodes.first()?)).collect(),
            began: run.sim.now(),
            elections: run.monitor.elections(),
            sent: Vec::new(),
            sessions,
        };
        meter.sent = meter.sent(run);
        run.sim.take_broken_transfer();
        lock(commits).needed_bytes = 0;
        meter
    }

    /// Runs until the streams and the repair have ended.
    pub(super) fn measure(&self, run: &mut ClusterRun<'_>, time_max: Duration) -> Judged {
        let mut bottleneck = Bottleneck::default();
        while self.scene.is_working() || !lock(self.commits).is_repaired() {
            let before = self.busy(run);
            run.run_for(STEP);
            if run.has_failed() {
                return Ok(());
            }
            self.check_harm(run)?;
            self.check_mounts(run)?;
            if self.scene.is_working() {
                let busiest = self.busy(run).into_iter().zip(before).map(|(now, before)| now - before).max();
                bottleneck.add(STEP, busiest.unwrap_or(STEP))?;
            }
            GOODPUT.require(run.sim.now() < self.began + time_max, || {
                let who = if self.scene.is_working() { "the streams have" } else { "the repair has" };
                format!("{who} not ended in {time_max:?}")
            })?;
        }
        self.check_totals(run, &bottleneck)
    }

    fn busy(&self, run: &ClusterRun<'_>) -> Vec<Duration> {
        self.limited.iter().flat_map(|node| run.sim.link_busy(*node)).collect()
    }

    /// The bytes between each mount and the chunk servers. The last number has those among the chunk servers.
    fn sent(&self, run: &ClusterRun<'_>) -> Vec<u64> {
        let sent_from =
            |node| self.chunk_servers.iter().map(|server| run.sim.bytes_sent(node, *server)).sum::<u64>();
        let sent_to =
            |node| self.chunk_servers.iter().map(|server| run.sim.bytes_sent(*server, node)).sum::<u64>();
        let mounts = run.machines[1..].iter().map(|node| sent_from(*node) + sent_to(*node));
        mounts.chain([self.chunk_servers.iter().map(|server| sent_from(*server)).sum()]).collect()
    }

    /// The bytes that a mount must receive, and those that it must send. Chunk servers pass on the copies, but not
    /// those of a file's short last slice.
    fn mount_bytes(&self) -> [u64; 2] {
        let Streams { readers, writers, file_kib, data_parts, parity_parts, .. } = self.scene.streams;
        let [read, written] = [readers, writers].map(|count| u64::from(count) * (u64::from(file_kib) << 10));
        let parts = if data_parts == 1 { 1 } else { data_parts + parity_parts };
        let last = (u64::from(file_kib) << 10) % SLICE_BYTES;
        let is_direct = data_parts == 1 && last < SHORT_SLICE_BYTES;
        let direct = if is_direct { last * u64::from(writers) * u64::from(parity_parts) } else { 0 };
        [read, written * u64::from(parts) / u64::from(data_parts) + direct]
    }

    fn check_harm(&self, run: &ClusterRun<'_>) -> Judged {
        if let Some((node, peer)) = run.sim.take_broken_transfer() {
            let [node, peer] = [node, peer].map(|node| run.sim.name(node));
            return Err((GOODPUT, format!("{node} closes its connection to {peer} amid a transfer")));
        }
        GOODPUT
            .require(run.monitor.elections() == self.elections, || "streams cause an election".to_owned())?;
        let has_sessions = self.sessions.is_subset(&lock(self.commits).sessions);
        GOODPUT.require(has_sessions, || "a mount loses its session".to_owned())
    }

    /// If no server's link is limited, each mount must fill its own.
    fn check_mounts(&self, run: &ClusterRun<'_>) -> Judged {
        if self.limited != run.machines[1..] {
            return Ok(());
        }
        let [received, sent] = self.mount_bytes();
        let working = lock(&self.scene.working).clone();
        for (link, _) in run.plan.machine.network.links.iter().zip(working).filter(|(_, count)| *count > 0) {
            let ideal = Duration::from_millis(received.max(sent) * 1_000 / link.bytes_per_second);
            check_mount(&link.nodes[0], ideal, run.sim.now().since(self.began))?;
        }
        Ok(())
    }

    fn check_totals(&self, run: &ClusterRun<'_>, bottleneck: &Bottleneck) -> Judged {
        let sent =
            Vec::from_iter(self.sent(run).into_iter().zip(&self.sent).map(|(now, before)| now - before));
        let [read, written] = self.mount_bytes();
        let mounts = self.scene.streams.mounts;
        let useful = u64::from(mounts) * read + lock(self.commits).needed_bytes;
        let traffic = Traffic { sent: sent.iter().sum(), useful };
        run.monitor.trace_note(NodeName::Client(1), || {
            format!("streams: goodput is {} % with {traffic:?}", bottleneck.goodput_percent(traffic))
        });
        for (sent, number) in sent.iter().zip(2..2 + mounts) {
            Traffic { sent: *sent, useful: read + written }
                .check_duplicates(&NodeName::Client(number).to_string())?;
        }
        traffic.check_duplicates("all hosts")?;
        bottleneck.check_goodput(traffic)
    }
}
