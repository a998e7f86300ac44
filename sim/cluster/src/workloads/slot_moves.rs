//! Operators who keep moving the slots that are in use, and the check that moves work and end after healing.

use super::{Program, Selected, Workload};
use crate::audit::MOVES_END;
use crate::monitor::Monitor;
use crate::record::RunRecord;
use crate::roster::Roster;
use crate::servers::{operator, versions};
use crate::{CONVERGE_STEP, ClusterRun, PROGRESS_MAX};
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::{GroupId, InodeId, SLOTS};
use mooseng_core::random::Rng;
use mooseng_meta_state::slots::TARGET_IS_FULL;
use mooseng_meta_state::{Departure, State};
use mooseng_net::hosts::{LeaderError, LeaderRoute};
use mooseng_net::proto::slot_moves::{MoveSlotsRequest, SlotBalanceRequest, SlotMovesClient};
use mooseng_net::rpc::ChannelConfig;
use mooseng_sim_machine::{Simulated, lock};
use mooseng_sim_oracle::slots::{SlotContents, SlotsMoved};
use mooseng_sim_plan::{Action, WIRE_VERSION};
use std::sync::Arc;
use std::time::Duration;

const CALL_MAX: Duration = Duration::from_secs(2);
/// How long after healing a move may take, with retries.
const MOVE_MAX: Duration = Duration::from_secs(20);

#[derive(Clone)]
struct SlotMover {
    roster: Roster,
    groups: Vec<GroupId>,
    /// With 0, only the steps of clients move slots.
    pause_ms: u64,
    monitor: Arc<Monitor>,
}

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    let mover = SlotMover {
        roster: run.roster.clone(),
        groups: (1..=run.plan.topology.groups.into()).map(GroupId).collect(),
        pause_ms: run.plan.knobs.slot_move_ms,
        monitor: run.monitor.clone(),
    };
    let mut steps = run.plan.clients.iter().flatten();
    let has_moves = mover.pause_ms > 0 || steps.any(|step| matches!(step.action, Action::GatherSlots { .. }));
    (mover.groups.len() > 1 && has_moves).then(|| Box::new(mover) as _)
}

impl Workload for SlotMover {
    fn program(&self, _run: &ClusterRun<'_>, machine: usize) -> Option<Program> {
        let mover = self.clone();
        let program = move |env: &Env| env.spawn("slot mover", mover.clone().run(env.clone()));
        (machine < 2 && self.pause_ms > 0).then(|| Arc::new(program) as _)
    }

    /// G9: a move succeeds after healing, no record of a move remains, and all groups have the same slot table.
    fn finish(&mut self, run: &mut ClusterRun<'_>) {
        // The recorded states are those of groups that a recovery has replaced.
        if !run.record.has_one_history() {
            return;
        }
        let Some(&node) = run.machines.first() else { return };
        self.groups = run.plan.final_groups();
        if self.pause_ms > 0 {
            let moved = match run.sim.run(node, 3 * MOVE_MAX, self.clone().move_last(run.sim.env(node))) {
                Some(Ok(())) => Ok(()),
                other => Err(format!("a move after healing ends with {other:?}")),
            };
            run.record.audits.report(MOVES_END, run.sim.now(), moved);
        }
        run.wait_until(PROGRESS_MAX, CONVERGE_STEP, |run| check_moves_are_over(run).is_ok());
        run.record.audits.report(MOVES_END, run.sim.now(), check_moves_are_over(run));
    }
}

impl SlotMover {
    fn route(&self, env: &Env, timeout: Duration) -> LeaderRoute {
        let config = ChannelConfig { versions: versions(WIRE_VERSION), ..ChannelConfig::default() };
        LeaderRoute::new(&env.acting_as(operator()), self.roster.addresses(..), config, timeout)
            .dividing_timeout()
    }

    /// Moves slots until the faults heal.
    async fn run(self, env: Env) {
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
        let used = states
            .iter()
            .flat_map(|(group, state)| state.namespace.attrs().map(|attr| (*group, attr.inode.slot())));
        let mut used: Vec<_> = used.collect();
        used.push((GroupId::ROOT, InodeId::ROOT.slot()));
        let (source, first) = *rng.pick(&used);
        let mut slots = vec![first.get().into(), rng.below(SLOTS.into()) as u32];
        slots.extend((0..rng.below(4)).map(|_| u32::from(rng.pick(&used).1.get())));
        let others = Vec::from_iter(self.groups.iter().copied().filter(|group| *group != source));
        let target = if others.is_empty() { source } else { *rng.pick(&others) };
        MoveSlotsRequest { source: source.0, target: target.0, slots }
    }

    /// Stops the balancer, so that the final state is stable, and moves slots once more.
    async fn move_last(self, env: Env) -> Result<(), LeaderError> {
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

pub(super) async fn move_slots(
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
pub(crate) fn report(record: &RunRecord, departure: &Departure, [before, after]: [&State; 2]) {
    let (group, target, slots) = (after.layout.group(), departure.target, departure.slots());
    let contents = SlotContents::of(if group == target { after } else { before }, &slots);
    let (moved, now) = (SlotsMoved { group, index: after.applied(), target, slots, contents }, record.now());
    record.check(|judge| judge.slots_moved(now, &moved));
}

fn check_moves_are_over(run: &ClusterRun<'_>) -> Result<(), String> {
    let states = lock(&run.record.states);
    for (group, state) in &*states {
        if let Some(id) =
            state.moves.departure(&state.layout).map(|departure| departure.id).or(state.moves.arriving())
        {
            return Err(format!("{group} still has a record of {id:?}"));
        }
        let Some(root) = states.values().next() else { continue };
        if state.layout.slot_table() != root.layout.slot_table() {
            let moved = state.layout.slot_table().moved().chain(root.layout.slot_table().moved());
            let mut lines =
                moved.map(|(slot, _)| (slot, state.layout.ownership(slot), root.layout.ownership(slot)));
            let line = lines.find(|(_, own, of_root)| own != of_root);
            return Err(format!("{group} has another slot table than the root group: {line:?}"));
        }
    }
    Ok(())
}
