//! Turns changes of the cluster's health into events. Pure: it compares each report with the one before.

use crate::cli::output::{count, escaped};
use mooseng_admin::{history, metaloggers, rebalance};
use mooseng_machine::LogEvent;
use mooseng_machine::LogLevel::{Error, Info, Warning};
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
    /// The kinds of the present warnings about the trash, snapshots and metaloggers, each with its metalogger.
    warnings: BTreeSet<(&'static str, String)>,
}

impl HealthChanges {
    /// Would this report cause a line about a rebalance?
    pub(super) fn is_rebalance_news(&self, report: &LeaderReport) -> bool {
        self.leading.is_rebalance_news(report)
    }

    pub(super) fn observe(&mut self, group: &GroupStatus, health: &HealthReply) -> Vec<LogEvent> {
        let mut events = Vec::new();
        let member = health.members.iter().find(|member| member.replica == group.leader);
        let leader = member.map(|member| (member.replica, group.term));
        if std::mem::replace(&mut self.leader, leader) != leader {
            events.push(match member {
                Some(member) => {
                    let message = format!("leader changed: {} leads in term {}", name(member), group.term);
                    LogEvent::new(Info, "leader_changed", message)
                        .with("server", member.server)
                        .with("term", group.term)
                }
                None => LogEvent::new(Warning, "no_leader", "leader changed: no leader is known"),
            });
        }
        match &health.report {
            Some(report) => {
                self.leading.servers(&health.members, report, &mut events);
                self.leading.modes(report, &mut events);
                self.leading.data(report, &mut events);
                self.leading.rebalance(report, &mut events);
                self.leading.warnings(report, &mut events);
            }
            None => self.leading = LeaderChanges::default(),
        }
        events.into_iter().map(|event| LogEvent { message: escaped(&event.message), ..event }).collect()
    }
}

fn name(member: &MemberHealth) -> String {
    format!("metadata server {} at {}", member.server, member.address)
}

impl LeaderChanges {
    fn servers(&mut self, members: &[MemberHealth], report: &LeaderReport, events: &mut Vec<LogEvent>) {
        for member in members {
            let event = |level, kind, change| {
                LogEvent::new(level, kind, format!("{} is {change}", name(member)))
                    .with("server", member.server)
            };
            if member.silent_ms > 0 && self.silent_replicas.insert(member.replica) {
                events.push(event(Warning, "metadata_server_silent", "silent"));
            } else if member.silent_ms == 0 && self.silent_replicas.remove(&member.replica) {
                events.push(event(Info, "metadata_server_back", "back"));
            }
        }
        for chunk in &report.chunk_servers {
            let (level, kind, change) = match chunk.liveness() {
                ChunkServerLiveness::Unspecified => continue,
                ChunkServerLiveness::Alive => (Info, "chunk_server_back", "back"),
                ChunkServerLiveness::Silent => (Warning, "chunk_server_silent", "silent"),
                ChunkServerLiveness::Lost => (Warning, "chunk_server_lost", "lost"),
            };
            let before = self.chunk_servers.insert(chunk.server, chunk.liveness());
            if before.unwrap_or(ChunkServerLiveness::Alive) != chunk.liveness() {
                let message = format!("chunk server {} at {} is {change}", chunk.server, chunk.address);
                events.push(LogEvent::new(level, kind, message).with("server", chunk.server));
            }
        }
    }

    fn modes(&mut self, report: &LeaderReport, events: &mut Vec<LogEvent>) {
        let mut before = std::mem::take(&mut self.modes);
        for chunk in &report.chunk_servers {
            let (server, is) = (chunk.server, (chunk.draining, chunk.maintenance_ms_left.is_some()));
            let was = before.remove(&server).unwrap_or_default();
            for (has_changed, kind, mode) in [
                (is.0 && !was.0, "drain_begun", "draining"),
                (was.0 && !is.0, "drain_ended", "no longer draining"),
                (is.1 && !was.1, "maintenance_begun", "in maintenance"),
                (was.1 && !is.1, "maintenance_ended", "no longer in maintenance"),
            ] {
                if has_changed {
                    let message = format!("chunk server {server} is {mode}");
                    events.push(LogEvent::new(Info, kind, message).with("server", server));
                }
            }
            self.modes.insert(server, is);
        }
        for server in before.into_keys() {
            self.chunk_servers.remove(&server);
            let message = format!("chunk server {server} is removed");
            events.push(LogEvent::new(Info, "chunk_server_removed", message).with("server", server));
        }
    }

    /// A new leader does not mention a rebalance that ended before its time.
    fn is_rebalance_news(&self, report: &LeaderReport) -> bool {
        self.rebalance.map_or(rebalance::is_running(report), |before| before != Self::rebalance_of(report))
    }

    fn rebalance_of(report: &LeaderReport) -> (u64, bool) {
        (report.rebalance.map_or(0, |rebalance| rebalance.started), rebalance::is_running(report))
    }

    fn rebalance(&mut self, report: &LeaderReport, events: &mut Vec<LogEvent>) {
        let is_news = self.is_rebalance_news(report);
        self.rebalance = Some(Self::rebalance_of(report));
        if is_news {
            events
                .extend(rebalance::describe(report).map(|message| LogEvent::new(Info, "rebalance", message)));
        }
    }

    fn warnings(&mut self, report: &LeaderReport, events: &mut Vec<LogEvent>) {
        let before = std::mem::take(&mut self.warnings);
        let mut note = |kind: &'static str, metalogger: String, text: String| {
            let key = (kind, metalogger);
            if !before.contains(&key) {
                events.push(LogEvent::new(Warning, kind, text));
            }
            self.warnings.insert(key);
        };
        for warning in history::warnings(report) {
            note(warning.kind, String::new(), warning.text);
        }
        for warning in metaloggers::warnings(report) {
            note(warning.trouble.name(), warning.metalogger, warning.text);
        }
    }

    /// Repair begins with its first rebuilt part, because it may have no target. It ends when no work is left.
    fn data(&mut self, report: &LeaderReport, events: &mut Vec<LogEvent>) {
        let Some(counts) = &report.slices else { return };
        let unreadable = counts.unavailable + counts.lost;
        match (std::mem::replace(&mut self.has_unreadable, unreadable > 0), unreadable) {
            (true, 0) => events.push(LogEvent::new(Info, "data_readable", "all slices can be read again")),
            (false, 1..) => {
                let slices = count(unreadable, "slice");
                let message =
                    format!("{slices} cannot be read; `mooseng file find --unreadable` lists the files");
                events.push(LogEvent::new(Error, "data_unreadable", message).with("slices", unreadable));
            }
            _ => {}
        }
        let before = std::mem::replace(&mut self.repaired, report.repaired);
        match self.repair_start {
            None if report.repaired > before => {
                self.repair_start = Some(before);
                let (parts, slices) =
                    (count(report.repaired - before, "part"), count(counts.repairing, "slice"));
                let message = format!("repair begun: {parts} rebuilt, {slices} left");
                events.push(LogEvent::new(Info, "repair_begun", message).with("slices", counts.repairing));
            }
            Some(start) if report.repaired == before && counts.repairing == 0 => {
                self.repair_start = None;
                let parts = before.saturating_sub(start);
                let message = format!("repair ended: {} rebuilt", count(parts, "part"));
                events.push(LogEvent::new(Info, "repair_ended", message).with("parts", parts));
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
            let report = (leader == 1).then(|| report.clone());
            let health = HealthReply { members: members.to_vec(), report, ..Default::default() };
            let events = changes.observe(&group, &health);
            assert!(changes.observe(&group, &health).is_empty(), "after {events:?}");
            events.into_iter().map(|event| event.message).collect::<Vec<_>>().join("\n")
        };
        assert_eq!(observe(0, &members, &report), "");
        let change = "leader changed: metadata server 1 at m1:1 leads in term 4";
        assert_eq!(observe(1, &members, &report), change);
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
            (2, 9, 0, "2 slices cannot be read; `mooseng file find --unreadable` lists the files"),
            (0, 9, 0, "all slices can be read again"),
            (0, 6, 3, "repair begun: 3 parts rebuilt, 6 slices left"),
            (0, 1, 9, ""),
            (0, 0, 9, "repair ended: 9 parts rebuilt"),
        ] {
            (report.slices, report.repaired) =
                (Some(SliceHealthCounts { lost, repairing, ..Default::default() }), repaired);
            assert_eq!(observe(1, &members, &report), expected);
        }
        for missed in [1, 0, 1] {
            report.history.get_or_insert_default().schedules_missed = missed;
            assert_eq!(observe(1, &members, &report).starts_with("1 schedule missed"), missed == 1);
        }
        assert_eq!(observe(0, &members, &report), "leader changed: no leader is known");
    }
}
