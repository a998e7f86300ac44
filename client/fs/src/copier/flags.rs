//! Flags forbid a rename, so a copy gets them after its name. In between, a *reminder* beside it lets a repeat set them.
//!
//! A reminder is a symbolic link to `INODE:FLAGS`, with a temporary name. No other user can forge or change it.

use super::plan::Folder;
use super::{Attribute, Copier, Entry, Files, Found, NewInode, Task, is_temporary, temporary, unless};
use crate::mount::FsError;
use mooseng_core::namespace::{FileKind, InodeFlags, Name, Refusal, Target};
use std::collections::BTreeSet;

/// A name whose inode may still lack its flags.
pub(super) struct Reminder {
    name: Name,
    inode: u64,
    flags: InodeFlags,
}

impl<F: Files> Copier<'_, F> {
    fn reminder_name(&self, name: &Name, inode: u64) -> Name {
        temporary::name(temporary::purpose(self.files.user(), name), inode)
    }

    /// Call this before `inode` gets `name`. The repeat of a rollback needs no reminder, because it compares everything.
    pub(super) async fn remind(
        &self,
        directory: &Found<F::Node>,
        name: &Name,
        inode: u64,
        flags: InodeFlags,
    ) -> Result<Option<Reminder>, FsError> {
        if flags == InodeFlags::NONE || self.task == Task::Rollback {
            return Ok(None);
        }
        let link = NewInode::Symlink(Target::new(format!("{inode}:{}", flags.bits()).into_bytes())?);
        self.files.create(directory, &self.reminder_name(name, inode), &link).await?;
        Ok(Some(Reminder { name: name.clone(), inode, flags }))
    }

    /// What earlier runs have left for these entries of a directory.
    pub(super) async fn find_reminders(
        &self,
        directory: &Found<F::Node>,
        entries: &[Entry],
        are_all: bool,
    ) -> Result<Vec<Reminder>, FsError> {
        let listed =
            BTreeSet::from_iter(entries.iter().map(|entry| &entry.name).filter(|name| is_temporary(name)));
        let mut reminders = Vec::new();
        for Entry { name, number, .. } in entries {
            if are_all && (listed.is_empty() || !listed.contains(&self.reminder_name(name, *number))) {
                continue;
            }
            let link = self.files.find(directory, &self.reminder_name(name, *number)).await;
            let Some(link) = unless(Refusal::NotFound, link)? else { continue };
            if link.status.kind == FileKind::Symlink && link.status.uid == self.files.user() {
                let flags = flags_for(*number, &self.files.read_link(&link.node).await?);
                reminders.extend(flags.map(|flags| Reminder { name: name.clone(), inode: *number, flags }));
            }
        }
        Ok(reminders)
    }

    /// Sets the flags if the inode has got the name, and removes the reminder.
    pub(super) async fn follow_reminder(&self, folder: &Folder<F::Node>, reminder: &Reminder) {
        let result = self.set_reminded_flags(folder, reminder).await;
        self.check(&folder.path, Some(&reminder.name), result);
    }

    async fn set_reminded_flags(&self, folder: &Folder<F::Node>, reminder: &Reminder) -> Result<(), FsError> {
        let Some(target) = folder.target.get() else { return Ok(()) };
        let directory = self.open(target).await?;
        let copy = unless(Refusal::NotFound, self.files.find(&directory, &reminder.name).await)?;
        let mut refused = Ok(());
        if let Some(copy) = copy.filter(|copy| copy.status.inode == reminder.inode) {
            match self.files.set(&copy.node, Attribute::Flags(reminder.flags)).await {
                Err(error) if self.task.is_ended_by(&error) => return Err(error),
                result => refused = result,
            }
        }
        self.files
            .remove(&directory.node, &self.reminder_name(&reminder.name, reminder.inode), false)
            .await?;
        refused
    }
}

fn flags_for(inode: u64, target: &Target) -> Option<InodeFlags> {
    let bits = str::from_utf8(target.as_bytes()).ok()?.strip_prefix(&format!("{inode}:"))?;
    InodeFlags::new(bits.parse().ok()?)
}
