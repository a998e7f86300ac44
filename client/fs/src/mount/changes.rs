//! Changes of names and attributes, ordered after this mount's buffered writes.

use super::{FsError, Mount, attr};
use futures::future::join_all;
use mooseng_core::class::FileClass;
use mooseng_core::env::timeout;
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{Answer, Attr, Caller, Name, Op, Query, Refusal, Subject};
use std::time::Duration;

/// Max time that a change of a directory waits for unwritten changes in other groups, which may have no quorum.
pub(super) const OTHER_GROUPS_WAIT: Duration = Duration::from_secs(5);

impl Mount {
    /// Refuses a program's change of class that would take an inode out of the reach of its key.
    pub async fn check_keeps_key(&self, inode: InodeId, class: FileClass) -> Result<(), FsError> {
        let old = self.getattr(&Caller::ROOT, inode).await?.class;
        if old == class || self.open_files.store().keeps_key(old, class).await {
            return Ok(());
        }
        Err(Refusal::NotPermitted.into())
    }

    /// Makes a change that needs no handle. Data and locks change through the methods that take one.
    pub async fn change(&self, caller: &Caller, op: &Op) -> Result<Answer, FsError> {
        let attr = match op {
            Op::SetAttr { inode, change } => Box::pin(self.setattr(caller, *inode, None, *change)).await,
            // These affect no existing file.
            _ if matches!(op.shape().subject, Subject::NewDirectory | Subject::NewFile) => {
                self.change_attr(caller, op).await
            }
            Op::Link { inode, .. } => {
                Box::pin(self.open_files.flush(*inode)).await;
                self.change_attr(caller, op).await
            }
            Op::SetFlags { inode, flags } => {
                // Flags would refuse the commit of earlier writes, so these must not wait for space.
                Box::pin(self.open_files.try_flush(*inode)).await?;
                self.open_files.expect_flags(*inode, *flags);
                self.change_attr(caller, op).await.inspect(|attr| self.open_files.update_flags(attr))
            }
            Op::Rmdir { .. } => {
                Box::pin(self.check_rmdir(caller, op)).await?;
                return self.change_after_writes(caller, op).await;
            }
            _ => return self.change_after_writes(caller, op).await,
        };
        attr.map(Answer::Attr)
    }

    /// Like [`Self::change`], for an operation that replies with attributes.
    pub async fn change_inode(&self, caller: &Caller, op: &Op) -> Result<Attr, FsError> {
        attr(self.change(caller, op).await?)
    }

    pub(super) async fn change_attr(&self, caller: &Caller, op: &Op) -> Result<Attr, FsError> {
        let changed = attr(self.sessions.change(caller, op).await?)?;
        self.open_files.on_local_change(changed.inode, (&changed).into());
        Ok(self.current_attr(changed).await)
    }

    /// Flushes the files that `op` refers to by number or by name, and then sends it.
    async fn change_after_writes(&self, caller: &Caller, op: &Op) -> Result<Answer, FsError> {
        let mut written: Vec<_> = op.inodes().into_iter().flatten().collect();
        let [source, target] = op.names();
        for (entry, other) in [(source, target), (target, source)] {
            let Some((parent, name)) = entry else { continue };
            let Some(inode) = self.inode_to_flush(caller, parent, name).await? else { continue };
            written.push(inode);
            if let Some((new_parent, _)) = other.filter(|(new_parent, _)| *new_parent != parent)
                && inode.kind() == IdKind::Directory
            {
                Box::pin(self.flush_before_move(new_parent)).await?;
            }
        }
        written.retain(|inode| self.open_files.buffers_writes(*inode));
        // After an outage this change could overtake a commit, which would then fail with a version conflict.
        for inode in &written {
            Box::pin(self.open_files.flush(*inode)).await;
        }
        let answer = self.sessions.change(caller, op).await?;
        // The change created new versions of these files, usually already cached from the reply. Record them
        // as local, so that after a disconnect buffered writes are committed instead of discarded as
        // conflicting.
        for inode in written {
            if let Ok(Answer::Attr(now)) = self.sessions.query(&Caller::ROOT, &Query::GetAttr { inode }).await
            {
                self.open_files.on_local_change(inode, (&now).into());
            }
        }
        match answer {
            Answer::Attr(changed) => Ok(Answer::Attr(self.current_attr(changed).await)),
            other => Ok(other),
        }
    }

    /// Commits buffered data before a directory moves below a quota on bytes, so that the leader counts them. The mount
    /// does not know which files are in the directory, so it flushes all.
    async fn flush_before_move(&self, new_parent: InodeId) -> Result<(), FsError> {
        if self.open_files.unwritten_bytes() > 0
            && let [Some(_bytes), _] = self.tightest_limits(new_parent).await?
        {
            let flush = |inode| async move {
                if self.sessions.is_one_group(inode, new_parent) {
                    self.open_files.flush(inode).await;
                } else {
                    let _ = timeout(&self.env, OTHER_GROUPS_WAIT, self.open_files.flush(inode)).await;
                }
            };
            join_all(self.open_files.inodes().into_iter().map(flush)).await;
        }
        Ok(())
    }

    /// Resolves a name that is about to change. Asks the leader only if this mount has unwritten data.
    async fn inode_to_flush(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: &Name,
    ) -> Result<Option<InodeId>, FsError> {
        let cached = self.cache().and_then(|cache| cache.resolve(parent, name));
        if cached.is_some() || self.open_files.unwritten_bytes() == 0 {
            return Ok(cached);
        }
        let caller = self.sessions.on_behalf_of(caller);
        match self.sessions.query(&caller, &Query::Lookup { parent, name: name.clone() }).await {
            Err(FsError::Refused(_)) => Ok(None),
            answer => Ok(Some(attr(answer?)?.inode)),
        }
    }
}
