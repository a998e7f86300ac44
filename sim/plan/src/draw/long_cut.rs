//! Draws a network cut that outlasts sessions, leases, deadlines and the time until a chunk server counts as
//! lost. The other faults last a few seconds at most.
//!
//! The plan pauses in the middle of the cut. So clients work when it begins and when it ends, and the time
//! between costs little.

use super::first_due_after;
use crate::{Action, NodeName, Plan, PlannedFault, Step, When};
use mooseng_core::random::Rng;
use mooseng_sim_machine::Fault;
use std::time::Duration;

const CUT_MS_MIN: u64 = 30_000;
/// For how long steps and faults go on after the cut begins, and before it ends.
const OVERLAPS_MS: [u64; 3] = [100, 500, 1_200];

pub(super) fn add(plan: &mut Plan, rng: &mut impl Rng) {
    let cut_ms = CUT_MS_MIN.max(plan.knobs.session_lifetime_ms) + rng.between(1_000, 10_000);
    let (first_ms, last_ms) = (*rng.pick(&OVERLAPS_MS), *rng.pick(&OVERLAPS_MS));
    let start_ms = rng.between(1_000, plan.faults_end.as_millis() as u64 - first_ms - last_ms);
    insert_pause(plan, start_ms + first_ms, cut_ms - first_ms - last_ms);
    let when = When::at(Duration::from_millis(start_ms));
    let fault = cut(plan, Some(cut_ms), rng);
    plan.faults.push(PlannedFault { when, fault });
}

/// Delays everything that is due after `start_ms`.
fn insert_pause(plan: &mut Plan, start_ms: u64, pause_ms: u64) {
    let (start, pause) = (Duration::from_millis(start_ms), Duration::from_millis(pause_ms));
    plan.faults_end += pause;
    plan.end += pause;
    for PlannedFault { when, .. } in &mut plan.faults {
        if when.after.is_none() && when.wait > start {
            when.wait += pause;
        }
    }
    for steps in &mut plan.clients {
        let index = first_due_after(steps, start);
        if let Some(Step { action: Action::Join { ms }, .. }) = steps.get_mut(index) {
            *ms += pause_ms as u32;
        } else {
            let resume = Action::WaitUntil { ms: (start_ms + pause_ms) as u32 };
            steps.insert(index, Step::after(Duration::ZERO, resume));
        }
    }
}

/// Cuts a node off from all others, from all servers of one kind, or in one direction from the leader. Or
/// separates the metadata servers from all other nodes.
fn cut(plan: &Plan, for_ms: Option<u64>, rng: &mut impl Rng) -> Fault {
    let names = |name: fn(u32) -> NodeName, count: u32| -> Vec<String> {
        (1..=count).map(|number| name(number).to_string()).collect()
    };
    let servers = names(NodeName::Server, plan.topology.servers + plan.topology.spares);
    let chunk_servers = names(NodeName::Chunk, plan.topology.chunk_servers);
    let clients = names(NodeName::Client, plan.clients.len() as u32);
    let leader = "leader".to_owned();
    let node = match rng.below(6) {
        0 => leader.clone(),
        1 => rng.pick(&servers).clone(),
        2 | 3 if !chunk_servers.is_empty() => rng.pick(&chunk_servers).clone(),
        _ => rng.pick(&clients).clone(),
    };
    let is_client = clients.contains(&node);
    let is_metadata_server = !is_client && !chunk_servers.contains(&node);
    match rng.below(8) {
        0 => Fault::Partition { left: servers, right: [clients, chunk_servers].concat(), for_ms },
        1 | 2 if is_metadata_server => Fault::Partition { left: vec![node], right: clients, for_ms },
        1 | 2 => Fault::Partition { left: vec![node], right: servers, for_ms },
        3 if is_client && !chunk_servers.is_empty() => {
            Fault::Partition { left: vec![node], right: chunk_servers, for_ms }
        }
        4 if !is_metadata_server || plan.topology.servers > 1 => {
            let other = if is_metadata_server { "follower-1".to_owned() } else { node };
            let (source, target) = if rng.chance(500_000) { (leader, other) } else { (other, leader) };
            Fault::Cut { source, target, for_ms }
        }
        _ => Fault::Isolate { node, for_ms },
    }
}
