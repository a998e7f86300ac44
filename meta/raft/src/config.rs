//! A group's limits and timeouts. The daemons and the simulator share the defaults; the simulator also picks
//! random values, mostly small ones.

use crate::records;
use std::time::Duration;

#[derive(Clone, PartialEq, Debug)]
pub struct GroupConfig {
    /// Seeds the election timeouts. Any value works.
    pub seed: u64,
    pub tick: Duration,
    pub heartbeat_ticks: usize,
    /// Range of the election timeout: a replica campaigns after this many ticks without a leader.
    pub election_ticks_min: usize,
    pub election_ticks_max: usize,
    /// How long a leader may serve reads after sending a timestamp that a majority echoed.
    pub lease: Duration,
    /// Max clock drift, in parts per million.
    pub drift_ppm: u32,
    /// Max bytes of entries per message. A single entry may exceed it.
    pub message_bytes_max: u64,
    pub inflight_messages_max: usize,
    /// Max bytes proposed but not committed. Further proposals are refused.
    pub uncommitted_bytes_max: u64,
    /// Max bytes of entries applied in one batch.
    pub apply_bytes_max: u64,
    /// Max size of a journal record.
    pub record_bytes_max: usize,
    /// A learner is promoted once it is within this many entries of the log end.
    pub promotion_lag_max: u64,
}

impl Default for GroupConfig {
    fn default() -> Self {
        Self {
            seed: 0,
            tick: Duration::from_millis(50),
            heartbeat_ticks: 2,
            election_ticks_min: 9,
            election_ticks_max: 14,
            lease: Duration::from_millis(340),
            drift_ppm: 10_000,
            message_bytes_max: 128 << 10,
            inflight_messages_max: 64,
            uncommitted_bytes_max: 16 << 20,
            apply_bytes_max: 1 << 20,
            record_bytes_max: 512 << 10,
            promotion_lag_max: 64,
        }
    }
}

impl GroupConfig {
    /// Validates the settings; returns a one-line error if they conflict.
    pub fn check(&self) -> Result<(), String> {
        if self.heartbeat_ticks == 0 || self.heartbeat_ticks * 2 >= self.election_ticks_min {
            return Err("heartbeat_ticks: must be above 0 and below half the min election timeout".into());
        }
        if self.election_ticks_min > self.election_ticks_max {
            return Err("election_ticks_min: must not exceed election_ticks_max".into());
        }
        // A tick may come right after the leader's message, so one of them does not count.
        let shortest = self.tick * (self.election_ticks_min as u32 - 1);
        if self.promise() >= shortest {
            return Err(format!(
                "lease: {:?} plus clock drift must be less than the shortest election timeout, {shortest:?}",
                self.lease
            ));
        }
        if self.uncommitted_bytes_max < self.message_bytes_max {
            return Err("uncommitted_bytes_max: must be at least message_bytes_max".into());
        }
        if self.entry_bytes_max() < 1024 {
            return Err("record_bytes_max: must be large enough for a 1 KiB entry".into());
        }
        Ok(())
    }

    /// How long a voter refuses to vote after replying to a leader, by its own clock.
    pub fn promise(&self) -> Duration {
        self.lease + self.lease * self.drift_ppm / 1_000_000
    }

    /// How long a leader may be silent before it is presumed dead: three heartbeats plus one tick of delay.
    /// Independent of the lease, which may be shorter than a heartbeat interval.
    pub fn leader_timeout(&self) -> Duration {
        self.tick * (3 * self.heartbeat_ticks as u32 + 1)
    }

    /// A leader that was paused for this long cannot know which sessions were idle meanwhile.
    pub fn pause_threshold(&self) -> Duration {
        self.tick * self.election_ticks_min as u32
    }

    /// How long a voter refuses to vote after a restart.
    pub fn restart_wait(&self) -> Duration {
        self.tick * self.election_ticks_max as u32
    }

    /// Max data size of an entry, such that it fits one record and one message.
    pub fn entry_bytes_max(&self) -> usize {
        self.record_bytes_max.saturating_sub(records::APPEND_BYTES + records::ENTRY_BYTES + 64)
    }

    pub(super) fn raft(&self, id: u64, applied: u64) -> raft::Config {
        raft::Config {
            id,
            applied,
            election_tick: self.election_ticks_min - 1,
            min_election_tick: self.election_ticks_min,
            max_election_tick: self.election_ticks_max + 1,
            heartbeat_tick: self.heartbeat_ticks,
            max_size_per_msg: self.message_bytes_max,
            max_inflight_msgs: self.inflight_messages_max,
            max_uncommitted_size: self.uncommitted_bytes_max,
            max_committed_size_per_ready: self.apply_bytes_max,
            check_quorum: true,
            pre_vote: true,
            read_only_option: raft::ReadOnlyOption::Safe,
            // Followers learn the commit index from the next append or heartbeat. An extra round trip to each
            // follower for every commit costs more than it gains.
            skip_bcast_commit: true,
            ..raft::Config::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_a_long_lease_is_rejected() {
        assert_eq!(GroupConfig::default().check(), Ok(()));
        let long = GroupConfig { lease: Duration::from_millis(399), ..GroupConfig::default() };
        assert!(long.check().unwrap_err().starts_with("lease:"));
    }
}
