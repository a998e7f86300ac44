//! Logs the servers of each group, for the operator and for [`ReplicaBalancer`]. Only the root group's leader does.
//! The servers then join and leave, and each group's leader changes its voters.

use super::{LayoutService, no_such_group, steps_max};
use crate::Result;
use mooseng_core::env::sleep;
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, ServerId};
use mooseng_core::probe;
use mooseng_meta_maintenance::replica_balance::{Candidate, PlacedGroup, ReplicaBalancer};
use mooseng_meta_raft::handle::GroupView;
use mooseng_meta_state::{LayoutCommand, Placement, State};
use mooseng_net::proto::upgrade::GroupSurvey;
use mooseng_net::rpc::Status;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(500);

pub(super) async fn balance(layout: LayoutService) {
    let mut balanced_at = layout.now();
    loop {
        sleep(&layout.env, PAUSE).await;
        let now = layout.now();
        let is_due = layout.config.balance_pause.is_some_and(|pause| now >= balanced_at + pause);
        if is_due {
            balanced_at = now;
        }
        // The next round repeats what has failed.
        let _ = layout.balance_replicas(is_due && !layout.upgrade.is_permitting_restarts()).await;
    }
}

fn voting_servers(survey: &GroupSurvey) -> BTreeSet<ServerId> {
    survey.voters.iter().map(|voter| ServerId(voter.server)).collect()
}

impl LayoutService {
    pub(super) fn candidates(&self, view: &GroupView, root: &State) -> BTreeMap<ServerId, Candidate> {
        let (roster, now) = (root.roster().unwrap_or_default(), self.now());
        // Of two replicas on one server, the newer comes last.
        let all = view.answer.members.iter().map(|(replica, member)| {
            let entry = roster.servers.get(&member.server).cloned().unwrap_or_default();
            let silence = view.silence(replica, now);
            let is_replaceable = roster.servers.contains_key(&member.server) && !entry.is_in_maintenance;
            let is_dead = is_replaceable && silence >= Some(self.config.driver.voter_dead_after);
            let is_down = silence.is_some();
            let memory = self.memory_of(member.server);
            let candidate =
                Candidate { rack: entry.rack, is_down, is_dead, is_leaving: entry.is_leaving, memory };
            (member.server, candidate)
        });
        all.collect()
    }

    async fn balance_replicas(&self, may_spread: bool) -> Result<()> {
        let _alone = self.placing.lock().await;
        let (_, view, root) = self.leading().await?;
        if view.is_changing_voters {
            return Ok(());
        }
        let groups = root.layout.ready_groups().skip(1).map(|group| {
            let voters = self.known_groups.reports.lock().survey(group).map(voting_servers);
            let memory_bytes =
                self.known_groups.reports.lock().weight(group).map_or(0, |weight| weight.memory);
            (group, PlacedGroup { placement: root.layout.placement(group).cloned(), voters, memory_bytes })
        });
        let voters = view.answer.members.voting_servers();
        let balancer = ReplicaBalancer::new(self.candidates(&view, &root), voters, groups.collect());
        // Without hosts, each learner is about to vote in all groups.
        let moving_max = if may_spread && root.roster().is_some() { steps_max(&root) } else { 0 };
        for (group, placement) in balancer.decide(moving_max) {
            probe!("the balancer moves a replica");
            self.commit_placement(group, placement).await?;
        }
        Ok(())
    }

    async fn commit_placement(&self, group: GroupId, placement: Option<Placement>) -> Result<()> {
        let servers = placement.as_ref().map_or("the voters of group 1".to_owned(), |placement| {
            let numbers = Vec::from_iter(placement.servers.iter().map(|server| server.0.to_string()));
            format!("servers {}", numbers.join(", "))
        });
        self.commit_layout(LayoutCommand::PlaceReplicas { group, placement }.into()).await?;
        self.env.note(Event::Info(format!("group {} is placed on {servers}", group.0)));
        Ok(())
    }

    /// Pins a group to some servers, or unpins it. Returns whether it has arrived.
    pub(super) async fn place_group(&self, group: GroupId, named: &[u64]) -> Result<bool> {
        let alone = self.placing.lock().await;
        let (_, view, root) = self.confirmed(GroupId::ROOT).await?;
        if group == GroupId::ROOT {
            return Err(Status::invalid("group: every metadata server has group 1; name another one"));
        }
        if !root.layout.ready_groups().any(|ready| ready == group) {
            return Err(no_such_group(group));
        }
        let (servers, current) =
            (BTreeSet::from_iter(named.iter().copied().map(ServerId)), root.layout.placement(group));
        let placement = match named.len() {
            0 => current.map(|current| Placement { pinned: BTreeSet::new(), ..current.clone() }),
            3 | 5 if servers.len() == named.len() => {
                Some(Placement { servers: servers.clone(), pinned: servers.clone() })
            }
            _ => return Err(Status::invalid("on: name three or five different metadata servers")),
        };
        if placement.as_ref().map(|new| &new.pinned) != current.map(|current| &current.pinned) {
            let candidates = self.candidates(&view, &root);
            servers.iter().try_for_each(|server| check_fit(*server, candidates.get(server)))?;
            self.commit_placement(group, placement).await?;
        }
        drop(alone);
        let has_arrived = |survey: GroupSurvey| {
            !survey.changing_voters && survey.learners.is_empty() && voting_servers(&survey) == servers
        };
        Ok(named.is_empty() || self.survey_group(group).await.is_ok_and(has_arrived))
    }
}

fn check_fit(server: ServerId, candidate: Option<&Candidate>) -> Result<()> {
    let why = match candidate {
        None => "is no metadata server",
        Some(Candidate { is_leaving: true, .. }) => "is leaving",
        Some(Candidate { is_down: true, .. }) => "does not answer",
        Some(_) => return Ok(()),
    };
    Err(Status::invalid(format!("on: server {} {why}; choose one from `mooseng cluster group ls`", server.0)))
}
