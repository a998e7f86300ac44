//! Passes the requests of mounts and compaction workers through their [`Gate`], and ends revoked sessions.

use super::Gate;
use crate::FileStateMachine;
use crate::leases::Grant;
use crate::request::{ChangeReply, ClientState, PendingRead, ReadReply, ReadRequest};
use mooseng_core::id::{GroupId, InodeId, SessionId};
use mooseng_core::namespace::{Answer, AttrChange, Op, Query, Refusal};
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_meta_state::query::query;
use mooseng_meta_state::sessions::answered;

/// What a refused change names instead. In a volume it keeps its slot, whose outbox may have an earlier attempt.
fn unused_inode(op: &Op) -> InodeId {
    op.slot().volume().map_or(InodeId::UNUSED, |volume| InodeId::unused_in(volume.slot()))
}

impl FileStateMachine {
    /// Checks and rewrites a command. Returns the reply if it must not be proposed.
    pub(crate) fn confine_change(
        &self,
        kind: &mut CommandKind,
        client: &ClientState,
    ) -> Option<Result<ChangeReply, Denied>> {
        let requester = client.requester.as_deref()?;
        if !self.group.leads() {
            return Some(Err(self.group.not_leader()));
        }

        requester.expire_verdicts(|| self.group.now());
        let is_final = self.group.holds_lease() && !client.uncertain;
        let state = &self.group.state;
        let reply = |reply| Some(Ok(ChangeReply::cached(reply, state.applied())));
        let session = match &*kind {
            CommandKind::Mutate { session, .. } | CommandKind::CloseSession { session } => *session,
            CommandKind::Volume(step) if requester.is_gateway => step.session,
            _ => return Some(Err(Denied::Unavailable("only an operator may propose this".into()))),
        };
        // A deposed leader may not know a new session. Its answer about an older one is final.
        if !self.group.is_ready_leader() || session.0 >= state.next_session() {
            return Some(Err(Denied::Unavailable("the leader does not know the session yet".into())));
        }
        let Some(gate) = Gate::of_session(state, requester, session) else {
            return reply(Reply::UnknownSession);
        };
        let CommandKind::Mutate { sequence, op, caller, .. } = kind else { return None };
        if answered(state, session, *sequence).is_some() {
            return None;
        }
        let checked = gate.change(caller, op).and_then(|()| match *op {
            Op::SetClass { inode, class } => gate.choice(caller, inode, class, &self.known_groups.classes()),
            _ => Ok(()),
        });
        if requester.is_undecided() {
            return Some(Err(Denied::Overloaded));
        }
        gate.check_new_slices(op);
        if op.inodes()[0] != Some(unused_inode(op)) {
            requester.set_note(checked.err().and_then(|_| gate.note_of_change(session, caller, op)));
        }
        match checked.err()? {
            // These depend on the state, so another attempt may have passed. Then the log must decide: whichever
            // attempt is applied first gives the reply to both.
            Refusal::Stale | Refusal::AccessDenied if !is_final => {
                *op = Op::SetAttr { inode: unused_inode(op), change: AttrChange::default() };
                None
            }
            refusal => reply(Reply::Outcome { outcome: Err(refusal), index: state.applied() }),
        }
    }

    /// Would a parked change still pass? Its directory may have left the export meanwhile.
    pub(crate) fn is_still_confined(&self, kind: &CommandKind, client: &ClientState) -> bool {
        let (Some(requester), CommandKind::Mutate { session, op, caller, .. }) = (&client.requester, kind)
        else {
            return true;
        };
        requester.expire_verdicts(|| self.group.now());
        let gate = Gate::of_session(&self.group.state, requester, *session);
        gate.is_some_and(|gate| {
            let mut confined = op.clone();
            let passes = gate.change(&mut caller.clone(), &mut confined).is_ok() && !requester.is_undecided();
            // The gate shortens a batch instead of refusing it.
            passes && (!matches!(op, Op::Batch(_)) || confined == *op)
        }) || op.inodes()[0] == Some(unused_inode(op))
    }

    /// Checks and rewrites a read. Returns the reply if the gate decides it.
    pub(crate) fn confine_read(&self, read: &mut PendingRead) -> Option<ReadReply> {
        let (state, requester) = (&self.group.state, read.requester.as_deref()?);
        requester.expire_verdicts(|| self.group.now());
        let gate = match read.request {
            ReadRequest::Admit => Gate::new(state, requester),
            _ => Gate::of_session(state, requester, read.session),
        };
        let Some(gate) = gate else { return Some(ReadReply::UnknownSession) };
        let checked = gate.read(read.session, &mut read.request);
        requester.set_note(gate.note_of_read(read.session, &read.request, checked));
        if let (Ok(()), ReadRequest::Query { query: Query::Map { inode, offset, length }, .. }) =
            (checked, &mut read.request)
        {
            let Some(shown) = gate.map_length(*inode, *offset, *length) else {
                return Some(ReadReply::Mixed { inode: *inode, offset: *offset });
            };
            *length = shown;
        }
        let outcome = match (checked, &read.request) {
            (Err(refusal), _) => Err(refusal),
            (Ok(()), ReadRequest::Admit) => Ok(Answer::Done),
            // An export's root is its own parent.
            (Ok(()), ReadRequest::Query { caller, query: inner @ Query::Parent { directory }, .. })
                if gate.root() == state.alias_of(*directory).or(Some(*directory)) =>
            {
                query(state, caller, inner).map(|_| Answer::Parent(*directory))
            }
            (Ok(()), ReadRequest::Query { query: Query::Space { inode }, .. }) => gate.space(*inode),
            (Ok(()), _) => return None,
        };
        Some(ReadReply::Outcome(outcome, self.group.replica().applied(), Grant::default()))
    }

    /// Ends the sessions of revoked exports as soon as their leases have expired.
    pub(crate) fn evict_revoked(&mut self) {
        let state = &self.group.state;
        if state.layout.group() != GroupId::ROOT {
            return;
        }
        let revoked = state.exports.revoked_principals();
        let sessions: Vec<SessionId> = revoked.flat_map(|id| state.sessions.of_principal(id)).collect();
        for session in sessions {
            // Only a ready leader calls this, so it cannot fail.
            let _ = self.evict(session);
        }
    }
}
