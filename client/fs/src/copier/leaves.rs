//! Copies all of a plan but its directories. One worker gets all names of a file, so hard links need no lock.

use super::flags::Reminder;
use super::place::Recent;
use super::plan::{Folder, SourceFile};
use super::{Copier, Files, Found, NewInode, Status, Task, interrupted, unless};
use crate::mount::FsError;
use mooseng_core::namespace::{FileKind, InodeFlags, Name, Refusal};
use mooseng_core::{plant, probe};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Max files that a worker takes at once. The kernel lets only one thread create names in a directory.
const BATCH_FILES_MAX: usize = 16;
const COMPARED_BYTES: usize = 1 << 20;

/// A name of the target.
struct TargetName<'a, N> {
    folder: &'a Folder<N>,
    name: &'a Name,
}

struct Leaf<'a, N> {
    at: TargetName<'a, N>,
    source: &'a SourceFile<N>,
}

/// The files that stay in the target, by the numbers that they may stand for.
type Present<'a, N> = BTreeMap<u64, Vec<TargetName<'a, N>>>;

/// The file of the target that further names of a source become links to.
struct Original<N> {
    source: Status,
    copy: Found<N>,
}

struct Worker<N> {
    source: Option<Recent<N>>,
    target: Option<Recent<N>>,
    original: Option<Original<N>>,
    /// That of the last name.
    reminder: Option<Reminder>,
}

/// The names of each file, in the order of the plan.
fn by_file<N>(plan: &[Folder<N>]) -> Vec<Vec<Leaf<'_, N>>> {
    let mut files: Vec<Vec<Leaf<'_, N>>> = Vec::new();
    let mut indexes = BTreeMap::new();
    for folder in plan {
        for (name, source) in &folder.work.leaves {
            let leaf = Leaf { at: TargetName { folder, name }, source };
            let index = *indexes.entry(source.number).or_insert(files.len());
            match files.get_mut(plant!("copier-splits-hard-links", index, usize::MAX)) {
                Some(names) => names.push(leaf),
                None => files.push(vec![leaf]),
            }
        }
    }
    files
}

fn present<N>(plan: &[Folder<N>]) -> Present<'_, N> {
    let mut present = Present::new();
    for folder in plan {
        for (number, name) in &folder.work.present {
            present.entry(*number).or_default().push(TargetName { folder, name });
        }
    }
    present
}

impl<F: Files> Copier<'_, F> {
    pub(super) async fn copy_leaves(&self, plan: &[Folder<F::Node>]) {
        let mut files = by_file(plan);
        // Workers in one group share its commits and its read barriers.
        files.sort_by_key(|names| {
            let Leaf { at, source } = &names[0];
            (at.folder.target.get().map(|target| target.status.group), source.place.status.group)
        });
        let present = present(plan);
        let batch = (files.len() / (4 * F::WORKERS)).clamp(1, BATCH_FILES_MAX);
        let copies = self.all(files.chunks(batch).map(|batch| self.copy_batch(batch, &present)));
        copies.await;
    }

    async fn copy_batch(&self, files: &[Vec<Leaf<'_, F::Node>>], present: &Present<'_, F::Node>) {
        let mut worker = Worker { source: None, target: None, original: None, reminder: None };
        for names in files {
            let mut reminders = Vec::new();
            for leaf in names {
                if self.has_stopped() {
                    return;
                }
                let result = self.copy_leaf(leaf, names.len() > 1, present, &mut worker).await;
                self.check_name(&leaf.at, result);
                reminders.extend(worker.reminder.take().map(|reminder| (leaf.at.folder, reminder)));
            }
            // Flags forbid further links.
            if let Some(Original { source, copy }) = worker.original.take()
                && reminders.is_empty()
            {
                let result = self.copy_flags(&source, &copy.node).await;
                self.check_name(&names[0].at, result);
            }
            for (folder, reminder) in reminders {
                self.follow_reminder(folder, &reminder).await;
            }
        }
    }

    fn check_name(&self, at: &TargetName<'_, F::Node>, result: Result<(), FsError>) {
        self.check(&at.folder.path, Some(at.name), result);
    }

    pub(super) async fn open_source(
        &self,
        file: &SourceFile<F::Node>,
        recent: &mut Option<Recent<F::Node>>,
    ) -> Result<Arc<Found<F::Node>>, FsError> {
        let place = self.open_again(&file.place, recent).await?;
        match &file.name {
            Some(name) => self.files.find(&place, name).await.map(Arc::new),
            None => Ok(place),
        }
    }

    async fn copy_leaf(
        &self,
        leaf: &Leaf<'_, F::Node>,
        has_links: bool,
        present: &Present<'_, F::Node>,
        worker: &mut Worker<F::Node>,
    ) -> Result<(), FsError> {
        let at = &leaf.at;
        let Some(target) = at.folder.target.get() else { return Ok(()) };
        let source = self.open_source(leaf.source, &mut worker.source).await?;
        let directory = self.open_again(target, &mut worker.target).await?;
        let is_final =
            plant!("copier-writes-under-final-name", self.is_hidden(at.folder), self.task != Task::Rollback);
        let name = if is_final { at.name.clone() } else { self.temporary_name(at.name) };
        if worker.original.as_ref().is_none_or(|original| original.source.inode != source.status.inode) {
            worker.original = self.find_original(&source, leaf.source.number, present).await?;
        }
        if !self.link(worker.original.as_ref(), &directory, &name).await? {
            let copy = self.create_like(&source, &directory, &name, is_final).await?;
            let inode = copy.status.inode;
            if let Err(error) = self.fill(at, &source, copy).await {
                self.give_up(at, &directory, &name, error).await;
                return Ok(());
            }
            if has_links || source.status.flags != InodeFlags::NONE {
                let copy = self.files.find(&directory, &name).await?;
                worker.original =
                    (copy.status.inode == inode).then_some(Original { source: source.status, copy });
            }
        }
        if !is_final && let Err(error) = self.rename(&directory, &name, at.name, worker).await {
            self.give_up(at, &directory, &name, error).await;
            return Ok(());
        }
        self.report().copied += 1;
        Ok(())
    }

    /// Removes an unfinished file. If that fails, its tree must not get the final name.
    async fn give_up(
        &self,
        at: &TargetName<'_, F::Node>,
        directory: &Found<F::Node>,
        name: &Name,
        error: FsError,
    ) {
        let stays = self.files.remove(&directory.node, name, false).await.is_err();
        // One damaged file must not keep the others from their user.
        let is_damage = matches!(error, FsError::Io { .. }) && !matches!(self.task, Task::Clone(_));
        let is_fatal = stays || self.task.is_ended_by(&error) && !is_damage;
        self.fail(&at.folder.path, Some(at.name), is_fatal, error);
    }

    async fn rename(
        &self,
        directory: &Found<F::Node>,
        from: &Name,
        to: &Name,
        worker: &mut Worker<F::Node>,
    ) -> Result<(), FsError> {
        if let Some(Original { source, copy }) = &worker.original {
            worker.reminder = self.remind(directory, to, copy.status.inode, source.flags).await?;
        }
        let replaces = self.task == Task::Rollback;
        match self.files.rename(&directory.node, from, to, replaces).await {
            Err(FsError::Refused(Refusal::NotPermitted)) if replaces => {
                self.remove_leaf(directory, to).await?;
                self.files.rename(&directory.node, from, to, replaces).await
            }
            result => result,
        }
    }

    /// Returns false if the name needs a copy of its own.
    async fn link(
        &self,
        original: Option<&Original<F::Node>>,
        directory: &Found<F::Node>,
        name: &Name,
    ) -> Result<bool, FsError> {
        let Some(original) = original else { return Ok(false) };
        match self.files.link(&original.copy.node, &directory.node, name).await {
            Err(FsError::Refused(
                Refusal::CrossesVolumes
                | Refusal::CrossesClasses
                | Refusal::TooManyLinks
                | Refusal::NotPermitted
                | Refusal::NotFound,
            )) => Ok(false),
            result => result.map(|()| true),
        }
    }

    async fn create_like(
        &self,
        source: &Found<F::Node>,
        directory: &Found<F::Node>,
        name: &Name,
        is_hidden: bool,
    ) -> Result<Found<F::Node>, FsError> {
        let Status { kind, mode, rdev, .. } = source.status;
        let new = match kind {
            // This saves most files a change of their mode.
            FileKind::Regular if is_hidden => NewInode::File { mode: mode & 0o777 | 0o600 },
            FileKind::Regular => NewInode::File { mode: 0o600 },
            FileKind::Symlink => NewInode::Symlink(self.files.read_link(&source.node).await?),
            FileKind::Directory => return Err(Refusal::IsDirectory.into()),
            _ => NewInode::Special { kind, rdev },
        };
        let made = self.files.create(directory, name, &new).await?;
        // Another user may have put something else under the name, to become its owner.
        let is_blank =
            !matches!(new, NewInode::Special { .. }) || made.status.mode == 0 && made.status.rdev == rdev;
        if made.status.kind == kind && made.status.links == 1 && is_blank {
            Ok(made)
        } else {
            Err(Refusal::Exists.into())
        }
    }

    async fn fill(
        &self,
        at: &TargetName<'_, F::Node>,
        source: &Found<F::Node>,
        copy: Found<F::Node>,
    ) -> Result<(), FsError> {
        if source.status.kind == FileKind::Regular {
            match self.copy_class(&source.status, &copy.node, &copy.status).await {
                Err(error) if self.task.is_ended_by(&error) => return Err(error),
                result => self.check_name(at, result),
            }
            if source.status.size > 0 {
                self.files.copy_data(source, &copy.node).await?;
            }
        }
        let refused = self.copy_attributes(source, &copy.node, &copy.status).await?;
        self.check_name(at, refused);
        self.files.close(copy.node).await
    }

    /// Finds the source itself under a name that was not removed, or its copy by an earlier restore.
    async fn find_original(
        &self,
        source: &Found<F::Node>,
        number: u64,
        present: &Present<'_, F::Node>,
    ) -> Result<Option<Original<F::Node>>, FsError> {
        let keys = [source.status.inode, number];
        let candidates = Vec::from_iter(keys.iter().filter_map(|key| present.get(key)).flatten());
        for at in candidates {
            let Some(target) = at.folder.target.get() else { continue };
            let directory = self.open(target).await?;
            let Some(copy) = unless(Refusal::NotFound, self.files.find(&directory, at.name).await)? else {
                continue;
            };
            let is_source = copy.status.inode == source.status.inode && copy.status.resembles(&source.status);
            if is_source || unless(Refusal::AccessDenied, self.is_copy(source, &copy).await)? == Some(true) {
                probe!("the copier links to a file that was there");
                return Ok(Some(Original { source: source.status, copy }));
            }
        }
        Ok(None)
    }

    /// Is a live file as a snapshot has it? If only its links have changed, a copy would part it from those outside.
    pub(super) async fn may_stay(
        &self,
        old: &Found<F::Node>,
        live: &Found<F::Node>,
    ) -> Result<bool, FsError> {
        if old.status.inode != live.status.inode {
            return Ok(false);
        }
        if plant!("rollback-keeps-changed-file", old.status.is_unchanged(&live.status), true) {
            return Ok(true);
        }
        let [then, now] = [old.status, live.status]
            .map(|status| (status.uid, status.gid, status.class, status.flags, status.blocks));
        let is_equal = async {
            Ok(self.is_copy(old, live).await?
                && self.xattrs(&old.node, &old.status).await?
                    == self.xattrs(&live.node, &live.status).await?)
        };
        Ok(live.status.links > 1
            && then == now
            && unless(Refusal::AccessDenied, is_equal.await)? == Some(true))
    }

    async fn is_copy(&self, source: &Found<F::Node>, copy: &Found<F::Node>) -> Result<bool, FsError> {
        let user = self.files.user();
        let has_owner = (copy.status.uid, copy.status.gid) == (source.status.uid, source.status.gid)
            || copy.status.uid == user && user != 0;
        if !has_owner
            || !copy.status.resembles(&source.status)
            || self.access_acl(source).await? != self.access_acl(copy).await?
        {
            return Ok(false);
        }
        if source.status.kind == FileKind::Symlink {
            return Ok(self.files.read_link(&source.node).await? == self.files.read_link(&copy.node).await?);
        }
        let mut compared = 0;
        while compared < source.status.size {
            if self.has_stopped() {
                return Err(interrupted());
            }
            let in_source = self.files.next_data(&source.node, compared).await?;
            let in_copy = self.files.next_data(&copy.node, compared).await?;
            let Some(offset) = in_source.into_iter().chain(in_copy).min() else { break };
            compared = offset + COMPARED_BYTES as u64;
            let wanted = self.files.read(&source.node, offset, COMPARED_BYTES).await?;
            if wanted != self.files.read(&copy.node, offset, COMPARED_BYTES).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
