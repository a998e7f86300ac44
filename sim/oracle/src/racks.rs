//! G9: after repair, the parts of a slice are spread over the racks as evenly as the servers allow. If hosts are
//! at most slow, that holds from its commit, and also for the hosts.

use crate::{Fact, Observation, Oracle, Promise, Violation};
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::ServerId;
use std::collections::BTreeMap;

pub struct RackSpread;

/// The failure domains of a disk.
#[derive(Clone, Debug)]
pub struct Domains {
    pub rack: String,
    pub host: String,
}

impl Oracle for RackSpread {
    fn identity(&self) -> (&'static str, Promise) {
        ("racks", Promise(9))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        let crowded = match seen.fact {
            Fact::Placed { slices, racks } => slices.iter().find_map(|info| find_crowded(info, racks)),
            Fact::SliceCommitted { slice, disks } => find_better_disk(slice, disks),
            _ => None,
        };
        crowded.map_or(Ok(()), |what| Err(self.violation(seen.at, what)))
    }
}

/// Describes a rack that has two more parts of the slice than another rack with a free server.
pub fn find_crowded(info: &SliceInfo, racks: &BTreeMap<ServerId, String>) -> Option<String> {
    let holds = |server: &ServerId| info.parts.contains(&Some(*server));
    let parts_in = |rack: &String| racks.iter().filter(|(server, of)| *of == rack && holds(server)).count();
    let (most, crowded) = racks.values().map(|rack| (parts_in(rack), rack)).max()?;
    let (free, rack) = racks.iter().find(|(server, rack)| !holds(server) && parts_in(rack) + 2 <= most)?;
    Some(format!("{crowded} has {most} parts of {}, but {free} in {rack} could take one", info.slice))
}

/// Describes a part that is missing, or would have fewer neighbours on a free disk. Those in its rack count first.
fn find_better_disk(info: &SliceInfo, disks: &BTreeMap<ServerId, Domains>) -> Option<String> {
    let holders = Vec::from_iter(info.parts.iter().flatten().filter_map(|server| disks.get(server)));
    let neighbours = |disk: &Domains, part: &Domains| {
        let others = || holders.iter().filter(|other| !std::ptr::eq(**other, part));
        (
            others().filter(|other| other.rack == disk.rack).count(),
            others().filter(|other| other.host == disk.host).count(),
        )
    };
    let (free, _) =
        disks.iter().filter(|(server, _)| !info.parts.contains(&Some(**server))).find(|(_, free)| {
            info.parts.contains(&None)
                || holders.iter().any(|part| neighbours(free, part) < neighbours(part, part))
        })?;
    Some(format!("{info:?} is committed, but a part on {free} would spread it better"))
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, feed};
    use super::*;
    use mooseng_core::class::StorageClass;
    use mooseng_core::id::SliceId;

    fn passes(servers: &[u64]) -> bool {
        let racks = (1..).map(ServerId).zip(["a", "a", "a", "b"].map(String::from)).collect();
        let class = StorageClass::copies(servers.len() as u8).unwrap();
        let parts = servers.iter().map(|server| Some(ServerId(*server))).collect();
        let slices = [SliceInfo::stored(SliceId::from_raw(7).unwrap(), class, 9, parts)];
        feed(&mut RackSpread, &Script::new(), Fact::Placed { slices: &slices, racks: &racks }).is_ok()
    }

    #[test]
    fn a_commit_spreads_over_racks_and_then_hosts() {
        let places = [("a", "x"), ("a", "x"), ("a", "y"), ("b", "z")];
        let places = places.map(|(rack, host)| Domains { rack: rack.into(), host: host.into() });
        let disks = &(1..).map(ServerId).zip(places).collect();
        let passes = |servers: &[u64]| {
            let class = StorageClass::copies(servers.len() as u8).unwrap();
            let parts = servers.iter().map(|server| (*server > 0).then_some(ServerId(*server))).collect();
            let slice = &SliceInfo::stored(SliceId::from_raw(7).unwrap(), class, 9, parts);
            feed(&mut RackSpread, &Script::new(), Fact::SliceCommitted { slice, disks }).is_ok()
        };
        assert!(passes(&[1, 4]) && passes(&[1, 3, 4]) && passes(&[1, 2, 3, 4]));
        assert!(!passes(&[1, 3]) && !passes(&[1, 2, 4]) && !passes(&[1, 0, 4]));
    }

    #[test]
    fn parts_share_a_rack_only_if_they_must() {
        assert!(passes(&[1, 4]) && passes(&[1, 2, 4]) && passes(&[1, 2, 3, 4]));
        assert!(!passes(&[1, 2]) && !passes(&[1, 2, 3]));
    }
}
