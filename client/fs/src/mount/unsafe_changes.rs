//! In a `strong` volume, the changes of a file that is being written wait for the other regions once, at `fsync` or
//! `close`.
//!
//! Only this mount sees them earlier, because the leader holds back every read of the file. Such a read is also the
//! wait. A region gives up changes only in a resync, and that counts as a replacement of every file.

use super::sessions::MountSessions;
use crate::ClientError;
use crate::file::{Delegation, FileError, FileService};
use crate::write_behind::WriteBehind;
use futures::future::join_all;
use mooseng_core::extent::total_length;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Caller, Op, Outcome, Query};
use mooseng_core::{limit, probe};

/// A larger commit waits, so that a fast writer builds no backlog in front of other programs.
const UNSAFE_BYTES_MAX: u64 = 1 << 20;
const UNSAFE_FILES_MAX: usize = 1_024;

/// A file that is open for writing, under this delegation.
#[derive(Clone, Copy)]
pub(super) struct UnsyncedFile {
    inode: InodeId,
    delegation: Delegation,
}

impl MountSessions {
    /// The file of an operation that need not wait for other regions.
    pub(super) fn unsynced_file(&self, op: &Op) -> Option<UnsyncedFile> {
        op.shared_volume()?;
        let inode = match op {
            Op::SetAttr { inode, change } if change.size.is_none() => *inode,
            Op::Commit { inode, extents, terms, .. } if terms.delegated_since != 0 => {
                let bytes = total_length(extents);
                (bytes <= UNSAFE_BYTES_MAX).then_some(*inode)?
            }
            _ => return None,
        };
        let may_wait_later = self.with_state(|state| {
            state.mode != WriteBehind::Off && state.unsafe_files.len() < limit!(UNSAFE_FILES_MAX, 1)
        });
        if !may_wait_later || self.holds().is_read_only(inode) || self.is_forwarding(inode) {
            return None;
        }
        Some(UnsyncedFile { inode, delegation: self.delegation(inode)? })
    }

    pub(super) async fn on_unsafe_change(
        &self,
        file: UnsyncedFile,
        outcome: &Outcome,
    ) -> Result<(), ClientError> {
        let Ok(Answer::Attr(attr)) = outcome else { return Ok(()) };
        probe!("a change returns before most regions have it");
        self.with_state(|state| {
            let known = state.unsafe_files.entry(file.inode).or_insert(attr.into());
            known.version = known.version.max(attr.version);
        });
        if self.delegation(file.inode) == Some(file.delegation) {
            return Ok(());
        }
        // The reply may show another mount's change, too.
        self.wait_until_safe(file.inode).await
    }

    /// Returns when most regions have the file's changes. If those are lost, all of its handles fail.
    pub(super) async fn wait_until_safe(&self, inode: InodeId) -> Result<(), ClientError> {
        let Some(changed) = self.with_state(|state| state.unsafe_files.get(&inode).copied()) else {
            return Ok(());
        };
        let query = &Query::GetAttr { inode };
        let read = self.retry(|session| async move { session.query_committed(&Caller::ROOT, query).await });
        let is_kept = match read.await? {
            Ok(Answer::Attr(attr)) => attr.replacements == changed.replacements,
            _ => false,
        };
        let lost = ClientError::Refused {
            what: "the volume was resynced before most regions had the file's changes".to_owned(),
        };
        if !is_kept && let Some(files) = self.open_files() {
            files.undo([inode], &FileError::from(lost.clone()));
        }
        self.with_state(|state| {
            if !is_kept || state.unsafe_files.get(&inode) == Some(&changed) {
                state.unsafe_files.remove(&inode);
            }
        });
        if is_kept { Ok(()) } else { Err(lost) }
    }

    pub(super) async fn wait_until_all_safe(&self) -> Result<(), ClientError> {
        let files = self.with_state(|state| Vec::from_iter(state.unsafe_files.keys().copied()));
        join_all(files.into_iter().map(|inode| self.wait_until_safe(inode))).await.into_iter().collect()
    }
}
