//! `mooseng quota`: sets, shows, lists and removes the quotas of directories, users and groups.

mod names;

use super::client::{parse_subcommand, with_subcommands};
use super::failure::CliError;
use super::ns::path::NsPath;
use super::ns::{Namespace, with_namespace};
use super::output::{human_size, or_dash, print_line, table};
use crate::settings::{ByteSize, FromText};
use clap::{ArgMatches, Args, Command, Subcommand};
use mooseng_admin::owners::{self, GROUPS, USERS};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Limit, Op, Quota, QuotaLimits, Refusal};
use mooseng_core::owner::{Owner, OwnerReport};
use mooseng_core::time::WallTime;
use mooseng_machine::calendar::utc;
use mooseng_machine::stderr;
use mooseng_net::proto::admin::ListQuotasRequest;
use names::Names;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

/// Seven days, as on Linux.
const GRACE_SECONDS: u32 = 7 * 86_400;

#[derive(Subcommand)]
enum QuotaCommand {
    /// Limit the bytes or inodes of a directory tree, user or group; limits that are not named stay as they are
    Set {
        #[command(flatten)]
        subject: SubjectOptions,
        #[command(flatten)]
        change: LimitsChange,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show the limits of a directory, user or group, and its use
    Show {
        #[command(flatten)]
        subject: SubjectOptions,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// List all directories that have a quota
    Ls {
        /// List the users that have files or a quota instead
        #[arg(long)]
        users: bool,
        /// The same for groups
        #[arg(long)]
        groups: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Remove all limits of a directory, user or group
    Rm {
        #[command(flatten)]
        subject: SubjectOptions,
    },
}

#[derive(Args)]
#[group(required = true, multiple = false)]
struct SubjectOptions {
    /// The directory
    path: Option<NsPath>,
    /// The user, by ID or by a name that this computer knows
    #[arg(long, value_parser = names::user)]
    user: Option<Owner>,
    /// The group, likewise
    #[arg(long, value_parser = names::group)]
    group: Option<Owner>,
}

enum Subject {
    Directory(InodeId, NsPath),
    Owner(Owner),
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
    with_subcommands::<QuotaCommand>(
        "quota",
        "Set, show, list or remove the quotas of directories, users and groups",
    )
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, subcommand) = parse_subcommand(matches)?;
    with_namespace(settings, async |namespace| execute(namespace, subcommand).await)
}

async fn execute(namespace: &Namespace, subcommand: QuotaCommand) -> Result<(), CliError> {
    let (subject, change, json) = match subcommand {
        QuotaCommand::Set { subject, change, json } => (subject, Some(change), json),
        QuotaCommand::Show { subject, json } => (subject, None, json),
        QuotaCommand::Rm { subject } => {
            return subject.find(namespace).await?.set(namespace, QuotaLimits::default()).await;
        }
        QuotaCommand::Ls { users, groups, json } => {
            let (title, all) = match (users, groups) {
                (false, false) => ("PATH", list(namespace).await?),
                (true, false) => ("OWNER", list_owners(namespace, USERS).await?),
                (false, true) => ("OWNER", list_owners(namespace, GROUPS).await?),
                (true, true) => ("OWNER", list_owners(namespace, *USERS.start()..=*GROUPS.end()).await?),
            };
            return if json {
                print_line(Value::from_iter(all.iter().map(Report::json)))
            } else {
                print(title, &all)
            };
        }
    };
    let subject = subject.find(namespace).await?;
    if let Some(change) = change {
        let old = subject.report(namespace).await?;
        let limits = change.applied_to(old.quota);
        if change.grace.is_some() && limits.is_unlimited() {
            return Err(CliError::Other(format!(
                "grace: {} would have no limit; add --soft-bytes or --soft-inodes",
                old.title()
            )));
        }
        subject.set(namespace, limits).await?;
    }
    let report = subject.report(namespace).await?;
    let title = if report.owner.is_some() { "OWNER" } else { "PATH" };
    if json { print_line(report.json()) } else { print(title, &[report]) }
}

impl SubjectOptions {
    async fn find(self, namespace: &Namespace) -> Result<Subject, CliError> {
        if let Some(owner) = self.user.or(self.group) {
            return Ok(Subject::Owner(owner));
        }
        let path =
            self.path.ok_or_else(|| CliError::Other("name a directory, --user or --group".to_owned()))?;
        Ok(Subject::Directory(namespace.find(&path).await?.inode, path))
    }
}

impl Subject {
    async fn report(&self, namespace: &Namespace) -> Result<Report, CliError> {
        match *self {
            Self::Directory(directory, ref path) => {
                let (totals, quota) = namespace.usage(path, directory).await?;
                Ok(Report {
                    owner: None,
                    name: path.to_string(),
                    bytes: totals.bytes,
                    inodes: totals.inodes(),
                    quota,
                })
            }
            Self::Owner(owner) => {
                let unused = || Report {
                    owner: Some(owner),
                    name: Names::of([owner]).get(owner),
                    ..Report::default()
                };
                Ok(list_owners(namespace, owner..=owner).await?.pop().unwrap_or_else(unused))
            }
        }
    }

    async fn set(&self, namespace: &Namespace, limits: QuotaLimits) -> Result<(), CliError> {
        let (directory, path) = match self {
            Self::Directory(directory, path) => (*directory, path),
            Self::Owner(owner) => return Ok(owners::set(namespace.leader().route(), *owner, limits).await?),
        };
        namespace.change(path, Op::SetQuota { directory, limits }).await.map_err(|error| match error {
            CliError::Refused { refusal: Refusal::Invalid, .. } => {
                CliError::Other(format!("{path}: a soft limit is above its hard limit; change one of them"))
            }
            other => other,
        })
    }
}

async fn list_owners(namespace: &Namespace, range: RangeInclusive<Owner>) -> Result<Vec<Report>, CliError> {
    let list = owners::list(namespace.leader().route(), range, usize::MAX).await?;
    if list.is_partial {
        stderr::log(
            "warning: a metadata group does not answer, so the use may be too low; see `mooseng status`",
        );
    }
    let names = Names::of(list.owners.iter().map(|report| report.owner));
    let report = |OwnerReport { owner, bytes, inodes, quota }| Report {
        owner: Some(owner),
        name: names.get(owner),
        bytes,
        inodes,
        quota,
    };
    Ok(list.owners.into_iter().map(report).collect())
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
                Subject::Directory(directory, path).report(namespace).await
            };
            match report.await {
                Err(CliError::Refused { refusal: Refusal::Stale, .. }) => {}
                report => reports.push(report?),
            }
        }
    }
    reports.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(reports)
}

#[derive(Default)]
struct Report {
    owner: Option<Owner>,
    /// That of the owner, or else a path.
    name: String,
    bytes: u64,
    inodes: u64,
    quota: Option<Quota>,
}

impl Report {
    fn title(&self) -> String {
        self.owner.map_or_else(|| self.name.clone(), |owner| format!("{} {}", owner.kind(), self.name))
    }

    /// The use, the limits and the end of the grace period: of bytes, and of inodes.
    fn resources(&self) -> [(u64, Limit, Option<WallTime>); 2] {
        let Quota { limits, bytes_grace_end, inodes_grace_end } = self.quota.unwrap_or_default();
        [(self.bytes, limits.bytes, bytes_grace_end), (self.inodes, limits.inodes, inodes_grace_end)]
    }

    fn json(&self) -> Value {
        let [bytes, inodes] = self.resources().map(|(used, Limit { soft, hard }, grace_end)| {
            json!({ "used": used, "soft": soft, "hard": hard, "grace_end": grace_end.map(utc) })
        });
        let grace_seconds = self.quota.map(|quota| quota.limits.grace_seconds);
        let mut report = json!({ "bytes": bytes, "inodes": inodes, "grace_seconds": grace_seconds });
        report[self.owner.map_or("path", Owner::kind)] = self.name.as_str().into();
        if let Some(owner) = self.owner {
            report["id"] = owner.id().into();
        }
        report
    }

    fn row(&self) -> [String; 8] {
        let [(bytes, bytes_limit, bytes_end), (inodes, inodes_limit, inodes_end)] = self.resources();
        [
            self.title(),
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

fn print(title: &str, reports: &[Report]) -> Result<(), CliError> {
    let header = [title, "SIZE", "SOFT", "HARD", "INODES", "SOFT", "HARD", "GRACE ENDS"];
    table(header, reports.iter().map(Report::row)).iter().try_for_each(print_line)
}
