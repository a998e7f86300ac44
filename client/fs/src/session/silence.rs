//! Records for how long no metadata leader has answered, so that a daemon can log it. No decision depends on it.

use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use std::sync::Arc;
use std::time::Duration;

#[derive(Debug)]
struct Misses {
    first: Instant,
    latest: Instant,
    why: String,
}

/// The failed attempts since a leader's last reply. Clones share them, so they outlive a session.
#[derive(Clone, Debug, Default)]
pub struct LeaderSilence(Arc<Mutex<Option<Misses>>>);

impl LeaderSilence {
    /// The time from the first failed attempt to the latest, and the latest error. `None` after a reply.
    pub fn get(&self) -> Option<(Duration, String)> {
        self.0.lock().as_ref().map(|misses| (misses.latest.since(misses.first), misses.why.clone()))
    }

    pub(super) fn on_miss(&self, now: Instant, why: &str) {
        let mut misses = self.0.lock();
        let first = misses.as_ref().map_or(now, |misses| misses.first.min(now));
        *misses = Some(Misses { first, latest: now, why: why.to_owned() });
    }

    pub(super) fn on_reply(&self) {
        *self.0.lock() = None;
    }
}
