//! What is known about one operation: the calls that it has made, and its time in each stage of a server.

use super::Family;
use crate::env::Address;
use crate::id::InodeId;
use crate::identity::Principal;
use crate::sync::Mutex;
use crate::time::Instant;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// A trace with more calls forgets the shortest ones.
const CALLS_MAX: usize = 128;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TraceId {
    /// Identifies the process in which the operation began.
    pub process: u64,
    /// 0 for a call outside any operation, such as a heartbeat.
    pub number: u64,
}

impl TraceId {
    pub fn to_bytes(self) -> [u8; 16] {
        (u128::from(self.process) << 64 | u128::from(self.number)).to_be_bytes()
    }

    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        let both = u128::from_be_bytes(bytes);
        Self { process: (both >> 64) as u64, number: both as u64 }
    }
}

/// What an operation waits for. A server measures the first four.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum Stage {
    /// The server's queues and processor.
    #[default]
    Queue,
    /// Another mount must return a lease.
    Recall,
    /// A majority of the replicas must sync the change.
    Commit,
    Disk,
    /// The time of a call that the server has not measured.
    Network,
    /// That time, if the call's body has waited for a full link.
    #[strum(serialize = "full link")]
    Link,
    /// The call is still open, or has ended without a reply.
    #[strum(serialize = "no reply")]
    NoReply,
    /// A refused call, or the pause after a failure.
    Retry,
    /// The process itself.
    Client,
}

impl Stage {
    pub const OF_SERVER: [Stage; 4] = [Stage::Queue, Stage::Recall, Stage::Commit, Stage::Disk];

    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The time of a call in each of [`Stage::OF_SERVER`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ServerTimes(pub [Duration; 4]);

impl ServerTimes {
    pub fn stages(self) -> impl Iterator<Item = (Stage, Duration)> {
        Stage::OF_SERVER.into_iter().zip(self.0)
    }

    pub fn total(self) -> Duration {
        self.0.iter().sum()
    }

    /// Four little-endian counts of microseconds.
    pub fn to_bytes(self) -> [u8; 16] {
        let words = self.0.map(|time| u32::try_from(time.as_micros()).unwrap_or(u32::MAX).to_le_bytes());
        std::array::from_fn(|at| words[at / 4][at % 4])
    }

    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        let (words, _) = bytes.as_chunks();
        Self(std::array::from_fn(|at| Duration::from_micros(u32::from_le_bytes(words[at]).into())))
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Peer {
    Known(Principal),
    /// The server has not shown its certificate.
    At(Address),
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Peer::Known(principal) => write!(f, "{principal}"),
            Peer::At(address) => write!(f, "{address}"),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Callee {
    pub peer: Peer,
    pub method: &'static str,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CallOutcome {
    Replied(ServerTimes),
    Refused,
    /// The caller gave up, and the server has reported its times until then.
    Aborted(ServerTimes),
    NoReply,
}

#[derive(Clone, Debug)]
pub(super) struct CallRecord {
    pub(super) trace: TraceId,
    pub(super) number: u64,
    pub(super) callee: Callee,
    pub(super) start: Instant,
    /// `Instant::MAX` while the call is open.
    pub(super) end: Instant,
    pub(super) outcome: CallOutcome,
    pub(super) is_link_full: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Operation {
    pub(super) id: TraceId,
    pub(super) family: Family,
    pub(super) name: &'static str,
    pub(super) inode: Option<InodeId>,
    pub(super) start: Instant,
}

#[derive(Debug)]
pub(super) struct TraceRecord {
    pub(super) operation: Operation,
    progress: Mutex<Progress>,
}

#[derive(Debug, Default)]
struct Progress {
    calls: Vec<CallRecord>,
    calls_begun: u64,
    stage: Stage,
    entered: Instant,
    /// Up to `entered`.
    times: ServerTimes,
}

impl Progress {
    fn advance(&mut self, now: Instant) {
        self.times.0[self.stage as usize] += now.since(self.entered);
        self.entered = self.entered.max(now);
    }
}

impl TraceRecord {
    pub(super) fn new(operation: Operation) -> Self {
        Self { operation, progress: Mutex::new(Progress { entered: operation.start, ..Progress::default() }) }
    }

    pub(super) fn begin_call(&self, callee: Callee, start: Instant) -> u64 {
        let Progress { calls, calls_begun, .. } = &mut *self.progress.lock();
        if calls.len() >= CALLS_MAX
            && let Some(shortest) = (0..calls.len()).min_by_key(|at| calls[*at].end.since(calls[*at].start))
        {
            calls.swap_remove(shortest);
        }
        *calls_begun += 1;
        let number = *calls_begun;
        let trace = self.operation.id;
        calls.push(CallRecord {
            trace,
            number,
            callee,
            start,
            end: Instant::MAX,
            outcome: CallOutcome::NoReply,
            is_link_full: false,
        });
        number
    }

    pub(super) fn change_call(&self, number: u64, change: impl FnOnce(&mut CallRecord)) {
        if let Some(call) = self.progress.lock().calls.iter_mut().rfind(|call| call.number == number) {
            change(call);
        }
    }

    pub(super) fn calls(&self) -> Vec<CallRecord> {
        self.progress.lock().calls.clone()
    }

    pub(super) fn times(&self, now: Instant) -> ServerTimes {
        let mut progress = self.progress.lock();
        progress.advance(now);
        progress.times
    }
}

/// A handle on the trace of a served call, which another task can carry. The default records nothing.
#[derive(Clone, Debug, Default)]
pub struct Trace(pub(super) Option<Arc<TraceRecord>>);

impl Trace {
    /// Counts the time from now on for one of [`Stage::OF_SERVER`].
    pub fn enter(&self, stage: Stage, env: &crate::env::Env) {
        assert!(Stage::OF_SERVER.contains(&stage), "only a caller measures {stage:?}");
        if let Some(record) = &self.0 {
            let mut progress = record.progress.lock();
            progress.advance(env.clock().now());
            progress.stage = stage;
        }
    }
}
