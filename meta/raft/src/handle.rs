//! The interface to a group's task: its inputs and replies. The task handles inputs in arrival order.

use super::ambiguity::InquiryAnswer;
use super::disk_space::SpaceLevel;
use super::hash_vote::HashReport;
use super::inbox::{Full, Inbox, Lane};
use super::members::{Members, Newcomer, Template};
use super::replica::CommittedEntry;
use futures::channel::oneshot;
use mooseng_core::env::Address;
use mooseng_core::id::{ReplicaId, ServerId};
use mooseng_core::time::Instant;
use mooseng_net::rpc::{Code, Load, Status};
use mooseng_storage::Manifest;
use raft::eraftpb::Message;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A peer is silent after this long without a message.
pub(super) const SILENT_AFTER: Duration = Duration::from_secs(2);

/// Why a request was not served.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Denied {
    /// Not executed: this replica does not lead. Carries the leader's address, if known.
    NotLeader(Option<Address>),
    /// Not executed: the group is overloaded.
    Overloaded,
    /// Not executed: the service refuses the request, for this reason.
    Refused(Code, &'static str),
    /// Not executed: a later retry may succeed.
    Unavailable(String),
    /// Leadership was lost while the request was in flight. It may still take effect.
    Uncertain,
}

impl From<Denied> for Status {
    fn from(denied: Denied) -> Self {
        match denied {
            Denied::NotLeader(leader) => Status::not_leader(leader),
            Denied::Overloaded => Status::overloaded("the group is overloaded"),
            Denied::Refused(code, why) => Status::new(code, why),
            Denied::Unavailable(why) => Status::new(Code::Unavailable, why),
            Denied::Uncertain => Status::new(Code::Uncertain, "leadership was lost during the request"),
        }
    }
}

pub type Responder<T> = oneshot::Sender<Result<T, Denied>>;

/// A membership change requested by an operator or a joining server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MemberRequest {
    Admit(Newcomer),
    Remove(ReplicaId),
}

/// The status of a group as one of its replicas sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupView {
    pub answer: InquiryAnswer,
    pub leader: Option<(ReplicaId, Option<Address>)>,
    pub committed: u64,
    pub applied: u64,
    pub snapshot: u64,
    pub state_hash: u128,
    /// The state differs from that of another replica, and no majority has confirmed it.
    pub is_disputed: bool,
    /// The disk has finished no write for so long that the replica ignores the group.
    pub is_disk_stalled: bool,
    /// The journal has waited for space for so long that the replica ignores new entries.
    pub is_journal_full: bool,
    /// An election may still need a majority of the old voters.
    pub is_changing_voters: bool,
    pub space_level: SpaceLevel,
    /// Usage and limit of each bounded resource.
    pub loads: Vec<Load>,
    /// When each other member was last heard, or else when this replica began to listen.
    pub heard: BTreeMap<ReplicaId, Instant>,
    /// If this replica leads: the other voters that answer, have its log and have disk space.
    pub successors: Vec<ReplicaId>,
}

impl GroupView {
    /// For how long another member has been silent; `None` if it is not. Only a leader hears from all members.
    pub fn silence(&self, replica: ReplicaId, now: Instant) -> Option<Duration> {
        self.heard.get(&replica).map(|at| now.since(*at)).filter(|span| *span >= SILENT_AFTER)
    }
}

/// A durable snapshot of this replica's own state.
#[derive(Debug)]
pub struct LocalSnapshot {
    pub manifest: Manifest,
    pub hash: u128,
    pub members: Members,
}

/// A snapshot that was fetched from a peer and is durable locally.
pub struct FetchedSnapshot<S> {
    pub manifest: Manifest,
    pub hash: u128,
    pub members: Members,
    pub state: S,
}

pub enum Input<S, R> {
    Step {
        /// The server whose certificate the caller has.
        sender: ServerId,
        message: Message,
        sent: u64,
        echo: u64,
        /// The sender's disk is too full for the state to grow.
        full: bool,
    },
    /// Fences the replica, if it still has this ID.
    Fence {
        replica: ReplicaId,
        reason: String,
    },
    Inquire {
        sender: ServerId,
        asker: ReplicaId,
        reply: Responder<InquiryAnswer>,
    },
    /// The reply is `None` if this replica has no hash for that index.
    CompareHash {
        sender: ServerId,
        theirs: HashReport,
        reply: Responder<Option<HashReport>>,
    },
    HashReported(HashReport),
    Request(R),
    /// The reply is the log index at which the change took effect.
    Membership {
        request: MemberRequest,
        reply: Responder<u64>,
    },
    /// A quiescent replica decides again whether it needs ticks.
    Wake,
    /// The leader takes one step toward the servers that the root group has chosen.
    Follow(Box<Template>),
    Transfer {
        target: ReplicaId,
        reply: Responder<()>,
    },
    View(Responder<GroupView>),
    Copy(Responder<Box<(GroupView, S)>>),
    ReadLog {
        after: u64,
        bytes_max: u64,
        reply: Responder<Vec<CommittedEntry>>,
    },
    /// A server, which may be this one, is reachable at this address.
    Announced {
        server: ServerId,
        address: Address,
    },
    /// The members according to some other replica.
    Addresses(Members),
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
        answer: Option<InquiryAnswer>,
    },
    SnapshotTaken(Result<LocalSnapshot, String>),
    Fetched {
        index: u64,
        result: Box<Result<FetchedSnapshot<S>, String>>,
    },
}

/// Sends inputs to the task of a group with state `S` and requests `R`.
pub struct GroupHandle<S, R>(pub(super) Arc<Inbox<Input<S, R>>>);

impl<S, R> Clone for GroupHandle<S, R> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S, R> GroupHandle<S, R> {
    /// Delivers an input that has no reply, or drops it if the inbox is full.
    pub fn notify(&self, input: Input<S, R>) {
        let _ = self.0.put(Lane::Message, input);
    }

    /// Delivers [`Input::Wake`], even if the inbox is full.
    pub fn wake(&self) {
        let _ = self.0.put(Lane::Report, Input::Wake);
    }

    /// Delivers an input and waits for its reply.
    pub async fn ask<T>(
        &self,
        lane: Lane,
        input: impl FnOnce(Responder<T>) -> Input<S, R>,
    ) -> Result<T, Denied> {
        let (reply, answer) = oneshot::channel();
        self.0.put(lane, input(reply)).map_err(|Full| Denied::Overloaded)?;
        answer.await.unwrap_or(Err(Denied::Uncertain))
    }

    pub async fn view(&self) -> Result<GroupView, Denied> {
        self.ask(Lane::Request, Input::View).await
    }

    /// Like [`Self::view`], but never refused because of the requests of clients.
    pub async fn view_despite_load(&self) -> Result<GroupView, Denied> {
        self.ask(Lane::Report, Input::View).await
    }

    /// Returns consecutive applied entries from `after + 1`, or none if the replica does not have that one.
    pub async fn read_log(&self, after: u64, bytes_max: u64) -> Result<Vec<CommittedEntry>, Denied> {
        self.ask(Lane::Report, |reply| Input::ReadLog { after, bytes_max, reply }).await
    }

    /// Returns the status and a cheap copy-on-write clone of the current state.
    pub async fn copy(&self) -> Result<(GroupView, S), Denied> {
        self.ask(Lane::Report, Input::Copy).await.map(|copy| *copy)
    }
}
