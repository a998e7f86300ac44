//! Finds the items that an operation changes or relies on. The leader plans with this footprint, and `apply` repeats it
//! to verify the plan.

use crate::command::Plan;
use crate::{Aspect, Fact, IntentId, Item, State};
use mooseng_core::id::{IdKind, InodeId, Slot};
use mooseng_core::namespace::{Name, Op, Refusal};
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
        match op {
            _ if crate::volumes::border_refusal(op).is_some() => {}
            Op::Unlink { parent, name } | Op::Rmdir { parent, name } => {
                footprint.named[0] = footprint.add_entry(state, *parent, name);
            }
            Op::Rename { source_parent, source_name, target_parent, target_name, .. } => {
                let source = footprint.add_entry(state, *source_parent, source_name);
                let target = footprint.add_entry(state, *target_parent, target_name);
                footprint.named = [source, target];
                let has_directory = footprint.named.iter().flatten().any(|id| id.kind() == IdKind::Directory);
                let has_both = source.is_some() && state.directory(*target_parent).is_ok();
                if has_directory && has_both && source_parent != target_parent {
                    footprint.add_paths(state, [*source_parent, *target_parent], plan);
                }
            }
            Op::Link { inode, parent, name } => {
                footprint.add(state, Item::name(*parent, name));
                footprint.add(state, Item::whole(*inode));
            }
            Op::Mkdir { parent, name, .. } => {
                footprint.add(state, Item::name(*parent, name));
                plan.new_inode.into_iter().for_each(|id| footprint.add(state, Item::whole(id)));
            }
            &Op::CopyRange { source, source_offset: offset, inode, length, .. } => {
                footprint.local.push(Item::contents(inode));
                footprint.add_source(state, source, offset, length, inode.slot());
            }
            // The other operations stay within the group, so their items matter only if it has intents.
            _ if state.intents.is_empty() => {}
            Op::Create { parent, name, .. }
            | Op::Symlink { parent, name, .. }
            | Op::Mknod { parent, name, .. } => {
                footprint.local.push(Item::name(*parent, name));
            }
            // A file outlives the transaction that removes it, and a directory does not.
            Op::GrantSlices { inode, .. } | Op::Unlock { inode, .. }
                if inode.kind() == IdKind::File || plant!("grant-sees-a-removed-directory", false, true) => {}
            Op::SetAccessTimes { times } => {
                footprint.local.extend(times.iter().map(|time| Item::contents(time.inode)))
            }
            _ => footprint.local.extend(op.inodes().into_iter().flatten().map(Item::contents)),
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
            _ if state.owns(item.inode) => self.local.push(item),
            Some(held) => self.held.push(*held),
            None => self.missing.push(item),
        }
    }

    /// Adds a name and its inode. Returns the inode, if the name is known to have one.
    fn add_entry(&mut self, state: &State, directory: InodeId, name: &Name) -> Option<InodeId> {
        let item = Item::name(directory, name);
        let inode = match self.facts.get(&item) {
            Some((_, fact)) if !state.owns(directory) => {
                fact.entry.as_ref().map(|entry| entry.record.inode())
            }
            _ => state.find(directory, name).ok().map(|(_, inode)| inode),
        };
        self.add(state, item);
        self.add(state, Item::whole(inode?));
        inode
    }

    /// Adds the source of a copy and, once its map is known, the loans of its slices.
    fn add_source(&mut self, state: &State, source: InodeId, offset: u64, length: u64, borrower: Slot) {
        let item = Item { inode: source, aspect: Aspect::Range { offset, length, borrower } };
        let loans = match self.facts.get(&item).and_then(|(_, fact)| fact.range.as_ref()) {
            Some(range) if !state.owns(source) => range.loans(source, borrower),
            _ => state.source_range(source, offset, length).loans(source, borrower),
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
                let is_local = state.owns(at);
                let parent =
                    if is_local { state.recorded_parent(at) } else { plan.parents.get(&at).copied() };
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
            if state.owns(link[0]) || plant!("path-not-pinned", true, false) {
                self.add(state, Item { inode: link[0], aspect: Aspect::Pin(link[1]) });
            }
        }
        self.paths = Some(Paths(paths));
    }
}

impl Paths {
    /// Is `above`, a child of one parent, the other parent `below` or one of its ancestors?
    pub(crate) fn is_ancestor(&self, above: InodeId, below: InodeId) -> Result<bool, Refusal> {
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
