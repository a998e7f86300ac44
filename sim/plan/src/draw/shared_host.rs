//! Gives one chunk server two disks, in plans whose faults hit those disks alone.
//!
//! The budget of faults and the oracles count one disk for each node that stops. The component `host-disks` has the
//! faults of a whole host.

use crate::{Disaster, Milestone, NodeName, Plan, PlannedFault, Pressure, UpgradeKnobs};
use mooseng_core::random;
use mooseng_sim_machine::Fault;

impl Plan {
    /// Selects a host with two disks in half of the seeds that allow one.
    #[must_use]
    pub fn with_shared_host(mut self) -> Self {
        let is_wanted = random::once(self.seed, "plan: shared host", 0, 0).is_multiple_of(2);
        self.workloads.shared_host = is_wanted && self.find_shared_host().is_some();
        self
    }

    /// The numbers of two chunk nodes in one rack. The first serves the disks of both.
    pub fn shared_host(&self) -> Option<(u32, u32)> {
        if self.workloads.shared_host { self.find_shared_host() } else { None }
    }

    fn find_shared_host(&self) -> Option<(u32, u32)> {
        let workloads = self.workloads;
        // These stop chunk servers, cut them off, or call them by their nodes' names.
        let needs_nodes = workloads.hosts
            || workloads.backups
            || workloads.bucket
            || workloads.exports
            || workloads.health_report
            || workloads.has_volumes()
            || workloads.disaster != Disaster::None
            || workloads.pressure != Pressure::None
            || self.knobs.upgrade != UpgradeKnobs::default()
            || self.knobs.data.changes_rack
            || self.knobs.data.store_again_pause_ms > 0
            || self.has_drains();
        if needs_nodes {
            return None;
        }
        let racks = self.topology.racks;
        let mut pairs = (racks + 1..=self.topology.chunk_servers).map(|second| (second - racks, second));
        pairs.find(|(first, second)| {
            let names = [first, second].map(|number| NodeName::Chunk(*number).to_string());
            self.faults.iter().all(|planned| suits_one_host(planned, &names))
        })
    }
}

/// Does a fault mean the same if these nodes are two disks of one host?
fn suits_one_host(planned: &PlannedFault, names: &[String; 2]) -> bool {
    match &planned.fault {
        // Any node may reach a probe.
        _ if matches!(planned.when.after, Some((Milestone::Probe, _))) => false,
        Fault::DiskSlow { .. }
        | Fault::DiskStall { .. }
        | Fault::BitRot { .. }
        | Fault::LatentError { .. }
        | Fault::NeighbourReads { .. } => true,
        Fault::Partition { left, right, .. } => {
            [left, right].iter().all(|side| side.contains(&names[0]) == side.contains(&names[1]))
        }
        _ => names.iter().all(|name| !planned.nodes().contains(&name.as_str())),
    }
}
