//! What a server does between groups: it carries messages between their leaders, and copies the
//! root group's sessions and chunk servers into the other groups that it leads.
//!
//! Every server has a replica of the root group, and of some others.

pub(crate) mod layout;
mod leaders;
mod peers;
mod questions;

pub(super) use crate::quota::allowances::AllowanceClaims;
use crate::quota::borders;
pub(super) use crate::transaction::{Couriers, start_courier};
pub(super) use leaders::{Leaders, cover_all_slots, stay};
pub(crate) use questions::{
    Leader, Leadership, Numbered, Proto, Question, SCAN_TIMEOUT, Share, answer, put_question, question,
    read_answer,
};

use super::chunk_servers::leads;
use crate::{MetaServer, Result, Service};
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use mooseng_core::env::{Address, sleep};
use mooseng_core::id::{GroupId, SessionId};
use mooseng_core::time::Instant;
use mooseng_meta_raft::handle::GroupView;
use mooseng_meta_state::State;
use mooseng_net::proto::groups::{
    FindSessionsReply, FindSessionsRequest, GroupMessages, GroupReports, Groups, GroupsClient, LeaderAnswer,
    LeaderQuestion, ListHeartbeatsReply, ListHeartbeatsRequest, ServerHeartbeat,
};
use mooseng_net::rpc::{Call, CallError};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The pause between two comparisons with the root group.
const FOLLOW_PAUSE: Duration = Duration::from_millis(200);
/// About how many quiescent replicas are due in one round.
const QUIESCENT_PER_ROUND: usize = 24;
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_millis(500);
pub(crate) const FULL_QUEUE_PAUSE: Duration = Duration::from_millis(5);

/// Starts the tasks that connect the groups.
pub(super) fn start(server: &Arc<MetaServer>) {
    server.env.spawn("moves watched", super::slots::resume_moves(server.moves.clone()));
    server.env.spawn("borders exchanged", borders::run(server.quotas.clone()));
    server.env.spawn("shortages relieved", server.quotas.clone().relieve_reported());
    server.env.spawn("server heartbeats", peers::send_heartbeats(server.clone()));
    server.env.spawn("groups reported", report(server.clone()));
    server.env.spawn("sessions followed", follow_sessions(server.clone()));
    server.env.spawn("heartbeats followed", follow_chunk_servers(server.clone()));
}

async fn follow_sessions(server: Arc<MetaServer>) {
    let mut cursors: BTreeMap<GroupId, SessionId> = BTreeMap::new();
    for round in 0.. {
        sleep(&server.env, FOLLOW_PAUSE).await;
        for led in server.copy_due_groups(round).await {
            let from = cursors.entry(led.group).or_insert(SessionId(0));
            server.sessions.end_sessions(&led, from).await;
        }
    }
}

async fn follow_chunk_servers(server: Arc<MetaServer>) {
    for round in 0.. {
        sleep(&server.env, FOLLOW_PAUSE).await;
        // The next round repeats what has failed.
        join_all(server.due_groups(round).into_iter().map(|group| server.follow_root(group))).await;
    }
}

/// Reports the groups that this server leads. It calls no other server, so none delays it.
async fn report(server: Arc<MetaServer>) {
    for round in 0.. {
        sleep(&server.env, FOLLOW_PAUSE).await;
        let led = server.copy_due_groups(round).await;
        server.send_reports(&led, server.copy_root().await.map(|(_, state)| state));
    }
}

impl Leaders {
    /// A copy of this server's replica of the root group, which may lag.
    pub(super) async fn copy_root(&self) -> Option<(GroupView, State)> {
        self.group().ok()?.copy().await.ok()
    }

    /// Does a round of periodic work include this group? The quiescent ones take turns, so that their number does not
    /// raise the cost of a round.
    pub(super) fn is_due(&self, group: GroupId, round: u64) -> bool {
        let presence = self.presence.lock();
        let rounds = presence.own().len().div_ceil(QUIESCENT_PER_ROUND) as u64;
        !presence.is_quiescent(group) || (group.0 + round).is_multiple_of(rounds)
    }

    /// The groups other than the root that this server leads, and that are due.
    pub(crate) fn due_groups(&self, round: u64) -> Vec<GroupId> {
        let mut led = Vec::from_iter(
            self.presence.lock().own().iter().filter(|(_, own)| own.leads).map(|(group, _)| *group),
        );
        led.retain(|group| self.is_due(*group, round));
        led
    }

    /// The other metadata servers.
    pub(super) fn peers(&self) -> Vec<Address> {
        let mut peers = self.config.members.get();
        peers.retain(|peer| *peer != self.config.address && Some(peer) != self.config.advertise.as_ref());
        peers
    }

    /// Waits for room in the connection's queue. The calls for all groups share it, and are made at the same moment, so
    /// the same groups would fail every time. Also repeats a call whose connection breaks: a retirement needs dozens of
    /// calls in a row to succeed.
    async fn call_peer<T, F: Future<Output = Result<T, CallError>>>(
        &self,
        server: Address,
        deadline: Instant,
        call: &impl Fn(GroupsClient, Instant) -> F,
    ) -> Result<T, CallError> {
        loop {
            match call(GroupsClient::new(self.channels.to(&server)), deadline).await {
                Err(CallError::Overloaded | CallError::Lost(_))
                    if self.now() + FULL_QUEUE_PAUSE < deadline => {}
                result => return result,
            }
            sleep(&self.env, FULL_QUEUE_PAUSE).await;
        }
    }

    /// Calls several servers at once. Returns the first reply that is useful.
    pub(crate) async fn ask_any<T, F: Future<Output = Result<T, CallError>>>(
        &self,
        servers: Vec<Address>,
        call: impl Fn(GroupsClient, Instant) -> F,
        is_useful: impl Fn(&T) -> bool,
    ) -> Option<T> {
        let deadline = self.now() + CALL_TIMEOUT;
        let mut calls = FuturesUnordered::from_iter(
            servers.into_iter().map(|server| self.call_peer(server, deadline, &call)),
        );
        while let Some(result) = calls.next().await {
            if let Some(reply) = result.ok().filter(&is_useful) {
                return Some(reply);
            }
        }
        None
    }

    async fn copy_due_groups(self: &Arc<Self>, round: u64) -> Vec<Leader<'_>> {
        let mut led = Vec::new();
        for group in self.due_groups(round) {
            if let Ok(handle) = self.replicas.serving(group)
                && let Ok((view, state)) = handle.copy().await
                && leads(&view)
            {
                led.push(Leader { leaders: self, group, handle, view, state });
            }
        }
        led
    }
}

impl Groups for Service {
    async fn deliver(&self, _: Call, request: GroupMessages) {
        if self.server.check_generation(request.generation).is_ok() {
            self.server.receive(request).await;
        }
    }

    async fn find_sessions(&self, _: Call, request: FindSessionsRequest) -> Result<FindSessionsReply> {
        self.server.sessions.find_sessions_here(&request).await
    }

    async fn list_heartbeats(&self, _: Call, request: ListHeartbeatsRequest) -> Result<ListHeartbeatsReply> {
        self.server.list_heartbeats(request).await
    }

    async fn send_heartbeat(&self, call: Call, heartbeat: ServerHeartbeat) {
        if let Ok(sender) = crate::replicas::raft::sender(&call)
            && self.server.check_generation(heartbeat.generation).is_ok()
        {
            self.server.on_heartbeat(sender, heartbeat);
        }
    }

    async fn send_reports(&self, _: Call, reports: GroupReports) {
        if self.server.check_generation(reports.generation).is_ok() {
            self.server.on_reports(reports);
        }
    }

    async fn ask_leader(&self, _: Call, question: LeaderQuestion) -> Result<LeaderAnswer> {
        self.server.check_generation(question.generation)?;
        answer(&self.server.leaders, &question).await
    }
}
