//! Describes the drain of a chunk server, for `status` and for `host drain --wait`.

use crate::words::{count, human_estimate, human_size};
use mooseng_net::proto::admin::{ChunkServerHealth, DrainProgress, LeaderReport};
use mooseng_net::proto::cluster::ChunkServerLiveness;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DrainState {
    Moving,
    /// Parts still move, but the drain will not finish.
    Hindered,
    /// None of the remaining parts can move.
    Stuck,
    Drained,
}

/// The state of a server's drain, and the words that follow its name. `None` if it is not draining.
pub fn drain_state(report: &LeaderReport, chunk: &ChunkServerHealth) -> Option<(DrainState, String)> {
    let Some(left) = &chunk.drain else {
        return chunk
            .draining
            .then(|| (DrainState::Moving, "is draining; its parts are not counted yet".to_owned()));
    };
    if left.parts == 0 {
        return Some((
            DrainState::Drained,
            format!("is drained; `mooseng disk rm {}` removes it", chunk.server),
        ));
    }
    let text = format!("is draining: {} ({}) left", count(left.parts, "part"), human_size(left.bytes));
    let obstacles = obstacles(chunk.server, left);
    let blocked = obstacles.iter().map(|(parts, _)| *parts).fold(0, u64::saturating_add);
    if let Some((parts, why)) = obstacles.iter().max_by_key(|(parts, _)| *parts).filter(|_| blocked > 0) {
        let state = if blocked < left.parts { DrainState::Hindered } else { DrainState::Stuck };
        return Some((state, format!("{text}; {parts} cannot move, because {why}")));
    }
    let staying = report.chunk_servers.iter().filter(|other| !other.draining);
    let alive = staying.filter(|other| other.liveness() == ChunkServerLiveness::Alive);
    let free = alive.map(|other| other.free).fold(0, u64::saturating_add);
    Some(match left.ms_left {
        _ if free < left.bytes => (
            DrainState::Hindered,
            format!("{text}, but the other servers have only {} free; add one", human_size(free)),
        ),
        Some(ms) => (DrainState::Moving, format!("{text}; it ends in {}", human_estimate(ms))),
        None => (DrainState::Moving, text),
    })
}

fn obstacles(server: u64, left: &DrainProgress) -> [(u64, String); 4] {
    let racks = format!(
        "their slices would lie in fewer racks or on fewer hosts; add a server beside it, or run \
         `mooseng disk drain {server} --ignore-racks`"
    );
    [
        (left.without_server, "too few other servers are alive and staying; add one".to_owned()),
        (
            left.without_space,
            "the servers that could take them are full; add one, or remove files".to_owned(),
        ),
        (left.without_rack, racks),
        (left.unreadable, "they cannot be read; `mooseng file find --unreadable` lists the files".to_owned()),
    ]
}
