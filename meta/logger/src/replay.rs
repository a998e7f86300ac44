//! Applies archived entries to the state of a group, as a replica does, and compares the hashes in them. Pure.

use mooseng_core::id::GroupId;
use mooseng_meta_raft::recent_hashes::RecentHashes;
use mooseng_meta_state::State;
use mooseng_meta_state::apply::apply_in_term;
use mooseng_meta_state::command::{Applied, Command, DecodeError};

pub use mooseng_meta_raft::replica::CommittedEntry;

/// The index that precedes the first entry of a new group.
pub const NEW_GROUP_POSITION: u64 = 1;
/// An entry has the leader's hash from before the entries that were in flight with it.
const HASHES_MAX: usize = 1_024;

/// Why the replay of a group cannot go on.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReplayError {
    #[error("group {}: the entries {first} to {last} are missing", group.0)]
    Missing { group: GroupId, first: u64, last: u64 },
    #[error("group {}: entry {index}: {error}", group.0)]
    Undecodable { group: GroupId, index: u64, error: DecodeError },
    #[error("group {}: the state after entry {index} differs from that of the cluster", group.0)]
    Diverged { group: GroupId, index: u64 },
}

/// The state of one group, and how far its log is applied.
#[derive(Clone)]
pub struct GroupReplay {
    state: State,
    position: u64,
    hashes: RecentHashes,
}

impl GroupReplay {
    /// Starts at the state of a backup.
    pub fn new(state: State) -> Self {
        let position = state.applied().max(NEW_GROUP_POSITION);
        let mut hashes = RecentHashes::new(HASHES_MAX);
        hashes.begin(position, state.hash());
        Self { state, position, hashes }
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    /// See [`State::take_deltas`].
    pub fn take_deltas(&mut self) -> Vec<mooseng_meta_state::deltas::Delta> {
        self.state.take_deltas()
    }

    pub fn into_state(self) -> State {
        self.state
    }

    /// The index of the last applied entry. Unlike [`State::applied`], it counts Raft's own entries.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Decodes and applies the next entry. Raft's own entries yield `None`.
    pub fn apply(&mut self, entry: &CommittedEntry) -> Result<Option<(Command, Applied)>, ReplayError> {
        let command = decode(self.state.layout.group(), entry)?;
        let applied = self.apply_decoded(entry, command.as_ref())?;
        Ok(command.zip(applied))
    }

    /// Like [`Self::apply`], with the result of [`decode`]. An error changes nothing.
    pub fn apply_decoded(
        &mut self,
        entry: &CommittedEntry,
        command: Option<&Command>,
    ) -> Result<Option<Applied>, ReplayError> {
        assert!(entry.index > self.position, "entry {} is applied already", entry.index);
        let group = self.state.layout.group();
        if entry.index != self.position + 1 {
            return Err(ReplayError::Missing { group, first: self.position + 1, last: entry.index - 1 });
        }
        if let Some(index) = self.hashes.diverges_at(&entry.context) {
            return Err(ReplayError::Diverged { group, index });
        }
        let applied =
            command.map(|command| apply_in_term(&mut self.state, (entry.index, entry.term), command));
        drop(self.state.take_discarded());
        self.position = entry.index;
        self.hashes.step(entry.index, self.state.hash());
        Ok(applied)
    }
}

/// The command of an entry. Raft's own entries have none.
pub fn decode(group: GroupId, entry: &CommittedEntry) -> Result<Option<Command>, ReplayError> {
    if entry.data.is_empty() {
        return Ok(None);
    }
    let command = Command::decode(entry.data.clone());
    command.map(Some).map_err(|error| ReplayError::Undecodable { group, index: entry.index, error })
}
