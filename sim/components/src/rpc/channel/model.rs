//! What a channel must send, when it must connect and give up, and how each call must end.

use crate::rpc::network::{Peer, reset};
use crate::rpc::packet::Packet;
use crate::{Checked, ensure};
use mooseng_core::env::{FRAME_BODY_BYTES_MAX, FRAME_HEAD_BYTES_MAX, Received};
use mooseng_core::identity::{Principal, Roles};
use mooseng_core::time::Instant;
use mooseng_net::rpc::header::Kind;
use mooseng_net::rpc::{ChannelConfig, Code, Status};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// How a call ends, without the texts for people.
#[derive(PartialEq, Debug)]
pub(super) enum Outcome {
    Reply(Received),
    Refused(Status),
    Unreachable,
    Removed,
    Lost,
    Stale,
    Deadline,
    Overloaded,
}

#[derive(Clone, PartialEq, Default)]
pub(super) enum Link {
    #[default]
    Down,
    BackingOff,
    Dialing {
        since: Instant,
        until: Instant,
    },
    Greeting {
        server: Principal,
        since: Instant,
        round_trip: Duration,
        until: Instant,
    },
    Up {
        server: Principal,
    },
}

/// Why a link ends.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Cause {
    Reset,
    Certificate,
    Removal,
    Other,
}

/// What happens next if the peer stays silent.
#[derive(Clone, Copy)]
enum Silence {
    PingAt(Instant),
    CloseAt(Instant),
}

#[derive(Default)]
pub(super) struct Model {
    pub(super) config: ChannelConfig,
    pub(super) now: Instant,
    pub(super) link: Link,
    pub(super) peer: Option<Peer>,
    /// The connection and the calls that have ended since the last check.
    pub(super) closed: Option<Peer>,
    pub(super) ended: BTreeMap<u64, Outcome>,
    pub(super) is_distrusted: bool,
    pub(super) last_number: u64,
    /// The deadlines of the calls that wait.
    pub(super) calls: BTreeMap<u64, Instant>,
    queue: VecDeque<Packet>,
    /// The roles that serve each request since the last link ended.
    requested: Vec<Roles>,
    /// The link was opened ahead of need, so its failure delays no call.
    is_spare: bool,
    silence: Option<Silence>,
    /// The earliest and the latest end of the backoff.
    backoff: (Instant, Instant),
    failures: Failures,
    /// The channel must connect once more, only to measure the path.
    must_measure: bool,
    ping_sent: Option<Instant>,
    round_trips: [Duration; 2],
    /// The longest repeated round trip of the last 10 s, and when it is forgotten.
    delay: (Duration, Instant),
}

/// What has gone wrong since the peer's last reply.
#[derive(Default)]
struct Failures {
    links: u32,
    /// Those that count for the breaker.
    counted: u32,
    refuses_until: Instant,
    is_probing: bool,
}

fn doubled(first: Duration, times: u32, max: Duration) -> Duration {
    (0..times).fold(first.min(max), |wait, _| (wait * 2).min(max))
}

impl Model {
    pub(super) fn new(config: ChannelConfig, now: Instant) -> Self {
        Self { config, now, ..Self::default() }
    }

    pub(super) fn is_up(&self) -> bool {
        matches!(self.link, Link::Up { .. })
    }

    /// Queues a call, or without a deadline a one-way message.
    pub(super) fn request(
        &mut self,
        mut packet: Packet,
        served_by: Roles,
        deadline: Option<Instant>,
    ) -> Result<(), Outcome> {
        if packet.body_bytes > FRAME_BODY_BYTES_MAX
            || packet.bytes() - packet.body_bytes > FRAME_HEAD_BYTES_MAX
        {
            return Err(Outcome::Refused(Status::new(Code::Invalid, "")));
        }
        let may_try = match deadline {
            Some(deadline) => self.now < deadline && self.pass_breaker(),
            None => self.is_up() || self.pass_breaker(),
        };
        if !may_try {
            return Err(Outcome::Unreachable);
        }
        self.is_spare = false;
        self.requested.push(served_by);
        if matches!(&self.link, Link::Up { server } if !served_by.contains(server.role())) {
            return Err(Outcome::Unreachable);
        }
        if deadline.is_some() {
            if self.calls.len() == self.config.calls_max {
                return Err(Outcome::Overloaded);
            }
            self.last_number += 1;
            packet.header.number = self.last_number;
        }
        let requests = self.queue.iter().filter(|one| matches!(one.header.kind, Kind::Call | Kind::Notify));
        let bytes: usize = requests.chain([&packet]).map(Packet::bytes).sum();
        if self.queue.len() >= self.config.queue_frames_max || bytes > self.config.queue_bytes_max {
            return Err(Outcome::Overloaded);
        }
        let extra = if self.has_long_path() { self.extra_time(self.now) } else { Duration::ZERO };
        self.calls.extend(deadline.map(|deadline| (self.last_number, deadline + extra)));
        self.queue.push_back(packet);
        if self.link == Link::Down {
            self.link = Link::BackingOff;
        }
        Ok(())
    }

    pub(super) fn keep_open(&mut self) {
        self.ping();
        if self.link == Link::Down {
            (self.link, self.is_spare) = (Link::BackingOff, true);
        }
    }

    pub(super) fn cancel(&mut self, number: u64) {
        if self.forget(number) {
            self.queue.push_back(Packet::new(Kind::Cancel, number, &[]));
        }
        if self.failures.is_probing {
            self.ping();
        }
    }

    fn ping(&mut self) {
        if self.queue.front().is_none_or(|first| first.header.kind != Kind::Ping) {
            self.queue.push_front(Packet::new(Kind::Ping, 0, &[]));
        }
    }

    pub(super) fn is_queued(&self, number: u64) -> bool {
        self.queue.iter().any(|one| (one.header.kind, one.header.number) == (Kind::Call, number))
    }

    /// Removes a call. Returns true if it was sent.
    fn forget(&mut self, number: u64) -> bool {
        let was_sent = !self.is_queued(number);
        self.calls.remove(&number);
        self.queue.retain(|one| one.header.number != number);
        was_sent
    }

    /// `None` while the breaker is closed.
    fn cooldown(&self) -> Option<Duration> {
        let breaker = self.config.breaker;
        let failed_probes = self.failures.counted.checked_sub(breaker.failures_max)?;
        Some(doubled(breaker.cooldown_first, failed_probes, breaker.cooldown_max))
    }

    /// An open breaker admits one probe per cooldown.
    fn pass_breaker(&mut self) -> bool {
        let passes = self.failures.refuses_until <= self.now;
        if passes && let Some(cooldown) = self.cooldown() {
            (self.failures.refuses_until, self.failures.is_probing) = (self.now + cooldown, true);
        }
        passes
    }

    fn count_failure(&mut self) {
        if self.cooldown().is_none() || std::mem::take(&mut self.failures.is_probing) {
            self.failures.counted += 1;
            self.failures.refuses_until = self.now + self.cooldown().unwrap_or_default();
        }
    }

    fn has_long_path(&self) -> bool {
        self.round_trips.iter().all(|round_trip| *round_trip > Duration::from_millis(150))
    }

    fn extra_time(&self, since: Instant) -> Duration {
        if since < self.delay.1 { (4 * self.delay.0).min(Duration::from_secs(8)) } else { Duration::ZERO }
    }

    pub(super) fn measured(&mut self, round_trip: Duration) {
        self.round_trips = [self.round_trips[1], round_trip];
        let repeated = self.round_trips[0].min(round_trip);
        if self.has_long_path() && (repeated >= self.delay.0 || self.now >= self.delay.1) {
            self.delay = (repeated, self.now + Duration::from_secs(10));
        }
    }

    pub(super) fn ponged(&mut self) {
        if let Some(sent) = self.ping_sent.take() {
            self.measured(self.now.since(sent));
        }
        self.heard();
    }

    pub(super) fn dialed(&mut self, peer: Peer) -> Checked {
        if self.link != Link::BackingOff {
            self.expire()?;
        }
        if std::mem::take(&mut self.must_measure) {
            peer.answer_dial(Err(reset()));
            return Ok(());
        }
        ensure!(self.link == Link::BackingOff, "the channel connects without need");
        ensure!(self.backoff.0 <= self.now, "the backoff ends {:?} early", self.backoff.0.since(self.now));
        let until = self.now + self.config.connect_max + self.extra_time(self.now);
        (self.link, self.peer) = (Link::Dialing { since: self.now, until }, Some(peer));
        Ok(())
    }

    pub(super) fn greeted(&mut self, server: Principal) {
        let serves_all =
            self.requested.iter().chain([&Roles::SERVERS]).all(|roles| roles.contains(server.role()));
        if serves_all && [None, server.server()].contains(&self.config.server) {
            (self.link, self.is_distrusted) = (Link::Up { server }, false);
        } else {
            self.disconnect(Cause::Certificate);
        }
    }

    pub(super) fn replied(&mut self, number: u64, outcome: Outcome) {
        if number > self.last_number || self.is_queued(number) {
            return self.disconnect(Cause::Other);
        }
        self.ended.extend(self.calls.remove(&number).map(|_| (number, outcome)));
        self.heard();
    }

    fn heard(&mut self) {
        let is_waiting = !self.calls.is_empty() || self.peer.as_mut().is_some_and(|peer| !peer.flush());
        self.silence = is_waiting.then_some(Silence::PingAt(self.now + self.config.liveness.ping_after));
        self.failures = Failures::default();
    }

    pub(super) fn disconnect(&mut self, cause: Cause) {
        let is_harmless = self.is_spare || (self.is_up() && self.calls.is_empty());
        for number in std::mem::take(&mut self.calls).into_keys() {
            let outcome = match cause {
                Cause::Removal => Outcome::Removed,
                _ if self.is_queued(number) => Outcome::Unreachable,
                Cause::Reset if self.failures.links == 0 => Outcome::Stale,
                _ => Outcome::Lost,
            };
            self.ended.insert(number, outcome);
        }
        if !is_harmless {
            let wait = doubled(self.config.backoff.first, self.failures.links, self.config.backoff.max);
            self.backoff = (self.now + wait / 2, self.now + wait);
            self.failures.links += 1;
            self.count_failure();
        }
        (self.link, self.closed, self.silence) = (Link::Down, self.peer.take(), None);
        self.is_distrusted = cause == Cause::Certificate;
        self.ping_sent = None;
        self.queue.clear();
        self.requested.clear();
    }

    fn link_due(&self) -> Instant {
        match (&self.link, self.silence) {
            (Link::BackingOff, _) => self.backoff.1,
            (Link::Dialing { until, .. } | Link::Greeting { until, .. }, _) => *until,
            (_, Some(Silence::PingAt(at) | Silence::CloseAt(at))) => at,
            (_, None) => Instant::MAX,
        }
    }

    /// When the channel must next act on its own.
    pub(super) fn due(&self) -> Instant {
        self.calls.values().copied().fold(self.link_due(), Instant::min)
    }

    fn expire(&mut self) -> Checked {
        let liveness = self.config.liveness;
        let mut is_unanswered = false;
        while let Some((&number, _)) = self.calls.iter().find(|(_, deadline)| **deadline <= self.now) {
            let was_sent = self.forget(number);
            self.ended.insert(number, if was_sent { Outcome::Deadline } else { Outcome::Unreachable });
            is_unanswered |= was_sent;
        }
        if is_unanswered {
            self.count_failure();
        }
        if self.link_due() <= self.now {
            ensure!(self.link != Link::BackingOff, "the channel does not connect after its backoff");
            if let Some(Silence::PingAt(_)) = self.silence {
                let since = self.now - liveness.ping_after;
                self.silence = Some(Silence::CloseAt(since + liveness.silence_max + self.extra_time(since)));
                self.ping();
            } else {
                let was_up = self.is_up();
                self.disconnect(Cause::Other);
                self.must_measure = !was_up && self.failures.links >= 2;
            }
        }
        Ok(())
    }

    /// Does everything that is due.
    pub(super) fn advance(&mut self) -> Checked {
        self.expire()?;
        ensure!(!self.must_measure, "the channel does not measure a path that may be long");
        while let (Link::Up { .. }, Some(peer)) = (&self.link, &mut self.peer)
            && peer.flush()
            && let Some(mut packet) = self.queue.pop_front()
        {
            if let Some(deadline) = self.calls.get(&packet.header.number) {
                packet.header.time_left_micros = deadline.since(self.now).as_micros() as u64;
            }
            if packet.header.kind == Kind::Ping {
                self.ping_sent.get_or_insert(self.now);
            }
            peer.expect(packet);
            self.silence.get_or_insert(Silence::PingAt(self.now + self.config.liveness.ping_after));
        }
        Ok(())
    }
}
