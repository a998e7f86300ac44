//! The ranges and probabilities used to draw plans. Each seed disables some kinds of operations and faults
//! (swarm testing), which makes rare combinations of the others common.

use super::draw::kinds;
use crate::FaultBudget;
use std::time::Duration;

/// Fault kinds and their weights.
const FAULTS: [(&str, u32); 43] = [
    ("crash", 14),
    ("crash-leader", 10),
    ("crash-at-operation", 12),
    ("crash-at-promise", 12),
    ("crash-at-snapshot", 5),
    ("restarted-voters", 6),
    ("crash-all", 4),
    ("kill", 6),
    ("pause", 8),
    ("suspend", 3),
    ("slow-cpu", 2),
    ("cut", 6),
    ("partition", 10),
    ("isolate", 6),
    ("clog", 4),
    ("drop-large", 3),
    ("slow-link", 4),
    ("reset", 4),
    ("corrupt", 3),
    ("drift", 2),
    ("wall-step", 3),
    ("wall-freeze", 2),
    ("disk-full", 4),
    ("disk-slow", 3),
    ("disk-stall", 3),
    ("sync-fails", 3),
    ("latent-error", 2),
    ("damaged-restart", 5),
    ("bit-rot", 2),
    ("misdirected-write", 5),
    ("misdirected-read", 2),
    ("swap-disks", 1),
    ("empty", 3),
    ("absent-client", 8),
    ("kill-client", 4),
    ("send-only-leader", 5),
    ("long-leader-pause", 5),
    ("kill-at-reply", 4),
    ("membership-change", 3),
    ("damaged-snapshot", 3),
    ("version", 3),
    ("malformed", 3),
    ("half-open", 5),
];

/// File data operations. Most expand to several steps.
const FILE_OPERATIONS: [(&str, u32); 13] = [
    ("hand-over", 10),
    ("put", 24),
    ("get", 20),
    ("fsync", 10),
    ("close", 12),
    ("open", 6),
    ("cut", 5),
    ("save", 5),
    ("storm", 3),
    ("remove", 2),
    ("append", 4),
    ("update", 4),
    ("rewrite", 4),
];

/// Faults for a full cluster. The prefix `chunk-` targets a chunk server, and `client-` a client machine.
const CLUSTER_FAULTS: [(&str, u32); 63] = [
    ("crash", 3),
    ("crash-leader", 5),
    ("crash-all", 2),
    ("crash-at-operation", 3),
    ("kill", 2),
    ("pause", 3),
    ("suspend", 2),
    ("cut", 3),
    ("isolate", 3),
    ("partition", 3),
    ("reset", 2),
    ("corrupt", 2),
    ("drop-large", 2),
    ("slow-link", 2),
    ("disk-stall", 2),
    ("disk-full", 1),
    ("absent-client", 5),
    ("kill-client", 4),
    ("chunk-crash", 12),
    ("chunk-crash-all", 8),
    ("chunk-crash-at-commit", 5),
    ("chunk-crash-at-operation", 12),
    ("chunk-kill", 5),
    ("chunk-pause", 6),
    ("chunk-suspend", 3),
    ("chunk-slow-cpu", 2),
    ("chunk-cut", 6),
    ("chunk-isolate", 5),
    ("chunk-clog", 3),
    ("chunk-slow-link", 4),
    ("chunk-reset", 4),
    ("chunk-corrupt", 4),
    ("chunk-disk-full", 5),
    ("chunk-disk-slow", 3),
    ("chunk-disk-stall", 3),
    ("chunk-sync-fails", 4),
    ("chunk-latent-error", 4),
    ("chunk-bit-rot", 8),
    ("chunk-misdirected-write", 5),
    ("chunk-misdirected-read", 4),
    ("chunk-empty", 5),
    ("version", 2),
    ("malformed", 2),
    ("half-open", 2),
    ("drift", 1),
    ("wall-step", 1),
    ("wall-freeze", 1),
    ("swap-disks", 2),
    ("chunk-version", 3),
    ("chunk-malformed", 3),
    ("chunk-half-open", 4),
    ("chunk-drift", 2),
    ("chunk-wall-step", 1),
    ("chunk-wall-freeze", 1),
    ("chunk-swap-disks", 3),
    ("client-version", 3),
    ("client-malformed", 2),
    ("client-half-open", 3),
    ("client-drift", 2),
    ("client-wall-step", 2),
    ("client-wall-freeze", 1),
    ("client-slow-cpu", 1),
    ("client-slow-link", 2),
];

/// Faults for a cluster whose clients are mounts.
const MOUNT_FAULTS: [(&str, u32); 16] = [
    ("crash", 3),
    ("crash-leader", 4),
    ("pause", 3),
    ("cut", 3),
    ("isolate", 3),
    ("partition", 2),
    ("reset", 3),
    ("slow-link", 2),
    ("disk-stall", 2),
    ("absent-client", 6),
    ("kill-client", 4),
    ("chunk-crash", 5),
    ("chunk-pause", 3),
    ("chunk-cut", 4),
    ("chunk-isolate", 3),
    ("chunk-disk-stall", 2),
];

/// Mutations only, so that some client always has one pending.
const CHANGES: [(&str, u32); 5] = [("mkdir", 4), ("create", 6), ("unlink", 6), ("rmdir", 4), ("rename", 3)];

/// The kinds that only a run beyond the budget draws.
const UNDETECTABLE_FAULTS: [(&str, u32); 3] = [("sync-lies", 6), ("rollback", 6), ("clock-jump", 4)];

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Weights {
    pub story: String,
    pub budget: FaultBudget,
    /// Pairs of a metadata server count and its weight.
    pub servers: Vec<(u32, u32)>,
    /// Probability in ppm that there are spare servers and an operator who swaps them in, and max spares.
    pub spares_ppm: u32,
    pub spares_max: u32,
    /// The number of chunk servers. If there are any, clients read and write file data.
    pub chunk_servers_min: u32,
    pub chunk_servers_max: u32,
    /// Whether clients are mounts, and whether the mounts run concurrently.
    pub mounts: bool,
    pub concurrent: bool,
    /// Probability in ppm that several users work through the mounts.
    pub users_ppm: u32,
    pub clients_min: u64,
    pub clients_max: u64,
    /// Probability in ppm that one more client joins late.
    pub late_client_ppm: u32,
    /// Steps of all clients together.
    pub steps_min: u64,
    pub steps_max: u64,
    /// The kinds of operations to draw from.
    pub operations: Vec<(&'static str, u32)>,
    /// Probabilities in ppm that a step closely follows the previous one. Each plan picks one.
    pub bursts: Vec<u32>,
    pub faults_min: u64,
    pub faults_max: u64,
    /// How long a fault lasts.
    pub fault_span_min: Duration,
    pub fault_span_max: Duration,
    /// The earliest time of a time-triggered fault.
    pub faults_begin: Duration,
    pub faults_end: Duration,
    pub end: Duration,
    /// The kinds of faults to draw from.
    pub faults: Vec<(&'static str, u32)>,
    /// Probability in ppm of one network cut that outlasts a session.
    pub long_cut_ppm: u32,
    /// Whether a minority of the metadata servers dies for good.
    pub deaths: bool,
    /// Probability in ppm that a milestone triggers a fault instead of a time.
    pub milestone_ppm: u32,
    /// Probability in ppm of an ordinary plan (all defaults), whose timings are also checked.
    pub ordinary: u32,
    /// For the other plans: the probabilities in ppm of default knobs and of a calm machine.
    pub default_knobs: u32,
    pub calm_machine: u32,
}

impl Weights {
    /// Everything drawn from the seed.
    pub fn swarm() -> Self {
        Self {
            story: "swarm".to_owned(),
            budget: FaultBudget::Within,
            servers: vec![(3, 8), (5, 2), (1, 1)],
            spares_ppm: 150_000,
            spares_max: 2,
            chunk_servers_min: 0,
            chunk_servers_max: 0,
            mounts: false,
            concurrent: false,
            users_ppm: 0,
            clients_min: 2,
            clients_max: 4,
            late_client_ppm: 40_000,
            steps_min: 100,
            steps_max: 500,
            operations: kinds::weights(kinds::SESSION),
            bursts: vec![100_000, 500_000, 900_000],
            faults_min: 2,
            faults_max: 12,
            fault_span_min: Duration::from_millis(1),
            fault_span_max: Duration::from_millis(2_500),
            faults_begin: Duration::ZERO,
            faults_end: Duration::from_secs(10),
            end: Duration::from_secs(20),
            faults: FAULTS.to_vec(),
            long_cut_ppm: 15_000,
            deaths: false,
            milestone_ppm: 250_000,
            ordinary: 250_000,
            default_knobs: 150_000,
            calm_machine: 150_000,
        }
    }

    /// A whole cluster: metadata servers, chunk servers, and clients that write and read files.
    pub fn cluster() -> Self {
        Self {
            story: "cluster".to_owned(),
            servers: vec![(3, 1)],
            spares_ppm: 100_000,
            chunk_servers_min: 4,
            chunk_servers_max: 6,
            clients_min: 2,
            clients_max: 3,
            steps_min: 30,
            steps_max: 120,
            operations: FILE_OPERATIONS.to_vec(),
            faults_min: 0,
            faults_max: 8,
            fault_span_max: Duration::from_millis(2_000),
            faults_end: Duration::from_secs(5),
            end: Duration::from_secs(16),
            faults: CLUSTER_FAULTS.to_vec(),
            ordinary: 0,
            ..Self::swarm()
        }
    }

    /// A full cluster whose clients are mounts with conflicting workloads.
    pub fn mounts() -> Self {
        Self {
            story: "mounts".to_owned(),
            spares_ppm: 0,
            chunk_servers_min: 3,
            chunk_servers_max: 4,
            mounts: true,
            users_ppm: 200_000,
            steps_min: 60,
            steps_max: 240,
            operations: kinds::weights(kinds::MOUNT),
            faults_max: 6,
            faults: MOUNT_FAULTS.to_vec(),
            ..Self::cluster()
        }
    }

    /// Like `mounts`, but the mounts run concurrently on a few files. Half of the runs are calm, which allows
    /// stricter checks.
    pub fn races() -> Self {
        Self {
            story: "races".to_owned(),
            concurrent: true,
            // Only the sequential model predicts refusals.
            users_ppm: 0,
            late_client_ppm: 0,
            long_cut_ppm: 0,
            bursts: vec![500_000, 950_000, 950_000],
            faults_max: 4,
            calm_machine: 700_000,
            ..Self::mounts()
        }
    }

    /// These weights, but a minority of the metadata servers dies for good, and no spare replaces it.
    #[must_use]
    pub fn with_dead_minority(self) -> Self {
        let servers = vec![(3, 1), (5, 1)];
        Self {
            story: "minority".to_owned(),
            servers,
            spares_ppm: 0,
            late_client_ppm: 0,
            long_cut_ppm: 0,
            deaths: true,
            ..self
        }
    }

    /// Short runs with few faults, none of which destroys synced data. [`super::Plan::recovery`] adds a scene.
    pub(super) fn recovery() -> Self {
        Self {
            story: "recovery".to_owned(),
            servers: vec![(3, 3), (5, 1)],
            spares_ppm: 300_000,
            late_client_ppm: 0,
            long_cut_ppm: 0,
            steps_min: 80,
            steps_max: 240,
            faults_min: 0,
            faults_max: 2,
            faults: vec![("crash-leader", 2), ("isolate", 1), ("pause", 1)],
            ordinary: 0,
            default_knobs: 0,
            ..Self::swarm()
        }
    }

    /// Faults beyond the budget: undetectable loss, clocks that break their bound, and too many losses.
    pub fn beyond() -> Self {
        let faults = FAULTS.iter().chain(&UNDETECTABLE_FAULTS).copied().collect();
        Self {
            story: "beyond".to_owned(),
            budget: FaultBudget::Beyond,
            spares_ppm: 0,
            late_client_ppm: 0,
            long_cut_ppm: 0,
            faults_min: 1,
            faults,
            ..Self::swarm()
        }
    }

    /// Measures failover: one failure at a time on a calm LAN with default settings, while all clients write.
    /// The failure hits a group that has long been stable, and lasts long enough to force a new leader.
    pub fn failover() -> Self {
        Self {
            story: "failover".to_owned(),
            servers: vec![(3, 3), (5, 1)],
            spares_ppm: 0,
            clients_min: 6,
            clients_max: 8,
            late_client_ppm: 0,
            long_cut_ppm: 0,
            steps_min: 900,
            steps_max: 1_200,
            operations: CHANGES.to_vec(),
            bursts: vec![0],
            faults_min: 1,
            faults_max: 1,
            fault_span_min: Duration::from_millis(1_500),
            fault_span_max: Duration::from_millis(3_000),
            faults_begin: Duration::from_secs(4),
            faults_end: Duration::from_secs(12),
            end: Duration::from_secs(22),
            faults: vec![
                ("crash-leader", 2),
                ("pause-leader", 1),
                ("isolate-leader", 1),
                ("expired-client", 1),
            ],
            milestone_ppm: 0,
            ordinary: 1_000_000,
            ..Self::swarm()
        }
    }

    /// Measures the cost of a short outage. Like `failover`, but the leader returns before or just as it is
    /// replaced.
    pub fn flaps() -> Self {
        Self {
            story: "flaps".to_owned(),
            fault_span_min: Duration::from_millis(200),
            fault_span_max: Duration::from_millis(900),
            faults: vec![
                ("crash-leader", 2),
                ("pause-leader", 1),
                ("isolate-leader", 1),
                ("almost-deposed-leader", 2),
            ],
            ..Self::failover()
        }
    }

    /// Ten minutes of load with default settings. The only faults are 200 ms disk stalls, twice a second,
    /// which must not cause a leader change.
    pub fn stalls() -> Self {
        Self {
            story: "stalls".to_owned(),
            servers: vec![(3, 3), (5, 1)],
            spares_ppm: 0,
            late_client_ppm: 0,
            long_cut_ppm: 0,
            steps_min: 10_000,
            steps_max: 15_000,
            faults_min: 1_200,
            faults_max: 1_200,
            fault_span_min: Duration::from_millis(200),
            fault_span_max: Duration::from_millis(200),
            faults_begin: Duration::from_secs(1),
            faults_end: Duration::from_secs(600),
            end: Duration::from_secs(610),
            faults: vec![("disk-stall", 1)],
            milestone_ppm: 0,
            ordinary: 1_000_000,
            ..Self::swarm()
        }
    }
}
