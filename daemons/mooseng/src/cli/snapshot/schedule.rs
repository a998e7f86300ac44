//! `mooseng snapshot schedule`: lists, sets and ends schedules.

use super::{root_at, with_client};
use crate::cli::consent::Consent;
use crate::cli::failure::CliError;
use crate::cli::ns::path::NsPath;
use crate::cli::output::{count, escaped, path_text, print_line, table};
use clap::{ArgMatches, Args};
use mooseng_core::calendar::utc;
use mooseng_core::schedule::Schedule;
use mooseng_net::history::{ListedSchedule, SnapshotClient};
use serde_json::{Value, json};

#[derive(Args)]
pub(super) struct ScheduleOptions {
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
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl ScheduleOptions {
    pub(super) fn run(self, matches: &ArgMatches) -> Result<(), CliError> {
        with_client(matches, async |client| {
            if let Some(path) = &self.path
                && (self.off || self.keep.is_some())
            {
                self.confirm_pruning(client, path).await?;
                client.set_schedule(&root_at(path), self.keep.as_ref()).await?;
            }
            // With its schedule, the path of a removed directory has lost its meaning.
            let root = self.path.as_ref().map(root_at);
            let mut all = if self.off { Vec::new() } else { client.schedules(root.as_ref()).await? };
            all.sort_by(|one, other| one.path.cmp(&other.path));
            match &self.path {
                _ if self.json => print_line(Value::from_iter(all.iter().map(to_json))),
                Some(path) if all.is_empty() => print_line(escaped(&format!("{path} has no schedule"))),
                _ => table(["PATH", "KEEP", "DUE", "STATE"], all.iter().map(row))
                    .iter()
                    .try_for_each(print_line),
            }
        })
    }

    /// A new schedule replaces the old one, so a period that is left out loses its snapshots.
    async fn confirm_pruning(&self, client: &mut SnapshotClient, path: &NsPath) -> Result<(), CliError> {
        let harmless = || self.consent.announce("This removes no snapshot now.");
        let (Some(schedule), false) = (&self.keep, self.consent.is_given()) else { return harmless() };
        let listed = client.list(Some(&root_at(path))).await?;
        let surplus = schedule.surplus(&Vec::from_iter(listed.into_iter().map(|listed| listed.snapshot)));
        if surplus.is_empty() {
            return harmless();
        }
        let snapshots = count(surplus.len() as u64, "scheduled snapshot");
        self.consent
            .ask(&format!("This schedule does not keep {snapshots} of {path}, and will remove them."))
            .await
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

fn to_json(listed: &ListedSchedule) -> Value {
    json!({
        "path": path_text(&listed.path),
        "root": listed.root.raw(),
        "keep": listed.schedule.to_string(),
        "due": utc(listed.due),
        "missed": listed.is_missed,
        "failure": listed.failure,
    })
}
