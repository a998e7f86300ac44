//! Operators call the root group's leader, and it asks the leaders of the other groups for their shares.
//!
//! A question goes to all servers of a group at once. Only a leader with a quorum answers it.

use crate::MetaServer;
use crate::exports::across_groups;
use crate::upgrade::group_survey;
use futures::future::BoxFuture;
use futures::stream::{self, FuturesUnordered, StreamExt};
use mooseng_core::id::{GroupId, ReplicaId, ServerId};
use mooseng_meta_maintenance::health::share_of;
use mooseng_meta_raft::handle::Input;
use mooseng_meta_raft::inbox::Lane;
use mooseng_meta_state::{Field, State};
use mooseng_net::convert;
use mooseng_net::proto::groups::ask_leader_request::Question;
use mooseng_net::proto::groups::{AskLeaderReply, AskLeaderRequest, GroupsClient, ServerParts};
use mooseng_net::rpc::{CallError, Code, Status};
use mooseng_net::slot_map::listed_slots;
use std::collections::BTreeSet;
use std::time::Duration;

/// Max groups that are asked at once.
const ASKED_MAX: usize = 128;

fn timeout(question: &Question) -> Duration {
    match question {
        // A permit must follow its survey soon.
        Question::Survey(_) => Duration::from_millis(400),
        Question::GiveSlots(_) => Duration::from_secs(60),
        Question::Snapshots(_) => crate::snapshots::CALL_TIMEOUT,
        // These visit all slices.
        Question::CheckRetirement(_) | Question::CountSlices(_) | Question::CheckStop(_) => {
            Duration::from_secs(30)
        }
        _ => Duration::from_secs(1),
    }
}

fn owned_slots(state: &State) -> Vec<u32> {
    state.owned_slots().map(|slot| slot.get().into()).collect()
}

/// Has some group read each slot? One that moves between two groups may be in neither of their states.
pub(crate) fn cover_all_slots<'a>(
    root: &State,
    replies: impl IntoIterator<Item = &'a AskLeaderReply>,
) -> bool {
    let others: BTreeSet<u32> = replies.into_iter().flat_map(|reply| &reply.slots).copied().collect();
    listed_slots(root.slot_table())
        .all(|slot| root.slot_table().owner(slot) == GroupId::ROOT || others.contains(&slot.get().into()))
}

pub(crate) fn require_all_slots(root: &State, replies: &[AskLeaderReply]) -> Result<(), Status> {
    if cover_all_slots(root, replies) {
        return Ok(());
    }
    Err(Status::new(Code::Unavailable, "a slot is moving between groups; try again"))
}

fn silent(groups: &[GroupId]) -> Status {
    let names: Vec<String> = groups.iter().map(|group| format!("group {}", group.0)).collect();
    Status::new(Code::Unavailable, format!("no answer from {}; see `mooseng status`", names.join(", ")))
}

impl MetaServer {
    /// Asks the leader of a group. Fails with its refusal, or as unavailable.
    pub(crate) async fn ask_group(
        &self,
        group: GroupId,
        question: Question,
    ) -> Result<AskLeaderReply, Status> {
        let deadline = self.env.clock().now() + timeout(&question);
        let request = &AskLeaderRequest {
            generation: self.known_groups.generation(),
            group: group.0,
            question: Some(question),
        };
        let call = |client: GroupsClient, deadline| async move { client.ask_leader(request, deadline).await };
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

    /// Like [`Self::ask_group`], but first tries [`Self::answer_directly`], in case this server leads the group.
    pub(crate) fn ask_here_first(
        &self,
        group: GroupId,
        question: Question,
    ) -> BoxFuture<'_, Result<AskLeaderReply, Status>> {
        Box::pin(async move {
            if let Ok(Some(reply)) = self.answer_directly(group, &question).await {
                return Ok(reply);
            }
            self.ask_group(group, question).await
        })
    }

    /// Answers the calls of backups and snapshots. `None` for other questions.
    pub(super) async fn answer_directly(
        &self,
        group: GroupId,
        question: &Question,
    ) -> Result<Option<AskLeaderReply>, Status> {
        let mut reply = AskLeaderReply::default();
        match question {
            Question::Snapshots(call) => reply.snapshots = self.answer_about_snapshots(group, call).await?,
            Question::Barrier(round) => reply.paused = Some(self.answer_round(group, *round).await?),
            _ => return Ok(None),
        }
        Ok(Some(reply))
    }

    /// Asks the leaders of all groups other than the root.
    pub(crate) async fn ask_each(
        &self,
        question: Question,
    ) -> Vec<(GroupId, Result<AskLeaderReply, Status>)> {
        let mut asked = Vec::new();
        for group in self.known_groups.all().into_iter().skip(1) {
            let question = question.clone();
            asked.push(async move { (group, self.ask_group(group, question).await) });
        }
        let mut replies: Vec<_> = stream::iter(asked).buffer_unordered(ASKED_MAX).collect().await;
        replies.retain(|(group, _)| !self.known_groups.is_removed(*group));
        replies.sort_by_key(|(group, _)| *group);
        replies
    }

    /// Like [`Self::ask_each`], but fails unless all answer.
    pub(crate) async fn ask_all(&self, question: Question) -> Result<Vec<AskLeaderReply>, Status> {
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

    pub(super) async fn answer(&self, request: AskLeaderRequest) -> Result<AskLeaderReply, Status> {
        let (group, question) = (GroupId(request.group), convert::required("question", request.question)?);
        if group == GroupId::ROOT
            && !matches!(
                question,
                Question::Climb(_)
                    | Question::ClimbViews(_)
                    | Question::FindEmptyTrash(_)
                    | Question::Locate(_)
                    | Question::ListLockWaits(_)
            )
        {
            return Err(Status::new(Code::Invalid, "group: name a group other than the root"));
        }
        let (handle, view, state) = self.confirmed(group).await?;
        let mut reply = AskLeaderReply::default();
        match question {
            Question::EndSession(ended) => {
                reply.has_session = self.end_session(&handle, state, ended).await?
            }
            Question::ListQuotas(request) => {
                (reply.quota_directories, reply.slots) =
                    (crate::admin::quota_page(&state, request)?, owned_slots(&state))
            }
            Question::Climb(question) => reply.climb = across_groups::climb(&state, question)?,
            Question::ClimbViews(question) => {
                reply.climb = crate::views::entering::advance(&state, &question)?.to_bytes()
            }
            Question::FindEmptyTrash(question) => {
                reply.empty_trash = question.directories;
                reply.empty_trash.retain(|raw| {
                    convert::inode("directory", *raw).is_ok_and(|id| state.has_empty_trash(id))
                });
            }
            Question::CountKeyUse(_) => (reply.key_use, reply.slots) = (state.key_use(), owned_slots(&state)),
            Question::Locate(question) => reply.located = self.describe_slices(&state, &question),
            Question::LookUp(question) => reply.inode = across_groups::look_up(&state, &question)?,
            Question::RevokeExport(revoked) => {
                reply.has_session = across_groups::revoke(&handle, state, revoked).await?
            }
            Question::ListSessions(range) => reply.sessions = crate::sessions::list(&handle, range).await?,
            Question::ListHoldings(question) => reply.holdings = Some(handle.list_holdings(question).await?),
            Question::FindReferences(request) => {
                reply.references = Some(self.find_references_in(state, request).await?)
            }
            Question::ListLockWaits(_) => reply.lock_waits = crate::locks::list(&handle).await?,
            Question::Survey(_) => reply.survey = Some(group_survey(group, self.identity.server, &view)),
            Question::Close(_) => {
                reply.slots = owned_slots(&state);
                reply.epochs = super::layout::close_if_empty(&handle, state).await?;
            }
            Question::HandOver(target) => {
                handle
                    .ask(Lane::Report, |reply| Input::Transfer { target: ReplicaId(target), reply })
                    .await?;
            }
            question => return Box::pin(self.answer_about_data(group, view.answer.term, question)).await,
        }
        Ok(reply)
    }

    /// Answers with what the root group knows of the chunk servers by now.
    async fn answer_about_data(
        &self,
        group: GroupId,
        term: u64,
        question: Question,
    ) -> Result<AskLeaderReply, Status> {
        self.follow_root(group).await?;
        let (_, view, state) = self.confirmed(group).await?;
        if view.answer.term != term {
            return Err(Status::not_leader(None));
        }
        let mut reply = AskLeaderReply { slots: owned_slots(&state), ..AskLeaderReply::default() };
        match question {
            Question::Health(request) => {
                reply.key_use = state.key_use();
                reply.health = Some(share_of(self.report_data(state).await, request));
            }
            Question::FindFiles(request) => reply.files = Some(self.find_files_in(state, request).await?),
            Question::FindDamage(request) => reply.damaged = self.find_damage_in(&state, &request.slices)?,
            Question::CheckRetirement(server) => {
                let parts = self.check_retirement_in(state, ServerId(server)).await?;
                reply.parts = vec![ServerParts { server, parts }];
            }
            Question::CheckStop(request) => {
                reply.unreadable_classes.extend(self.check_stop_in(state, request).await?)
            }
            Question::CountSlices(_) => {
                let pass = self.count_slices(state).await.map_err(|why| Status::new(Code::Invalid, why))?;
                reply.incomplete_slices = pass.counts.incomplete();
                let parts =
                    pass.parts.into_iter().map(|(server, parts)| ServerParts { server: server.0, parts });
                reply.parts = parts.collect();
            }
            _ => {}
        }
        Ok(reply)
    }
}
