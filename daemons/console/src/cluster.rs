//! Surveys the cluster for all viewers together: once a second while there are any, and else every 10 s.

use crate::console::Console;
use crate::forecast::{PoolSpace, Space};
use mooseng_admin::pools::{PoolUse, pools};
use mooseng_admin::survey::{Survey, Surveyor};
use mooseng_admin::timestamp::Timestamp;
use mooseng_admin::verdict::{Level, Verdict};
use mooseng_core::time::Instant;
use mooseng_net::proto::admin::{
    AdminClient, LeaderReport, ListSessionsRequest, MemberHealth, SessionStatus,
};
use mooseng_net::proto::cluster::GroupStatus;
use mooseng_net::proto::hosts::HostStatus;
use mooseng_net::rpc::Channel;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

const PAUSE: Duration = Duration::from_secs(1);
const IDLE_PAUSE: Duration = Duration::from_secs(9);
pub(crate) const CALL_MAX: Duration = Duration::from_secs(3);
/// A request waits for the next survey if the last one is older.
const AGE_MS_MAX: i64 = 2_000;

#[derive(Default)]
pub(crate) struct ClusterView {
    pub(crate) time_ms: i64,
    pub(crate) survey: Survey,
    /// Log entries per second, by group.
    pub(crate) entry_rates: BTreeMap<u64, f32>,
    /// When a leader last answered. The fields below keep their last known values.
    pub(crate) report_ms: i64,
    pub(crate) report: LeaderReport,
    pub(crate) members: Vec<MemberHealth>,
    pub(crate) hosts: Vec<HostStatus>,
    pub(crate) sessions: Vec<SessionStatus>,
}

/// All replicas that have answered, by group and server.
pub(crate) fn replicas(survey: &Survey) -> BTreeMap<u64, BTreeMap<u64, &GroupStatus>> {
    let mut groups = BTreeMap::<_, BTreeMap<_, _>>::new();
    for reply in survey.statuses() {
        for replica in &reply.groups {
            groups.entry(replica.group).or_default().insert(reply.server, replica);
        }
    }
    groups
}

pub(crate) fn commit_of(replicas: &BTreeMap<u64, &GroupStatus>) -> u64 {
    replicas.values().map(|replica| replica.commit).max().unwrap_or(0)
}

impl ClusterView {
    fn followed_by(&self, survey: Survey, sessions: Option<Vec<SessionStatus>>, time_ms: i64) -> Self {
        let earlier = replicas(&self.survey);
        let seconds = (time_ms - self.time_ms).max(1) as f32 / 1e3;
        let rates = replicas(&survey).into_iter().filter_map(|(group, now)| {
            Some((group, commit_of(&now).saturating_sub(commit_of(earlier.get(&group)?)) as f32 / seconds))
        });
        Self {
            time_ms,
            entry_rates: rates.collect(),
            report_ms: if survey.report().is_some() { time_ms } else { self.report_ms },
            report: survey.report().unwrap_or(&self.report).clone(),
            members: if survey.members().is_empty() { &self.members } else { survey.members() }.to_vec(),
            hosts: if survey.hosts.is_empty() { &self.hosts } else { &survey.hosts }.clone(),
            sessions: sessions.unwrap_or_else(|| self.sessions.clone()),
            survey,
        }
    }

    pub(crate) fn space(&self) -> Option<Space> {
        let mut space =
            Space { time: Timestamp(self.report_ms), data_bytes: self.report.bytes, ..Space::default() };
        for (label, PoolUse { used_bytes, total_bytes, .. }) in pools(&self.report) {
            match label {
                Some(label) => {
                    _ = space.pools.insert(label.to_string(), PoolSpace { used_bytes, total_bytes })
                }
                None => space = Space { used_bytes, total_bytes, ..space },
            }
        }
        (space.total_bytes > 0).then_some(space)
    }

    /// The space for the forecast, which a sum over only some groups would distort.
    pub(crate) fn complete_space(&self) -> Option<Space> {
        if self.report.silent_groups.is_empty() { self.space() } else { None }
    }
}

#[derive(Default)]
pub(crate) struct Cluster {
    view: watch::Sender<Arc<ClusterView>>,
    wanted: Notify,
}

impl Cluster {
    pub(crate) fn last(&self) -> Arc<ClusterView> {
        self.view.borrow().clone()
    }

    /// Asks for another survey within a second.
    pub(crate) fn want(&self) {
        self.wanted.notify_one();
    }

    pub(crate) async fn recent(&self, now_ms: i64) -> Arc<ClusterView> {
        let mut views = self.view.subscribe();
        self.want();
        if now_ms - self.last().time_ms > AGE_MS_MAX {
            // Each call of a survey has a deadline.
            let _ = views.changed().await;
        }
        self.last()
    }
}

pub(crate) async fn watch(console: &Console) {
    let surveyor = Surveyor::light(&console.env, CALL_MAX);
    let mut level = None;
    loop {
        let survey = surveyor.survey(&console.servers()).await;
        let sessions =
            list_sessions(surveyor.leader_channel(&survey), console.env.clock().now() + CALL_MAX).await;
        let verdict = Verdict::of(&survey);
        if level.replace(verdict.level()).is_some_and(|before| before != verdict.level()) {
            note_change(console, &verdict);
        }
        let view = console.cluster.last().followed_by(survey, sessions, console.now_ms());
        console.cluster.view.send_replace(Arc::new(view));
        sleep(PAUSE).await;
        let _ = timeout(IDLE_PAUSE, console.cluster.wanted.notified()).await;
    }
}

/// Without a quorum, there is no leader to report that.
fn note_change(console: &Console, verdict: &Verdict) {
    let mut reasons = verdict.topics.iter().flat_map(|topic| &topic.reasons);
    let (level, message) = match reasons.find(|(level, _)| *level == verdict.level()) {
        Some((Level::Error, reason)) => ("error", reason.as_str()),
        Some((_, reason)) => ("warning", reason.as_str()),
        None => ("info", "the cluster is healthy"),
    };
    console.note("console", level, "health_changed", message);
}

async fn list_sessions(leader: Option<Channel>, deadline: Instant) -> Option<Vec<SessionStatus>> {
    let admin = AdminClient::new(leader?);
    let mut sessions = Vec::<SessionStatus>::new();
    loop {
        let request = ListSessionsRequest { after: sessions.last().map_or(0, |last| last.session) };
        let page = admin.list_sessions(&request, deadline).await.ok()?;
        if page.sessions.is_empty() {
            return Some(sessions);
        }
        sessions.extend(page.sessions);
    }
}
