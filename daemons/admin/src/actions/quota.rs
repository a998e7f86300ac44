//! `mooseng quota`: sets, shows, lists and removes the quotas of directories, users and groups.

mod names;

use crate::action::{Done, Outcome, done};
use crate::call;
use crate::context::Admin;
use crate::error::{AdminError, Result};
use crate::namespace::Namespace;
use crate::path::NsPath;
use crate::value::{ByteSize, parse_value};
use crate::words::{human_size, or_dash, table};
use clap::Args;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Limit, Op, Quota, QuotaLimits, Refusal};
use mooseng_core::owner::{Owner, OwnerReport};
use mooseng_core::time::WallTime;
use mooseng_machine::calendar::utc;
use mooseng_net::hosts::LeaderError;
use mooseng_net::proto::admin::{AdminClient, ListOwnersRequest, ListQuotasRequest, SetOwnerQuotaRequest};
use names::Names;
use serde::Serialize;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;
use utoipa::ToSchema;

/// Seven days, as on Linux.
const GRACE_SECONDS: u32 = 7 * 86_400;
const USERS: RangeInclusive<Owner> = Owner::User(0)..=Owner::User(u32::MAX);
const GROUPS: RangeInclusive<Owner> = Owner::Group(0)..=Owner::Group(u32::MAX);

/// Limit the bytes or inodes of a directory tree, user or group; limits that are not named stay as they are
#[derive(Args)]
pub struct QuotaSet {
    #[command(flatten)]
    subject: SubjectOptions,
    #[command(flatten)]
    change: LimitsChange,
}

pub(crate) async fn set(admin: &Admin, options: QuotaSet) -> Result<Outcome<QuotaUse>> {
    let namespace = &admin.namespace().await?;
    let subject = options.subject.find(namespace).await?;
    let old = subject.report(namespace).await?;
    let limits = options.change.applied_to(old.quota);
    if options.change.grace.is_some() && limits.is_unlimited() {
        return Err(AdminError::Other(format!(
            "grace: {} would have no limit; add --soft-bytes or --soft-inodes",
            old.title
        )));
    }
    subject.set(namespace, limits).await?;
    Ok(subject.report(namespace).await?.outcome())
}

/// Show the limits of a directory, user or group, and its use
#[derive(Args)]
pub struct QuotaShow {
    #[command(flatten)]
    subject: SubjectOptions,
}

pub(crate) async fn show(admin: &Admin, options: QuotaShow) -> Result<Outcome<QuotaUse>> {
    let namespace = &admin.namespace().await?;
    Ok(options.subject.find(namespace).await?.report(namespace).await?.outcome())
}

/// List all directories that have a quota
#[derive(Args)]
pub struct QuotaLs {
    /// List the users that have files or a quota instead
    #[arg(long)]
    users: bool,
    /// The same for groups
    #[arg(long)]
    groups: bool,
    /// List at most this many owners
    #[arg(long, value_name = "NUMBER")]
    limit: Option<usize>,
}

pub(crate) async fn ls(admin: &Admin, options: QuotaLs) -> Result<Outcome<Quotas>> {
    let owners = async |range| list_owners(admin, range, options.limit.unwrap_or(usize::MAX)).await;
    let (all, partial) = match (options.users, options.groups) {
        (false, false) => (list(&admin.namespace().await?).await?, false),
        (true, false) => owners(USERS).await?,
        (false, true) => owners(GROUPS).await?,
        (true, true) => owners(*USERS.start()..=*GROUPS.end()).await?,
    };
    let title = if options.users || options.groups { "OWNER" } else { "PATH" };
    let lines = lines(title, &all);
    Ok(Outcome::new(Quotas { quotas: all, partial }, lines))
}

/// Remove all limits of a directory, user or group
#[derive(Args)]
pub struct QuotaRm {
    #[command(flatten)]
    subject: SubjectOptions,
}

pub(crate) async fn rm(admin: &Admin, options: QuotaRm) -> Result<Outcome<Done>> {
    let namespace = &admin.namespace().await?;
    options.subject.find(namespace).await?.set(namespace, QuotaLimits::default()).await?;
    done("the quota is removed")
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

fn size(text: &str) -> Result<NewLimit, String> {
    (text != "none").then(|| parse_value(text).map(|ByteSize(bytes)| bytes)).transpose().map(NewLimit)
}

fn count(text: &str) -> Result<NewLimit, String> {
    (text != "none").then(|| parse_value(text)).transpose().map(NewLimit)
}

fn seconds(text: &str) -> Result<u32, String> {
    u32::try_from(parse_value::<Duration>(text)?.as_secs())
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

impl SubjectOptions {
    async fn find(self, namespace: &Namespace) -> Result<Subject> {
        if let Some(owner) = self.user.or(self.group) {
            return Ok(Subject::Owner(owner));
        }
        let path =
            self.path.ok_or_else(|| AdminError::Usage("name a directory, --user or --group".to_owned()))?;
        Ok(Subject::Directory(namespace.find(&path).await?.inode, path))
    }
}

impl Subject {
    async fn report(&self, namespace: &Namespace) -> Result<QuotaUse> {
        match *self {
            Self::Directory(directory, ref path) => {
                let (totals, quota) = namespace.usage(path, directory).await?;
                Ok(QuotaUse::new(None, path.to_string(), totals.bytes, totals.inodes(), quota))
            }
            Self::Owner(owner) => {
                let unused = || QuotaUse::new(Some(owner), Names::of([owner]).get(owner), 0, 0, None);
                Ok(list_owners(&namespace.admin, owner..=owner, 1).await?.0.pop().unwrap_or_else(unused))
            }
        }
    }

    async fn set(&self, namespace: &Namespace, limits: QuotaLimits) -> Result<()> {
        let (directory, path) = match self {
            Self::Directory(directory, path) => (*directory, path),
            Self::Owner(owner) => {
                let request =
                    SetOwnerQuotaRequest { owner: Some((*owner).into()), limits: Some((&limits).into()) };
                call!(namespace.admin.leader().route(), AdminClient::set_owner_quota, request)?;
                return Ok(());
            }
        };
        namespace.admin.note_subject(directory);
        namespace.change(path, Op::SetQuota { directory, limits }).await.map_err(|error| match error {
            AdminError::Refused { refusal: Refusal::Invalid, .. } => {
                AdminError::Other(format!("{path}: a soft limit is above its hard limit; change one of them"))
            }
            other => other,
        })
    }
}

/// The first `limit` owners of a range that have inodes or a quota. Also returns whether a group is silent.
async fn list_owners(
    admin: &Admin,
    range: RangeInclusive<Owner>,
    limit: usize,
) -> Result<(Vec<QuotaUse>, bool)> {
    let mut leader = admin.leader();
    let mut owners = Vec::new();
    let mut is_partial = false;
    let mut next = Some(*range.start());
    while let Some(first) = next
        && range.contains(&first)
        && owners.len() < limit
    {
        let page =
            call!(leader.route(), AdminClient::list_owners, ListOwnersRequest { first: Some(first.into()) })?;
        for wire in page.owners {
            owners.push(OwnerReport::try_from(wire).map_err(|error| LeaderError::Refused(error.into()))?);
        }
        is_partial |= page.is_partial;
        next = page.next.map(Owner::from);
    }
    owners.retain(|report| range.contains(&report.owner));
    owners.truncate(limit);
    if is_partial {
        admin.surface.warn(
            "warning: a metadata group does not answer, so the use may be too low; see `mooseng status`",
        );
    }
    let names = Names::of(owners.iter().map(|report| report.owner));
    let report = |OwnerReport { owner, bytes, inodes, quota }| {
        QuotaUse::new(Some(owner), names.get(owner), bytes, inodes, quota)
    };
    Ok((owners.into_iter().map(report).collect(), is_partial))
}

/// All quotas, sorted by path. Skips directories that are removed meanwhile.
async fn list(namespace: &Namespace) -> Result<Vec<QuotaUse>> {
    let (mut leader, mut names, mut reports) = (namespace.admin.leader(), BTreeMap::new(), Vec::new());
    let mut request = ListQuotasRequest::default();
    loop {
        let page = call!(leader, AdminClient::list_quotas, request)?;
        let Some(last) = page.directories.last() else { break };
        request.after = *last;
        for directory in page.directories.into_iter().filter_map(InodeId::from_raw) {
            let report = async {
                let path = namespace.path_of(directory, &mut names).await?;
                Subject::Directory(directory, path).report(namespace).await
            };
            match report.await {
                Err(AdminError::Refused { refusal: Refusal::Stale, .. }) => {}
                report => reports.push(report?),
            }
        }
    }
    reports.sort_by(|one, other| one.path.cmp(&other.path));
    Ok(reports)
}

fn lines(title: &str, reports: &[QuotaUse]) -> Vec<String> {
    table(
        [title, "SIZE", "SOFT", "HARD", "INODES", "SOFT", "HARD", "GRACE ENDS"],
        reports.iter().map(QuotaUse::row),
    )
}

#[derive(Clone, Serialize, ToSchema)]
pub struct Quotas {
    quotas: Vec<QuotaUse>,
    /// A metadata group has not answered, so the use may be too low.
    partial: bool,
}

/// One of `path`, `user` and `group` is set.
#[derive(Clone, Serialize, ToSchema)]
pub struct QuotaUse {
    path: Option<String>,
    user: Option<String>,
    group: Option<String>,
    id: Option<u32>,
    bytes: ResourceUse,
    inodes: ResourceUse,
    grace_seconds: Option<u32>,
    /// The path, or the owner with its kind.
    #[serde(skip)]
    title: String,
    #[serde(skip)]
    quota: Option<Quota>,
}

impl QuotaUse {
    /// `name` is that of the owner, or else a path.
    fn new(owner: Option<Owner>, name: String, bytes: u64, inodes: u64, quota: Option<Quota>) -> Self {
        let name_if = |kind| (owner.map_or("path", Owner::kind) == kind).then(|| name.clone());
        let Quota { limits, bytes_grace_end, inodes_grace_end } = quota.unwrap_or_default();
        let resource = |used, Limit { soft, hard }, end: Option<WallTime>| ResourceUse {
            used,
            soft,
            hard,
            grace_end: end.map(utc),
        };
        Self {
            path: name_if("path"),
            user: name_if("user"),
            group: name_if("group"),
            id: owner.map(Owner::id),
            bytes: resource(bytes, limits.bytes, bytes_grace_end),
            inodes: resource(inodes, limits.inodes, inodes_grace_end),
            grace_seconds: quota.map(|quota| quota.limits.grace_seconds),
            title: owner.map_or_else(|| name.clone(), |owner| format!("{} {name}", owner.kind())),
            quota,
        }
    }

    fn outcome(self) -> Outcome<Self> {
        let lines = lines(if self.path.is_some() { "PATH" } else { "OWNER" }, std::slice::from_ref(&self));
        Outcome::new(self, lines)
    }

    fn row(&self) -> [String; 8] {
        let Self { title, bytes, inodes, .. } = self;
        [
            title.clone(),
            human_size(bytes.used),
            or_dash(bytes.soft.map(human_size)),
            or_dash(bytes.hard.map(human_size)),
            inodes.used.to_string(),
            or_dash(inodes.soft),
            or_dash(inodes.hard),
            // Times in UTC sort like their texts.
            or_dash(bytes.grace_end.iter().chain(&inodes.grace_end).min()),
        ]
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct ResourceUse {
    used: u64,
    soft: Option<u64>,
    hard: Option<u64>,
    grace_end: Option<String>,
}
