//! The model of the trash outside volumes: the removed names that must still be there. It follows the log.

use super::image::Node;
use super::origins::Origins;
use super::states::GroupStates;
use mooseng_core::delegation::LocalAction;
use mooseng_core::history::{View, name_stem, older_name};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{Answer, Caller, Name, Op, Query, RenameMode};
use mooseng_core::time::{Instant, WallTime};
use mooseng_meta_state::State;
use mooseng_meta_state::command::{Command, CommandKind, Reply};
use mooseng_meta_state::query::query;
use mooseng_meta_state::trash::{PurgeReason, TrashKey};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const SECOND: i64 = 1_000_000_000;
/// A retention begins when the leader stamps the removal. Under faults, it is applied up to this much later.
const COMMIT_MAX: Duration = Duration::from_secs(30);
/// No workload has this user.
const STRANGER: Caller = Caller { uid: 54_321, gid: 54_321, groups: Vec::new() };

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Removal {
    pub directory: InodeId,
    pub name: Name,
    pub inode: InodeId,
    expiry: WallTime,
    /// It must stay until then in true time, whatever the clocks say.
    kept_until: Instant,
}

#[derive(Default)]
pub struct Removals {
    /// Memory or a disk may be short.
    pub may_purge_early: bool,
    pub clocks_step: bool,
    /// The latest time of any command. A new leader's clock may be behind it.
    latest: WallTime,
    /// The true time of the last command.
    pub(super) now: Instant,
    pub kept: Vec<Removal>,
    /// Each of those files as it was when it left the live tree.
    pub files: BTreeMap<InodeId, Node>,
    births: BTreeMap<InodeId, WallTime>,
}

impl Removal {
    pub fn check_listed(&self, entries: &[(Name, InodeId)]) -> Result<(), String> {
        let stem = name_stem(self.name.as_bytes());
        let is_older = |name: &Name| older_name(name.as_bytes()).is_some_and(|(found, _)| found == &*stem);
        if entries.iter().any(|(name, inode)| *inode == self.inode && (*name == self.name || is_older(name)))
        {
            return Ok(());
        }
        Err(format!("the trash does not list {self:?}, but only {entries:?}"))
    }

    /// Has the inode's group yet to apply its part of a transaction?
    fn is_pending(&self, states: &GroupStates) -> bool {
        states.owner(self.inode).is_none_or(|state| state.is_locked(self.inode))
    }
}

/// The name that an operation removes or replaces.
fn lost_name(op: &Op) -> Option<(InodeId, &Name)> {
    match op {
        Op::Unlink { parent, name, .. } | Op::Rmdir { parent, name } => Some((*parent, name)),
        Op::Rename { mode: RenameMode::Exchange, .. } => None,
        Op::Rename { target_parent, target_name, .. } => Some((*target_parent, target_name)),
        _ => None,
    }
}

impl Removals {
    /// Returns whether the command has deleted anything.
    pub(super) fn on_command(
        &mut self,
        command: &Command,
        reply: &Reply,
        before: &State,
        after: &State,
    ) -> Result<bool, String> {
        self.latest = self.latest.max(command.time);
        match (&command.kind, reply) {
            (CommandKind::Mutate { op, .. }, Reply::Outcome { outcome: Ok(answer), index })
                if *index == after.applied() =>
            {
                match op {
                    Op::PurgeTrash { directory, inodes, .. } => {
                        self.kept
                            .retain(|one| one.directory != *directory && !inodes.contains(&one.directory));
                        return Ok(true);
                    }
                    Op::Batch(_) => self.on_batch(before, after),
                    _ => self.on_removal(op, command.time, before, after),
                }
                self.note_birth(answer, command.time);
                return Ok(false);
            }
            (CommandKind::Collect { orphans }, _) => {
                for one in self.kept.iter().filter(|one| orphans.contains(&one.inode)) {
                    let last = Node::of(one.inode, |asked| query(before, &Caller::ROOT, asked));
                    if let (Ok(node), None) = (last, after.live_attr(one.inode)) {
                        self.files.entry(one.inode).or_insert(node);
                    }
                }
            }
            (CommandKind::PurgeTrash { reason: PurgeReason::Expiry, items }, _) => {
                // The leader's clock may have stepped back since it chose them.
                let chosen = items.iter().map(|item| item.expiry).fold(command.time, WallTime::max);
                let now = if self.clocks_step { chosen } else { chosen.min(self.latest) };
                self.kept.retain(|one| one.expiry > now || one.kept_until > self.now);
            }
            (CommandKind::PurgeTrash { items, .. }, _) if self.may_purge_early => {
                items.iter().for_each(|item| self.on_early_purge(item.record));
            }
            (kind @ CommandKind::PurgeTrash { .. }, _) => {
                return Err(format!("nothing is short, but {kind:?}"));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn on_early_purge(&mut self, record: TrashKey) {
        self.kept.retain(|one| match record {
            TrashKey::Name { directory, .. } => one.directory != directory,
            TrashKey::Inode { inode, .. } => one.inode != inode && one.directory != inode,
        });
    }

    /// Only the first change of a name has met the state from before the batch.
    fn on_batch(&mut self, before: &State, after: &State) {
        let mut changed = BTreeSet::new();
        for applied in after.last_batch() {
            let LocalAction::Op { op, .. } = &applied.change.action else { continue };
            let is_first = lost_name(op).is_some_and(|name| !changed.contains(&name));
            // A rename between two links of one file removes nothing.
            let is_sure = !matches!(op, Op::Rename { .. })
                || applied.inodes.iter().any(|inode| after.namespace.is_orphan(*inode));
            if is_first && is_sure {
                self.on_removal(op, applied.change.time, before, after);
            }
            changed.extend(op.names().into_iter().flatten());
            self.note_birth(&applied.answer, applied.change.time);
        }
    }

    /// The first answer that shows an inode is that of its creation.
    fn note_birth(&mut self, answer: &Answer, time: WallTime) {
        if let Answer::Attr(attr) = answer {
            self.births.entry(attr.inode).or_insert(time.max(attr.ctime));
        }
    }

    fn on_removal(&mut self, op: &Op, time: WallTime, before: &State, after: &State) {
        let Some((directory, name)) = lost_name(op) else { return };
        let named = |state: &State| state.find(directory, name).ok().map(|(_, inode)| inode);
        let Some(inode) = named(before).filter(|inode| named(after) != Some(*inode)) else { return };
        let retention = before.retention(directory).map_or(0, |retention| i64::from(retention.0) * SECOND);
        let age_min = i64::from(before.config().trash_age_min) * SECOND;
        let is_old = age_min == 0 || self.births.get(&inode).is_some_and(|birth| time.0 - birth.0 >= age_min);
        if retention > 0 && is_old {
            self.kept.push(Removal {
                directory,
                name: name.clone(),
                inode,
                expiry: WallTime(time.0 + retention),
                kept_until: self.now + Duration::from_nanos(retention.unsigned_abs()) - COMMIT_MAX,
            });
        }
    }

    /// The cheap part of [`Self::check`].
    pub(super) fn check_present(&self, states: &GroupStates) -> Result<(), String> {
        for one in self.kept.iter().filter(|one| !one.is_pending(states)) {
            for inode in [one.directory, one.inode] {
                let found = states.query(View::Trash, &Caller::ROOT, &Query::GetAttr { inode });
                found.map_err(|refusal| format!("the trash has lost {inode:?} of {one:?}: {refusal}"))?;
            }
        }
        Ok(())
    }

    pub(super) fn check(&self, states: &GroupStates, origins: &Origins) -> Result<(), String> {
        let read =
            |inode| states.node(View::Trash, inode).map_err(|_| format!("the trash has lost {inode:?}"));
        for directory in BTreeSet::from_iter(self.kept.iter().map(|one| one.directory)) {
            let trash = read(directory)?;
            for one in self.kept.iter().filter(|one| one.directory == directory && !one.is_pending(states)) {
                one.check_listed(&trash.entries)?;
                if let Some(file) = self.files.get(&one.inode) {
                    file.compare_contents(&read(one.inode)?, origins)?;
                }
            }
            let shown = Node::of(directory, |asked| states.query(View::Trash, &STRANGER, asked));
            if let Some(name) = shown.iter().flat_map(|node| &node.entries).next() {
                return Err(format!("another user sees {name:?} in the trash of {directory:?}"));
            }
        }
        Ok(())
    }

    /// Passes once the trash that had expired by `time` is gone, and with it all purged files.
    pub fn check_gone(state: &State, time: Option<WallTime>) -> Result<(), String> {
        let names = state
            .trash
            .removed_names()
            .map(|(directory, name)| (name.entry.inode(), directory, name.removed, name.expiry));
        let inodes = state.trash.trashed_inodes().filter_map(|(inode, directory, expiry)| {
            Some((inode, directory, state.trash.removal_time(inode, directory)?, expiry))
        });
        // After a step of the clocks, a record may stay for its whole retention.
        let is_short =
            |removed: WallTime, expiry: WallTime| expiry.0 - removed.0 <= COMMIT_MAX.as_nanos() as i64;
        let mut records = names.chain(inodes);
        if let Some(record) =
            records.find(|(.., removed, expiry)| Some(*expiry) < time && is_short(*removed, *expiry))
        {
            return Err(format!("the trash keeps {record:?} beyond its expiry"));
        }
        let mut unnamed = state.namespace.inodes().iter().map(|(inode, _)| *inode).filter(|inode| {
            inode.kind() == IdKind::File && state.attr(*inode).is_some_and(|attr| attr.links == 0)
        });
        match unnamed.find(|file| {
            !state.trash.is_trashed(*file) && (state.is_hidden(*file) || !state.namespace.is_orphan(*file))
        }) {
            Some(file) => Err(format!("{file:?} has left the trash, but is not deleted")),
            None => Ok(()),
        }
    }
}
