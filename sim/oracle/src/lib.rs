//! The oracles. Each has its own file, checks one property, and has a test that violates the property on
//! purpose. They run in every simulation, so they must be cheap.
//!
//! Oracles use only what clients observe and what servers report, apply and store. The cluster
//! passes each observation to a [`Judge`] as it happens, and the final state at the end.

#[cfg(test)]
mod agreement;

pub mod bounded;
pub mod capacity;
pub mod catch_up;
pub mod close_to_open;
pub mod contents;
pub mod data;
pub mod drains;
pub mod durable;
pub mod early_repair;
pub mod evictions;
pub mod exactly_once;
pub mod failover;
pub mod fsynced;
pub mod gone;
pub mod goodput;
pub mod history;
pub mod impairment;
pub mod incarnations;
pub mod intents;
pub mod invented;
pub mod kept;
pub mod leaders;
pub mod linearizable;
pub mod live_bytes;
pub mod locks;
pub mod log_tail;
pub mod long_steps;
pub mod members;
pub mod mounts;
pub mod needless_repair;
pub mod objects;
pub mod open_files;
pub mod operators;
pub mod owner_quotas;
pub mod parts;
pub mod past;
pub mod permits;
pub mod progress;
pub mod promises;
pub mod queues;
pub mod racks;
pub mod rebalance;
pub mod renewed;
pub mod repair_order;
pub mod replicas;
pub mod reported;
pub mod restarts;
pub mod rights;
pub mod sessions;
pub mod settings;
pub mod slots;
pub mod snapshots;
pub mod space;
pub mod spin;
pub mod state;
pub mod steady;
pub mod tiers;
pub mod times;
pub mod timestamps;
pub mod totals;
pub mod tree;
pub mod upgrades;
pub mod voters;
pub mod writes_resume;

mod full_maps;
mod judge;
mod scope;
pub mod testing;

pub use judge::{Judge, RunSettings};
pub use scope::union;

use history::{CommitLog, History};
use mooseng_client::file::FileError;
use mooseng_core::event::Event;
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::{GroupId, InodeId, PartId, ReplicaId, ServerId, SessionId, SliceId};
use mooseng_core::namespace::{Attr, FileKind, FileLock, Op, RenameMode};
use mooseng_core::time::Instant;
use mooseng_meta_raft::Members;
use mooseng_meta_state::command::{Applied, Command};
use mooseng_meta_state::delegations::AppliedChange;
use mooseng_meta_state::{IntentId, ServerMode};
use mooseng_sim_machine::Work;
use mooseng_sim_model::TreeDump;
use mooseng_sim_model::contents::ReadVerdict;
use mooseng_sim_plan::NodeName;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The number of a guarantee in `docs/manual/guarantees.md`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Promise(pub u8);

impl fmt::Display for Promise {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "G{}", self.0)
    }
}

/// A violation of a guarantee.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    pub oracle: &'static str,
    pub promise: Promise,
    pub at: Instant,
    /// A one-line description.
    pub what: String,
    /// The number of the offending operation in the history, if any.
    pub operation: Option<usize>,
    /// The result that the model expected.
    pub expected: Option<String>,
}

impl Violation {
    /// A panic violates G9: no external input may cause one.
    pub fn panic(what: String) -> Self {
        Self {
            oracle: "panic",
            promise: Promise(9),
            at: Instant::ZERO,
            what,
            operation: None,
            expected: None,
        }
    }

    /// Names the offending operation.
    fn of_operation(self, number: usize) -> Self {
        Self { operation: Some(number), ..self }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} at {}: {}", self.promise, self.oracle, self.at, self.what)?;
        match &self.expected {
            None => Ok(()),
            Some(expected) => write!(f, "; the model expects {expected}"),
        }
    }
}

/// Why a server stopped serving.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Down {
    Crashed,
    Paused,
    /// Partitioned from all other servers.
    CutOff,
    /// Its disk answers nothing for many seconds.
    DiskHung,
    /// It stopped itself.
    Halted,
}

/// An occurrence in the cluster that is reported to the oracles.
#[derive(Clone, Debug)]
pub enum Fact<'a> {
    /// A node reported a state change.
    Event { node: NodeName, event: &'a Event },
    /// A call began. It is the last operation in the history.
    Called { number: usize },
    /// A call ended. Its result is in the history.
    Ended { number: usize },
    /// A call has followed its slot to another group, which gets its further facts.
    Redirected { number: usize },
    /// A change is about to fail, unexecuted, for lack of space.
    NoSpace { number: usize },
    /// Some group is short of disk space. As a participant, it may refuse the changes of any other.
    GroupShortOfSpace,
    /// A client started a new session, which has no open files yet.
    Session { client: usize, session: SessionId },
    /// A session opened an inode, or closed it if `open` is false. Opens are counted.
    OpenChanged { session: SessionId, inode: InodeId, open: bool },
    /// A client with a live session found that one of its open files no longer exists.
    OpenFileMissing { client: usize, inode: InodeId },
    /// A session started waiting for a lock. `LockWaitEnded` with the same `number` ends the wait.
    LockWaitBegan { number: u64, session: SessionId, inode: InodeId, lock: FileLock },
    /// A session stopped waiting, with or without the lock.
    LockWaitEnded { number: u64 },
    /// A server is out of service from now on.
    WentDown { node: NodeName, how: Down },
    /// A server runs again: restarted, resumed, or connected again.
    CameUp { node: NodeName },
    /// From now on, a fault may destroy data that this server has synced. If `silent` is set, the server
    /// cannot detect the loss.
    DiskFault { node: NodeName, silent: bool },
    /// A fault other than a single server failure began, and may slow anything down. If `excuses` is set, it
    /// justifies a leader change.
    FaultBegan { excuses: bool },
    /// For this long, a server has a slow disk or drops large packets, or a client has lost its link to one server.
    Impaired { node: NodeName, lasts: Duration },
    /// All such faults are over.
    FaultsOver,
    /// Since this time, all metadata servers have run and no fault has been active. Repeated while that holds.
    Quiet { since: Instant },
    /// The safety phase is over: all faults are healed and no more will be injected.
    Healed,
    /// The total number of task polls on the node so far.
    Polled { node: NodeName, polls: u64 },
    /// The records that the node has visited since the last such fact.
    Worked { node: NodeName, work: Work },
    /// A client learned at `notified` that its session has ended. The session's lease was valid until
    /// `granted_until`. Both times are on the client's clock.
    SessionLost { client: usize, session: SessionId, notified: Instant, granted_until: Instant },
    /// An operator is about to request an eviction. Repeated with `is_accepted` if the leader has confirmed it.
    Eviction { session: SessionId, is_accepted: bool },
    /// A client read from a file. `last` marks the final check, when the cluster is healed and idle.
    Read { client: usize, file: InodeId, verdict: &'a ReadVerdict, last: bool },
    /// A client could not read a file. `promised`: the file has acknowledged data that must survive. `lost`:
    /// the read failed for another reason than a missing reply.
    Unreadable { client: usize, file: InodeId, what: &'a str, promised: bool, lost: bool, last: bool },
    /// A client's fsync or close of a file returned. Mounts do not report it.
    Synced { client: usize, file: InodeId, began: Instant, result: &'a Result<(), FileError> },
    /// A mount returned `what`. `expected` is set if the model requires a different result.
    MountReply { client: usize, what: &'a str, expected: Option<&'a str> },
    /// The result of `state::check` on a replica's final state.
    StateChecked { node: NodeName, result: &'a Result<(), String> },
    /// The snapshots on a replica's disk, when the cluster is healed and idle.
    Snapshots { node: NodeName, stored: &'a snapshots::StoredSnapshots },
    /// The calls and bytes that count against a server's capacity for one kind of caller.
    InFlight { node: NodeName, calls: usize, bytes: usize },
    /// The first replica applied a command. `inodes` are all inodes of its group afterwards, sorted by id.
    Command {
        index: u64,
        command: &'a Command,
        applied: &'a Applied,
        inodes: &'a [Attr],
        batch: &'a [AppliedChange],
    },
    /// The intents and commit records of a group, after each of its commands.
    Unresolved { intents: &'a [IntentId] },
    /// The live slices after repair has had its time, and the rack of each chunk server.
    Placed { slices: &'a [SliceInfo], racks: &'a BTreeMap<ServerId, String> },
    /// A new slice is committed, while these disks are alive and at most slow.
    SliceCommitted { slice: &'a SliceInfo, disks: &'a BTreeMap<ServerId, racks::Domains> },
    /// The first replica's state right after a command that changes the mode of a chunk server. The root group's report
    /// has the slices of all groups.
    ServerModes { modes: &'a BTreeMap<ServerId, ServerMode>, slices: &'a [SliceInfo] },
    /// The live slices after drains and maintenance have had their time, and the rack of each chunk server.
    Drained { slices: &'a [SliceInfo], racks: &'a BTreeMap<ServerId, String> },
    /// The limits of the chunk servers, after the last settings have had time to reach them.
    Rates { rates: &'a [settings::RateInForce] },
    /// A request about a part was sent to a chunk server, or got its reply.
    Part { node: NodeName, part: PartId, step: incarnations::PartStep },
    /// A server replied to an attacker.
    Attacked { attack: rights::Attack, outcome: rights::Outcome },
    /// What the operator of a cluster with several groups does and sees.
    Operator(operators::OperatorFact<'a>),
    /// The first replica of a group has released or acquired slots. The history does not show that yet.
    SlotsMoved(&'a slots::SlotsMoved),
    /// A step of an upgrade.
    Upgrade(upgrades::UpgradeFact<'a>),
    /// A leader planned a round of repair.
    RepairPlanned { node: NodeName, round: &'a repair_order::PlannedRound },
    /// The current value of a quantity that must stay bounded.
    Measured { node: NodeName, what: &'static str, value: u64, limit: u64 },
}

/// A [`Fact`] with its simulated time and the history so far.
#[derive(Clone, Debug)]
pub struct Observation<'a> {
    pub at: Instant,
    pub fact: Fact<'a>,
    /// The group that reported a command, a round of repair or its snapshots.
    pub source: Option<GroupId>,
    pub history: &'a History,
}

/// The state of a replica at the end of a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FinalReplica {
    pub node: NodeName,
    pub group: GroupId,
    pub replica: ReplicaId,
    pub applied: u64,
    pub hash: u128,
    /// Whether the replica is an active member. False for a learner that is still catching up.
    pub serving: bool,
    pub members: Members,
    pub tree: TreeDump,
    /// The locations of the parts of live slices, according to this replica.
    pub slices: Vec<SliceInfo>,
    /// The referenced bytes of each live slice, according to this replica's counters.
    pub referred: Vec<(SliceId, u32)>,
}

/// The contents of a chunk server at the end of a run, from a full scan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FinalChunkServer {
    pub node: NodeName,
    pub server: ServerId,
    /// Each part, with its length if its data match its checksums.
    pub parts: Vec<(PartId, Option<u32>)>,
}

/// The input of the checks at the end of a run.
#[derive(Clone, Debug)]
pub struct FinalState<'a> {
    pub at: Instant,
    pub history: &'a History,
    pub log: &'a CommitLog,
    pub replicas: &'a [FinalReplica],
    pub chunk_servers: &'a [FinalChunkServer],
    /// How many replicas have to serve, now that everything is healed.
    pub serving: usize,
    /// How many replicas the group needs to serve clients.
    pub quorum: usize,
}

impl FinalState<'_> {
    fn serving_replicas(&self) -> impl Iterator<Item = &FinalReplica> {
        self.replicas.iter().filter(|replica| replica.serving)
    }

    /// The serving replica that has applied the most. `None` without a quorum, because replicas then serve no
    /// client, and may hold entries that they do not know are committed.
    fn newest_served(&self) -> Option<&FinalReplica> {
        let has_quorum = self.serving_replicas().count() >= self.quorum;
        self.serving_replicas().max_by_key(|replica| replica.applied).filter(|_| has_quorum)
    }
}

/// Checks one property.
pub trait Oracle: Send {
    /// The oracle's name, and the guarantee that it checks.
    fn identity(&self) -> (&'static str, Promise);

    /// Checks an observation during the run.
    fn observe(&mut self, _seen: &Observation<'_>) -> Result<(), Violation> {
        Ok(())
    }

    /// Checks the final state after the run.
    fn finish(&mut self, _end: &FinalState<'_>) -> Result<(), Violation> {
        Ok(())
    }

    /// A violation of this oracle's property.
    fn violation(&self, at: Instant, what: String) -> Violation {
        let (oracle, promise) = self.identity();
        Violation { oracle, promise, at, what, operation: None, expected: None }
    }
}

/// The whiteout that an effective rename has just created: the newest file in the slot of its target.
fn find_whiteout<'a>(inodes: &'a [Attr], op: &Op) -> Option<&'a Attr> {
    let Op::Rename { mode: RenameMode::Whiteout | RenameMode::KeepWhiteout, target_parent, .. } = op else {
        return None;
    };
    inodes.iter().rfind(|attr| attr.kind == FileKind::CharDevice && attr.inode.slot() == target_parent.slot())
}

/// Finds an inode in a list that is sorted by id.
fn find_inode(inodes: &[Attr], inode: InodeId) -> Option<&Attr> {
    inodes.binary_search_by_key(&inode, |attr| attr.inode).ok().map(|at| &inodes[at])
}

fn seconds(span: Duration) -> String {
    format!("{}.{:03} s", span.as_secs(), span.subsec_millis())
}
