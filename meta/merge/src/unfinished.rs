//! Merges a change in several passes if it unites or separates large directories.
//!
//! The first passes only decide, and store what they would edit. The next ones edit, some inodes at a time. In between,
//! each file keeps a name, but a directory may have none. The caller must hide the tree, and start no other pass.

use crate::claims::{Claim, ClaimId, Entry};
use crate::order::Event;
use crate::pass::{Altered, Pass};
use crate::sweeps::Sweep;
use crate::table::{self, Key, Table};
use crate::{Context, Merged, Result, malformed};
use mooseng_core::codec::Field;
use mooseng_core::fields;
use mooseng_core::id::{IdKind, InodeId};
use mooseng_volume::{Place, Records, TreeEdit, VolumeStore};
use std::collections::BTreeSet;
use std::mem::take;

/// An edit costs the caller about as much as reading this many records.
const EDIT_WORK: u64 = 4;

/// The second byte of a key. A stage begins when the one before has no record left.
#[derive(Clone, Copy)]
enum Stage {
    Sweeps,
    /// One record: the edits of files and attributes.
    Edits,
    Inodes,
    /// The edits that need an empty directory.
    LastEdits,
    /// One record: the change.
    Event,
}

impl Stage {
    fn key(self) -> Key {
        Table::Unfinished.key().bytes(&[self as u8])
    }
}

/// What is pending for one inode.
enum Task {
    Altered(Altered),
    Permissions,
    Vacated(Place),
    Shown(ClaimId),
}

fields!(enum Task { 1 => Altered(inner), 2 => Permissions, 3 => Vacated(inner), 4 => Shown(inner), });

impl Task {
    fn key(&self, inode: InodeId) -> Key {
        let key = Stage::Inodes.key().inode(inode);
        match self {
            Self::Altered(_) => key,
            _ => key.bytes(&self.to_bytes()),
        }
    }
}

/// Whether the last merge needs [`resume`].
pub fn is_unfinished(records: &dyn Records) -> bool {
    table::has_any(records, &Stage::Event.key())
}

/// Continues an unfinished merge. After an error the caller discards the written records.
pub fn resume(store: &mut dyn VolumeStore, context: &Context<'_>) -> Result<Merged> {
    let mut pass = Pass::new(store, context)?;
    pass.event =
        pass.get::<Event>(&Stage::Event.key())?.ok_or_else(|| malformed("no merge is unfinished"))?;
    let edits = if pass.has(&Stage::Sweeps.key()) {
        pass.resume_sweeps()?;
        Vec::new()
    } else if pass.has(&Stage::Edits.key()) || pass.has(&Stage::Inodes.key()) {
        pass.edit_some_inodes()?
    } else {
        pass.take_last_edits()?
    };
    pass.save_summary();
    Ok(Merged { edits, work: pass.work.get() })
}

impl Pass<'_> {
    /// A local operation has recalled no leases for later passes.
    pub(crate) fn must_pause(&self) -> bool {
        self.context.keeps_history && !self.is_local && self.work.get() >= self.context.work_max
    }

    /// Ends the first pass without any edit.
    pub(crate) fn suspend(&mut self) -> Result<()> {
        let edits = take(&mut self.pending.edits);
        self.put(&Stage::Edits.key(), &edits);
        self.put(&Stage::Event.key(), &self.event.clone());
        self.store_pending()
    }

    fn store_pending(&mut self) -> Result<()> {
        let pending = take(&mut self.pending);
        for sweep in pending.sweeps {
            self.put(&Stage::Sweeps.key().bytes(&sweep.to_bytes()), &sweep);
        }
        let mut tasks = Vec::new();
        for (id, mut altered) in pending.altered {
            if let Some((_, Task::Altered(earlier))) =
                self.get::<(InodeId, Task)>(&Stage::Inodes.key().inode(id))?
            {
                altered.host_before = earlier.host_before;
                altered.count_rounds(earlier.rounds)?;
            }
            tasks.push((id, Task::Altered(altered)));
        }
        tasks.extend(pending.permissions.into_iter().map(|id| (id, Task::Permissions)));
        tasks.extend(pending.vacated.into_iter().map(|entry| (entry.inode, Task::Vacated(entry.place))));
        tasks.extend(pending.shown.into_iter().map(|(claim, entry)| (entry.inode, Task::Shown(claim))));
        for (inode, task) in tasks {
            self.put(&task.key(inode), &(inode, task));
        }
        Ok(())
    }

    fn pop<T: Field>(&mut self, prefix: &Key) -> Result<Option<T>> {
        let Some((key, value)) = table::seek::<T>(self.records(), prefix, prefix)? else { return Ok(None) };
        self.delete(&key);
        Ok(Some(value))
    }

    fn resume_sweeps(&mut self) -> Result<()> {
        while let Some(sweep) = self.pop::<Sweep>(&Stage::Sweeps.key())? {
            self.advance_sweep(sweep)?;
            self.run_sweeps()?;
            if self.must_pause() {
                break;
            }
        }
        self.store_pending()
    }

    fn edit_some_inodes(&mut self) -> Result<Vec<TreeEdit>> {
        let mut loaded = BTreeSet::new();
        for edit in self.pop::<Vec<TreeEdit>>(&Stage::Edits.key())?.unwrap_or_default() {
            if let TreeEdit::Create { inode, .. } = edit {
                self.load_tasks(inode, &mut loaded)?;
            }
            self.pending.edits.push(edit);
        }
        while let Some((inode, task)) = self.pop::<(InodeId, Task)>(&Stage::Inodes.key())? {
            for needed in self.load_task(inode, task)?.into_iter().chain([inode]) {
                self.load_tasks(needed, &mut loaded)?;
            }
            if self.must_pause() {
                break;
            }
        }
        let mut edits = Vec::new();
        for edit in self.take_edits()? {
            match edit {
                TreeEdit::Alias { directory, into: Some(_) }
                | TreeEdit::RemoveDirectory { directory, .. } => {
                    self.put(&Stage::LastEdits.key().inode(directory), &edit);
                }
                _ => edits.push(edit),
            }
        }
        Ok(edits)
    }

    /// Loads all tasks of an inode, and of those that must move with it. Its new ancestors are among them, so no edit
    /// closes a cycle.
    fn load_tasks(&mut self, first: InodeId, loaded: &mut BTreeSet<InodeId>) -> Result<()> {
        let mut open = vec![first];
        while let Some(inode) = open.pop() {
            if !loaded.insert(inode) {
                continue;
            }
            while let Some((_, task)) = self.pop::<(InodeId, Task)>(&Stage::Inodes.key().inode(inode))? {
                open.extend(self.load_task(inode, task)?);
            }
            if inode.kind() == IdKind::Directory {
                open.extend(crate::place(self.records(), inode).map(|place| place.directory));
            }
        }
        Ok(())
    }

    /// For a new entry, returns its directory and the inode that still has its name.
    fn load_task(&mut self, inode: InodeId, task: Task) -> Result<Vec<InodeId>> {
        *self.work.get_mut() += EDIT_WORK;
        let mut needed = Vec::new();
        match task {
            Task::Altered(altered) => _ = self.pending.altered.insert(inode, altered),
            Task::Permissions => _ = self.pending.permissions.insert(inode),
            Task::Vacated(place) => _ = self.pending.vacated.insert(Entry { place, inode }),
            Task::Shown(id) => {
                let shown = self.get::<Claim>(&id.key(Table::Claims))?.and_then(|claim| claim.shown);
                // A later pass may have given the claim of a directory to another host.
                if let Some(entry) = shown.filter(|entry| entry.inode == inode) {
                    needed.push(entry.place.directory);
                    needed.extend(self.store.lookup(&entry.place));
                    self.pending.shown.insert(id, entry);
                }
            }
        }
        Ok(needed)
    }

    fn take_last_edits(&mut self) -> Result<Vec<TreeEdit>> {
        let mut edits = Vec::new();
        while let Some(edit) = self.pop::<TreeEdit>(&Stage::LastEdits.key())? {
            edits.push(edit);
            *self.work.get_mut() += EDIT_WORK;
            if self.must_pause() {
                return Ok(edits);
            }
        }
        self.delete(&Stage::Event.key());
        Ok(edits)
    }
}
