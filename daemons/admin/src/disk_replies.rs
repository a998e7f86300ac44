//! Remembers the replies of healthy disks, so that a repeated survey asks only the others. Pure.

use crate::disks::trouble;
use crate::part_counts::pause_for;
use mooseng_core::time::Instant;
use mooseng_net::proto::admin::ChunkServerHealth;
use mooseng_net::proto::chunk::ChunkStatusReply;
use mooseng_net::proto::cluster::ChunkServerLiveness;
use std::collections::BTreeMap;

/// Each reply has the time at which it expires.
#[derive(Default)]
pub(crate) struct DiskReplies(BTreeMap<u64, (Instant, ChunkStatusReply)>);

impl DiskReplies {
    /// Keeps the reply of one of so many `disks`.
    pub(crate) fn keep(&mut self, server: u64, reply: &ChunkStatusReply, disks: usize, now: Instant) {
        self.0.insert(server, (now + pause_for(disks), reply.clone()));
    }

    /// A recent reply, unless it or the leader's report has a finding. The disk must then be asked.
    pub(crate) fn reuse(&mut self, disk: &ChunkServerHealth, now: Instant) -> Option<ChunkStatusReply> {
        let (expires, reply) = self.0.get(&disk.server)?;
        let serves = disk.liveness() == ChunkServerLiveness::Alive && trouble(disk).is_none();
        let is_healthy =
            reply.damaged == 0 && reply.write_error.is_empty() && reply.parts >= disk.parts_expected;
        if now < *expires && serves && is_healthy {
            return Some(reply.clone());
        }
        self.0.remove(&disk.server);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_healthy_disk_of_a_large_cluster_is_asked_once_a_minute() {
        let is_asked = |seconds, liveness: ChunkServerLiveness, parts_expected, damaged| {
            let mut replies = DiskReplies::default();
            replies.keep(
                1,
                &ChunkStatusReply { parts: 5, damaged, ..Default::default() },
                4_800,
                Instant::ZERO,
            );
            let disk = ChunkServerHealth {
                server: 1,
                liveness: liveness.into(),
                parts_expected,
                ..Default::default()
            };
            replies.reuse(&disk, Instant::ZERO + Duration::from_secs(seconds)).is_none()
        };
        assert!(!is_asked(59, ChunkServerLiveness::Alive, 5, 0));
        assert!(is_asked(60, ChunkServerLiveness::Alive, 5, 0));
        assert!(is_asked(1, ChunkServerLiveness::Silent, 5, 0));
        assert!(is_asked(1, ChunkServerLiveness::Alive, 6, 0));
        assert!(is_asked(1, ChunkServerLiveness::Alive, 5, 1));
    }
}
