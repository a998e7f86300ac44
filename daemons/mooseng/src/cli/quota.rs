//! `mooseng quota`: sets, shows, lists and removes the quotas of directories.

use super::client::{parse_subcommand, with_subcommands};
use super::failure::CliError;
use super::ns::path::NsPath;
use super::ns::{Namespace, with_namespace};
use super::output::{human_size, or_dash, print_line, table};
use crate::settings::{ByteSize, FromText};
use clap::{ArgMatches, Args, Command, Subcommand};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Limit, Op, Quota, QuotaLimits, Refusal, Totals};
use mooseng_core::time::WallTime;
use mooseng_machine::calendar::utc;
use mooseng_net::proto::admin::ListQuotasRequest;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// Seven days, as on Linux.
const GRACE_SECONDS: u32 = 7 * 86_400;

#[derive(Subcommand)]
enum QuotaCommand {
    /// Limit the bytes or inodes below a directory; limits that are not named stay as they are
    Set {
        /// The directory
        path: NsPath,
        #[command(flatten)]
        change: LimitsChange,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show the limits of a directory, and its use
    Get {
        /// The directory
        path: NsPath,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// List all directories that have a quota
    Ls {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Remove all limits of a directory
    Rm {
        /// The directory
        path: NsPath,
    },
}

#[derive(Args)]
#[group(required = true)]
struct LimitsChange {
    /// The hard limit on the sum of file lengths, such as 500GiB, or `none`
    #[arg(long, value_name = "SIZE", value_parser = size)]
    bytes: Option<NewLimit>,
    /// Like --bytes, but it may be exceeded during the grace period
    #[arg(long, value_name = "SIZE", value_parser = size)]
    soft_bytes: Option<NewLimit>,
    /// The hard limit on files and directories, or `none`
    #[arg(long, value_name = "COUNT", value_parser = count)]
    inodes: Option<NewLimit>,
    /// Like --inodes, but it may be exceeded during the grace period
    #[arg(long, value_name = "COUNT", value_parser = count)]
    soft_inodes: Option<NewLimit>,
    /// How long a soft limit may be exceeded; 7d for a new quota
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    grace: Option<u32>,
}

/// `None` removes the limit.
#[derive(Clone, Copy)]
struct NewLimit(Option<u64>);

fn parse<T: FromText>(text: &str) -> Result<T, String> {
    T::from_text(text).map_err(|why| format!("it {why}; write {}", T::FORM))
}

fn size(text: &str) -> Result<NewLimit, String> {
    (text != "none").then(|| parse(text).map(|ByteSize(bytes)| bytes)).transpose().map(NewLimit)
}

fn count(text: &str) -> Result<NewLimit, String> {
    (text != "none").then(|| parse(text)).transpose().map(NewLimit)
}

fn seconds(text: &str) -> Result<u32, String> {
    u32::try_from(parse::<Duration>(text)?.as_secs())
        .map_err(|_| "it is too long; write at most 49710d".to_owned())
}

impl LimitsChange {
    fn applied_to(&self, old: Option<Quota>) -> QuotaLimits {
        let old =
            old.map_or(QuotaLimits { grace_seconds: GRACE_SECONDS, ..Default::default() }, |old| old.limits);
        let one = |new: Option<NewLimit>, old| new.map_or(old, |new| new.0);
        let both = |soft, hard, old: Limit| Limit { soft: one(soft, old.soft), hard: one(hard, old.hard) };
        QuotaLimits {
            bytes: both(self.soft_bytes, self.bytes, old.bytes),
            inodes: both(self.soft_inodes, self.inodes, old.inodes),
            grace_seconds: self.grace.unwrap_or(old.grace_seconds),
        }
    }
}

pub(super) fn command() -> Command {
    with_subcommands::<QuotaCommand>("quota", "Set, show, list or remove the quotas of directories")
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, subcommand) = parse_subcommand(matches)?;
    with_namespace(settings, async |namespace| execute(namespace, subcommand).await)
}

async fn execute(namespace: &Namespace, subcommand: QuotaCommand) -> Result<(), CliError> {
    let (path, change, json) = match subcommand {
        QuotaCommand::Set { path, change, json } => (path, Some(change), json),
        QuotaCommand::Get { path, json } => (path, None, json),
        QuotaCommand::Rm { path } => {
            return set(namespace, &path, namespace.find(&path).await?.inode, QuotaLimits::default()).await;
        }
        QuotaCommand::Ls { json } => {
            let all = list(namespace).await?;
            return if json {
                print_line(Value::from_iter(all.iter().map(Report::json)))
            } else {
                print(&all)
            };
        }
    };
    let directory = namespace.find(&path).await?.inode;
    if let Some(change) = change {
        let limits = change.applied_to(namespace.usage(&path, directory).await?.1);
        if change.grace.is_some() && limits.is_unlimited() {
            return Err(CliError::Other(format!(
                "grace: {path} would have no limit; add --soft-bytes or --soft-inodes"
            )));
        }
        set(namespace, &path, directory, limits).await?;
    }
    let (totals, quota) = namespace.usage(&path, directory).await?;
    let report = Report { path: path.to_string(), totals, quota };
    if json { print_line(report.json()) } else { print(&[report]) }
}

async fn set(
    namespace: &Namespace,
    path: &NsPath,
    directory: InodeId,
    limits: QuotaLimits,
) -> Result<(), CliError> {
    namespace.change(path, Op::SetQuota { directory, limits }).await.map_err(|error| match error {
        CliError::Refused { refusal: Refusal::Invalid, .. } => {
            CliError::Other(format!("{path}: a soft limit is above its hard limit; change one of them"))
        }
        other => other,
    })
}

/// All quotas, sorted by path. Skips directories that are removed meanwhile.
async fn list(namespace: &Namespace) -> Result<Vec<Report>, CliError> {
    let (mut leader, mut names, mut reports) = (namespace.leader(), BTreeMap::new(), Vec::new());
    let mut request = ListQuotasRequest::default();
    loop {
        let page = leader.call(async |admin, deadline| admin.list_quotas(&request, deadline).await).await?;
        let Some(last) = page.directories.last() else { break };
        request.after = *last;
        for directory in page.directories.into_iter().filter_map(InodeId::from_raw) {
            let report = async {
                let path = namespace.path_of(directory, &mut names).await?;
                let (totals, quota) = namespace.usage(&path, directory).await?;
                Ok::<_, CliError>(Report { path: path.to_string(), totals, quota })
            };
            match report.await {
                Err(CliError::Refused { refusal: Refusal::Stale, .. }) => {}
                report => reports.push(report?),
            }
        }
    }
    reports.sort_by(|one, other| one.path.cmp(&other.path));
    Ok(reports)
}

struct Report {
    path: String,
    totals: Totals,
    quota: Option<Quota>,
}

impl Report {
    /// The use, the limits and the end of the grace period: of bytes, and of inodes.
    fn resources(&self) -> [(u64, Limit, Option<WallTime>); 2] {
        let Quota { limits, bytes_grace_end, inodes_grace_end } = self.quota.unwrap_or_default();
        [
            (self.totals.bytes, limits.bytes, bytes_grace_end),
            (self.totals.inodes(), limits.inodes, inodes_grace_end),
        ]
    }

    fn json(&self) -> Value {
        let [bytes, inodes] = self.resources().map(|(used, Limit { soft, hard }, grace_end)| {
            json!({ "used": used, "soft": soft, "hard": hard, "grace_end": grace_end.map(utc) })
        });
        let grace_seconds = self.quota.map(|quota| quota.limits.grace_seconds);
        json!({ "path": self.path, "bytes": bytes, "inodes": inodes, "grace_seconds": grace_seconds })
    }

    fn row(&self) -> [String; 8] {
        let [(bytes, bytes_limit, bytes_end), (inodes, inodes_limit, inodes_end)] = self.resources();
        [
            self.path.clone(),
            human_size(bytes),
            or_dash(bytes_limit.soft.map(human_size)),
            or_dash(bytes_limit.hard.map(human_size)),
            inodes.to_string(),
            or_dash(inodes_limit.soft),
            or_dash(inodes_limit.hard),
            or_dash(bytes_end.into_iter().chain(inodes_end).min().map(utc)),
        ]
    }
}

fn print(reports: &[Report]) -> Result<(), CliError> {
    let header = ["PATH", "SIZE", "SOFT", "HARD", "INODES", "SOFT", "HARD", "GRACE ENDS"];
    table(header, reports.iter().map(Report::row)).iter().try_for_each(print_line)
}
