//! The requests that the file service takes, and their replies.

use super::leases::{Grant, Recalls};
use crate::exports::Requester;
use crate::locks::deadlock::WaitEdge;
use crate::locks::waits::WaitRequest;
use crate::sessions::clients::{ClientRecord, ClientRecords};
use crate::sessions::opens::{AttachTarget, OpenUpdate};
use crate::slots::handover::HandoverStep;
use crate::slots::redirect::planned_slot_moves;
use crate::transaction::Message;
use crate::volumes::VolumeCall;
use crate::{BarrierStep, FileStateMachine};
use mooseng_core::capability::PartRight;
use mooseng_core::delegation::TenureStatus;
use mooseng_core::id::{GroupId, InodeId, SessionId, SliceId, Slot, VolumeId};
use mooseng_core::lease::Poll;
use mooseng_core::namespace::{Access, Caller, Outcome, Query, RequestFate};
use mooseng_core::plant;
use mooseng_core::slot_table::Ownership;
use mooseng_core::telemetry::Trace;
use mooseng_meta_raft::handle::{Denied, GroupHandle, Input, Responder};
use mooseng_meta_raft::inbox::Lane;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_meta_state::volumes::is_root;
use mooseng_meta_state::{MoveId, State};
use mooseng_net::proto::admin::{LeaderReport, ListHoldingsReply, SessionStatus};
use mooseng_net::proto::groups::HoldingsQuestion;
use mooseng_net::rpc::Code;
use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

pub(super) const TOO_LARGE: Denied =
    Denied::Refused(Code::Invalid, "the request does not fit in a log entry");
pub(super) const NO_SPACE: Denied = Denied::Refused(
    Code::NoSpace,
    "metadata disk space or file map memory is low; remove files or add capacity",
);
pub(super) const NO_MEMORY: Denied = Denied::Refused(
    Code::NoSpace,
    "a metadata server has used up its memory budget; remove files, or see `mooseng status`",
);
pub(super) const LEVEL_TOO_LOW: Denied = Denied::Refused(
    Code::Unimplemented,
    "the cluster still writes the formats of an older version; upgrade all servers, then run `mooseng cluster upgrade finish`",
);
pub(super) const STORE_FIRST: Denied =
    Denied::Refused(Code::StoreFirst, "store the data on chunk servers first");

#[expect(clippy::large_enum_variant, reason = "a box would cost each change an allocation")]
pub enum FileRequest {
    Volume { volume: VolumeId, call: VolumeCall },
    HandOver { id: MoveId, step: HandoverStep },
    Barrier { step: BarrierStep, reply: Responder<()> },
    ListLockWaits(Responder<Vec<WaitEdge>>),
    Change(PendingChange),
    Read(PendingRead),
    DescribeClient { session: SessionId, client: Box<ClientRecord> },
    Call(Call),
}

/// A request that ends at once. It gets the file service, or the reason for its refusal.
type Call = Box<dyn FnOnce(Result<&mut FileStateMachine, Denied>) + Send>;

/// Carries messages to the leaders of other groups. It never blocks, and may lose messages.
/// It takes the sending group, the receiving group and the message.
pub type Outbox = Box<dyn Fn(GroupId, GroupId, Message) + Send + Sync>;

/// A command that the file service has not accepted yet.
pub struct PendingChange {
    pub(super) kind: CommandKind,
    pub(super) client: ClientState,
    pub(super) open: Option<OpenUpdate>,
    pub(super) reply: Responder<ChangeReply>,
}

impl PendingChange {
    /// May it join a queue of `capacity` that has `used` changes?
    pub(crate) fn has_share<'a>(
        &self,
        state: &State,
        used: usize,
        capacity: usize,
        queue: impl Iterator<Item = &'a Self>,
    ) -> bool {
        let session = |change: &Self| change.kind.request().map(|(session, _)| session);
        session(self)
            .map_or(used < capacity, |own| state.has_share(own, used, capacity, queue.filter_map(session)))
    }
}

/// Sends requests to the file service of a group.
#[derive(Clone)]
pub struct FileServiceHandle(pub GroupHandle<State, FileRequest>);

impl Deref for FileServiceHandle {
    type Target = GroupHandle<State, FileRequest>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl FileServiceHandle {
    /// Runs a function in the group's task, and returns its result.
    async fn call<T: Send + 'static>(
        &self,
        lane: Lane,
        run: impl FnOnce(&mut FileStateMachine) -> Result<T, Denied> + Send + 'static,
    ) -> Result<T, Denied> {
        let call =
            |reply: Responder<T>| -> Call { Box::new(|service| drop(reply.send(service.and_then(run)))) };
        self.ask(lane, |reply| Input::Request(FileRequest::Call(call(reply)))).await
    }

    /// Runs a function in the group's task, unless the group is overloaded or refuses requests.
    fn post(&self, run: impl FnOnce(&mut FileStateMachine) + Send + 'static) {
        self.notify(Input::Request(FileRequest::Call(Box::new(|service| _ = service.map(run)))));
    }

    /// Proposes a command that needs no leases. Returns its reply and log index.
    pub async fn propose(&self, kind: CommandKind) -> Result<(Reply, u64), Denied> {
        let done = self.change(kind, ClientState::default(), None).await?;
        Ok((done.reply, done.index))
    }

    /// Proposes a command that the leader of `term` has planned on `state`. It is denied if another leader or another
    /// owner of its slot may have acted since.
    pub async fn propose_planned(
        &self,
        kind: CommandKind,
        term: u64,
        state: &State,
    ) -> Result<Reply, Denied> {
        let slot_moves = planned_slot_moves(state, &kind);
        let client = ClientState { planned_in: Some(term), slot_moves, ..ClientState::default() };
        Ok(self.change(kind, client, None).await?.reply)
    }

    /// Proposes a client's command. If `open` is set, the inode that the change creates is also opened.
    pub async fn change(
        &self,
        kind: CommandKind,
        client: ClientState,
        open: Option<OpenUpdate>,
    ) -> Result<ChangeReply, Denied> {
        self.ask(Lane::Request, |reply| {
            Input::Request(FileRequest::Change(PendingChange { kind, client, open, reply }))
        })
        .await
    }

    /// A read barrier. Session 0 does not exist, but only a leader with a quorum and all earlier commits replies.
    pub async fn confirm_leadership(&self) -> Result<(), Denied> {
        self.read_as(SessionId(0), ReadRequest::KeepAlive, None).await.map(drop)
    }

    pub async fn read_as(
        &self,
        session: SessionId,
        request: ReadRequest,
        requester: Option<Arc<Requester>>,
    ) -> Result<ReadReply, Denied> {
        let lane = if request.is_high_priority() { Lane::KeepAlive } else { Lane::Request };
        self.ask(lane, |reply| {
            Input::Request(FileRequest::Read(PendingRead {
                session,
                request,
                requester,
                reply,
                trace: Trace::current(),
                flush: 0,
            }))
        })
        .await
    }

    /// Looks up the outcome of a request of an expired session.
    pub async fn find_answer(
        &self,
        session: SessionId,
        sequence: u64,
        requester: Option<Arc<Requester>>,
    ) -> Result<RequestFate, Denied> {
        self.call(Lane::Request, move |service| service.find_answer(session, sequence, requester.as_deref()))
            .await
    }

    /// Records a session's client, unless the group is overloaded.
    pub fn describe_client(&self, session: SessionId, client: ClientRecord) {
        self.notify(Input::Request(FileRequest::DescribeClient { session, client: Box::new(client) }));
    }

    /// Takes a step of a slot move at its source. The load of clients does not hold it up.
    pub async fn hand_over<T>(
        &self,
        id: MoveId,
        step: impl FnOnce(Responder<T>) -> HandoverStep,
    ) -> Result<T, Denied> {
        self.ask(Lane::Report, |reply| Input::Request(FileRequest::HandOver { id, step: step(reply) })).await
    }

    /// Makes a call about a volume. The load of clients does not hold it up, because they may be waiting for it.
    pub async fn call_volume<T>(
        &self,
        volume: VolumeId,
        call: impl FnOnce(Responder<T>) -> VolumeCall,
    ) -> Result<T, Denied> {
        self.ask(Lane::Report, |reply| Input::Request(FileRequest::Volume { volume, call: call(reply) }))
            .await
    }

    /// Takes a step of a snapshot's barrier. The load of clients does not hold it up.
    pub async fn barrier(&self, step: BarrierStep) -> Result<(), Denied> {
        self.ask(Lane::Report, |reply| Input::Request(FileRequest::Barrier { step, reply })).await
    }

    /// Ends the pause for a backup.
    pub fn end_barrier(&self) {
        self.post(|service| service.barriers.backup_until = None);
    }

    pub async fn list_lock_waits(&self) -> Result<Vec<WaitEdge>, Denied> {
        self.ask(Lane::Request, |reply| Input::Request(FileRequest::ListLockWaits(reply))).await
    }

    /// Fails these waits, unless the group is overloaded.
    pub fn break_deadlocks(&self, victims: Vec<WaitEdge>) {
        self.post(move |service| service.break_deadlocks(&victims));
    }

    /// Lists the next page of sessions.
    pub async fn list_sessions(&self, after: SessionId) -> Result<Vec<SessionStatus>, Denied> {
        self.call(Lane::Request, move |service| service.list_sessions(after)).await
    }

    pub async fn list_clients(&self) -> Result<ClientRecords, Denied> {
        self.call(Lane::Report, |service| Ok(service.clients.clone())).await
    }

    pub async fn list_holdings(&self, question: HoldingsQuestion) -> Result<ListHoldingsReply, Denied> {
        self.call(Lane::Report, |service| service.list_holdings(question)).await
    }

    pub async fn client_problems(&self) -> Result<LeaderReport, Denied> {
        self.call(Lane::Report, |service| Ok(service.client_problems())).await
    }

    /// Starts to evict a session. Returns whether it exists.
    pub async fn evict(&self, session: SessionId) -> Result<bool, Denied> {
        self.call(Lane::Request, move |service| service.evict(session)).await
    }

    /// Passes a message of the group `sender` to this group's leader. The load of clients does not hold it up.
    pub async fn deliver(&self, sender: GroupId, message: Message) -> Result<(), Denied> {
        self.call(Lane::Message, move |service| service.on_message(sender, message)).await
    }

    /// Reports sessions that the cluster map at `map_index` no longer has. The leader ends them once their leases have
    /// expired. The caller repeats this until they are gone from the state.
    pub fn end_sessions(&self, sessions: Vec<SessionId>, map_index: u64) {
        self.post(move |service| service.end_sessions(sessions, map_index));
    }
}

/// The result of a [`PendingRead`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadReply {
    /// The outcome, the applied index of the state that was read, and the leases granted with it.
    Outcome(Outcome, u64, Grant),
    /// The session was renewed for this long.
    Alive {
        lifetime: Duration,
        is_client_known: bool,
    },
    /// Wraps a reply if the session must attach: the leader of this term does not know its open files.
    Unattached(Box<ReadReply>, u64),
    Recalls(Recalls, TenureStatus, Vec<(VolumeId, u64)>),
    /// The request is for another owner of the slot.
    Redirect {
        slot: Slot,
        owner: Ownership,
    },
    /// A map would begin with a mixed slice, so a worker must copy the file's bytes first.
    Mixed {
        inode: InodeId,
        offset: u64,
    },
    UnknownSession,
}

/// A request that the leader serves without a log entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadRequest {
    /// Checks that the session exists, and renews it.
    KeepAlive,
    Query {
        caller: Caller,
        query: Query,
        lease_wanted: bool,
        /// For a directory listing with a lease: also return the entries' attributes, with leases.
        attrs_wanted: bool,
        /// For attributes with a lease: the same for these inodes, which another group has listed.
        siblings: Vec<InodeId>,
    },
    /// A long poll for lease recalls.
    Recalls(Poll),
    Open {
        update: OpenUpdate,
        caller: Caller,
        inode: InodeId,
        access: Access,
        /// Opens for writing.
        writes: bool,
        /// No program has asked for the file yet, so the open must neither wait nor recall.
        is_ahead: bool,
        /// As in [`ClientState`].
        slot_moves: u64,
    },
    Release {
        update: OpenUpdate,
        inodes: Vec<InodeId>,
        /// Also releases the inodes that were created and opened under these update numbers.
        made: Vec<u64>,
    },
    Attach {
        update: OpenUpdate,
        inodes: Vec<InodeId>,
        /// The subset of `inodes` that is open for writing.
        writes: BTreeSet<InodeId>,
        target: AttachTarget,
        /// Of the slot table by which the client has selected the inodes.
        gains_hash: u64,
    },
    /// Waits until a file lock is free.
    LockWait(WaitRequest),
    /// Checks that the requester may open a session. It names none.
    Admit,
    /// Checks that the requester may get a capability.
    Capability { slice: SliceId, right: PartRight },
}

impl ReadRequest {
    /// The inode that a query or an open is about.
    pub fn inode(&self) -> Option<InodeId> {
        match self {
            Self::Query { query, .. } => Some(query.inode()),
            Self::Open { inode, .. } => Some(*inode),
            _ => None,
        }
    }

    /// Like [`Self::inode`], if the request may wait for that inode's volume. The attributes of a volume's root never do,
    /// because a listing of its parent shows them.
    pub fn inode_in_volume(&self) -> Option<InodeId> {
        let inode = self.inode().filter(|inode| inode.volume().is_some())?;
        let is_listed = is_root(inode)
            && matches!(
                self,
                Self::Query {
                    query: Query::GetAttr { .. } | Query::GetXattr { .. } | Query::ListXattr { .. },
                    ..
                }
            );
        plant!("listing-waits-for-volume", !is_listed, true).then_some(inode)
    }

    /// The inodes that the request reports as open.
    pub(super) fn opened(&self) -> &[InodeId] {
        match self {
            Self::Open { inode, .. } => std::slice::from_ref(inode),
            Self::Attach { inodes, .. } => inodes,
            _ => &[],
        }
    }

    /// True for requests that keep a session alive. They are few, and refusing them would worsen an overload.
    pub fn is_high_priority(&self) -> bool {
        matches!(self, Self::KeepAlive | Self::Recalls(_))
    }
}

/// The client's state when it sent a change: its lease epoch, and the inodes whose affected cache entries it
/// has invalidated. It does not cache those again before the reply arrives.
#[derive(Clone, Debug, Default)]
pub struct ClientState {
    /// `None` for operators and for the leader itself.
    pub requester: Option<Arc<Requester>>,
    pub epoch: u64,
    /// How many changes the client had abandoned.
    pub given_up: u64,
    pub inodes: Vec<InodeId>,
    /// An earlier attempt of this request may take effect.
    pub uncertain: bool,
    /// How often the change's slot has moved, as far as the client knows.
    pub slot_moves: u64,
    /// The only term in which the command may enter the log.
    pub planned_in: Option<u64>,
    pub trace: Trace,
}

/// The result of an applied command, or of a retry of one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangeReply {
    pub reply: Reply,
    pub index: u64,
    pub granted: Grant,
    /// The created inode was opened under the requested update number.
    pub held: bool,
    /// How often the slot of that inode has moved.
    pub slot_moves: u64,
    /// For how long back pressure delays its client.
    pub pause: Duration,
}

impl ChangeReply {
    /// A cached reply to a retry. It grants and opens nothing.
    pub fn cached(reply: Reply, index: u64) -> Self {
        Self { reply, index, granted: Grant::default(), held: false, slot_moves: 0, pause: Duration::ZERO }
    }
}

#[derive(Debug)]
pub struct PendingRead {
    pub session: SessionId,
    pub request: ReadRequest,
    /// `None` for operators and for the leader itself.
    pub requester: Option<Arc<Requester>>,
    pub reply: Responder<ReadReply>,
    pub trace: Trace,
    /// The flushes from this number on were asked for after the read had arrived. 0 until it needs one.
    pub flush: u64,
}
