//! The groups, their servers and their leaders: the `Layout` service, and the tasks that add, spread and remove groups.

mod balancing;
mod dropping;
mod hosting;
mod leadership;
mod placement;
mod removal;

pub(crate) use dropping::{drop_unless_placed, was_dropped};
pub(crate) use hosting::{first_start, host_all};
pub(crate) use leadership::HandOver;
pub(crate) use removal::Close;

use crate::Result;
use crate::chunk_servers::Follow;
use crate::groups::Leaders;
use crate::upgrade::{Survey, UpgradeService, group_survey};
use futures::future::{Either, select};
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, ServerId, SessionId};
use mooseng_core::sync::Mutex;
use mooseng_meta_raft::Members;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_meta_state::{GROUPS_MAX, LayoutCommand, State};
use mooseng_net::convert;
use mooseng_net::proto::groups::{
    AddGroupReply, AddGroupRequest, Layout, MoveLeaderReply, MoveLeaderRequest, PlaceGroupReply,
    PlaceGroupRequest, RemoveGroupReply, RemoveGroupRequest,
};
use mooseng_net::proto::upgrade::GroupSurvey;
use mooseng_net::rpc::{Call, Status};
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

fn no_such_group(group: GroupId) -> Status {
    Status::invalid(format!("group: there is no group {}; see `mooseng cluster group ls`", group.0))
}

/// How many groups a balancer moves at once.
fn steps_max(root: &State) -> usize {
    root.layout.groups().count().div_ceil(16)
}

impl Leaders {
    /// The groups that are ready to take slots, in order.
    pub(crate) fn groups(&self) -> Vec<GroupId> {
        self.known_groups.ready.lock().iter().copied().collect()
    }

    /// Runs some work for a group, but only until that is removed.
    pub(crate) async fn unless_removed<T>(&self, group: GroupId, work: impl Future<Output = T>) -> Option<T> {
        match select(pin!(self.known_groups.until_removed(group)), pin!(work)).await {
            Either::Left(_) => None,
            Either::Right((output, _)) => Some(output),
        }
    }
}

impl LayoutService {
    /// Creates a group unless it exists. Only the root group's leader can.
    pub(super) async fn add_group(&self, group: GroupId, nonce: u64) -> Result<AddGroupReply> {
        let (_, _, state) = self.confirmed(GroupId::ROOT).await?;
        let groups = state.layout.last_group().0;
        if group.0 <= groups {
            let ready =
                state.layout.ready_groups().any(|ready| ready == group) || state.layout.is_removed(group);
            return Ok(AddGroupReply { groups, ready, taken: !state.layout.is_added_by(group, nonce) });
        }
        if group.0 > GROUPS_MAX {
            return Err(Status::invalid(format!(
                "group: the highest number is {GROUPS_MAX}; use a group that exists"
            )));
        }
        if group.0 > groups + 1 {
            return Err(Status::invalid(format!(
                "group: numbers are given in order; add group {} first",
                groups + 1
            )));
        }
        let founders = self.founders().await?;
        self.commit_layout(LayoutCommand::CreateGroup { group, founders, nonce }.into()).await?;
        Ok(AddGroupReply { groups: group.0, ready: false, taken: false })
    }

    /// The voters of the root group. All must run, so that the new group tolerates a failure from its start.
    async fn founders(&self) -> Result<Members> {
        let (_, view, _) = self.leading().await?;
        if view.is_changing_voters {
            return Err(Status::unavailable("the voters are changing; try again"));
        }
        let mut founders = Vec::new();
        for (replica, member) in view.answer.members.iter().filter(|(_, member)| member.votes()) {
            if view.silence(replica, self.now()).is_some() {
                return Err(Status::invalid(format!(
                    "metadata server {} does not answer; start or replace it",
                    member.server.0
                )));
            }
            founders.push((replica, member.server, member.address.clone()));
        }
        Ok(Members::genesis(&founders))
    }

    pub(crate) async fn commit_layout(&self, command: CommandKind) -> Result<()> {
        match self.group()?.propose(command).await?.0 {
            Reply::Done => Ok(()),
            _ => Err(Status::unavailable("the cluster has changed meanwhile; try again")),
        }
    }

    /// Declares a new group ready once its leader has logged the chunk servers and their modes.
    async fn start_group(&self, group: GroupId) -> Result<()> {
        self.leading().await?;
        self.ask(group, Follow).await?;
        self.commit_layout(LayoutCommand::StartGroup { group }.into()).await?;
        self.env.note(Event::Info(format!("group {} is added", group.0)));
        Ok(())
    }

    /// A group as its leader sees it. This server must lead the root group to ask for that one.
    async fn survey_group(&self, group: GroupId) -> Result<GroupSurvey> {
        if group == GroupId::ROOT {
            return Ok(group_survey(group, self.identity.server, &self.confirmed(group).await?.1));
        }
        Ok(self.ask(group, Survey).await?.0)
    }

    /// Could a group other than the root still need this server?
    pub(crate) async fn may_be_member(&self, server: ServerId) -> bool {
        let needs = |survey: GroupSurvey| {
            survey.changing_voters || dropping::has_member(&survey, |one| one.server == server.0)
        };
        let Ok(replies) = self.ask_all(Survey).await else { return true };
        replies.into_iter().any(|reply| needs(reply.0))
    }
}

#[derive(Clone)]
pub(crate) struct LayoutService {
    pub(crate) leaders: Arc<Leaders>,
    pub(crate) upgrade: UpgradeService,
    /// Held from reading the placement of a group until its change is logged.
    pub(crate) placing: Arc<futures::lock::Mutex<()>>,
    /// How many closed groups each session has left.
    pub(crate) groups_left: Arc<Mutex<BTreeMap<SessionId, u64>>>,
}

impl Layout for LayoutService {
    async fn add_group(&self, _: Call, request: AddGroupRequest) -> Result<AddGroupReply> {
        let group = GroupId(convert::count("group", request.group)?);
        Box::pin(self.add_group(group, request.nonce)).await
    }

    async fn place_group(&self, _: Call, request: PlaceGroupRequest) -> Result<PlaceGroupReply> {
        Ok(PlaceGroupReply {
            done: Box::pin(self.place_group(GroupId(request.group), &request.servers)).await?,
        })
    }

    async fn remove_group(&self, _: Call, request: RemoveGroupRequest) -> Result<RemoveGroupReply> {
        Box::pin(self.remove_group(GroupId(request.group))).await
    }

    async fn move_leader(&self, _: Call, request: MoveLeaderRequest) -> Result<MoveLeaderReply> {
        let leader = Box::pin(self.move_leader(GroupId(request.group), request.server)).await?;
        Ok(MoveLeaderReply { leader })
    }
}
