//! What the tasks of a metalogger share: its settings, its way to the cluster, and its status.

use crate::Config;
use crate::archive::{Mark, Progress};
use crate::audit::NoteInbox;
use futures::future::poll_fn;
use mooseng_core::env::Env;
use mooseng_core::event::Event;
use mooseng_core::sync::Mutex;
use mooseng_core::time::{Instant, WallTime};
use mooseng_meta_server::backup::LeaderClient;
use mooseng_net::hosts::LeaderRoute;
use mooseng_net::proto::metalogger::{MetaloggerProblem, MetaloggerProblemKind};
use mooseng_net::rpc::Channels;
use mooseng_net::rpc::route::MemberList;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Poll, Waker};

/// How far the tasks have come, and what they ask of each other.
#[derive(Clone, Default, Debug)]
pub struct Status {
    /// What the archive has durably. It has no positions until the first backup.
    pub archived: Progress,
    /// The end of the durable records.
    pub end: Mark,
    /// The last instant at which the archive was known to have everything.
    pub complete_at: Instant,
    /// Since when the archive has entries that the events do not cover.
    pub feed_behind_since: Option<Instant>,
    /// The time of the oldest backup.
    pub archive_start_time: Option<WallTime>,
    pub archive_bytes: u64,
    /// Why the archive must begin anew with a backup. It then records a gap.
    pub backup_demand: Option<String>,
    /// One line for the operator from each task that is in trouble.
    pub problems: BTreeMap<&'static str, MetaloggerProblem>,
}

#[derive(Default)]
struct Shared {
    status: Status,
    /// At most one for each task.
    waiting: Vec<Waker>,
}

/// Clones share everything.
#[derive(Clone)]
pub struct Context {
    pub env: Env,
    pub config: Arc<Config>,
    pub channels: Channels,
    /// The metadata servers as last reported.
    pub members: MemberList,
    pub notes: NoteInbox,
    shared: Arc<Mutex<Shared>>,
}

impl Context {
    pub fn new(env: &Env, config: Config) -> Self {
        let members = MemberList::default();
        members.set(&Vec::from_iter(config.servers.iter().map(|server| server.as_str())));
        let status = Status { complete_at: env.clock().now(), ..Status::default() };
        Self {
            env: env.clone(),
            channels: Channels::new(env.clone(), config.channel),
            config: Arc::new(config),
            members,
            notes: NoteInbox::default(),
            shared: Arc::new(Mutex::new(Shared { status, waiting: Vec::new() })),
        }
    }

    /// For the `Backup` service.
    pub fn backup_client(&self) -> LeaderClient {
        LeaderClient::new(&self.env, self.channels.clone(), self.members.get(), self.config.call_timeout)
    }

    /// For other calls to the root group's leader. Keep it, because it has its own connections.
    pub fn leader_route(&self) -> LeaderRoute {
        LeaderRoute::new(&self.env, self.members.get(), self.config.channel, self.config.call_timeout)
            .following(self.members.clone())
    }

    pub fn status<T>(&self, read: impl FnOnce(&Status) -> T) -> T {
        read(&self.shared.lock().status)
    }

    /// Changes the status, and wakes the tasks that wait for it.
    pub fn update<T>(&self, change: impl FnOnce(&mut Status) -> T) -> T {
        let mut shared = self.shared.lock();
        let result = change(&mut shared.status);
        let waiting = std::mem::take(&mut shared.waiting);
        drop(shared);
        waiting.into_iter().for_each(Waker::wake);
        result
    }

    /// Waits until the status meets a condition.
    pub async fn until(&self, condition: impl Fn(&Status) -> bool) {
        poll_fn(|task| {
            let mut shared = self.shared.lock();
            if condition(&shared.status) {
                return Poll::Ready(());
            }
            if !shared.waiting.iter().any(|waker| waker.will_wake(task.waker())) {
                shared.waiting.push(task.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }

    /// Sets or clears the problem of a task. The log and `mooseng status` show it.
    pub fn report(&self, task: &'static str, problem: Option<String>) {
        self.report_as(task, MetaloggerProblemKind::Other, problem);
    }

    /// Like [`Self::report`], for a problem that has its own alert.
    pub fn report_as(&self, task: &'static str, kind: MetaloggerProblemKind, problem: Option<String>) {
        let problems = &mut self.shared.lock().status.problems;
        if problems.get(task).map(|old| &old.detail) == problem.as_ref() {
            return;
        }
        match problem {
            Some(detail) => {
                self.env.note(Event::Note(format!("{task}: {detail}")));
                problems.insert(task, MetaloggerProblem { kind: kind.into(), detail });
            }
            None => {
                self.env.note(Event::Info(format!("{task}: works again")));
                problems.remove(task);
            }
        }
    }

    /// Has the archive take a new backup and record a gap, because its entries are of no use.
    pub fn demand_backup(&self, reason: String) {
        self.update(|status| status.backup_demand = Some(reason));
    }
}
