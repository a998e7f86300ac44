//! Knobs of the data path: open files, chunk servers, and the leader's background maintenance of parts.

use mooseng_chunk::ChunkServerConfig;
use mooseng_core::random::Rng;
use mooseng_net::convert::PARTS_MAX;
use serde::{Deserialize, Serialize};

const LEAF: u64 = 4_096;

/// The defaults match the daemons, with these exceptions. Write sets are smaller. Segments are smaller,
/// because zero-filling them would dominate a run. Access times, inline writes, write checks and the repair
/// share are off, as they were when most corpus plans were recorded.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DataKnobs {
    /// Max extents and slices per commit.
    pub commit_extents_max: u32,
    pub commit_slices_max: u32,
    /// Open file settings: see `mooseng_client::file::FileConfig`.
    pub flush_bytes: u64,
    pub dirty_age_ms: u64,
    pub slice_bytes_max: u64,
    pub batches_max: u32,
    pub file_unwritten_max: u64,
    pub unwritten_max: u64,
    pub read_ahead_bytes_max: u64,
    pub read_ahead_age_ms: u64,
    pub map_age_ms: u64,
    pub grant_batch: u32,
    /// Max bytes per request to a chunk server.
    pub put_bytes_max: u64,
    pub put_timeout_ms: u64,
    pub read_timeout_ms: u64,

    /// Chunk store settings.
    pub segment_bytes: u64,
    pub small_bytes_max: u64,
    /// Stores allocate segments, punch holes and cache their tables, as on spinning disks.
    pub spinning_layout: bool,
    pub scrub_bytes_per_second: u64,
    pub scrub_pause_ms: u64,
    pub compact_pause_ms: u64,
    pub upload_idle_ms: u64,
    /// Pause between two checks that a chunk server's disk accepts new files (0: no checks).
    pub write_check_ms: u64,
    /// Mean pause between requests that store parts again under an old name (0: no such requests).
    pub store_again_pause_ms: u64,
    /// Max bytes that the uploads of a chunk server buffer, and the leaves that a rebuild reads at once.
    pub upload_bytes_max: u64,
    pub rebuild_window_leaves: u16,
    /// Each chunk server's own value of `repair.share`.
    pub repair_share_percent: u32,
    /// The first chunk server starts in a rack of its own, and moves to its proper rack when faults heal.
    pub changes_rack: bool,
    /// Max slices that a round of the leader's maintenance loop checks, and max parts that it lists.
    pub checked_slices_max: u32,
    pub inventory_parts_max: u32,

    /// Time without a heartbeat until a chunk server gets no new parts, and until its parts are rebuilt.
    pub silent_after_ms: u64,
    pub lost_after_ms: u64,
    /// Pause between two rounds of the leader's maintenance loop.
    pub maintenance_pause_ms: u64,
    /// Max slices whose repair is planned in one round.
    pub repair_slices_max: u32,
    /// Grace period before the parts of an unreferenced slice are deleted.
    pub grace_ms: u64,

    /// Max duty cycle of compaction workers in thousandths (0: no workers), and their pause when idle.
    pub compaction_busy_permille: u32,
    pub compaction_idle_ms: u64,
    /// The live share below which a slice is copied, and max extents and bytes per job.
    pub compaction_live_permille: u32,
    pub compaction_extents_max: u32,
    pub compaction_bytes_max: u32,

    /// Max size of a write that is committed inline when a caller waits for it (0: never), the metadata
    /// servers' budget for inline data, and the age at which workers move it to chunk servers.
    pub inline_bytes_max: u64,
    pub inline_budget: u64,
    pub inline_age_ms: u64,

    /// Delay before a mount reports access times (0: reads do not update them), and whether every read
    /// updates them (`strictatime`).
    pub atime_ms: u64,
    pub atime_strict: bool,
    /// Min consecutive writes with their own fsync before a mount starts commits early.
    pub sync_streak_min: u8,

    /// Back pressure on clients that overwrite data: the thresholds of dead bytes and of their share in
    /// thousandths, the throttled rate per chunk server, and the longest pause.
    pub pressure_dead_bytes: u64,
    pub pressure_dead_permille: u64,
    pub pressure_bytes_per_second: u64,
    pub pressure_pause_ms_max: u64,
}

impl Default for DataKnobs {
    fn default() -> Self {
        Self {
            commit_extents_max: 1_024,
            commit_slices_max: 256,
            flush_bytes: 4 << 20,
            dirty_age_ms: 1_000,
            slice_bytes_max: 4 << 20,
            batches_max: 8,
            file_unwritten_max: 64 << 20,
            unwritten_max: 256 << 20,
            read_ahead_bytes_max: 64 << 20,
            read_ahead_age_ms: 10_000,
            map_age_ms: 1_000,
            grant_batch: 16,
            put_bytes_max: 1 << 20,
            put_timeout_ms: 3_000,
            read_timeout_ms: 1_000,
            segment_bytes: 4 << 20,
            small_bytes_max: 256 << 10,
            spinning_layout: false,
            scrub_bytes_per_second: 16 << 20,
            scrub_pause_ms: 3_600_000,
            compact_pause_ms: 5_000,
            upload_idle_ms: 60_000,
            write_check_ms: 0,
            store_again_pause_ms: 0,
            upload_bytes_max: 256 << 20,
            rebuild_window_leaves: 256,
            repair_share_percent: ChunkServerConfig::REPAIR_SHARE_PERCENT,
            changes_rack: false,
            checked_slices_max: 20_000,
            inventory_parts_max: PARTS_MAX as u32,
            silent_after_ms: 3_000,
            lost_after_ms: 60_000,
            maintenance_pause_ms: 500,
            repair_slices_max: 20_000,
            grace_ms: 10_000,
            compaction_busy_permille: 1_000,
            compaction_idle_ms: 1_000,
            compaction_live_permille: 500,
            compaction_extents_max: 1_024,
            compaction_bytes_max: 4 << 20,
            inline_bytes_max: 0,
            inline_budget: 64 << 20,
            inline_age_ms: 5_000,
            atime_ms: 0,
            atime_strict: false,
            sync_streak_min: 16,
            pressure_dead_bytes: 128 << 20,
            pressure_dead_permille: 333,
            pressure_bytes_per_second: 8 << 20,
            pressure_pause_ms_max: 2_000,
        }
    }
}

impl DataKnobs {
    /// Draws small limits, so that a small file crosses every boundary, and short maintenance intervals, so
    /// that maintenance finishes within a short run.
    pub(super) fn draw(rng: &mut impl Rng) -> Self {
        let default = Self::default();
        let small_bytes_max = *rng.pick(&[4 << 10, 16 << 10, 64 << 10]);
        let silent_after_ms = *rng.pick(&[1_000, 1_500, 3_000]);
        Self {
            commit_extents_max: *rng.pick(&[1, 2, 5, default.commit_extents_max, default.commit_extents_max]),
            commit_slices_max: *rng.pick(&[1, 3, default.commit_slices_max]),
            flush_bytes: *rng.pick(&[4 << 10, 20_000, 64 << 10, 160 << 10]),
            dirty_age_ms: *rng.pick(&[1, 50, default.dirty_age_ms]),
            slice_bytes_max: *rng.pick(&[5_000, 16 << 10, 64 << 10, 256 << 10]),
            batches_max: *rng.pick(&[1, 2, default.batches_max]),
            file_unwritten_max: *rng.pick(&[160 << 10, 400 << 10, default.file_unwritten_max]),
            unwritten_max: *rng.pick(&[200 << 10, default.unwritten_max]),
            read_ahead_bytes_max: *rng.pick(&[128 << 10, default.read_ahead_bytes_max]),
            read_ahead_age_ms: *rng.pick(&[10, 1_000, default.read_ahead_age_ms]),
            map_age_ms: *rng.pick(&[0, 100, default.map_age_ms]),
            grant_batch: *rng.pick(&[1, 4, default.grant_batch]),
            put_bytes_max: *rng.pick(&[4 << 10, 16 << 10, default.put_bytes_max]),
            put_timeout_ms: *rng.pick(&[300, 1_000, default.put_timeout_ms]),
            read_timeout_ms: *rng.pick(&[200, default.read_timeout_ms]),
            segment_bytes: *rng.pick(&[128 << 10, 512 << 10]),
            small_bytes_max,
            scrub_bytes_per_second: *rng.pick(&[1 << 20, 2 << 20, default.scrub_bytes_per_second]),
            scrub_pause_ms: *rng.pick(&[1, 500, 2_000]),
            compact_pause_ms: *rng.pick(&[1, 200, 1_000]),
            upload_idle_ms: *rng.pick(&[4_000, default.upload_idle_ms]),
            silent_after_ms,
            lost_after_ms: silent_after_ms + rng.below(3) * 1_000,
            maintenance_pause_ms: *rng.pick(&[100, default.maintenance_pause_ms]),
            grace_ms: *rng.pick(&[0, 100, 1_000]),
            compaction_busy_permille: *rng.pick(&[0, 200, default.compaction_busy_permille]),
            compaction_idle_ms: *rng.pick(&[100, 300, default.compaction_idle_ms]),
            // With 1,000 a slice is copied as soon as any of it is dead.
            compaction_live_permille: *rng.pick(&[default.compaction_live_permille, 900, 1_000]),
            compaction_extents_max: *rng.pick(&[4, 32, default.compaction_extents_max]),
            compaction_bytes_max: *rng.pick(&[5_000, 64 << 10, default.compaction_bytes_max]),
            spinning_layout: small_bytes_max > LEAF && rng.chance(500_000),
            ..default
        }
    }

    /// Enables inline writes in half of all runs, subject to the inline budget.
    pub(super) fn draw_inline(&mut self, rng: &mut impl Rng) {
        let default = Self::default();
        self.inline_bytes_max = *rng.pick(&[0, 0, 0, 1_000, 10_000, 64 << 10]);
        self.inline_budget = *rng.pick(&[0, 10_000, 100_000, default.inline_budget, default.inline_budget]);
        self.inline_age_ms = *rng.pick(&[0, 100, 1_000, default.inline_age_ms]);
        self.sync_streak_min = *rng.pick(&[1, 1, default.sync_streak_min]);
    }

    /// Draws whether and when mounts report access times.
    pub(super) fn draw_access_times(&mut self, rng: &mut impl Rng) {
        self.atime_ms = *rng.pick(&[0, 100, 1_000, 5_000]);
        self.atime_strict = rng.chance(250_000);
    }

    /// Enables back pressure in half of all runs. Files are too small to trigger it with the defaults.
    pub(super) fn draw_pressure(&mut self, rng: &mut impl Rng) {
        let default = Self::default();
        self.pressure_dead_bytes = *rng.pick(&[0, default.pressure_dead_bytes]);
        self.pressure_dead_permille = *rng.pick(&[10, default.pressure_dead_permille]);
        self.pressure_bytes_per_second = *rng.pick(&[1 << 20, default.pressure_bytes_per_second]);
        self.pressure_pause_ms_max = *rng.pick(&[2, 10]);
    }

    /// Lifts the limit on the repair share in a third of the seeds.
    pub(super) fn choose_repair_share(&mut self, seed: u64) {
        if seed % 3 == 1 {
            self.repair_share_percent = 100;
        }
    }

    /// Validates the knobs. The error names the first invalid one and its remedy.
    pub(super) fn check(&self) -> Result<(), String> {
        let at_least_one = [
            ("commit_extents_max", u64::from(self.commit_extents_max)),
            ("commit_slices_max", u64::from(self.commit_slices_max)),
            ("flush_bytes", self.flush_bytes),
            ("slice_bytes_max", self.slice_bytes_max),
            ("batches_max", u64::from(self.batches_max)),
            ("grant_batch", u64::from(self.grant_batch)),
            ("put_bytes_max", self.put_bytes_max),
            ("put_timeout_ms", self.put_timeout_ms),
            ("read_timeout_ms", self.read_timeout_ms),
            ("segment_bytes", self.segment_bytes),
            ("small_bytes_max", self.small_bytes_max),
            ("scrub_bytes_per_second", self.scrub_bytes_per_second),
            ("scrub_pause_ms", self.scrub_pause_ms),
            ("compact_pause_ms", self.compact_pause_ms),
            ("upload_idle_ms", self.upload_idle_ms),
            ("rebuild_window_leaves", u64::from(self.rebuild_window_leaves)),
            ("checked_slices_max", u64::from(self.checked_slices_max)),
            ("inventory_parts_max", u64::from(self.inventory_parts_max)),
            ("maintenance_pause_ms", self.maintenance_pause_ms),
            ("repair_slices_max", u64::from(self.repair_slices_max)),
            ("compaction_idle_ms", self.compaction_idle_ms),
            ("compaction_extents_max", u64::from(self.compaction_extents_max)),
            ("compaction_bytes_max", u64::from(self.compaction_bytes_max)),
        ];
        if let Some((name, _)) = at_least_one.iter().find(|(_, value)| *value == 0) {
            return Err(format!("knobs.data.{name}: must be at least 1"));
        }
        if !(1..=100).contains(&self.repair_share_percent) {
            return Err("knobs.data.repair_share_percent: must be 1 to 100".to_owned());
        }
        if !self.put_bytes_max.is_multiple_of(LEAF) {
            return Err(format!("knobs.data.put_bytes_max: must be a multiple of {LEAF}"));
        }
        if self.flush_bytes > self.file_unwritten_max.min(self.unwritten_max) {
            return Err(
                "knobs.data.flush_bytes: must not exceed file_unwritten_max or unwritten_max".to_owned()
            );
        }
        if self.silent_after_ms < 1_000 || self.lost_after_ms < self.silent_after_ms {
            return Err(
                "knobs.data.silent_after_ms: must be between 1000 (two heartbeats) and lost_after_ms"
                    .to_owned(),
            );
        }
        Ok(())
    }
}
