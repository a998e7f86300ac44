//! The end of the clients' steps. The cluster comes to rest, and the oracles compare its state with the history.

use super::layout::replicas_expected;
use super::{Selected, Workload};
use crate::audit::DAMAGE_MARKS;
use crate::chunks::Depth;
use crate::{CLIENTS_MAX, CONVERGE_STEP, ClusterRun, PARTS_CONVERGE_MAX, PARTS_CONVERGE_STEP, PROGRESS_MAX};
use mooseng_core::id::InodeId;
use mooseng_core::random;
use mooseng_core::time::Instant;
use mooseng_meta_state::State;
use mooseng_sim_machine::Fault;
use mooseng_sim_oracle::members::unfinished_change;
use mooseng_sim_oracle::parts::find_mismatch;
use mooseng_sim_oracle::{Fact, FinalChunkServer, FinalReplica, Judge, union};
use mooseng_sim_plan::FaultBudget;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Max time for compaction workers to finish their jobs.
const COMPACTORS_MAX: Duration = Duration::from_secs(10);
/// Max time for the last changes to reach all replicas.
const CONVERGE_MAX: Duration = Duration::from_secs(2);
/// Max time to collect all orphans that are no longer open.
const COLLECTING_MAX: Duration = Duration::from_secs(4);
/// Max time for unsynced data to be written back.
const WRITE_BACK_MAX: Duration = Duration::from_millis(1_500);
/// How long write-back may go on at the limit of map memory, and the longest time between two of its attempts.
const MAP_RETRIES_MAX: Duration = Duration::from_secs(600);
const MAP_RETRY_GAP_MAX: Duration = Duration::from_secs(3);
/// Max time for the final read of all files.
const FINAL_READ_MAX: Duration = Duration::from_secs(30);

struct Steps;

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    (!run.plan.workloads.is_scripted()).then(|| Box::new(Steps) as _)
}

impl Workload for Steps {
    fn heal(&mut self, run: &mut ClusterRun<'_>) {
        // Booting takes a scheduler step. The final check must run in the new incarnation.
        run.run_until(run.faults_end + PROGRESS_MAX);
        for (node, client) in &run.clients {
            let env = run.sim.env(*node);
            run.sim.spawn(*node, "look around", client.clone().final_check(env));
        }
    }

    fn finish(&mut self, run: &mut ClusterRun<'_>) {
        wait_for_calls(run);
        wait_for_replicas(run);
        wait_for_clients(run);
    }

    fn check(&mut self, run: &mut ClusterRun<'_>) {
        let (replicas, stored) = converge(run);
        judge(run, &replicas, &stored);
        if run.has_failed() {
            return;
        }
        run.servers.check_states(&mut run.sim, &run.record);
        check_snapshots(run);
        read_all_files(run);
        check_damage_marks(run);
    }

    /// Permanently stops as many chunk servers as the data tolerates, then reads all files again.
    fn destroy(&mut self, run: &mut ClusterRun<'_>) {
        let mut names = run.chunk_servers.in_service();
        if run.plan.budget == FaultBudget::Beyond || names.is_empty() {
            return;
        }
        // Its loss would be that of two disks.
        if let Some((host, _)) = run.plan.shared_host() {
            names.retain(|name| *name != format!("chunk-{host}"));
        }
        for number in 0..tolerated_losses(run) as u64 {
            let lost = random::once(run.plan.seed, "server lost in the end", 0, number) % names.len() as u64;
            let node = names.remove(lost as usize);
            run.inject(&Fault::Crash { node, restart_ms: None });
        }
        read_all_files(run);
    }
}

/// With several groups, a call may hang while all groups answer others. So it gets the time to exceed its limit.
fn wait_for_calls(run: &mut ClusterRun<'_>) {
    let is_answered =
        |judge: &mut Judge| judge.history().operations().iter().all(|call| call.ended().is_some());
    if run.plan.topology.groups > 1 {
        run.wait_until(PROGRESS_MAX + CONVERGE_STEP, CONVERGE_STEP, |run| run.record.judge(is_answered));
    }
}

/// Waits until all replicas have applied the last changes and the resulting garbage is collected: a
/// heartbeat or two, plus one maintenance round. Also waits for orphans to be collected, which creates
/// more garbage, unless an abandoned session may hold them. Clients that an outage has delayed may still make
/// garbage, so the time limit starts at their last reply.
fn wait_for_replicas(run: &mut ClusterRun<'_>) -> Vec<FinalReplica> {
    let mut progress_at = run.sim.now();
    let mut orphans_before = usize::MAX;
    // The count of replies at the last check, if a client was still at work then.
    let mut replies_before = None;
    let clients_latest = progress_at + CLIENTS_MAX;
    // With one entry per round trip, a follower falls behind a long workload and needs time in proportion.
    let is_throttled = run.plan.knobs.message_bytes_max == 1 && run.plan.knobs.inflight_messages_max == 1;
    let mut lag_before = 0;
    let keeps_trash = !run.record.empties_trash.load(Ordering::Relaxed);
    loop {
        let is_resolved = are_transactions_over(run);
        let replicas = run.servers.inspect(&mut run.sim);
        let is_resolved =
            is_resolved && union(&replicas).is_none_or(|whole| whole.tree.unused_loan().is_none());
        // The leader may commit entries of its own during the inspection.
        let last = |group| run.record.judge(|judge| judge.log(group).last());
        let expected = replicas_expected(run);
        let (now, all) = (run.sim.now(), replicas.len() == expected);
        let caught_up = |replica: &FinalReplica| {
            replica.applied >= last(replica.group)
                && replica.tree.garbage.is_empty()
                && replica.tree.hidden.is_empty()
                && (keeps_trash || replica.tree.trash_records == 0)
        };
        let kept = |replica: &FinalReplica| if keeps_trash { replica.tree.hidden_files.len() } else { 0 };
        let orphans = replicas.iter().map(|replica| replica.tree.orphans().count() - kept(replica)).sum();
        if orphans < orphans_before {
            (orphans_before, progress_at) = (orphans, now);
        }
        let replies = run.record.acknowledged();
        let lag: u64 =
            replicas.iter().map(|replica| last(replica.group).saturating_sub(replica.applied)).sum();
        let catches_up = is_throttled && lag > 0 && lag < lag_before;
        lag_before = lag;
        if (catches_up || replies_before.is_some_and(|before| before < replies)) && now < clients_latest {
            progress_at = now;
        }
        replies_before = (!run.are_clients_idle()).then_some(replies);
        let collecting = orphans > 0 && replicas.iter().all(|replica| clients_own_all_sessions(run, replica));
        let is_stable = |replica: &FinalReplica| unfinished_change(&replica.members, &replicas).is_none();
        let converged =
            all && is_resolved && replicas.iter().all(|replica| caught_up(replica) && is_stable(replica));
        // Orphans left by then count as leaked. Lagging replicas still get their full time.
        let given_up = now >= progress_at + COLLECTING_MAX;
        let converge_max = CONVERGE_MAX + Duration::from_millis(run.plan.knobs.data.grace_ms);
        let wait_max = if collecting { COLLECTING_MAX + converge_max } else { converge_max };
        let done = converged && (!collecting || given_up);
        if done || now >= progress_at + wait_max || run.has_failed() {
            return replicas;
        }
        run.run_until(now + CONVERGE_STEP);
    }
}

fn are_transactions_over(run: &mut ClusterRun<'_>) -> bool {
    let is_over = |state: &State| {
        state.transactions.intents().next().is_none() && state.transactions.commit_records().next().is_none()
    };
    run.plan.topology.groups == 1 || run.servers.copies(&mut run.sim).iter().all(|(.., state)| is_over(state))
}

fn clients_own_all_sessions(run: &ClusterRun<'_>, replica: &FinalReplica) -> bool {
    let held: Vec<_> = run.clients.iter().filter_map(|(_, client)| client.session()).collect();
    replica.tree.sessions.iter().all(|session| held.contains(session))
}

/// If the run has chunk servers, waits until the clients finish their steps and write-back ends.
fn wait_for_clients(run: &mut ClusterRun<'_>) {
    if run.chunk_servers.is_empty() {
        return;
    }
    run.wait_until(CLIENTS_MAX, PARTS_CONVERGE_STEP, ClusterRun::are_clients_idle);
    run.run_until(run.sim.now() + WRITE_BACK_MAX);
    stop_compactors(run);
    wait_for_map_retries(run);
}

/// Waits until no commit meets the limit of map memory any more. Write sets time out one after another, and each
/// attempt leaves new parts to delete.
fn wait_for_map_retries(run: &mut ClusterRun<'_>) {
    let mut denials = 0;
    run.wait_until(MAP_RETRIES_MAX, MAP_RETRY_GAP_MAX, |run| {
        let before = std::mem::replace(&mut denials, run.record.map_denials());
        denials == before
    });
}

/// Stops compaction, so that the state is stable during the final checks.
fn stop_compactors(run: &mut ClusterRun<'_>) {
    let Some(compactors) = run.compactors.clone() else { return };
    compactors.stop();
    run.wait_until(COMPACTORS_MAX, CONVERGE_STEP, |_| compactors.have_stopped());
}

/// Returns the final state of the replicas and chunk servers. Data held by a session may be deleted after
/// the parts have converged, so this repeats until both agree.
fn converge(run: &mut ClusterRun<'_>) -> (Vec<FinalReplica>, Vec<FinalChunkServer>) {
    let latest = run.sim.now() + PARTS_CONVERGE_MAX;
    loop {
        let stored = wait_for_parts(run, latest);
        let replicas = wait_for_replicas(run);
        let late = run.has_failed() || run.sim.now() >= latest;
        if late || stored.is_empty() || parts_match(&replicas, &stored) {
            return (replicas, stored);
        }
    }
}

/// Waits until `latest` at most for repair, garbage collection and scrubbing. Returns each server's
/// parts.
fn wait_for_parts(run: &mut ClusterRun<'_>, latest: Instant) -> Vec<FinalChunkServer> {
    let Some((node, _)) = run.clients.first().filter(|_| !run.chunk_servers.is_empty()) else {
        return Vec::new();
    };
    let node = *node;
    while !run.has_failed() {
        let late = run.sim.now() >= latest;
        let listed = run.chunk_servers.inspect(&mut run.sim, node, Depth::Inventory);
        if late || parts_converged(run, &listed) {
            let bytes = run.chunk_servers.inspect(&mut run.sim, node, Depth::Bytes);
            if late || parts_converged(run, &bytes) {
                return bytes;
            }
        }
        run.run_until(run.sim.now() + PARTS_CONVERGE_STEP);
    }
    Vec::new()
}

fn parts_converged(run: &mut ClusterRun<'_>, stored: &[FinalChunkServer]) -> bool {
    let replicas = run.servers.inspect(&mut run.sim);
    stored.len() == run.chunk_servers.in_service().len() && parts_match(&replicas, stored)
}

fn parts_match(replicas: &[FinalReplica], stored: &[FinalChunkServer]) -> bool {
    if replicas.iter().any(|replica| replica.group != replicas[0].group) {
        return union(replicas).is_none_or(|whole| find_mismatch(&whole, stored).is_none());
    }
    let mut serving = replicas.iter().filter(|replica| replica.serving);
    serving.all(|replica| find_mismatch(replica, stored).is_none())
}

/// Reports each replica's snapshots. Waits first if a replica may be replacing its snapshot.
fn check_snapshots(run: &mut ClusterRun<'_>) {
    // Only an idle replica keeps its snapshot while we read those of all the others.
    run.wait_until(CLIENTS_MAX, PARTS_CONVERGE_STEP, ClusterRun::are_clients_idle);
    let latest = run.sim.now() + CONVERGE_MAX;
    let mut found = run.servers.snapshots(&mut run.sim);
    while !run.has_failed()
        && run.sim.now() < latest
        && found.iter().any(|(.., stored)| stored.defect(false).is_some())
    {
        run.run_until(run.sim.now() + PARTS_CONVERGE_STEP);
        found = run.servers.snapshots(&mut run.sim);
    }
    for (group, node, stored) in &found {
        run.record.report_in(*group, Fact::Snapshots { node: *node, stored });
    }
}

/// The first client reads every file, as a fresh mount would.
fn read_all_files(run: &mut ClusterRun<'_>) {
    let Some((node, client)) = run.clients.first().cloned() else { return };
    if run.has_failed() || run.chunk_servers.is_empty() {
        return;
    }
    let env = run.sim.env(node);
    let finished = run.sim.run(node, FINAL_READ_MAX, client.read_all_files(env));
    if finished != Some(true) {
        // Lost data must produce an error, not a hang.
        let file = InodeId::ROOT;
        let what = "the final read of all files did not finish in time";
        let fact = Fact::Unreadable { client: 0, file, what, promised: true, lost: false, last: true };
        run.record.report(fact);
    }
}

/// All parts are intact by now, so the leader must stop taking any for damaged.
fn check_damage_marks(run: &mut ClusterRun<'_>) {
    if run.plan.budget == FaultBudget::Beyond {
        return;
    }
    let (record, since) = (run.record.clone(), run.sim.now());
    let audits = &record.audits;
    run.wait_until(PARTS_CONVERGE_MAX, PARTS_CONVERGE_STEP, |_| audits.damaged().is_none());
    if let Some((at, part)) = audits.damaged().filter(|(at, _)| *at > since) {
        audits.report(
            DAMAGE_MARKS,
            at,
            Err(format!("the leader still takes the intact {part:?} for damaged")),
        );
    }
}

/// How many server losses every slice tolerates, now that none is under-replicated.
fn tolerated_losses(run: &mut ClusterRun<'_>) -> usize {
    let replicas = run.servers.inspect(&mut run.sim);
    let slices = replicas.iter().filter(|replica| replica.serving).flat_map(|replica| &replica.slices);
    slices.map(|info| usize::from(info.class.parity())).min().unwrap_or(1)
}

fn judge(run: &ClusterRun<'_>, replicas: &[FinalReplica], stored: &[FinalChunkServer]) {
    if run.has_failed() {
        return;
    }
    let alive = (run.plan.topology.servers as usize).saturating_sub(run.servers.dead(&run.sim).len());
    let serving = if run.plan.budget == FaultBudget::Within { alive } else { 0 };
    let at = run.sim.now();
    run.record
        .check(|judge| judge.finish(at, replicas, stored, serving).into_iter().next().map_or(Ok(()), Err));
}
