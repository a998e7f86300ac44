//! G9: after repair, the parts of a slice are spread over the racks as evenly as the servers allow.

use crate::{Fact, Observation, Oracle, Promise, Violation};
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::ServerId;
use std::collections::BTreeMap;

pub struct RackSpread;

impl Oracle for RackSpread {
    fn identity(&self) -> (&'static str, Promise) {
        ("racks", Promise(9))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        let Fact::Placed { slices, racks } = seen.fact else { return Ok(()) };
        let crowded = slices.iter().find_map(|info| find_crowded(info, racks));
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
    fn parts_share_a_rack_only_if_they_must() {
        assert!(passes(&[1, 4]) && passes(&[1, 2, 4]) && passes(&[1, 2, 3, 4]));
        assert!(!passes(&[1, 2]) && !passes(&[1, 2, 3]));
    }
}
