//! Takes the restore points. The root group decides when one is due, so metaloggers need not know of each other.

use crate::archive::{Backup, Listing};
use crate::{Context, Status};
use mooseng_core::env::{Env, sleep, timeout};
use mooseng_core::id::GroupId;
use mooseng_core::{plant, probe};
use mooseng_meta_server::backup::{BackupError, LeaderClient, points};
use mooseng_net::convert;
use mooseng_net::proto::backup::{PointMark, PointPlan};
use mooseng_net::proto::metalogger::MetaloggerProblemKind;
use std::time::Duration;

/// The root group's leader is asked ten times per period, within these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// How long the archive has for the entries of a point. The leader aborts a point after 30 s.
const ARCHIVE_WAIT: Duration = Duration::from_secs(10);
/// A slot move or an election may spoil a barrier. From this many failures in a row, `status` names them.
const FAILURES_TOLERATED: u32 = 3;

/// Never returns.
pub async fn run(context: Context) {
    let mut pause = PAUSE_MAX;
    let mut failures = 0;
    loop {
        context.until(|status| !status.archived.positions.is_empty()).await;
        match attempt(&context, &mut pause).await {
            Ok(()) => {
                failures = 0;
                context.report("points", None);
            }
            Err(_) if failures + 1 < FAILURES_TOLERATED => failures += 1,
            Err(error) => {
                failures = FAILURES_TOLERATED;
                let line = format!("no restore point can be taken: {error}");
                context.report_as("points", MetaloggerProblemKind::NoPoint, Some(line));
            }
        }
        // A failed barrier may have paused clients.
        sleep(&context.env, pause * (1 << failures)).await;
    }
}

/// Takes a point if one is wanted, and sets the pause until the next attempt.
async fn attempt(context: &Context, pause: &mut Duration) -> Result<(), BackupError> {
    let leader = &mut context.backup_client();
    // A cluster without a leader is no problem of this task.
    let Ok(root) = points::look(leader, GroupId::ROOT).await else { return Ok(()) };
    let plan = root.plan.unwrap_or_default();
    *pause = match plan.period_ms {
        0 => PAUSE_MAX,
        period_ms => Duration::from_millis(period_ms / 10).clamp(PAUSE_MIN, PAUSE_MAX),
    };
    if !plan.due && !plan.short_of_space {
        return Ok(());
    }
    let others = points::other_groups(&root).to_vec();
    let mut marks = vec![root];
    for group in &others {
        marks.push(points::look(leader, GroupId(*group)).await?);
    }
    if !is_wanted(&plan, &marks, newest_backup(&context.env).await) {
        return Ok(());
    }
    // A metalogger that lags would keep the other one from taking the point.
    wait_for_archive(context, &marks).await?;
    let Some(point) = points::begin(leader).await? else { return Ok(()) };
    let taken = take(context, leader, point).await;
    if taken.is_err() {
        points::abort(leader, point).await;
    }
    taken
}

/// `backup` is the root group's index in the archive's newest backup. A point before it will be pruned in time.
fn is_wanted(plan: &PointPlan, marks: &[PointMark], backup: u64) -> bool {
    let has_changed = points::contents(marks) != plan.contents;
    let frees_space = plan.short_of_space && plan.newest != 0 && marks.iter().any(|mark| mark.holds_slices);
    (has_changed && (plan.due || frees_space)) || (plan.due && plan.newest < backup)
}

/// 0 if it cannot be read.
async fn newest_backup(env: &Env) -> u64 {
    let listing = Listing::read(env).await.unwrap_or_default();
    let Some(number) = listing.backups.last() else { return 0 };
    let Ok(backup) = Backup::open(env, *number).await else { return 0 };
    backup.positions().get(&GroupId::ROOT).copied().unwrap_or(0)
}

async fn take(context: &Context, leader: &mut LeaderClient, point: u64) -> Result<(), BackupError> {
    let gaps = || context.status(|status| status.archived.gaps);
    let gaps_before = gaps();
    let marks = points::cut(leader, point).await?;
    if plant!("point-completes-before-the-archive", true, false) {
        wait_for_archive(context, &marks).await?;
    }
    if gaps() != gaps_before {
        return Err(BackupError("its entries may lie in a gap of the archive".into()));
    }
    if !points::complete(leader, point, marks).await? {
        return Err(BackupError("the leader has aborted it, because it took too long".into()));
    }
    probe!("a restore point is complete");
    Ok(())
}

async fn wait_for_archive(context: &Context, marks: &[PointMark]) -> Result<(), BackupError> {
    let has_all = |status: &Status| {
        let positions = &status.archived.positions;
        marks.iter().all(|mark| positions.get(&convert::group(mark.group)) >= Some(&mark.index))
    };
    let waited = timeout(&context.env, ARCHIVE_WAIT, context.until(has_all)).await;
    waited.map_err(|_| BackupError("the archive lags behind the cluster".into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_cluster_gets_one_point_per_backup_and_a_full_one_gets_them_early() {
        let due = PointPlan { due: true, short_of_space: false, period_ms: 1, newest: 50, contents: 7 };
        let full = PointPlan { due: false, short_of_space: true, ..due };
        let wanted = |plan, contents, holds_slices, backup| {
            is_wanted(&plan, &[PointMark { contents, holds_slices, ..PointMark::default() }], backup)
        };
        assert!(wanted(due, 8, false, 40) && wanted(due, 7, false, 60) && !wanted(due, 7, true, 40));
        assert!(wanted(full, 8, true, 40) && !wanted(full, 8, false, 60) && !wanted(full, 7, true, 60));
    }
}
