//! The oracles of the trash, snapshots and copies.
//!
//! Their model is the live tree at an earlier time, which other oracles compare with the clients' calls. So they know no
//! operation, and hold beside any workload.

mod classes;
pub mod copy;
pub mod diff;
pub mod image;
pub mod origins;
pub mod removals;
pub mod snapshots;
pub mod states;

#[cfg(test)]
mod tests;

use crate::Promise;
use crate::queues::{Judged, Property};
use mooseng_core::time::Instant;
use mooseng_meta_state::State;
use mooseng_meta_state::command::{Command, CommandKind, Reply};
use origins::Origins;
use removals::Removals;
use snapshots::Snapshots;
use states::GroupStates;

/// A removed file reads the same until its expiry or a purge that has a cause. Then it goes.
pub const TRASH: Property = Property("trash", Promise(8));
/// The trash causes no ENOSPC, and the removal of a snapshot needs no space.
pub const GIVES_WAY: Property = Property("gives-way", Promise(8));
/// A snapshot equals its tree at one instant between call and reply, and never changes.
pub const INSTANT: Property = Property("instant", Promise(16));
/// At rest, a snapshot needs each undo record and each saved byte.
pub const SWEPT: Property = Property("swept", Promise(16));
/// A diff turns the first tree into the second.
pub const DIFF: Property = Property("diff", Promise(16));
/// A clone, a restore and a rollback equal their source.
pub const COPIES: Property = Property("copies", Promise(16));

#[derive(Default)]
pub struct Past {
    pub states: GroupStates,
    pub origins: Origins,
    pub snapshots: Snapshots,
    pub removals: Removals,
}

impl Past {
    /// Follows the data alone. That also holds after a restore, because no slice ID is used twice.
    pub fn follow_data(&mut self, kind: &CommandKind, reply: &Reply) {
        if let (CommandKind::Mutate { op, .. }, Reply::Outcome { outcome: Ok(_), .. }) = (kind, reply) {
            self.origins.follow(op);
        }
    }

    /// Takes each command from each replica, with the state after it.
    pub fn on_command(&mut self, at: Instant, command: &Command, reply: &Reply, state: &State) -> Judged {
        let before = self.states.group(state.layout.group());
        if before.as_ref().is_some_and(|before| before.applied() >= state.applied()) {
            return Ok(());
        }
        self.states.update(state, reply);
        let Self { states, origins, snapshots, removals } = self;
        snapshots.on_command(at, &command.kind, state, states, origins).map_err(|what| (INSTANT, what))?;
        classes::check(&command.kind, reply, state).map_err(|what| (INSTANT, what))?;
        let Some(before) = before else { return Ok(()) };
        removals.now = at;
        let may_lose = removals.on_command(command, reply, &before, state).map_err(|what| (TRASH, what))?;
        if may_lose {
            removals.check_present(states).map_err(|what| (TRASH, what))?;
        }
        Ok(())
    }

    /// Reads all snapshots and removed files from the states.
    pub fn check(&self) -> Judged {
        self.snapshots.check(&self.states, &self.origins).map_err(|what| (INSTANT, what))?;
        self.removals.check(&self.states, &self.origins).map_err(|what| (TRASH, what))
    }
}
