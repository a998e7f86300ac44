//! [`Leaders`] finds the leader of a group, on this server or on another, and asks it questions.
//!
//! A question goes to all servers of a group at once. Only a leader answers it.

use super::questions::{Question, Share, answer, put_question, read_answer};
use crate::replicas::ReplicaTable;
use crate::snapshots::Failure;
use crate::tables::LeaderTables;
use crate::{MetaServerConfig, Result};
use futures::stream::{self, FuturesUnordered, StreamExt};
use mooseng_core::env::{Address, Env};
use mooseng_core::id::{GroupId, ServerId, Slot};
use mooseng_core::sync::Mutex;
use mooseng_core::time::{Instant, WallTime};
use mooseng_meta_maintenance::group_balance::SlotLoads;
use mooseng_meta_maintenance::registry::Registry;
use mooseng_meta_raft::quiescence::SharedPresence;
use mooseng_meta_service::{FileServiceHandle, KnownGroups};
use mooseng_meta_state::State;
use mooseng_net::proto::groups::{GroupsClient, LeaderAnswer, LeaderQuestion};
use mooseng_net::rpc::{CallError, Channels, Code, Status};
use mooseng_net::slot_map::listed_slots;
use mooseng_storage::Identity;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Max groups that are asked at once.
const ASKED_MAX: usize = 128;

/// Has some group read each slot? One that moves between two groups may be in neither of their states.
pub(crate) fn cover_all_slots<'a, T: 'a>(
    root: &State,
    shares: impl IntoIterator<Item = &'a Share<T>>,
) -> bool {
    let others = BTreeSet::from_iter(shares.into_iter().flat_map(|share| &share.slots));
    listed_slots(root.layout.slot_table())
        .all(|slot| root.layout.slot_table().owner(slot) == GroupId::ROOT || others.contains(&slot))
}

/// Turns the failure of another group into one after which a client stays with this leader.
pub(crate) fn stay(status: Status) -> Status {
    Status::overloaded(&status.message)
}

fn silent(groups: &[GroupId]) -> Status {
    let names: Vec<String> = groups.iter().map(|group| format!("group {}", group.0)).collect();
    Status::unavailable(format!("no answer from {}; see `mooseng status`", names.join(", ")))
}

/// What all subjects share: this server's replicas, what it keeps as their leader, and the way to the other leaders.
pub(crate) struct Leaders {
    pub(crate) env: Env,
    pub(crate) config: MetaServerConfig,
    pub(crate) identity: Identity,
    pub(crate) channels: Channels,
    pub(crate) replicas: ReplicaTable,
    pub(crate) known_groups: Arc<KnownGroups>,
    pub(crate) presence: SharedPresence,
    /// The members of the root group.
    pub(crate) addresses: Mutex<BTreeMap<ServerId, Address>>,
    pub(crate) slot_loads: Mutex<SlotLoads>,
    /// By the number of the group.
    pub(crate) tables: Vec<OnceLock<Box<LeaderTables>>>,
}

impl Leaders {
    pub(crate) fn now(&self) -> Instant {
        self.env.clock().now()
    }

    pub(crate) fn wall(&self) -> WallTime {
        self.env.clock().wall()
    }

    /// The group that has the slot, as far as this server knows.
    pub(crate) fn owner_of(&self, slot: Slot) -> GroupId {
        self.known_groups.slots.lock().table.owner(slot)
    }

    pub(crate) fn put<Q: Question>(&self, question: &Q, group: GroupId) -> LeaderQuestion {
        put_question(question, group, self.known_groups.generation())
    }

    /// Asks the leader of a group. Fails with its refusal, or as unavailable.
    pub(crate) async fn ask<Q: Question>(&self, group: GroupId, question: Q) -> Result<Q::Answer> {
        read_answer(&self.send_question(&self.put(&question, group), Q::TIMEOUT).await?)
    }

    async fn send_question(&self, asked: &LeaderQuestion, timeout: Duration) -> Result<LeaderAnswer> {
        let group = GroupId(asked.group);
        let deadline = self.now() + timeout;
        let call = |client: GroupsClient, deadline| async move { client.ask_leader(asked, deadline).await };
        let reported = self.leader_of(group).and_then(|_| self.reported_servers(group));
        let servers = reported.unwrap_or_else(|| self.config.members.get()).into_iter();
        let mut calls =
            FuturesUnordered::from_iter(servers.map(|server| self.call_peer(server, deadline, &call)));
        while let Some(result) = calls.next().await {
            match result {
                Ok(reply) => return Ok(reply),
                Err(CallError::Status(status)) if status.code == Code::Invalid => return Err(status),
                Err(_) => {}
            }
        }
        Err(silent(&[group]))
    }

    /// Like [`Self::ask`], but sends nothing if this server leads the group. The inner result is that of a leader.
    pub(crate) async fn ask_here_first<Q: Question>(
        self: &Arc<Self>,
        group: GroupId,
        question: &Q,
        timeout: Duration,
    ) -> Result<Result<Q::Answer, Failure>> {
        let asked = self.put(question, group);
        let reply = match answer(self, &asked).await {
            Ok(reply) => reply,
            Err(_) => Box::pin(self.send_question(&asked, timeout)).await?,
        };
        if reply.has_failed { read_answer(&reply).map(Err) } else { read_answer(&reply).map(Ok) }
    }

    /// Asks the leaders of all groups other than the root.
    pub(crate) async fn ask_each<Q: Question>(&self, question: Q) -> Vec<(GroupId, Result<Q::Answer>)> {
        let mut calls = Vec::new();
        for group in self.known_groups.all().into_iter().skip(1) {
            let asked = self.put(&question, group);
            calls.push(async move {
                let reply = self.send_question(&asked, Q::TIMEOUT).await;
                (group, reply.and_then(|answer| read_answer(&answer)))
            });
        }
        let mut replies: Vec<_> = stream::iter(calls).buffer_unordered(ASKED_MAX).collect().await;
        replies.retain(|(group, _)| !self.known_groups.is_removed(*group));
        replies.sort_by_key(|(group, _)| *group);
        replies
    }

    /// Like [`Self::ask_each`], but fails unless all answer.
    pub(crate) async fn ask_all<Q: Question>(&self, question: Q) -> Result<Vec<Q::Answer>> {
        let (mut replies, mut missing) = (Vec::new(), Vec::new());
        for (group, result) in self.ask_each(question).await {
            match result {
                Ok(reply) => replies.push(reply),
                Err(status) if status.code == Code::Invalid => return Err(status),
                Err(_) => missing.push(group),
            }
        }
        if missing.is_empty() { Ok(replies) } else { Err(silent(&missing)) }
    }

    /// Like [`Self::ask_all`], but also fails unless the shares cover all slots that `root` lacks.
    pub(crate) async fn ask_shares<T, Q: Question<Answer = Share<T>>>(
        &self,
        root: &State,
        question: Q,
    ) -> Result<Vec<T>> {
        let shares = self.ask_all(question).await?;
        if !cover_all_slots(root, &shares) {
            return Err(Status::unavailable("a slot is moving between groups; try again"));
        }
        Ok(shares.into_iter().map(|share| share.value).collect())
    }

    /// The root group. It has the sessions and the chunk servers.
    pub(crate) fn group(&self) -> Result<FileServiceHandle> {
        self.replicas.serving(GroupId::ROOT)
    }

    /// The tables of a group that this server hosts.
    pub(crate) fn tables(&self, group: GroupId) -> &LeaderTables {
        self.tables[group.0 as usize].get_or_init(|| Box::new(LeaderTables::new(&self.config)))
    }

    pub(crate) fn with_registry<T>(&self, access: impl FnOnce(&mut Registry) -> T) -> T {
        self.tables(GroupId::ROOT).with_registry(access)
    }

    /// What surely fits into a log entry.
    pub(crate) fn payload_bytes_max(&self) -> usize {
        let journal = &self.config.journal;
        // The header of a segment takes up to half of it.
        let append_bytes = journal.batch_bytes_max.min(journal.segment_bytes as usize / 2);
        self.config.driver.group.entry_bytes_max().min(append_bytes) / 2
    }
}
