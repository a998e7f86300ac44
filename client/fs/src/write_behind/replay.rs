//! Decides what becomes of each change of a queue whose tenure has ended. Other mounts may have changed its directories.
//!
//! | the leader refuses | consequence |
//! |---|---|
//! | a name for a file | The file goes to lost+found. Later changes of that name follow it there. |
//! | a name for a directory | Likewise, and its new entries follow it. |
//! | data | They go to a new file in lost+found. The short file gets no further name, so it replaces no complete one. |
//! | a truncation | It is lost. The data after it meet the old ones, so they are refused, too. |
//! | a change of an inode that has gone | None: the removal would have undone it. |
//! | anything else, or lost+found too | The change is lost, with those that depend on it. |

use super::QueueError;
use mooseng_core::delegation::{LateTerms, LocalAction, LocalAppend, LocalChange};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{Answer, Attr, Caller, NAME_BYTES_MAX, Name, Op, Outcome, Refusal, RenameMode};
use mooseng_core::plant;
use std::collections::{BTreeMap, BTreeSet};

/// A directory, and a name in it.
pub type Entry = (InodeId, Name);

/// A queued change, with what its program has seen.
#[derive(Clone, Debug)]
pub(crate) struct LateChange {
    pub(crate) number: u64,
    pub(crate) change: LocalChange,
    pub(crate) terms: LateTerms,
    /// The predicted versions of its inodes before it.
    pub(crate) versions: Vec<(InodeId, u64)>,
    pub(crate) directories: Vec<InodeId>,
    /// The queue's last prediction for the file of an append.
    pub(crate) appended: Option<Attr>,
}

/// The changes of a queue that have not taken effect as their programs have seen them.
#[derive(Clone, Debug, Default)]
pub struct Loss {
    /// The numbers of the changes that are lost.
    pub changes: Vec<(u64, QueueError)>,
    pub saved: Vec<SavedFile>,
    /// These three include the saved files.
    pub names: Vec<Entry>,
    pub inodes: BTreeSet<InodeId>,
    pub directories: BTreeSet<InodeId>,
    /// The sizes that programs have seen of the files that lack data.
    pub sizes: BTreeMap<InodeId, u64>,
}

/// A file in lost+found.
#[derive(Clone, Debug)]
pub struct SavedFile {
    /// As programs know it.
    pub file: InodeId,
    /// The name that it should have. `None` for a copy of refused data.
    pub name: Option<Entry>,
    pub place: Entry,
    /// The path of `place`'s directory.
    pub directory: String,
}

#[derive(Debug, Default)]
pub(crate) struct Replay {
    /// The inodes that this queue creates, each with the id that it has got.
    created: BTreeMap<InodeId, Option<InodeId>>,
    /// The files that lack data, each with its copy in lost+found.
    short: BTreeMap<InodeId, Option<InodeId>>,
    /// The files in lost+found that the rest of the queue knows under another name.
    saved: BTreeMap<Entry, SavedFile>,
    /// The files that have not got a name, and so must keep their others.
    unnamed: BTreeSet<InodeId>,
    /// The directories that have lost a file. A later removal there may be that of its original.
    damaged: BTreeSet<InodeId>,
    /// The versions that inodes have if no other mount has changed them, by their ids at the leader. Unlike the
    /// predictions, they count only the changes that have taken effect.
    versions: BTreeMap<InodeId, u64>,
    loss: Loss,
}

impl LateChange {
    /// The inode that it creates, names, removes or changes.
    pub(crate) fn subject(&self) -> Option<InodeId> {
        match &self.change.action {
            LocalAction::Append(append) => Some(append.inode),
            LocalAction::Op { op: Op::Link { inode, .. }, .. } => Some(*inode),
            LocalAction::Op { op, created } => created.or(self.terms.source).or(op.inodes()[0]),
        }
    }

    fn names(&self) -> [Option<Entry>; 2] {
        let LocalAction::Op { op, .. } = &self.change.action else { return [None, None] };
        op.names().map(|entry| entry.map(|(parent, name)| (parent, name.clone())))
    }

    /// The name that it gives to its subject.
    pub(crate) fn new_name(&self) -> Option<Entry> {
        let [first, second] = self.names();
        if self.terms.source.is_some() { second } else { first }
    }

    fn is_removal(&self) -> bool {
        self.terms.source.is_some() && self.new_name().is_none()
    }

    fn with_op(&self, op: Op) -> Self {
        let action = LocalAction::Op { op, created: self.terms.created };
        Self { change: LocalChange { action, ..self.change.clone() }, ..self.clone() }
    }

    /// The user whose directory in lost+found gets its file.
    pub(crate) fn user(&self) -> Caller {
        let owner = |file: Attr| Caller { uid: file.uid, gid: file.gid, groups: Vec::new() };
        self.appended.map_or_else(|| self.change.caller.clone(), owner)
    }

    /// The change that puts its file into `directory`. For an append, that is a new file for the data.
    pub(crate) fn diverted(&self, directory: InodeId, caller: Caller) -> Option<Self> {
        let mut text = self.subject()?.raw().to_string().into_bytes();
        if let Some((_, name)) = self.new_name() {
            text.push(b'-');
            text.extend(name.as_bytes());
        }
        text.truncate(NAME_BYTES_MAX);
        let place = Name::new(text).ok()?;
        let mut op = match &self.change.action {
            LocalAction::Op { op, .. } => op.clone(),
            LocalAction::Append(_) => {
                let Attr { mode, uid, gid, .. } = self.appended?;
                Op::Create {
                    parent: directory,
                    name: place.clone(),
                    mode: mode & 0o777,
                    umasked: 0,
                    uid,
                    gid,
                }
            }
        };
        match &mut op {
            Op::Mkdir { parent, name, .. }
            | Op::Create { parent, name, .. }
            | Op::Symlink { parent, name, .. }
            | Op::Mknod { parent, name, .. }
            | Op::Link { parent, name, .. } => (*parent, *name) = (directory, place),
            Op::Rename { target_parent, target_name, mode, .. } => {
                (*target_parent, *target_name, *mode) = (directory, place, RenameMode::Keep);
            }
            _ => return None,
        }
        let mut diverted = self.with_op(op);
        diverted.change.caller = caller;
        diverted.terms.target = None;
        diverted.terms.is_exclusive = false;
        Some(diverted)
    }

    /// Does the outcome show that another mount has or had a name that its program may take for a lock?
    pub(crate) fn has_lost_lock(&self, outcome: &Outcome) -> bool {
        self.terms.is_exclusive && matches!(outcome, Err(Refusal::Exists | Refusal::Conflict))
    }

    /// The terms with which a refused request may still succeed as it is.
    pub(crate) fn next_terms(&self, outcome: &Outcome) -> Option<LateTerms> {
        let terms = self.terms;
        let has_contents = terms.created.is_some() || self.appended.is_some();
        match outcome {
            Err(Refusal::Conflict) if terms.is_exclusive => Some(LateTerms { is_exclusive: false, ..terms }),
            Err(refusal) if refusal.is_over_quota() && has_contents && !terms.uses_credit => {
                Some(LateTerms { uses_credit: true, ..terms })
            }
            _ => None,
        }
    }

    pub(crate) fn appending_to(&self, file: InodeId) -> Self {
        let mut request = self.clone();
        if let LocalAction::Append(LocalAppend { inode, .. }) = &mut request.change.action {
            *inode = file;
        }
        request
    }
}

impl Replay {
    /// The id that a file has at the leader. `None` if it was not created.
    pub(crate) fn id_of(&self, inode: InodeId) -> Option<InodeId> {
        self.created.get(&inode).copied().unwrap_or(Some(inode))
    }

    /// What to send for the next change, if anything.
    pub(crate) fn request(&mut self, late: &LateChange) -> Option<LateChange> {
        for (inode, version) in &late.versions {
            self.versions.entry(*inode).or_insert(*version);
        }
        let mut request = self.redirect(late)?;
        if let LocalAction::Op { op, .. } = &request.change.action
            && let Some(version) = request.terms.guarded(op).and_then(|inode| self.versions.get(&inode))
        {
            request.terms.version = *version;
        }
        Some(request)
    }

    /// Gives a new version to each inode that a successful request has changed.
    pub(crate) fn count_versions(&mut self, request: &LateChange, answer: &Answer) {
        let LateTerms { source, target, .. } = request.terms;
        let inodes = match &request.change.action {
            LocalAction::Op { op, .. } => op.inodes(),
            LocalAction::Append(append) => [Some(append.inode), None],
        };
        for inode in BTreeSet::from_iter(inodes.into_iter().chain([source, target]).flatten()) {
            self.versions.entry(inode).and_modify(|version| *version = version.saturating_add(1));
        }
        if let (LocalAction::Op { op, .. }, Answer::Attr(file)) = (&request.change.action, answer)
            && op.creates_inode()
        {
            // A forwarded create ends with a higher version. Contents can only be those of another mount.
            self.versions.insert(file.inode, if file.size == 0 { file.version } else { 1 });
        }
    }

    /// Adapts a change to the ids and places that its files have got.
    fn redirect(&mut self, late: &LateChange) -> Option<LateChange> {
        let subject = late.subject()?;
        let [first, second] = late.names();
        if late.terms.source.is_some()
            && let Some(saved) = first.and_then(|source| self.saved.remove(&source))
        {
            let Some(target) = second else {
                let (parent, name) = saved.place;
                let mut request = late.with_op(match subject.kind() {
                    IdKind::File => Op::Unlink { parent, name, expected: None },
                    IdKind::Directory => Op::Rmdir { parent, name },
                });
                request.terms.source = self.id_of(subject);
                return Some(request);
            };
            self.add_saved(SavedFile { name: Some(target), ..saved });
            return None;
        }
        let id = match &late.change.action {
            LocalAction::Op { op, .. } if op.written_file().is_none() => self.id_of(subject),
            _ => self.short.get(&subject).copied().unwrap_or(self.id_of(subject)),
        };
        let Some(id) = id.filter(|_| !self.is_withheld(late, subject)) else {
            self.on_lost(late, QueueError::Dependent);
            return None;
        };
        let LocalAction::Op { op, .. } = &late.change.action else { return Some(late.appending_to(id)) };
        // The leader refuses a parent that was not created, and the file then goes to lost+found.
        let current = |inode| if inode == subject { id } else { self.id_of(inode).unwrap_or(inode) };
        let mut request = late.with_op(op.clone().map(current));
        request.terms.source = late.terms.source.and(Some(id));
        request.terms.target = late.terms.target.and_then(|target| self.id_of(target));
        Some(request)
    }

    fn is_withheld(&self, late: &LateChange, subject: InodeId) -> bool {
        if !late.is_removal() {
            return late.new_name().is_some() && self.short.contains_key(&subject);
        }
        let may_be_original = !self.created.contains_key(&subject)
            && late.directories.iter().any(|directory| self.damaged.contains(directory));
        may_be_original || self.unnamed.contains(&subject)
    }

    /// Returns a refusal after which the file belongs in lost+found.
    pub(crate) fn on_outcome(&mut self, late: &LateChange, outcome: &Outcome) -> Option<Refusal> {
        let keeps_name = late.appended.is_none_or(|file| file.links > 0);
        let refusal = match outcome {
            // Another mount has removed the file, and may have taken it for complete.
            Ok(Answer::Attr(Attr { links: 0, .. })) if late.appended.is_some() => Refusal::Stale,
            Ok(answer) => {
                self.on_applied(late, answer);
                return None;
            }
            Err(refusal) => *refusal,
        };
        let is_gone = matches!(refusal, Refusal::NotFound | Refusal::Stale);
        let has_file = late.new_name().is_some() || late.appended.is_some();
        let is_file = late.subject().is_some_and(|subject| subject.kind() == IdKind::File);
        if !keeps_name || (is_gone && !has_file && (is_file || late.is_removal())) {
            return None;
        }
        if has_file && refusal != Refusal::NotFound && plant!("refused-file-is-dropped", true, false) {
            return Some(refusal);
        }
        self.on_lost(late, QueueError::Refused(refusal));
        None
    }

    fn on_applied(&mut self, late: &LateChange, answer: &Answer) {
        if let (Some(predicted), Answer::Attr(attr)) = (late.terms.created, answer) {
            self.created.insert(predicted, Some(attr.inode));
        }
        // The name is free again, and no longer stands for a saved file.
        if let Some(replaced) = late.new_name().and_then(|name| self.saved.remove(&name)) {
            self.loss.saved.push(replaced);
        }
    }

    /// The change's file is in lost+found. `answer` is that to [`LateChange::diverted`].
    pub(crate) fn on_saved(&mut self, late: &LateChange, answer: &Answer, saved: SavedFile) {
        self.on_applied(late, answer);
        if let (Some(file), Answer::Attr(copy)) = (late.appended, answer) {
            self.short.insert(file.inode, Some(copy.inode));
            self.loss.sizes.insert(file.inode, file.size);
            self.loss.directories.extend(&late.directories);
        }
        self.add_saved(saved);
    }

    fn add_saved(&mut self, saved: SavedFile) {
        let unreachable = match saved.name.clone() {
            Some(name) => self.saved.insert(name, saved),
            None => Some(saved),
        };
        self.loss.saved.extend(unreachable);
    }

    pub(crate) fn on_lost(&mut self, late: &LateChange, cause: QueueError) {
        self.loss.changes.push((late.number, cause));
        self.loss.names.extend(late.names().into_iter().flatten());
        self.loss.inodes.extend(late.subject().into_iter().chain(late.terms.target));
        self.loss.directories.extend(&late.directories);
        if let Some(file) = late.appended {
            self.short.insert(file.inode, None);
            self.loss.sizes.insert(file.inode, file.size);
        } else if let Some(file) = late.terms.created {
            self.created.insert(file, None);
        } else {
            self.unnamed.extend(late.new_name().and(late.subject()));
            return;
        }
        self.damaged.extend(&late.directories);
    }

    pub(crate) fn finish(mut self) -> Loss {
        let mut loss = std::mem::take(&mut self.loss);
        loss.saved.extend(self.saved.into_values());
        for saved in &loss.saved {
            loss.inodes.insert(saved.file);
            loss.directories.extend(saved.name.as_ref().map(|(parent, _)| *parent));
            loss.names.extend(saved.name.clone());
        }
        loss
    }
}

impl Loss {
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.saved.is_empty()
    }
}

#[cfg(test)]
mod tests;
