//! Keeps the metadata servers informed of one another's groups: by heartbeats, and by the reports of leaders.
//!
//! Both go straight to all servers, so they need no quorum of the root group.

use crate::MetaServer;
use crate::groups::{Leader, Leaders};
use crate::upgrade::group_survey;
use mooseng_core::env::{Address, sleep};
use mooseng_core::id::{GroupId, InodeId, ServerId};
use mooseng_core::plant;
use mooseng_core::slot_table::Ownership;
use mooseng_meta_maintenance::trash::{GroupTrash, is_deleting};
use mooseng_meta_raft::quiescence::Presence;
use mooseng_meta_state::quota::Restrictions;
use mooseng_meta_state::{GROUPS_MAX, State};
use mooseng_net::convert;
use mooseng_net::proto::groups::{GroupReport, GroupReports, GroupsClient, ReplicaPresence, ServerHeartbeat};
use mooseng_net::slot_map::put_line;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Max reports in one message, and max slot moves.
const REPORTS_MAX: usize = 64;
const MOVES_MAX: usize = 512;
/// Max restrictions of each kind in one message.
const RESTRICTIONS_MAX: usize = 256;

fn put_restricted(directories: &BTreeSet<InodeId>) -> Vec<u64> {
    directories.iter().take(RESTRICTIONS_MAX).map(|directory| directory.raw()).collect()
}

fn restricted(raw: Vec<u64>) -> BTreeSet<InodeId> {
    raw.into_iter().take(RESTRICTIONS_MAX).filter_map(InodeId::from_raw).collect()
}

pub(super) async fn send_heartbeats(server: Arc<MetaServer>) {
    let config = &server.config.driver.group;
    for tick in (0..config.heartbeat_ticks).cycle() {
        sleep(&server.env, config.tick).await;
        let now = server.now();
        let woken = server.presence.lock().expire(config.leader_timeout(), now);
        server.wake(woken);
        if tick == 0 {
            let put = |(group, &Presence { term, leads, idle_at }): (&GroupId, _)| ReplicaPresence {
                group: group.0,
                term,
                leads,
                idle_at,
            };
            let memory = Some(server.known_groups.memory.lock().own());
            let heartbeat = ServerHeartbeat {
                memory,
                revoked_count: server.admission.revoked.count(),
                generation: server.known_groups.generation(),
                replicas: server.presence.lock().own().iter().map(put).collect(),
            };
            server.peer_clients().iter().for_each(|client| _ = client.send_heartbeat(&heartbeat));
        }
    }
}

impl Leaders {
    /// The running server that claims to lead a group other than the root.
    pub(crate) fn leader_of(&self, group: GroupId) -> Option<ServerId> {
        let presence = self.presence.lock();
        presence.leading_peer(group).or(presence.leads(group).then_some(self.identity.server))
    }

    /// Where a server without a replica sends the callers of a group.
    pub(crate) fn leader_hint(&self, group: GroupId) -> Option<Address> {
        let leader = self.presence.lock().leading_peer(group)?;
        self.addresses.lock().get(&leader).cloned()
    }

    /// The addresses of a group's replicas, if its leader has reported them.
    pub(crate) fn reported_servers(&self, group: GroupId) -> Option<Vec<Address>> {
        let mut servers: BTreeSet<ServerId> = self.known_groups.reports.lock().servers(group)?.collect();
        servers.extend(self.leader_of(group));
        let addresses = self.addresses.lock();
        Some(servers.iter().filter_map(|server| addresses.get(server).cloned()).collect())
    }
}

impl MetaServer {
    fn peer_clients(&self) -> Vec<GroupsClient> {
        let peers =
            self.addresses.lock().clone().into_iter().filter(|(server, _)| *server != self.identity.server);
        peers.map(|(server, address)| GroupsClient::new(self.channels.to_server(&address, server))).collect()
    }

    pub(crate) fn wake(&self, groups: Vec<GroupId>) {
        groups.into_iter().flat_map(|group| self.replicas.serving(group)).for_each(|handle| handle.wake());
    }

    pub(super) fn on_heartbeat(&self, sender: ServerId, heartbeat: ServerHeartbeat) {
        let take = |ReplicaPresence { group, term, leads, idle_at }| {
            (GroupId(group), Presence { term, leads, idle_at })
        };
        let replicas = heartbeat.replicas.into_iter().take(GROUPS_MAX as usize).map(take).collect();
        let now = self.now();
        self.known_groups.memory.lock().set_peer(sender, heartbeat.memory.unwrap_or_default(), now);
        let woken = self.presence.lock().receive(sender, replicas, now);
        self.wake(woken);
        let lacks_revocations = heartbeat.revoked_count < self.admission.revoked.count();
        if plant!("lagging-replica-admits-removed-host", lacks_revocations, false) {
            self.send_revoked(sender);
        }
    }

    /// A server must refuse these principals even while its replica of the root group lags, or has no working disk.
    fn send_revoked(&self, peer: ServerId) {
        let Some(address) = self.addresses.lock().get(&peer).cloned() else { return };
        let reports = GroupReports {
            generation: self.known_groups.generation(),
            revoked: self.admission.revoked.list_unless_known(0),
            ..GroupReports::default()
        };
        // If it is lost, the next heartbeat asks again.
        _ = GroupsClient::new(self.channels.to_server(&address, peer)).send_reports(&reports);
    }

    /// `root` is the state of this server's replica of the root group.
    pub(super) fn send_reports(&self, led: &[Leader<'_>], root: Option<State>) {
        let restrictions = self.quotas.restrictions_of(led.iter().map(|group| &group.state).chain(&root));
        let news = root.map(|root| self.known_groups.slots.lock().news_for(&root, MOVES_MAX));
        let mut moves = Vec::from_iter(news.into_iter().flatten().map(|(slot, line)| put_line(slot, line)));
        // Moves and restrictions are sent even if no group is due.
        let has_news = !moves.is_empty() || restrictions != Restrictions::default();
        let alone = (led.is_empty() && has_news).then_some(led);
        let now = self.now();
        for batch in led.chunks(REPORTS_MAX).chain(alone) {
            let groups = batch.iter().map(|&Leader { group, ref view, ref state, .. }| GroupReport {
                survey: Some(group_survey(group, self.identity.server, view)),
                records: state.records_count() as u64,
                inodes: state.inodes_count() as u64,
                weight: Some(self.weigh(state)),
                trash_bytes: GroupTrash::of(state, self.wall()).bytes,
                trash_owner_bytes: GroupTrash::of(state, self.wall()).owner_bytes,
                is_deleting: is_deleting(state),
                has_backlog: self.tables(group).with_progress(|progress| now < progress.backlog_until),
                awaited_sessions: self.known_groups.reports.lock().awaited(group),
            });
            let reports = GroupReports {
                generation: self.known_groups.generation(),
                groups: groups.collect(),
                moves: std::mem::take(&mut moves),
                scarce_quotas: put_restricted(&restrictions.scarce),
                moving_directories: put_restricted(&restrictions.moving),
                revoked: Vec::new(),
            };
            self.peer_clients().iter().for_each(|client| _ = client.send_reports(&reports));
            self.on_reports(reports);
        }
    }

    pub(super) fn on_reports(&self, reports: GroupReports) {
        self.admission.revoked.extend(reports.revoked.iter().filter_map(|principal| principal.parse().ok()));
        for report in reports.groups.into_iter().take(REPORTS_MAX) {
            let group = report.survey.as_ref().map(|survey| convert::group(survey.group));
            if let Some(group) = group.filter(|group| *group <= self.known_groups.last()) {
                let trash = GroupTrash {
                    bytes: report.trash_bytes,
                    owner_bytes: report.trash_owner_bytes,
                    is_deleting: report.is_deleting,
                };
                self.with_registry(|registry| registry.trash.report(group, trash, self.now()));
                if report.has_backlog {
                    self.tables(GroupId::ROOT).workers.lock().report_backlog(group, self.now());
                }
            }
            self.known_groups.add_report(report);
        }
        let lines = reports.moves.into_iter().take(MOVES_MAX).filter_map(|line| {
            let owner = Ownership { group: convert::group(line.owner?.group), epoch: line.epoch };
            let is_valid = owner.group <= self.known_groups.last() && owner.epoch <= Ownership::EPOCH_MAX;
            convert::slot("slot", line.slot).ok().zip(is_valid.then_some(owner))
        });
        self.known_groups.slots.lock().learn(lines);
        let restrictions = Restrictions {
            scarce: restricted(reports.scarce_quotas),
            moving: restricted(reports.moving_directories),
        };
        self.known_groups.restrictions.lock().add(restrictions, self.now());
    }
}
