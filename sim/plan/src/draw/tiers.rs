//! Adds keys and a class with stages to the plans of other scenarios.

use crate::{Action, Disaster, Encryption, Plan, Pressure};
use mooseng_core::class::{ClassId, FileClass, StorageClass};
use mooseng_core::namespace::Op;
use mooseng_core::random::{self, Rng};

/// No stage of the named class has more parts than this, or survives fewer losses.
const STAGE_BOUND: StorageClass = StorageClass::new(2, 1, false).expect("a valid class");

/// The redundancy by which a plan counts the parts of a class, and the losses that it survives.
pub fn assumed_redundancy(class: FileClass) -> StorageClass {
    class.plain().unwrap_or(STAGE_BOUND)
}

/// The class that the operator of `stages` defines.
pub fn staged_class() -> FileClass {
    FileClass::Named(ClassId::new(1).expect("a valid number"))
}

impl Plan {
    /// Adds keys, stages or both to a third of the plans that bear them.
    #[must_use]
    pub fn with_some_tiers(self) -> Self {
        let is_drawn = random::stream(self.seed, "plan: share of tiers", 0, 0).chance(333_000);
        if is_drawn && self.bears_operator() && self.topology.chunk_servers > 0 {
            self.with_tiers()
        } else {
            self
        }
    }

    /// Draws a plan of the scenario `tiers`.
    pub fn tiers(seed: u64) -> Self {
        let mut plan = match seed % 8 {
            1 => Self::draw(seed, &crate::Weights::cluster()),
            3 => Self::trees(seed),
            5 => Self::backup(seed),
            7 => Self::regions(seed),
            _ => Self::history(seed),
        };
        plan.knobs.admit_operator();
        Self { story: "tiers".to_owned(), ..plan.with_tiers() }
    }

    fn with_tiers(mut self) -> Self {
        let rng = &mut random::stream(self.seed, "plan: tiers", 0, 0);
        let kinds = [Encryption::FromStart, Encryption::Later, Encryption::None];
        if rng.chance(750_000) && self.bears_stages() {
            let staged = self.clone().with_stages(rng);
            // The faults may need a stronger class, or leave too few chunk servers.
            if staged.check().is_ok() {
                self = staged;
            }
        }
        self.workloads.encryption = kinds[rng.weighted(&[4, 1, u32::from(self.workloads.stages)])];
        if self.workloads.disaster == Disaster::LostQuorum && self.workloads.encryption == Encryption::None {
            self.workloads.encryption = Encryption::FromStart;
        }
        let has_bucket = random::stream(self.seed, "plan: bucket", 0, 0).chance(600_000);
        self.workloads.bucket = has_bucket && self.bears_bucket();
        // Every slice is rewritten several times.
        let data = &mut self.knobs.data;
        data.compaction_idle_ms = data.compaction_idle_ms.min(300);
        data.compaction_bytes_max = data.compaction_bytes_max.max(64 << 10);
        self
    }

    /// Hostile clients and the model of mounts that take turns assume the default class. Compressed files fill no disk.
    fn bears_stages(&self) -> bool {
        let takes_turns = self.topology.mounts && !self.topology.concurrent && !self.workloads.is_scripted();
        let fills_disks =
            self.workloads.pressure == Pressure::Disks || self.workloads.disaster == Disaster::FullDisks;
        !(takes_turns || fills_disks || self.workloads.exports)
    }

    /// A bucket needs a key. The models of steps know only disks, and hosts configure their own chunk servers.
    fn bears_bucket(&self) -> bool {
        let workloads = self.workloads;
        workloads.stages
            && workloads.encryption == Encryption::FromStart
            && workloads.is_scripted()
            && !workloads.hosts
    }

    fn with_stages(mut self, rng: &mut impl Rng) -> Self {
        self.workloads.stages = true;
        for step in self.clients.iter_mut().flatten() {
            if let Action::Change(Op::SetClass { class, .. }) = &mut step.action
                && rng.chance(700_000)
            {
                *class = staged_class();
            }
        }
        self
    }

    pub(crate) fn check_tiers(&self) -> Result<(), String> {
        let is_undefined = |action: &Action| {
            matches!(action, Action::Change(Op::SetClass { class: class @ FileClass::Named(_), .. })
                if !self.workloads.stages || *class != staged_class())
        };
        let problem = if self.clients.iter().flatten().any(|step| is_undefined(&step.action)) {
            "a step can name only `class#1`, and only with `stages`: set it"
        } else if self.workloads.has_tiers() && self.topology.chunk_servers < 2 {
            "`stages` and `encryption` need 2 chunk servers: set topology.chunk_servers"
        } else if self.workloads.stages && !self.bears_stages() {
            "`stages` goes with no exports, full disks or mounts that take turns: remove it"
        } else if self.workloads.bucket && !self.bears_bucket() {
            "`bucket` needs `stages`, encryption from the start, and a script without hosts: remove it"
        } else {
            return Ok(());
        };
        Err(format!("workloads: {problem}"))
    }
}
