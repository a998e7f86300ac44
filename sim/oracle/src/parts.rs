//! G8: no live file loses its data, and no data leaks. Once the cluster is healed and has converged, every
//! part of every live slice is intact and of the right length on the server that the metadata names. No server
//! holds two parts of one slice, a part of a deleted slice, or a part that is assigned to another server.

use crate::{FinalChunkServer, FinalReplica, FinalState, Oracle, Promise, Violation};
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::{PartId, ServerId, SliceId};
use std::collections::{BTreeMap, BTreeSet};

pub struct Parts;

impl Oracle for Parts {
    fn identity(&self) -> (&'static str, Promise) {
        ("parts", Promise(8))
    }

    fn finish(&mut self, end: &FinalState<'_>) -> Result<(), Violation> {
        if end.chunk_servers.is_empty() {
            return Ok(());
        }
        match end.serving_replicas().find_map(|replica| find_mismatch(replica, end.chunk_servers)) {
            None => Ok(()),
            Some(what) => Err(self.violation(end.at, what)),
        }
    }
}

/// Describes the first difference between a replica's part locations and the contents of the chunk servers.
pub fn find_mismatch(replica: &FinalReplica, chunk_servers: &[FinalChunkServer]) -> Option<String> {
    let stored: BTreeMap<(ServerId, PartId), Option<u32>> = chunk_servers
        .iter()
        .flat_map(|server| server.parts.iter().map(|(part, length)| ((server.server, *part), *length)))
        .collect();
    let known: BTreeMap<SliceId, &SliceInfo> = replica.slices.iter().map(|info| (info.slice, info)).collect();
    if let Some(why) = replica.slices.iter().find_map(|info| missing(info, &stored)) {
        return Some(why);
    }
    let pending: BTreeSet<SliceId> = replica.tree.pending.iter().map(|(slice, _)| *slice).collect();
    stored.keys().find_map(|(server, part)| match known.get(&part.slice) {
        None if pending.contains(&part.slice) => None,
        None => Some(format!("{server} stores {part:?}, but the slice is gone")),
        Some(info) if info.parts.get(usize::from(part.index)) == Some(&Some(*server)) => None,
        Some(_) => Some(format!("{server} stores {part:?}, but it belongs elsewhere")),
    })
}

fn missing(info: &SliceInfo, stored: &BTreeMap<(ServerId, PartId), Option<u32>>) -> Option<String> {
    let mut servers = BTreeSet::new();
    for (index, server) in (0..).zip(&info.parts) {
        let part = PartId { slice: info.slice, index };
        let Some(server) = server else { return Some(format!("{part:?} has no server")) };
        if !servers.insert(*server) {
            return Some(format!("{server} is assigned {part:?} and another part of the slice"));
        }
        let expected = part_bytes(info, index);
        match stored.get(&(*server, part)) {
            Some(Some(length)) if *length == expected => {}
            Some(Some(length)) => {
                return Some(format!("{part:?} on {server} has {length} bytes instead of {expected}"));
            }
            Some(None) => return Some(format!("{part:?} on {server} is damaged")),
            None => return Some(format!("{server} should store {part:?}, but does not")),
        }
    }
    None
}

/// The length of a part. A slice is split evenly into whole leaves, and only its last data parts are shorter.
fn part_bytes(info: &SliceInfo, index: u8) -> u32 {
    const LEAF_BYTES: u32 = 4_096;
    let (data, index) = (u32::from(info.class.data()), u32::from(index));
    if data == 1 {
        return info.length;
    }
    let full = info.length.div_ceil(data * LEAF_BYTES) * LEAF_BYTES;
    if index < data { info.length.saturating_sub(index * full).min(full) } else { full }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, verdict_on};
    use super::*;
    use mooseng_core::class::StorageClass;
    use mooseng_core::id::{SessionId, Slot};
    use mooseng_sim_model::testing::root_tree;
    use mooseng_sim_plan::NodeName;

    fn part(counter: u64, index: u8) -> PartId {
        PartId { slice: SliceId::new(0, Slot::default(), counter).unwrap(), index }
    }

    fn server(number: u32, parts: &[(PartId, Option<u32>)]) -> FinalChunkServer {
        let server = ServerId(u64::from(number));
        FinalChunkServer { node: NodeName::Chunk(number), server, parts: parts.to_vec() }
    }

    fn found(parts: [Option<u64>; 2], servers: &[FinalChunkServer]) -> Option<String> {
        let script = Script::new();
        let mut replica = script.replica(1, root_tree());
        let parts = parts.iter().map(|server| server.map(ServerId)).collect();
        let info = SliceInfo::stored(part(1, 0).slice, StorageClass::default(), 9, parts);
        replica.slices = vec![info];
        replica.tree.pending = vec![(part(2, 0).slice, SessionId(1))];
        verdict_on(Parts, &script, &[replica], servers).map(|violation| violation.what)
    }

    #[test]
    fn missing_damaged_and_stray_parts_are_found() {
        let intact =
            [server(1, &[(part(1, 0), Some(9))]), server(2, &[(part(1, 1), Some(9)), (part(2, 0), Some(9))])];
        assert_eq!(found([Some(1), Some(2)], &intact), None);
        assert!(found([Some(1), None], &intact).unwrap().ends_with("has no server"));
        assert!(found([Some(1), Some(1)], &intact).unwrap().contains("and another part"));
        assert!(found([Some(2), Some(1)], &intact).unwrap().ends_with("does not"));
        let corrupt = [server(1, &[(part(1, 0), None)]), server(2, &[(part(1, 1), Some(9))])];
        assert!(found([Some(1), Some(2)], &corrupt).unwrap().ends_with("is damaged"));
        let padded = [server(1, &[(part(1, 0), Some(4_096))]), intact[1].clone()];
        assert!(found([Some(1), Some(2)], &padded).unwrap().ends_with("instead of 9"));
        let twice = [server(1, &[(part(1, 0), Some(9)), (part(1, 1), Some(9))]), intact[1].clone()];
        assert!(found([Some(1), Some(2)], &twice).unwrap().ends_with("belongs elsewhere"));
        let garbage = [intact[0].clone(), server(2, &[(part(1, 1), Some(9)), (part(3, 0), Some(9))])];
        assert!(found([Some(1), Some(2)], &garbage).unwrap().ends_with("the slice is gone"));
    }
}
