//! Sets and lists the schedules of snapshots.

use super::client::{SnapshotClient, SnapshotError};
use crate::convert::{self, Malformed};
use crate::proto::history::{ListSchedulesRequest, ScheduleInfo, SetScheduleRequest, SnapshotRoot};
use bytes::Bytes;
use mooseng_core::id::InodeId;
use mooseng_core::schedule::Schedule;
use mooseng_core::time::WallTime;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedSchedule {
    pub root: InodeId,
    /// The path under which it was set.
    pub path: Bytes,
    pub schedule: Schedule,
    /// When its next snapshot is due, or has become due.
    pub due: WallTime,
    pub is_missed: bool,
    /// Why the leader's last attempt has failed.
    pub failure: Option<String>,
}

impl TryFrom<ScheduleInfo> for ListedSchedule {
    type Error = Malformed;

    fn try_from(info: ScheduleInfo) -> Result<Self, Malformed> {
        Ok(Self {
            root: convert::inode("root", info.root)?,
            path: info.path,
            schedule: info.keep.parse().map_err(|line: String| Malformed::new("keep", line))?,
            due: WallTime(info.due),
            is_missed: info.missed,
            failure: info.failure,
        })
    }
}

impl SnapshotClient {
    /// `None` ends the schedule, and leaves its snapshots.
    pub async fn set_schedule(
        &mut self,
        root: &SnapshotRoot,
        schedule: Option<&Schedule>,
    ) -> Result<(), SnapshotError> {
        let request =
            &SetScheduleRequest { root: Some(root.clone()), keep: schedule.map(Schedule::to_string) };
        self.call(|client, deadline| async move { client.set_schedule(request, deadline).await }).await?;
        Ok(())
    }

    /// The schedules of one root, or of all.
    pub async fn schedules(
        &mut self,
        root: Option<&SnapshotRoot>,
    ) -> Result<Vec<ListedSchedule>, SnapshotError> {
        let mut listed: Vec<ListedSchedule> = Vec::new();
        loop {
            let after = listed.last().map_or(0, |last| last.root.raw());
            let request = &ListSchedulesRequest { root: root.cloned(), after };
            let reply =
                self.call(|client, deadline| async move { client.list_schedules(request, deadline).await });
            let reply = reply.await?;
            for info in reply.schedules {
                listed.push(info.try_into()?);
            }
            if !reply.more {
                return Ok(listed);
            }
        }
    }
}
