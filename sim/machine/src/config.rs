//! The simulated machine's knobs, drawn from a seed or stored in a plan. Durations are in nanoseconds of
//! virtual time, probabilities in parts per million (ppm).

use mooseng_core::random::Rng;
use serde::{Deserialize, Serialize};

const MICRO: u64 = 1_000;
const MILLI: u64 = 1_000_000;
const SECOND: u64 = 1_000_000_000;

/// An inclusive range to sample uniformly.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NanosRange {
    pub low: u64,
    pub high: u64,
}

impl NanosRange {
    pub const fn new(low: u64, high: u64) -> Self {
        assert!(low <= high);
        Self { low, high }
    }

    pub(crate) fn draw(self, rng: &mut impl Rng) -> u64 {
        rng.between(self.low, self.high)
    }
}

/// The link of a host that differs from the others.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LinkConfig {
    /// The nodes on this host. They share the link, and their traffic with each other is free.
    pub nodes: Vec<String>,
    pub bytes_per_second: u64,
    pub queue_ns: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NetworkConfig {
    /// Minimum latency of a link, drawn once per link and direction.
    pub latency_base_ns: NanosRange,
    /// Max random latency added to each message.
    pub latency_jitter_ns: u64,
    /// Probability of a latency spike, per message.
    pub spike_ppm: u32,
    pub spike_ns: NanosRange,
    /// The rate of each host's link in each direction. Its queue holds what it sends in `queue_ns`, plus 128 KiB.
    pub bytes_per_second: u64,
    pub queue_ns: u64,
    pub links: Vec<LinkConfig>,
    /// Max bytes in flight or unread in one direction of a connection.
    pub window_bytes: u64,
    /// Max connections waiting to be accepted.
    pub backlog: u32,
    /// How long an unanswered SYN is retransmitted.
    pub connect_timeout_ns: u64,
    pub connect_retry_ns: u64,
    /// How long a sender waits for an acknowledgement before it aborts the connection.
    pub silence_timeout_ns: u64,
    /// Probability of a connection reset, per frame.
    pub reset_ppm: u32,
    /// Probability of a bit flip in transit, per frame.
    pub corrupt_ppm: u32,
    /// One in this many frames goes through the real encoder and decoder.
    pub encode_one_in: u32,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiskConfig {
    pub read_ns: NanosRange,
    pub write_ns: NanosRange,
    pub sync_ns: NanosRange,
    /// Latency of metadata operations such as open, rename and list.
    pub name_ns: NanosRange,
    /// Probability that an operation starts a stall of `stall_ns`.
    pub stall_ppm: u32,
    pub stall_ns: NanosRange,
    pub bytes_per_second: u64,
    pub capacity_bytes: u64,
    /// Probabilities that a write whose future was dropped is never applied, or is applied up to `late_ns`
    /// late. The other dropped writes are applied on time.
    pub dropped_never_ppm: u32,
    pub dropped_late_ppm: u32,
    pub late_ns: u64,
    /// Probability, per write, that background write-back makes some dirty data durable.
    pub writeback_ppm: u32,
    /// Interval between checkpoints that the disk can be rolled back to; 0 disables them.
    pub checkpoint_every_ns: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClockConfig {
    /// Bound on each node's randomly drawn clock drift.
    pub drift_ppm_max: u32,
    /// Monotonic clock value at the start of the run and after a power cut.
    pub uptime_ns: NanosRange,
    /// Wall time at the start of the run. Each node is off by up to `wall_error_ns`.
    pub wall_ns: i64,
    pub wall_error_ns: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MachineConfig {
    pub network: NetworkConfig,
    pub disk: DiskConfig,
    pub clock: ClockConfig,
    /// Cost of a `compute` job: a fixed part, plus a part per KiB.
    pub compute_ns: u64,
    pub compute_kib_ns: u64,
    /// Cost of one step of work that a task does without yielding, such as deleting an extent.
    pub step_ns: u64,
    /// Fraction of buggify points that a seed enables, and the rate at which they fire.
    pub buggify_point_ppm: u32,
    pub buggify_fire_ppm: u32,
    /// Max polls without time advancing. More means that a task is spinning.
    pub polls_per_instant_max: u32,
}

impl MachineConfig {
    /// A configuration with no failures and typical latencies.
    pub fn calm() -> Self {
        Self {
            network: NetworkConfig {
                latency_base_ns: NanosRange::new(60 * MICRO, 140 * MICRO),
                latency_jitter_ns: 40 * MICRO,
                spike_ppm: 0,
                spike_ns: NanosRange::new(MILLI, 20 * MILLI),
                bytes_per_second: 1_250_000_000,
                queue_ns: 20 * MILLI,
                links: Vec::new(),
                window_bytes: 1 << 20,
                backlog: 128,
                connect_timeout_ns: 3 * SECOND,
                connect_retry_ns: 200 * MILLI,
                silence_timeout_ns: 8 * SECOND,
                reset_ppm: 0,
                corrupt_ppm: 0,
                encode_one_in: 64,
            },
            disk: DiskConfig {
                read_ns: NanosRange::new(10 * MICRO, 90 * MICRO),
                write_ns: NanosRange::new(2 * MICRO, 12 * MICRO),
                sync_ns: NanosRange::new(70 * MICRO, 130 * MICRO),
                name_ns: NanosRange::new(5 * MICRO, 30 * MICRO),
                stall_ppm: 0,
                stall_ns: NanosRange::new(5 * MILLI, 200 * MILLI),
                bytes_per_second: 1_000_000_000,
                capacity_bytes: 1 << 40,
                dropped_never_ppm: 250_000,
                dropped_late_ppm: 400_000,
                late_ns: 500 * MILLI,
                writeback_ppm: 20_000,
                checkpoint_every_ns: 0,
            },
            clock: ClockConfig {
                drift_ppm_max: 100,
                uptime_ns: NanosRange::new(SECOND, 1_000 * SECOND),
                wall_ns: 1_790_000_000 * SECOND as i64,
                wall_error_ns: 20 * MILLI,
            },
            compute_ns: 2 * MICRO,
            compute_kib_ns: 200,
            step_ns: 0,
            buggify_point_ppm: 0,
            buggify_fire_ppm: 0,
            polls_per_instant_max: 200_000,
        }
    }

    /// A random configuration, from fast and reliable to slow, lossy and stalling. Clock drift stays within
    /// the documented bound of 1 %.
    pub fn draw(rng: &mut impl Rng) -> Self {
        let mut config = Self::calm();
        draw_network(&mut config.network, rng);
        draw_disk(&mut config.disk, rng);
        let clock = &mut config.clock;
        clock.drift_ppm_max = *rng.pick(&[0, 100, 1_000, 10_000, 10_000]);
        // Uptime of up to a second, up to a day, or close to the 63-bit limit in nanoseconds.
        let uptimes = [
            NanosRange::new(0, SECOND),
            NanosRange::new(0, 86_400 * SECOND),
            NanosRange::new(1 << 62, 1 << 62),
        ];
        clock.uptime_ns = *rng.pick(&uptimes);
        clock.wall_error_ns = *rng.pick(&[0, 20 * MILLI, 2 * SECOND, 3_600 * SECOND]);
        config.compute_ns = *rng.pick(&[0, 2 * MICRO, 50 * MICRO]);
        config.compute_kib_ns = *rng.pick(&[100, 300, 3_000]);
        config.buggify_point_ppm = *rng.pick(&[0, 250_000, 500_000]);
        config.buggify_fire_ppm = *rng.pick(&[10_000, 50_000, 250_000]);
        config
    }

    /// Makes steps of work take time in half of all runs. Files have few extents, so a step may be very slow.
    pub fn draw_step_cost(&mut self, rng: &mut impl Rng) {
        self.step_ns = *rng.pick(&[0, 0, 2 * MICRO, 200 * MICRO]);
    }
}

fn draw_network(network: &mut NetworkConfig, rng: &mut impl Rng) {
    let bases = [
        NanosRange::new(20 * MICRO, 60 * MICRO),
        NanosRange::new(60 * MICRO, 140 * MICRO),
        NanosRange::new(200 * MICRO, 2 * MILLI),
        NanosRange::new(MILLI, 15 * MILLI),
    ];
    network.latency_base_ns = bases[rng.weighted(&[2, 4, 2, 1])];
    network.latency_jitter_ns = *rng.pick(&[0, 40 * MICRO, 500 * MICRO, 5 * MILLI]);
    network.spike_ppm = *rng.pick(&[0, 100, 1_000, 10_000]);
    network.spike_ns = NanosRange::new(MILLI, *rng.pick(&[10 * MILLI, 100 * MILLI, 400 * MILLI]));
    network.bytes_per_second = *rng.pick(&[12_500_000, 125_000_000, 1_250_000_000]);
    network.window_bytes = *rng.pick(&[4 << 10, 64 << 10, 256 << 10, 1 << 20]);
    network.backlog = *rng.pick(&[2, 16, 128]);
    network.connect_timeout_ns = rng.between(500, 5_000) * MILLI;
    network.connect_retry_ns = rng.between(20, 1_000) * MILLI;
    network.silence_timeout_ns = rng.between(1, 20) * SECOND;
    network.reset_ppm = *rng.pick(&[0, 0, 20, 200]);
    network.corrupt_ppm = *rng.pick(&[0, 0, 20, 200]);
}

fn draw_disk(disk: &mut DiskConfig, rng: &mut impl Rng) {
    let syncs = [
        NanosRange::new(20 * MICRO, 60 * MICRO),
        NanosRange::new(70 * MICRO, 130 * MICRO),
        NanosRange::new(500 * MICRO, 4 * MILLI),
        NanosRange::new(5 * MILLI, 25 * MILLI),
    ];
    disk.sync_ns = syncs[rng.weighted(&[2, 4, 2, 1])];
    disk.write_ns =
        *rng.pick(&[NanosRange::new(MICRO, 5 * MICRO), disk.write_ns, NanosRange::new(MICRO, MILLI)]);
    disk.read_ns =
        *rng.pick(&[NanosRange::new(MICRO, 5 * MICRO), disk.read_ns, NanosRange::new(MILLI, 12 * MILLI)]);
    disk.bytes_per_second = *rng.pick(&[50_000_000, 500_000_000, 3_000_000_000]);
    disk.stall_ppm = *rng.pick(&[0, 0, 50, 500]);
    disk.stall_ns = NanosRange::new(MILLI, *rng.pick(&[20 * MILLI, 200 * MILLI, 900 * MILLI]));
    disk.dropped_never_ppm = *rng.pick(&[0, 250_000, 600_000]);
    disk.dropped_late_ppm = *rng.pick(&[100_000, 400_000]);
    disk.late_ns = *rng.pick(&[MILLI, 50 * MILLI, 2 * SECOND]);
    disk.writeback_ppm = *rng.pick(&[0, 20_000, 300_000]);
}
