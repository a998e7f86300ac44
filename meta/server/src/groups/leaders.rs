//! Operators call the root group's leader, and it asks the leaders of the other groups for their shares.
//!
//! A question goes to all servers of a group at once. Only a leader with a quorum answers it.

use super::questions::{Question, Share, answer, put_question, read_answer};
use crate::MetaServer;
use futures::stream::{self, FuturesUnordered, StreamExt};
use mooseng_core::id::GroupId;
use mooseng_meta_state::State;
use mooseng_net::proto::groups::{GroupsClient, LeaderAnswer, LeaderQuestion};
use mooseng_net::rpc::{CallError, Code, Status};
use mooseng_net::slot_map::listed_slots;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Max groups that are asked at once.
const ASKED_MAX: usize = 128;

/// Has some group read each slot? One that moves between two groups may be in neither of their states.
pub(crate) fn cover_all_slots<'a, T: 'a>(
    root: &State,
    shares: impl IntoIterator<Item = &'a Share<T>>,
) -> bool {
    let others = BTreeSet::from_iter(shares.into_iter().flat_map(|share| &share.slots));
    listed_slots(root.slot_table())
        .all(|slot| root.slot_table().owner(slot) == GroupId::ROOT || others.contains(&slot))
}

/// Turns the failure of another group into one after which a client stays with this leader.
pub(crate) fn stay(status: Status) -> Status {
    Status::overloaded(&status.message)
}

fn silent(groups: &[GroupId]) -> Status {
    let names: Vec<String> = groups.iter().map(|group| format!("group {}", group.0)).collect();
    Status::new(Code::Unavailable, format!("no answer from {}; see `mooseng status`", names.join(", ")))
}

impl MetaServer {
    /// Asks the leader of a group. Fails with its refusal, or as unavailable.
    pub(crate) async fn ask<Q: Question>(&self, group: GroupId, question: Q) -> Result<Q::Answer, Status> {
        let asked = put_question(&question, group, self.known_groups.generation());
        read_answer(&self.send_question(&asked, Q::TIMEOUT).await?)
    }

    async fn send_question(&self, asked: &LeaderQuestion, timeout: Duration) -> Result<LeaderAnswer, Status> {
        let group = GroupId(asked.group);
        let deadline = self.env.clock().now() + timeout;
        let call = |client: GroupsClient, deadline| async move { client.ask_leader(asked, deadline).await };
        let mut calls = FuturesUnordered::new();
        let reported = self.leader_of(group).and_then(|_| self.reported_servers(group));
        for server in reported.unwrap_or_else(|| self.config.members.get()) {
            calls.push(self.call_peer(server, deadline, &call));
        }
        while let Some(result) = calls.next().await {
            match result {
                Ok(reply) => return Ok(reply),
                Err(CallError::Status(status)) if status.code == Code::Invalid => return Err(status),
                Err(_) => {}
            }
        }
        Err(silent(&[group]))
    }

    /// Like [`Self::ask`], but sends nothing if this server leads the group.
    pub(crate) async fn ask_here_first<Q: Question>(
        self: &Arc<Self>,
        group: GroupId,
        question: &Q,
        timeout: Duration,
    ) -> Result<Q::Answer, Status> {
        let asked = put_question(question, group, self.known_groups.generation());
        match answer(self, &asked).await {
            Ok(answer) => read_answer(&answer),
            Err(_) => read_answer(&Box::pin(self.send_question(&asked, timeout)).await?),
        }
    }

    /// Asks the leaders of all groups other than the root.
    pub(crate) async fn ask_each<Q: Question>(
        &self,
        question: Q,
    ) -> Vec<(GroupId, Result<Q::Answer, Status>)> {
        let replies = self
            .send_to_each(put_question(&question, GroupId::ROOT, self.known_groups.generation()), Q::TIMEOUT)
            .await;
        replies
            .into_iter()
            .map(|(group, reply)| (group, reply.and_then(|answer| read_answer(&answer))))
            .collect()
    }

    async fn send_to_each(
        &self,
        asked: LeaderQuestion,
        timeout: Duration,
    ) -> Vec<(GroupId, Result<LeaderAnswer, Status>)> {
        let mut calls = Vec::new();
        for group in self.known_groups.all().into_iter().skip(1) {
            let asked = LeaderQuestion { group: group.0, ..asked.clone() };
            calls.push(async move { (group, self.send_question(&asked, timeout).await) });
        }
        let mut replies: Vec<_> = stream::iter(calls).buffer_unordered(ASKED_MAX).collect().await;
        replies.retain(|(group, _)| !self.known_groups.is_removed(*group));
        replies.sort_by_key(|(group, _)| *group);
        replies
    }

    /// Like [`Self::ask_each`], but fails unless all answer.
    pub(crate) async fn ask_all<Q: Question>(&self, question: Q) -> Result<Vec<Q::Answer>, Status> {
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
    ) -> Result<Vec<T>, Status> {
        let shares = self.ask_all(question).await?;
        if !cover_all_slots(root, &shares) {
            return Err(Status::new(Code::Unavailable, "a slot is moving between groups; try again"));
        }
        Ok(shares.into_iter().map(|share| share.value).collect())
    }
}
