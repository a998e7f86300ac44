//! Inode attributes, access checks and symlink targets.

use super::{FsError, HandleId, Mount, unexpected_reply};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{
    Access, Answer, Attr, AttrChange, Caller, InodeFlags, NewTime, Op, Query, Target, without_set_id,
};
use mooseng_core::plant;

impl Mount {
    pub async fn getattr(&self, caller: &Caller, inode: InodeId) -> Result<Attr, FsError> {
        // The kernel ends a read at this size.
        if self.may_miss_writes(inode) {
            let (attr, _) = Box::pin(self.open_again(inode)).await?;
            return Ok(self.current_attr(attr).await);
        }
        self.query_attr(caller, &Query::GetAttr { inode }).await
    }

    /// `through`: the file handle, for ftruncate and futimens.
    pub async fn setattr(
        &self,
        caller: &Caller,
        inode: InodeId,
        through: Option<HandleId>,
        change: AttrChange,
    ) -> Result<Attr, FsError> {
        through.map_or(Ok(()), |handle| self.files.check_own(handle))?;
        let file = through.and_then(|handle| self.files.get(handle).ok()).filter(|file| file.mode.write);
        let change = AttrChange { by_handle: file.is_some(), ..change };
        if let Some(attr) = self.set_mtime_by_commit(caller, inode, change).await? {
            return Ok(attr);
        }
        if change.atime.is_some() {
            self.access_times.forget(inode).await;
        }
        if change.mtime.is_some() || change.mode.is_some() || change.size.is_none() {
            // Flush earlier writes. A later commit could overwrite the time, clear new mode bits, or hit a
            // version conflict after an outage.
            let flushed = plant!("mtime-set-before-flush", self.open_files.try_flush(inode).await, Ok(()));
            // Data that wait for space would later replace the time and clear set-id bits. A truncation removes
            // them, or fails itself.
            let gives_set_id = change.mode.is_some_and(|mode| without_set_id(mode) != mode);
            if (change.mtime.is_some() || gives_set_id) && change.size.is_none() {
                flushed?;
            }
        }
        let Some(size) = change.size else { return self.set(caller, inode, change).await };
        // A queued truncation discards buffered data, even if the leader refuses it later.
        self.check_flags(inode, InodeFlags::IMMUTABLE.and(InodeFlags::APPEND_ONLY)).await?;
        // Order the truncation with local writes to the file.
        match file {
            Some(file) => file.open.truncate(caller, size).await?,
            None if plant!("resize-overtakes-writes", self.open_files.size(inode).is_some(), false) => {
                self.resize(caller, inode, size).await?
            }
            None => {
                let attr = self.set(caller, inode, change).await?;
                self.open_files.on_truncated(inode, size);
                return Ok(attr);
            }
        }
        let rest = AttrChange { size: None, ..change };
        if rest == (AttrChange { by_handle: rest.by_handle, ..AttrChange::default() }) {
            return self.getattr(&Caller::ROOT, inode).await;
        }
        self.set(caller, inode, rest).await
    }

    /// Lets the commit of buffered data carry an earlier mtime, which saves an archiver one log entry for each file.
    /// `None`: the change needs an entry of its own.
    async fn set_mtime_by_commit(
        &self,
        caller: &Caller,
        inode: InodeId,
        change: AttrChange,
    ) -> Result<Option<Attr>, FsError> {
        let AttrChange {
            mtime: Some(NewTime::At(mtime)),
            atime: None,
            mode: None,
            uid: None,
            gid: None,
            size: None,
            ..
        } = change
        else {
            return Ok(None);
        };
        let Some(committed) = self.cache().and_then(|cache| cache.attr(inode)) else { return Ok(None) };
        let user = self.export().map_or(caller.uid, |export| export.rule.squash_uid(caller.uid));
        let is_permitted =
            [Caller::ROOT.uid, committed.uid].contains(&user) && committed.flags == InodeFlags::NONE;
        // A commit would also take a later time as the ctime.
        if !is_permitted
            || mtime >= committed.ctime
            || !self.open_files.flush_with_mtime(inode, mtime).await?
        {
            return Ok(None);
        }
        let attr = self.getattr(caller, inode).await?;
        Ok((attr.mtime == mtime && attr.version > committed.version).then_some(attr))
    }

    async fn set(&self, caller: &Caller, inode: InodeId, change: AttrChange) -> Result<Attr, FsError> {
        self.change_attr(caller, &Op::SetAttr { inode, change }).await
    }

    /// Checks the caller's permissions, as access(2) does.
    pub async fn access(&self, caller: &Caller, inode: InodeId, access: Access) -> Result<(), FsError> {
        self.query_attr(caller, &Query::Access { inode, access }).await.map(|_| ())
    }

    pub async fn readlink(&self, caller: &Caller, inode: InodeId) -> Result<Target, FsError> {
        let at = self.env.clock().wall();
        let target = match self.sessions.query(caller, &Query::ReadLink { inode }).await? {
            Answer::Target(target) => target,
            other => return Err(unexpected_reply(&other)),
        };
        // The caller has looked up the link before, so its attributes are normally cached.
        if let Some(committed) = self.cache().and_then(|cache| cache.attr(inode)) {
            self.record_read(committed, at);
        }
        Ok(target)
    }
}
