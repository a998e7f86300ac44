//! Stops and deletes the replicas of groups that have moved to other servers, or are removed.
//!
//! A placement is only a plan. Only the group's own leader can say that a replica is no longer needed.

use crate::disk::{group_directory, write_marker};
use crate::replicas::HostedReplica;
use crate::{MetaServer, MetaServerError};
use futures::future::join_all;
use mooseng_core::env::{DiskError, Env, open_if_exists, sleep};
use mooseng_core::event::{Event, REPLICA_REMOVED};
use mooseng_core::id::GroupId;
use mooseng_core::{plant, probe};
use mooseng_meta_raft::handle::{GroupView, Input};
use mooseng_net::proto::upgrade::{GroupSurvey, SurveyedVoter};
use mooseng_storage::{Journal, Position, StreamId, snapshot};
use std::sync::Arc;
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(500);
/// This file outlasts a replica's journal records. Without it, a founder would create its first replica again.
const MARKER: &str = "dropped";

/// A removed replica gets no notice, so it asks once its leader's report omits it.
pub(super) async fn check_memberships(server: Arc<MetaServer>) {
    loop {
        sleep(&server.env, PAUSE).await;
        let others = server.replicas.groups().into_iter().skip(1);
        let awake = others.filter(|group| {
            !server.presence.lock().is_quiescent(*group) || server.known_groups.is_removed(*group)
        });
        join_all(Vec::from_iter(awake.map(|group| server.fence_if_removed(group)))).await;
    }
}

/// Waits until a fenced or missing replica may be replaced, or may be deleted. Deletes it then, and returns true.
pub(crate) async fn drop_unless_placed(server: &MetaServer, journal: &Journal, group: GroupId) -> bool {
    loop {
        let (_, members, root) = server.root_replica_with(group).await;
        let is_placed = root.layout.servers_of(group, &members).contains(&server.identity.server)
            && !server.known_groups.is_removed(group);
        drop(root);
        // A server that the root group has removed keeps an outdated state.
        if is_placed && server.ask_placement(group).await != Some(false) {
            return false;
        }
        match server.delete_replica(journal, group).await {
            Ok(true) if !is_placed => {
                server.known_groups.slots.lock().forget(group);
                server.replicas.set(group, HostedReplica::Absent);
                return true;
            }
            Ok(_) => {}
            Err(error) => {
                server.env.note(Event::Note(format!("{group}: cannot delete its replica yet: {error}")))
            }
        }
        sleep(&server.env, PAUSE).await;
    }
}

pub(crate) async fn was_dropped(env: &Env, group: GroupId) -> Result<bool, DiskError> {
    Ok(open_if_exists(env, &format!("{}/{MARKER}", group_directory(group))).await?.is_some())
}

pub(super) fn has_member(survey: &GroupSurvey, is_meant: impl Fn(&SurveyedVoter) -> bool) -> bool {
    survey.voters.iter().chain(&survey.learners).any(is_meant)
}

impl MetaServer {
    /// Is the group gone, or does its leader confirm that it has no such member, and that no election can need one?
    async fn is_removed(&self, group: GroupId, is_meant: impl Fn(&SurveyedVoter) -> bool) -> bool {
        let is_absent = |survey: GroupSurvey| !survey.changing_voters && !has_member(&survey, is_meant);
        plant!("removed-group-keeps-its-replicas", self.known_groups.is_removed(group), false)
            || self.layout.survey_group(group).await.is_ok_and(is_absent)
    }

    async fn fence_if_removed(&self, group: GroupId) -> Option<()> {
        let is_led = |view: &GroupView| {
            view.leader.as_ref().is_some_and(|(leader, _)| view.silence(*leader, self.now()).is_none())
        };
        if self.known_groups.is_removed(group) && self.retention.lock().holds_removed(group, self.now()) {
            probe!("the replica of a removed group waits for a reader");
            return None;
        }
        let handle = self.replicas.serving(group).ok()?;
        let view = handle.view_despite_load().await.ok()?;
        let replica = view.answer.replica?;
        let is_own = |member: &SurveyedVoter| member.replica == replica.0;
        let is_listed =
            self.known_groups.reports.lock().survey(group).map(|survey| has_member(survey, is_own));
        let is_in_use = is_listed.unwrap_or(is_led(&view)) && !self.known_groups.is_removed(group);
        if !is_in_use && plant!("replica-fenced-by-an-old-report", self.is_removed(group, is_own).await, true)
        {
            handle.notify(Input::Fence { replica, reason: REPLICA_REMOVED.into() });
        }
        Some(())
    }

    /// Frees the disk space of a fenced replica. Returns false if its state may be the best copy that is left.
    async fn delete_replica(&self, journal: &Journal, group: GroupId) -> Result<bool, MetaServerError> {
        let (env, directory, stream) = (&self.env, group_directory(group), StreamId(group.0));
        let snapshots = snapshot::list(env, &directory).await.unwrap_or_default();
        if snapshots.is_empty() && journal.pinned_bytes(stream) == 0 {
            return Ok(true);
        }
        if !snapshots.is_empty()
            && !self.is_removed(group, |member| member.server == self.identity.server.0).await
        {
            return Ok(false);
        }
        snapshot::open_directory(env, &directory).await?;
        write_marker(env, &format!("{directory}/{MARKER}"), &directory).await?;
        for index in snapshots {
            plant!("moved-group-keeps-its-snapshots", snapshot::remove(env, &directory, index).await?, ());
        }
        journal.release(stream, Position(u64::MAX));
        probe!("a server deletes the replica of a moved group");
        Ok(true)
    }
}
