//! Makes, empties and finishes the directories of a plan.

use super::plan::Folder;
use super::temporary::{self, UNFINISHED_MODE};
use super::{Attribute, Copier, Entry, Files, Found, NewInode, Task, unless};
use crate::mount::FsError;
use mooseng_core::namespace::{InodeFlags, Name, Refusal};
use std::sync::atomic::Ordering::Relaxed;

const PRIVATE_MODE: u16 = 0o700;

#[derive(Clone, Copy)]
enum Step {
    Prepare,
    MoveBack,
    Finish,
    Publish,
    Discard,
}

/// The folders that change, by depth.
fn levels<N>(plan: &[Folder<N>]) -> Vec<Vec<&Folder<N>>> {
    let levels = plan.chunk_by(|one, next| one.path.len() == next.path.len());
    levels.map(|level| level.iter().filter(|folder| folder.changes).collect()).collect()
}

impl<F: Files> Copier<'_, F> {
    pub(super) async fn prepare_directories(&self, plan: &[Folder<F::Node>]) {
        self.opened.store(0, Relaxed);
        for mut level in levels(plan) {
            self.take_step(plan, &level, Step::Prepare).await;
            let mut obsolete = Vec::new();
            for &folder in &level {
                obsolete.extend(folder.work.obsolete.iter().map(|name| (folder, name)));
            }
            let removals =
                self.all(obsolete.into_iter().map(|(folder, name)| self.remove_obsolete(folder, name)));
            removals.await;
            level.retain(|folder| !folder.work.moves.is_empty());
            self.take_step(plan, &level, Step::MoveBack).await;
        }
    }

    /// Goes upwards, because the final mode of a directory may shut the copier out, or let others in.
    pub(super) async fn finish_directories(&self, plan: &[Folder<F::Node>]) {
        let mut levels = levels(plan);
        while let Some(mut level) = levels.pop() {
            self.take_step(plan, &level, Step::Finish).await;
            level.retain(|folder| self.has_temporary_name(plan, folder));
            self.take_step(plan, &level, Step::Publish).await;
            self.take_step(plan, &level, Step::Discard).await;
        }
    }

    /// Can only this user reach the names in it? A rollback works in place, because its repeat compares everything.
    pub(super) fn is_hidden(&self, folder: &Folder<F::Node>) -> bool {
        folder.is_new && self.task != Task::Rollback
    }

    fn has_temporary_name(&self, plan: &[Folder<F::Node>], folder: &Folder<F::Node>) -> bool {
        self.is_hidden(folder) && !plan[folder.parent].is_new
    }

    pub(super) fn temporary_name(&self, name: &Name) -> Name {
        temporary::name(temporary::purpose(self.files.user(), name), self.run)
    }

    async fn take_step(&self, plan: &[Folder<F::Node>], folders: &[&Folder<F::Node>], step: Step) {
        let steps = self.all(folders.iter().map(|folder| self.step(plan, folder, step)));
        steps.await;
    }

    async fn step(&self, plan: &[Folder<F::Node>], folder: &Folder<F::Node>, step: Step) {
        let parent = &plan[folder.parent];
        let result = match step {
            Step::Discard => self.discard(parent, folder).await,
            _ if self.has_stopped() => return,
            Step::Prepare if folder.is_new => self.make(plan, folder).await,
            Step::Prepare => self.reuse(folder).await,
            Step::MoveBack => self.move_back(folder).await,
            Step::Finish => self.finish(plan, folder).await,
            Step::Publish => self.publish(parent, folder).await,
        };
        self.check(&folder.path, None, result);
    }

    async fn make(&self, plan: &[Folder<F::Node>], folder: &Folder<F::Node>) -> Result<(), FsError> {
        let parent = &plan[folder.parent];
        let Some((above, name)) = parent.target.get().zip(folder.path.last()) else { return Ok(()) };
        let (name, mode) = match self.has_temporary_name(plan, folder) {
            true => (self.temporary_name(name), UNFINISHED_MODE),
            false => (name.clone(), PRIVATE_MODE),
        };
        let directory = self.open(above).await?;
        let made = self.files.create(&directory, &name, &NewInode::Directory { mode }).await?;
        if !parent.is_new {
            // Another user may have put something else under the name.
            if !made.status.is_directory() || !self.files.list(&made.node).await?.is_empty() {
                return Err(Refusal::Exists.into());
            }
            self.make_private(&made, mode).await?;
        }
        if let Some(model) = folder.origin.model() {
            // Its files inherit the class.
            let result = self.copy_class(&model.status, &made.node, &made.status).await;
            self.check(&folder.path, None, result);
        }
        folder.target.get_or_init(|| self.place(above, Some(&name), made));
        self.report().copied += 1;
        Ok(())
    }

    /// In a rollback, neither the old nor the new entries may show under the permissions of the others.
    async fn reuse(&self, folder: &Folder<F::Node>) -> Result<(), FsError> {
        let (Task::Rollback, Some(model), Some(target)) =
            (self.task, folder.origin.model(), folder.target.get())
        else {
            return Ok(());
        };
        let directory = self.open(target).await?;
        self.make_writable(&directory).await?;
        let model = self.open(model).await?;
        if !self.have_same_permissions(&model, &directory).await? {
            self.make_private(&directory, PRIVATE_MODE).await?;
        }
        Ok(())
    }

    async fn make_private(&self, directory: &Found<F::Node>, mode: u16) -> Result<(), FsError> {
        let user = self.files.user();
        self.report().has_closed = self.task == Task::Rollback;
        if directory.status.uid != user {
            // An export may squash this user.
            let owner = Attribute::Owner { uid: Some(user), gid: None };
            unless(Refusal::NotPermitted, self.files.set(&directory.node, owner).await)?;
        } else if directory.status.mode & 0o1777 == mode {
            return Ok(());
        }
        self.files.set(&directory.node, Attribute::Mode(mode)).await
    }

    pub(super) async fn make_writable(&self, directory: &Found<F::Node>) -> Result<(), FsError> {
        if directory.status.flags != InodeFlags::NONE {
            self.files.set(&directory.node, Attribute::Flags(InodeFlags::NONE)).await?;
        }
        let mode = directory.status.mode | PRIVATE_MODE;
        if mode != directory.status.mode {
            unless(Refusal::NotPermitted, self.files.set(&directory.node, Attribute::Mode(mode)).await)?;
        }
        Ok(())
    }

    async fn finish(&self, plan: &[Folder<F::Node>], folder: &Folder<F::Node>) -> Result<(), FsError> {
        let Some(target) = folder.target.get() else { return Ok(()) };
        let directory = self.open(target).await?;
        if let Some(model) = folder.origin.model()
            && (folder.is_new || self.task == Task::Rollback)
        {
            let source = self.open(model).await?;
            let current = self.files.status(&directory.node).await?;
            let class = self.copy_class(&source.status, &directory.node, &current).await;
            self.check(&folder.path, None, class);
            let refused = self.copy_attributes(&source, &directory.node, &current).await?;
            self.check(&folder.path, None, refused);
            // Flags forbid a rename.
            if !self.has_temporary_name(plan, folder) {
                let flags = self.copy_flags(&source.status, &directory.node).await;
                self.check(&folder.path, None, flags);
            }
        }
        // Each group has its own queue, so the rename of the top could otherwise outlive these changes in a crash.
        self.files.sync(&directory.node).await
    }

    async fn publish(&self, parent: &Folder<F::Node>, folder: &Folder<F::Node>) -> Result<(), FsError> {
        let Some((above, name)) = parent.target.get().zip(folder.path.last()) else { return Ok(()) };
        let Some((target, model)) = folder.target.get().zip(folder.origin.model()) else { return Ok(()) };
        let inode = self.open(target).await?.status.inode;
        let above = self.open(above).await?;
        let reminder = self.remind(&above, name, inode, model.status.flags).await?;
        let renamed = self.files.rename(&above.node, &self.temporary_name(name), name, false).await;
        if let Some(reminder) = reminder {
            self.follow_reminder(parent, &reminder).await;
        }
        renamed
    }

    /// Removes a tree that has not got its final name, unless it may have the last copy of a file.
    async fn discard(&self, parent: &Folder<F::Node>, folder: &Folder<F::Node>) -> Result<(), FsError> {
        let Some((above, name)) = parent.target.get().zip(folder.path.last()) else { return Ok(()) };
        let Some(target) = folder.target.get() else { return Ok(()) };
        let above = self.open(above).await?;
        let name = self.temporary_name(name);
        let left = unless(Refusal::NotFound, self.files.find(&above, &name).await)?;
        let Some(left) = left.filter(|left| left.status.inode == target.status.inode) else { return Ok(()) };
        if self.last_early_purge().await? <= self.known_purge {
            return self.remove_tree(&above, name, left).await;
        }
        let kept = Name::new(format!("partly-restored-{}", left.status.inode))?;
        self.files.rename(&above.node, &name, &kept, false).await?;
        self.report().kept.push(parent.path.iter().cloned().chain([kept]).collect());
        Ok(())
    }

    async fn remove_obsolete(&self, folder: &Folder<F::Node>, name: &Name) {
        if !self.has_stopped() {
            let result = self.remove_name(folder, name.clone()).await;
            self.check(&folder.path, Some(name), result);
        }
    }

    async fn remove_name(&self, folder: &Folder<F::Node>, mut name: Name) -> Result<(), FsError> {
        let Some(target) = folder.target.get() else { return Ok(()) };
        let directory = self.open(target).await?;
        let found = self.files.find(&directory, &name).await?;
        if !found.status.is_directory() {
            return self.remove_leaf(&directory, &name).await;
        }
        if let Some(purpose) = temporary::purpose_of(&name) {
            // If the other run still lives, it must not give the final name to half a tree.
            let taken = temporary::name(purpose, self.run ^ found.status.inode);
            self.files.rename(&directory.node, &name, &taken, false).await?;
            name = taken;
        }
        self.remove_tree(&directory, name, found).await
    }

    /// Never enters a volume, of which no snapshot outside has a copy.
    async fn remove_tree(
        &self,
        parent: &Found<F::Node>,
        name: Name,
        top: Found<F::Node>,
    ) -> Result<(), FsError> {
        let mut open = vec![(self.begin_removal(parent, &top).await?, name, top)];
        while let Some((mut entries, name, directory)) = open.pop() {
            if self.task == Task::Rollback && self.has_stopped() {
                break;
            }
            let Some(entry) = entries.pop() else {
                drop(directory);
                let above = open.last().map_or(parent, |(_, _, above)| above);
                self.files.remove(&above.node, &name, true).await?;
                self.report().removed += 1;
                continue;
            };
            let mut below = None;
            if entry.is_directory {
                let found = self.files.find(&directory, &entry.name).await?;
                below = Some((self.begin_removal(&directory, &found).await?, entry.name, found));
            } else {
                self.remove_leaf(&directory, &entry.name).await?;
            }
            open.push((entries, name, directory));
            open.extend(below);
        }
        Ok(())
    }

    async fn begin_removal(
        &self,
        parent: &Found<F::Node>,
        directory: &Found<F::Node>,
    ) -> Result<Vec<Entry>, FsError> {
        if !directory.status.is_directory() {
            return Err(Refusal::NotDirectory.into());
        }
        if directory.status.volume != parent.status.volume {
            return Err(Refusal::VolumeRoot.into());
        }
        self.make_writable(directory).await?;
        self.files.list(&directory.node).await
    }

    /// Also removes a file with flags. Its other names keep them.
    pub(super) async fn remove_leaf(&self, directory: &Found<F::Node>, name: &Name) -> Result<(), FsError> {
        if unless(Refusal::NotPermitted, self.files.remove(&directory.node, name, false).await)?.is_none() {
            let file = self.files.find(directory, name).await?;
            if file.status.flags == InodeFlags::NONE {
                return Err(Refusal::NotPermitted.into());
            }
            self.files.set(&file.node, Attribute::Flags(InodeFlags::NONE)).await?;
            let removed = self.files.remove(&directory.node, name, false).await;
            if removed.is_err() || file.status.links > 1 {
                self.copy_flags(&file.status, &file.node).await?;
            }
            removed?;
        }
        self.report().removed += 1;
        Ok(())
    }
}
