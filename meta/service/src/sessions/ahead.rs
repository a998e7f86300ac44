//! Refuses an open ahead that would wait, or disturb another session. One that passes is an ordinary open.

use crate::FileStateMachine;
use crate::leases::Grant;
use crate::request::{PendingRead, ReadReply, ReadRequest};
use crate::slots::handover::Handover;
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::{Answer, FileKind, Refusal};
use mooseng_core::probe;
use mooseng_core::time::Instant;

impl FileStateMachine {
    /// The final reply to an open ahead, unless the open may go on.
    pub(crate) fn refuse_ahead(
        &mut self,
        read: &PendingRead,
        result: &ReadReply,
        now: Instant,
    ) -> Option<ReadReply> {
        let ReadRequest::Open { inode, is_ahead: true, .. } = read.request else { return None };
        let ReadReply::Outcome(Ok(Answer::Attr(attr)), index, _) = result else {
            return Some(result.clone());
        };
        if attr.kind == FileKind::Regular && attr.links > 0 && !self.is_busy_for(read.session, inode, now) {
            return None;
        }
        probe!("a busy file is not opened ahead");
        Some(ReadReply::Outcome(Err(Refusal::Locked), *index, Grant::default()))
    }

    fn is_busy_for(&mut self, session: SessionId, file: InodeId, now: Instant) -> bool {
        let leases = &mut self.leasing.table;
        leases.has_inherited_leases(now)
            || self.opens.unattached().any(|other| leases.may_hold(other))
            || leases.is_touched(file)
            || leases.is_contended(file)
            || self.opens.has_writer(file)
            || self.group.state.is_locked(file)
            || Handover::covers(self.handover.as_ref(), file)
            || self.closed_directory(Some(session), file).is_some()
    }
}
