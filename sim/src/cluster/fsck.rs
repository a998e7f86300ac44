//! Runs `fsck` on several groups. It must never find the metadata damaged, and must check everything once they rest.

use super::ClusterRun;
use super::audit::FSCK;
use super::operator::principal;
use super::servers::versions;
use crate::machine::{NodeId, Simulated};
use crate::plan::{WIRE_VERSION, operators};
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::GroupId;
use mooseng_core::time::Instant;
use mooseng_meta::backup::LeaderClient;
use mooseng_meta::fsck::{self, FindingKind};
use mooseng_net::rpc::{ChannelConfig, Channels};
use std::time::Duration;

/// The story of the plans that run `fsck` beside their clients and faults.
const STORY: &str = "fsck";
const PAUSE: Duration = Duration::from_millis(20);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The attempts of the final check, the time for each, and the pause after it.
const ATTEMPTS: u32 = 10;
const ATTEMPT_MAX: Duration = Duration::from_secs(60);
const ATTEMPT_PAUSE: Duration = Duration::from_secs(1);

impl ClusterRun<'_> {
    fn fsck_client(&self, node: NodeId) -> LeaderClient {
        let env = self.sim.env(node).acting_as(principal());
        let config = ChannelConfig { versions: versions(WIRE_VERSION), ..ChannelConfig::default() };
        LeaderClient::new(&env, Channels::new(env.clone(), config), self.servers.addresses(), CALL_TIMEOUT)
    }

    pub(super) fn start_fsck(&mut self) {
        let Some(&(node, _)) = self.clients.first().filter(|_| self.plan.story == STORY) else { return };
        let (env, mut client, record) = (self.sim.env(node), self.fsck_client(node), self.record.clone());
        let end = Instant::ZERO + self.plan.faults_end;
        self.sim.spawn(node, "fsck", async move {
            while env.true_time() < end {
                sleep(&env, PAUSE).await;
                let Ok(report) = fsck::run(&mut client, false).await else { continue };
                if let Some(finding) =
                    report.findings.listed.first().filter(|first| first.kind == FindingKind::Metadata)
                {
                    record.audits.report(FSCK, record.now(), Err(format!("fsck reports: {}", finding.text)));
                }
            }
        });
    }

    pub(super) fn check_fsck(&mut self) {
        let Some(&(node, _)) = self.clients.first() else { return };
        if self.has_failed() || ![STORY, operators::STORY].contains(&&*self.plan.story) {
            return;
        }
        let mut result = Ok(());
        for _ in 0..ATTEMPTS {
            result = self.run_fsck(node);
            if result.is_ok() {
                break;
            }
            self.run_until(self.sim.now() + ATTEMPT_PAUSE);
        }
        self.record.audits.report(FSCK, self.sim.now(), result);
    }

    /// Slices may lack redundancy, because too few servers are left.
    fn run_fsck(&mut self, node: NodeId) -> Result<(), String> {
        let mut client = self.fsck_client(node);
        let report = self.sim.run(node, ATTEMPT_MAX, async move { fsck::run(&mut client, false).await });
        let report = report.ok_or("fsck does not end")?.map_err(|error| format!("fsck fails: {error}"))?;
        // Plans without chunk servers commit slices that were never stored.
        let has_data = !self.chunk_servers.is_empty();
        let mut findings = report
            .findings
            .listed
            .iter()
            .filter(|finding| has_data || finding.kind != FindingKind::Unreadable);
        if let Some(finding) =
            findings.find(|finding| finding.kind.is_error() || finding.kind == FindingKind::Unchecked)
        {
            return Err(format!("fsck still reports: {}", finding.text));
        }
        let groups = (1..=self.plan.topology.groups.into()).map(GroupId);
        let states = groups.filter_map(|group| self.servers.newest_state(&mut self.sim, group));
        match states.map(|state| state.slices_from(None).count() as u64).sum::<u64>() {
            slices if slices == report.slices => Ok(()),
            slices => Err(format!("fsck checks {} of {slices} slices", report.slices)),
        }
    }
}
