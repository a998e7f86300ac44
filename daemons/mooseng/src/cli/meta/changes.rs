//! Turns changes of the cluster's health into log lines. Pure: it compares each report with the one before.

use crate::cli::output::{count, escaped};
use mooseng_admin::rebalance;
use mooseng_net::proto::admin::{HealthReply, LeaderReport, MemberHealth};
use mooseng_net::proto::cluster::{ChunkServerLiveness, GroupStatus};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct HealthChanges {
    /// The replica that leads, and its term.
    leader: Option<(u64, u64)>,
    leading: LeaderChanges,
}

/// The part that only a leader knows. It starts from a healthy cluster, so a new leader logs each problem again.
#[derive(Default)]
struct LeaderChanges {
    silent_replicas: BTreeSet<u64>,
    chunk_servers: BTreeMap<u64, ChunkServerLiveness>,
    /// Whether each chunk server is draining, and in maintenance.
    modes: BTreeMap<u64, (bool, bool)>,
    has_unreadable: bool,
    repaired: u64,
    /// The value of `repaired` when the current repair began.
    repair_start: Option<u64>,
    /// The start of the last rebalance, or 0, and whether it runs. `None` before the first report.
    rebalance: Option<(u64, bool)>,
}

impl HealthChanges {
    pub(super) fn observe(&mut self, group: &GroupStatus, health: &HealthReply) -> Vec<String> {
        let mut lines = Vec::new();
        let member = health.members.iter().find(|member| member.replica == group.leader);
        let leader = member.map(|member| (member.replica, group.term));
        if std::mem::replace(&mut self.leader, leader) != leader {
            lines.push(match member {
                Some(member) => format!("leader changed: {} leads in term {}", name(member), group.term),
                None => "leader changed: no leader is known".to_owned(),
            });
        }
        match &health.report {
            Some(report) => {
                self.leading.servers(&health.members, report, &mut lines);
                self.leading.modes(report, &mut lines);
                self.leading.data(report, &mut lines);
                self.leading.rebalance(report, &mut lines);
            }
            None => self.leading = LeaderChanges::default(),
        }
        lines.iter().map(|line| escaped(line)).collect()
    }
}

fn name(member: &MemberHealth) -> String {
    format!("metadata server {} at {}", member.server, member.address)
}

impl LeaderChanges {
    fn servers(&mut self, members: &[MemberHealth], report: &LeaderReport, lines: &mut Vec<String>) {
        for member in members {
            if member.silent_ms > 0 && self.silent_replicas.insert(member.replica) {
                lines.push(format!("{} is silent", name(member)));
            } else if member.silent_ms == 0 && self.silent_replicas.remove(&member.replica) {
                lines.push(format!("{} is back", name(member)));
            }
        }
        for chunk in &report.chunk_servers {
            let change = match chunk.liveness() {
                ChunkServerLiveness::Unspecified => continue,
                ChunkServerLiveness::Alive => "back",
                ChunkServerLiveness::Silent => "silent",
                ChunkServerLiveness::Lost => "lost",
            };
            let before = self.chunk_servers.insert(chunk.server, chunk.liveness());
            if before.unwrap_or(ChunkServerLiveness::Alive) != chunk.liveness() {
                lines.push(format!("chunk server {} at {} is {change}", chunk.server, chunk.address));
            }
        }
    }

    fn modes(&mut self, report: &LeaderReport, lines: &mut Vec<String>) {
        let mut before = std::mem::take(&mut self.modes);
        for chunk in &report.chunk_servers {
            let (server, is) = (chunk.server, (chunk.draining, chunk.maintenance_ms_left.is_some()));
            let was = before.remove(&server).unwrap_or_default();
            for (mode, was, is) in [("draining", was.0, is.0), ("in maintenance", was.1, is.1)] {
                if was != is {
                    lines.push(format!(
                        "chunk server {server} is {}{mode}",
                        if is { "" } else { "no longer " }
                    ));
                }
            }
            self.modes.insert(server, is);
        }
        for server in before.into_keys() {
            self.chunk_servers.remove(&server);
            lines.push(format!("chunk server {server} is removed"));
        }
    }

    /// A new leader does not mention a rebalance that ended before its time.
    fn rebalance(&mut self, report: &LeaderReport, lines: &mut Vec<String>) {
        let is_running = rebalance::is_running(report);
        let current = (report.rebalance.map_or(0, |rebalance| rebalance.started), is_running);
        if self.rebalance.replace(current).map_or(is_running, |before| before != current) {
            lines.extend(rebalance::describe(report));
        }
    }

    /// Repair begins with its first rebuilt part, because it may have no target. It ends when no work is left.
    fn data(&mut self, report: &LeaderReport, lines: &mut Vec<String>) {
        let Some(counts) = &report.slices else { return };
        let unreadable = counts.unavailable + counts.lost;
        match (std::mem::replace(&mut self.has_unreadable, unreadable > 0), unreadable) {
            (true, 0) => lines.push("all slices can be read again".to_owned()),
            (false, 1..) => lines.push(format!(
                "{} cannot be read; `mooseng file ls --unreadable` lists the files",
                count(unreadable, "slice")
            )),
            _ => {}
        }
        let before = std::mem::replace(&mut self.repaired, report.repaired);
        match self.repair_start {
            None if report.repaired > before => {
                self.repair_start = Some(before);
                let (parts, slices) =
                    (count(report.repaired - before, "part"), count(counts.repairing, "slice"));
                lines.push(format!("repair begun: {parts} rebuilt, {slices} left"));
            }
            Some(start) if report.repaired == before && counts.repairing == 0 => {
                self.repair_start = None;
                lines.push(format!("repair ended: {} rebuilt", count(before.saturating_sub(start), "part")));
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_net::proto::admin::{ChunkServerHealth, SliceHealthCounts};

    #[test]
    fn each_change_is_logged_once() {
        let member =
            |id| MemberHealth { replica: id, server: id, address: format!("m{id}:1"), ..Default::default() };
        let chunk = ChunkServerHealth { server: 101, address: "c:1".into(), ..Default::default() };
        let (mut members, mut changes) = ([member(1), member(2)], HealthChanges::default());
        let mut report = LeaderReport { chunk_servers: vec![chunk], ..Default::default() };
        let mut observe = |leader, members: &[MemberHealth], report: &LeaderReport| {
            let group = GroupStatus { leader, term: 4, ..Default::default() };
            let health =
                HealthReply { members: members.to_vec(), report: (leader == 1).then(|| report.clone()) };
            let lines = changes.observe(&group, &health);
            assert!(changes.observe(&group, &health).is_empty(), "after {lines:?}");
            lines.join("\n")
        };
        assert_eq!(observe(0, &members, &report), "");
        assert_eq!(
            observe(1, &members, &report),
            "leader changed: metadata server 1 at m1:1 leads in term 4"
        );
        for (silent_ms, change) in [(2_000, "silent"), (0, "back")] {
            members[1].silent_ms = silent_ms;
            assert_eq!(observe(1, &members, &report), format!("metadata server 2 at m2:1 is {change}"));
        }
        use ChunkServerLiveness::{Alive, Lost, Silent};
        for (liveness, change) in [(Silent, "silent"), (Lost, "lost"), (Alive, "back")] {
            report.chunk_servers[0].set_liveness(liveness);
            assert_eq!(observe(1, &members, &report), format!("chunk server 101 at c:1 is {change}"));
        }
        for (lost, repairing, repaired, expected) in [
            (2, 9, 0, "2 slices cannot be read; `mooseng file ls --unreadable` lists the files"),
            (0, 9, 0, "all slices can be read again"),
            (0, 6, 3, "repair begun: 3 parts rebuilt, 6 slices left"),
            (0, 1, 9, ""),
            (0, 0, 9, "repair ended: 9 parts rebuilt"),
        ] {
            (report.slices, report.repaired) =
                (Some(SliceHealthCounts { lost, repairing, ..Default::default() }), repaired);
            assert_eq!(observe(1, &members, &report), expected);
        }
        assert_eq!(observe(0, &members, &report), "leader changed: no leader is known");
    }
}
