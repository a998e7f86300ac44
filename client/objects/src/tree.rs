//! The directories on the path of a key. A PUT makes and marks those that it needs.

use crate::pruning::Removal;
use crate::request::{CALLER, Request, TRIES_MAX};
use crate::{Condition, Error, Location, Reply, Result};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Attr, FileKind, Name, Op, Refusal};

/// The permissions of a new inode. `umasked` counts only under a default ACL.
#[derive(Clone, Copy)]
pub(crate) struct NewMode {
    pub(crate) mode: u16,
    pub(crate) umasked: u16,
}

impl NewMode {
    pub(crate) const FILE: Self = Self { mode: 0o644, umasked: 0o022 };
    pub(crate) const DIRECTORY: Self = Self { mode: 0o755, umasked: 0o022 };

    pub(crate) fn mkdir(self, parent: InodeId, name: Name) -> Op {
        Op::Mkdir { parent, name, mode: self.mode, umasked: self.umasked, uid: CALLER.uid, gid: CALLER.gid }
    }
}

impl Request {
    pub(crate) async fn bucket(&self, name: &Name) -> Result<Attr> {
        self.find_kind(self.mount().root(), name, FileKind::Directory).await?.ok_or(Error::NoSuchBucket)
    }

    /// The bucket, and the following directories as far as they exist.
    pub(crate) async fn walk(&self, directories: &[Name]) -> Result<Vec<Attr>> {
        let mut walked = Vec::new();
        let mut parent = self.mount().root();
        for name in directories {
            let Some(directory) = self.find_kind(parent, name, FileKind::Directory).await? else { break };
            parent = directory.inode;
            walked.push(directory);
        }
        if walked.is_empty() { Err(Error::NoSuchBucket) } else { Ok(walked) }
    }

    /// The last of these directories, if all exist.
    pub(crate) async fn find_directory(&self, directories: &[Name]) -> Result<Option<InodeId>> {
        Ok(self.walk(directories).await?.get(directories.len() - 1).map(|last| last.inode))
    }

    /// Makes the directories of a key, and returns the last. `None` if a DELETE has removed one meanwhile.
    pub(crate) async fn make_parent(&self, location: &Location) -> Result<Option<Attr>> {
        let mut parent = self.bucket(&location.directories[0]).await?;
        for name in &location.directories[1..] {
            let Some(child) = self.make_directory(parent.inode, name).await? else { return Ok(None) };
            parent = child;
        }
        Ok(Some(parent))
    }

    /// Finds or makes a directory. `None` if it or its parent was removed meanwhile.
    async fn make_directory(&self, parent: InodeId, name: &Name) -> Result<Option<Attr>> {
        let mut found = self.find(parent, name).await?;
        if found.is_none() {
            match self.change(NewMode::DIRECTORY.mkdir(parent, name.clone())).await? {
                Ok(Answer::Attr(made)) => {
                    self.mark_implicit(&made).await?;
                    return Ok(Some(made));
                }
                Ok(_) | Err(Refusal::Exists) => found = self.find(parent, name).await?,
                Err(Refusal::Stale | Refusal::NotFound) => {}
                Err(refusal) => return Err(refusal.into()),
            }
        }
        match found {
            Some(found) if found.kind != FileKind::Directory => Err(Error::PathConflict),
            found => Ok(found),
        }
    }

    /// Makes something in the directory of a key. `create` returns `None` if that is gone. A refusal leaves no directory.
    pub(crate) async fn create_beside<'a, T>(
        &'a self,
        location: &Location,
        create: impl Fn(InodeId) -> Reply<'a, Option<T>>,
    ) -> Result<T> {
        let attempts = async {
            for _ in 0..TRIES_MAX {
                if let Some(parent) = self.make_parent(location).await?
                    && let Some(created) = create(parent.inode).await?
                {
                    return Ok(created);
                }
            }
            Err(Error::Contended)
        };
        let created = attempts.await;
        if created.as_ref().is_err_and(|error| !error.is_uncertain()) {
            let _ = self.prune(&location.directories, Removal::Unused).await;
        }
        created
    }

    pub(crate) async fn would_encrypt(&self, location: &Location) -> Result<bool> {
        let walked = self.walk(&location.directories).await?;
        self.is_encrypted(walked[walked.len() - 1].class).await
    }

    pub(crate) async fn delete(&self, location: &Location, condition: &Condition) -> Result<()> {
        self.unlink(location, condition).await?;
        let removal = if location.key().ends_with('/') { Removal::Named } else { Removal::Unused };
        // The key is gone, whatever becomes of its directories.
        let _ = self.prune(&location.directories, removal).await;
        Ok(())
    }

    async fn unlink(&self, location: &Location, condition: &Condition) -> Result<()> {
        for _ in 0..TRIES_MAX {
            let parent = self.find_directory(&location.directories).await?;
            let file = match parent {
                Some(parent) => self.find_kind(parent, &location.name, FileKind::Regular).await?,
                None => None,
            };
            let Ok(expected) = self.expectation(condition, file.as_ref()).await? else { continue };
            let (Some(parent), Some(_)) = (parent, file) else { return Ok(()) };
            let is_conditional = expected.is_some();
            match self.change(Op::Unlink { parent, name: location.name.clone(), expected }).await? {
                Ok(_) => return Ok(()),
                Err(Refusal::NotFound) if !is_conditional => return Ok(()),
                Err(Refusal::Conflict | Refusal::NotFound | Refusal::Stale | Refusal::IsDirectory) => {}
                Err(refusal) => return Err(error_of_change(refusal, condition)),
            }
        }
        Err(Error::Contended)
    }
}

/// The error for a refused rename or unlink.
pub(crate) fn error_of_change(refusal: Refusal, condition: &Condition) -> Error {
    if refusal == Refusal::Unsupported && *condition != Condition::None {
        return Error::NotImplemented(
            "a convergent volume cannot decide conditions; use the mode home or strong",
        );
    }
    refusal.into()
}
