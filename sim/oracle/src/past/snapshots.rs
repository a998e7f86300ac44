//! The model of the snapshots outside volumes, and the oracles `instant` and `swept`.

use super::image::{Image, Node};
use super::origins::Origins;
use super::states::GroupStates;
use mooseng_core::history::{Snapshot, SnapshotNumber, View};
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::{FileExtent, Name};
use mooseng_core::time::Instant;
use mooseng_meta_state::State;
use mooseng_meta_state::command::{BackupCommand, CommandKind, GroupCommand};
use mooseng_meta_state::undo::{Verdict, is_undo_file};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Clone)]
pub struct Taken {
    pub snapshot: Snapshot,
    pub image: Arc<Image>,
    /// Indexes of the root group's log.
    created: u64,
    removed: Option<u64>,
}

#[derive(Default)]
pub struct Snapshots {
    /// Also those that are gone.
    taken: BTreeMap<SnapshotNumber, Taken>,
    /// When the workloads have asked for each name.
    calls: BTreeMap<Name, Instant>,
    removal_calls: BTreeSet<SnapshotNumber>,
    /// The instants at which a group has taken a step of the current attempt, while no transaction was half applied.
    instants: Vec<(Instant, GroupStates)>,
    /// The newest backup has an instant between these indexes of the root group's log.
    backup_begun: u64,
    backup_confirmed: u64,
}

impl Taken {
    pub fn view(&self) -> View {
        View::Snapshot(self.snapshot.number)
    }

    pub fn exists(&self) -> bool {
        self.removed.is_none()
    }

    pub fn check_node(&self, found: &Node, origins: &Origins) -> Result<(), String> {
        if found.attr.atime != found.attr.mtime {
            return Err(format!("in {:?}, the atime of {:?} is not its mtime", self.snapshot, found.attr));
        }
        let compared = self.image.nodes[&found.attr.inode].compare(found, origins);
        compared.map_err(|what| format!("{:?} has changed: {what}", self.snapshot))
    }

    fn check_inode(&self, inode: InodeId, states: &GroupStates, origins: &Origins) -> Result<(), String> {
        match states.node(self.view(), inode) {
            Ok(found) => self.check_node(&found, origins),
            Err(refusal) => Err(format!("{:?} has lost {inode:?}: {refusal}", self.snapshot)),
        }
    }
}

impl Snapshots {
    /// Returns a new name for a snapshot that a workload is about to ask for.
    pub fn on_call(&mut self, prefix: &str, at: Instant) -> Name {
        let name = Name::new(format!("{prefix}-{}", self.calls.len())).expect("a valid name");
        self.calls.insert(name.clone(), at);
        name
    }

    pub fn on_removal_call(&mut self, snapshot: &Snapshot) {
        self.removal_calls.insert(snapshot.number);
    }

    pub fn find(&self, snapshot: &Snapshot) -> Option<&Taken> {
        self.taken.get(&snapshot.number).filter(|taken| taken.snapshot == *snapshot)
    }

    /// Oldest first.
    pub fn existing(&self) -> impl Iterator<Item = &Taken> {
        self.taken.values().filter(|taken| taken.exists())
    }

    pub fn in_newest_backup(&self) -> impl Iterator<Item = &Taken> {
        self.taken.values().filter(|taken| {
            taken.created < self.backup_begun
                && taken.removed.is_none_or(|index| index > self.backup_confirmed)
        })
    }

    pub(super) fn on_command(
        &mut self,
        at: Instant,
        kind: &CommandKind,
        state: &State,
        states: &GroupStates,
        origins: &Origins,
    ) -> Result<(), String> {
        let is_root = state.layout.group() == GroupId::ROOT;
        match kind {
            CommandKind::Groups(GroupCommand::Snapshots(_)) => {
                if states.all().all(|state| state.transactions.intents().next().is_none()) {
                    self.instants.push((at, states.clone()));
                }
                if is_root {
                    self.follow_catalog(state, states, origins)?;
                }
            }
            // Values are on their way between two records.
            CommandKind::Undo(_) => {
                let dropped = state.undo.all_records().find(|(.., verdict)| *verdict == Verdict::Dropped);
                let Some((key, ..)) = dropped else { return Ok(()) };
                for taken in self.existing().filter(|taken| taken.image.nodes.contains_key(&key.inode)) {
                    taken.check_inode(key.inode, states, origins)?;
                }
            }
            CommandKind::Backup(BackupCommand::Confirm { .. }) if is_root => {
                self.backup_confirmed = state.applied()
            }
            CommandKind::Backup(BackupCommand::Complete { index }) if is_root => self.backup_begun = *index,
            _ => {}
        }
        Ok(())
    }

    fn follow_catalog(
        &mut self,
        root: &State,
        states: &GroupStates,
        origins: &Origins,
    ) -> Result<(), String> {
        let catalog = root.snapshots.catalog();
        for (number, taken) in self.taken.iter_mut().filter(|(number, _)| catalog.record(**number).is_none())
        {
            taken.removed.get_or_insert(root.applied());
            if self.calls.contains_key(&taken.snapshot.name) && !self.removal_calls.contains(number) {
                return Err(format!("{:?} is gone, but no operator has removed it", taken.snapshot));
            }
        }
        for snapshot in catalog.all() {
            if !self.taken.contains_key(&snapshot.number) {
                let image = self.explain(&snapshot, states, origins);
                let image = Arc::new(image.map_err(|what| format!("{snapshot:?} shows no instant: {what}"))?);
                self.taken.insert(
                    snapshot.number,
                    Taken { snapshot, image, created: root.applied(), removed: None },
                );
            }
        }
        if catalog.decided() == catalog.last() {
            self.instants.clear();
        }
        Ok(())
    }

    /// Finds the live tree that a new snapshot equals.
    fn explain(&self, snapshot: &Snapshot, states: &GroupStates, origins: &Origins) -> Result<Image, String> {
        let found = states.image(View::Snapshot(snapshot.number), snapshot.root);
        let found = found.map_err(|refusal| refusal.to_string())?;
        let called = self.calls.get(&snapshot.name).copied().unwrap_or(Instant::ZERO);
        let mut mismatches = Vec::new();
        for (at, then) in self.instants.iter().rev().filter(|(at, _)| *at >= called) {
            let live = then.image(View::Live, snapshot.root).map_err(|refusal| refusal.to_string());
            match live.and_then(|live| live.compare(&found, origins).map(|()| live)) {
                Ok(live) => return Ok(live),
                Err(what) => mismatches.push(format!("at {at}, {what}")),
            }
        }
        Err(format!("{mismatches:?}"))
    }

    pub(super) fn check(&self, states: &GroupStates, origins: &Origins) -> Result<(), String> {
        for taken in self.existing() {
            taken.image.nodes.keys().try_for_each(|inode| taken.check_inode(*inode, states, origins))?;
        }
        Ok(())
    }

    /// Passes once the sweep has done its work.
    pub fn check_swept(&self, state: &State, origins: &Origins) -> Result<(), String> {
        for (key, since, verdict) in state.undo.all_records() {
            let users = self.existing().filter(|taken| taken.image.nodes.contains_key(&key.inode));
            let numbers = users.map(|taken| taken.snapshot.number);
            let newest = numbers.filter(|number| since < *number && *number <= key.until).max();
            if newest.map(Verdict::NeededBy) != Some(verdict) {
                return Err(format!(
                    "{key:?} is {verdict:?}, but the newest snapshot that needs it is {newest:?}"
                ));
            }
        }
        let mut saved: BTreeMap<InodeId, Vec<FileExtent>> = BTreeMap::new();
        for (file, extent) in state.extents().filter(|(file, _)| is_undo_file(*file)) {
            saved.entry(state.undo.original_of(file)).or_default().extend(origins.resolve(&[extent]));
        }
        for (file, extents) in saved {
            let versions = self.existing().filter_map(|taken| taken.image.nodes.get(&file));
            let shown = Vec::from_iter(versions.flat_map(|node| origins.resolve(&node.extents)));
            let is_shown =
                |old: &FileExtent| shown.iter().any(|one| one.clipped(old.offset, old.end()) == Some(*old));
            if let Some(extent) = extents.iter().find(|extent| !is_shown(extent)) {
                return Err(format!("{extent:?} of {file:?} is saved, but no snapshot shows it"));
            }
        }
        let has_slots = state.owned_slots().next().is_some();
        if self.existing().next().is_none() && state.undo.snapshot_numbers(None).is_saving() && has_slots {
            return Err(format!("{} saves old values, but no snapshot exists", state.layout.group()));
        }
        Ok(())
    }
}
