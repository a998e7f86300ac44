//! Snapshot schedules, such as `1h=24,1d=7`: when a snapshot is due, and which ones stay. Pure.
//!
//! `1d=7` keeps the first snapshot of each of the last seven UTC days that have one. *First* and *last* follow the
//! snapshots' numbers, not their times. So a snapshot of a wrong clock leaves in its turn, and none expires by age.

mod points;

pub use points::PointSchedule;

use crate::calendar::utc;
use crate::codec::{Field, Reader, Sink};
use crate::history::{Snapshot, SnapshotNumber};
use crate::namespace::Name;
use crate::plant;
use crate::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// Barriers are at least 5 s apart, and a failed one needs a second try.
const PERIOD_SECONDS_MIN: u32 = 10;
const PERIODS_MAX: usize = 8;
/// Leaves a directory some snapshots for operators, and one for the successor of the oldest.
const KEPT_MAX: u64 = 1_000;
const UNITS: [(char, u32); 4] = [('d', 86_400), ('h', 3_600), ('m', 60), ('s', 1)];
const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// How many snapshots to keep for each length of period, in seconds. It has at least one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Schedule(BTreeMap<u32, u32>);

/// Periods count from 1970.
fn period_of(time: WallTime, seconds: u32) -> i64 {
    time.0.div_euclid(i64::from(seconds) * NANOS_PER_SECOND)
}

impl Schedule {
    fn new(counts: BTreeMap<u32, u32>) -> Result<Self, String> {
        if !(1..=PERIODS_MAX).contains(&counts.len()) {
            return Err(format!("name 1 to {PERIODS_MAX} periods"));
        }
        if counts.keys().any(|seconds| *seconds < PERIOD_SECONDS_MIN) {
            return Err(format!("a period must be at least {PERIOD_SECONDS_MIN}s"));
        }
        if counts.values().any(|count| *count == 0) {
            return Err("a count must be at least 1".to_owned());
        }
        if counts.values().copied().map(u64::from).sum::<u64>() > KEPT_MAX {
            return Err(format!("keep at most {KEPT_MAX} snapshots in all"));
        }
        Ok(Self(counts))
    }

    /// Each period with its count, the shortest first.
    pub fn periods(&self) -> impl Iterator<Item = (Duration, u32)> + '_ {
        self.0.iter().map(|(seconds, count)| (Duration::from_secs((*seconds).into()), *count))
    }

    /// Does a current period lack a scheduled snapshot? `snapshots` are those of the schedule's root.
    pub fn is_due(&self, snapshots: &[Snapshot], now: WallTime) -> bool {
        let scheduled = snapshots.iter().filter(|snapshot| snapshot.is_scheduled);
        self.lacks_period(scheduled.map(|snapshot| snapshot.time), now)
    }

    fn lacks_period(&self, times: impl Iterator<Item = WallTime> + Clone, now: WallTime) -> bool {
        let lacks = |seconds| times.clone().all(|time| period_of(time, seconds) != period_of(now, seconds));
        self.0.keys().copied().any(lacks)
    }

    /// The first start of a period after `time`.
    pub fn next_start(&self, time: WallTime) -> WallTime {
        let start = |seconds: &u32| {
            (period_of(time, *seconds) + 1).saturating_mul(i64::from(*seconds) * NANOS_PER_SECOND)
        };
        WallTime(self.0.keys().map(start).min().unwrap_or(i64::MAX))
    }

    /// The scheduled snapshots that no period keeps.
    pub fn surplus(&self, snapshots: &[Snapshot]) -> BTreeSet<SnapshotNumber> {
        let is_own =
            |snapshot: &&Snapshot| plant!("schedule-prunes-manual-snapshots", snapshot.is_scheduled, true);
        let mut own = Vec::from_iter(snapshots.iter().filter(is_own));
        own.sort_by_key(|snapshot| {
            plant!("schedule-trusts-the-clock", i64::from(snapshot.number.0), snapshot.time.0)
        });
        self.surplus_of(&Vec::from_iter(own.iter().map(|snapshot| (snapshot.number, snapshot.time))))
    }

    /// `taken` has numbers with their times, oldest first.
    fn surplus_of<N: Ord + Copy>(&self, taken: &[(N, WallTime)]) -> BTreeSet<N> {
        let mut surplus = BTreeSet::from_iter(taken.iter().map(|(number, _)| *number));
        for (seconds, count) in &self.0 {
            let mut periods = BTreeSet::new();
            let firsts = taken.iter().filter(|(_, time)| periods.insert(period_of(*time, *seconds)));
            for (kept, _) in Vec::from_iter(firsts).iter().rev().take(*count as usize) {
                surplus.remove(kept);
            }
        }
        surplus
    }
}

/// The name of a scheduled snapshot, such as `auto-2027-01-02-120000`, in UTC. SMB and `scp` dislike colons.
pub fn scheduled_name(time: WallTime) -> Name {
    let text = utc(time).replace('T', "-").replace(':', "");
    let seconds = text.split('.').next().unwrap_or_default();
    Name::new(format!("auto-{seconds}")).expect("a time is a valid name")
}

/// Parses a time such as `2d`.
pub(crate) fn parse_seconds(text: &str) -> Option<u32> {
    let (number, unit) =
        UNITS.iter().find_map(|(suffix, unit)| Some((text.strip_suffix(*suffix)?, *unit)))?;
    number.parse::<u32>().ok()?.checked_mul(unit)
}

/// Shows a time in the largest unit that divides it.
pub(crate) fn show_seconds(seconds: u32) -> String {
    let (suffix, unit) =
        UNITS.into_iter().find(|(_, unit)| seconds.is_multiple_of(*unit)).unwrap_or(('s', 1));
    format!("{}{suffix}", seconds / unit)
}

fn parse_period(text: &str) -> Option<(u32, u32)> {
    let (period, count) = text.trim().split_once('=')?;
    Some((parse_seconds(period)?, count.parse().ok()?))
}

fn parse_counts(text: &str) -> Result<BTreeMap<u32, u32>, String> {
    let mut counts = BTreeMap::new();
    for part in text.split(',') {
        let (seconds, count) =
            parse_period(part).ok_or("write PERIOD=COUNT with the unit s, m, h or d, such as 1h=24,1d=7")?;
        if counts.insert(seconds, count).is_some() {
            return Err("name each period only once".to_owned());
        }
    }
    Ok(counts)
}

impl FromStr for Schedule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::new(parse_counts(text)?)
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.0.iter().map(|(seconds, count)| format!("{}={count}", show_seconds(*seconds)));
        formatter.pad(&Vec::from_iter(parts).join(","))
    }
}

impl Field for Schedule {
    fn write<S: Sink>(&self, sink: &mut S) {
        self.0.write(sink);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        Self::new(BTreeMap::read(reader)?).map_err(|_| "schedule")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::InodeId;

    /// Follows a schedule with a clock that shows these hours. Returns the hours of the snapshots that stay.
    fn kept(schedule: &str, hours: impl IntoIterator<Item = i64>) -> Vec<i64> {
        let hour = 3_600 * NANOS_PER_SECOND;
        let schedule: Schedule = schedule.parse().unwrap();
        let mut snapshots = Vec::new();
        for (number, hours) in (1..).map(SnapshotNumber).zip(hours) {
            let time = WallTime(hours * hour);
            if schedule.is_due(&snapshots, time) {
                let name = scheduled_name(time);
                snapshots.push(Snapshot { number, root: InodeId::ROOT, name, time, is_scheduled: true });
                let surplus = schedule.surplus(&snapshots);
                snapshots.retain(|snapshot| !surplus.contains(&snapshot.number));
            }
            assert!(!schedule.is_due(&snapshots, time));
        }
        snapshots.iter().map(|snapshot| snapshot.time.0 / hour).collect()
    }

    #[test]
    fn each_period_keeps_its_first_snapshots() {
        assert_eq!(kept("1h=3,1d=2", 5..80), [48, 72, 77, 78, 79]);
        assert_eq!(kept("2h=1,3h=1", 0..4), [2, 3]);
    }

    #[test]
    fn an_outage_or_a_wrong_clock_costs_one_snapshot() {
        assert_eq!(kept("1h=3", [1, 2, 3, 90_000]), [2, 3, 90_000]);
        assert_eq!(kept("1h=3", [1, 2, 3, -90_000]), [2, 3, -90_000]);
        assert_eq!(kept("1h=3", [90_000, 90_001, 90_002, 4, 5, 6]), [4, 5, 6]);
    }

    #[test]
    fn text_is_checked_and_printed_in_order() {
        let schedule: Schedule = "30d=12, 60m=24,90s=1".parse().unwrap();
        assert_eq!(schedule.to_string(), "90s=1,1h=24,30d=12");
        assert_eq!(Schedule::from_bytes(&schedule.to_bytes()), Ok(schedule));
        assert_eq!(scheduled_name(WallTime(61_500_000_000)).as_bytes(), b"auto-1970-01-01-000101");
        for text in
            ["", "1h", "1=3", "9s=1", "1h=0", "1h=1,60m=2", "1h=999,1d=2", "99999d=1", "1h=-1", "1ä=1"]
        {
            assert!(text.parse::<Schedule>().is_err(), "{text}");
        }
    }
}
