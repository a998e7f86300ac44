//! Finds the items that an operation changes or relies on. The leader plans with this footprint, and `apply` repeats it
//! to verify the plan.

#![deny(clippy::wildcard_enum_match_arm)]

use crate::command::Plan;
use crate::{Aspect, Fact, IntentId, Item, Result, State};
use mooseng_core::history::View;
use mooseng_core::id::{IdKind, InodeId, Slot};
use mooseng_core::namespace::{ContentChange, Name, Op, Refusal, Shape, Subject};
use mooseng_core::plant;
use std::collections::{BTreeMap, BTreeSet};

/// Max levels between either parent of a directory move and their common ancestor.
pub const DEPTH_MAX: usize = 1_024;

#[derive(Default)]
pub struct Footprint<'a> {
    /// The items of this group. No intent may block them.
    pub local: Vec<Item>,
    /// The items of other groups that the plan has locked.
    pub(crate) held: Vec<(IntentId, &'a Fact)>,
    /// The items of other groups that it has not locked. Their facts may lead to more.
    pub missing: Vec<Item>,
    /// The directories of other groups whose parents the plan lacks.
    pub unknown: Vec<InodeId>,
    /// For a rename between two directories that involves a directory.
    pub paths: Option<Paths>,
    /// The inodes of the names of an unlink, rmdir or rename.
    pub(crate) named: [Option<InodeId>; 2],
    facts: BTreeMap<&'a Item, (IntentId, &'a Fact)>,
}

/// The directories from the source's parent and from the target's parent up to their lowest common ancestor.
pub struct Paths([Vec<InodeId>; 2]);

impl<'a> Footprint<'a> {
    pub fn new(state: &State, op: &Op, plan: &'a Plan) -> Self {
        let mut footprint = Self { facts: plan.facts(), ..Self::default() };
        if crate::volumes::border_refusal(op).is_some() {
            return footprint;
        }
        let Shape { subject, inodes, names, slot, .. } = op.shape();
        let name = || names[0].map(|(parent, name)| Item::name(parent, name));
        let contents = || inodes.into_iter().flatten().map(Item::contents);
        match subject {
            Subject::Removal | Subject::Rename => footprint.add_entries(state, names, plan),
            Subject::Link => footprint.add_new_name(state, name(), inodes[1]),
            Subject::NewDirectory => footprint.add_new_name(state, name(), plan.new_inode),
            Subject::Contents(ContentChange::Copy { source, source_view, source_offset, length, .. }) => {
                footprint.local.extend(inodes[0].map(Item::contents));
                footprint.add_source(state, source_view, source, source_offset, length, slot);
            }
            // The other operations stay within the group, so their items matter only if it has intents.
            _ if state.transactions.intents.is_empty() => {}
            Subject::NewFile => footprint.local.extend(name()),
            // A file outlives the transaction that removes it, and a directory does not.
            Subject::Grant | Subject::Unlock => footprint.local.extend(contents().filter(|item| {
                item.inode.kind() == IdKind::Directory
                    && plant!("grant-sees-a-removed-directory", true, false)
            })),
            Subject::AccessTimes(times) => {
                footprint.local.extend(times.iter().map(|time| Item::contents(time.inode)))
            }
            Subject::UnnamedFile
            | Subject::Attributes
            | Subject::Xattr(_)
            | Subject::Contents(_)
            | Subject::Slices
            | Subject::Lock
            | Subject::Quota
            | Subject::Batch(_) => footprint.local.extend(contents()),
        }
        footprint
    }

    /// Does the plan have all that the operation needs from other groups?
    pub fn is_complete(&self) -> bool {
        self.missing.is_empty() && self.unknown.is_empty()
    }

    /// The intents that block local items.
    pub fn blockers(&self, state: &State) -> BTreeSet<IntentId> {
        let counts = |held: &Item| {
            let may_skip =
                matches!(held.aspect, Aspect::Pin(_)) && self.held.is_empty() && self.is_complete();
            !may_skip || plant!("local-move-ignores-pins", true, false)
        };
        let blockers = self.local.iter().flat_map(|item| state.blockers(item));
        blockers.filter(|(held, _)| counts(held)).map(|(_, intent)| *intent).collect()
    }

    fn add(&mut self, state: &State, item: Item) {
        match self.facts.get(&item) {
            _ if state.layout.owns(item.inode) => self.local.push(item),
            Some(held) => self.held.push(*held),
            None => self.missing.push(item),
        }
    }

    fn add_new_name(&mut self, state: &State, name: Option<Item>, inode: Option<InodeId>) {
        name.into_iter().chain(inode.map(Item::whole)).for_each(|item| self.add(state, item));
    }

    /// Adds the names of a removal or a rename, their inodes, and the paths that a moved directory relies on.
    fn add_entries(&mut self, state: &State, names: [Option<(InodeId, &Name)>; 2], plan: &Plan) {
        self.named = names.map(|entry| entry.and_then(|(parent, name)| self.add_entry(state, parent, name)));
        let [Some((source_parent, _)), Some((target_parent, _))] = names else { return };
        let has_directory = self.named.iter().flatten().any(|id| id.kind() == IdKind::Directory);
        let has_both = self.named[0].is_some() && state.namespace.directory(target_parent).is_ok();
        if has_directory && has_both && source_parent != target_parent {
            self.add_paths(state, [source_parent, target_parent], plan);
        }
    }

    /// Adds a name and its inode. Returns the inode, if the name is known to have one.
    fn add_entry(&mut self, state: &State, directory: InodeId, name: &Name) -> Option<InodeId> {
        let item = Item::name(directory, name);
        let inode = match self.facts.get(&item) {
            Some((_, fact)) if !state.layout.owns(directory) => {
                fact.entry.as_ref().map(|entry| entry.record.inode())
            }
            _ => state.find(directory, name).ok().map(|(_, inode)| inode),
        };
        self.add(state, item);
        self.add(state, Item::whole(inode?));
        inode
    }

    /// Adds the source of a copy and, once its map is known, the loans of its slices.
    fn add_source(
        &mut self,
        state: &State,
        view: View,
        source: InodeId,
        offset: u64,
        length: u64,
        borrower: Slot,
    ) {
        let item = Item { inode: source, aspect: Aspect::Range { view, offset, length, borrower } };
        let loans = match self.facts.get(&item).and_then(|(_, fact)| fact.range.as_ref()) {
            Some(range) if !state.layout.owns(source) => range.loans(source, borrower),
            _ => state
                .source_range_in(view, source, offset, length)
                .unwrap_or_default()
                .loans(source, borrower),
        };
        [item].into_iter().chain(loans).for_each(|item| self.add(state, item));
    }

    /// Adds a pin for each link from both parents up to their common ancestor. A link may be outdated until then,
    /// but such a link is locked, or its pin is refused.
    fn add_paths(&mut self, state: &State, parents: [InodeId; 2], plan: &Plan) {
        let mut unknown = Vec::new();
        let mut paths = parents.map(|mut at| {
            let mut path = vec![at];
            while at != InodeId::ROOT && path.len() <= DEPTH_MAX {
                let is_local = state.layout.owns(at);
                let parent = if is_local {
                    state.namespace.recorded_parent(at)
                } else {
                    plan.parents.get(&at).copied()
                };
                let Some(parent) = parent else {
                    unknown.extend((!is_local).then_some(at));
                    break;
                };
                at = parent;
                path.push(at);
            }
            path
        });
        let above_source = BTreeSet::from_iter(paths[0].iter().copied());
        if let Some(common) = paths[1].iter().copied().find(|id| above_source.contains(id)) {
            for path in &mut paths {
                path.truncate(path.iter().take_while(|id| **id != common).count() + 1);
            }
        } else if !unknown.is_empty() {
            self.unknown = unknown;
            return;
        }
        for link in paths.iter().flat_map(|path| path.windows(2)) {
            if state.layout.owns(link[0]) || plant!("path-not-pinned", true, false) {
                self.add(state, Item { inode: link[0], aspect: Aspect::Pin(link[1]) });
            }
        }
        self.paths = Some(Paths(paths));
    }
}

impl Paths {
    /// Is `above`, a child of one parent, the other parent `below` or one of its ancestors?
    pub(crate) fn is_ancestor(&self, above: InodeId, below: InodeId) -> Result<bool> {
        let [source, target] = &self.0;
        if source.last() != target.last() {
            return Err(Refusal::NameTooLong);
        }
        Ok(self.0.iter().any(|path| path.first() == Some(&below) && path.contains(&above)))
    }

    pub fn directories(&self) -> BTreeSet<InodeId> {
        self.0.iter().flatten().copied().collect()
    }
}
