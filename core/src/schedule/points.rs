//! The setting `points.keep`: when a restore point is due, and which ones stay. Pure.
//!
//! A setting is one number. It has up to three periods, the shortest in the lowest bits, and 0 means `off`:
//!
//! ```text
//! period   count, 7 bits | unit (d, h, m, s), 2 bits | length in that unit, 12 bits
//! ```

use super::{Schedule, UNITS, parse_counts};
use crate::age::ClockHistory;
use crate::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

const OFF: &str = "off";
const PERIODS_MAX: usize = 3;
const PERIOD_BITS: usize = 21;
const LENGTH_MAX: u32 = 4_095;
/// Each point adds to a record of every slot, which each barrier rewrites.
const KEPT_MAX: u64 = 64;
/// No point expires by age before this. By default the archive reaches back that far.
const AGE_MIN: Duration = Duration::from_secs(2 * 86_400);

/// Like a [`Schedule`] of snapshots. Without periods, it keeps nothing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PointSchedule(Schedule);

impl Default for PointSchedule {
    fn default() -> Self {
        Self(Schedule([(600, 6), (3_600, 24)].into()))
    }
}

/// The position of the largest unit that divides a period, and the length in that unit.
fn in_unit(seconds: u32) -> (usize, u32) {
    let unit = UNITS.iter().position(|(_, unit)| seconds.is_multiple_of(*unit)).unwrap_or(UNITS.len() - 1);
    (unit, seconds / UNITS[unit].1)
}

impl PointSchedule {
    fn new(counts: BTreeMap<u32, u32>) -> Result<Self, String> {
        if counts.len() > PERIODS_MAX {
            return Err(format!("name at most {PERIODS_MAX} periods"));
        }
        if counts.keys().any(|seconds| !(1..=LENGTH_MAX).contains(&in_unit(*seconds).1)) {
            return Err(format!("a period must have 1 to {LENGTH_MAX} of its unit"));
        }
        if counts.values().any(|count| *count == 0) {
            return Err("a count must be at least 1".to_owned());
        }
        if counts.values().copied().map(u64::from).sum::<u64>() > KEPT_MAX {
            return Err(format!("keep at most {KEPT_MAX} points in all"));
        }
        Ok(Self(Schedule(counts)))
    }

    pub fn to_raw(&self) -> u64 {
        self.0.0.iter().rev().fold(0, |raw, (seconds, count)| {
            let (unit, length) = in_unit(*seconds);
            raw << PERIOD_BITS | u64::from(length) << 9 | (unit as u64) << 7 | u64::from(*count)
        })
    }

    pub fn from_raw(raw: u64) -> Option<Self> {
        let periods = (0..PERIODS_MAX).map(|position| (raw >> (position * PERIOD_BITS)) as u32);
        let counts = periods.filter(|bits| *bits != 0).map(|bits| {
            let unit = UNITS[(bits >> 7 & 3) as usize].1;
            ((bits >> 9 & LENGTH_MAX) * unit, bits & 127)
        });
        Self::new(counts.collect()).ok().filter(|schedule| schedule.to_raw() == raw)
    }

    /// `None` if the schedule is off.
    pub fn shortest_period(&self) -> Option<Duration> {
        self.0.periods().next().map(|(period, _)| period)
    }

    /// Does a current period lack a point?
    pub fn is_due(&self, points: &[(u64, WallTime)], now: WallTime) -> bool {
        self.0.lacks_period(points.iter().map(|(_, time)| *time), now)
    }

    /// The points that the last one makes needless. An idle cluster fills no periods, so old points also go by age.
    pub fn surplus(&self, points: &[(u64, WallTime)], clock: &ClockHistory) -> BTreeSet<u64> {
        let Some((newest, _)) = points.last() else { return BTreeSet::new() };
        let age_max = self.0.periods().map(|(period, count)| 2 * period * count).fold(AGE_MIN, Duration::max);
        let mut surplus = self.0.surplus_of(points);
        surplus.extend(
            points.iter().filter(|(_, time)| clock.has_lasted(*time, age_max)).map(|(number, _)| *number),
        );
        surplus.remove(newest);
        surplus
    }
}

impl FromStr for PointSchedule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::new(if text == OFF { BTreeMap::new() } else { parse_counts(text)? })
    }
}

impl fmt::Display for PointSchedule {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.0.is_empty() { formatter.pad(OFF) } else { fmt::Display::fmt(&self.0, formatter) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_survives_its_number() {
        for text in ["off", "1s=64", "10m=6,1h=24", "90s=1,4095m=2,4095d=61"] {
            let raw = text.parse::<PointSchedule>().unwrap().to_raw();
            assert_eq!(PointSchedule::from_raw(raw).unwrap().to_string(), text);
        }
        for text in ["", "0s=1", "1h=0", "1h=65", "4097s=1", "1s=1,1m=1,1h=1,1d=1"] {
            assert!(text.parse::<PointSchedule>().is_err(), "{text}");
        }
        assert_eq!([1, 1 << 63, u64::MAX].map(PointSchedule::from_raw), [None, None, None]);
    }

    #[test]
    fn the_newest_point_stays_and_very_old_ones_go() {
        let surplus = |minutes: &[u64]| {
            let points = minutes.iter().map(|minute| (*minute, WallTime(*minute as i64 * 60_000_000_000)));
            let (points, mut clock) = (Vec::from_iter(points), ClockHistory::default());
            clock.observe(points[points.len() - 1].1, Duration::ZERO);
            Vec::from_iter(PointSchedule::default().surplus(&points, &clock))
        };
        assert_eq!(surplus(&[0, 10, 20, 30, 40, 50, 60, 70]), [10]);
        assert_eq!(surplus(&[0, 1, 2]), [1]);
        assert_eq!(surplus(&[0, 60, 49 * 60 - 1]), [0]);
    }
}
