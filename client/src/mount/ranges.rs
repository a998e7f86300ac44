//! Ranges of open files: room, holes and where they are, and copies by reference.

use super::files::READ_TRIES;
use super::{FsError, Handle, Mount, attr, surprise};
use mooseng_core::env::{Clock, Env};
use mooseng_core::extent::FileExtent;
use mooseng_core::namespace::{Answer, Caller, Op, Query, Refusal};
use mooseng_core::plant;

/// What is to be done with a range (fallocate(2)).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reserve {
    /// The file is at least as long as the range reaches. Refused if there is certainly no space for what is new.
    Grow,
    /// Nothing that anybody sees: room is not set aside.
    Keep,
    /// The range reads as zeros, the size stays.
    Punch,
    /// The range reads as zeros, and the file is at least as long as it reaches.
    Zero,
}

/// What is looked for in a file (lseek(2)).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Seek {
    Data,
    Hole,
}

/// How much of a map is asked for at once.
const MAP_BYTES: u64 = 1 << 30;

/// What several attempts to copy one range have come to.
#[derive(Default)]
struct Attempts {
    /// Of the source, as it was known before the last attempt.
    version: Option<u64>,
    /// The most that one of them has copied.
    copied: u64,
}

impl Attempts {
    /// Is the range still to be copied? Not again if nobody has changed the source since: another client may have written
    /// over the copy by now.
    fn is_due(&mut self, version: u64) -> bool {
        self.version.replace(version) != Some(version)
    }

    /// What an earlier attempt has copied stays in the target, though the source may be shorter now.
    fn add(&mut self, copied: u64) {
        self.copied = self.copied.max(copied);
    }
}

impl<E: Env> Mount<E> {
    /// Clears set-id bits, as a write does, unless root asks.
    pub async fn reserve(
        &self,
        caller: &Caller,
        handle: Handle,
        offset: u64,
        length: u64,
        what: Reserve,
    ) -> Result<(), FsError> {
        let file = self.files.get(handle)?;
        if !file.mode.write {
            return Err(FsError::BadHandle);
        }
        let end = offset.checked_add(length).filter(|_| length > 0);
        let end = end.ok_or(FsError::Refused(Refusal::Invalid))?;
        if matches!(what, Reserve::Punch | Reserve::Zero) {
            // What was written before must not come after.
            plant!("punch-overtakes-writes", file.open.fsync().await?, ());
            let inode = file.open.inode();
            let op = Op::Punch { inode, offset, length };
            let attr = attr(self.sessions.change(&Caller::ROOT, &op).await?)?;
            self.open_files.changed_here(inode, (&attr).into());
        }
        if matches!(what, Reserve::Grow | Reserve::Zero) {
            // Others may have cut it since it was last looked at here.
            let query = Query::GetAttr { inode: file.open.inode() };
            let told = attr(self.sessions.ask(&Caller::ROOT, &query).await?)?;
            plant!("reserve-believes-an-old-length", file.open.learn((&told).into()), ());
            let size = file.open.size();
            if end > size {
                self.check_space(told.class, end - size.max(offset)).await?;
                file.open.lengthen(end).await?;
            }
        }
        if !caller.is_root() {
            self.drop_privileges(file.open.inode()).await?;
        }
        Ok(())
    }

    /// Copies up to `length` bytes of an open file by reference (copy_file_range(2)). Returns how many were copied;
    /// 0: the source ends before. Clears set-id bits, as a write does, unless root asks.
    ///
    /// [`Refusal::Unsupported`]: the caller reads and writes the bytes instead.
    pub async fn copy_range(
        &self,
        caller: &Caller,
        (source, offset): (Handle, u64),
        (target, target_offset): (Handle, u64),
        length: u64,
    ) -> Result<u64, FsError> {
        let at = self.env.clock().wall();
        let (source, target) = (self.files.get(source)?, self.files.get(target)?);
        if !source.mode.read || !target.mode.write {
            return Err(FsError::BadHandle);
        }
        let inode = target.open.inode();
        self.check_locks(source.open.inode(), &source.lockers)?;
        self.check_locks(inode, &target.lockers)?;
        // A caller that is interrupted keeps what it has cached of the target, though the copy may take effect.
        self.sessions.pages().doubt(inode);
        let is_same = source.open.inode() == inode;
        let mut attempts = Attempts::default();
        for _ in 0..READ_TRIES {
            self.prepare_access(&source).await?;
            self.prepare_access(&target).await?;
            if !attempts.is_due(source.open.version()) {
                break;
            }
            let (delegated, standing) = (source.open.is_delegated(), self.sessions.standing());
            let copied = source.open.copy_range(offset, (&target.open, target_offset), length).await?;
            attempts.add(copied);
            // As for a read: another leader may have delegated the source to another client. Before a change of the file
            // itself, that client has written back.
            if delegated || is_same && copied > 0 || self.sessions.standing() == standing {
                break;
            }
        }
        let copied = attempts.copied;
        self.file_was_read(&source, at);
        if copied > 0 && !caller.is_root() {
            self.drop_privileges(inode).await?;
        }
        Ok(copied)
    }

    /// The first offset at or after `from` with what is sought; `None` behind the end of the file.
    pub async fn seek(&self, handle: Handle, from: u64, what: Seek) -> Result<Option<u64>, FsError> {
        let file = self.files.get(handle)?;
        self.prepare_access(&file).await?;
        plant!("seek-misses-what-is-unwritten", file.open.fsync().await?, ());
        let inode = file.open.inode();
        let mut at = from;
        loop {
            let query = Query::Map { inode, offset: at, length: MAP_BYTES };
            let (attr, extents, end) = match self.sessions.ask(&Caller::ROOT, &query).await? {
                Answer::Map { attr, extents, end, .. } => (attr, extents, end),
                other => return Err(surprise(&other)),
            };
            if at >= attr.size {
                return Ok(None);
            }
            match sought(&extents, at, end.min(attr.size), what) {
                Some(found) => return Ok(Some(found)),
                None if end >= attr.size => return Ok((what == Seek::Hole).then_some(attr.size)),
                None if end > at => at = end,
                None => return Err(FsError::Io { what: "a map that says nothing".to_owned() }),
            }
        }
    }
}

/// The first offset of `from..to` with what is sought, by the extents of the range in order.
fn sought(extents: &[FileExtent], from: u64, to: u64, what: Seek) -> Option<u64> {
    let mut at = from;
    for extent in extents {
        let data = extent.offset.max(from);
        match what {
            Seek::Data => return (data < to).then_some(data),
            Seek::Hole if data > at => return Some(at),
            Seek::Hole => at = extent.end().max(at),
        }
    }
    (what == Seek::Hole && at < to).then_some(at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::{SliceId, Slot};

    /// Another client cuts the source after the first attempt, and a leader that did not know that it is open here makes
    /// the second one necessary.
    #[test]
    fn what_any_attempt_has_copied_counts() {
        let mut attempts = Attempts::default();
        assert!(attempts.is_due(7));
        attempts.add(5_000);
        assert!(attempts.is_due(8), "it was cut");
        attempts.add(0);
        assert!(!attempts.is_due(8), "nobody has changed it since");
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
            assert_eq!(sought(&rest, from, 60, Seek::Data), data, "data from {from}");
            assert_eq!(sought(&rest, from, 60, Seek::Hole), hole, "a hole from {from}");
        }
        assert_eq!(sought(&extents[2..], 45, 50, Seek::Hole), None, "nothing but data up to the end");
        assert_eq!(sought(&extents[2..], 45, 60, Seek::Hole), Some(50));
        assert_eq!(sought(&[], 50, 60, Seek::Data), None);
    }
}
