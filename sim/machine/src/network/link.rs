//! One direction between two hosts: its latency and active faults. The rates are those of the hosts' links.

use super::super::config::NetworkConfig;
use super::super::rng::TimedRng;
use super::host_link::Rate;
use mooseng_core::random::Rng;

/// Latency from a host to itself.
const LOOPBACK_NS: u64 = 15_000;

#[derive(Default)]
pub(crate) struct Link {
    base_ns: u64,
    jitter_ns: u64,
    /// The rate under a `SlowLink` fault, and when the last byte will have passed at that rate.
    pub(super) slow_rate: Option<Rate>,
    busy_until: u64,
    rng: TimedRng,
    /// Frames sent so far.
    sent: u64,
    /// The bytes that have passed the links of both hosts.
    pub(crate) sent_bytes: u64,
    /// Numbers of active faults that cut and that clog the link.
    pub(crate) cuts: u32,
    pub(crate) clogs: u32,
    /// The link drops larger frames.
    pub(crate) frame_bytes_max: Option<u64>,
    pub(crate) extra_ns: u64,
    /// Number of upcoming frames that get a bit flipped.
    pub(crate) corrupt_frames: u32,
    /// Number of upcoming frames that get a malformed header.
    pub(crate) malformed_frames: u32,
}

impl Link {
    /// The RNG is keyed by the two host names, so other hosts do not affect it.
    pub(crate) fn new(seed: u64, source: &str, target: &str, config: &NetworkConfig) -> Self {
        let mut rng = TimedRng::new(seed, &format!("link/{source}/{target}"), 0, 0);
        let drawn = config.latency_base_ns.draw(&mut rng);
        let loopback = source == target;
        Self {
            base_ns: if loopback { LOOPBACK_NS } else { drawn },
            jitter_ns: if loopback { LOOPBACK_NS } else { config.latency_jitter_ns },
            rng,
            ..Self::default()
        }
    }

    pub(crate) fn base_ns(&self) -> u64 {
        self.base_ns
    }

    pub(crate) fn is_open(&self) -> bool {
        self.cuts == 0 && self.clogs == 0
    }

    pub(crate) fn heal(&mut self) {
        self.cuts = 0;
        self.clogs = 0;
        self.frame_bytes_max = None;
        self.extra_ns = 0;
        self.slow_rate = None;
        self.corrupt_frames = 0;
        self.malformed_frames = 0;
    }

    /// Arrival time of a small packet sent now.
    pub(super) fn arrival(&mut self, now: u64, config: &NetworkConfig) -> u64 {
        let rng = self.rng.at(now);
        let mut wait = self.base_ns + self.extra_ns + rng.below(self.jitter_ns + 1);
        if config.spike_ppm > 0 && rng.chance(config.spike_ppm) {
            wait += config.spike_ns.draw(rng);
        }
        now + wait
    }

    /// Counts `bytes`, and returns when the last of them has passed.
    pub(super) fn transmit(&mut self, now: u64, bytes: u64) -> u64 {
        self.sent_bytes += bytes;
        let Some(rate) = self.slow_rate else { return now };
        self.busy_until = self.busy_until.max(now) + rate.time_ns(bytes);
        self.busy_until
    }

    /// The number of the next frame.
    pub(super) fn next_serial(&mut self) -> u64 {
        self.sent += 1;
        self.sent
    }

    pub(super) fn rng(&mut self, now: u64) -> &mut TimedRng {
        self.rng.at(now)
    }

    pub(crate) fn slow_down(&mut self, bytes_per_second: Option<u64>) {
        self.slow_rate = bytes_per_second.map(Rate::new);
    }

    pub(crate) fn restore_speed(&mut self) {
        self.extra_ns = 0;
        self.slow_rate = None;
        self.busy_until = 0;
    }
}
