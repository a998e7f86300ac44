//! Back pressure: slows down clients that overwrite data faster than workers compact it. Otherwise a file that
//! is overwritten at random would take several times its size. Pure.
//!
//! ```text
//!   dead share of all data   0 ............ 1/3 ............. 45 % ............
//!   pause after a commit     none           growing           the longest
//! ```
//!
//! A commit waits in proportion to the bytes it overwrites, so new files and small synchronous writes hardly
//! wait. Neither does a user who has lately overwritten far less than another. The client waits, not the server: a late reply would look like a hung server.

use super::recent_use::{RecentUse, User};
use mooseng_core::namespace::Op;
use mooseng_core::time::Instant;
use mooseng_meta_state::Usage;
use std::time::Duration;

/// Max waiting clients that are tracked.
const WAITING_MAX: usize = 1_024;
/// Clients are throttled only if a worker compacted this recently: without workers, waiting does not help.
const COMPACTED_WITHIN: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BackPressureConfig {
    /// Dead bytes up to this amount are ignored.
    pub dead_bytes_free: u64,
    /// Throttling starts at this share of dead data, in thousandths. At `dead_permille_max` clients almost
    /// stop.
    pub dead_permille_min: u64,
    pub dead_permille_max: u64,
    /// Overwrite rate of all clients together, per chunk server, halfway between the two thresholds.
    pub bytes_per_second: u64,
    /// Max pause per commit.
    pub pause_max: Duration,
}

impl Default for BackPressureConfig {
    fn default() -> Self {
        Self {
            dead_bytes_free: 128 << 20,
            dead_permille_min: 333,
            dead_permille_max: 450,
            bytes_per_second: 8 << 20,
            pause_max: Duration::from_secs(2),
        }
    }
}

/// The leader's throttling state.
pub(crate) struct BackPressure {
    config: BackPressureConfig,
    /// When a worker last committed a compaction.
    compacted: Option<Instant>,
    /// When each current pause ends. The waiting clients share the allowed overwrite rate.
    waiting: Vec<Instant>,
    overwritten: RecentUse,
}

impl BackPressure {
    pub(crate) fn new(config: BackPressureConfig) -> Self {
        Self { config, compacted: None, waiting: Vec::new(), overwritten: RecentUse::new(COMPACTED_WITHIN) }
    }

    /// Returns how long the client of an applied op must wait, given the usage before and after the op.
    pub(crate) fn pause(
        &mut self,
        user: User,
        op: &Op,
        (before, after): (Usage, Usage),
        chunk_servers: usize,
        now: Instant,
    ) -> Duration {
        match op {
            Op::Compact { .. } => {
                self.compacted = Some(now);
                Duration::ZERO
            }
            Op::Commit { slices, .. } => {
                let written: u64 = slices.iter().map(|info| u64::from(info.plain_length)).sum();
                // Written bytes that did not add to the live data replaced older data.
                let overwritten = written.saturating_sub(after.live().saturating_sub(before.live()));
                self.overwritten.add(user, overwritten, now);
                // A user with a quarter of the largest use is as responsible as that one.
                let weight = self.overwritten.of(user) as f64 / (self.overwritten.largest / 4).max(1) as f64;
                self.pause_for((overwritten as f64 * weight.min(1.0)) as u64, after, chunk_servers, now)
            }
            _ => Duration::ZERO,
        }
    }

    /// Has a worker finished a job recently? Only then does waiting for workers help.
    pub(crate) fn is_compacting(&self, now: Instant) -> bool {
        self.compacted.is_some_and(|compacted| now < compacted + COMPACTED_WITHIN)
    }

    fn pause_for(&mut self, overwritten: u64, usage: Usage, chunk_servers: usize, now: Instant) -> Duration {
        let BackPressureConfig { dead_permille_min, dead_permille_max, pause_max, .. } = self.config;
        let dead = u128::from(usage.dead.saturating_sub(self.config.dead_bytes_free));
        let dead_permille = (dead * 1_000 / u128::from(usage.stored.max(1))) as u64;
        if dead_permille <= dead_permille_min || !self.is_compacting(now) {
            return Duration::ZERO;
        }
        self.waiting.retain(|until| *until > now);
        let (above, below) =
            (dead_permille - dead_permille_min, dead_permille_max.saturating_sub(dead_permille).max(1));
        // All clients together may overwrite `bytes_per_second * chunk_servers * below / above`.
        let bytes = u128::from(overwritten) * (self.waiting.len() as u128 + 1) * u128::from(above);
        let rate =
            u128::from(self.config.bytes_per_second) * chunk_servers.max(1) as u128 * u128::from(below);
        let millis = u64::try_from(bytes * 1_000 / rate.max(1)).unwrap_or(u64::MAX);
        let pause = Duration::from_millis(millis).min(pause_max);
        if !pause.is_zero() && self.waiting.len() < WAITING_MAX {
            self.waiting.push(now + pause);
        }
        pause
    }
}

#[cfg(test)]
mod tests;
