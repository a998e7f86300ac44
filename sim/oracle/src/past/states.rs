//! The states of all groups at one instant, each as the first of its replicas has applied it.

use super::image::{Image, Node};
use mooseng_core::history::View;
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::{Caller, Outcome, Query, Refusal};
use mooseng_meta_state::command::Reply;
use mooseng_meta_state::{State, query, trash, undo};
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Clone, Default)]
pub struct GroupStates {
    newest: BTreeMap<GroupId, Arc<State>>,
    /// The states from before each release of slots, oldest first. They answer until the target has acquired those.
    released: Vec<Arc<State>>,
}

impl GroupStates {
    pub(super) fn update(&mut self, state: &State, reply: &Reply) {
        let before = self.newest.insert(state.layout.group(), Arc::new(state.clone()));
        if matches!(reply, Reply::SlotsMoved(departure) if departure.target != state.layout.group()) {
            self.released.retain(|earlier| earlier.layout.group() != state.layout.group());
            self.released.extend(before);
        }
    }

    pub(super) fn group(&self, group: GroupId) -> Option<Arc<State>> {
        self.newest.get(&group).cloned()
    }

    pub fn all(&self) -> impl Iterator<Item = &State> {
        self.newest.values().map(Arc::as_ref)
    }

    pub fn owner(&self, inode: InodeId) -> Option<&State> {
        self.all().chain(self.released.iter().rev().map(Arc::as_ref)).find(|state| state.layout.owns(inode))
    }

    pub fn query(&self, view: View, caller: &Caller, asked: &Query) -> Outcome {
        let state = self.owner(asked.inode()).ok_or(Refusal::Stale)?;
        match view {
            View::Live => query::query(state, caller, asked),
            View::Trash => trash::query(state, caller, asked),
            View::Snapshot(number) => undo::query(state, number, caller, asked),
        }
    }

    pub fn image(&self, view: View, root: InodeId) -> Result<Image, Refusal> {
        Image::of(root, |asked| self.query(view, &Caller::ROOT, asked))
    }

    pub fn node(&self, view: View, inode: InodeId) -> Result<Node, Refusal> {
        Node::of(inode, |asked| self.query(view, &Caller::ROOT, asked))
    }
}
