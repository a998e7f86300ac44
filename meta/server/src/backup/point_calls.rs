//! The leaders' side of restore points. [`super::points`] makes these calls.

use crate::Result;
use crate::backup::service::{BackupService, share};
use mooseng_core::id::GroupId;
use mooseng_core::time::WallTime;
use mooseng_meta_state::backup::points::{GroupMark, Point, PointCommand};
use mooseng_meta_state::command::{BackupCommand, CommandKind, Reply};
use mooseng_meta_state::{Field, GROUPS_MAX, State};
use mooseng_net::convert;
use mooseng_net::proto::backup::{BackupStep, ChangePointReply, ChangePointRequest, PointMark, PointPlan};
use mooseng_net::rpc::Status;
use std::collections::BTreeMap;

pub(super) fn period_ms(root: &State) -> u64 {
    root.settings.point_schedule().shortest_period().map_or(0, |period| period.as_millis() as u64)
}

/// The sum of the groups' hashes of their contents.
pub fn contents(marks: &[PointMark]) -> u64 {
    marks.iter().map(|mark| mark.contents).fold(0, u64::wrapping_add)
}

fn point(marks: &[PointMark]) -> Option<Point> {
    let time = WallTime(marks.first()?.time);
    let mut point = Point { time, contents: contents(marks), marks: BTreeMap::new() };
    for mark in marks {
        let group = Some(convert::group(mark.group)).filter(|group| group.0 <= GROUPS_MAX)?;
        point.marks.insert(group, GroupMark { index: mark.index, hash: u128::from_bytes(&mark.hash).ok()? });
    }
    Some(point)
}

impl BackupService {
    fn is_short_of_disks(&self) -> bool {
        self.tables(GroupId::ROOT).with_registry(|registry| registry.trash.is_short())
    }

    pub(crate) fn mark(&self, state: &State) -> PointMark {
        let group = state.layout.group();
        let now = self.wall();
        let newest = state.backups.points().last();
        let plan = (group == GroupId::ROOT).then(|| PointPlan {
            due: state.backups.is_point_due(&state.settings, now),
            short_of_space: self.is_short_of_disks(),
            period_ms: period_ms(state),
            newest: newest.map_or(0, |(number, _)| number),
            contents: newest.map_or(0, |(_, point)| point.contents),
        });
        PointMark {
            group: convert::put_group(group),
            index: state.applied(),
            hash: state.hash().to_bytes(),
            contents: state.contents_hash(),
            holds_slices: state.data.held_count() > 0,
            time: now.0,
            share: Some(share(state)),
            plan,
        }
    }

    pub(super) async fn log_point(&self, request: ChangePointRequest) -> Result<ChangePointReply> {
        let root = self.group()?;
        let number = request.point;
        let step = match request.step() {
            BackupStep::Begin => PointCommand::Begin { is_early: self.is_short_of_disks() },
            BackupStep::Complete => {
                let point = point(&request.marks)
                    .ok_or_else(|| Status::invalid("marks: must be those of a barrier"))?;
                PointCommand::Complete { number, point }
            }
            BackupStep::Abort => PointCommand::Abort { number },
            _ => return Err(Status::invalid("step: must be begin, complete or abort")),
        };
        let (reply, index) = root.propose(CommandKind::Backup(BackupCommand::Point(step))).await?;
        let point = if request.step() == BackupStep::Begin { index } else { number };
        Ok(ChangePointReply { done: reply == Reply::Done, point })
    }
}
