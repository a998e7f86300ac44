//! Implements [`FileService`] over a session or another metadata client. Permissions were checked at open, so
//! these requests carry no caller identity.

use super::error::FileError;
use super::service::{Commit, Delegation, FileService, RangeCopy, RangeMap, Size};
use crate::{ClientError, Session};
use mooseng_core::env::Env;
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::{Answer, AttrChange, Op, Outcome, Query};
use std::future::Future;

/// Sends changes and queries to the metadata service on behalf of open files.
pub trait Metadata: Send + Sync + 'static {
    fn change(&self, op: &Op) -> impl Future<Output = Result<Outcome, ClientError>> + Send;

    fn ask(&self, query: &Query) -> impl Future<Output = Result<Outcome, ClientError>> + Send;

    /// See [`FileService::delegation`].
    fn delegation(&self, inode: InodeId) -> Option<Delegation>;
}

impl<E: Env> Metadata for Session<E> {
    async fn change(&self, op: &Op) -> Result<Outcome, ClientError> {
        Ok(self.mutate(op).await?.outcome)
    }

    async fn ask(&self, query: &Query) -> Result<Outcome, ClientError> {
        Ok(self.query(query).await?.outcome)
    }

    /// A session without a mount has close-to-open consistency.
    fn delegation(&self, _: InodeId) -> Option<Delegation> {
        Some(Delegation::CloseToOpen(u64::from(self.is_lost())))
    }
}

impl<M: Metadata> FileService for M {
    async fn grant(&self, inode: InodeId, count: u32) -> Result<Vec<SliceId>, FileError> {
        match self.change(&Op::GrantSlices { inode, count }).await?? {
            Answer::Slices { first, count } => {
                Ok((0..u64::from(count)).filter_map(|at| first.plus(at)).collect())
            }
            other => Err(unexpected_reply(&other)),
        }
    }

    async fn abandon(&self, slices: Vec<SliceId>) -> Result<(), FileError> {
        Ok(self.change(&Op::AbandonSlices { slices }).await?.map(drop)?)
    }

    async fn commit(&self, inode: InodeId, commit: Commit) -> Result<Size, FileError> {
        let Commit { slices, extents, mtime, terms } = commit;
        size(self.change(&Op::Commit { inode, slices, extents, mtime, terms }).await??)
    }

    fn delegation(&self, inode: InodeId) -> Option<Delegation> {
        Metadata::delegation(self, inode)
    }

    async fn map(&self, inode: InodeId, offset: u64, length: u64) -> Result<RangeMap, FileError> {
        match Metadata::ask(self, &Query::Map { inode, offset, length }).await?? {
            Answer::Map { attr, extents, slices, end } => {
                Ok(RangeMap { size: (&attr).into(), extents, slices, end })
            }
            other => Err(unexpected_reply(&other)),
        }
    }

    async fn truncate(&self, inode: InodeId, bytes: u64) -> Result<Size, FileError> {
        let change = AttrChange { size: Some(bytes), ..AttrChange::default() };
        size(self.change(&Op::SetAttr { inode, change }).await??)
    }

    async fn lengthen(&self, inode: InodeId, bytes: u64) -> Result<Size, FileError> {
        size(self.change(&Op::Lengthen { inode, size: bytes }).await??)
    }

    async fn copy_range(&self, inode: InodeId, copy: RangeCopy) -> Result<Size, FileError> {
        let RangeCopy { source, source_offset, offset, length } = copy;
        let op = Op::CopyRange { source, source_offset, inode, offset, length };
        size(self.change(&op).await??)
    }
}

fn size(answer: Answer) -> Result<Size, FileError> {
    match answer {
        Answer::Attr(attr) => Ok((&attr).into()),
        other => Err(unexpected_reply(&other)),
    }
}

/// An error, not a panic: the service may run another version, or be faulty.
fn unexpected_reply(answer: &Answer) -> FileError {
    FileError::Io { what: format!("unexpected reply from the metadata service: {answer:?}") }
}
