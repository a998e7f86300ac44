//! Method descriptors, incoming calls, outgoing replies, and the handler trait.

use super::payload::Payload;
use super::status::{Code, Status};
use crate::convert::Malformed;
use crate::proto::METHODS;
use crate::proto::metadata::metadata_methods::{RECALLS, WAIT_FOR_LOCK};
use crate::proto::regions::gateway_methods::OPERATE;
use crate::proto::regions::region_methods::CALL_PEER;
use bytes::Bytes;
use futures::future::Either;
use mooseng_core::env::{Address, Body};
use mooseng_core::identity::{Claims, Principal, Roles};
use mooseng_core::sync::Mutex;
use mooseng_core::telemetry::ServerTimes;
use mooseng_core::time::Instant;
use prost::Message;
use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, LazyLock};

/// A method of a service. Its number is assigned in the .proto file and never changes.
#[derive(Clone, Copy, Debug)]
pub struct Method {
    pub number: u32,
    /// `Service.Method`.
    pub name: &'static str,
    /// The method has no reply.
    pub one_way: bool,
    pub callers: Roles,
    /// The roles of the servers to which a caller may send it.
    pub served_by: Roles,
    /// Set if the audit log gets an operator's call.
    pub noted: Option<Describe>,
}

/// Turns an encoded request into the text of its note. `None`: this request changes nothing.
pub type Describe = fn(Bytes) -> Option<String>;

impl PartialEq for Method {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number && self.name == other.name
    }
}

impl Eq for Method {}

impl Method {
    /// A method outside the .proto files, which every server may serve to every principal.
    pub const fn open(number: u32, name: &'static str, one_way: bool) -> Self {
        Self { number, name, one_way, callers: Roles::AUTHENTICATED, served_by: Roles::SERVERS, noted: None }
    }

    /// Finds a method of the .proto files.
    pub fn numbered(number: u32) -> Option<&'static Method> {
        static ALL: LazyLock<BTreeMap<u32, &Method>> =
            LazyLock::new(|| METHODS.concat().into_iter().map(|method| (method.number, method)).collect());
        ALL.get(&number).copied()
    }

    /// Such a call waits on purpose, so its duration means nothing.
    pub(super) fn is_long_poll(&self) -> bool {
        [RECALLS.number, WAIT_FOR_LOCK.number, CALL_PEER.number, OPERATE.number].contains(&self.number)
    }

    /// The callers of one of `methods`. Only principals learn that a method is unknown.
    pub fn callers_of(methods: &[&Method], number: u32) -> Roles {
        let found = methods.iter().find(|method| method.number == number);
        found.map_or(Roles::AUTHENTICATED, |method| method.callers)
    }
}

/// The caller and the deadline of a call. When the deadline passes or the caller cancels, the handler's
/// future is dropped.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Call {
    pub peer: Address,
    /// The caller's certificate, whose role is among the method's `callers`. `None`: the caller is anonymous.
    pub who: Option<Claims>,
    pub deadline: Instant,
    pub extension: Extension,
}

/// Lets a handler whose work advances keep its call beyond the deadline.
#[derive(Clone, Debug, Default)]
pub struct Extension {
    pub(super) number: u64,
    /// The calls of the connection that have asked for more time.
    pub(super) requests: Option<Arc<Mutex<Vec<u64>>>>,
}

impl Extension {
    /// Lets the call's time start anew, on both sides. Only the handler's own future may do this.
    pub fn renew(&self) {
        if let Some(requests) = &self.requests {
            requests.lock().push(self.number);
        }
    }
}

/// It is no property of a call.
impl PartialEq for Extension {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Extension {}

impl Call {
    /// The caller's certificate. Refuses an anonymous caller.
    pub fn claims(&self) -> Result<&Claims, Status> {
        self.who.as_ref().ok_or_else(|| Status::new(Code::Denied, "this call needs a credential"))
    }

    /// Refuses every caller but `principal`.
    pub fn require(&self, principal: &Principal) -> Result<(), Status> {
        let caller = &self.claims()?.principal;
        if caller != principal {
            return Err(Status::new(Code::Denied, format!("{caller} may not act as {principal}")));
        }
        Ok(())
    }
}

/// A received call, not yet decoded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Incoming {
    pub call: Call,
    pub message: Bytes,
    pub body: Bytes,
}

/// An encoded reply.
#[derive(Clone, Debug)]
pub struct CallReply {
    pub(super) payload: Payload,
    pub(super) body: Body,
    /// Set for a traced call.
    pub(super) times: Option<ServerTimes>,
}

impl CallReply {
    pub fn of<M: Message>(message: &M, body: Body) -> Self {
        Self { payload: Payload::of(message), body, times: None }
    }

    pub fn from_bytes(message: &[u8], body: Body) -> Self {
        Self { payload: Payload::from_bytes(message), body, times: None }
    }

    /// The empty reply that a one-way method's handler returns.
    pub fn nothing() -> Self {
        Self { payload: Payload::empty(), body: Body::Empty, times: None }
    }
}

/// Executes calls. A pair of handlers is a handler that serves the methods of both.
pub trait Handler: Clone + Send + Sync + 'static {
    /// Does this handler implement the method?
    fn serves(&self, method: u32) -> bool;

    /// True if refusing the method would make an overload worse.
    fn is_high_priority(&self, method: u32) -> bool;

    /// Who may call the method. Other calls never reach [`Handler::handle`].
    fn callers(&self, method: u32) -> Roles;

    /// Learns of a call that was refused for its caller's role. A pair of handlers does not pass this on.
    fn on_denied(&self, _method: u32, _call: &Call, _status: &Status) {}

    fn handle(
        &self,
        method: u32,
        incoming: Incoming,
    ) -> impl Future<Output = Result<CallReply, Status>> + Send;
}

impl<A: Handler, B: Handler> Handler for (A, B) {
    fn serves(&self, method: u32) -> bool {
        self.0.serves(method) || self.1.serves(method)
    }

    fn is_high_priority(&self, method: u32) -> bool {
        self.0.is_high_priority(method) || self.1.is_high_priority(method)
    }

    fn callers(&self, method: u32) -> Roles {
        if self.0.serves(method) { self.0.callers(method) } else { self.1.callers(method) }
    }

    fn handle(
        &self,
        method: u32,
        incoming: Incoming,
    ) -> impl Future<Output = Result<CallReply, Status>> + Send {
        if self.0.serves(method) {
            Either::Left(self.0.handle(method, incoming))
        } else {
            Either::Right(self.1.handle(method, incoming))
        }
    }
}

/// Decodes a request. The error names the method.
pub fn decode_request<M: Message + Default>(method: &'static str, message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| Malformed::new(method, error.to_string()).into())
}
