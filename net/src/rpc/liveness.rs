//! Detects dead peers: a peer that loses power does not close its connections. If nothing arrives after a
//! send, the peer is pinged; if the ping gets no reply either, the connection is closed. The caller supplies
//! the time. Every byte counts as a reply, and a link that has delayed data lately gets more time.

use mooseng_core::plant;
use mooseng_core::time::Instant;
use std::time::Duration;

/// A full link loses packets, and TCP then pauses for some of its round trips.
const DELAYS_TOLERATED: u32 = 4;
const EXTRA_TIME_MAX: Duration = Duration::from_secs(8);
const DELAY_LIFETIME: Duration = Duration::from_secs(10);
/// The default timeouts suit round trips up to this.
const ROUND_TRIP_USUAL: Duration = Duration::from_millis(150);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LivenessConfig {
    /// Silence after which a ping is sent.
    pub ping_after: Duration,
    /// Silence after which the connection is closed.
    pub silence_max: Duration,
}

impl Default for LivenessConfig {
    /// Short enough to detect a dead leader while its group elects a new one.
    fn default() -> Self {
        Self { ping_after: Duration::from_millis(250), silence_max: Duration::from_millis(600) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LivenessAction {
    Nothing,
    Ping,
    GiveUp,
}

#[derive(Clone, Debug, Default)]
pub struct PeerLiveness {
    config: LivenessConfig,
    /// Time of the first send since the last received frame.
    unanswered_since: Option<Instant>,
    pinged: bool,
    /// The longest recent delay of data on the link, and when it ended.
    delay: (Duration, Instant),
    /// The last two round trips of pings. One alone may show a pause of the peer.
    round_trips: [Duration; 2],
}

impl PeerLiveness {
    pub fn new(config: LivenessConfig) -> Self {
        assert!(config.ping_after < config.silence_max, "ping_after must be less than silence_max");
        Self { config, ..Self::default() }
    }

    /// Records how long data have taken.
    pub fn on_delay(&mut self, delay: Duration, now: Instant) {
        if delay >= self.delay.0 || now >= self.delay.1 + DELAY_LIFETIME {
            self.delay = (delay, now);
        }
    }

    /// Records the round trip of a message that has waited for no data of this connection.
    pub fn on_round_trip(&mut self, round_trip: Duration, now: Instant) {
        self.round_trips = [self.round_trips[1], round_trip];
        if self.round_trips.iter().all(|round_trip| *round_trip > ROUND_TRIP_USUAL) {
            self.on_delay(self.round_trips[0].min(round_trip), now);
        }
    }

    /// How much longer a call may take, because the path is long or other programs fill its queue.
    pub fn extra_call_time(&self, now: Instant) -> Duration {
        let is_long = self.round_trips.iter().all(|round_trip| *round_trip > ROUND_TRIP_USUAL);
        if is_long { self.extra_time(now) } else { Duration::ZERO }
    }

    /// Records that a body goes on. Call this before [`Self::on_receive`].
    pub fn on_pause_end(&mut self, now: Instant) {
        if let Some(since) = self.unanswered_since {
            self.on_delay(now.since(since), now);
        }
    }

    /// How much longer than usual a silence may last if it begins at `since`.
    pub fn extra_time(&self, since: Instant) -> Duration {
        let (delay, at) = self.delay;
        if since < at + DELAY_LIFETIME {
            (delay * DELAYS_TOLERATED).min(EXTRA_TIME_MAX)
        } else {
            Duration::ZERO
        }
    }

    fn give_up_at(&self, since: Instant) -> Instant {
        since + self.config.silence_max + self.extra_time(since)
    }

    pub fn on_send(&mut self, now: Instant) {
        let earlier = plant!("each-send-restarts-silence-timer", self.unanswered_since, None);
        self.unanswered_since = earlier.or(Some(now));
    }

    pub fn on_receive(&mut self) {
        self.unanswered_since = None;
        self.pinged = false;
    }

    /// When to call `check` next; `None` if no response is outstanding.
    pub fn due(&self) -> Option<Instant> {
        let since = self.unanswered_since?;
        Some(if self.pinged { self.give_up_at(since) } else { since + self.config.ping_after })
    }

    pub fn check(&mut self, now: Instant) -> LivenessAction {
        match self.unanswered_since {
            Some(since) if now >= self.give_up_at(since) && self.pinged => LivenessAction::GiveUp,
            Some(since) if now >= since + self.config.ping_after && !self.pinged => {
                // A ping sent late (after a suspend, for example) still gets its full timeout.
                let late = now.since(since + self.config.ping_after);
                self.unanswered_since = Some(since + late);
                self.pinged = true;
                LivenessAction::Ping
            }
            _ => LivenessAction::Nothing,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(millis * 1_000_000)
    }

    fn liveness() -> PeerLiveness {
        PeerLiveness::new(LivenessConfig {
            ping_after: Duration::from_millis(100),
            silence_max: Duration::from_millis(300),
        })
    }

    #[test]
    fn a_silent_peer_is_pinged_and_then_disconnected() {
        let mut liveness = liveness();
        assert_eq!(liveness.due(), None);
        liveness.on_send(at(10));
        liveness.on_send(at(50));
        assert_eq!(liveness.due(), Some(at(110)));
        assert_eq!(liveness.check(at(109)), LivenessAction::Nothing);
        assert_eq!(liveness.check(at(110)), LivenessAction::Ping);
        assert_eq!(liveness.due(), Some(at(310)));
        assert_eq!(liveness.check(at(309)), LivenessAction::Nothing);
        assert_eq!(liveness.check(at(310)), LivenessAction::GiveUp);
    }

    #[test]
    fn a_received_frame_resets_the_timer() {
        let mut liveness = liveness();
        liveness.on_send(at(10));
        assert_eq!(liveness.check(at(110)), LivenessAction::Ping);
        liveness.on_receive();
        assert_eq!(liveness.due(), None);
        assert_eq!(liveness.check(at(999)), LivenessAction::Nothing);
        liveness.on_send(at(1_000));
        assert_eq!(liveness.due(), Some(at(1_100)));
    }

    #[test]
    fn only_a_repeated_long_round_trip_gives_more_time() {
        let mut liveness = liveness();
        let extra = [1, 900, 1, 700, 800, 1].map(|millis| {
            liveness.on_round_trip(Duration::from_millis(millis), at(0));
            liveness.extra_call_time(at(0)).as_millis()
        });
        assert_eq!(extra, [0, 0, 0, 0, 2_800, 0]);
    }

    /// After a suspend, the first check runs late. The peer still gets the full time to reply.
    #[test]
    fn a_late_ping_gets_its_full_timeout() {
        let mut liveness = liveness();
        liveness.on_send(at(0));
        assert_eq!(liveness.check(at(5_000)), LivenessAction::Ping);
        assert_eq!(liveness.due(), Some(at(5_200)));
        assert_eq!(liveness.check(at(5_199)), LivenessAction::Nothing);
        assert_eq!(liveness.check(at(5_200)), LivenessAction::GiveUp);
    }
}
