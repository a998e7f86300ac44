//! Gives this server a replica of every group in the root group's table.

use crate::group::Members;
use crate::group::handle::{GroupView, Input};
use crate::group::records::GroupCheckpoint;
use crate::server::format::{GENESIS, write_first_snapshot};
use crate::server::host::{GroupStart, supervise};
use crate::server::rejoin::{LostReplica, begin_replica};
use crate::server::replicas::HostedReplica;
use crate::server::{MetaServer, groups, maintenance};
use crate::state::State;
use futures::future::join_all;
use mooseng_core::env::{Clock, Env, sleep};
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, ReplicaId};
use mooseng_core::probe;
use mooseng_storage::Journal;
use std::sync::Arc;
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const MEMBER_CHECK_PAUSE: Duration = Duration::from_secs(2);

/// Starts the tasks of each group when it becomes known. In a cluster of one group, this only waits.
pub(in crate::server) async fn host_all<E: Env>(server: &Arc<MetaServer<E>>, journal: Journal<E>) {
    for group in (1..).map(GroupId) {
        server.known_groups.until_known(group).await;
        host(server, &journal, group);
    }
}

fn host<E: Env>(server: &Arc<MetaServer<E>>, journal: &Journal<E>, group: GroupId) {
    let env = &server.env;
    groups::start_courier(server, group);
    if group == GroupId::ROOT {
        groups::start(server);
        env.spawn("memberships checked", check_memberships(server.clone()));
        if let Some(pause) = server.config.balance_pause {
            env.spawn("leaders balanced", super::leadership::balance(server.clone(), pause));
        }
        return;
    }
    env.spawn("maintenance", maintenance::run(server.clone(), group));
    env.spawn("group started", make_ready(server.clone(), group));
    if server.replicas.get(group).is_none() {
        server.replicas.set(group, HostedReplica::Starting);
        env.spawn("group", supervise(server.clone(), journal.clone(), group, GroupStart::Unknown, None));
    }
}

/// Runs on every server, because any may come to lead the root group.
async fn make_ready<E: Env>(server: Arc<MetaServer<E>>, group: GroupId) {
    while !server.groups().contains(&group) {
        let _ = server.start_group(group).await;
        sleep(&server.env, PAUSE).await;
    }
}

/// Creates this server's replica if it is a founder of the group. Any other server must join. `None`: it has halted.
///
/// The directory is durable before the first record. If an uncertain tail of the journal takes that record, the
/// directory shows the group at the next start, and the replica begins as uncertain.
pub(in crate::server) async fn first_start<E: Env>(
    server: &MetaServer<E>,
    journal: &Journal<E>,
    group: GroupId,
) -> Option<GroupStart> {
    let (env, (root_replica, _, root)) = (&server.env, server.root_replica_with(group).await);
    let Some((replica, members, state)) = root.first_replica(group, (server.identity.server, root_replica))
    else {
        probe!("a server learns of a group that it must join");
        let why = "there is none in the journal".into();
        return Some(GroupStart::Lost(LostReplica {
            old: None,
            members: Members::default(),
            why,
            fenced: false,
        }));
    };
    drop(root);
    while let Err(error) = write_first_snapshot(env, group, &members, state.clone()).await {
        env.note(Event::Note(format!("{group}: cannot create its replica yet: {error}")));
        sleep(env, RETRY_PAUSE).await;
    }
    probe!("a founder creates its replica");
    let checkpoint = GroupCheckpoint::first(group, replica, GENESIS, members);
    begin_replica(env, journal, checkpoint).await.map(GroupStart::Replica)
}

/// A removed replica gets no notice. If its server is in the root group again, the group would wait for it for ever.
async fn check_memberships<E: Env>(server: Arc<MetaServer<E>>) {
    loop {
        sleep(&server.env, MEMBER_CHECK_PAUSE).await;
        let others = server.replicas.groups().into_iter().skip(1);
        join_all(others.map(|group| server.fence_if_removed(group))).await;
    }
}

impl<E: Env> MetaServer<E> {
    /// Waits until this server's replica of the root group knows a group. Returns its ID, members and state.
    pub(in crate::server) async fn root_replica_with(&self, group: GroupId) -> (ReplicaId, Members, State) {
        loop {
            if let Ok(handle) = self.group()
                && let Ok((view, state)) = handle.copy().await
                && let Some(replica) = view.answer.replica.filter(|_| state.last_group() >= group)
            {
                return (replica, view.answer.members, state);
            }
            sleep(&self.env, PAUSE).await;
        }
    }

    async fn fence_if_removed(&self, group: GroupId) -> Option<()> {
        let is_led = |view: &GroupView| {
            view.leader
                .as_ref()
                .is_some_and(|(leader, _)| view.silence(*leader, self.env.clock().now()).is_none())
        };
        let handle = self.replicas.serving(group).ok()?;
        let replica = handle.view_despite_load().await.ok().filter(|view| !is_led(view))?.answer.replica?;
        let survey = self.survey_group(group).await.ok()?;
        if survey.voters.iter().chain(&survey.learners).any(|member| member.replica == replica.0) {
            return None;
        }
        if self.root_members(group).await?.is_on(self.identity.server) {
            handle.notify(Input::Fence { replica, reason: "the group has removed this replica".into() });
        }
        Some(())
    }
}
