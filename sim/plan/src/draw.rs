//! Expands a seed into a plan. Each decision has its own random stream, so changing one does not affect the
//! others.

pub mod acls;
mod attacks;
mod backup;
mod churn;
mod clocks;
mod coincidences;
mod copies;
mod deadline;
mod distance;
mod drains;
mod evictions;
mod exports;
mod faults;
mod files;
mod full_disks;
mod groups;
mod history;
mod hosts;
mod hung_disks;
mod idle;
mod impairments;
pub(crate) mod kinds;
mod late_client;
mod layout;
mod limits;
mod long_cut;
mod metalogger;
mod mixed;
mod mounts;
mod moves;
mod neighbours;
mod objects;
mod old_names;
mod operators;
mod outages;
mod overlay;
mod preemption;
mod probes;
pub mod quotas;
mod races;
mod recovery;
mod regions;
mod repair_batches;
mod repairs;
mod scenes;
mod shared_host;
mod sharing;
mod slots;
mod spares;
mod steps;
mod streams;
mod stripes;
pub mod tiers;
mod write_behind;

use crate::{Action, DataKnobs, FaultBudget, Knobs, Plan, Step, StepPath, Topology, Weights};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::MachineConfig;
use std::time::Duration;

/// Shorter journal segments occur only in simulation: the largest change does not fit in them.
const LONG_SEGMENT_BYTES: u64 = 256 << 10;

impl Plan {
    /// Draws the plan for a seed. It stays the same as long as the weights and this code do.
    pub fn draw(seed: u64, weights: &Weights) -> Self {
        let rng = |purpose: &str| random::stream(seed, purpose, 0, 0);
        let servers: Vec<u32> = weights.servers.iter().map(|(_, weight)| *weight).collect();
        let servers = weights.servers[rng("plan: servers").weighted(&servers)].0;
        let mut knob_rng = rng("plan: knobs");
        let mut machine_rng = rng("plan: machine");
        let mut plan = Self {
            topology: Topology { servers, ..chunk_servers(seed, weights) },
            budget: weights.budget,
            schedules: vec![random::once(seed, "plan: schedule", 0, 0)],
            faults_end: weights.faults_end,
            end: weights.end,
            ..Self::quiet(&weights.story, seed)
        };
        let ordinary = rng("plan: ordinary").chance(weights.ordinary);
        if !ordinary && !knob_rng.chance(weights.default_knobs) {
            plan.knobs = Knobs::draw(&mut knob_rng);
        }
        if !ordinary && !machine_rng.chance(weights.calm_machine) {
            plan.machine = MachineConfig::draw(&mut machine_rng);
            plan.machine.draw_step_cost(&mut rng("plan: step cost"));
        }
        if weights.budget == FaultBudget::Beyond {
            // Checkpoints are the states that a disk can be rolled back to.
            let every = [250_000_000, 1_000_000_000, 3_000_000_000];
            plan.machine.disk.checkpoint_every_ns = *rng("plan: checkpoints").pick(&every);
        }
        if plan.topology.chunk_servers > 0 {
            plan.draw_data_knobs();
            plan.clients =
                if weights.mounts { mounts::draw(seed, weights) } else { files::draw(seed, weights) };
        } else {
            // No client reads parts here, and a long grace period would delay the end of every run.
            plan.knobs.data.grace_ms = *rng("plan: grace").pick(&[0, 500]);
            plan.clients = steps::draw(seed, weights);
            if plan.knobs.segment_bytes < LONG_SEGMENT_BYTES {
                steps::shorten_values(&mut plan.clients);
            }
        }
        let clients = plan.clients.len() as u64;
        plan.knobs.draw_caching(clients, ordinary, &mut rng("plan: caching"));
        let has_late_client = rng("plan: late client share").chance(weights.late_client_ppm);
        if !ordinary {
            plan.knobs.draw_extents(&mut rng("plan: extents"));
            let spares_ppm = if has_late_client { late_client::SPARES_PPM } else { weights.spares_ppm };
            spares::draw(&mut plan, weights, spares_ppm);
            if weights.deaths {
                // Long enough for every server that is still alive to be heard again.
                plan.knobs.voter_dead_ms = plan.faults_end.as_millis() as u64 + 3_000;
            }
        }
        if has_late_client {
            late_client::add(&mut plan, &mut rng("plan: late client"));
        }
        if weights.mounts {
            mounts::adjust_knobs(&mut plan, &mut rng("plan: mounts"));
            plan.knobs.data.draw_access_times(&mut rng("plan: access times"));
        }
        plan.knobs.sessions_max = sessions_max(&plan, &mut rng("plan: sessions"));
        plan.faults = faults::draw(seed, weights, &plan);
        if rng("plan: long cut share").chance(weights.long_cut_ppm) {
            long_cut::add(&mut plan, &mut rng("plan: long cut"));
        }
        if weights.concurrent && rng("plan: calm").chance(500_000) {
            plan.make_calm();
        }
        if weights.concurrent {
            races::add_scenes(&mut plan.clients, &mut rng("plan: races"));
        }
        if may_limit_maps(&plan, &mut rng("plan: map memory share")) {
            plan.knobs.draw_map_memory(&mut rng("plan: map memory"));
        }
        plan.add_storage_scenes(weights);
        plan
    }

    fn draw_data_knobs(&mut self) {
        let rng = |purpose: &str| random::stream(self.seed, purpose, 0, 0);
        let mut data = DataKnobs::draw(&mut rng("plan: data knobs"));
        data.draw_pressure(&mut rng("plan: back pressure"));
        data.draw_inline(&mut rng("plan: inline slices"));
        if self.knobs.segment_bytes < LONG_SEGMENT_BYTES {
            data.inline_bytes_max = data.inline_bytes_max.min(1_000);
        }
        self.knobs.data = data;
    }

    /// Adds what only some seeds enable. The other seeds keep their plans.
    fn add_storage_scenes(&mut self, weights: &Weights) {
        if self.topology.chunk_servers > 0 && !weights.mounts {
            repair_batches::draw(self);
            old_names::draw(self);
        }
        self.knobs.allow_for_slow_deletion();
        neighbours::draw(self, weights);
        faults::sort(&mut self.faults);
    }
}

/// May the plan have little map memory, so that writes wait or fail with ENOSPC?
fn may_limit_maps(plan: &Plan, rng: &mut impl Rng) -> bool {
    if plan.topology.concurrent {
        // Calm races expect every write to succeed.
        return !plan.is_calm();
    }
    // Ordinary plans keep their default knobs, because their timings are checked.
    plan.topology.chunk_servers > 0 && !plan.is_ordinary() && rng.chance(500_000)
}

fn chunk_servers(seed: u64, weights: &Weights) -> Topology {
    let mut rng = random::stream(seed, "plan: chunk servers", 0, 0);
    let count = rng.between(u64::from(weights.chunk_servers_min), u64::from(weights.chunk_servers_max));
    let racks = *rng.pick(&[1, 2, 3, 6]);
    let default = Topology::default();
    let (mounts, concurrent) = (weights.mounts, weights.concurrent);
    if count == 0 {
        default
    } else {
        Topology { chunk_servers: count as u32, racks, mounts, concurrent, ..default }
    }
}

/// Draws the session limit. With a short session lifetime it may be barely above the number of clients,
/// because abandoned sessions expire in time.
fn sessions_max(plan: &Plan, rng: &mut impl Rng) -> u64 {
    const LIFETIME_SHORT_MS: u64 = 2_000;
    // The final check uses one more mount.
    let workers = if plan.knobs.data.compaction_busy_permille > 0 { plan.topology.chunk_servers } else { 0 };
    let clients = plan.clients.len() as u64 + u64::from(plan.topology.mounts) + u64::from(workers);
    if plan.knobs.session_lifetime_ms > LIFETIME_SHORT_MS || rng.chance(500_000) {
        return plan.knobs.sessions_max;
    }
    clients + rng.below(3)
}

/// The index of the first step that is due after `time`, assuming instant replies.
fn first_due_after(steps: &[Step], time: Duration) -> usize {
    let mut due = Duration::ZERO;
    let later = steps.iter().position(|step| {
        due += step.wait + Duration::from_millis(step.action.join_ms().unwrap_or(0).into());
        due > time
    });
    later.unwrap_or(steps.len())
}

/// Draws fsync with a probability of `fsync_ppm`, and otherwise close. Both make a file's data durable.
fn fsync_or_close(file: &StepPath, fsync_ppm: u32, rng: &mut impl Rng) -> Action {
    let file = file.clone();
    if rng.chance(fsync_ppm) { Action::Fsync { file } } else { Action::CloseFile { file } }
}

/// The waits between steps, in bursts and pauses. On average, the steps fill the safety phase.
struct Pace {
    burst_ppm: u32,
    pause_micros_max: u64,
}

impl Pace {
    /// `sequences` lists of steps wait independently, and have `steps` steps in all.
    fn draw(weights: &Weights, steps: u64, sequences: u64, rng: &mut impl Rng) -> Self {
        let burst_ppm = *rng.pick(&weights.bursts);
        let pauses = (steps * u64::from(1_000_000 - burst_ppm) / 1_000_000).max(1);
        let span = weights.faults_end.as_micros() as u64;
        Self { burst_ppm, pause_micros_max: (2 * span * sequences / pauses).max(2) }
    }

    fn wait_micros(&self, rng: &mut impl Rng) -> u64 {
        if rng.chance(self.burst_ppm) { rng.below(2_000) } else { rng.below(self.pause_micros_max) }
    }
}

/// Swarm testing: disables a random subset of the kinds by zeroing their weights, but never all of them.
fn random_subset(kinds: &[(&'static str, u32)], rng: &mut impl Rng) -> (Vec<&'static str>, Vec<u32>) {
    let mut weights: Vec<u32> =
        kinds.iter().map(|(_, weight)| if rng.chance(500_000) { *weight } else { 0 }).collect();
    if weights.iter().all(|weight| *weight == 0) {
        weights = kinds.iter().map(|(_, weight)| *weight).collect();
    }
    (kinds.iter().map(|(kind, _)| *kind).collect(), weights)
}
