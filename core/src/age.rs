//! Proves that a time has passed, whatever the wall clock has said meanwhile. Every deletion by age asks here.
//!
//! The *age* is the sum of the times that monotonic clocks have measured, so it never outruns true time. The *offset* is
//! the wall time minus the age. A step of the wall clock changes it, and so does a time that no process has measured.
//!
//! ```text
//! offset            ┌────────────  a record from here is as old as the wall clock says
//!        ───────────┘              one from here may be younger by the step
//!                                  age
//! ```
//!
//! A record that is younger than `d` got its timestamp during the last `d` of age. So the least offset of that time
//! bounds the error. A step forward delays a deletion by at most its size, and by at most `d`.

use crate::env::Env;
use crate::time::{Instant, WallTime};
use crate::{fields, plant};
use std::time::Duration;

/// Offsets that differ by less count as the lower one.
const STEP_NANOS_MIN: u64 = 100_000_000;
const LOWS_MAX: usize = 16;

/// Pure: the caller supplies the readings.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClockHistory {
    age: i64,
    /// The last reading.
    time: WallTime,
    /// The offsets below all later ones, each with the last age that had it. Both ascend.
    lows: Vec<(i64, i64)>,
}

fields!(struct ClockHistory { age, time, lows });

fn nanos(time: Duration) -> i64 {
    i64::try_from(time.as_nanos()).unwrap_or(i64::MAX)
}

impl ClockHistory {
    /// For records whose history is lost. They count as new.
    pub fn unknown() -> Self {
        Self { lows: vec![(0, i64::MIN)], ..Self::default() }
    }

    /// The true time that the readings cover.
    pub fn age(&self) -> Duration {
        Duration::from_nanos(self.age.max(0).cast_unsigned())
    }

    /// The last reading of the wall clock.
    pub fn time(&self) -> WallTime {
        self.time
    }

    /// Records a reading of the wall clock, at least `elapsed` after the last one. Returns whether it has stepped back.
    pub fn observe(&mut self, time: WallTime, elapsed: Duration) -> bool {
        self.age = self.age.saturating_add(nanos(elapsed));
        self.time = time;
        self.witness(time)
    }

    /// Records a timestamp that another clock has just given to a record. Returns whether that clock is behind.
    pub fn witness(&mut self, stamp: WallTime) -> bool {
        let offset = stamp.0.saturating_sub(self.age);
        let last = self.lows.last().map(|(_, last)| *last);
        let is_behind = last.is_some_and(|last| last > offset && last.abs_diff(offset) >= STEP_NANOS_MIN);
        self.push(self.age, offset);
        is_behind
    }

    /// Takes over the history of records that arrive from elsewhere.
    pub fn adopt(&mut self, other: &Self) {
        let shift = self.age.saturating_sub(other.age);
        let moved =
            other.lows.iter().map(|(age, offset)| (age.saturating_add(shift), offset.saturating_sub(shift)));
        let mut lows = Vec::from_iter(std::mem::take(&mut self.lows).into_iter().chain(moved));
        lows.sort_unstable();
        lows.into_iter().for_each(|(age, offset)| self.push(age, offset));
    }

    fn push(&mut self, age: i64, mut offset: i64) {
        while let Some((_, last)) =
            self.lows.pop_if(|(_, last)| *last >= offset || last.abs_diff(offset) < STEP_NANOS_MIN)
        {
            offset = offset.min(last);
        }
        self.lows.push((age, offset));
        while self.lows.len() > LOWS_MAX {
            let step = |index: &usize| self.lows[*index].1.abs_diff(self.lows[*index - 1].1);
            let closest = (1..self.lows.len()).min_by_key(step).unwrap_or(1);
            self.lows[closest - 1].0 = self.lows.remove(closest).0;
        }
    }

    /// Has a record lived from `stamp` until `end`, by the last reading and in true time?
    pub fn has_reached(&self, stamp: WallTime, end: WallTime) -> bool {
        let since = self.age.saturating_sub(end.0.saturating_sub(stamp.0).max(0));
        let least = self.lows.iter().find(|(age, _)| *age >= since);
        let proven = least.map_or(i64::MIN, |(_, offset)| offset.saturating_add(self.age));
        plant!("expiry-trusts-the-wall-clock", proven.min(self.time.0), self.time.0) >= end.0
    }

    /// Is a record with this timestamp at least this old?
    pub fn has_lasted(&self, stamp: WallTime, time: Duration) -> bool {
        self.has_reached(stamp, WallTime(stamp.0.saturating_add(nanos(time))))
    }
}

/// The history of one process's own clock.
#[derive(Default)]
pub struct OwnClock {
    pub history: ClockHistory,
    read_at: Option<Instant>,
}

impl OwnClock {
    /// Continues the history of an earlier process.
    pub fn after(history: ClockHistory) -> Self {
        Self { history, read_at: None }
    }

    /// Reads the clocks. Returns whether the wall clock has stepped back.
    pub fn read(&mut self, env: &Env) -> bool {
        let now = env.clock().now();
        let elapsed = now.since(self.read_at.replace(now).unwrap_or(now));
        self.history.observe(env.clock().wall(), elapsed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::{self, Rng};

    const SECOND: i64 = 1_000_000_000;

    fn seconds(count: i64) -> Duration {
        Duration::from_secs(count.unsigned_abs())
    }

    /// Clocks step, processes restart, and records move to another group.
    #[test]
    fn nothing_expires_early() {
        for seed in 0..300 {
            let rng = &mut random::stream(seed, "ages", 0, 0);
            let mut groups = [(); 2].map(|()| (ClockHistory::default(), 0, Vec::new()));
            for now in 0..200 {
                for (history, error, records) in &mut groups {
                    *error = *rng.pick(&[*error, *error, *error + 3, *error - 7, 0, 1 << 25, -(1 << 25)]);
                    history.observe(WallTime((now + *error) * SECOND), seconds(rng.below(8).min(1) as i64));
                    records.push((now, history.time(), rng.between(1, 60) as i64));
                    for (born, stamp, keep) in records {
                        assert!(
                            now - *born >= *keep || !history.has_lasted(*stamp, seconds(*keep)),
                            "seed {seed}"
                        );
                    }
                }
                if rng.below(20) == 0 {
                    let [source, target] = &mut groups;
                    target.0.adopt(&source.0);
                    target.2.append(&mut source.2);
                }
            }
        }
    }

    #[test]
    fn a_step_delays_by_its_size_or_by_the_lifetime() {
        let expiry = |step: i64| {
            let mut history = ClockHistory::default();
            (0..).find(|now| {
                history.observe(WallTime((now + if *now >= 10 { step } else { 0 }) * SECOND), seconds(1));
                history.has_lasted(WallTime(0), seconds(100))
            })
        };
        assert_eq!([0, 5, 1_000_000, -5].map(expiry), [100, 100, 100, 105].map(Some));
    }

    #[test]
    fn a_lost_history_counts_all_records_as_new() {
        let mut history = ClockHistory::unknown();
        let passed = [0, 100, 1].map(|elapsed| {
            history.observe(WallTime(1_000 * SECOND), seconds(elapsed));
            history.has_lasted(WallTime(0), seconds(100))
        });
        assert_eq!(passed, [false, false, true]);
    }
}
