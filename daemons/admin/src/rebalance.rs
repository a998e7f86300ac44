//! Describes a rebalance, and how full the chunk servers are.

use crate::words::silent_groups;
use mooseng_net::proto::admin::{ChunkServerHealth, LeaderReport, RebalanceState};
use mooseng_net::proto::cluster::ChunkServerLiveness;
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The share of its disk that a server's parts take, in millionths.
pub fn utilisation_ppm(chunk: &ChunkServerHealth) -> Option<u64> {
    (u128::from(chunk.part_bytes) * 1_000_000).checked_div(chunk.total.into())?.try_into().ok()
}

pub fn percent(ppm: u64) -> String {
    format!("{:.1} %", ppm as f64 / 10_000.0)
}

fn percent_range(min_ppm: u64, max_ppm: u64) -> String {
    match (percent(min_ppm), percent(max_ppm)) {
        _ if max_ppm < 1_000 => "less than 0.1 %".to_owned(),
        (min, max) if min == max => max,
        (min, max) => format!("{min} to {max}"),
    }
}

/// The lowest and the highest utilisation of the live servers that are not draining, in millionths. A rebalance
/// compares only disks with equal labels, so this is the widest range among such disks.
pub fn utilisation_range(report: &LeaderReport) -> Option<(u64, u64)> {
    let stays =
        |chunk: &&ChunkServerHealth| chunk.liveness() == ChunkServerLiveness::Alive && !chunk.draining;
    let mut ranges = BTreeMap::new();
    for chunk in report.chunk_servers.iter().filter(stays) {
        let Some(ppm) = utilisation_ppm(chunk) else { continue };
        let range = ranges.entry((chunk.kind, &chunk.labels)).or_insert((ppm, ppm));
        *range = (range.0.min(ppm), range.1.max(ppm));
    }
    ranges.into_values().max_by_key(|(min, max)| max - min)
}

pub fn is_running(report: &LeaderReport) -> bool {
    use RebalanceState::{Moving, WaitingForRepairs, WaitingForServer};
    report
        .rebalance
        .is_some_and(|rebalance| matches!(rebalance.state(), Moving | WaitingForRepairs | WaitingForServer))
}

/// One line on the current or last rebalance.
pub fn describe(report: &LeaderReport) -> Option<String> {
    let rebalance = report.rebalance?;
    if let Some(silent) = silent_groups(&report.silent_groups) {
        return Some(format!("the state of the rebalance is unknown: {silent}"));
    }
    let state = match rebalance.state() {
        RebalanceState::Unspecified | RebalanceState::Moving => "is moving parts".to_owned(),
        RebalanceState::WaitingForRepairs => "waits for repairs and drains".to_owned(),
        RebalanceState::WaitingForServer => {
            let server = rebalance.awaited_server;
            let chunk = report.chunk_servers.iter().find(|chunk| chunk.server == server);
            let why = match chunk.map(ChunkServerHealth::liveness) {
                Some(ChunkServerLiveness::Unspecified) => "has not reported to the new leader yet",
                _ => "is silent or in maintenance",
            };
            format!("waits for server {server}, which {why}")
        }
        RebalanceState::Stopped => "was stopped".to_owned(),
        RebalanceState::Balanced => {
            format!("ended within its threshold of {} %", rebalance.threshold_percent)
        }
        RebalanceState::Blocked => "ended, because no more parts could move".to_owned(),
    };
    let range =
        utilisation_range(report).map(|(min, max)| format!("; servers are {} full", percent_range(min, max)));
    Some(format!("rebalance {state}{}", range.unwrap_or_default()))
}

/// Names a server that keeps the rebalance from ending, and what helps.
pub fn warning(report: &LeaderReport) -> Option<String> {
    let server = report.rebalance.map(|rebalance| rebalance.failing_server).filter(|server| *server != 0)?;
    Some(format!(
        "moves to server {server} keep failing; check its log, disk and network, or run \
         `mooseng disk drain {server}` or `mooseng disk rebalance stop`"
    ))
}

#[derive(Clone, Serialize, ToSchema)]
pub struct RebalanceProgress {
    running: bool,
    state: String,
    threshold_percent: u32,
    awaited_server: Option<u64>,
    failing_server: Option<u64>,
    moved_parts: u64,
    moved_bytes: u64,
}

impl RebalanceProgress {
    pub fn of(report: &LeaderReport) -> Option<Self> {
        let rebalance = report.rebalance?;
        Some(Self {
            running: is_running(report),
            state: rebalance.state().as_str_name().trim_start_matches("REBALANCE_STATE_").to_lowercase(),
            threshold_percent: rebalance.threshold_percent,
            awaited_server: (rebalance.awaited_server != 0).then_some(rebalance.awaited_server),
            failing_server: (rebalance.failing_server != 0).then_some(rebalance.failing_server),
            moved_parts: rebalance.parts_moved,
            moved_bytes: rebalance.bytes_moved,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ChunkServerLiveness::{Alive, Silent, Unspecified};
    use mooseng_net::proto::admin::RebalanceReport;

    #[test]
    fn the_line_says_why_it_waits_and_how_full_the_servers_are() {
        for (liveness, [min, max], expected) in [
            (Unspecified, [0, 400], "has not reported to the new leader yet; servers are less than 0.1 %"),
            (Silent, [50_000, 50_100], "is silent or in maintenance; servers are 5.0 %"),
            (Silent, [0, 540_000], "is silent or in maintenance; servers are 0.0 % to 54.0 %"),
        ] {
            let chunks = [(1, liveness, 0), (2, Alive, min), (3, Alive, max)];
            let chunks = chunks.map(|(server, liveness, part_bytes)| ChunkServerHealth {
                server,
                liveness: liveness as i32,
                part_bytes,
                total: 1_000_000,
                ..Default::default()
            });
            let state = RebalanceState::WaitingForServer as i32;
            let rebalance = Some(RebalanceReport { state, awaited_server: 1, ..Default::default() });
            let report = LeaderReport { chunk_servers: chunks.into(), rebalance, ..Default::default() };
            assert_eq!(
                describe(&report),
                Some(format!("rebalance waits for server 1, which {expected} full"))
            );
        }
    }
}
