//! The interface to a group's task: its inputs and replies. The task handles inputs in arrival order.

use super::ambiguity::Answer;
use super::disk_space::SpaceLevel;
use super::inbox::{Full, Inbox, Lane};
use super::leases::{Grant, Recalls};
use super::lock_waits::LockWait;
use super::members::{Members, Newcomer};
use super::opens::{AttachTarget, OpenUpdate};
use super::stream;
use crate::command::{CommandKind, Reply};
use crate::state::State;
use futures::channel::oneshot;
use mooseng_core::env::Address;
use mooseng_core::id::{GroupId, InodeId, ReplicaId, SessionId};
use mooseng_core::lease::Poll;
use mooseng_core::namespace::{Access, Caller, Outcome, Query, RequestFate};
use mooseng_net::rpc::Load;
use mooseng_storage::Manifest;
use raft::eraftpb::Message;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Why a request was not served.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Denied {
    /// Not executed: this replica does not lead. Carries the leader's address, if known.
    NotLeader(Option<Address>),
    /// Not executed: the group is overloaded.
    Overloaded,
    /// Not executed: the command does not fit in a log entry.
    TooLarge,
    /// Not executed: the metadata disks, or the memory for file maps, are too full.
    NoSpace,
    /// Not executed: the bytes of the commit have to be stored on chunk servers first.
    StoreFirst,
    /// Not executed: a later retry may succeed.
    Unavailable(String),
    /// Leadership was lost while the request was in flight. It may still take effect.
    Uncertain,
}

pub type Responder<T> = oneshot::Sender<Result<T, Denied>>;

/// The result of a [`Read`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadReply {
    /// The outcome, the applied index of the state that was read, and the leases granted with it.
    Outcome(Outcome, u64, Grant),
    /// The session was renewed for this long.
    Alive(Duration),
    /// Wraps a reply if the session must attach: the leader of this term does not know its open files.
    Unattached(Box<ReadReply>, u64),
    Recalls(Recalls),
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
    },
    /// Waits until a file lock is free.
    LockWait(LockWait),
}

impl ReadRequest {
    /// True for requests that keep a session alive. They are few, and refusing them would worsen an overload.
    pub fn is_high_priority(&self) -> bool {
        matches!(self, Self::KeepAlive | Self::Recalls(_))
    }
}

/// The client's state when it sent a change: its lease epoch, and the inodes whose affected cache entries it
/// has invalidated. It does not cache those again before the reply arrives.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClientState {
    pub epoch: u64,
    /// How many changes the client had abandoned.
    pub given_up: u64,
    pub inodes: Vec<InodeId>,
    /// An earlier attempt of this request may take effect.
    pub uncertain: bool,
}

/// The result of an applied command, or of a retry of one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangeReply {
    pub reply: Reply,
    pub index: u64,
    pub granted: Grant,
    /// The created inode was opened under the requested update number.
    pub held: bool,
    /// For how long back pressure delays its client.
    pub pause: Duration,
}

impl ChangeReply {
    /// A cached reply to a retry. It grants and opens nothing.
    pub(super) fn cached(reply: Reply, index: u64) -> Self {
        Self { reply, index, granted: Grant::default(), held: false, pause: Duration::ZERO }
    }
}

#[derive(Debug)]
pub struct Read {
    pub session: SessionId,
    pub request: ReadRequest,
    pub reply: Responder<ReadReply>,
}

/// A membership change requested by an operator or a joining server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MemberRequest {
    Admit(Newcomer),
    Remove(ReplicaId),
}

/// The status of a group as one of its replicas sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupView {
    pub answer: Answer,
    pub leader: Option<(ReplicaId, Option<Address>)>,
    pub committed: u64,
    pub applied: u64,
    pub snapshot: u64,
    pub sessions: u64,
    pub state_hash: u128,
    pub space_level: SpaceLevel,
    /// Usage and limit of each bounded resource.
    pub loads: Vec<Load>,
}

/// A durable snapshot of this replica's own state.
#[derive(Debug)]
pub struct LocalSnapshot {
    pub manifest: Manifest,
    pub hash: u128,
    pub members: Members,
}

/// A snapshot that was fetched from a peer and is durable locally.
pub struct FetchedSnapshot {
    pub manifest: Manifest,
    pub hash: u128,
    pub members: Members,
    pub state: State,
}

pub enum Input {
    Step {
        message: Message,
        sent: u64,
        echo: u64,
        /// The sender's disk is too full for the namespace to grow.
        full: bool,
    },
    Inquire {
        asker: ReplicaId,
        reply: oneshot::Sender<Answer>,
    },
    Propose {
        kind: CommandKind,
        client: ClientState,
        open: Option<OpenUpdate>,
        reply: Responder<ChangeReply>,
    },
    Read(Read),
    FindAnswer {
        session: SessionId,
        sequence: u64,
        reply: Responder<RequestFate>,
    },
    Membership {
        request: MemberRequest,
        reply: Responder<u64>,
    },
    Transfer {
        target: ReplicaId,
        reply: Responder<()>,
    },
    View {
        reply: oneshot::Sender<GroupView>,
    },
    Copy {
        reply: oneshot::Sender<(GroupView, State)>,
    },
    /// A peer is fetching a piece of the snapshot at this index.
    Serving {
        index: u64,
    },
    /// The snapshot at this index is damaged on disk.
    SnapshotDamaged {
        index: u64,
    },
    /// The result of an inquiry. `answer` is `None` if the call failed.
    Answered {
        peer: ReplicaId,
        answer: Option<Answer>,
    },
    SnapshotTaken(Result<LocalSnapshot, String>),
    Fetched {
        index: u64,
        result: Box<Result<FetchedSnapshot, String>>,
    },
}

/// Sends requests to a group's task.
#[derive(Clone)]
pub struct GroupHandle {
    group: GroupId,
    inbox: Arc<Inbox<Input>>,
}

impl GroupHandle {
    pub fn new(group: GroupId, inbox: Arc<Inbox<Input>>) -> Self {
        Self { group, inbox }
    }

    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Delivers a Raft message, or drops it if the inbox is full.
    pub fn step(&self, message: Message, sent: u64, echo: u64, full: bool) {
        let _ = self.inbox.put(Lane::Message, Input::Step { message, sent, echo, full });
    }

    pub fn serving(&self, index: u64) {
        let _ = self.inbox.put(Lane::Message, Input::Serving { index });
    }

    /// Reports that the snapshot at this index was found damaged while a peer fetched it.
    pub fn snapshot_damaged(&self, index: u64) {
        let _ = self.inbox.put(Lane::Message, Input::SnapshotDamaged { index });
    }

    pub async fn inquire(&self, asker: ReplicaId) -> Result<Answer, Denied> {
        let (reply, answer) = oneshot::channel();
        self.put(Lane::Message, Input::Inquire { asker, reply })?;
        answer.await.map_err(|_| stopped())
    }

    pub async fn propose(&self, kind: CommandKind) -> Result<(Reply, u64), Denied> {
        let done = self.change(kind, ClientState::default(), None).await?;
        Ok((done.reply, done.index))
    }

    /// Like [`Self::propose`], for a client that may hold leases. If `open` is set, the inode that the change
    /// creates is also opened.
    pub async fn change(
        &self,
        kind: CommandKind,
        client: ClientState,
        open: Option<OpenUpdate>,
    ) -> Result<ChangeReply, Denied> {
        self.ask(|reply| Input::Propose { kind, client, open, reply }).await
    }

    pub async fn read(&self, session: SessionId, request: ReadRequest) -> Result<ReadReply, Denied> {
        let lane = if request.is_high_priority() { Lane::KeepAlive } else { Lane::Request };
        self.ask_in(lane, |reply| Input::Read(Read { session, request, reply })).await
    }

    /// Looks up the outcome of a request of an expired session.
    pub async fn find_answer(&self, session: SessionId, sequence: u64) -> Result<RequestFate, Denied> {
        self.ask(|reply| Input::FindAnswer { session, sequence, reply }).await
    }

    pub async fn keep_alive(&self, session: SessionId) -> Result<ReadReply, Denied> {
        self.read(session, ReadRequest::KeepAlive).await
    }

    /// Changes the membership. Returns the log index at which the change took effect.
    pub async fn change_members(&self, request: MemberRequest) -> Result<u64, Denied> {
        self.ask(|reply| Input::Membership { request, reply }).await
    }

    pub async fn transfer(&self, target: ReplicaId) -> Result<(), Denied> {
        self.ask(|reply| Input::Transfer { target, reply }).await
    }

    pub async fn view(&self) -> Result<GroupView, Denied> {
        let (reply, view) = oneshot::channel();
        self.put(Lane::Request, Input::View { reply })?;
        view.await.map_err(|_| stopped())
    }

    /// Returns the status and a cheap copy-on-write clone of the current state.
    pub async fn copy(&self) -> Result<(GroupView, State), Denied> {
        let (reply, copy) = oneshot::channel();
        self.put(Lane::Report, Input::Copy { reply })?;
        copy.await.map_err(|_| stopped())
    }

    async fn ask<T>(&self, input: impl FnOnce(Responder<T>) -> Input) -> Result<T, Denied> {
        self.ask_in(Lane::Request, input).await
    }

    async fn ask_in<T>(&self, lane: Lane, input: impl FnOnce(Responder<T>) -> Input) -> Result<T, Denied> {
        let (reply, answer) = oneshot::channel();
        self.put(lane, input(reply))?;
        answer.await.unwrap_or_else(|_| Err(Denied::Uncertain))
    }

    fn put(&self, lane: Lane, input: Input) -> Result<(), Denied> {
        self.inbox.put(lane, input).map_err(|Full| Denied::Overloaded)
    }
}

fn stopped() -> Denied {
    Denied::Unavailable("the group has stopped on this server".into())
}

/// Decodes the state hash and the members from a snapshot's manifest.
pub fn meta(manifest: &Manifest) -> Result<(u128, Members), String> {
    stream::decode_meta(&manifest.meta).map_err(|error| error.to_string())
}
