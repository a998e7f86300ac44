//! `mooseng snapshot schedule`: lists, sets and ends schedules.

use super::{client, root_at};
use crate::action::Outcome;
use crate::consent::Consent;
use crate::context::Admin;
use crate::error::Result;
use crate::path::NsPath;
use crate::words::{count, table};
use clap::Args;
use mooseng_core::calendar::utc;
use mooseng_core::namespace::path_text;
use mooseng_core::schedule::Schedule;
use mooseng_net::history::{ListedSchedule, SnapshotError, SnapshotRoot};
use serde::Serialize;
use utoipa::ToSchema;

/// Show or set when a directory gets snapshots, and how many it keeps
#[derive(Args)]
pub struct SnapshotSchedule {
    /// The directory; without it, list all schedules
    path: Option<NsPath>,
    /// Such as 1h=24,1d=7: keep the first snapshot of each of the last 24 hours and 7 days, in UTC
    #[arg(long, value_name = "PERIOD=COUNT,...", requires = "path")]
    keep: Option<Schedule>,
    /// End the schedule; its snapshots stay
    #[arg(long, requires = "path", conflicts_with = "keep")]
    off: bool,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn schedule(admin: &Admin, options: SnapshotSchedule) -> Result<Outcome<Schedules>> {
    if let Some(path) = &options.path
        && (options.off || options.keep.is_some())
    {
        options.confirm_pruning(admin, path).await?;
        client(admin).set_schedule(&root_at(path), options.keep.as_ref()).await?;
    }
    // With its schedule, the path of a removed directory has lost its meaning.
    let all = if options.off {
        Vec::new()
    } else {
        schedules(admin, options.path.as_ref().map(root_at).as_ref()).await?
    };
    let reply = Schedules { schedules: all.iter().map(ScheduleState::of).collect() };
    Ok(match &options.path {
        Some(path) if all.is_empty() => Outcome::line(reply, format_args!("{path} has no schedule")),
        _ => Outcome::new(reply, table(["PATH", "KEEP", "DUE", "STATE"], all.iter().map(row))),
    })
}

impl SnapshotSchedule {
    /// A new schedule replaces the old one, so a period that is left out loses its snapshots.
    async fn confirm_pruning(&self, admin: &Admin, path: &NsPath) -> Result<()> {
        let harmless = || self.consent.announce("This removes no snapshot now.");
        let (Some(schedule), false) = (&self.keep, self.consent.is_given()) else { return harmless() };
        let listed = client(admin).list(Some(&root_at(path))).await?;
        let surplus = schedule.surplus(&Vec::from_iter(listed.into_iter().map(|listed| listed.snapshot)));
        if surplus.is_empty() {
            return harmless();
        }
        let snapshots = count(surplus.len() as u64, "scheduled snapshot");
        let effect = format!("This schedule does not keep {snapshots} of {path}, and will remove them.");
        self.consent.ask(admin.surface, &effect).await
    }
}

pub(super) async fn schedules(
    admin: &Admin,
    root: Option<&SnapshotRoot>,
) -> Result<Vec<ListedSchedule>, SnapshotError> {
    let mut all = client(admin).schedules(root).await?;
    all.sort_by(|one, other| one.path.cmp(&other.path));
    Ok(all)
}

#[derive(Clone, Serialize, ToSchema)]
pub struct Schedules {
    schedules: Vec<ScheduleState>,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct ScheduleState {
    path: String,
    root: String,
    keep: String,
    due: String,
    missed: bool,
    failure: Option<String>,
}

impl ScheduleState {
    pub fn of(listed: &ListedSchedule) -> Self {
        Self {
            path: path_text(&listed.path),
            root: listed.root.raw().to_string(),
            keep: listed.schedule.to_string(),
            due: utc(listed.due),
            missed: listed.is_missed,
            failure: listed.failure.clone(),
        }
    }
}

fn row(listed: &ListedSchedule) -> [String; 4] {
    let state = match (listed.is_missed, &listed.failure) {
        (true, Some(failure)) => format!("missed: {failure}"),
        (true, None) => "missed".to_owned(),
        (false, Some(failure)) => format!("warning: {failure}"),
        (false, None) => "on time".to_owned(),
    };
    [path_text(&listed.path), listed.schedule.to_string(), utc(listed.due), state]
}
