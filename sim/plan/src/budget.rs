//! The fault budget: which combinations of faults a run must survive without loss.
//!
//! Within the budget, only a minority of a group's voters may lose or damage synced state, counted over the
//! whole run. Other faults may hit all voters. Faults that no replica can detect are allowed only beyond the
//! budget, where the cluster must report loss and never return wrong results.

use crate::tiers::assumed_redundancy;
use crate::{Action, NodeName, Plan, PlannedFault, StepPath};
use mooseng_core::class::{LEAF_BYTES, StorageClass};
use mooseng_core::namespace::Op;
use mooseng_sim_machine::{Fault, Spot};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::Range;

/// How severe the faults of a run may be. Determines which guarantees apply.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum FaultLevel {
    /// Within the fault budget: all guarantees apply.
    #[default]
    Tolerated,
    /// Beyond the budget, but each server can detect its own losses. No acknowledged change is lost and no
    /// reply is wrong. The group may stop serving, but must report why. Becomes `Undetectable` once a replica
    /// reports that a majority has uncertain logs and a loss cannot be ruled out.
    Detectable,
    /// Disks may silently lose data and clocks may be wrong, so an older state may reappear. The state must
    /// still be a tree and contain only values that clients requested, and no call may hang.
    Undetectable,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultBudget {
    /// All data must survive.
    #[default]
    Within,
    /// Loss is allowed, but must be reported.
    Beyond,
}

/// A combination of faults that never occurs within the budget, with the reason.
#[derive(Clone, Copy, Debug)]
pub struct Exclusion {
    pub what: &'static str,
    pub why: &'static str,
}

/// Printed with every report, so that a passing run is not taken to cover these cases.
pub const EXCLUDED: &[Exclusion] = &[
    Exclusion {
        what: "synced state lost or damaged on more than a minority of a group's voters",
        why: "no quorum has the state any more; a voter counts as damaged until it is replaced",
    },
    Exclusion {
        what: "parts lost or damaged on more chunk servers than the weakest class in use tolerates, except for rot in different leaves",
        why: "a plan cannot know when repair has caught up; beyond the budget only",
    },
    Exclusion {
        what: "disks swapped permanently between chunk servers, or in a group of fewer than five voters",
        why: "both nodes lose their state; within the budget the disks are swapped back later",
    },
    Exclusion {
        what: "sync-lies, rollback",
        why: "no replica can detect that its own disk dropped synced writes; beyond the budget only",
    },
    Exclusion {
        what: "drift above the documented bound, clock-jump",
        why: "leases are safe only within the bound; beyond the budget only",
    },
    Exclusion {
        what: "a disk that stays full, a chunk server or client that stays down, after the safety phase",
        why: "faults heal before the liveness phase; only `minority` leaves metadata servers dead",
    },
];

/// Every class in use survives the loss of one server. No more is guaranteed while files are being written,
/// because a slice may be committed with fewer parts than its class specifies.
pub(super) const CHUNK_SERVERS_DAMAGED_MAX: usize = 1;

/// The directory in which a chunk server stores each large part as a file that begins with its data.
pub(super) const LARGE_PARTS: &str = "store/parts/";

/// The documented bound on clock drift, in parts per million.
const DRIFT_PPM_MAX: u32 = 10_000;

impl Plan {
    /// Do all clocks stay within the documented drift bound, without jumps?
    pub fn clocks_within_bound(&self) -> bool {
        self.faults.iter().all(|planned| match planned.fault {
            Fault::ClockJump { .. } => false,
            Fault::Drift { ppm, .. } => ppm.unsigned_abs() <= DRIFT_PPM_MAX,
            _ => true,
        })
    }
}

/// What a fault does to synced state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Harm {
    None,
    /// State may be lost or damaged, and a check can detect it.
    Damaged,
    /// State is lost in a way the node cannot detect, or a clock breaks its bound.
    Undetectable,
}

pub fn harm(fault: &Fault) -> Harm {
    match fault {
        Fault::LatentError { .. }
        | Fault::BitRot { .. }
        | Fault::MisdirectedWrite { .. }
        | Fault::MisdirectedRead { .. }
        | Fault::NeighbourReads { .. }
        | Fault::Die { .. }
        | Fault::Empty { .. } => Harm::Damaged,
        // A temporary swap loses no state, so only a permanent one counts.
        Fault::SwapDisks { for_ms: None, .. } => Harm::Damaged,
        Fault::SyncLies { .. } | Fault::Rollback { .. } | Fault::ClockJump { .. } => Harm::Undetectable,
        Fault::Drift { ppm, .. } if ppm.unsigned_abs() > DRIFT_PPM_MAX => Harm::Undetectable,
        _ => Harm::None,
    }
}

/// The number of voters that the faults damage in the worst case. A role (`leader`) may resolve to a
/// different server each time, so each fault that names a role counts separately.
pub(super) fn damaged_voters(faults: &[PlannedFault]) -> usize {
    let damaging = faults.iter().filter(|planned| harm(&planned.fault) == Harm::Damaged);
    let by_role = damaging.flat_map(|planned| planned.fault.nodes()).filter(|node| member(node).is_none());
    let named = damaged_members(faults);
    let servers = named.iter().filter(|member| matches!(member, NodeName::Server(_))).count();
    // The server in that role may be running on another node's disk at the time.
    let swapped =
        temporary_swaps(faults).flatten().any(|member| matches!(member, Some(NodeName::Server(_)) | None));
    servers + by_role.count() * if swapped { 2 } else { 1 }
}

fn member(node: &str) -> Option<NodeName> {
    node.parse().ok()
}

/// The pairs of nodes whose disks are swapped temporarily.
fn temporary_swaps(faults: &[PlannedFault]) -> impl Iterator<Item = [Option<NodeName>; 2]> {
    faults.iter().filter_map(|planned| match &planned.fault {
        Fault::SwapDisks { left, right, for_ms: Some(_), .. } => Some([member(left), member(right)]),
        _ => None,
    })
}

/// All explicitly named nodes whose disk may be damaged. During a temporary swap, a fault on one node damages
/// the other's disk. It may also damage the node's own state, through what the node does with an empty disk.
fn damaged_members(faults: &[PlannedFault]) -> BTreeSet<NodeName> {
    let damaging = faults.iter().filter(|planned| harm(&planned.fault) == Harm::Damaged);
    let mut named: BTreeSet<NodeName> =
        damaging.flat_map(|planned| planned.fault.nodes()).filter_map(member).collect();
    loop {
        let before = named.len();
        for pair in temporary_swaps(faults) {
            if pair.iter().flatten().any(|member| named.contains(member)) {
                named.extend(pair.into_iter().flatten());
            }
        }
        if named.len() == before {
            return named;
        }
    }
}

/// The number of chunk servers that may lose synced parts.
pub(super) fn damaged_chunk_servers(faults: &[PlannedFault]) -> usize {
    damaged_members(faults).iter().filter(|member| matches!(member, NodeName::Chunk(_))).count()
}

/// Is all damage bit rot in large parts, each time in other leaves? Then no leaf is damaged on two servers.
fn is_scattered_rot(faults: &[PlannedFault]) -> bool {
    let leaf = u64::from(LEAF_BYTES);
    let mut damaged: Vec<Range<u64>> = Vec::new();
    faults.iter().filter(|planned| harm(&planned.fault) == Harm::Damaged).all(|planned| {
        let Fault::BitRot { spot: Spot { prefix, from: Some(from), to: Some(to), .. }, .. } = &planned.fault
        else {
            return false;
        };
        let leaves = from / leaf..to.div_ceil(leaf);
        let is_apart = damaged.iter().all(|other| other.end <= leaves.start || leaves.end <= other.start);
        damaged.push(leaves);
        prefix == LARGE_PARTS && is_apart
    })
}

impl Plan {
    /// The number of chunk servers that may lose synced parts.
    pub fn chunk_servers_damaged(&self) -> usize {
        damaged_chunk_servers(&self.faults)
    }

    pub fn has_temporary_disk_swaps(&self) -> bool {
        temporary_swaps(&self.faults).next().is_some()
    }

    /// The number of lost chunk servers that every class in the plan tolerates. Files without a class of
    /// their own use the root's class, or else the default.
    fn chunk_server_losses_tolerated(&self) -> usize {
        let of = |action: &Action| match action {
            Action::Change(Op::SetClass { inode, class }) => {
                Some((inode == &StepPath::root(), usize::from(assumed_redundancy(*class).parity())))
            }
            _ => None,
        };
        let named: Vec<(bool, usize)> =
            self.clients.iter().flatten().filter_map(|step| of(&step.action)).collect();
        let default = usize::from(StorageClass::default().parity());
        let root = named.iter().any(|(root, _)| *root);
        let min = named.iter().map(|(_, parity)| *parity).min().unwrap_or(default);
        if root { min } else { min.min(default) }
    }

    /// The severity of the plan's faults, which determines the guarantees that still hold.
    pub fn fault_level(&self) -> FaultLevel {
        let undetectable = self.faults.iter().any(|planned| harm(&planned.fault) == Harm::Undetectable);
        match self.budget {
            FaultBudget::Within => FaultLevel::Tolerated,
            FaultBudget::Beyond if undetectable => FaultLevel::Undetectable,
            FaultBudget::Beyond => FaultLevel::Detectable,
        }
    }
}

/// Checks the faults against the budget. The error names the first violation and its remedy.
pub(super) fn check(plan: &Plan) -> Result<(), String> {
    if plan.budget == FaultBudget::Beyond {
        return Ok(());
    }
    for (number, planned) in plan.faults.iter().enumerate() {
        if harm(&planned.fault) == Harm::Undetectable {
            let kind = planned.fault.kind();
            return Err(format!("faults.{number}: `{kind}` needs `budget = \"beyond\"`"));
        }
    }
    let damaged = damaged_chunk_servers(&plan.faults);
    let damaged = if is_scattered_rot(&plan.faults) { damaged.min(1) } else { damaged };
    if damaged > plan.chunk_server_losses_tolerated() {
        return Err(format!(
            "faults: they may damage {damaged} chunk servers; remove some, or set `budget = \"beyond\"`"
        ));
    }
    let (damaged, minority) = (damaged_voters(&plan.faults), plan.topology.minority() as usize);
    if damaged > minority {
        return Err(format!(
            "faults: they may damage {damaged} of {} voters; remove some, or set `budget = \"beyond\"`",
            plan.topology.servers
        ));
    }
    Ok(())
}
