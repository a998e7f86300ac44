//! The operator chooses the number of voters. Then voters die one after another, until no standby is left.

use super::actions::HOUR;
use super::host::Host;
use super::{Checked, HostsRun, POLL_INTERVAL, STEP_MAX};
use mooseng_core::id::GroupId;
use mooseng_core::random::Rng;
use mooseng_core::setting::Setting;
use mooseng_meta_raft::handle::GroupView;
use mooseng_net::proto::admin::{AdminClient, ClusterSetting, SetSettingRequest};
use mooseng_net::proto::drain::{DrainClient, SetMaintenanceRequest};
use std::time::Duration;

/// Max time for an election, and for all groups to change their voters.
const CHANGE_MAX: Duration = Duration::from_secs(10);

impl HostsRun<'_, '_> {
    pub(super) fn lose_voters(&mut self) -> Checked {
        let mut alive: Vec<_> = self.members().into_iter().filter(Host::is_metadata_member).collect();
        let count = *self.own.rng.pick(&[3, 3, 5]);
        self.set_voters(count)?;
        self.own.voters = if alive.len() >= count { count } else { 3 };
        self.wait_for_voters()?;
        while alive.len() > self.own.voters {
            let voters = self.wait(Self::leader)?.0.answer.members.voting_servers();
            let leader = self.leader_node(GroupId::ROOT);
            let hits_leader = self.own.rng.chance(500_000);
            self.own.rng.shuffle(&mut alive);
            alive.sort_by_key(|host| {
                (voters.contains(&host.number()), hits_leader && Some(host.meta) == leader)
            });
            self.lose(&alive.pop().expect("more hosts than voters"))?;
        }
        // The last voters can commit.
        self.set_voters(count)
    }

    /// How long a leader waits for a silent voter.
    pub(super) fn dead_after(&self) -> Duration {
        Duration::from_millis(self.cluster.plan.knobs.voter_dead_ms)
    }

    fn lose(&mut self, host: &Host) -> Checked {
        let is_in_maintenance = self.own.rng.chance(300_000);
        if is_in_maintenance {
            self.set_maintenance(host, HOUR)?;
        }
        self.switch_off(host);
        self.pause(if is_in_maintenance { self.dead_after() * 3 / 2 } else { self.dead_after() / 2 })?;
        let votes = self.wait(Self::leader)?.0.answer.members.voting_servers().contains(&host.number());
        self.ensure(votes, "standbys", || format!("{} has lost its vote too early", host.number()))?;
        if is_in_maintenance {
            self.set_maintenance(host, Duration::ZERO)?;
        }
        let latest = self.cluster.sim.now() + self.dead_after() / 2 + CHANGE_MAX;
        while let Err(what) = self.check_replaced(host) {
            self.ensure(self.cluster.sim.now() < latest, "standbys", || what)?;
            self.pause(POLL_INTERVAL)?;
        }
        Ok(())
    }

    fn check_replaced(&mut self, dead: &Host) -> Result<(), String> {
        let mut views = self.other_leaders();
        views.insert(GroupId::ROOT, self.leader()?.0);
        let is_whole = |view: &GroupView| {
            let voters = view.answer.members.voting_servers();
            !view.is_changing_voters && voters.len() == self.own.voters && !voters.contains(&dead.number())
        };
        match (1..=self.own.groups).map(GroupId).find(|group| !views.get(group).is_some_and(is_whole)) {
            Some(group) => Err(format!("no standby has replaced {} in {group}", dead.number())),
            None => Ok(()),
        }
    }

    fn set_voters(&mut self, count: usize) -> Checked {
        let mut leader = self.route(&self.operator(), STEP_MAX);
        let call = move |channel, end| async move {
            let setting =
                ClusterSetting { name: Setting::Voters.name().to_owned(), value: Some(count as u64) };
            AdminClient::new(channel).set_setting(&SetSettingRequest { setting: Some(setting) }, end).await
        };
        let reply = self.finish(async move { leader.call(call).await })?;
        self.ensure(reply.is_ok(), "progress", || format!("the voters cannot be set: {reply:?}"))
    }

    fn set_maintenance(&mut self, host: &Host, duration: Duration) -> Checked {
        let (server, _) = host.files().chunk.clone().expect("the host has joined");
        let request = SetMaintenanceRequest { server: server.0, duration_ms: duration.as_millis() as u64 };
        let mut leader = self.route(&self.operator(), STEP_MAX);
        let call =
            move |channel, end| async move { DrainClient::new(channel).set_maintenance(&request, end).await };
        let reply = self.finish(async move { leader.call(call).await })?;
        self.ensure(reply.is_ok(), "progress", || format!("no maintenance for {server}: {reply:?}"))
    }
}
