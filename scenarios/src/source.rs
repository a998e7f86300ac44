//! The names of all probes (`PROBES`) and planted bugs (`PLANTED`), which `build.rs` finds in the source.

use crate::probes::{CLUSTER_PROBES, MOUNT_PROBES, PROBES_ELSEWHERE};

include!(concat!(env!("OUT_DIR"), "/source.rs"));

/// The probes that `swarm` need not reach.
pub fn other_probes() -> Vec<&'static str> {
    let elsewhere = PROBES_ELSEWHERE.iter().map(|(probe, _)| probe);
    CLUSTER_PROBES.iter().chain(MOUNT_PROBES).chain(elsewhere).copied().collect()
}

/// The probes that `swarm` must reach: all others.
pub fn swarm_probes() -> Vec<&'static str> {
    let others = other_probes();
    PROBES.iter().copied().filter(|probe| !others.contains(probe)).collect()
}
