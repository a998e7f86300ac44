//! The operator's orders for chunk servers, and the final checks of where parts lie.

use super::{Selected, Workload};
use crate::chunks::server_id;
use crate::record::RunRecord;
use crate::{ClusterRun, PARTS_CONVERGE_MAX, PARTS_CONVERGE_STEP};
use mooseng_client::SessionConfig;
use mooseng_core::env::{Env, sleep};
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::{GroupId, ServerId};
use mooseng_core::time::Instant;
use mooseng_meta_state::State;
use mooseng_net::proto::admin::{AdminClient, ClusterSetting, SetRebalanceRequest, SetSettingRequest};
use mooseng_net::proto::drain::{
    DrainClient, DrainMode, RetireChunkServerRequest, SetDrainRequest, SetMaintenanceRequest,
};
use mooseng_net::rpc::{CallError, Channel, Channels};
use mooseng_sim_machine::simulated::Simulated;
use mooseng_sim_oracle::Fact;
use mooseng_sim_oracle::drains::find_movable;
use mooseng_sim_oracle::operators::{OperatorFact, standing_orders};
use mooseng_sim_oracle::settings::RateInForce;
use mooseng_sim_plan::Action;
use std::collections::BTreeMap;
use std::time::Duration;

/// For how long the operator repeats an order, the timeout of one attempt, and the pause after it.
const ORDER_MAX: Duration = Duration::from_secs(3);
const CALL_TIMEOUT: Duration = Duration::from_millis(500);
const PAUSE: Duration = Duration::from_millis(50);

/// Gives an order to one metadata server after another, until it succeeds or the time is up.
pub(crate) async fn order(env: &Env, config: &SessionConfig, record: &RunRecord, action: &Action) {
    let channels = Channels::new(env.acting_as(crate::servers::operator()), config.channel);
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

struct Drains;

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    run.plan.has_drains().then(|| Box::new(Drains) as _)
}

impl Workload for Drains {
    /// Reports where the parts lie once drains, maintenance and rebalancing are over. Later checks leave out retired
    /// servers.
    fn finish(&mut self, run: &mut ClusterRun<'_>) {
        let racks = run.chunk_servers.racks();
        let is_done = |state: &State| {
            let modes = state.disks.modes().collect();
            state.disks.modes().all(|(_, mode)| mode.maintenance.is_none() && mode.sealed == 0)
                && state.disks.running_rebalance().is_none()
                && state.data.slices_from(None).all(|info| find_movable(&info, &racks, &modes).is_none())
        };
        let Some(state) = wait_for_moves(run, GroupId::ROOT, is_done) else { return };
        report_drained(run, &state, &racks);
        let orders = standing_orders(state.disks.modes());
        for group in run.plan.final_groups().into_iter().skip(1) {
            let follows = |other: &State| is_done(other) && standing_orders(other.disks.modes()) == orders;
            let Some(other) = wait_for_moves(run, group, follows) else { return };
            report_drained(run, &other, &racks);
        }
        run.chunk_servers.retired =
            state.disks.modes().filter(|(_, mode)| mode.is_retired).map(|(server, _)| server).collect();
        check_settings(run, &state);
    }
}

/// Waits until the group's newest state satisfies `is_done`, and returns it. The pause before a failed move is
/// repeated can grow as long as the faults that made it fail.
pub(super) fn wait_for_moves(
    run: &mut ClusterRun<'_>,
    group: GroupId,
    is_done: impl Fn(&State) -> bool,
) -> Option<State> {
    let latest = run.sim.now() + run.plan.faults_end + PARTS_CONVERGE_MAX;
    while !run.has_failed() {
        let state = run.servers.newest_state(&mut run.sim, group)?;
        if run.sim.now() >= latest || is_done(&state) {
            return Some(state);
        }
        run.run_until(run.sim.now() + PARTS_CONVERGE_STEP);
    }
    None
}

fn report_drained(run: &ClusterRun<'_>, state: &State, racks: &BTreeMap<ServerId, String>) {
    let slices: Vec<SliceInfo> = state.data.slices_from(None).collect();
    run.record.report_in(state.layout.group(), Fact::Drained { slices: &slices, racks });
}

/// Reports the rates of the chunk servers, once they agree with `state` or have had their time.
fn check_settings(run: &mut ClusterRun<'_>, state: &State) {
    let Some(&(node, _)) = run.clients.first() else { return };
    let latest = run.sim.now() + PARTS_CONVERGE_MAX;
    let is_current =
        |rate: &RateInForce| rate.in_force == state.settings.get(rate.setting).unwrap_or(rate.own);
    let mut rates = run.chunk_servers.rates(&mut run.sim, node);
    while !run.has_failed() && run.sim.now() < latest && !rates.iter().all(is_current) {
        run.run_until(run.sim.now() + PARTS_CONVERGE_STEP);
        rates = run.chunk_servers.rates(&mut run.sim, node);
    }
    run.record.report(Fact::Rates { rates: &rates });
}
