//! Moves the leadership of groups, for the operator and for [`LeaderBalancer`]. Only the root group's leader does.

use super::{LayoutService, no_such_group, steps_max};
use crate::Result;
use crate::groups::{Leader, Question, question};
use mooseng_core::env::sleep;
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, ReplicaId, ServerId};
use mooseng_core::probe;
use mooseng_meta_maintenance::leader_balance::LeaderBalancer;
use mooseng_meta_raft::handle::Input;
use mooseng_meta_raft::inbox::Lane;
use mooseng_meta_state::LayoutCommand;
use mooseng_net::proto::upgrade::GroupSurvey;
use mooseng_net::rpc::Status;
use std::time::Duration;

pub(super) async fn balance(layout: LayoutService, pause: Duration) {
    let mut balancer = LeaderBalancer::default();
    loop {
        sleep(&layout.env, pause).await;
        if layout.balance_once(&mut balancer).await.is_none() {
            balancer.interrupt();
        }
    }
}

impl LayoutService {
    /// Returns `None` if a group does not answer, or servers are restarting.
    async fn balance_once(&self, balancer: &mut LeaderBalancer) -> Option<()> {
        let mut groups = vec![self.survey_group(GroupId::ROOT).await.ok()?];
        for group in self.groups().into_iter().skip(1) {
            let leader = self.leader_of(group)?;
            let survey = self.known_groups.reports.lock().survey(group).cloned();
            groups.push(survey.filter(|survey| survey.leader == leader.0)?);
        }
        let (_, _, root) = self.leading().await.ok().filter(|_| !self.upgrade.is_permitting_restarts())?;
        let is_placed = |survey: &GroupSurvey| {
            root.layout.is_placed(GroupId(survey.group), ServerId(survey.leader), self.wall())
        };
        for (group, target) in balancer.decide(groups, steps_max(&root), is_placed) {
            // The report may be seconds old.
            self.survey_group(group).await.ok().filter(|survey| survey.successors.contains(&target))?;
            self.hand_over(group, target.replica).await.ok()?;
            probe!("the balancer moves a leader");
            let line =
                format!("group {} hands over to server {}, which leads fewer groups", group.0, target.server);
            self.env.note(Event::Note(line));
        }
        Some(())
    }

    /// Begins a handover, unless the server leads the group. Returns the server that has led so far.
    pub(super) async fn move_leader(&self, group: GroupId, server: u64) -> Result<u64> {
        let (_, _, root) = self.confirmed(GroupId::ROOT).await?;
        if !root.layout.groups().any(|other| other == group) {
            return Err(no_such_group(group));
        }
        let survey = self.survey_group(group).await?;
        let Some(target) = survey.voters.iter().find(|voter| voter.server == server) else {
            let voters: Vec<_> = survey.voters.iter().map(|voter| voter.server.to_string()).collect();
            let voters = voters.join(", ");
            return Err(Status::invalid(format!("to: server {server} has no vote; name one of {voters}")));
        };
        if survey.leader != server && !survey.successors.contains(target) {
            let why =
                format!("to: server {server} is down, behind or short of disk space; see `mooseng status`");
            return Err(Status::unavailable(why));
        }
        if group != GroupId::ROOT {
            let time = self.wall();
            self.commit_layout(LayoutCommand::PlaceLeader { group, server, time }.into()).await?;
        }
        if survey.leader != server {
            self.hand_over(group, target.replica).await?;
            probe!("the operator moves a leader");
        }
        Ok(survey.leader)
    }

    async fn hand_over(&self, group: GroupId, replica: u64) -> Result<()> {
        let target = ReplicaId(replica);
        if group != GroupId::ROOT {
            return self.ask(group, HandOver { target }).await;
        }
        Ok(self.group()?.ask(Lane::Report, |reply| Input::Transfer { target, reply }).await?)
    }
}

question!(50 => HandOver { target: ReplicaId } -> ());

/// Hands the leadership over to a replica.
impl Question for HandOver {
    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        leader.refuse_root()?;
        Ok(leader.handle.ask(Lane::Report, |reply| Input::Transfer { target: self.target, reply }).await?)
    }
}
