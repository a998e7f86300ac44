//! The leader's timers of sessions. A session expires once its lifetime has passed on any clock, or it is evicted.

use super::support::{Draw, SESSIONS, same};
use crate::{Checked, Trial};
use mooseng_core::id::SessionId;
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_meta_service::sessions::contacts::Contacts;
use std::collections::BTreeMap;
use std::time::Duration;

const EVICTION_RETRY: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Default, PartialEq, Debug)]
struct Timer {
    idle: Duration,
    is_ending: bool,
    is_evicted: bool,
}

impl Timer {
    fn is_due(&self, lifetime: Duration) -> bool {
        self.idle >= lifetime || self.is_evicted && (!self.is_ending || self.idle >= EVICTION_RETRY)
    }
}

/// The longest time that a fast clock measures while a slow one measures `span`.
pub(super) fn stretched(span: Duration, drift_ppm: u32) -> Duration {
    span * (1_000_000 + drift_ppm) / (1_000_000 - drift_ppm)
}

pub(super) fn play(Trial { rng, log, .. }: &mut Trial) -> Checked {
    let (lifetime, drift_ppm) = (rng.millis(&[1_000, 4_000]), *rng.pick(&[0, 10_000, 200_000]));
    let (mut contacts, mut now) = (Contacts::new(lifetime, drift_ppm), Instant::ZERO);
    let mut timers = BTreeMap::<SessionId, Timer>::new();
    let weights = rng.mix([1, 1, 1, 4, 1, 1, 10, 10]);
    for _ in 0..400 {
        let session = rng.session();
        match rng.weighted(&weights) {
            0 => {
                timers =
                    rng.subset(SESSIONS).into_iter().map(|session| (session, Timer::default())).collect();
                contacts.lead(timers.keys().copied(), now);
            }
            1 => {
                contacts.wake(now);
                timers.values_mut().for_each(|timer| timer.idle = Duration::ZERO);
            }
            2 => {
                contacts.renew_unless_evicted(now);
                timers
                    .values_mut()
                    .filter(|timer| !timer.is_evicted)
                    .for_each(|timer| timer.idle = Duration::ZERO);
            }
            3 => {
                contacts.heard(session, now);
                timers.entry(session).or_default().idle = Duration::ZERO;
            }
            4 => {
                contacts.ended(session);
                timers.remove(&session);
            }
            5 => {
                let Some(timer) = timers.get_mut(&session) else { continue };
                same("evict", contacts.evict(session), !std::mem::replace(&mut timer.is_evicted, true))?;
            }
            6 => {
                let pause = rng.millis(&[10, 250, 1_000, 1_000]);
                now = now + pause;
                timers.values_mut().for_each(|timer| timer.idle += pause);
            }
            _ => {
                let (count_max, spared) = (rng.index(3) + 1, rng.subset(SESSIONS));
                let due = timers.iter_mut().filter(|(session, timer)| {
                    timer.is_due(stretched(lifetime, drift_ppm)) && !spared.contains(session)
                });
                let due = due.take(count_max).map(|(session, timer)| {
                    (timer.idle, timer.is_ending) = (Duration::ZERO, true);
                    *session
                });
                same(
                    "expired",
                    contacts.expire(now, count_max, |session| spared.contains(&session)),
                    due.collect(),
                )?;
            }
        }
        log.step(|| format!("{timers:?}"));
        for session in SESSIONS {
            let (is_ending, is_evicted) = (contacts.is_ending(session), contacts.is_evicted(session));
            let actual = Timer { idle: contacts.idle(session, now), is_ending, is_evicted };
            same(session, actual, timers.get(&session).copied().unwrap_or_default())?;
        }
        same("has evictions", contacts.has_evictions(), timers.values().any(|timer| timer.is_evicted))?;
    }
    Ok(())
}
