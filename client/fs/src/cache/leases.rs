//! Tracks when leases expire and which replies may be cached.
//!
//! A reply grants leases on some inodes: no other client changes them until the leases are recalled or
//! expire. But replies race with recalls and local changes. So each recall, and each start and end of a local
//! change, is recorded per inode. A lease is valid only if no such event occurred since its request was sent.
//!
//! ```text
//!   request ---------------- reply with a lease: cached
//!   request ---- recall ---- reply with a lease: not cached, it may be the recalled lease
//! ```

use mooseng_core::id::InodeId;
use mooseng_core::namespace::Attr;
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use std::collections::BTreeMap;
use std::time::Duration;

/// Max drift per clock. The service's clock may run fast while ours runs slow.
const DRIFT_PPM: u32 = 10_000;
/// Max inodes whose last invalidation is remembered.
const INVALIDATED_MAX: usize = 65_536;

/// The time and the state of the cache when it sent a poll.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SentPoll {
    pub(crate) at: Instant,
    pub(crate) epoch: u64,
    pub(crate) given_up: u64,
}

/// The service's reply to a poll for recalls.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PollReply {
    pub epoch: u64,
    pub claims_granted: bool,
    /// Number of the last recall in this reply.
    pub number: u64,
    pub inodes: Vec<InodeId>,
    pub lease: Duration,
}

/// The leases granted with a reply.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Granted {
    pub epoch: u64,
    pub inodes: Vec<InodeId>,
    /// Attributes of other leased inodes, piggybacked on the reply.
    pub attrs: Vec<Attr>,
    /// Whether the opened or created file is delegated to this client.
    pub delegation: Option<bool>,
}

/// Orders a request relative to invalidations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ticket {
    tick: u64,
    /// The number of the last queued change that had its answer.
    pub(super) answered: u64,
}

/// The effect of a poll reply on the cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PollEffect {
    Nothing,
    /// The recalled inodes must be dropped.
    Recalled,
    /// All earlier leases are gone.
    NewEpoch,
}

#[derive(Debug, Default)]
pub(super) struct HeldLeases {
    /// Epoch of the held leases; 0 if there are none.
    pub(super) epoch: u64,
    pub(super) acknowledged: u64,
    pub(super) until: Instant,
    /// Logical clock. Advances with each invalidation that may race with a reply.
    tick: u64,
    /// Number of requests in flight, by the tick at which they were sent.
    in_flight: BTreeMap<u64, u32>,
    /// Tick of each inode's last invalidation. Tracked only while requests are in flight.
    invalidated_at: BTreeMap<InodeId, u64>,
    /// Replies to requests sent before this tick are not cached.
    floor: u64,
    /// Number of local changes in flight that may affect each inode.
    changing: BTreeMap<InodeId, u32>,
}

impl HeldLeases {
    /// Time until the leases expire.
    pub(super) fn time_left(&self, now: Instant) -> Duration {
        plant!("cache-outlives-its-leases", self.until.since(now), Duration::from_secs(60))
    }

    /// Gives up all leases.
    pub(super) fn reset(&mut self) {
        self.epoch = 0;
        self.until = Instant::ZERO;
        self.tick += 1;
        self.floor = self.tick;
        self.invalidated_at.clear();
    }

    pub(super) fn forget_requests(&mut self) {
        self.in_flight.clear();
        plant!("change-outlives-its-session", self.changing.clear(), ());
    }

    pub(super) fn begin_request(&mut self, answered: u64) -> Ticket {
        *self.in_flight.entry(self.tick).or_default() += 1;
        Ticket { tick: self.tick, answered }
    }

    /// Ends a request that completed or was cancelled.
    pub(super) fn end_request(&mut self, ticket: Ticket) {
        if let Some(waiting) = self.in_flight.get_mut(&ticket.tick) {
            *waiting -= 1;
            if *waiting == 0 {
                self.in_flight.remove(&ticket.tick);
            }
        }
        if self.in_flight.is_empty() {
            self.invalidated_at.clear();
        }
    }

    /// Records that replies in flight may be stale for this inode.
    fn invalidate(&mut self, inode: InodeId) {
        if self.in_flight.is_empty() {
            return;
        }
        self.tick += 1;
        self.invalidated_at.insert(inode, self.tick);
        if self.invalidated_at.len() > INVALIDATED_MAX {
            self.floor = self.tick;
            self.invalidated_at.clear();
        }
    }

    /// Begins a local change that may affect `inodes`.
    pub(super) fn begin(&mut self, inodes: &[InodeId], answered: u64) -> Ticket {
        for inode in inodes {
            self.invalidate(*inode);
            *self.changing.entry(*inode).or_default() += 1;
        }
        self.begin_request(answered)
    }

    /// Ends a local change.
    pub(super) fn end(&mut self, ticket: Ticket, inodes: &[InodeId]) {
        self.end_request(ticket);
        for inode in inodes {
            if let Some(changes) = self.changing.get_mut(inode) {
                *changes -= 1;
                if *changes == 0 {
                    self.changing.remove(inode);
                }
            }
            self.invalidate(*inode);
        }
    }

    pub(super) fn is_changing(&self, inode: InodeId) -> bool {
        self.changing.contains_key(&inode)
    }

    /// True if no recall or other change of the inode raced with the request. `own`: how many of the changes
    /// in flight belong to the request itself.
    pub(super) fn is_race_free(&self, ticket: Ticket, inode: InodeId, own: u32) -> bool {
        let changing = self.changing.get(&inode).copied().unwrap_or(0) > own;
        let raced = self.invalidated_at.get(&inode).is_some_and(|at| *at > ticket.tick);
        let stale = changing || raced;
        if stale {
            probe!("a reply races with a recall or a local change");
        }
        !stale && ticket.tick >= self.floor
    }

    /// Is a lease granted with the reply valid?
    pub(super) fn is_valid(&self, ticket: Ticket, epoch: u64, inode: InodeId, own: u32) -> bool {
        epoch != 0 && epoch == self.epoch && self.is_race_free(ticket, inode, own)
    }

    /// Handles the reply to a poll that was sent at `sent_at` under `epoch`.
    pub(super) fn on_poll(&mut self, sent_at: Instant, epoch: u64, reply: &PollReply) -> PollEffect {
        if epoch != self.epoch {
            // The cache was reset since, so the reply refers to old leases.
            return PollEffect::Nothing;
        }
        let until = sent_at + reply.lease.saturating_sub(reply.lease * (2 * DRIFT_PPM) / 1_000_000);
        if reply.epoch != epoch {
            self.reset();
            self.acknowledged = plant!("new-epoch-keeps-acknowledgements", reply.number, self.acknowledged);
            (self.epoch, self.until) = (reply.epoch, until);
            return PollEffect::NewEpoch;
        }
        self.until = self.until.max(until);
        for inode in &reply.inodes {
            self.invalidate(*inode);
        }
        PollEffect::Recalled
    }

    /// Marks the recalls up to `number` as handled.
    pub(super) fn acknowledge(&mut self, epoch: u64, number: u64) {
        if epoch == self.epoch {
            self.acknowledged = self.acknowledged.max(number);
        }
    }
}
