//! The schedules in the catalog. Only the entry that commits a scheduled snapshot prunes the older ones.

use super::{SnapshotRecord, SnapshotRequest};
use crate::{Result, Snapshots, fields};
use bytes::Bytes;
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::{InodeId, VolumeId};
use mooseng_core::namespace::Refusal;
use mooseng_core::probe;
use mooseng_core::schedule::{Schedule, scheduled_name};
use mooseng_core::time::WallTime;
use mooseng_meta_store::keyed_records;

pub const SCHEDULES_MAX: usize = 1_024;
/// A snapshot that is this late is *missed*.
const LATE_NANOS_MAX: u64 = 60 * 1_000_000_000;

/// It outlives its root, so that `status` reports the snapshots that are no longer taken.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScheduleRecord {
    pub schedule: Schedule,
    /// The path under which it was set.
    pub path: Bytes,
    /// When the next snapshot is expected.
    pub due: WallTime,
}

fields!(struct ScheduleRecord { schedule, path, due });
keyed_records! { 229 => ScheduleRecord: InodeId, }

impl Snapshots {
    pub fn schedules(&self) -> impl Iterator<Item = (InodeId, &ScheduleRecord)> {
        self.schedules.iter().map(|(root, record)| (*root, record))
    }

    fn is_due(&self, root: InodeId, now: WallTime) -> bool {
        let Some(ScheduleRecord { schedule, .. }) = self.schedules.get(&root) else { return false };
        // The newest one mostly decides.
        let newest = self.of_root(root).find(|snapshot| snapshot.is_scheduled);
        schedule.is_due(newest.as_slice(), now) && schedule.is_due(&Vec::from_iter(self.of_root(root)), now)
    }

    /// The snapshots that the schedules need now.
    pub fn due_requests(&self, now: WallTime) -> impl Iterator<Item = SnapshotRequest> {
        let due = self.schedules().filter(move |(root, _)| self.is_due(*root, now));
        due.map(move |(root, record)| SnapshotRequest {
            root,
            name: scheduled_name(now),
            path: record.path.clone(),
            is_scheduled: true,
            nonce: now.0.cast_unsigned(),
        })
    }

    /// Is the root's scheduled snapshot overdue? The clock may also have jumped back.
    pub fn is_missed(&self, root: InodeId, now: WallTime) -> bool {
        self.schedules.get(&root).is_some_and(|record| now.0.abs_diff(record.due.0) > LATE_NANOS_MAX)
            && self.is_due(root, now)
    }

    /// Will its schedule remove an older snapshot for this one? Then no limit stops it.
    pub(super) fn replaces_another(&self, request: &SnapshotRequest) -> bool {
        let Some(record) = self.schedules.get(&request.root) else { return false };
        let next =
            SnapshotRecord { request: request.clone(), time: record.due, ancestors: Default::default() };
        let snapshots = self.of_root(request.root).chain([next.snapshot(SnapshotNumber(u32::MAX))]);
        request.is_scheduled && !record.schedule.surplus(&Vec::from_iter(snapshots)).is_empty()
    }

    /// Is the root of any snapshot or schedule in this volume?
    pub fn has_root_in(&self, volume: VolumeId) -> bool {
        let snapshots = self.all().map(|snapshot| snapshot.root);
        snapshots.chain(self.schedules().map(|(root, _)| root)).any(|root| root.volume() == Some(volume))
    }

    pub(super) fn set_schedule(&mut self, root: InodeId, record: Option<&ScheduleRecord>) -> Result<()> {
        let Some(record) = record else {
            self.schedules.remove(&root);
            return Ok(());
        };
        if self.schedules.len() >= SCHEDULES_MAX && self.schedules.get(&root).is_none() {
            return Err(Refusal::NoSpace);
        }
        self.schedules.insert(root, record.clone());
        if !self.is_due(root, record.due) {
            self.expect_next_after(root, record.due);
        }
        Ok(())
    }

    /// Has the schedule ended, or got its snapshot, while this one was taken?
    pub(super) fn is_needless(&self, record: &SnapshotRecord) -> bool {
        record.request.is_scheduled && !self.is_due(record.request.root, record.time)
    }

    /// Follows the commit of a snapshot.
    pub(super) fn prune_after(&mut self, new: &SnapshotRecord) {
        let root = new.request.root;
        if new.request.is_scheduled
            && let Some(record) = self.schedules.get(&root)
        {
            let snapshots = Vec::from_iter(self.of_root(root));
            for number in record.schedule.surplus(&snapshots) {
                probe!("a schedule removes a snapshot");
                self.remove(number);
            }
            self.expect_next_after(root, new.time);
        }
    }

    fn expect_next_after(&mut self, root: InodeId, time: WallTime) {
        self.schedules.change(&root, |record| record.due = record.schedule.next_start(time));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::{image, restore};
    use crate::snapshots::{ROOT_SNAPSHOTS_MAX, SnapshotCommand};
    use crate::{State, StateConfig};

    fn at(minutes: i64) -> WallTime {
        WallTime(minutes * 60_000_000_000)
    }

    fn set(state: &mut State, keep: &str, due: WallTime) {
        let record = keep.parse().ok().map(|schedule| ScheduleRecord { schedule, path: Bytes::new(), due });
        state.snapshots.set_schedule(InodeId::ROOT, record.as_ref()).unwrap();
        *state = restore(image(state)).unwrap();
    }

    fn due(state: &State, time: WallTime) -> Box<SnapshotRecord> {
        let request = state.snapshots.due_requests(time).next().unwrap();
        Box::new(SnapshotRecord { request, time, ancestors: Default::default() })
    }

    fn commit(state: &mut State, record: Box<SnapshotRecord>) -> Result<()> {
        let after = state.snapshots.last();
        let number = SnapshotNumber(after.0 + 1);
        state.apply_snapshots(&SnapshotCommand::Begin { after, last: number })?;
        state.apply_snapshots(&SnapshotCommand::Commit { number, record })
    }

    #[test]
    fn a_schedule_rotates_at_the_limit_but_does_not_grow() {
        let mut state = State::new(StateConfig::default());
        set(&mut state, "1h=1", at(0));
        for minute in 1..ROOT_SNAPSHOTS_MAX as i64 {
            let mut manual = due(&state, at(-minute));
            manual.request.is_scheduled = false;
            commit(&mut state, manual).unwrap();
        }
        for time in [0, 60] {
            let record = due(&state, at(time));
            commit(&mut state, record).unwrap();
            assert_eq!(state.snapshots.count(), ROOT_SNAPSHOTS_MAX);
        }
        set(&mut state, "1h=2", at(70));
        let record = due(&state, at(120));
        assert_eq!(commit(&mut state, record), Err(Refusal::NoSpace));
    }

    #[test]
    fn a_schedule_reports_a_late_snapshot_and_prunes_only_after_a_success() {
        let mut state = State::new(StateConfig::default());
        let missed = |state: &State, times: [i64; 2]| {
            times.map(|time| state.snapshots.is_missed(InodeId::ROOT, at(time)))
        };
        set(&mut state, "1h=3", at(10));
        assert_eq!(missed(&state, [11, 12]), [false, true]);
        for time in [12, 60] {
            let record = due(&state, at(time));
            commit(&mut state, record).unwrap();
        }
        set(&mut state, "1h=1", at(70));
        assert_eq!(state.snapshots.count(), 2);
        assert_eq!(missed(&state, [121, 122]), [false, true]);

        let [first, second, third] = [122, 123, 180].map(|time| due(&state, at(time)));
        commit(&mut state, first).unwrap();
        assert_eq!(commit(&mut state, second), Err(Refusal::Conflict));
        set(&mut state, "off", at(180));
        assert_eq!(commit(&mut state, third), Err(Refusal::Conflict));
        assert_eq!(Vec::from_iter(state.snapshots.all().map(|snapshot| snapshot.time)), [at(122)]);
    }
}
