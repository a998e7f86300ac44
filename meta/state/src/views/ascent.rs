//! Finds out whether a user could get from one directory down to another in a view, by climbing from the lower one.
//! Each group continues an *ascent* as far as its slots allow.

use super::may;
use crate::exports::reach::STEPS_MAX;
use crate::{State, fields};
use mooseng_core::history::View;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Access, Caller};
use mooseng_core::{limit, plant};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AscentEnd {
    Arrived,
    /// The top is no ancestor, or the user may not search a directory on the way.
    Barred,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ascent {
    view: View,
    pub at: InodeId,
    top: InodeId,
    /// The levels climbed so far.
    pub depth: u32,
    /// It has met the root of the user's export. The user needs no permission above that.
    pub has_met_export: bool,
    pub end: Option<AscentEnd>,
}

/// The ascents of one user.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ascents {
    pub caller: Caller,
    pub export_root: Option<InodeId>,
    pub ascents: Vec<Ascent>,
}

fields!(enum AscentEnd {
    1 => Arrived,
    2 => Barred,
});
fields!(struct Ascent { view, at, top, depth, has_met_export, end });
fields!(struct Ascents { caller, export_root, ascents });

impl Ascents {
    /// Continues the ascents for a bounded number of steps. One stays where it is if a transaction may have moved its
    /// directory.
    pub fn advance(&mut self, state: &State) {
        let mut steps_left = limit!(STEPS_MAX, 16);
        for ascent in &mut self.ascents {
            while steps_left > 0 && ascent.can_step(state) {
                steps_left -= 1;
                ascent.end = ascent.step(state, &self.caller, self.export_root);
            }
        }
    }
}

impl Ascent {
    pub fn new(view: View, start: InodeId, top: InodeId) -> Self {
        Self { view, at: start, top, depth: 0, has_met_export: false, end: None }
    }

    pub fn has_arrived(&self) -> bool {
        self.end == Some(AscentEnd::Arrived)
    }

    fn can_step(&self, state: &State) -> bool {
        self.end.is_none()
            && state.layout.owns(self.at)
            && !(self.view == View::Live && state.transactions.is_wholly_locked(self.at))
    }

    fn step(&mut self, state: &State, caller: &Caller, export_root: Option<InodeId>) -> Option<AscentEnd> {
        let needs_search = self.depth > 0 && !self.has_met_export;
        let needs_search = plant!("snapshot-ignores-closed-ancestors", needs_search, false);
        let access = if needs_search { Access::EXECUTE } else { Access::default() };
        if may(state, self.view, caller, self.at, access).is_err() {
            return Some(AscentEnd::Barred);
        }
        // Only in the live tree does an export follow its root into a union of directories.
        let is_here =
            |other| other == self.at || (self.view == View::Live && state.alias_of(other) == Some(self.at));
        let is_top = is_here(self.top);
        let is_export_root = export_root.is_some_and(is_here);
        self.has_met_export |= is_export_root;
        if is_top {
            return Some(AscentEnd::Arrived);
        }
        let parent = match self.view {
            View::Snapshot(number) => state.parents_at(number, self.at).unwrap_or_default().pop(),
            View::Live | View::Trash => {
                state.namespace.recorded_parent(state.alias_of(self.at).unwrap_or(self.at))
            }
        };
        match parent {
            Some(parent) if parent != self.at && self.depth < STEPS_MAX => {
                self.at = parent;
                self.depth += 1;
                None
            }
            _ => Some(AscentEnd::Barred),
        }
    }
}
