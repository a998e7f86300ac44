//! What the groups of the cluster have applied, and when. The archives are compared with it.

use mooseng_core::id::GroupId;
use mooseng_core::time::Instant;
use mooseng_meta_state::State;
use mooseng_meta_state::backup::points::Point;
use mooseng_meta_state::command::{CommandKind, GroupCommand};
use std::collections::BTreeMap;

/// Each group of each generation.
#[derive(Default)]
pub(super) struct PastStates(BTreeMap<(u64, GroupId), GroupStates>);

struct GroupStates {
    /// The hash after each command, and when the first replica applied it.
    commands: BTreeMap<u64, (u128, Instant)>,
    barriers: BTreeMap<u64, State>,
    newest: State,
}

pub(super) fn is_barrier(command: &CommandKind) -> bool {
    matches!(command, CommandKind::Groups(GroupCommand::Barrier { .. }))
}

impl PastStates {
    /// Receives each command from each replica. Returns whether it is new.
    pub(super) fn follow(&mut self, now: Instant, command: &CommandKind, state: &State) -> bool {
        let group = self.0.entry((state.backups.generation(), state.layout.group())).or_insert_with(|| {
            GroupStates { commands: BTreeMap::new(), barriers: BTreeMap::new(), newest: state.clone() }
        });
        let index = state.applied();
        if group.commands.last_key_value().is_some_and(|(last, _)| *last >= index) {
            return false;
        }
        group.commands.insert(index, (state.hash(), now));
        group.newest = state.clone();
        if is_barrier(command) {
            group.barriers.insert(index, state.clone());
        }
        true
    }

    pub(super) fn generation(&self) -> u64 {
        self.0.last_key_value().map_or(0, |((generation, _), _)| *generation)
    }

    /// The states of the newest generation, the root group's first. Removed groups are left out.
    pub(super) fn newest(&self) -> Vec<State> {
        let groups =
            self.0.range((self.generation(), GroupId::ROOT)..).map(|(_, group)| group.newest.clone());
        let mut states = Vec::from_iter(groups);
        if let Some(root) = states.first().filter(|first| first.layout.group() == GroupId::ROOT) {
            let ready = Vec::from_iter(root.layout.ready_groups());
            states.retain(|state| ready.contains(&state.layout.group()));
        }
        states
    }

    /// Requires that the cluster has had this state, and returns since when.
    pub(super) fn time_of(&self, state: &State) -> Result<Instant, String> {
        let group = self.0.get(&(state.backups.generation(), state.layout.group()));
        match group.and_then(|group| group.commands.range(..=state.applied()).next_back()) {
            None => Ok(Instant::ZERO),
            Some((index, (hash, time))) if (*index, *hash) == (state.applied(), state.hash()) => Ok(*time),
            Some(_) => {
                Err(format!("{} never had this state at entry {}", state.layout.group(), state.applied()))
            }
        }
    }

    /// The states that the cluster had at a point of the newest generation.
    pub(super) fn states_at(&self, point: &Point) -> Result<Vec<State>, String> {
        let states = point.marks.iter().map(|(group, mark)| {
            let state =
                self.0.get(&(self.generation(), *group)).and_then(|past| past.barriers.get(&mark.index));
            let state = state.filter(|state| state.hash() == mark.hash).cloned();
            state.ok_or_else(|| format!("a point has {mark:?}, but {group} had no such barrier"))
        });
        states.collect()
    }
}
