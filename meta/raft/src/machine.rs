//! The interface between a group and the service that it replicates.
//!
//! A service owns a [`RaftGroup`] and calls it to propose entries and to confirm reads. [`super::driver::run`]
//! calls the service's hooks. All calls happen on one task and never block.

use super::driver::RaftGroup;
use super::handle::Denied;
use super::members::Roster;
use bytes::Bytes;
use mooseng_core::id::SessionId;
use mooseng_core::level::Level;
use mooseng_core::time::{Instant, Stamp};
use mooseng_net::rpc::Load;

/// The state that all replicas compute from the log. A clone must be cheap, because each snapshot takes one.
pub trait ReplicatedState: Clone + Send + Sync + 'static {
    /// A state whose image is partly read.
    type Restorer: Default + Send + 'static;

    /// Replicas that applied the same entries have the same hash.
    fn hash(&self) -> u128;

    /// Encodes the state in chunks of about `chunk_bytes`.
    fn image(self, chunk_bytes: usize) -> impl Iterator<Item = Bytes> + Send + 'static;

    /// The format level of the image that begins with these bytes, if images have one.
    fn level_of(_chunk: &[u8]) -> Option<Level> {
        None
    }

    fn restore_chunk(restorer: &mut Self::Restorer, chunk: &[u8]) -> Result<(), String>;

    fn restored(restorer: Self::Restorer) -> Result<Self, String>;
}

/// The result of applying an entry.
pub struct AppliedEntry<T> {
    /// For the proposer, if it waits on this replica.
    pub output: T,
    /// The session and sequence number of the request that took effect. Only events use it.
    pub request: Option<(SessionId, u64)>,
    /// The entry's timestamp. Only events use it.
    pub stamp: Option<Stamp>,
}

/// A service on top of a group. Hooks with a default are optional.
pub trait StateMachine: Sized + Send + 'static {
    type State: ReplicatedState;
    /// A call that arrives through [`super::handle::GroupHandle::ask`].
    type Request: Send + 'static;
    /// The caller that waits for a proposed entry.
    type Proposer: Send;
    type Output;

    fn group(&mut self) -> &mut RaftGroup<Self>;

    fn request(&mut self, request: Self::Request);

    /// Fails a request that the group cannot take.
    fn refuse(request: Self::Request, denied: Denied);

    /// Applies a committed entry to the group's state. `data` is empty for Raft's own entries. An error
    /// halts the server.
    fn apply(&mut self, index: u64, term: u64, data: Bytes) -> Result<AppliedEntry<Self::Output>, String>;

    /// Replies to a proposer with the output and index of its entry, or with the reason why there is none.
    fn reply(&mut self, proposer: Self::Proposer, result: Result<(Self::Output, u64), Denied>);

    /// Encodes an entry that changes nothing.
    fn noop(&mut self) -> Bytes;

    /// Passes the requests of one batch of inputs on to the group.
    fn flush(&mut self) {}

    /// Continues the work that waited for the group. Returns true if the group may have new outputs.
    fn resume(&mut self) -> bool {
        false
    }

    /// The number of accepted changes that are not in the log yet.
    fn queued(&self) -> usize {
        0
    }

    /// The number of entries, queued or proposed, that have a limit of their own instead of that on changes.
    fn exempt(&self) -> usize {
        0
    }

    /// A quorum has confirmed these rounds of a [`super::read_queue::ReadQueue`].
    fn reads_confirmed(&mut self, _rounds: &[(u64, u64)]) {}

    /// Runs at every tick. `paused`: requests could not be served since the last one.
    fn tick(&mut self, _paused: bool) {}

    /// When [`Self::wake`] must run next, if the service cannot wait for a tick.
    fn alarm(&self) -> Option<Instant> {
        None
    }

    fn wake(&mut self) {}

    /// True if the service needs no ticks until its next request. The group may then quiesce.
    fn is_idle(&self) -> bool {
        false
    }

    /// Runs on the leader every `housekeeping_ticks`.
    fn housekeeping(&mut self) {}

    /// The servers from which the leader chooses the voters. With `None`, every replica becomes a voter.
    fn roster(&self) -> Option<Roster> {
        None
    }

    fn elected(&mut self, _term: u64) {}

    /// This replica no longer leads. Fails the requests that only a leader can hold.
    fn stepped_down(&mut self, _denied: &Denied) {}

    /// This replica is fenced. Fails all requests.
    fn fenced(&mut self, _denied: &Denied) {}

    /// The leader's snapshot has replaced the state.
    fn installed(&mut self) {}

    /// Usage and limit of each bounded resource of the service.
    fn loads(&self) -> Vec<Load> {
        Vec::new()
    }
}
