//! What the metaloggers say about themselves, the restore points, and what is wrong with them. Pure.

use crate::verdict::Topic;
use crate::words::{count, human_duration, human_size, present};
use mooseng_core::time::WallTime;
use mooseng_machine::calendar::utc;
use mooseng_net::proto::admin::LeaderReport;
use mooseng_net::proto::metalogger::{
    MetaloggerProblem, MetaloggerProblemKind, MetaloggerReport, MetaloggerStatus, NamedCursorLag,
};
use serde::Serialize;
use utoipa::ToSchema;

const ANNOUNCEMENT_PAUSE_MS: u64 = 1_000;
const SILENT_MS_MAX: u64 = 10_000;
/// Garbage stays for 10 s. With a larger lag, `cluster restore --latest` can find data deleted.
const LAG_MS_MAX: u64 = 5_000;
const FEED_LAG_MS_MAX: u64 = 60_000;
const HOOK_LAG_MS_MAX: u64 = 600_000;
/// Nothing can close a gap, so it is a warning for only this long. The event and the alert outlast it.
const GAP_WARNING_MS: u64 = 60_000;

const LOG: &str = "`journalctl -u mooseng-metalogger`";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Trouble {
    Silent,
    Behind,
    FeedBehind,
    Gap,
    ReplayStopped,
    DiskFull,
    Failing,
    HookBehind,
    PointOverdue,
}

impl Trouble {
    /// Each with the kind of its event, which is also the end of its metric.
    pub const ALL: [(Self, &str); 9] = [
        (Self::Silent, "metalogger_silent"),
        (Self::Behind, "metalogger_behind"),
        (Self::FeedBehind, "metalogger_feed_behind"),
        (Self::Gap, "metalogger_gap"),
        (Self::ReplayStopped, "metalogger_replay_stopped"),
        (Self::DiskFull, "metalogger_disk_full"),
        (Self::Failing, "metalogger_failing"),
        (Self::HookBehind, "hook_behind"),
        (Self::PointOverdue, "point_overdue"),
    ];

    pub fn name(self) -> &'static str {
        Self::ALL[self as usize].1
    }
}

pub struct MetaloggerWarning {
    pub trouble: Trouble,
    /// Empty if it concerns the whole cluster.
    pub metalogger: String,
    pub text: String,
}

pub fn is_silent(status: &MetaloggerStatus) -> bool {
    status.silent_ms >= SILENT_MS_MAX
}

/// The last announcement, unless it is too old to describe the present.
pub fn current(status: &MetaloggerStatus) -> Option<&MetaloggerReport> {
    if is_silent(status) { None } else { status.report.as_ref() }
}

/// How far the archive may be behind. It grows while announcements are missing.
pub fn lag_ms(status: &MetaloggerStatus) -> Option<u64> {
    let late_ms = status.silent_ms.saturating_sub(ANNOUNCEMENT_PAUSE_MS);
    Some(status.report.as_ref()?.lag_ms.saturating_add(late_ms))
}

/// `None` with `--no-feed`.
pub fn feed_lag_ms(status: &MetaloggerStatus) -> Option<u64> {
    current(status).filter(|own| !own.address.is_empty()).map(|own| own.feed_lag_ms)
}

/// A time from a clock that was ahead must not stay recent.
fn age_ms(report: &LeaderReport, time: i64) -> u64 {
    report.time.abs_diff(time) / 1_000_000
}

fn is_hook_behind(cursor: &NamedCursorLag) -> bool {
    cursor.lag_ms >= HOOK_LAG_MS_MAX
}

/// No change waits for a metalogger or a restore point, so nothing here is an error.
pub(crate) fn judge(report: &LeaderReport) -> Option<Topic> {
    let mut topic = Topic { facts: facts(report), ..Topic::new("metalogger") };
    warnings(report).into_iter().for_each(|warning| topic.warn(warning.text));
    (!topic.facts.is_empty()).then_some(topic)
}

fn facts(report: &LeaderReport) -> Vec<String> {
    let mut facts = Vec::from_iter(report.metaloggers.iter().filter_map(|status| fact(report, status)));
    let backup = report.backup.unwrap_or_default();
    let [newest, oldest] = [backup.point_age_ms, backup.oldest_point_age_ms].map(human_duration);
    let held = human_size(backup.held_bytes);
    let shared = if backup.count > 0 { ", together with the backups" } else { "" };
    match report.points.len() {
        0 if report.metaloggers.is_empty() => {}
        0 if backup.point_period_ms == 0 => facts.push("restore points are off".to_owned()),
        0 => facts.push("there is no restore point yet".to_owned()),
        1 => facts.push(format!("1 restore point is {newest} old and holds {held}{shared}")),
        points => {
            facts.push(format!(
                "{points} restore points are {newest} to {oldest} old and hold {held}{shared}"
            ));
        }
    }
    if backup.points_short_of_space && backup.points > 0 {
        facts.push("only the last restore point stays, because the chunk servers are nearly full".to_owned());
    }
    facts
}

fn fact(report: &LeaderReport, status: &MetaloggerStatus) -> Option<String> {
    let name = &status.name;
    let Some(own) = current(status) else {
        return (!is_silent(status)).then(|| format!("{name} has not reported to this leader yet"));
    };
    let Some(start) = own.archive_start_time else { return Some(format!("{name} takes its first backup")) };
    let mut fact = format!(
        "{name} is {:.1} s behind, and has archived {} in {}",
        lag_ms(status)? as f64 / 1e3,
        human_duration(age_ms(report, start)),
        human_size(own.archive_bytes)
    );
    if let Some(time) = own.last_gap_time {
        fact +=
            &format!("; {}, the last {} ago", count(own.gaps, "gap"), human_duration(age_ms(report, time)));
    }
    Some(fact)
}

pub fn warnings(report: &LeaderReport) -> Vec<MetaloggerWarning> {
    let mut warnings = Vec::new();
    for status in &report.metaloggers {
        let warning = |(trouble, text)| MetaloggerWarning {
            trouble,
            metalogger: status.name.clone(),
            text: format!("metalogger {} {text}", status.name),
        };
        warnings.extend(troubles(report, status).into_iter().map(warning));
    }
    let warning =
        |text| MetaloggerWarning { trouble: Trouble::PointOverdue, metalogger: String::new(), text };
    warnings.extend(overdue_point(report).map(warning));
    warnings
}

/// Each text follows the metalogger's name. A lag is left out if a problem explains it.
fn troubles(report: &LeaderReport, status: &MetaloggerStatus) -> Vec<(Trouble, String)> {
    if is_silent(status) {
        let start = match status.name.as_str() {
            crate::local::METALOGGER => "`mooseng up --metalogger`",
            _ => "`systemctl start mooseng-metalogger` on its host",
        };
        let text = format!(
            "has been silent for {}; run {start}, or retire its name for good with \
             `mooseng security credential revoke metalogger/{}`",
            human_duration(status.silent_ms),
            status.name
        );
        return vec![(Trouble::Silent, text)];
    }
    let Some(own) = &status.report else { return Vec::new() };
    let mut all = Vec::from_iter(own.problems.iter().filter_map(problem));
    let has = |trouble| all.iter().any(|(other, _)| *other == trouble);
    let is_full = has(Trouble::DiskFull);
    let is_stopped = has(Trouble::ReplayStopped);
    if let Some(lag @ LAG_MS_MAX..) = lag_ms(status)
        && !is_full
    {
        let text = format!(
            "is {} behind, so a restore would lose that much; check its disk, its network and {LOG}",
            human_duration(lag)
        );
        all.push((Trouble::Behind, text));
    }
    if let Some(lag @ FEED_LAG_MS_MAX..) = feed_lag_ms(status)
        && !is_full
        && !is_stopped
    {
        let text = format!(
            "delivers events {} late; after a start it catches up by itself, and otherwise it needs a faster \
             processor or disk",
            human_duration(lag)
        );
        all.push((Trouble::FeedBehind, text));
    }
    if own.last_gap_time.is_some_and(|time| age_ms(report, time) < GAP_WARNING_MS) {
        let text = format!(
            "has a new gap, so its events are incomplete; let programs that follow them scan their trees; \
             {LOG} has the cause"
        );
        all.push((Trouble::Gap, text));
    }
    all.extend(late_hooks(&own.cursors).map(|text| (Trouble::HookBehind, text)));
    all
}

fn problem(problem: &MetaloggerProblem) -> Option<(Trouble, String)> {
    let detail = &problem.detail;
    Some(match problem.kind() {
        MetaloggerProblemKind::DiskFull => (
            Trouble::DiskFull,
            "has a full disk; free or add space there, and it continues by itself".to_owned(),
        ),
        // The details of these three end with their remedies.
        MetaloggerProblemKind::DifferentHash => {
            (Trouble::ReplayStopped, format!("has found a different hash: {detail}"))
        }
        MetaloggerProblemKind::UnknownLevel | MetaloggerProblemKind::ReplayStopped => {
            (Trouble::ReplayStopped, format!("has stopped its replay: {detail}"))
        }
        MetaloggerProblemKind::Other => (Trouble::Failing, format!("keeps trying: {detail}; see {LOG}")),
        MetaloggerProblemKind::NoPoint => return None,
    })
}

fn late_hooks(cursors: &[NamedCursorLag]) -> Option<String> {
    let late = cursors.iter().filter(|cursor| is_hook_behind(cursor));
    let NamedCursorLag { name, lag_ms } = late.clone().max_by_key(|cursor| cursor.lag_ms)?;
    let others = match late.count() as u64 - 1 {
        0 => String::new(),
        others => format!(" (and {} over 10 min)", count(others, "other")),
    };
    Some(format!(
        "has the hook {name} {} behind{others}; see `systemctl status mooseng-hook@{name}` where it runs, or end it with \
         `mooseng file watch --name {name} --forget`",
        human_duration(*lag_ms)
    ))
}

/// An idle cluster takes no point. So an old one is a warning only if no metalogger can take the next.
fn overdue_point(report: &LeaderReport) -> Option<String> {
    let backup = report.backup?;
    let has_points = !report.points.is_empty();
    if backup.point_period_ms == 0 || has_points && backup.point_age_ms / 2 < backup.point_period_ms {
        return None;
    }
    let newest = match has_points {
        true => format!("the newest restore point is {} old", human_duration(backup.point_age_ms)),
        false => "there is no restore point".to_owned(),
    };
    let mut failures = Vec::new();
    for status in report.metaloggers.iter().filter(|status| !is_silent(status)) {
        let mut problems = status.report.as_ref()?.problems.iter();
        failures.push(problems.find(|problem| problem.kind() == MetaloggerProblemKind::NoPoint)?);
    }
    match failures.first() {
        Some(failure) => Some(format!(
            "{newest}, and {}; a point needs a leader of each group, so see `mooseng cluster group ls` and {LOG}",
            failure.detail
        )),
        None => has_points.then(|| {
            format!(
                "{newest}, and no metalogger runs; start one, or release the data of all points with \
                 `mooseng config set points.keep off`"
            )
        }),
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct MetaloggerState {
    name: String,
    state: &'static str,
    address: Option<String>,
    silent_ms: u64,
    lag_ms: Option<u64>,
    feed_lag_ms: Option<u64>,
    gaps: Option<u64>,
    last_gap_time: Option<String>,
    archive_start_time: Option<String>,
    archive_bytes: Option<u64>,
    event_bytes: Option<u64>,
    problems: Vec<Problem>,
    cursors: Vec<Cursor>,
    warnings: Vec<&'static str>,
}

impl MetaloggerState {
    pub fn of(report: &LeaderReport, status: &MetaloggerStatus) -> Self {
        let time = |time: Option<i64>| time.map(|time| utc(WallTime(time)));
        let last = status.report.as_ref();
        let now = current(status).into_iter();
        let state = match last {
            _ if is_silent(status) => "silent",
            Some(_) => "running",
            None => "unknown",
        };
        Self {
            name: status.name.clone(),
            state,
            address: last.and_then(|own| present(&own.address)),
            silent_ms: status.silent_ms,
            lag_ms: lag_ms(status),
            feed_lag_ms: feed_lag_ms(status),
            gaps: last.map(|own| own.gaps),
            last_gap_time: time(last.and_then(|own| own.last_gap_time)),
            archive_start_time: time(last.and_then(|own| own.archive_start_time)),
            archive_bytes: last.map(|own| own.archive_bytes),
            event_bytes: last.map(|own| own.event_bytes),
            problems: now.clone().flat_map(|own| &own.problems).map(Problem::of).collect(),
            cursors: now.flat_map(|own| &own.cursors).map(Cursor::of).collect(),
            warnings: troubles(report, status).iter().map(|(trouble, _)| trouble.name()).collect(),
        }
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct Problem {
    kind: String,
    detail: String,
}

impl Problem {
    pub fn of(problem: &MetaloggerProblem) -> Self {
        Self {
            kind: problem.kind().as_str_name().trim_start_matches("METALOGGER_PROBLEM_KIND_").to_lowercase(),
            detail: problem.detail.clone(),
        }
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct Cursor {
    name: String,
    lag_ms: u64,
    behind: bool,
}

impl Cursor {
    pub fn of(cursor: &NamedCursorLag) -> Self {
        Self { name: cursor.name.clone(), lag_ms: cursor.lag_ms, behind: is_hook_behind(cursor) }
    }
}

pub fn states(report: &LeaderReport) -> Vec<MetaloggerState> {
    report.metaloggers.iter().map(|status| MetaloggerState::of(report, status)).collect()
}

#[derive(Clone, Serialize, ToSchema)]
pub struct RestorePoints {
    count: usize,
    times: Vec<String>,
    period_ms: u64,
    held_bytes: Option<u64>,
    overdue: bool,
}

impl RestorePoints {
    pub fn of(report: &LeaderReport) -> Self {
        let backup = report.backup.unwrap_or_default();
        Self {
            count: report.points.len(),
            times: report.points.iter().map(|point| utc(WallTime(point.time))).collect(),
            period_ms: backup.point_period_ms,
            held_bytes: report.silent_groups.is_empty().then_some(backup.held_bytes),
            overdue: overdue_point(report).is_some(),
        }
    }
}
