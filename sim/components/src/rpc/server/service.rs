//! A handler whose calls run until the driver completes them.

use crate::rpc::packet::claims;
use futures::channel::oneshot;
use mooseng_core::identity::{Role, Roles};
use mooseng_core::sync::Mutex;
use mooseng_net::rpc::{CallReply, Handler, Incoming, Status};
use mooseng_sim_machine::lock;
use std::ops::Range;
use std::sync::Arc;

/// By method: who may call it, and whether it has high priority.
pub(super) const METHODS: [(Roles, bool); 4] = [
    (Roles::ANYONE, false),
    (Roles::of(&[Role::Mount]), true),
    (Roles::AUTHENTICATED, true),
    (Roles::SERVERS, false),
];

type HandlerResult = Result<CallReply, Status>;

pub(super) struct Execution {
    pub(super) method: u32,
    pub(super) incoming: Incoming,
    /// Is cancelled once the server has dropped the handler.
    pub(super) result: oneshot::Sender<HandlerResult>,
}

#[derive(Clone)]
pub(super) struct Service {
    pub(super) methods: Range<u32>,
    pub(super) started: Arc<Mutex<Vec<Execution>>>,
}

impl Handler for Service {
    fn serves(&self, method: u32) -> bool {
        self.methods.contains(&method)
    }

    fn is_high_priority(&self, method: u32) -> bool {
        self.serves(method) && METHODS[method as usize].1
    }

    fn callers(&self, method: u32) -> Roles {
        if self.serves(method) { METHODS[method as usize].0 } else { Roles::AUTHENTICATED }
    }

    async fn handle(&self, method: u32, incoming: Incoming) -> HandlerResult {
        assert!(self.serves(method), "method {method} reached the wrong handler");
        for other in ["meta/1", "meta/2"].map(claims) {
            assert_eq!(incoming.call.require(&other.principal).is_ok(), incoming.call.who == Some(other));
        }
        let (result, completed) = oneshot::channel();
        lock(&self.started).push(Execution { method, incoming, result });
        completed.await.expect("the driver keeps each running call")
    }
}
