//! Stages and keys, beside any other workload. That one writes and reads the files, so its oracles hold through every
//! rewrite. The further oracles are in `mooseng_sim_oracle::tiers`.
//!
//! | in `[workloads]` | the operator of each region |
//! |---|---|
//! | `stages` | defines a class, defines it anew, and moves the labels of its pools |
//! | `encryption` | creates and rotates keys, and tries to destroy their old versions |

mod erasure;
mod operator;

use super::{Program, Selected, Workload};
use crate::record::RunRecord;
use crate::site::Site;
use crate::{CLIENTS_MAX, CONVERGE_STEP, ClusterRun};
use mooseng_core::env::Env;
use mooseng_core::id::{GroupId, SliceId};
use mooseng_core::identity::records::CLEAR_KEY_END;
use mooseng_core::probe;
use mooseng_sim_machine::{Fault, NodeId, lock};
use mooseng_sim_model::contents::MARKER;
use mooseng_sim_oracle::queues::Property;
use mooseng_sim_oracle::tiers::{self, KEYS, SEALED, STAGES};
use mooseng_sim_plan::{Encryption, Knobs, NodeRole, Plan};
use operator::{Operator, Step};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Max time without progress. It exceeds the time for which a dead worker keeps its job.
const WAIT_MAX: Duration = Duration::from_secs(90);
const WAIT_STEP: Duration = Duration::from_millis(250);
/// Slices rest if none changes for this long.
const REST: Duration = Duration::from_secs(2);
/// Within this time, a running gateway learns of a new key.
const ANNOUNCEMENT_MAX: Duration = Duration::from_secs(2);
/// Slices must age if no clock is further off.
const CLOCK_ERROR_NS_MAX: u64 = 500_000_000;

struct Tiers {
    /// Begins with the first region.
    operators: Vec<Arc<Operator>>,
}

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    if !run.plan.workloads.has_tiers() {
        return None;
    }
    let records = [vec![run.record.clone()], lock(&run.record.regions).clone()].concat();
    let all = records.into_iter().zip(1..).map(|(record, number)| Operator::new(run, Site(number), record));
    let operators = all.filter(|operator| operator.plan.workloads.has_tiers()).map(Arc::new).collect();
    Some(Box::new(Tiers { operators }))
}

/// Follows each command of each group. One of the root group may have destroyed the key of any other.
pub(crate) fn check_keys(record: &RunRecord, group: GroupId) {
    let states = lock(&record.states);
    let Some(root) = states.get(&GroupId::ROOT).filter(|root| root.keys.key_changes() > 0) else { return };
    let erased = *lock(&record.erased_key);
    let mut affected =
        states.values().filter(|state| group == GroupId::ROOT || state.layout.group() == group);
    if let Err(what) = affected.try_for_each(|state| tiers::check_keys(root, state, erased)) {
        record.fail(KEYS.0, KEYS.1, what);
    }
}

impl Workload for Tiers {
    fn set_up(&mut self, run: &mut ClusterRun<'_>) {
        let workloads = run.plan.workloads;
        run.without_faults(|run| {
            // Buggify points drop connections and depose leaders. The operator meets them after the set-up.
            let fire_ppm = run.sim.replace_buggify_rate(0);
            for operator in &self.operators {
                complete(run, operator, STAGES, Operator::set_up);
            }
            run.sim.replace_buggify_rate(fire_ppm);
            if workloads.has_volumes() && workloads.encryption == Encryption::FromStart {
                run.run_for(ANNOUNCEMENT_MAX);
            }
        });
    }

    fn program(&self, _: &ClusterRun<'_>, machine: usize) -> Option<Program> {
        let operator = self.operators[0].clone();
        let program = move |env: &Env| operator.start(env);
        (machine == 0).then(|| Arc::new(program) as _)
    }

    fn start(&mut self, run: &mut ClusterRun<'_>) {
        for operator in &self.operators[1..] {
            operator.start(&run.sim.env(node_of(run, operator)));
        }
    }

    /// The journals still have most of their entries.
    fn heal(&mut self, run: &mut ClusterRun<'_>) {
        self.search_disks(run);
    }

    fn finish(&mut self, run: &mut ClusterRun<'_>) {
        let has_ended = |_: &ClusterRun<'_>| self.operators.iter().all(|one| !one.is_working.load(Relaxed));
        run.wait_until(WAIT_MAX, CONVERGE_STEP, has_ended);
        if !run.record.has_one_history() {
            return;
        }
        for operator in &self.operators {
            complete(run, operator, KEYS, Operator::finish);
        }
        if !has_free_workers(run.plan) {
            return;
        }
        run.wait_until(CLIENTS_MAX, CONVERGE_STEP, ClusterRun::are_clients_idle);
        self.wait_for_rest(run);
        for operator in &self.operators {
            complete(run, operator, KEYS, Operator::destroy_unused);
        }
    }

    fn destroy(&mut self, run: &mut ClusterRun<'_>) {
        self.search_disks(run);
        let workloads = run.plan.workloads;
        // The other scripts go on, and their oracles know no unreadable file.
        if workloads.copies && !(workloads.hosts || workloads.exports || workloads.backups) {
            complete(run, &self.operators[0], KEYS, Operator::check_erasure);
        }
    }
}

/// Must all rewrites end? Hostile workers keep their jobs, and a drain may leave too few disks.
fn has_free_workers(plan: &Plan) -> bool {
    plan.knobs.data.compaction_busy_permille > 0
        && plan.knobs.extent_bytes_max >= Knobs::default().extent_bytes_max
        && !plan.workloads.exports
        && !plan.has_drains()
}

fn has_right_clocks(plan: &Plan) -> bool {
    let changes_clock = |fault: &Fault| matches!(fault, Fault::WallStep { .. } | Fault::WallFreeze { .. });
    !plan.workloads.hosts
        && plan.machine.clock.wall_error_ns <= CLOCK_ERROR_NS_MAX
        && !plan.faults.iter().any(|planned| changes_clock(&planned.fault))
}

/// The operator's machine. That of a client with steps boots only after the set-up.
fn node_of(run: &ClusterRun<'_>, operator: &Operator) -> NodeId {
    let named = |role| run.sim.node(&operator.site.node(role, 1).to_string());
    let client = named(NodeRole::Client).filter(|node| run.sim.is_up(*node));
    client.or(named(NodeRole::Chunk)).expect("the plan has chunk servers")
}

/// Repeats a task of the operator until it succeeds.
fn complete<F>(
    run: &mut ClusterRun<'_>,
    operator: &Arc<Operator>,
    property: Property,
    task: fn(Arc<Operator>, Env) -> F,
) where
    F: Future<Output = Step> + Send + 'static,
{
    let latest = run.sim.now() + WAIT_MAX;
    while !run.has_failed() {
        let node = node_of(run, operator);
        let result = run.run_task(node, WAIT_MAX, task(operator.clone(), run.sim.env(node)));
        match result.unwrap_or_else(|| Err("it hangs".into())) {
            Ok(()) => return,
            Err(error) if run.sim.now() >= latest => {
                operator.fail(property, format!("a command fails without a fault: {error}"));
            }
            Err(_) => run.run_for(WAIT_STEP),
        }
    }
}

impl Tiers {
    fn wait_for_rest(&self, run: &mut ClusterRun<'_>) {
        let mut fewest = usize::MAX;
        let mut progress_at = run.sim.now();
        let mut changed_at = progress_at;
        let mut before = BTreeSet::new();
        while !run.has_failed() {
            let now = run.sim.now();
            let (stored, unfinished) = self.survey(has_right_clocks(run.plan));
            if !stored.is_subset(&before) {
                changed_at = now;
            }
            if unfinished.is_empty() && now >= changed_at + REST {
                probe!("all slices rest in their stage");
                return;
            }
            // Compaction makes progress, too.
            if unfinished.len() + stored.len() < fewest {
                fewest = unfinished.len() + stored.len();
                progress_at = now;
            }
            if now >= progress_at + WAIT_MAX {
                let what = unfinished.first().map_or("the workers never stop storing slices", String::as_str);
                self.operators[0].fail(STAGES, what.to_owned());
            }
            before = stored;
            run.run_for(WAIT_STEP);
        }
    }

    /// The slices of all regions, and what is wrong with them.
    fn survey(&self, is_aged: bool) -> (BTreeSet<(Site, SliceId)>, Vec<String>) {
        let mut stored = BTreeSet::new();
        let mut unfinished = Vec::new();
        for operator in &self.operators {
            let site = operator.site;
            let states = lock(&operator.record.states);
            stored.extend(
                states.values().flat_map(|state| state.data.referred()).map(|(slice, _)| (site, slice)),
            );
            let found =
                states.values().flat_map(|state| tiers::unfinished(&states[&GroupId::ROOT], state, is_aged));
            unfinished.extend(found.map(|what| format!("in {site}, {what}")));
        }
        (stored, unfinished)
    }

    fn search_disks(&self, run: &ClusterRun<'_>) {
        const { assert!(u64::from_le_bytes(*MARKER) == u64::from_le_bytes(*mooseng_sim_regions::model::MARKER)) };
        let key = (CLEAR_KEY_END.first_chunk().expect("it has 8 bytes"), "a clear key");
        let secrets = match run.plan.workloads.encryption {
            Encryption::None => Vec::new(),
            Encryption::Later => vec![key],
            Encryption::FromStart => vec![key, (MARKER, "contents of a file")],
        };
        for operator in &self.operators {
            let names = NodeRole::ALL.into_iter().flat_map(|role| run.plan.nodes_in(operator.site.0, role));
            let loggers = run.loggers.iter().flat_map(|loggers| &loggers.all).map(|logger| logger.node);
            for node in names.filter_map(|name| run.sim.node(&name)).chain(loggers) {
                for (word, what) in &secrets {
                    if let Some(path) = run.sim.find_on_disk(node, word) {
                        operator.fail(SEALED, format!("{} has {what} in {path}", run.sim.name(node)));
                    }
                }
            }
        }
    }
}
