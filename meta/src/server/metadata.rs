//! What mounts ask: from messages to commands and questions, and back.

use super::Server;
use crate::command::{CommandKind, Reply};
use crate::group::handle::{Asked, Denied, Done, Dropped, Handle, Seen};
use crate::group::leases::Lent;
use crate::group::lock_waits::LockWait;
use crate::group::opens::{Meant, Saying};
use mooseng_core::env::Env;
use mooseng_core::lease::Poll;
use mooseng_core::namespace::{Op, Query, RequestFate};
use mooseng_net::convert;
use mooseng_net::proto::metadata::hold_request::What;
use mooseng_net::proto::metadata::{
    CloseSessionReply, CloseSessionRequest, FindAnswerReply, FindAnswerRequest, HoldReply, HoldRequest,
    KeepAliveReply, KeepAliveRequest, Metadata, MutateReply, MutateRequest, OpenSessionReply,
    OpenSessionRequest, QueryReply, QueryRequest, RecallsReply, RecallsRequest, WaitForLockReply,
    WaitForLockRequest,
};
use mooseng_net::rpc::{Call, Code, Status};
use std::sync::Arc;
use std::time::Duration;

pub(super) struct Service<E: Env> {
    server: Arc<Server<E>>,
}

impl<E: Env> Clone for Service<E> {
    fn clone(&self) -> Self {
        Self { server: self.server.clone() }
    }
}

impl<E: Env> Service<E> {
    pub(super) fn new(server: Arc<Server<E>>) -> Self {
        Self { server }
    }

    /// The group that holds every slot as long as there is but one.
    fn group(&self) -> Result<Handle, Status> {
        let first = self.server.config.groups.first().copied().unwrap_or_default();
        self.server.slots.serving(first)
    }

    fn lifetime(&self) -> Duration {
        self.server.config.driver.session_lifetime
    }
}

pub(super) fn status(denied: Denied) -> Status {
    match denied {
        Denied::NotLeader(leader) => Status::not_leader(leader),
        Denied::Overloaded => Status::overloaded("the group has too much to do"),
        Denied::TooLarge => Status::new(Code::Invalid, "the request is larger than an entry of the log"),
        Denied::NoSpace => {
            Status::new(Code::NoSpace, "they are nearly full; remove files, or make them larger")
        }
        Denied::StoreFirst => Status::new(Code::StoreFirst, "the data belong on chunk servers"),
        Denied::Unavailable(why) => Status::new(Code::Unavailable, why),
        Denied::Uncertain => Status::new(Code::Uncertain, "leadership was lost meanwhile"),
    }
}

fn unknown_session() -> Status {
    Status::new(Code::UnknownSession, "no such session, or it has run out")
}

/// A reply that no command of this kind gives, or a refusal that any may give.
fn refused(reply: &Reply) -> Status {
    match reply {
        Reply::UnknownSession => unknown_session(),
        Reply::AnswerGone => Status::new(Code::AnswerGone, "the session gave this answer up"),
        Reply::TooManyInFlight => Status::overloaded("too many requests of the session are under way"),
        Reply::HasToWait => Status::overloaded("what was cut out of the file is still being deleted"),
        Reply::TooManySessions => Status::overloaded("there are as many sessions as there may be"),
        other => Status::new(Code::Internal, format!("{other:?} answers nothing that was asked")),
    }
}

/// What was seen, and the term of the leader that the session has to attach to, or 0.
fn attached(seen: Seen) -> (Seen, u64) {
    match seen {
        Seen::Unattached(seen, term) => (*seen, term),
        seen => (seen, 0),
    }
}

fn leased(lent: &Lent) -> (u64, Vec<u64>) {
    (lent.epoch, lent.inodes.iter().map(|inode| inode.raw()).collect())
}

fn milliseconds(lifetime: Duration) -> u64 {
    u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX)
}

impl<E: Env> Metadata<E> for Service<E> {
    async fn open_session(&self, _: Call, request: OpenSessionRequest) -> Result<OpenSessionReply, Status> {
        let nonce = convert::nonce("nonce", &request.nonce)?;
        let kind = CommandKind::OpenSession { nonce, caches: request.caches };
        let proposed = self.group()?.propose(kind).await;
        match proposed.map_err(status)? {
            (Reply::Session { session }, index) => {
                let lifetime_ms = milliseconds(self.lifetime());
                Ok(OpenSessionReply { session: session.0, lifetime_ms, index })
            }
            (reply, _) => Err(refused(&reply)),
        }
    }

    async fn keep_alive(&self, _: Call, request: KeepAliveRequest) -> Result<KeepAliveReply, Status> {
        let session = convert::session("session", request.session)?;
        match attached(self.group()?.keep_alive(session).await.map_err(status)?) {
            (Seen::Alive(lifetime), attach_term) => {
                let lifetime_ms = milliseconds(lifetime);
                Ok(KeepAliveReply { lifetime_ms, attach_wanted: attach_term != 0, attach_term })
            }
            _ => Err(unknown_session()),
        }
    }

    async fn close_session(
        &self,
        _: Call,
        request: CloseSessionRequest,
    ) -> Result<CloseSessionReply, Status> {
        let session = convert::session("session", request.session)?;
        let proposed = self.group()?.propose(CommandKind::CloseSession { session }).await;
        match proposed.map_err(status)? {
            (Reply::Done, _) => Ok(CloseSessionReply {}),
            (reply, _) => Err(refused(&reply)),
        }
    }

    async fn mutate(&self, _: Call, request: MutateRequest) -> Result<MutateReply, Status> {
        let op = Op::try_from(convert::required("op", request.op)?)?;
        let session = convert::session("session", request.session)?;
        let kind = CommandKind::Mutate {
            session,
            sequence: convert::count("sequence", request.sequence)?,
            low_water: request.low_water,
            slot: convert::slot("slot", request.slot)?,
            op,
            caller: convert::caller("caller", request.caller)?,
        };
        let inodes = convert::inodes("dropped", request.dropped)?;
        let MutateRequest { given_up, in_doubt, .. } = request;
        let dropped = Dropped { epoch: request.lease_epoch, given_up, inodes, in_doubt };
        let saying = Saying { session, number: request.hold_number, low_water: request.hold_low_water };
        let open = (request.hold_number != 0).then_some(saying);
        match self.group()?.change(kind, dropped, open).await.map_err(status)? {
            Done { reply: Reply::Outcome { outcome, index }, lent, held, pause, .. } => {
                let (lease_epoch, leased) = leased(&lent);
                let attrs = lent.attrs.iter().map(Into::into).collect();
                let (outcome, delegated) = (Some((&outcome).into()), lent.delegated);
                let pause_ms = milliseconds(pause);
                Ok(MutateReply { outcome, index, lease_epoch, leased, attrs, held, delegated, pause_ms })
            }
            Done { reply, .. } => Err(refused(&reply)),
        }
    }

    async fn find_answer(&self, _: Call, request: FindAnswerRequest) -> Result<FindAnswerReply, Status> {
        let session = convert::session("session", request.session)?;
        Ok(match self.group()?.find_answer(session, request.sequence).await.map_err(status)? {
            RequestFate::Applied { outcome, index } => {
                FindAnswerReply { known: true, outcome: Some((&outcome).into()), index }
            }
            RequestFate::NeverApplied => FindAnswerReply { known: true, ..FindAnswerReply::default() },
            RequestFate::Unknown => FindAnswerReply::default(),
        })
    }

    async fn query(&self, _: Call, request: QueryRequest) -> Result<QueryReply, Status> {
        let query = Query::try_from(convert::required("query", request.query)?)?;
        let session = convert::session("session", request.session)?;
        let caller = convert::caller("caller", request.caller)?;
        let QueryRequest { lease_wanted, attrs_wanted, .. } = request;
        let asked = Asked::Query { caller, query, lease_wanted, attrs_wanted };
        match attached(self.group()?.read(session, asked).await.map_err(status)?) {
            (Seen::Outcome(outcome, index, lent), attach_term) => {
                let attach_wanted = attach_term != 0;
                let outcome = Some((&outcome).into());
                let (lease_epoch, leased) = leased(&lent);
                let attrs = lent.attrs.iter().map(Into::into).collect();
                Ok(QueryReply { outcome, index, attach_wanted, lease_epoch, leased, attrs, attach_term })
            }
            _ => Err(unknown_session()),
        }
    }

    async fn hold(&self, _: Call, request: HoldRequest) -> Result<HoldReply, Status> {
        let session = convert::session("session", request.session)?;
        let number = convert::count("number", request.number)?;
        let saying = Saying { session, number, low_water: request.low_water };
        let asked = match convert::required("what", request.what)? {
            What::Open(open) => Asked::Open {
                saying,
                caller: convert::caller("caller", request.caller)?,
                inode: convert::inode("open.inode", open.inode)?,
                access: convert::access("open.access", open.access)?,
                writes: open.writes,
            },
            What::Release(release) => {
                let inodes = convert::inodes("release.inodes", release.inodes)?;
                Asked::Release { saying, inodes, made: release.made }
            }
            What::Attach(attach) => {
                let inodes = convert::inodes("attach.inodes", attach.inodes)?;
                let writes = convert::inodes("attach.writes", attach.writes)?.into_iter().collect();
                let meant = match attach.term {
                    _ if attach.unasked => Meant::Beside,
                    0 => Meant::ForAnybody,
                    term => Meant::ForTerm(term),
                };
                Asked::Attach { saying, inodes, writes, meant }
            }
        };
        match attached(self.group()?.read(session, asked).await.map_err(status)?) {
            (Seen::Outcome(outcome, index, lent), _) => {
                let (lease_epoch, leased) = leased(&lent);
                let (outcome, delegated) = (Some((&outcome).into()), lent.delegated);
                Ok(HoldReply { outcome, index, lease_epoch, leased, delegated })
            }
            _ => Err(unknown_session()),
        }
    }

    async fn wait_for_lock(&self, _: Call, request: WaitForLockRequest) -> Result<WaitForLockReply, Status> {
        let session = convert::session("session", request.session)?;
        let inode = convert::inode("inode", request.inode)?;
        let lock = convert::required("lock", request.lock)?.try_into()?;
        let asked = Asked::LockWait(LockWait { session, number: request.number, inode, lock });
        match attached(self.group()?.read(session, asked).await.map_err(status)?) {
            (Seen::Outcome(outcome, ..), _) => Ok(WaitForLockReply { outcome: Some((&outcome).into()) }),
            _ => Err(unknown_session()),
        }
    }

    async fn recalls(&self, _: Call, request: RecallsRequest) -> Result<RecallsReply, Status> {
        let session = convert::session("session", request.session)?;
        let since = request.claims_since.into_iter().chain(std::iter::repeat(u64::MAX));
        let claims = convert::inodes("claims", request.claims)?.into_iter().zip(since).collect();
        let returned = convert::inodes("returned", request.returned)?;
        let poll = Poll {
            epoch: request.epoch,
            acknowledged: request.acknowledged,
            given_up: request.given_up,
            told: request.told,
            returned,
            claims: request.claiming.then_some(claims),
        };
        match attached(self.group()?.read(session, Asked::Recalls(poll)).await.map_err(status)?) {
            (Seen::Recalls(recalls), attach_term) => {
                let inodes = recalls.inodes.iter().map(|inode| inode.raw()).collect();
                let (epoch, number, lease_ms) = (recalls.epoch, recalls.number, milliseconds(recalls.lease));
                let claims_granted = recalls.claims_granted;
                Ok(RecallsReply { epoch, number, inodes, lease_ms, attach_term, claims_granted })
            }
            _ => Err(unknown_session()),
        }
    }
}
