//! Range operations on open files: fallocate, seeking data and holes, and copying by reference.

use super::files::READ_TRIES;
use super::{FsError, HandleId, Mount, attr, unexpected_reply};
use crate::write_behind::Opens;
use mooseng_core::extent::{FileExtent, INLINE_BYTES_MAX};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Attr, Caller, Op, Query, Refusal, SET_GID, SET_UID};
use mooseng_core::plant;

/// The mode of fallocate(2).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reserve {
    /// Extends the file to cover the range. Fails if there is certainly no space for the new bytes.
    Grow,
    /// Has no visible effect: no space is reserved.
    Keep,
    /// The range reads as zeros, the size stays.
    Punch,
    /// Zeroes the range and extends the file to cover it.
    Zero,
}

/// SEEK_DATA or SEEK_HOLE of lseek(2).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Seek {
    Data,
    Hole,
}

/// File bytes covered by one extent map query.
const MAP_BYTES: u64 = 1 << 30;

/// The combined result of the attempts to copy one range.
#[derive(Default)]
struct CopyAttempts {
    /// The source's version before the last attempt.
    version: Option<u64>,
    /// The most bytes that any attempt copied.
    copied: u64,
}

impl CopyAttempts {
    /// Is an attempt needed? A copy is repeated only if the source changed, because another client may have
    /// overwritten the target since.
    fn is_due(&mut self, version: u64) -> bool {
        self.version.replace(version) != Some(version)
    }

    /// Bytes copied by an earlier attempt stay in the target, even if the source is shorter now.
    fn add(&mut self, copied: u64) {
        self.copied = self.copied.max(copied);
    }
}

impl Mount {
    /// Implements fallocate(2). It clears set-id bits unless the caller is root.
    pub async fn reserve(
        &self,
        caller: &Caller,
        handle: HandleId,
        offset: u64,
        length: u64,
        mode: Reserve,
    ) -> Result<(), FsError> {
        let file = self.files.get(handle)?;
        if !file.mode.write {
            return Err(FsError::BadHandle);
        }
        let end = offset.checked_add(length).filter(|_| length > 0);
        let end = end.ok_or(FsError::Refused(Refusal::Invalid))?;
        file.open.check_not_replaced()?;
        // Growth comes first: if a quota or a lack of space refuses it, the data must still be there.
        if matches!(mode, Reserve::Grow | Reserve::Zero) {
            // Another client may have truncated the file.
            let query = Query::GetAttr { inode: file.open.inode() };
            let committed = attr(self.sessions.query(&Caller::ROOT, &query).await?)?;
            plant!("fallocate-uses-stale-size", file.open.update((&committed).into()), ());
            let size = file.open.size();
            if end > size {
                self.check_space(committed.class, end - size.max(offset)).await?;
                file.open.lengthen(caller, end).await?;
            }
        }
        if matches!(mode, Reserve::Punch | Reserve::Zero) {
            // Earlier writes must be committed before the punch.
            file.open.commit().await?;
            let inode = file.open.inode();
            let op = Op::Punch { inode, offset, length };
            let (outcome, _) =
                self.sessions.mutate(caller, &op, &[file.open.replacements], Opens::No).await?;
            let attr = attr(outcome?)?;
            self.open_files.on_local_change(inode, (&attr).into());
        } else if !caller.is_root() || self.sessions.is_squashed() {
            let Attr { mode, .. } = self.getattr(caller, file.open.inode()).await?;
            if mode & (SET_UID | SET_GID) != 0 {
                file.open.lengthen(caller, 0).await?;
            }
        }
        Ok(())
    }

    /// Copies up to `length` bytes by reference (copy_file_range(2)). Returns the number copied, or 0 at the
    /// end of the source. Like a write, clears set-id bits unless the caller is root.
    ///
    /// [`Refusal::Unsupported`]: the caller reads and writes the bytes instead.
    pub async fn copy_range(
        &self,
        caller: &Caller,
        (source, offset): (HandleId, u64),
        (target_handle, target_offset): (HandleId, u64),
        length: u64,
    ) -> Result<u64, FsError> {
        let at = self.env.clock().wall();
        let (source, target) = (self.files.get(source)?, self.files.get(target_handle)?);
        if !source.mode.read || !target.mode.write {
            return Err(FsError::BadHandle);
        }
        let inode = target.open.inode();
        self.check_locks(source.open.inode(), &source.lockers)?;
        self.check_locks(inode, &target.lockers)?;
        if target.mode.append {
            // Only a lease shows the current flags.
            self.lease_pages(target_handle).await?;
            self.check_flags(inode, target.mode.flags_against_overwrite()).await?;
        }
        // As a write, a small copy into a new file needs no commit of its own.
        let is_small = (1..=u64::from(INLINE_BYTES_MAX))
            .contains(&length.min(source.open.size().saturating_sub(offset)));
        if is_small && self.sessions.with_queue(inode, |queue| queue.may_append(inode)) {
            return Err(Refusal::Unsupported.into());
        }
        // An interrupted caller keeps its cached pages of the target, although the copy may take effect.
        self.sessions.pages().invalidate(inode);
        let is_same = source.open.inode() == inode;
        let sharing_epoch = || self.sessions.sharing_epoch(source.open.inode());
        let mut attempts = CopyAttempts::default();
        for _ in 0..READ_TRIES {
            self.prepare_access(&source).await?;
            self.prepare_access(&target).await?;
            if !attempts.is_due(source.open.version()) {
                break;
            }
            let delegated = source.open.is_delegated();
            let epoch = sharing_epoch();
            let copied =
                source.open.copy_range(caller, offset, (&target.open, target_offset), length).await?;
            attempts.add(copied);
            // As with reads, a new leader may have delegated the source to another client. A copy within one
            // file is safe: that client writes back before the file changes.
            if delegated || is_same && copied > 0 || sharing_epoch() == epoch {
                break;
            }
        }
        self.record_file_read(&source, at);
        Ok(attempts.copied)
    }

    /// The first data or hole offset at or after `from`; `None` past the end of the file.
    pub async fn seek(&self, handle: HandleId, from: u64, whence: Seek) -> Result<Option<u64>, FsError> {
        let file = self.files.get(handle)?;
        self.prepare_access(&file).await?;
        plant!("seek-misses-buffered-writes", file.open.commit().await?, ());
        let map = |query: Query| async move { self.sessions.query(&Caller::ROOT, &query).await };
        seek_by_maps(file.open.inode(), from, whence, map).await
    }
}

/// Seeks in a file whose queries `map` answers.
pub(crate) async fn seek_by_maps<F: Future<Output = Result<Answer, FsError>>>(
    inode: InodeId,
    from: u64,
    whence: Seek,
    map: impl Fn(Query) -> F,
) -> Result<Option<u64>, FsError> {
    let mut at = from;
    loop {
        let query = Query::Map { inode, offset: at, length: MAP_BYTES };
        let (attr, extents, end) = match map(query).await? {
            Answer::Map { attr, extents, end, .. } => (attr, extents, end),
            other => return Err(unexpected_reply(&other)),
        };
        if at >= attr.size {
            return Ok(None);
        }
        match seek_in(&extents, at, end.min(attr.size), whence) {
            Some(found) => return Ok(Some(found)),
            None if end >= attr.size => {
                return Ok((whence == Seek::Hole).then_some(attr.size));
            }
            None if end > at => at = end,
            None => return Err(FsError::Io { what: "the extent map covers no bytes".to_owned() }),
        }
    }
}

/// The first data or hole offset in `from..to`, given the range's sorted extents.
fn seek_in(extents: &[FileExtent], from: u64, to: u64, whence: Seek) -> Option<u64> {
    let mut at = from;
    for extent in extents {
        let data = extent.offset.max(from);
        match whence {
            Seek::Data => return (data < to).then_some(data),
            Seek::Hole if data > at => return Some(at),
            Seek::Hole => at = extent.end().max(at),
        }
    }
    (whence == Seek::Hole && at < to).then_some(at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::{SliceId, Slot};

    /// Another client truncates the source after the first attempt, and a leader change forces a second
    /// attempt.
    #[test]
    fn a_retried_copy_reports_the_longest_attempt() {
        let mut attempts = CopyAttempts::default();
        assert!(attempts.is_due(7));
        attempts.add(5_000);
        assert!(attempts.is_due(8), "the source was truncated");
        attempts.add(0);
        assert!(!attempts.is_due(8), "the source is unchanged");
        assert_eq!(attempts.copied, 5_000);
    }

    #[test]
    fn data_and_holes_are_found() {
        let slice = SliceId::new(0, Slot::default(), 1).unwrap();
        let extent = |offset, length| FileExtent { offset, length, slice, slice_offset: 0 };
        let extents = [extent(10, 10), extent(20, 5), extent(40, 10)];
        for (from, data, hole) in [(0, Some(10), Some(0)), (10, Some(10), Some(25)), (24, Some(20), Some(25))]
        {
            let rest: Vec<_> = extents.iter().copied().filter(|extent| extent.end() > from).collect();
            let data = data.map(|data: u64| data.max(from));
            assert_eq!(seek_in(&rest, from, 60, Seek::Data), data, "data from {from}");
            assert_eq!(seek_in(&rest, from, 60, Seek::Hole), hole, "a hole from {from}");
        }
        assert_eq!(seek_in(&extents[2..], 45, 50, Seek::Hole), None, "nothing but data up to the end");
        assert_eq!(seek_in(&extents[2..], 45, 60, Seek::Hole), Some(50));
        assert_eq!(seek_in(&[], 50, 60, Seek::Data), None);
    }
}
