//! Draws mounts that compete for a few files while their leases are in danger: they are cut off or slow, and the leader
//! changes. In most plans each mount has several threads, so that its own requests cross.

use super::mounts::path;
use super::random_subset;
use crate::{Action, Knobs, NodeName, Plan, PlannedFault, Step, Weights, When};
use mooseng_core::namespace::{
    AttrChange, FileLock, HeldRange, LockKind, LockOwner, LockRange, Op, RenameMode,
};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::Fault;
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

const FAULTS: [(&str, u32); 11] = [
    ("client-isolate", 10),
    ("client-pause", 5),
    ("client-cut", 5),
    ("client-clog", 6),
    ("client-slow-link", 4),
    ("client-reset", 4),
    ("crash-leader", 8),
    ("isolate-leader", 4),
    ("pause-leader", 4),
    ("chunk-pause", 4),
    ("kill-client", 2),
];

/// The kinds of steps of which a plan enables about half.
const OPTIONAL_STEPS: [(&str, u32); 12] = [
    ("append", 8),
    ("follow", 10),
    ("fsync", 8),
    ("open", 4),
    ("getattr", 5),
    ("cut", 3),
    ("chmod", 4),
    ("link", 3),
    ("rename", 4),
    ("unlink", 3),
    ("lock", 16),
    ("unlock", 3),
];
const COMMON_STEPS: [(&str, u32); 4] = [("put", 20), ("get", 10), ("close", 14), ("create", 6)];

const OWNER: LockOwner = LockOwner { kind: LockKind::Fcntl, number: 1 };

impl Plan {
    /// Draws a plan of the scenario `sharing`.
    pub fn sharing(seed: u64) -> Self {
        let rng = &mut random::stream(seed, "plan: sharing", 0, 0);
        let weights = Weights {
            users_ppm: 0,
            late_client_ppm: 0,
            long_cut_ppm: 0,
            faults: FAULTS.to_vec(),
            faults_min: 2,
            faults_max: 8,
            ..Weights::mounts()
        };
        let mut plan = Self::draw(seed, &weights);
        let (knobs, default) = (&mut plan.knobs, Knobs::default());
        (knobs.extent_bytes_max, knobs.sessions_max) = (default.extent_bytes_max, default.sessions_max);
        knobs.clients_caching = plan.clients.len() as u32;
        knobs.cache_lease_ms = *rng.pick(&[300, 1_000, 1_000, 5_000]);
        knobs.data.dirty_age_ms = *rng.pick(&[50, 1_000, 1_000]);
        plan.topology.concurrent = rng.chance(750_000);
        if plan.topology.concurrent {
            knobs.concurrent_steps = *rng.pick(&[1, 2, 3]);
        }
        match rng.below(6) {
            0 => plan.lose_replies(rng),
            1 | 2 => plan.slow_down_uploads(rng),
            _ => {}
        }
        plan.draw_shared_steps(rng);
        plan.with_small_limits("sharing")
    }

    /// The first mount gets no reply until its session has expired.
    fn lose_replies(&mut self, rng: &mut ChaCha8Rng) {
        (self.knobs.session_lifetime_ms, self.knobs.cache_lease_ms) = (2_000, 300);
        let when = When::at(Duration::from_millis(rng.between(700, 1_400)));
        for server in 1..=self.topology.servers {
            let (source, target) = (NodeName::Server(server).to_string(), NodeName::Client(1).to_string());
            self.faults.push(PlannedFault {
                when: when.clone(),
                fault: Fault::Cut { source, target, for_ms: None },
            });
        }
    }

    /// The first mount's write-back takes so long that other faults hit it.
    fn slow_down_uploads(&mut self, rng: &mut ChaCha8Rng) {
        let (when, extra_us) = (When::at(Duration::from_millis(500)), *rng.pick(&[60_000, 200_000]));
        for server in 1..=self.topology.chunk_servers {
            let (source, target) = (NodeName::Client(1).to_string(), NodeName::Chunk(server).to_string());
            let fault = Fault::SlowLink { source, target, extra_us, bytes_per_second: None, for_ms: None };
            self.faults.push(PlannedFault { when: when.clone(), fault });
        }
    }

    fn draw_shared_steps(&mut self, rng: &mut ChaCha8Rng) {
        let (mut kinds, mut weights) = random_subset(&OPTIONAL_STEPS, rng);
        kinds.extend(COMMON_STEPS.map(|(kind, _)| kind));
        weights.extend(COMMON_STEPS.map(|(_, weight)| weight));
        // Locks end with their session, which a program does not notice at once.
        let has_locks = self.topology.concurrent
            && self.knobs.session_lifetime_ms == Knobs::default().session_lifetime_ms;
        let (files, interrupted_ppm) = (rng.between(1, 6), *rng.pick(&[0, 0, 30_000]));
        let threads = u64::from(self.knobs.concurrent_steps);
        for steps in &mut self.clients {
            let count = rng.between(30, 70);
            // A third of the steps wait, and together they fill the safety phase.
            let wait_us_max = 6 * threads * self.faults_end.as_micros() as u64 / count;
            *steps = vec![Step::after(Duration::ZERO, Action::create(path("", "n0")))];
            // A mount stays with a file for a while, as programs do.
            let mut file = 0;
            for _ in 0..count {
                if rng.chance(300_000) {
                    file = rng.below(files);
                }
                let kind = kinds[rng.weighted(&weights)];
                let kind = if kind.ends_with("lock") && !has_locks { "put" } else { kind };
                let wait_us = if rng.chance(333_000) { rng.below(wait_us_max) } else { rng.below(500) };
                let timeout = Duration::from_micros(*rng.pick(&[200, 2_000, 20_000]));
                let is_interrupted = match kind {
                    "lock" => rng.chance(300_000),
                    "unlock" | "close" | "open" => false,
                    _ => rng.chance(interrupted_ppm),
                };
                let step = Step::after(Duration::from_micros(wait_us), action(kind, (file, files), rng));
                steps.push(Step { within: is_interrupted.then_some(timeout), ..step });
            }
        }
    }
}

fn action(kind: &str, (file, files): (u64, u64), rng: &mut ChaCha8Rng) -> Action {
    let (file, other) = (path("", &format!("n{file}")), path("", &format!("n{}", rng.below(files + 1))));
    let length = rng.between(1, 3_000) as u32;
    match kind {
        "put" => Action::Put { file, offset: *rng.pick(&[0, 0, 1_000, 8_000]), length },
        "append" => Action::Append { file, length },
        "get" => Action::Get { file, offset: 0, length: 300_000 },
        "follow" => Action::Follow { file },
        "fsync" => Action::Fsync { file },
        "open" => Action::OpenFile { file },
        "close" => Action::CloseFile { file },
        "getattr" => Action::getattr(other),
        "cut" => Action::Cut { file, size: length.into() },
        "chmod" => Action::setattr(file, AttrChange { mode: Some(0o600), ..AttrChange::default() }),
        "create" => Action::create(file),
        "link" => Action::link(file, other),
        "rename" => Action::rename(other, file, RenameMode::Replace),
        "unlink" => Action::unlink(file),
        "unlock" => Action::Change(Op::Unlock { inode: file, owner: OWNER, range: LockRange::ALL }),
        _ => {
            let held = HeldRange { range: LockRange::ALL, exclusive: rng.chance(500_000), pid: 0 };
            Action::Lock { file, lock: FileLock { owner: OWNER, held }, waits: rng.chance(300_000) }
        }
    }
}
