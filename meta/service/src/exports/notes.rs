//! Describes for the audit log what an export has refused, and the opens of an export with the option `audit`.

use super::Gate;
use crate::request::ReadRequest;
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::{Access, Caller, Name, Op, Query, Refusal};
use mooseng_net::proto::audit::{AuditNote, NoteKind, NotedName};

impl Gate<'_> {
    pub(super) fn note_of_change(&self, session: SessionId, caller: &Caller, op: &Op) -> Option<AuditNote> {
        let shape = op.shape();
        let mut names =
            Vec::from_iter(shape.names.iter().flatten().map(|(parent, name)| entry(*parent, name)));
        if names.is_empty() {
            names.extend(shape.inodes[0].map(itself));
        }
        Some(AuditNote { action: op.name().to_owned(), names, ..self.note(session, Some(caller))? })
    }

    pub(super) fn note_of_read(
        &self,
        session: SessionId,
        request: &ReadRequest,
        checked: Result<(), Refusal>,
    ) -> Option<AuditNote> {
        match request {
            ReadRequest::Open { is_ahead: true, .. } if checked == Err(Refusal::NotPermitted) => None,
            ReadRequest::Open { caller, inode, access, writes, .. } => {
                if checked.is_ok() && !self.export?.rule.audit {
                    return None;
                }
                let modes = [
                    (access.contains(Access::READ), "read"),
                    (*writes || access.contains(Access::WRITE), "write"),
                    (access.contains(Access::EXECUTE), "execute"),
                ];
                let modes = Vec::from_iter(modes.iter().filter(|(is_set, _)| *is_set).map(|(_, mode)| *mode));
                Some(AuditNote {
                    kind: NoteKind::Open.into(),
                    action: "open".to_owned(),
                    detail: modes.join(" "),
                    names: vec![itself(*inode)],
                    ..self.note(session, Some(caller))?
                })
            }
            _ if checked.is_ok() => None,
            ReadRequest::Query { caller, query, .. } => self.note_of_query(session, caller, query),
            ReadRequest::LockWait(wait) => Some(AuditNote {
                action: "lock".to_owned(),
                names: vec![itself(wait.inode)],
                ..self.note(session, None)?
            }),
            _ => None,
        }
    }

    pub(super) fn note_of_query(
        &self,
        session: SessionId,
        caller: &Caller,
        query: &Query,
    ) -> Option<AuditNote> {
        let action = match query {
            Query::Lookup { .. } => "lookup",
            Query::Map { .. } => "read",
            Query::ReadDir { .. } => "readdir",
            Query::ReadLink { .. } => "readlink",
            Query::GetXattr { .. } | Query::ListXattr { .. } => "getxattr",
            _ => "stat",
        };
        let name = match query {
            Query::Lookup { parent, name } => entry(*parent, name),
            _ => itself(query.inode()),
        };
        Some(AuditNote { action: action.to_owned(), names: vec![name], ..self.note(session, Some(caller))? })
    }

    /// `None` for a worker, whose jobs often become stale.
    fn note(&self, session: SessionId, caller: Option<&Caller>) -> Option<AuditNote> {
        let rule = self.export?.rule;
        let uid = caller.map(|caller| rule.squash_uid(caller.uid));
        Some(AuditNote { kind: NoteKind::Denied.into(), uid, session: session.0, ..AuditNote::default() })
    }
}

fn entry(parent: InodeId, name: &Name) -> NotedName {
    NotedName { inode: parent.raw(), name: name.as_bytes().to_vec().into() }
}

fn itself(inode: InodeId) -> NotedName {
    NotedName { inode: inode.raw(), ..NotedName::default() }
}
