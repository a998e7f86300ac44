//! The `Metadata` service: converts client requests to commands and queries, and their results to replies.

mod ahead;
mod dispatch;
mod locations;

pub(crate) use locations::{Locate, Locations};

use super::exports::{no_export, requester};
use crate::volumes::{VolumeSafety, given_plan, with_terms};
use crate::{MetaServer, Result, Service};
use futures::TryFutureExt;
use mooseng_core::id::{GroupId, SessionId, Slot, VolumeId};
use mooseng_core::lease::Poll;
use mooseng_core::namespace::{LockKind, Op, Query, Refusal, RequestFate};
use mooseng_core::telemetry::{SlotUse, Trace};
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_service::exports::{Requester, Separation};
use mooseng_meta_service::leases::Grant;
use mooseng_meta_service::locks::waits::WaitRequest;
use mooseng_meta_service::request::{ChangeReply, ClientState, ReadReply, ReadRequest};
use mooseng_meta_service::sessions::clients::ClientRecord;
use mooseng_meta_service::sessions::opens::{AttachTarget, OpenUpdate};
use mooseng_meta_state::backup::generation::SessionOrigin;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_meta_state::query::ENTRIES_MAX;
use mooseng_net::convert;
use mooseng_net::proto::metadata::hold_request::What;
use mooseng_net::proto::metadata::{
    ClientInfo, CloseSessionReply, CloseSessionRequest, FindAnswerReply, FindAnswerRequest, HoldReply,
    HoldRequest, KeepAliveReply, KeepAliveRequest, LockEpoch, Metadata, MutateReply, MutateRequest,
    OpenSessionReply, OpenSessionRequest, QueryReply, QueryRequest, RecallsReply, RecallsRequest,
    WaitForLockReply, WaitForLockRequest,
};
use mooseng_net::rpc::{Call, Code, Status};
use mooseng_net::slot_map::wrong_group;
use std::sync::Arc;
use std::time::Duration;

/// Sends a read to a group. Returns its reply, and the term for which the session must attach (0 if none).
pub(super) async fn read_at(
    group: FileServiceHandle,
    session: SessionId,
    request: ReadRequest,
    requester: Option<Arc<Requester>>,
) -> Result<(ReadReply, u64)> {
    Ok(match group.read_as(session, request, requester).await? {
        ReadReply::Unattached(reply, term) => (*reply, term),
        ReadReply::Redirect { slot, owner } => return Err(wrong_group(slot, owner)),
        reply => (reply, 0),
    })
}

impl Service {
    /// Like [`read_at`], for a request that may name directories.
    async fn read(
        &self,
        call: &Call,
        group: FileServiceHandle,
        session: SessionId,
        request: ReadRequest,
        requester: Option<Arc<Requester>>,
    ) -> Result<(ReadReply, u64)> {
        match &request {
            ReadRequest::Query { query, .. } => self.count_load(query.slot(), SlotUse::Read),
            ReadRequest::Open { inode, .. } => self.count_load(inode.slot(), SlotUse::Read),
            _ => {}
        }
        let send = |request| read_at(group.clone(), session, request, requester.clone());
        let asked = request.inode_in_volume();
        let (reply, attach_term) =
            self.server.reach.until_decided(requester.as_deref(), request, send).await?;
        if let ReadReply::Outcome(outcome, ..) = &reply {
            self.server.notes.note_request(call, requester.as_deref(), outcome);
        }
        self.server.safety.await_safe_read(&group, asked, &reply, call.deadline).await?;
        Ok((reply, attach_term))
    }

    async fn update_holds(
        &self,
        call: &Call,
        request: &HoldRequest,
        session: SessionId,
        read: ReadRequest,
    ) -> Result<HoldReply> {
        let requester = requester(call, request.proofs.as_ref())?;
        let group = self.server.sessions.in_group(request.group, session).await?;
        match self.read(call, group, session, read, requester).await? {
            (ReadReply::Outcome(outcome, index, granted), _) => {
                let (lease_epoch, leased) = leased(&granted);
                let slot_map =
                    (outcome == Err(Refusal::Conflict)).then(|| self.server.slot_map_since(0)).flatten();
                Ok(HoldReply {
                    outcome: Some((&outcome).into()),
                    index,
                    lease_epoch,
                    leased,
                    delegated: granted.delegated,
                    slot_map,
                    is_forwarding: granted.is_forwarding,
                    ahead: Vec::new(),
                })
            }
            _ => Err(self.server.sessions.refuse_session(session).await),
        }
    }

    fn count_load(&self, slot: Slot, kind: SlotUse) {
        self.server.slot_loads.lock().count(slot, kind);
        if let Some(recorder) = self.server.env.recorder() {
            recorder.count_slot(slot, kind);
        }
    }

    /// Each change of a batch counts in its own slot.
    fn count_changes(&self, op: &Op) {
        let Op::Batch(batch) = op else { return self.count_load(op.slot(), SlotUse::Change) };
        for change in &batch.changes {
            self.count_load(change.action.slot(), SlotUse::Change);
        }
    }

    /// Checks that a mount or a worker may open a session.
    async fn admit(&self, call: &Call, requester: &Arc<Requester>) -> Result<()> {
        match read_at(self.server.group()?, SessionId(0), ReadRequest::Admit, Some(requester.clone()))
            .await?
            .0
        {
            ReadReply::Outcome(Ok(_), ..) => Ok(()),
            ReadReply::Outcome(Err(_), ..) => Err(Status::overloaded("the principal has too many sessions")),
            _ => Err(no_export(call)),
        }
    }

    /// A mount must stay in its generation, because its caches and buffered data belong to that history.
    async fn is_restored_since(&self, predecessor: SessionId) -> Result<bool> {
        match self.server.leading().await?.2.session_origin(predecessor) {
            SessionOrigin::Current => Ok(false),
            SessionOrigin::Earlier => Ok(true),
            SessionOrigin::Later => Err(Status::unavailable(REPLACED)),
        }
    }

    /// Passes a client's description of itself to the group, if it sent one.
    fn describe(&self, session: SessionId, call: Call, info: Option<ClientInfo>) {
        if let Some(info) = info
            && let Ok(group) = self.server.group()
        {
            if let Some(who) = &call.who {
                self.server.notes.note_refusal(&who.principal, info.refused_uid, info.refused_for());
            }
            group.describe_client(
                session,
                ClientRecord::new(call.peer, call.who.map(|who| who.principal), &info),
            );
        }
    }
}

pub(super) fn unknown_session() -> Status {
    Status::new(Code::UnknownSession, "no such session, or it has expired")
}

/// Converts a general refusal, or an unexpected reply, to a status.
pub(crate) fn refused(reply: &Reply) -> Status {
    match reply {
        Reply::AnswerGone => Status::new(Code::AnswerGone, "the reply is no longer cached"),
        Reply::TooManyInFlight => Status::overloaded("the session has too many requests in flight"),
        Reply::HasToWait => {
            Status::overloaded("old extents of the file are being deleted, or its volume is busy")
        }
        Reply::NeedsAllowance(_) => {
            Status::overloaded("other groups must first grant or return a part of the quota")
        }
        Reply::Redirect { slot, owner } => wrong_group(*slot, *owner),
        Reply::WrongGroup { .. } => Status::overloaded("a slot has just moved"),
        Reply::TooManySessions => Status::overloaded("the session limit is reached"),
        other => Status::new(Code::Internal, format!("unexpected reply: {other:?}")),
    }
}

fn mutate_reply(done: ChangeReply, requester: Option<&Requester>) -> Result<MutateReply> {
    let ChangeReply { reply, granted, held, slot_moves, pause, .. } = done;
    let (outcome, index) = match reply {
        Reply::Outcome { outcome, index } => (outcome, index),
        Reply::Forwarded => return Ok(MutateReply { is_pending: true, ..MutateReply::default() }),
        other => return Err(refused(&other)),
    };
    let (lease_epoch, leased) = leased(&granted);
    Ok(MutateReply {
        outcome: Some((&outcome).into()),
        index,
        lease_epoch,
        leased,
        attrs: granted.attrs.iter().map(Into::into).collect(),
        held,
        slot_moves,
        delegated: granted.delegated,
        pause_ms: milliseconds(pause),
        proofs: requester.and_then(|requester| requester.prove_reply(&outcome, &granted.attrs)),
        ..MutateReply::default()
    })
}

fn put_lock_epochs(epochs: Vec<(VolumeId, u64)>) -> Vec<LockEpoch> {
    epochs.into_iter().map(|(volume, epoch)| LockEpoch { volume: volume.get().into(), epoch }).collect()
}

fn leased(granted: &Grant) -> (u64, Vec<u64>) {
    (granted.epoch, granted.inodes.iter().map(|inode| inode.raw()).collect())
}

fn milliseconds(lifetime: Duration) -> u64 {
    u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX)
}

pub(super) const REPLACED: &str = "a restore has replaced this server's group; see `mooseng status`";

/// The way of a change to its group. Each step repeats the next one as often as it must.
struct Route<'a> {
    server: &'a MetaServer,
    group: GroupId,
    handle: &'a FileServiceHandle,
    open: Option<OpenUpdate>,
}

type Change = (CommandKind, ClientState);

impl Route<'_> {
    /// Claims the allowances that the change lacks.
    fn claim_and_send(&self, change: Change) -> impl Future<Output = Result<ChangeReply>> {
        self.server.quotas.with_allowance(self.group, change, |change| self.pass_gate(change))
    }

    /// Asks other groups what the gate of the caller's export must know.
    async fn pass_gate(&self, change: Change) -> Result<ChangeReply> {
        let requester = change.1.requester.clone();
        self.server.reach.until_decided(requester.as_deref(), change, |change| self.send(change)).await
    }

    fn send(&self, (kind, client): Change) -> impl Future<Output = Result<ChangeReply>> {
        self.handle.change(kind, client, self.open).err_into()
    }
}

impl Metadata for Service {
    async fn open_session(&self, call: Call, request: OpenSessionRequest) -> Result<OpenSessionReply> {
        let (mut nonce, requester) = (convert::nonce("nonce", &request.nonce)?, requester(&call, None)?);
        if let Some(requester) = &requester {
            self.admit(&call, requester).await?;
            nonce = requester.own_nonce(nonce);
        } else if call.claims()?.principal.role() == mooseng_core::identity::Role::Operator {
            // The audit log names the operator.
            let operator = mooseng_core::capability::PrincipalId::of(&call.claims()?.principal);
            nonce = mooseng_meta_state::exports::owned_nonce(operator, nonce);
        }
        if request.predecessor != 0 && self.is_restored_since(SessionId(request.predecessor)).await? {
            return Ok(OpenSessionReply { restored: true, ..OpenSessionReply::default() });
        }
        let kind = CommandKind::OpenSession { nonce, caches: request.caches };
        match self.server.group()?.propose(kind).await? {
            (Reply::Session { session }, index) => {
                self.server.notes.note_session(&call, session);
                self.describe(session, call, request.client);
                Ok(OpenSessionReply {
                    session: session.0,
                    lifetime_ms: milliseconds(self.server.config.files.session_lifetime),
                    index,
                    export: requester.and_then(|requester| requester.export()).as_ref().map(Into::into),
                    slot_map: self.server.slot_map_since(0),
                    restored: false,
                })
            }
            (reply, _) => Err(refused(&reply)),
        }
    }

    async fn keep_alive(&self, call: Call, request: KeepAliveRequest) -> Result<KeepAliveReply> {
        let session = convert::session("session", request.session)?;
        let requester = requester(&call, None)?;
        let group = self.server.sessions.in_group(request.group, session).await?;
        match read_at(group, session, ReadRequest::KeepAlive, requester).await? {
            (ReadReply::Alive { lifetime, is_client_known }, attach_term) => {
                let client_known = is_client_known || request.client.is_some();
                self.describe(session, call, request.client);
                let has_left_all = self.server.layout.note_groups_left(session, request.groups_left);
                let slot_map =
                    self.server.slot_map_since(if has_left_all { request.slot_map_version } else { 0 });
                Ok(KeepAliveReply {
                    lifetime_ms: milliseconds(lifetime),
                    attach_wanted: attach_term != 0,
                    attach_term,
                    client_known,
                    slot_map,
                    gaining_groups: self.server.known_groups.gaining_groups(session),
                })
            }
            _ => Err(self.server.sessions.refuse_session(session).await),
        }
    }

    async fn close_session(&self, call: Call, request: CloseSessionRequest) -> Result<CloseSessionReply> {
        let session = convert::session("session", request.session)?;
        let client = ClientState { requester: requester(&call, None)?, ..ClientState::default() };
        let (_, group) = self.server.named_group(request.group)?;
        match group.change(CommandKind::CloseSession { session }, client, None).await?.reply {
            Reply::Done | Reply::UnknownSession => Ok(CloseSessionReply {}),
            reply => Err(refused(&reply)),
        }
    }

    async fn mutate(&self, call: Call, request: MutateRequest) -> Result<MutateReply> {
        let op = Op::try_from(convert::required("op", request.op)?)?;
        self.count_changes(&op);
        let requester = requester(&call, request.proofs.as_ref())?;
        // Any other change would open an existing file for writing, without a check.
        let may_open = requester.is_none() || matches!(op, Op::Create { .. } | Op::CreateUnnamed { .. });
        let session = convert::session("session", request.session)?;
        let volume = op.shared_volume();
        let accepts_unsafe = request.accepts_unsafe && matches!(op, Op::Commit { .. } | Op::SetAttr { .. });
        let plan = given_plan(request.attached_volume, request.replacements, &op, requester.is_none())?;
        let plan = with_terms(plan, request.late.map(Into::into), volume.map_or(0, |_| request.lock_epoch));
        let caller = convert::caller("caller", request.caller)?;
        // A commit has the data of all writers of a file, so its caller is none of them.
        let uid = (!matches!(op, Op::Commit { .. })).then_some(caller.uid);
        let kind = CommandKind::Mutate {
            session,
            sequence: convert::count("sequence", request.sequence)?,
            low_water: request.low_water,
            slot: convert::slot("slot", request.slot)?,
            op,
            caller,
            plan,
        };
        let client = ClientState {
            requester: requester.clone(),
            epoch: request.lease_epoch,
            given_up: request.given_up,
            inodes: convert::inodes("dropped", request.dropped)?,
            uncertain: request.uncertain,
            slot_moves: request.slot_moves,
            planned_in: None,
            trace: Trace::current(),
        };
        let update = OpenUpdate { session, number: request.hold_number, low_water: request.hold_low_water };
        let open = (may_open && request.hold_number != 0).then_some(update);
        let group = &self.server.sessions.in_group(request.group, session).await?;
        let route = Route { server: &self.server, group: convert::group(request.group), handle: group, open };
        let send = |kind, client| route.claim_and_send((kind, client));
        let safety = &self.server.safety;
        let done = match volume {
            Some(volume) => {
                Box::pin(safety.change_in_volume(group, volume, kind, client, accepts_unsafe, send)).await?
            }
            None => send(kind, client).await?,
        };
        if done.reply == Reply::UnknownSession {
            return Err(self.server.sessions.refuse_session(session).await);
        }
        if let Reply::Outcome { outcome, .. } = &done.reply {
            self.server.notes.note_request(&call, requester.as_deref(), outcome);
            self.server.notes.note_limit(&call, uid, outcome);
        }
        let has_lost_locks = matches!(done.reply, Reply::Outcome { outcome: Err(Refusal::LocksLost), .. });
        let is_unsafe = match volume {
            Some(volume) if accepts_unsafe => {
                Box::pin(VolumeSafety::is_unsafe(group, volume, (session, request.sequence), &done.reply))
                    .await
            }
            _ => false,
        };
        let mut reply = MutateReply { is_unsafe, ..mutate_reply(done, requester.as_deref())? };
        if has_lost_locks {
            reply.lock_epochs = put_lock_epochs(Box::pin(group.copy()).await?.1.lock_epochs(session));
        }
        Ok(reply)
    }

    async fn find_answer(&self, call: Call, request: FindAnswerRequest) -> Result<FindAnswerReply> {
        let session = convert::session("session", request.session)?;
        let requester = requester(&call, None)?;
        let (_, group) = self.server.named_group(request.group)?;
        Ok(match group.find_answer(session, request.sequence, requester.clone()).await? {
            RequestFate::Applied { outcome, index } => {
                let proofs = requester.and_then(|requester| requester.prove_reply(&outcome, &[]));
                FindAnswerReply { known: true, outcome: Some((&outcome).into()), index, proofs }
            }
            RequestFate::NeverApplied => FindAnswerReply { known: true, ..FindAnswerReply::default() },
            RequestFate::Unknown => FindAnswerReply::default(),
        })
    }

    async fn query(&self, call: Call, request: QueryRequest) -> Result<QueryReply> {
        let query = Query::try_from(convert::required("query", request.query)?)?;
        let session = convert::session("session", request.session)?;
        let caller = convert::caller("caller", request.caller)?;
        let QueryRequest { lease_wanted, attrs_wanted, .. } = request;
        let requester = requester(&call, request.proofs.as_ref())?;
        let group = self.server.sessions.in_group(request.group, session).await?;
        if let Query::Space { inode } = query {
            Box::pin(self.server.quotas.learn_limits(convert::group(request.group), inode)).await?;
        }
        let mut siblings = convert::inodes("siblings", request.siblings)?;
        siblings.truncate(ENTRIES_MAX as usize);
        let map_offset = if let Query::Map { offset, .. } = query { Some(offset) } else { None };
        let read = ReadRequest::Query { caller, query, lease_wanted, attrs_wanted, siblings };
        match self.read(&call, group, session, read, requester.clone()).await? {
            (ReadReply::Outcome(mut outcome, index, granted), attach_term) => {
                if let Some(offset) = map_offset
                    && let Ok(answer) = &mut outcome
                {
                    self.server.note_map(convert::group(request.group), answer);
                    Box::pin(self.server.locations.complete_map(offset, answer)).await?;
                }
                let proofs = requester.and_then(|requester| requester.prove_reply(&outcome, &granted.attrs));
                let (lease_epoch, leased) = leased(&granted);
                Ok(QueryReply {
                    outcome: Some((&outcome).into()),
                    index,
                    attach_wanted: attach_term != 0,
                    lease_epoch,
                    leased,
                    attrs: granted.attrs.iter().map(Into::into).collect(),
                    attach_term,
                    proofs,
                })
            }
            (ReadReply::Mixed { inode, offset }, _) => {
                let group = convert::group(request.group);
                Box::pin(self.server.locations.refuse_erased(group, inode, offset)).await?;
                Err(self.server.views.demand_separation(group, Separation::Mixed { file: inode, offset }))
            }
            _ => Err(self.server.sessions.refuse_session(session).await),
        }
    }

    async fn hold(&self, call: Call, mut request: HoldRequest) -> Result<HoldReply> {
        let session = convert::session("session", request.session)?;
        let number = convert::count("number", request.number)?;
        let update = OpenUpdate { session, number, low_water: request.low_water };
        let read = match convert::required("what", request.what.take())? {
            What::Ahead(ahead) => return Box::pin(self.open_ahead(&call, &request, update, ahead)).await,
            What::Open(open) => ReadRequest::Open {
                update,
                caller: convert::caller("caller", request.caller.take())?,
                inode: convert::inode("open.inode", open.inode)?,
                access: convert::access("open.access", open.access)?,
                writes: open.writes,
                is_ahead: false,
                slot_moves: request.slot_moves,
            },
            What::Release(release) => {
                let inodes = convert::inodes("release.inodes", release.inodes)?;
                ReadRequest::Release { update, inodes, made: release.made }
            }
            What::Attach(attach) => {
                let inodes = convert::inodes("attach.inodes", attach.inodes)?;
                let writes = convert::inodes("attach.writes", attach.writes)?.into_iter().collect();
                let target = match attach.term {
                    _ if attach.unsolicited => AttachTarget::Unsolicited,
                    0 => AttachTarget::AnyTerm,
                    term => AttachTarget::Term(term),
                };
                ReadRequest::Attach { update, inodes, writes, target, gains_hash: attach.gains_hash }
            }
        };
        self.update_holds(&call, &request, session, read).await
    }

    async fn wait_for_lock(&self, call: Call, request: WaitForLockRequest) -> Result<WaitForLockReply> {
        let session = convert::session("session", request.session)?;
        let inode = convert::inode("inode", request.inode)?;
        let lock = convert::required("lock", request.lock)?.try_into()?;
        let read = ReadRequest::LockWait(WaitRequest { session, number: request.number, inode, lock });
        let requester = requester(&call, request.proofs.as_ref())?;
        let group = self.server.sessions.in_group(request.group, session).await?;
        match self.read(&call, group, session, read, requester).await? {
            (ReadReply::Outcome(outcome, ..), _) => {
                if outcome == Err(Refusal::Locked) && lock.owner.kind == LockKind::Fcntl {
                    self.server.search_deadlocks(convert::group(request.group));
                }
                Ok(WaitForLockReply { outcome: Some((&outcome).into()) })
            }
            _ => Err(self.server.sessions.refuse_session(session).await),
        }
    }

    async fn recalls(&self, call: Call, request: RecallsRequest) -> Result<RecallsReply> {
        let session = convert::session("session", request.session)?;
        let since = request.claims_since.into_iter().chain(std::iter::repeat(u64::MAX));
        let claims = convert::inodes("claims", request.claims)?.into_iter().zip(since).collect();
        let poll = Poll {
            epoch: request.epoch,
            acknowledged: request.acknowledged,
            given_up: request.given_up,
            received: request.received,
            returned: convert::inodes("returned", request.returned)?,
            flushing: convert::inodes("flushing", request.flushing)?,
            flushed: request.flushed,
            is_storing: request.storing,
            unused: convert::inodes("unused", request.unused)?,
            claims: request.claiming.then_some(claims),
        };
        let requester = requester(&call, request.proofs.as_ref())?;
        let group = self.server.sessions.in_group(request.group, session).await?;
        match self.read(&call, group, session, ReadRequest::Recalls(poll), requester).await? {
            (ReadReply::Recalls(recalls, status, lock_epochs), attach_term) => Ok(RecallsReply {
                epoch: recalls.epoch,
                number: recalls.number,
                inodes: recalls.inodes.iter().map(|inode| inode.raw()).collect(),
                lease_ms: milliseconds(recalls.lease),
                attach_term,
                claims_granted: recalls.claims_granted,
                gaining_groups: self.server.known_groups.gaining_groups(session),
                tenure: Some((&status).into()),
                lock_epochs: put_lock_epochs(lock_epochs),
            }),
            _ => Err(self.server.sessions.refuse_session(session).await),
        }
    }
}
