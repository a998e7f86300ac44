//! The operator's orders for chunk servers, and the final checks of where parts lie.

use super::chunks::server_id;
use super::record::RunRecord;
use super::{ClusterRun, PARTS_CONVERGE_MAX, PARTS_CONVERGE_STEP};
use crate::machine::Simulated;
use crate::oracle::Fact;
use crate::oracle::drains::find_movable;
use crate::oracle::operators::{OperatorFact, standing_orders};
use crate::oracle::racks::find_crowded;
use crate::oracle::settings::RateInForce;
use crate::plan::{Action, FaultBudget};
use mooseng_client::SessionConfig;
use mooseng_core::env::{Clock, Env, sleep};
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::{GroupId, ServerId};
use mooseng_core::time::Instant;
use mooseng_meta::state::State;
use mooseng_net::proto::admin::{AdminClient, ClusterSetting, SetRebalanceRequest, SetSettingRequest};
use mooseng_net::proto::drain::{
    DrainClient, DrainMode, RetireChunkServerRequest, SetDrainRequest, SetMaintenanceRequest,
};
use mooseng_net::rpc::{CallError, Channel, Channels};
use std::collections::BTreeMap;
use std::time::Duration;

/// For how long the operator repeats an order, the timeout of one attempt, and the pause after it.
const ORDER_MAX: Duration = Duration::from_secs(3);
const CALL_TIMEOUT: Duration = Duration::from_millis(500);
const PAUSE: Duration = Duration::from_millis(50);

/// Gives an order to one metadata server after another, until it succeeds or the time is up.
pub(super) async fn order(env: &Env, config: &SessionConfig, record: &RunRecord, action: &Action) {
    let channels = Channels::new(env.acting_as(super::operator::principal()), config.channel);
    let latest = env.clock().now() + ORDER_MAX;
    for address in config.servers.iter().cycle() {
        if env.clock().now() >= latest {
            return;
        }
        record.report_operator(OperatorFact::Ordering);
        if call(channels.to(address), action, env.clock().now() + CALL_TIMEOUT).await.is_ok() {
            return record.report_operator(OperatorFact::Ordered(action));
        }
        sleep(env, PAUSE).await;
    }
}

async fn call(channel: Channel, action: &Action, deadline: Instant) -> Result<(), CallError> {
    let (admin, client) = (AdminClient::new(channel.clone()), DrainClient::new(channel));
    let server = action.chunk_server().map_or(0, |number| server_id(number).0);
    match *action {
        Action::Drain { drain, .. } => {
            let request = SetDrainRequest { server, mode: DrainMode::from(drain).into() };
            client.set_drain(&request, deadline).await.map(drop)
        }
        Action::Maintain { ms, .. } => client
            .set_maintenance(&SetMaintenanceRequest { server, duration_ms: ms.into() }, deadline)
            .await
            .map(drop),
        Action::Retire { force, .. } => {
            client.retire_chunk_server(&RetireChunkServerRequest { server, force }, deadline).await.map(drop)
        }
        Action::Set { setting, value } => {
            let setting =
                ClusterSetting { name: setting.name().to_owned(), value: (value > 0).then_some(value) };
            admin.set_setting(&SetSettingRequest { setting: Some(setting) }, deadline).await.map(drop)
        }
        Action::Rebalance { percent } => {
            let request = SetRebalanceRequest { threshold_percent: (percent > 0).then_some(percent) };
            admin.set_rebalance(&request, deadline).await.map(drop)
        }
        _ => unreachable!("`{action}` is not an order"),
    }
}

impl ClusterRun<'_> {
    /// Waits until the group's newest state satisfies `is_done`, and returns it. The pause before a failed move is
    /// repeated can grow as long as the faults that made it fail.
    fn wait_for_moves(&mut self, group: GroupId, is_done: impl Fn(&State) -> bool) -> Option<State> {
        let latest = self.sim.now() + self.plan.faults_end + PARTS_CONVERGE_MAX;
        while !self.has_failed() {
            let state = self.servers.newest_state(&mut self.sim, group)?;
            if self.sim.now() >= latest || is_done(&state) {
                return Some(state);
            }
            self.run_until(self.sim.now() + PARTS_CONVERGE_STEP);
        }
        None
    }

    /// Reports where the parts lie once drains, maintenance and rebalancing are over. Later checks leave out retired
    /// servers.
    pub(super) fn finish_drains(&mut self) {
        if !self.plan.has_drains() {
            return;
        }
        let racks = self.chunk_servers.racks();
        let is_done = |state: &State| {
            let modes = state.server_modes().collect();
            state.server_modes().all(|(_, mode)| mode.maintenance.is_none() && mode.sealed == 0)
                && state.running_rebalance().is_none()
                && state.slices_from(None).all(|info| find_movable(&info, &racks, &modes).is_none())
        };
        let Some(state) = self.wait_for_moves(GroupId::ROOT, is_done) else { return };
        self.report_drained(&state, &racks);
        let orders = standing_orders(state.server_modes());
        for group in (2..=self.plan.topology.groups.into()).map(GroupId) {
            let follows = |other: &State| is_done(other) && standing_orders(other.server_modes()) == orders;
            let Some(other) = self.wait_for_moves(group, follows) else { return };
            self.report_drained(&other, &racks);
        }
        self.chunk_servers.retired =
            state.server_modes().filter(|(_, mode)| mode.is_retired).map(|(server, _)| server).collect();
        self.check_settings(&state);
    }

    fn report_drained(&self, state: &State, racks: &BTreeMap<ServerId, String>) {
        let slices: Vec<SliceInfo> = state.slices_from(None).collect();
        self.record.report_in(state.group(), Fact::Drained { slices: &slices, racks });
    }

    /// Reports the rates of the chunk servers, once they agree with `state` or have had their time.
    fn check_settings(&mut self, state: &State) {
        let Some(&(node, _)) = self.clients.first() else { return };
        let latest = self.sim.now() + PARTS_CONVERGE_MAX;
        let is_current =
            |rate: &RateInForce| rate.in_force == state.setting(rate.setting).unwrap_or(rate.own);
        let mut rates = self.chunk_servers.rates(&mut self.sim, node);
        while !self.has_failed() && self.sim.now() < latest && !rates.iter().all(is_current) {
            self.run_until(self.sim.now() + PARTS_CONVERGE_STEP);
            rates = self.chunk_servers.rates(&mut self.sim, node);
        }
        self.record.report(Fact::Rates { rates: &rates });
    }

    /// Reports where the parts lie once repair has spread them over the servers that stay.
    pub(super) fn check_racks(&mut self) {
        if self.plan.budget == FaultBudget::Beyond || self.plan.topology.racks == 1 {
            return;
        }
        let all = self.chunk_servers.racks();
        let placed = |state: &State| {
            let mut racks = all.clone();
            racks.retain(|server, _| !state.server_mode(*server).is_draining());
            let stays =
                |info: &SliceInfo| info.parts.iter().flatten().all(|server| racks.contains_key(server));
            (state.slices_from(None).filter(stays).collect::<Vec<_>>(), racks)
        };
        let is_done = |state: &State| {
            let (slices, racks) = placed(state);
            slices.iter().all(|info| find_crowded(info, &racks).is_none())
        };
        for group in (1..=self.plan.topology.groups.into()).map(GroupId) {
            if let Some((slices, racks)) = self.wait_for_moves(group, is_done).as_ref().map(placed) {
                self.record.report(Fact::Placed { slices: &slices, racks: &racks });
            }
        }
    }
}
