//! Decides when the leader compares each chunk server's parts with the state. Pure.
//!
//! A store is opened only when its server starts. So an emptied, replaced or outdated disk always comes with a new
//! incarnation, and the leader compares that at once. It does the same after its election, after a server's silence,
//! and when slots arrive. Otherwise the servers take turns, one in each round.

use crate::registry::{Registry, ServerLiveness};
use mooseng_core::id::ServerId;
use mooseng_core::plant;
use mooseng_core::time::Instant;
use mooseng_meta_state::State;
use std::collections::BTreeMap;
use std::time::Duration;

const RUNNING_MAX: usize = 64;
/// Slots with uncommitted writes or garbage always differ. These pauses limit what listing them costs.
const REST_PER_PART: Duration = Duration::from_millis(1);
const REST_PER_PAGE: Duration = Duration::from_millis(10);
const REST_MAX: Duration = Duration::from_secs(600);

/// What one comparison has done.
#[derive(Clone, Copy, Default, Debug)]
pub struct Effort {
    pub pages: u32,
    pub parts: u32,
    pub has_strays: bool,
    pub is_complete: bool,
}

#[derive(Default)]
struct Turn {
    /// The incarnation of the server and the slots of the group, when the last comparison began.
    compared: Option<(u64, u64)>,
    is_running: bool,
    rests_until: Instant,
}

#[derive(Default)]
pub struct Schedule {
    turns: BTreeMap<ServerId, Turn>,
}

impl Schedule {
    /// The servers to compare in this round. Each comparison must end with [`Self::finish`].
    pub fn start(&mut self, state: &State, registry: &Registry, now: Instant) -> Vec<ServerId> {
        let is_alive = |server| registry.liveness(server, now) == ServerLiveness::Alive;
        self.turns.retain(|server, turn| turn.is_running || is_alive(*server));
        let gains = state.layout.slot_gains();
        let current = |server| registry.heartbeat(server).map(|heartbeat| (heartbeat.incarnation, gains));
        let mut urgent = Vec::new();
        let mut rested = Vec::new();
        for (server, _) in state.disks.all().filter(|(server, _)| is_alive(*server)) {
            match self.turns.entry(server).or_default() {
                turn if turn.is_running => {}
                turn if turn.compared != current(server) => urgent.push((turn.rests_until, server)),
                turn if turn.rests_until <= now => rested.push((turn.rests_until, server)),
                _ => {}
            }
        }
        urgent.sort_unstable();
        let running = self.turns.values().filter(|turn| turn.is_running).count();
        let chosen = rested.into_iter().min().into_iter().chain(urgent).take(RUNNING_MAX - running);
        let servers = Vec::from_iter(chosen.map(|(_, server)| server));
        for server in &servers {
            self.turns
                .insert(*server, Turn { compared: current(*server), is_running: true, rests_until: now });
        }
        servers
    }

    /// The strays may not all have fitted into their queue, so their server rests only while they wait there.
    pub fn finish(&mut self, server: ServerId, effort: Effort, stray_wait: Duration, now: Instant) {
        let turn = self.turns.entry(server).or_default();
        let rest = REST_PER_PART * effort.parts + REST_PER_PAGE * effort.pages;
        turn.rests_until = now + rest.min(if effort.has_strays { stray_wait } else { REST_MAX });
        turn.is_running = plant!("failed-inventory-blocks-the-scan", false, !effort.is_complete);
        if !effort.is_complete {
            turn.compared = None;
        }
    }
}
