//! A queue whose tenure has ended. Its changes stay in it, and its inodes dirty, until all are committed late.

use super::Queue;
use crate::write_behind::{LateChange, Loss, Opens};
use futures::channel::oneshot;
use mooseng_core::delegation::LocalAction;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Op, RenameMode};
use mooseng_core::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Phase {
    #[default]
    InTime,
    Late,
    /// It takes so long that other changes of the group no longer wait for it.
    Overtaken,
}

/// Does the change succeed for only one of several programs that want its name?
pub(super) fn is_exclusive(op: &Op, opens: Opens) -> bool {
    match op {
        Op::Create { .. } => opens != Opens::Any,
        Op::Mkdir { .. } | Op::Symlink { .. } | Op::Mknod { .. } | Op::Link { .. } => true,
        Op::Rename { mode, .. } => *mode == RenameMode::Keep,
        _ => false,
    }
}

impl Queue {
    /// Max time for which a late queue holds up the calls that need none of its changes.
    pub(crate) const LATE_WAIT_MAX: Duration = Duration::from_secs(1);

    pub(crate) fn is_late(&self) -> bool {
        self.phase != Phase::InTime
    }

    /// Gives up the tenure, and returns the changes. The caller clears the cache under the same lock.
    pub(crate) fn begin_late(&mut self) -> Vec<LateChange> {
        self.tenure = 0;
        self.held.clear();
        self.wanted.clear();
        self.stale.clear();
        if !self.is_late() {
            self.phase = Phase::Late;
        }
        let numbered = self.changes.iter().zip(self.answered + 1..);
        let changes = numbered.map(|(queued, number)| LateChange {
            number,
            change: queued.change.clone(),
            terms: queued.terms,
            versions: queued.inodes.iter().copied().zip(queued.versions.iter().copied()).collect(),
            directories: queued.directories.clone(),
            appended: match &queued.change.action {
                LocalAction::Append(append) => {
                    self.dirty.last_change(append.inode).and_then(|last| last.attr)
                }
                LocalAction::Op { .. } => None,
            },
        });
        changes.collect()
    }

    pub(crate) fn allow_overtaking(&mut self) {
        self.phase = Phase::Overtaken;
        self.end_flushes(|flush| flush.may_overtake);
    }

    /// The versions that programs have seen of the dirty inodes.
    pub(crate) fn predicted_versions(&self) -> BTreeMap<InodeId, u64> {
        let version = |inode| Some((inode, self.dirty.last_change(inode)?.attr?.version));
        self.dirty_inodes().into_iter().filter_map(version).collect()
    }

    /// Empties the queue, and ends its flushes. The loss must be on record.
    pub(crate) fn end_late(&mut self, loss: &Loss) {
        self.totals.late_changes += self.changes.len() as u64;
        self.totals.lost_changes += (loss.changes.len() + loss.saved.len()) as u64;
        self.unregistered.retain(|file, _| !loss.inodes.contains(file));
        self.answered = self.last_number();
        self.changes.clear();
        self.bytes = 0;
        self.upload_bytes = 0;
        self.dirty.forget(self.answered);
        self.phase = Phase::InTime;
        self.writes_wait_until = None;
        self.end_flushes(|_| true);
    }

    /// A write may rely on a lock file that is still queued. If the tenure may have ended, it must wait to learn whether
    /// another mount has taken that name. But the group may have no quorum, so this also returns a limit.
    pub(crate) fn flush_before_write(
        &mut self,
        has_lease: bool,
        now: Instant,
    ) -> Option<(Instant, oneshot::Receiver<()>)> {
        let is_protected = has_lease && !self.is_late() && self.status.protects(self.tenure);
        if is_protected || !self.changes.iter().any(|queued| queued.terms.is_exclusive) {
            return None;
        }
        let until = *self.writes_wait_until.get_or_insert(now + Self::LATE_WAIT_MAX);
        if now < until { Some((until, self.flush()?)) } else { None }
    }
}
