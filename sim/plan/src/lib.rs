//! A plan holds all inputs of a run, in a file that can be read, edited and replayed. A seed expands into a
//! plan ([`Plan::draw`]). Code changes can alter what a seed draws, but not a saved plan.
//!
//! This module describes what happens and when. It does not know how a cluster executes it.

mod budget;
mod data;
mod draw;
mod fault;
mod knobs;
mod member;
mod path;
mod selection;
mod text;
mod upgrade;
mod weights;
mod workload;

#[cfg(test)]
mod tests;

pub use budget::harm;
pub use budget::{EXCLUDED, Exclusion, FaultBudget, FaultLevel, Harm};
pub use data::DataKnobs;
pub use draw::{acls, quotas, tiers};
pub use fault::{Milestone, OperationTrigger, PlannedFault, When, renamed};
pub use knobs::{Differences, Knobs, Topology};
pub use member::{NodeName, NodeRole};
pub use path::{Base, StepPath};
pub use selection::{
    Disaster, Encryption, FsckRuns, Metaloggers, Pressure, RestoreSource, Streams, Volumes, Workloads,
};
pub use text::{BadPlan, GROUPS_MAX};
pub use upgrade::{UpgradeAction, UpgradeKnobs, UpgradeStep};
pub use weights::Weights;
pub use workload::{Action, Step, paths_of, with_inodes};

use mooseng_sim_machine::{Fault, MachineConfig};
use std::time::Duration;

/// The version of the file format that this code writes.
pub const VERSION: u32 = 1;

/// The protocol version that all nodes use unless a fault changes it. Each build also supports the previous
/// version.
pub const WIRE_VERSION: u32 = mooseng_net::rpc::hello::VERSION_NEWEST;

/// All inputs of a simulated run.
#[derive(Clone, PartialEq, Debug)]
pub struct Plan {
    /// The plan's name in reports. The name of a component selects that component instead of a cluster.
    pub story: String,
    /// Seeds all randomness in the run except the task order.
    pub seed: u64,
    /// Seeds for the task order. A plan fails if it fails under any of them.
    pub schedules: Vec<u64>,
    /// The planted bugs that are switched on, separated by commas.
    pub planted: Option<String>,
    pub budget: FaultBudget,
    pub topology: Topology,
    pub workloads: Workloads,
    /// End of the safety phase, in true time from the start. Faults are injected until then, and ongoing ones
    /// are then healed.
    pub faults_end: Duration,
    /// End of the liveness phase.
    pub end: Duration,
    pub knobs: Knobs,
    pub machine: MachineConfig,
    pub faults: Vec<PlannedFault>,
    /// Each client's steps, in order.
    pub clients: Vec<Vec<Step>>,
}

impl Plan {
    /// The id of `chunk-1`, above those of the metadata servers.
    pub const FIRST_CHUNK_SERVER: u64 = 101;

    /// A plan without steps or faults, as a starting point for stories.
    pub fn quiet(story: &str, seed: u64) -> Self {
        Self {
            story: story.to_owned(),
            seed,
            schedules: vec![0],
            planted: None,
            budget: FaultBudget::Within,
            topology: Topology::default(),
            workloads: Workloads::default(),
            faults_end: Duration::from_secs(10),
            end: Duration::from_secs(20),
            knobs: Knobs::default(),
            machine: MachineConfig::calm(),
            faults: Vec::new(),
            clients: Vec::new(),
        }
    }

    /// Draws a plan with the swarm's weights.
    pub fn swarm(seed: u64) -> Self {
        Self::draw(seed, &Weights::swarm())
    }

    /// Enables a planted bug.
    #[must_use]
    pub fn with_bug(self, name: &str) -> Self {
        Self { planted: Some(name.to_owned()), ..self }
    }

    /// Turns the trash on in three seeds of four, unless the plan has chosen a retention.
    #[must_use]
    pub fn with_trash(mut self) -> Self {
        let word = mooseng_core::random::once(self.seed, "plan: trash", 0, 0) as usize;
        if self.knobs.trash_seconds == 0 {
            self.knobs.trash_seconds = [0, 1, 3, 86_400][word % 4];
            self.knobs.trash_age_seconds = [0, 0, 0, 2][word / 4 % 4];
        }
        self
    }

    /// Does the plan use default knobs on a calm machine? Timing guarantees apply only then.
    pub fn is_ordinary(&self) -> bool {
        // Both caching and non-caching clients count as ordinary.
        let mut knobs =
            Knobs { clients_caching: 0, clients_connect_ahead: false, slot_move_ms: 0, ..self.knobs.clone() };
        // Neither do these delays matter.
        knobs.group_idle_ms = Knobs::default().group_idle_ms;
        knobs.key_epoch_ms = Knobs::default().key_epoch_ms;
        knobs.data.grace_ms = Knobs::default().data.grace_ms;
        knobs.trash_seconds = 0;
        knobs.trash_age_seconds = 0;
        knobs == Knobs::default() && self.machine == MachineConfig::calm()
    }

    /// Removes all faults and limits that could make a client lose a write.
    fn make_calm(&mut self) {
        let default = Knobs::default();
        self.faults.clear();
        self.knobs.upgrade = UpgradeKnobs::default();
        self.machine = MachineConfig::calm();
        self.knobs.deadline_ms = default.deadline_ms;
        self.knobs.requests_max = default.requests_max;
        self.knobs.rpc_connections_max = default.rpc_connections_max;
        self.knobs.rpc_calls_max = default.rpc_calls_max;
        self.knobs.extent_bytes_max = default.extent_bytes_max;
    }

    /// Is the plan free of faults and limits that could make a client lose a write?
    pub fn is_calm(&self) -> bool {
        let mut calm = self.clone();
        calm.make_calm();
        calm == *self
    }

    /// Does an operator evict a session? That is a fault, although a step causes it.
    pub fn evicts(&self) -> bool {
        self.clients.iter().flatten().any(|step| matches!(step.action, Action::Evict { .. }))
    }

    /// Do all faults hit only chunk servers, without filling a disk?
    pub fn has_only_chunk_outages(&self) -> bool {
        let is_chunk_server = |node: &&str| matches!(node.parse(), Ok(NodeName::Chunk(_)));
        !self.evicts()
            && self.faults.iter().all(|planned| {
                !matches!(planned.fault, Fault::DiskFull { .. })
                    && planned.nodes().iter().all(is_chunk_server)
            })
    }

    /// Are all faults pauses of chunk servers, too short for the leader to notice?
    pub fn has_only_short_stalls(&self) -> bool {
        let is_short =
            |fault: &Fault| matches!(fault, Fault::Pause { for_ms: Some(..=Streams::STALL_MS_MAX), .. });
        self.has_only_chunk_outages() && self.faults.iter().all(|planned| is_short(&planned.fault))
    }

    /// Does the operator give orders that concern chunk servers?
    pub fn has_drains(&self) -> bool {
        self.clients.iter().flatten().any(|step| step.action.is_order())
    }

    /// The number of client operations. A write counts once per slice: each is granted, stored and committed.
    /// The move of a directory counts once per group: each may log an intent, and then its resolution.
    pub fn operations(&self) -> u64 {
        let further = |action: &Action| match action {
            Action::Put { length, .. } | Action::Append { length, .. } => {
                u64::from(*length) / self.knobs.data.slice_bytes_max
            }
            Action::Move { .. } => u64::from(self.topology.groups.saturating_sub(1)),
            _ => 0,
        };
        self.clients.iter().flatten().map(|step| 1 + further(&step.action)).sum()
    }

    /// May the operator remove every initial voter? A late client would then know no server.
    fn may_remove_initial_voters(&self) -> bool {
        let is_removed =
            |server| self.clients.iter().flatten().any(|step| step.action == Action::RemoveServer { server });
        (1..=self.topology.servers).all(is_removed)
    }

    /// The plan's size: its number of steps and faults.
    pub fn events(&self) -> usize {
        self.faults.len() + self.clients.iter().map(Vec::len).sum::<usize>()
    }
}
