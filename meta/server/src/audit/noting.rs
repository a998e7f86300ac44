//! Wraps all services of a server, and notes the calls that operators make and those that are denied.

use super::note_of;
use crate::{MetaServer, Result};
use mooseng_core::codec::Field;
use mooseng_core::identity::{Principal, Role, Roles};
use mooseng_core::plant;
use mooseng_net::proto::audit::{AuditNote, NoteKind};
use mooseng_net::proto::regions::gateway_methods::OPERATE;
use mooseng_net::proto::regions::volumes_methods::{CALL_VOLUME, FEDERATE};
use mooseng_net::rpc::{Call, CallReply, Code, Handler, Incoming, Method, Status};
use mooseng_volume::{FederationRequest, VolumeRequest};
use std::fmt::Debug;
use std::sync::Arc;

#[derive(Clone)]
pub(crate) struct Noting<H> {
    pub(crate) server: Arc<MetaServer>,
    pub(crate) services: H,
}

/// The note of a running call. It is made on drop, because an aborted call may have had its effect.
struct PendingNote<'a> {
    server: &'a MetaServer,
    note: Option<Box<AuditNote>>,
}

impl PendingNote<'_> {
    fn finish(mut self, failure: Option<&Status>) {
        // The caller repeats these at another server.
        self.note.take_if(|_| {
            failure.is_some_and(|status| matches!(status.code, Code::NotLeader | Code::WrongGroup))
        });
        if let Some(note) = &mut self.note {
            note.error = failure.map(|status| status.message.clone()).unwrap_or_default();
        }
    }
}

impl Drop for PendingNote<'_> {
    fn drop(&mut self) {
        if let Some(note) = self.note.take() {
            self.server.notes.push(*note);
        }
    }
}

/// The note of a call by which an operator changes something.
fn note_of_change(number: u32, Incoming { call, message, body }: &Incoming) -> Option<Box<AuditNote>> {
    let caller = &call.who.as_ref()?.principal;
    if caller.role() == Role::Gateway
        && number == FEDERATE.number
        && let Ok(FederationRequest::CheckOperator { name, order: Some(order) }) = Field::from_bytes(body)
    {
        let operator = Principal::new(Role::Operator, &name).ok()?;
        let detail = format!("through {caller}: {order}");
        let note = note_of(call, NoteKind::Call, OPERATE.name);
        return Some(Box::new(AuditNote { principal: operator.to_string(), detail, ..note }));
    }
    if caller.role() != Role::Operator {
        return None;
    }
    let method = Method::numbered(number)?;
    let detail = if number == FEDERATE.number {
        let Ok(FederationRequest::Command(command)) = Field::from_bytes(body) else { return None };
        variant_name(&command)
    } else if number == CALL_VOLUME.number {
        let Ok(VolumeRequest::Command(command)) = Field::from_bytes(body) else { return None };
        variant_name(&command)
    } else {
        method.noted?(message.clone())?
    };
    let error = "the caller has stopped waiting; the call may have had its effect".to_owned();
    Some(Box::new(AuditNote { detail, error, ..note_of(call, NoteKind::Call, method.name) }))
}

/// Leaves out the fields, which may be secret.
fn variant_name(command: &impl Debug) -> String {
    format!("{command:?}").chars().take_while(char::is_ascii_alphanumeric).collect()
}

impl<H: Handler> Handler for Noting<H> {
    fn serves(&self, method: u32) -> bool {
        self.services.serves(method)
    }

    fn is_high_priority(&self, method: u32) -> bool {
        self.services.is_high_priority(method)
    }

    fn callers(&self, method: u32) -> Roles {
        self.services.callers(method)
    }

    fn on_denied(&self, method: u32, call: &Call, status: &Status) {
        let name = Method::numbered(method).map_or("unknown", |method| method.name);
        self.server
            .notes
            .note(AuditNote { error: status.message.clone(), ..note_of(call, NoteKind::Denied, name) });
    }

    async fn handle(&self, method: u32, incoming: Incoming) -> Result<CallReply> {
        let call = incoming.call.clone();
        let mut note = plant!("operator-calls-unnoted", note_of_change(method, &incoming), None);
        if let Some(note) = &mut note {
            note.time = self.server.wall().0;
        }
        let mut pending = PendingNote { server: &self.server, note };
        let result = self.services.handle(method, incoming).await;
        if let Err(status @ Status { code: Code::Denied, .. }) = &result {
            pending.note = None;
            self.on_denied(method, &call, status);
        }
        pending.finish(result.as_ref().err());
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_net::proto::METHODS;
    use mooseng_net::proto::history::{CreateSnapshotRequest, history_methods};
    use mooseng_net::proto::slot_moves::{SlotBalanceRequest, slot_moves_methods};
    use prost::Message;

    #[test]
    fn each_method_that_only_operators_call_is_noted_unless_it_reads() {
        let reading = ["List", "Find", "Read", "Check", "Locate", "Diff"];
        for method in METHODS.concat() {
            let (_, name) = method.name.split_once('.').unwrap();
            if method.callers == Roles::of(&[Role::Operator]) && method.served_by.contains(Role::Meta) {
                let reads = reading.iter().any(|verb| name.starts_with(verb));
                assert_eq!(method.noted.is_some(), !reads, "{name}: see `noted` in options.proto");
            }
        }
    }

    #[test]
    fn a_note_has_only_the_listed_fields() {
        let snapshot = CreateSnapshotRequest { name: "a\nb".into(), nonce: 7, root: None };
        let describe = history_methods::CREATE_SNAPSHOT.noted.unwrap();
        assert_eq!(describe(snapshot.encode_to_vec().into()).unwrap(), r#"name="a\nb""#);
        let describe = slot_moves_methods::BALANCE.noted.unwrap();
        let notes = [None, Some(false)].map(|on| describe(SlotBalanceRequest { on }.encode_to_vec().into()));
        assert_eq!(notes, [None, Some("on=false".to_owned())]);
    }
}
