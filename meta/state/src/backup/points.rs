//! Restore points: held backups without images. An archive of the logs yields their states.
//!
//! ```text
//!   Begin            Complete               Release, or `points.keep` has newer ones
//!     ──► running ───────────► complete ───►
//!            └──► Release
//! ```
//!
//! The root group lists them apart from the operator's backups, so neither aborts or releases the other. A point is
//! named by the log index of its `Begin`, and holds slices as a backup does.

use crate::{Backups, Layout, Result, Settings, SmallTable, State, Table, fields};
use mooseng_core::id::GroupId;
use mooseng_core::namespace::Refusal;
use mooseng_core::probe;
use mooseng_core::time::WallTime;
use mooseng_meta_store::keyed_records;
use std::collections::BTreeMap;

/// The metalogger of a point that runs for this long is taken for dead.
const RUNNING_NANOS_MAX: u64 = 30 * 1_000_000_000;

/// The state of one group at a point.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GroupMark {
    pub index: u64,
    pub hash: u128,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Point {
    /// Of its barrier, or of its `Begin` while it runs.
    pub time: WallTime,
    /// The sum of [`State::contents_hash`] over all groups.
    pub contents: u64,
    /// Empty while it runs.
    pub marks: BTreeMap<GroupId, GroupMark>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PointCommand {
    /// Refused while another point runs. Unless it is early, it must be due.
    Begin { is_early: bool },
    /// An archive has the entries up to the marks, so older points may be released.
    Complete { number: u64, point: Point },
    /// Ends a point, unless it is complete.
    Abort { number: u64 },
    /// Releases the complete points before this one, if it is complete.
    Release { before: u64 },
}

fields!(struct GroupMark { index, hash });
fields!(struct Point { time, contents, marks });
fields!(enum PointCommand {
    1 => Begin { is_early },
    2 => Complete { number, point },
    3 => Abort { number },
    4 => Release { before },
});
keyed_records! { 93 => Point: u64, }

impl Backups {
    /// The complete points with their numbers, oldest first.
    pub fn points(&self) -> impl Iterator<Item = (u64, &Point)> {
        let complete = self.points.iter().filter(|(_, point)| !point.marks.is_empty());
        complete.map(|(number, point)| (*number, point))
    }

    fn point_times(&self) -> Vec<(u64, WallTime)> {
        self.points().map(|(number, point)| (number, point.time)).collect()
    }

    fn running_point(&self) -> Option<(u64, WallTime)> {
        let running = self.points.iter().find(|(_, point)| point.marks.is_empty());
        running.map(|(number, point)| (*number, point.time))
    }

    pub fn is_point_due(&self, settings: &Settings, now: WallTime) -> bool {
        self.running_point().is_none() && settings.point_schedule().is_due(&self.point_times(), now)
    }

    /// The running point, if its metalogger has had enough time. The clock may also have jumped back.
    pub fn abandoned_point(&self, now: WallTime) -> Option<u64> {
        let (number, began) = self.running_point()?;
        (now.0.abs_diff(began.0) > RUNNING_NANOS_MAX).then_some(number)
    }

    fn may_begin_point(&self, layout: &Layout, settings: &Settings, now: WallTime, is_early: bool) -> bool {
        let is_replacement = is_early && self.points().next().is_some() && self.running_point().is_none();
        layout.group() == GroupId::ROOT && (is_replacement || self.is_point_due(settings, now))
    }

    /// Releases all points if the schedule is off. A shorter schedule takes effect with the next point.
    pub(crate) fn follow_point_schedule(&mut self, settings: &Settings) {
        if settings.point_schedule().shortest_period().is_none() {
            self.points = SmallTable::default();
        }
    }
}

impl State {
    /// For how long the root directory has had entries, as far as the state shows. The age of an idle group stands still.
    pub fn files_age(&self, now: WallTime) -> std::time::Duration {
        let root = mooseng_core::id::InodeId::ROOT;
        let Some(attr) = self.attr(root).filter(|_| !self.namespace.is_empty_directory(root)) else {
            return Default::default();
        };
        let unchanged = now.0.saturating_sub(attr.ctime.0).max(0).cast_unsigned();
        self.clock().age().max(std::time::Duration::from_nanos(unchanged))
    }

    /// A hash of the records that make a new point worth taking. The work of points themselves changes none of them.
    pub fn contents_hash(&self) -> u64 {
        let hashes = [
            Table::hash(self.namespace.inodes()),
            Table::hash(self.namespace.entries()),
            Table::hash(self.namespace.xattrs()),
            Table::hash(self.namespace.acls()),
            Table::hash(self.data.extents()),
            Table::hash(self.data.aliases()),
            Table::hash(self.quotas.records()),
            Table::hash(self.snapshots.records()),
            Table::hash(self.snapshots.schedule_table()),
            Table::hash(self.classes.records()),
            Table::hash(self.keys.key_versions()),
            Table::hash(self.settings.records()),
            Table::hash(self.exports.records()),
            Table::hash(self.hosts.records()),
            Table::hash(self.hosts.authority_table()),
            Table::hash(self.disks.buckets()),
        ];
        hashes.into_iter().fold(0, u128::wrapping_add) as u64
    }

    pub(super) fn apply_point(&mut self, time: WallTime, command: &PointCommand) -> Result<()> {
        let running = self.backups.running_point().map(|(number, _)| number);
        match *command {
            PointCommand::Begin { is_early }
                if self.backups.may_begin_point(&self.layout, &self.settings, time, is_early) =>
            {
                let point = Point { time, contents: 0, marks: BTreeMap::new() };
                self.backups.points.insert(self.applied(), point);
            }
            PointCommand::Complete { number, ref point }
                if self.backups.points.get(&number) == Some(point) => {}
            PointCommand::Complete { number, ref point }
                if running == Some(number) && point.marks.contains_key(&GroupId::ROOT) =>
            {
                self.backups.points.insert(number, point.clone());
                for number in
                    self.settings.point_schedule().surplus(&self.backups.point_times(), self.clock())
                {
                    probe!("a restore point releases an older one");
                    self.backups.points.remove(&number);
                }
            }
            PointCommand::Abort { number } if running == Some(number) => {
                self.backups.points.remove(&number);
            }
            PointCommand::Release { before } if self.backups.points().any(|(number, _)| number == before) => {
                let points = self.backups.point_times().into_iter();
                for (number, _) in points.filter(|(number, _)| *number < before) {
                    self.backups.points.remove(&number);
                }
            }
            _ => return Err(Refusal::Conflict),
        }
        Ok(())
    }
}
