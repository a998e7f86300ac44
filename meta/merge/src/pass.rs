//! One pass over the records. Each stage marks what the next one has to decide again:
//!
//! ```text
//! versions (M4, M9) -> links (M1, M3) -+-> claims -> directories (M6) -> names (M2, M7) -> edits
//!                           moves (M5) -+
//! ```

use crate::claims::{ClaimId, Entry};
use crate::links::Removal;
use crate::moves::Stay;
use crate::order::{Dot, Event};
use crate::sweeps::Sweep;
use crate::table::{self, Key, Table};
use crate::{Context, Merged, Result, require};
use bytes::Bytes;
use mooseng_core::codec::Field;
use mooseng_core::fields;
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::time::Stamp;
use mooseng_volume::{Change, Effect, Node, Place, Records, TreeEdit, Vector, VolumeStore};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

/// Max times that one merge alters one directory. Only forged records come near it.
const ROUNDS_MAX: u32 = 100_000;

#[derive(Default)]
pub(crate) struct Summary {
    pub(crate) history_bytes: u64,
    pub(crate) conflicts: u64,
    /// Whether the history has had concurrent changes since it was last empty.
    pub(crate) has_concurrent: bool,
    merged: Vector,
    /// The highest stamp that is merged.
    pub(crate) latest: Stamp,
}

fields!(struct Summary { history_bytes, conflicts, has_concurrent, merged, latest });

pub(crate) struct Pass<'a> {
    pub(crate) store: &'a mut dyn VolumeStore,
    pub(crate) context: &'a Context<'a>,
    pub(crate) summary: Summary,
    pub(crate) work: Cell<u64>,
    /// The change that is being merged.
    pub(crate) event: Event,
    /// Whether the tree shows that change already.
    pub(crate) is_local: bool,
    pub(crate) pending: Pending,
}

/// What a stage leaves for the later ones.
#[derive(Default)]
pub(crate) struct Pending {
    pub(crate) copies: BTreeSet<InodeId>,
    pub(crate) files: BTreeSet<InodeId>,
    /// The first of the writes that a file has lost to a conflict copy, or of the deletions that no longer count.
    pub(crate) undone_from: Option<Dot>,
    pub(crate) directories: BTreeSet<InodeId>,
    /// Directories that have gained or lost one that is united with them for good.
    pub(crate) unions: BTreeSet<InodeId>,
    pub(crate) names: BTreeSet<Place>,
    pub(crate) sweeps: BTreeSet<Sweep>,
    /// Present and former hosts of unions whose permissions may have changed.
    pub(crate) permissions: BTreeSet<InodeId>,
    pub(crate) altered: BTreeMap<InodeId, Altered>,
    /// Entries that the tree loses, unless they are in `shown`.
    pub(crate) vacated: BTreeSet<Entry>,
    pub(crate) shown: BTreeMap<ClaimId, Entry>,
    /// The edits of files and attributes.
    pub(crate) edits: Vec<TreeEdit>,
}

/// A directory that may have appeared, disappeared or changed its union.
pub(crate) struct Altered {
    pub(crate) host_before: Option<InodeId>,
    pub(crate) rounds: u32,
}

fields!(struct Altered { host_before, rounds });

impl Altered {
    pub(crate) fn count_rounds(&mut self, rounds: u32) -> Result<()> {
        self.rounds = self.rounds.saturating_add(rounds);
        require(self.rounds < ROUNDS_MAX, "directories form a cycle")
    }
}

impl<'a> Pass<'a> {
    pub(crate) fn new(store: &'a mut dyn VolumeStore, context: &'a Context<'a>) -> Result<Self> {
        let summary = table::get::<Summary>(&*store, &Table::Summary.key())?.unwrap_or_default();
        Ok(Self {
            store,
            context,
            summary,
            work: Cell::new(0),
            event: Event::default(),
            is_local: false,
            pending: Pending::default(),
        })
    }

    pub(crate) fn apply(mut self, change: &Change) -> Result<Merged> {
        self.event = Event::of(change);
        self.summary.has_concurrent |= !change.seen.covers(&self.summary.merged);
        self.summary.merged.advance(change.id);
        self.summary.latest = self.summary.latest.max(change.stamp);
        for (index, effect) in (0..).zip(&change.effects) {
            self.apply_effect(change, index, effect)?;
        }
        self.remove_directories()?;
        while let Some(copy) = self.pending.copies.pop_first() {
            self.decide_access(copy)?;
        }
        while let Some(file) = self.pending.files.pop_first() {
            self.decide_links(file)?;
        }
        while let Some(directory) = self.pending.directories.pop_last() {
            self.decide_presence(directory)?;
        }
        self.decide_names()?;
        self.run_sweeps()?;
        let edits = if self.pending.sweeps.is_empty() {
            self.take_edits()?
        } else {
            self.suspend()?;
            Vec::new()
        };
        if !self.context.keeps_history {
            self.forget_up_to(change.stamp, u64::MAX)?;
        }
        self.save_summary();
        Ok(Merged { edits, work: self.work.get() })
    }

    fn apply_effect(&mut self, change: &Change, index: u64, effect: &Effect) -> Result<()> {
        let dot = self.event.dot;
        match effect {
            Effect::Create { inode, node } => self.create(*inode, node),
            Effect::AddLink { file, tag, place } => {
                self.note_local_entry(*file, place);
                self.add_link(*file, *tag, place)
            }
            Effect::RemoveLink { file, tag, place, is_last, deletes, version } => {
                let deleted = (*is_last && *deletes).then_some(*version);
                let removal = Removal { event: self.event.clone(), deletes: *deletes, deleted };
                self.remove_link(*file, *tag, place, removal)
            }
            Effect::MoveDirectory { directory, target, .. } => {
                self.note_local_entry(*directory, target);
                let name = Some(target.name.clone());
                let parent = target.directory;
                self.move_directory(Stay { directory: *directory, dot, index, parent, name, end: None })
            }
            Effect::Unite { directory, into } => {
                let stay = Stay { directory: *directory, dot, index, parent: *into, name: None, end: None };
                self.move_directory(stay)
            }
            Effect::Write { write, base, place } => self.add_version(change, write, *base, place.as_ref()),
            Effect::Access { file, version, permissions, place } => {
                self.note_access(*file, *version, permissions.as_ref(), place.as_ref())
            }
            Effect::Set { inode, value, before } => self.assign(*inode, value, before.as_deref()),
            Effect::Keep { file } => self.keep_file(*file),
            Effect::ClearConflict { inode } => self.clear_known_conflicts(*inode),
            Effect::RemoveDirectory { .. }
            | Effect::Discard { .. }
            | Effect::Lock { .. }
            | Effect::EndSessions { .. }
            | Effect::Control(_) => Ok(()),
        }
    }

    fn create(&mut self, inode: InodeId, node: &Node) -> Result<()> {
        let is_used = self.has(&Table::Files.of(inode))
            || self.has(&Table::Directories.of(inode))
            || (!self.is_local && self.store.node(inode).is_some());
        require(!is_used, "a new inode exists already")?;
        match inode.kind() {
            IdKind::Directory => self.create_directory(inode, node),
            IdKind::File => self.create_file(inode, node),
        }
        Ok(())
    }

    /// The rules may show a local operation's entry elsewhere than the operation has put it.
    fn note_local_entry(&mut self, inode: InodeId, place: &Place) {
        if self.is_local {
            self.pending.vacated.insert(Entry { place: place.clone(), inode });
        }
    }

    pub(crate) fn save_summary(&mut self) {
        self.summary.has_concurrent &= self.summary.history_bytes > 0;
        self.store.set_record(&Table::Summary.key().0, Some(self.summary.to_bytes()));
    }

    /// The records, for one read.
    pub(crate) fn records(&self) -> &dyn Records {
        self.work.set(self.work.get() + 1);
        &*self.store
    }

    pub(crate) fn get<T: Field>(&self, key: &Key) -> Result<Option<T>> {
        table::get(self.records(), key)
    }

    pub(crate) fn first<T: Field>(&self, prefix: &Key) -> Result<Option<T>> {
        table::first(self.records(), prefix)
    }

    pub(crate) fn has(&self, prefix: &Key) -> bool {
        table::has_any(self.records(), prefix)
    }

    pub(crate) fn all<T: Field>(&self, prefix: Key) -> Result<Vec<T>> {
        self.scan::<T>(prefix).collect()
    }

    pub(crate) fn scan<T: Field>(&self, prefix: Key) -> impl Iterator<Item = Result<T>> {
        self.scan_from::<T>(prefix.clone(), prefix)
    }

    /// Scans records that are sorted newest first, without those of changes after `last`.
    pub(crate) fn up_to<T: Field>(&self, prefix: Key, last: Dot) -> impl Iterator<Item = Result<T>> {
        self.scan_from::<T>(prefix.clone(), prefix.newest_first(last))
    }

    pub(crate) fn scan_from<T: Field>(&self, prefix: Key, start: Key) -> impl Iterator<Item = Result<T>> {
        let mut start = Some(start);
        std::iter::from_fn(move || match table::seek::<T>(self.records(), &prefix, &start.take()?) {
            Ok(Some((key, value))) => {
                start = Some(key.successor());
                Some(Ok(value))
            }
            Ok(None) => None,
            Err(error) => Some(Err(error)),
        })
    }

    pub(crate) fn put<T: Field>(&mut self, key: &Key, value: &T) {
        self.replace(key, Some(value.to_bytes()));
    }

    pub(crate) fn delete(&mut self, key: &Key) {
        self.replace(key, None);
    }

    pub(crate) fn set_contested(&mut self, key: &Key, is_contested: bool) {
        self.replace(key, is_contested.then(|| true.to_bytes()));
    }

    fn replace(&mut self, key: &Key, value: Option<Bytes>) {
        let old = self.store.record(&key.0);
        if old == value {
            return;
        }
        if key.is_history() {
            let size = |value: &Bytes| (key.0.len() + value.len()) as u64;
            let others = self.summary.history_bytes.saturating_sub(old.as_ref().map_or(0, size));
            self.summary.history_bytes = others.saturating_add(value.as_ref().map_or(0, size));
        }
        self.store.set_record(&key.0, value);
    }
}
