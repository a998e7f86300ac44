//! Operators who keep moving the slots that are in use, and the check that moves work and end after healing.

use super::audit::MOVES_END;
use super::monitor::Monitor;
use super::record::RunRecord;
use super::servers::{address, versions};
use super::{CONVERGE_STEP, ClusterRun, PROGRESS_MAX, operator};
use crate::lock;
use crate::machine::Simulated;
use crate::oracle::slots::{SlotContents, SlotsMoved};
use crate::plan::{Action, Plan, WIRE_VERSION};
use mooseng_core::env::{Address, Clock, Env, sleep};
use mooseng_core::id::{GroupId, InodeId, SLOTS};
use mooseng_core::random::Rng;
use mooseng_meta::slot_move::TARGET_IS_FULL;
use mooseng_meta::state::{Departure, State};
use mooseng_net::hosts::{LeaderError, LeaderRoute};
use mooseng_net::proto::slot_moves::{MoveSlotsRequest, SlotBalanceRequest, SlotMovesClient};
use mooseng_net::rpc::ChannelConfig;
use std::sync::Arc;
use std::time::Duration;

const CALL_MAX: Duration = Duration::from_secs(2);
/// How long after healing a move may take, with retries.
const MOVE_MAX: Duration = Duration::from_secs(20);

#[derive(Clone)]
pub(super) struct SlotMover {
    servers: Vec<Address>,
    groups: u64,
    pause_ms: u64,
    monitor: Arc<Monitor>,
}

impl SlotMover {
    pub(super) fn new(plan: &Plan, monitor: &Arc<Monitor>) -> Option<Self> {
        let servers = (1..=plan.topology.servers + plan.topology.spares).map(address).collect();
        let (groups, pause_ms) = (plan.topology.groups.into(), plan.knobs.slot_move_ms);
        (groups > 1 && pause_ms > 0).then(|| Self { servers, groups, pause_ms, monitor: monitor.clone() })
    }

    fn route(&self, env: &Env, timeout: Duration) -> LeaderRoute {
        let config = ChannelConfig { versions: versions(WIRE_VERSION), ..ChannelConfig::default() };
        LeaderRoute::new(&env.acting_as(operator::principal()), self.servers.clone(), config, timeout)
            .dividing_timeout()
    }

    /// Moves slots until the faults heal.
    pub(super) async fn run(self, env: Env) {
        let (mut rng, mut route) =
            (env.rng("slot moves", env.clock().now().as_nanos()), self.route(&env, CALL_MAX));
        while !self.monitor.is_healed() {
            let _ = move_slots(&mut route, self.draw(&mut rng)).await;
            sleep(&env, Duration::from_millis(rng.between(1, self.pause_ms))).await;
        }
    }

    /// Draws a few slots of one group, most of them with inodes, and another group.
    fn draw(&self, rng: &mut impl Rng) -> MoveSlotsRequest {
        let states = lock(&self.monitor.record.states);
        let used =
            states.iter().flat_map(|(group, state)| state.attrs().map(|attr| (*group, attr.inode.slot())));
        let mut used: Vec<_> = used.collect();
        used.push((GroupId::ROOT, InodeId::ROOT.slot()));
        let (source, first) = *rng.pick(&used);
        let mut slots = vec![first.get().into(), rng.below(SLOTS.into()) as u32];
        slots.extend((0..rng.below(4)).map(|_| u32::from(rng.pick(&used).1.get())));
        MoveSlotsRequest {
            source: source.0,
            target: (source.0 + rng.below(self.groups - 1)) % self.groups + 1,
            slots,
        }
    }

    /// Stops the balancer, so that the final state is stable, and moves slots once more.
    async fn finish(self, env: Env) -> Result<(), LeaderError> {
        let (mut route, off) = (self.route(&env, MOVE_MAX), &SlotBalanceRequest { on: Some(false) });
        route
            .call(|channel, end| async move { SlotMovesClient::new(channel).balance(off, end).await })
            .await?;
        match move_slots(&mut route, self.draw(&mut env.rng("last slot move", 0))).await {
            Err(LeaderError::Refused(status)) if status.message.ends_with(TARGET_IS_FULL) => Ok(()),
            result => result,
        }
    }
}

pub(crate) async fn move_slots(
    route: &mut LeaderRoute,
    request: MoveSlotsRequest,
) -> Result<(), LeaderError> {
    let request = &request;
    route
        .call(|channel, end| async move { SlotMovesClient::new(channel).move_slots(request, end).await })
        .await
        .map(drop)
}

/// Reports a release or an acquisition, given the group's states before and after it.
pub(super) fn report(record: &RunRecord, departure: &Departure, [before, after]: [&State; 2]) {
    let (group, target, slots) = (after.group(), departure.target, departure.slots());
    let contents = SlotContents::of(if group == target { after } else { before }, &slots);
    let (moved, now) = (SlotsMoved { group, index: after.applied(), target, slots, contents }, record.now());
    record.check(|judge| judge.slots_moved(now, &moved));
}

impl ClusterRun<'_> {
    /// G9: a move succeeds after healing, no record of a move remains, and all groups have the same slot table.
    pub(super) fn finish_slot_moves(&mut self) {
        let mover = SlotMover::new(self.plan, &self.monitor).filter(|_| !self.has_failed());
        let (Some(mover), Some((node, _))) = (mover, self.clients.first()) else {
            if self
                .plan
                .clients
                .iter()
                .flatten()
                .any(|step| matches!(step.action, Action::GatherSlots { .. }))
            {
                self.await_end_of_moves(Ok(()));
            }
            return;
        };
        let moved = match self.sim.run(*node, 3 * MOVE_MAX, mover.finish(self.sim.env(*node))) {
            Some(Ok(())) => Ok(()),
            other => Err(format!("a move after healing ends with {other:?}")),
        };
        self.await_end_of_moves(moved);
    }

    fn await_end_of_moves(&mut self, moved: Result<(), String>) {
        self.wait_until(PROGRESS_MAX, CONVERGE_STEP, |run| run.check_moves_are_over().is_ok());
        self.record.audits.report(MOVES_END, self.sim.now(), moved.and(self.check_moves_are_over()));
    }

    fn check_moves_are_over(&self) -> Result<(), String> {
        let states = lock(&self.record.states);
        for (group, state) in &*states {
            if let Some(id) = state.departure().map(|departure| departure.id).or(state.arriving()) {
                return Err(format!("{group} still has a record of {id:?}"));
            }
            if state.slot_table() != states.values().next().and_then(State::slot_table) {
                return Err(format!("{group} has another slot table than the root group"));
            }
        }
        Ok(())
    }
}
