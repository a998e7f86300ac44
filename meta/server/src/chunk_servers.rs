//! The leader's calls for chunk servers: listing and compaction jobs.

mod across_groups;
pub(crate) mod drain;
mod heartbeats;

pub(crate) use across_groups::Follow;
pub(crate) use drain::{CheckRetirement, FindDamage};

use super::exports::{no_export, requester};
use crate::groups::Leaders;
use crate::{MetaServer, Result};
use mooseng_core::capability::PrincipalId;
use mooseng_core::env::Body;
use mooseng_core::extent::{CompactionJob, EXTENT_BYTES};
use mooseng_core::id::{GroupId, SessionId};
use mooseng_core::identity::Role;
use mooseng_meta_maintenance::disk_lists::statuses;
use mooseng_meta_maintenance::repair::forget_lost;
use mooseng_meta_maintenance::workers::BACKLOG_LIFETIME;
use mooseng_meta_raft::handle::GroupView;
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_service::exports::Gate;
use mooseng_meta_state::State;
use mooseng_net::convert;
use mooseng_net::proto::cluster::{
    ChunkServersReply, ChunkServersRequest, NextJobReply, NextJobRequest, SlicesStatus,
};
use mooseng_net::rpc::{Call, Status};

impl Leaders {
    /// Returns the root group's state if this server leads it. Only that leader receives heartbeats.
    pub(super) async fn leading(&self) -> Result<(FileServiceHandle, GroupView, State)> {
        self.leading_group(GroupId::ROOT, self.group()?).await
    }

    /// Like [`Self::leading`], for any group, and with every change that was acknowledged before this call.
    pub(super) async fn confirmed(&self, group: GroupId) -> Result<(FileServiceHandle, GroupView, State)> {
        let handle = self.replica(group)?;
        handle.confirm_leadership().await?;
        self.leading_group(group, handle).await
    }

    pub(super) async fn leading_group(
        &self,
        group: GroupId,
        handle: FileServiceHandle,
    ) -> Result<(FileServiceHandle, GroupView, State)> {
        let (view, state) = handle.copy().await?;
        if !leads(&view) {
            return Err(self.redirect(&view));
        }
        self.tables(group).with_registry(|registry| {
            registry.lead_group(group, view.answer.term, self.now());
            registry.observe_classes(&state);
        });
        Ok((handle, view, state))
    }

    /// The reply of a replica that does not lead.
    pub(super) fn redirect(&self, view: &GroupView) -> Status {
        // A replica without a vote never gives up on its leader. Its redirects would keep callers from the new one.
        let now = self.now();
        let leader = view.leader.clone().filter(|(leader, _)| view.silence(*leader, now).is_none());
        Status::not_leader(leader.and_then(|(_, address)| address))
    }

    pub(crate) async fn led_state(&self, group: GroupId) -> Result<State> {
        Ok(self.leading_group(group, self.replica(group)?).await?.2)
    }

    /// The leader's state, with every change that was acknowledged before this call.
    pub(crate) async fn confirmed_state(&self) -> Result<(GroupView, State)> {
        self.group()?.confirm_leadership().await?;
        self.leading().await.map(|(_, view, state)| (view, state))
    }
}

impl MetaServer {
    pub(super) async fn chunk_servers(
        &self,
        call: &Call,
        request: ChunkServersRequest,
    ) -> Result<ChunkServersReply> {
        let (_, view, state) = self.leading().await?;
        let principal = &call.claims()?.principal;
        if principal.role() == Role::Mount && state.exports.get(PrincipalId::of(principal)).is_none() {
            return Err(no_export(call));
        }
        let now = self.now();
        let tables = self.tables(GroupId::ROOT);
        let (servers, mut lists, mut pools) = tables.with_registry(|registry| {
            let mut disks = tables.disks.lock();
            disks.refresh(&state, registry, now);
            let servers = if request.known.is_none() { statuses(&state, registry, now) } else { Vec::new() };
            (servers, request.known.map(|known| disks.lists.changes_since(known)), disks.pools.clone())
        });
        lists.iter_mut().for_each(|lists| lists.incarnations.clear());
        if principal.role() != Role::Gateway {
            pools.iter_mut().for_each(|pool| pool.free_by_count.clear());
        }
        let progress = tables.with_progress(|progress| *progress);
        let slices = progress.counts.map(|counts| SlicesStatus {
            live: counts.live,
            under_replicated: counts.under_replicated,
            at_risk: counts.at_risk,
            unavailable: counts.unavailable,
            lost: counts.lost,
            garbage: state.data.garbage_count() as u64,
            repaired: progress.repaired,
            bytes: state.data.usage().stored,
            bytes_dead: state.data.usage().dead,
        });
        let disk_free = self.disk.total_and_free().map_or(0, |(_, free)| free);
        let inodes = self.known_groups.reports.lock().inodes().saturating_add(state.inodes_count() as u64);
        let inodes_free = view.space_level.inodes(disk_free);
        let reclaimable_bytes = self.with_registry(|registry| {
            if request.lacks_space {
                registry.trash.demand(now);
            }
            registry.trash.reclaimable()
        });
        let buckets =
            request.known.is_none().then(|| self.with_registry(|registry| registry.buckets.listed(now)));
        let labels = buckets.iter().flatten().map(|(bucket, listed)| (bucket.0, listed.label.to_string()));
        Ok(ChunkServersReply {
            buckets: labels.collect(),
            servers,
            lists,
            pools,
            slices,
            inodes,
            inodes_free,
            reclaimable_bytes,
            members: addresses(&view),
        })
    }

    /// Returns a worker's next compaction job.
    pub(super) async fn next_job(
        &self,
        call: &Call,
        request: NextJobRequest,
    ) -> Result<(NextJobReply, Body)> {
        let ((group, handle), session) = (self.named_group(request.group)?, SessionId(request.session));
        let handle = self.sessions.with_session((group, handle), session).await?;
        let (_, view, state) = self.leading_group(group, handle).await?;
        let requester = requester(call, None)?;
        let process = call.claims()?.principal.server();
        let is_registered = process.is_some_and(|server| state.disks.has_disks(server));
        let is_unknown = requester
            .as_ref()
            .is_some_and(|worker| !is_registered || Gate::of_session(&state, worker, session).is_none());
        if is_unknown || process.is_some_and(|process| !state.admits_worker(process)) {
            return Ok((NextJobReply::default(), Body::Empty));
        }
        let usage = state.data.usage();
        let (planner, term) = (self.tables(group).planner.clone(), view.answer.term);
        let (now, wall) = (self.now(), self.wall());
        // Mounts that write behind fill the rest of the inline budget within a worker's usual pause.
        let is_urgent = state.delegations.has_any()
            && state.data.inline_memory() > self.config.compaction.inline_bytes_urgent;
        let state_copy = state.clone();
        let classes = self.tables(group).with_registry(|registry| registry.classes.clone());
        let known_keys = self.keyring();
        let plan = move || {
            let mut planner = planner.lock();
            planner.lead(term);
            planner.follow(classes, &known_keys.keys);
            planner.finished(request.finished);
            let job = planner.next_for(request.session, &state, now, wall);
            (job, planner.is_scanning(now), is_urgent || planner.is_awaited(now))
        };
        let scan_bytes = self.config.compaction.scan_max * EXTENT_BYTES as usize;
        let (mut job, scanning, awaited) = self.env.compute(scan_bytes, plan).await;
        if let Some(CompactionJob { number, extents, slices, .. }) = &mut job
            && self.locations.locate(extents, extents.len(), slices).await.is_err()
        {
            // Other jobs must not wait for a silent lender.
            self.tables(group).planner.lock().finished(*number);
            job = None;
        }
        job = job.and_then(|job| self.tables(group).planner.lock().omit_erased(job));
        if let Some(locked) = job.take_if(|job| self.keys.open_job(&state_copy, job).is_err()) {
            self.tables(group).planner.lock().finished(locked.number);
        }
        // A worker's new slices must be as redundant as the old ones. Lost parts do not count.
        self.tables(group).with_registry(|registry| {
            let slices = job.iter_mut().flat_map(|job| &mut job.slices);
            slices.for_each(|info| forget_lost(&state_copy, registry, now, info));
        });
        let proofs = requester.zip(job.as_ref()).and_then(|(worker, job)| worker.prove_job(job));
        let (job, body) = job.map(convert::put_job).unzip();
        let body = body.filter(|bytes| !bytes.is_empty()).map_or(Body::Empty, Body::Bytes);
        let (bytes, bytes_dead) = (usage.stored, usage.dead);
        let groups = self.direct_worker(group, session, job.is_some() || awaited);
        Ok((NextJobReply { job, bytes, bytes_dead, scanning, awaited, proofs, groups }, body))
    }

    /// Returns the other groups that a worker should ask. Only the root group names some, and the others report to it.
    fn direct_worker(&self, group: GroupId, worker: SessionId, has_backlog: bool) -> Vec<u64> {
        let tables = self.tables(group);
        let now = self.now();
        if group != GroupId::ROOT {
            if has_backlog {
                tables.with_progress(|progress| progress.backlog_until = now + BACKLOG_LIFETIME);
            }
            return Vec::new();
        }
        let idle = self.presence.lock().idle_groups().into_iter().map(GroupId).collect();
        let others = self.known_groups.all().into_iter().skip(1);
        let groups = tables.workers.lock().next_round(worker, others, &idle, now);
        groups.into_iter().map(|group| group.0).collect()
    }
}

pub(super) fn addresses(view: &GroupView) -> Vec<String> {
    view.answer.members.addresses()
}

/// Does this replica consider itself the leader?
pub(super) fn leads(view: &GroupView) -> bool {
    let leader = view.leader.as_ref().map(|(replica, _)| *replica);
    leader.is_some() && leader == view.answer.replica
}
