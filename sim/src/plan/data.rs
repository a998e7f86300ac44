//! The limits of the way that data takes: of open files, of the chunk servers, and of what a leader
//! does by itself to keep parts where they belong.

use mooseng_core::chance::Dice;
use serde::{Deserialize, Serialize};

const LEAF: u64 = 4_096;

/// The defaults are those of the daemons, except for smaller write sets, and smaller segments: zeros would be most of
/// what a run does. Mounts note no access times, and small writes go to chunk servers first, as when most of the kept plans
/// were made.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DataKnobs {
    /// The most extents and slices of one commit.
    pub commit_extents_max: u32,
    pub commit_slices_max: u32,
    /// Of an open file: see `mooseng_client::file::FileConfig`.
    pub flush_bytes: u64,
    pub dirty_age_ms: u64,
    pub slice_bytes_max: u64,
    pub batches_max: u32,
    pub file_unwritten_max: u64,
    pub unwritten_max: u64,
    pub ahead_bytes_max: u64,
    pub ahead_age_ms: u64,
    pub map_age_ms: u64,
    pub grant_batch: u32,
    /// The most bytes of one request to a chunk server.
    pub put_bytes_max: u64,
    pub put_timeout_ms: u64,
    pub read_timeout_ms: u64,

    /// Of a chunk server's store.
    pub segment_bytes: u64,
    pub small_bytes_max: u64,
    pub scrub_bytes_per_second: u64,
    pub scrub_pause_ms: u64,
    pub compact_pause_ms: u64,
    pub upload_idle_ms: u64,

    /// How long a chunk server may say nothing before nothing new is put there, and before its parts
    /// are made anew.
    pub silent_after_ms: u64,
    pub lost_after_ms: u64,
    /// Between two rounds of a leader.
    pub keeper_pause_ms: u64,
    /// How long the parts of a slice stay that nothing refers to any more.
    pub grace_ms: u64,

    /// Of the workers that compact files: the most of their time that they work, in thousandths (0: there are
    /// none), and how long they rest when there is nothing to do.
    pub compaction_busy_permille: u32,
    pub compaction_idle_ms: u64,
    /// Which slices are copied, and the most extents and bytes of one job.
    pub compaction_live_permille: u32,
    pub compaction_extents_max: u32,
    pub compaction_bytes_max: u32,

    /// Small writes of at most so many bytes are committed with their data if somebody waits for them; 0: none are. How
    /// much of that the metadata servers keep, and how long until workers store it.
    pub inline_bytes_max: u64,
    pub inline_budget: u64,
    pub inline_age_ms: u64,

    /// How long access times wait on a mount until they are reported; 0: reads change none. And whether each read changes
    /// them (`strictatime`).
    pub atime_ms: u64,
    pub atime_strict: bool,

    /// When clients that overwrite data are slowed down: beyond so many dead bytes, and from this share of dead data
    /// on, in thousandths; to how many bytes a second for each chunk server; and the longest pause.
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
            ahead_bytes_max: 8 << 20,
            ahead_age_ms: 10_000,
            map_age_ms: 1_000,
            grant_batch: 16,
            put_bytes_max: 1 << 20,
            put_timeout_ms: 3_000,
            read_timeout_ms: 1_000,
            segment_bytes: 4 << 20,
            small_bytes_max: 256 << 10,
            scrub_bytes_per_second: 16 << 20,
            scrub_pause_ms: 3_600_000,
            compact_pause_ms: 5_000,
            upload_idle_ms: 60_000,
            silent_after_ms: 3_000,
            lost_after_ms: 60_000,
            keeper_pause_ms: 500,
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
            pressure_dead_bytes: 128 << 20,
            pressure_dead_permille: 333,
            pressure_bytes_per_second: 8 << 20,
            pressure_pause_ms_max: 2_000,
        }
    }
}

impl DataKnobs {
    /// Small ones, so that a small file crosses every border; and a cluster that looks after its
    /// parts soon, so that a short run sees the end of it.
    pub(super) fn draw(dice: &mut impl Dice) -> Self {
        let usual = Self::default();
        let small_bytes_max = *dice.pick(&[4 << 10, 16 << 10, 64 << 10]);
        let silent_after_ms = *dice.pick(&[1_000, 1_500, 3_000]);
        Self {
            commit_extents_max: *dice.pick(&[1, 2, 5, usual.commit_extents_max, usual.commit_extents_max]),
            commit_slices_max: *dice.pick(&[1, 3, usual.commit_slices_max]),
            flush_bytes: *dice.pick(&[4 << 10, 20_000, 64 << 10, 160 << 10]),
            dirty_age_ms: *dice.pick(&[1, 50, usual.dirty_age_ms]),
            slice_bytes_max: *dice.pick(&[5_000, 16 << 10, 64 << 10, 256 << 10]),
            batches_max: *dice.pick(&[1, 2, usual.batches_max]),
            file_unwritten_max: *dice.pick(&[160 << 10, 400 << 10, usual.file_unwritten_max]),
            unwritten_max: *dice.pick(&[200 << 10, usual.unwritten_max]),
            ahead_bytes_max: *dice.pick(&[128 << 10, usual.ahead_bytes_max]),
            ahead_age_ms: *dice.pick(&[10, 1_000, usual.ahead_age_ms]),
            map_age_ms: *dice.pick(&[0, 100, usual.map_age_ms]),
            grant_batch: *dice.pick(&[1, 4, usual.grant_batch]),
            put_bytes_max: *dice.pick(&[4 << 10, 16 << 10, usual.put_bytes_max]),
            put_timeout_ms: *dice.pick(&[300, 1_000, usual.put_timeout_ms]),
            read_timeout_ms: *dice.pick(&[200, usual.read_timeout_ms]),
            segment_bytes: *dice.pick(&[128 << 10, 512 << 10]),
            small_bytes_max,
            scrub_bytes_per_second: *dice.pick(&[1 << 20, 2 << 20, usual.scrub_bytes_per_second]),
            scrub_pause_ms: *dice.pick(&[1, 500, 2_000]),
            compact_pause_ms: *dice.pick(&[1, 200, 1_000]),
            upload_idle_ms: *dice.pick(&[4_000, usual.upload_idle_ms]),
            silent_after_ms,
            lost_after_ms: silent_after_ms + dice.below(3) * 1_000,
            keeper_pause_ms: *dice.pick(&[100, usual.keeper_pause_ms]),
            grace_ms: *dice.pick(&[0, 100, 1_000]),
            compaction_busy_permille: *dice.pick(&[0, 200, usual.compaction_busy_permille]),
            compaction_idle_ms: *dice.pick(&[100, 300, usual.compaction_idle_ms]),
            // With 1,000 a slice is copied as soon as any of it is dead.
            compaction_live_permille: *dice.pick(&[usual.compaction_live_permille, 900, 1_000]),
            compaction_extents_max: *dice.pick(&[4, 32, usual.compaction_extents_max]),
            compaction_bytes_max: *dice.pick(&[5_000, 64 << 10, usual.compaction_bytes_max]),
            ..usual
        }
    }

    /// In half of all runs small writes are committed with their data, as far as there is memory for them.
    pub(super) fn draw_inline(&mut self, dice: &mut impl Dice) {
        let usual = Self::default();
        self.inline_bytes_max = *dice.pick(&[0, 0, 0, 1_000, 10_000, 64 << 10]);
        self.inline_budget = *dice.pick(&[0, 10_000, 100_000, usual.inline_budget, usual.inline_budget]);
        self.inline_age_ms = *dice.pick(&[0, 100, 1_000, usual.inline_age_ms]);
    }

    /// Whether and when mounts report what was read.
    pub(super) fn draw_access_times(&mut self, dice: &mut impl Dice) {
        self.atime_ms = *dice.pick(&[0, 100, 1_000, 5_000]);
        self.atime_strict = dice.chance(250_000);
    }

    /// In half of all runs clients are slowed down. At usual settings files are too small for that.
    pub(super) fn draw_pressure(&mut self, dice: &mut impl Dice) {
        let usual = Self::default();
        self.pressure_dead_bytes = *dice.pick(&[0, usual.pressure_dead_bytes]);
        self.pressure_dead_permille = *dice.pick(&[10, usual.pressure_dead_permille]);
        self.pressure_bytes_per_second = *dice.pick(&[1 << 20, usual.pressure_bytes_per_second]);
        self.pressure_pause_ms_max = *dice.pick(&[2, 10]);
    }

    /// The first thing about them that cannot be, with the remedy.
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
            ("keeper_pause_ms", self.keeper_pause_ms),
            ("compaction_idle_ms", self.compaction_idle_ms),
            ("compaction_extents_max", u64::from(self.compaction_extents_max)),
            ("compaction_bytes_max", u64::from(self.compaction_bytes_max)),
        ];
        if let Some((name, _)) = at_least_one.iter().find(|(_, value)| *value == 0) {
            return Err(format!("knobs.data.{name}: it is 0, and has to be at least 1"));
        }
        if !self.put_bytes_max.is_multiple_of(LEAF) {
            return Err(format!("knobs.data.put_bytes_max: not a multiple of {LEAF}: round it"));
        }
        if self.flush_bytes > self.file_unwritten_max.min(self.unwritten_max) {
            return Err(
                "knobs.data.flush_bytes: a batch has to fit what may be unwritten: lower it".to_owned()
            );
        }
        if self.silent_after_ms < 1_000 || self.lost_after_ms < self.silent_after_ms {
            return Err(
                "knobs.data.silent_after_ms: at least two heartbeats of 500 ms, and lost_after_ms no less"
                    .to_owned(),
            );
        }
        Ok(())
    }
}
