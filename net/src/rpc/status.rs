//! RPC errors and how callers should react to them.

use crate::proto::rpc::{StatusCode, StatusDetail};
use crate::proto::slots::SlotOwner;
use mooseng_core::env::Address;

/// Why a server failed a call.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, strum::FromRepr)]
#[repr(i32)]
pub enum Code {
    /// The server is overloaded: retry later.
    Overloaded = StatusCode::Overloaded as i32,
    /// Another server is the leader: retry there.
    NotLeader = StatusCode::NotLeader as i32,
    /// The server is starting, stopping or without quorum: retry here or elsewhere.
    Unavailable = StatusCode::Unavailable as i32,
    /// The deadline passed while the call was in flight.
    Deadline = StatusCode::Deadline as i32,
    /// The request is invalid; the message names the field.
    Invalid = StatusCode::Invalid as i32,
    /// The session does not exist or has expired. This is permanent.
    UnknownSession = StatusCode::UnknownSession as i32,
    /// This build does not know the method.
    Unimplemented = StatusCode::Unimplemented as i32,
    /// A bug or an unexpected state.
    Internal = StatusCode::Internal as i32,
    /// The reply was discarded because the session reported that it no longer waits for it.
    AnswerGone = StatusCode::AnswerGone as i32,
    /// The slot belongs to another group.
    WrongGroup = StatusCode::WrongGroup as i32,
    /// This server has no such group, replica or snapshot.
    NotHere = StatusCode::NotHere as i32,
    /// Leadership was lost while the call was in flight: retry with the same request number.
    Uncertain = StatusCode::Uncertain as i32,
    /// The change would grow the metadata, and the metadata servers are low on disk space or on memory for
    /// file maps.
    NoSpace = StatusCode::NoSpace as i32,
    /// The commit carries inline data that must be stored on chunk servers first.
    StoreFirst = StatusCode::StoreFirst as i32,
    /// The caller's credential does not permit the call. This is permanent.
    Denied = StatusCode::Denied as i32,
}

impl Code {
    /// True if the call may have been executed despite the error.
    pub fn maybe_executed(self) -> bool {
        match self {
            Code::Deadline | Code::Internal | Code::AnswerGone | Code::Uncertain => true,
            Code::Overloaded
            | Code::NotLeader
            | Code::Unavailable
            | Code::Invalid
            | Code::UnknownSession
            | Code::Unimplemented
            | Code::WrongGroup
            | Code::NotHere
            | Code::NoSpace
            | Code::Denied
            | Code::StoreFirst => false,
        }
    }
}

/// A server's refusal of one call.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{code:?}: {message}")]
pub struct Status {
    pub code: Code,
    pub message: String,
    /// With `NotLeader`: the leader's address, if known.
    pub leader: Option<Address>,
    /// With `WrongGroup`: where the slot is.
    pub owner: Option<Box<SlotOwner>>,
}

impl Status {
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), leader: None, owner: None }
    }

    pub fn not_leader(leader: Option<Address>) -> Self {
        Self { leader, ..Self::new(Code::NotLeader, "this server is not the leader") }
    }

    pub fn invalid(line: impl Into<String>) -> Self {
        Self::new(Code::Invalid, line)
    }

    pub fn unavailable(line: impl Into<String>) -> Self {
        Self::new(Code::Unavailable, line)
    }

    pub fn overloaded(what: &str) -> Self {
        Self::new(Code::Overloaded, what)
    }

    pub fn unimplemented(method: u32) -> Self {
        Self::new(Code::Unimplemented, format!("method {method} is unknown to this build"))
    }
}

impl From<crate::convert::Malformed> for Status {
    fn from(malformed: crate::convert::Malformed) -> Self {
        Self::new(Code::Invalid, malformed.to_string())
    }
}

impl From<&Status> for StatusDetail {
    fn from(status: &Status) -> Self {
        Self {
            code: status.code as i32,
            message: status.message.clone(),
            leader: status.leader.as_ref().map_or_else(String::new, |leader| leader.as_str().to_owned()),
            owner: status.owner.as_deref().cloned(),
        }
    }
}

/// An unknown code from a newer build maps to `Internal`, so callers assume that the call may have been
/// executed.
impl From<StatusDetail> for Status {
    fn from(detail: StatusDetail) -> Self {
        let code = Code::from_repr(detail.code).unwrap_or(Code::Internal);
        let leader = (!detail.leader.is_empty()).then(|| Address::new(detail.leader));
        Self { code, message: detail.message, leader, owner: detail.owner.map(Box::new) }
    }
}

/// Ends the text of [`CallError::Lost`] if the connection was reset, and no other has failed since the peer's last reply.
pub(super) const STALE: &str = "the peer may have restarted";
/// In the text of an error if the peer's kernel has accepted the connection, and nothing else has happened in time.
pub(super) const HANDSHAKE_STALLED: &str = "connected, but no handshake";
/// In the text of an error if an open connection has fallen silent.
pub(super) const SILENT: &str = "no response for";

/// How a call failed, as its caller sees it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CallError {
    /// The call was never sent, so it was not executed.
    #[error("cannot be reached: {0}")]
    Unreachable(String),
    /// The connection was lost after the call was sent. It may have been executed.
    #[error("connection lost: {0}")]
    Lost(String),
    /// The call was sent, but no reply arrived in time. It may have been executed.
    #[error("no reply before the deadline")]
    Deadline,
    /// A local or remote queue is full. The call was not executed.
    #[error("overloaded")]
    Overloaded,
    /// The server returned an error.
    #[error(transparent)]
    Status(Status),
}

impl CallError {
    /// The deadline passed before the call was sent.
    pub(super) fn too_late() -> Self {
        CallError::Unreachable("the deadline passed before the call was sent".to_owned())
    }

    /// True if the server has refused the connection because the caller was removed. The handshake has only a text.
    pub fn is_removed(&self) -> bool {
        matches!(self, CallError::Unreachable(why) | CallError::Lost(why) if why.contains(super::REMOVED))
    }

    /// True if the peer has accepted a connection and then not answered. It hangs, or the network drops some packets.
    pub fn is_stalled_connection(&self) -> bool {
        let (CallError::Unreachable(why) | CallError::Lost(why)) = self else { return false };
        why.contains(HANDSHAKE_STALLED) || why.contains(SILENT)
    }

    /// True if the connection may date from before a restart of the peer. A new one is accepted or refused at once.
    pub fn is_stale_connection(&self) -> bool {
        matches!(self, CallError::Lost(why) if why.ends_with(STALE))
    }

    /// True if the call may have been executed despite the error.
    pub fn maybe_executed(&self) -> bool {
        match self {
            CallError::Unreachable(_) | CallError::Overloaded => false,
            CallError::Lost(_) | CallError::Deadline => true,
            CallError::Status(status) => status.code.maybe_executed(),
        }
    }
}

/// Maps the codes that any call can get to their own variants.
impl From<Status> for CallError {
    fn from(status: Status) -> Self {
        match status.code {
            Code::Overloaded => CallError::Overloaded,
            Code::Deadline => CallError::Deadline,
            _ => CallError::Status(status),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CODES: &[Code] = &[
        Code::Denied,
        Code::Overloaded,
        Code::NotLeader,
        Code::Unavailable,
        Code::Deadline,
        Code::Invalid,
        Code::UnknownSession,
        Code::Unimplemented,
        Code::Internal,
        Code::AnswerGone,
        Code::WrongGroup,
        Code::NotHere,
        Code::Uncertain,
        Code::NoSpace,
        Code::StoreFirst,
    ];

    #[test]
    fn every_status_round_trips() {
        for (index, code) in CODES.iter().copied().enumerate() {
            let mut status = Status::new(code, format!("because {index}"));
            assert_eq!(Status::from(StatusDetail::from(&status)), status);
            status.leader = Some(Address::new("s2:9421"));
            assert_eq!(Status::from(StatusDetail::from(&status)), status);
        }
    }

    /// A caller that assumed otherwise could execute the request twice.
    #[test]
    fn an_unknown_code_counts_as_maybe_executed() {
        let detail = StatusDetail { code: 77, message: "new".into(), ..StatusDetail::default() };
        assert!(CallError::from(Status::from(detail)).maybe_executed());
    }
}
