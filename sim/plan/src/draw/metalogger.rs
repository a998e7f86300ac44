//! Adds metaloggers to the plans of other scenarios, and draws those of the scenario `metalogger`.

use crate::{Disaster, Metaloggers, Plan, RestoreSource, Weights};
use mooseng_core::random::{self, Rng};

const METALOGGERS_MAX: u32 = 2;
/// Before a restore, garbage stays for longer than the archive lags.
const GRACE_MS: u64 = 2_000;

impl Plan {
    /// Adds metaloggers to about one plan in eight. All scripts bear them, but only half of the plans with steps.
    #[must_use]
    pub fn with_some_metaloggers(self) -> Self {
        let share_ppm = if self.workloads.is_scripted() { 125_000 } else { 220_000 };
        let is_drawn = random::stream(self.seed, "plan: share of metaloggers", 0, 0).chance(share_ppm);
        if is_drawn && self.bears_operator() && !self.workloads.hosts {
            self.with_metaloggers()
        } else {
            self
        }
    }

    /// Draws a plan of the scenario `metalogger`.
    pub fn metalogger(seed: u64) -> Self {
        let rng = &mut random::stream(seed, "plan: metalogger", 0, 0);
        let mut plan = match seed % 8 {
            0 => Self::swarm(seed).with_groups(Some(rng.between(2, 3) as u32)).with_slot_moves(),
            1 => Self::write_behind(seed),
            2 => Self::layout(seed),
            3 => rng.pick(&[Self::backup, Self::group_backup])(seed),
            4 => Self::regions(seed),
            5 => without_other_faults(seed, rng),
            6 => Self::draw(seed, rng.pick(&[Weights::cluster(), Weights::mounts()])),
            _ => rng.pick(&[Self::swarm, Self::swarm, Self::group_backup, Self::recover])(seed),
        };
        if plan.is_ordinary() {
            plan.knobs.deleted_extents_max = 5;
        }
        plan.knobs.admit_operator();
        Self { story: "metalogger".to_owned(), ..plan.with_metaloggers() }
    }

    fn with_metaloggers(mut self) -> Self {
        let rng = &mut random::stream(self.seed, "plan: metaloggers", 0, 0);
        let mut metaloggers = Metaloggers {
            count: *rng.pick(&[1, 1, METALOGGERS_MAX]),
            faults: if rng.chance(200_000) { 0 } else { rng.between(1, 5) as u32 },
            small_limits: rng.chance(500_000),
            restore: RestoreSource::Backup,
        };
        if self.workloads.disaster == Disaster::LostMetadata {
            metaloggers.restore = *rng.pick(&[RestoreSource::Point, RestoreSource::Latest]);
            metaloggers.small_limits = false;
            self.knobs.data.grace_ms = GRACE_MS;
        }
        self.workloads.metaloggers = metaloggers;
        self
    }

    /// Can nothing but a metalogger delay a change?
    pub fn has_only_metalogger_faults(&self) -> bool {
        self.workloads.trees
            && !self.workloads.backups
            && self.faults.is_empty()
            && self.knobs.slot_move_ms == 0
    }

    pub(crate) fn check_metaloggers(&self) -> Result<(), String> {
        let Metaloggers { count, restore, .. } = self.workloads.metaloggers;
        let problem = if count > METALOGGERS_MAX {
            "count: must be 0 to 2"
        } else if count > 0 && self.workloads.hosts {
            "count: they do not go with `hosts`: remove either"
        } else if restore != RestoreSource::Backup
            && (count == 0 || self.workloads.disaster != Disaster::LostMetadata)
        {
            "restore: needs a metalogger and the disaster `lost-metadata`: set those"
        } else {
            return Ok(());
        };
        Err(format!("workloads.metaloggers.{problem}"))
    }
}

/// The servers compact their logs often, and must keep all that the metaloggers miss.
fn without_other_faults(seed: u64, rng: &mut impl Rng) -> Plan {
    let mut plan = Plan { faults: Vec::new(), ..Plan::trees(seed) };
    plan.topology.groups = rng.between(1, 2) as u32;
    plan.topology.spares = 0;
    plan.workloads.backups = false;
    plan.workloads.disaster = Disaster::None;
    plan.knobs.snapshot_entries = 64;
    plan
}
