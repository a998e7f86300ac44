//! The stages in which a group is removed. The root group logs all three, and the group itself logs that it is closed.
//!
//! A closed group has nothing that another group needs, and never gets anything. Only clients may still need its
//! cached replies.

use crate::{Layout, Result, Scalars, State, fields};
use mooseng_core::id::{GroupId, SessionId};
use mooseng_core::namespace::Refusal;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Removal {
    /// Its slots are moving to other groups.
    Leaving,
    /// The root group knows the new owners. So only sessions below this number can have used the group.
    Closed { sessions_below: u64 },
    /// Those sessions have left it or ended. Servers delete its replicas.
    Removed,
}

fields!(enum Removal {
    1 => Leaving,
    2 => Closed { sessions_below },
    3 => Removed,
});

impl Layout {
    pub fn removal(&self, group: GroupId) -> Option<Removal> {
        self.removals.get(&group).copied()
    }

    pub fn removals(&self) -> impl Iterator<Item = (GroupId, Removal)> {
        self.removals.iter().map(|(group, removal)| (*group, *removal))
    }

    pub fn is_removed(&self, group: GroupId) -> bool {
        self.removal(group) == Some(Removal::Removed)
    }

    /// Does this group refuse slots for ever?
    pub fn is_closed(&self) -> bool {
        self.removal(self.group()).is_some()
    }

    /// Takes a group from the stage `from` to the next one. A late or repeated command is refused.
    pub(super) fn advance_removal(
        &mut self,
        scalars: &Scalars,
        group: GroupId,
        from: Option<Removal>,
    ) -> Result<()> {
        if self.removal(group) != from || !self.ready_groups().any(|ready| ready == group) {
            return Err(Refusal::Conflict);
        }
        let next = match from {
            None => Removal::Leaving,
            Some(Removal::Leaving) => Removal::Closed { sessions_below: scalars.next_session },
            Some(Removal::Closed { .. } | Removal::Removed) => {
                self.placements.remove(&group);
                self.placed_leaders.remove(&group);
                Removal::Removed
            }
        };
        self.removals.insert(group, next);
        Ok(())
    }
}

impl State {
    /// The sessions that were open when the root group closed a group.
    pub fn sessions_of_closed(&self, group: GroupId) -> impl Iterator<Item = SessionId> {
        let end = match self.layout.removal(group) {
            Some(Removal::Closed { sessions_below }) => sessions_below,
            _ => 0,
        };
        self.sessions.ids().take_while(move |session| session.0 < end)
    }

    pub fn may_close(&self) -> bool {
        self.layout.group() != GroupId::ROOT
            && self.owned_slots().next().is_none()
            && self.moves.departure(&self.layout).is_none()
            && self.moves.arriving().is_none()
            && self.transactions.intents_table().is_empty()
            && self.transactions.commit_records_table().is_empty()
            && !self.quotas.has_border_work()
    }
}
