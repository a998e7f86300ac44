//! State shared by all hosts of a run: true time, the seed and the trace.

use crate::host::Host;
use crate::trace::Trace;
use madsim::net::NetSim;
use madsim::rand::random;
use madsim::time::{Sleep, TimeHandle};
use mooseng_core::env::Authority;
use mooseng_core::event::Event;
use mooseng_core::id::ClusterId;
use mooseng_core::identity::records::Records;
use mooseng_core::identity::{CertificateAuthority, Claims, Credential, Principal, Validity};
use mooseng_core::random::{self, Rng};
use mooseng_core::time::{Instant, WallTime};
use mooseng_core::sync::{Mutex};
use std::sync::{Arc};
use std::time::Duration;

const MILLION: u128 = 1_000_000;
/// Clocks of two hosts drift apart by less than twice this; the documented bound is 10,000.
const DRIFT_PPM_MAX: u64 = 4_000;
/// Wall time at the start of a run, in nanoseconds.
const WALL_START: i64 = 1_700_000_000_000_000_000;
/// Max wall clock skew between hosts, in nanoseconds.
const WALL_ERROR_MAX: u64 = 90_000_000_000;

pub(crate) struct RunState {
    seed: u64,
    time: TimeHandle,
    origin: std::time::Instant,
    trace: Arc<Mutex<Trace>>,
    records: Records,
    authority: CertificateAuthority,
}

/// The validity of the CA and of every host's certificate.
fn validity() -> Validity {
    Validity::starting(WallTime(WALL_START), Duration::from_secs(90 * 86_400))
}

impl RunState {
    pub(crate) fn records(&self) -> &Records {
        &self.records
    }

    pub(crate) fn issue(&self, principal: Principal, serial: u64) -> Credential {
        let claims = Claims { principal, validity: validity(), serial };
        self.records.issue(&self.authority, &claims).expect("the CA is valid")
    }

    pub(crate) fn seed(&self) -> u64 {
        self.seed
    }

    /// True time since the run began.
    pub(crate) fn elapsed(&self) -> Duration {
        self.time.now_instant().duration_since(self.origin)
    }

    pub(crate) fn sleep_until(&self, elapsed: Duration) -> Sleep {
        self.time.sleep_until(self.origin + elapsed)
    }

    pub(crate) fn note(&self, host: &str, event: Event) {
        self.trace.lock().add(self.elapsed(), host, event);
    }

    pub(crate) fn clock_of(&self, host: u64) -> HostClock {
        let mut rng = random::stream(self.seed, "pace", host, 0);
        let start = rng.between(0, 1 << 40);
        let ppm = MILLION as u64 + rng.between(0, 2 * DRIFT_PPM_MAX) - DRIFT_PPM_MAX;
        let wall_start = WALL_START + rng.between(0, WALL_ERROR_MAX) as i64;
        HostClock { start, ppm, wall_start }
    }
}

/// A host's clocks: their start values and rate (local nanoseconds per million true ones). They deliberately
/// differ from madsim's, so that code which bypasses `Env` reads a different time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HostClock {
    start: u64,
    wall_start: i64,
    ppm: u64,
}

impl HostClock {
    pub(crate) fn local(self, elapsed: Duration) -> Instant {
        let passed = elapsed.as_nanos() * u128::from(self.ppm) / MILLION;
        Instant::from_nanos(self.start.saturating_add(u64::try_from(passed).unwrap_or(u64::MAX)))
    }

    pub(crate) fn wall(self, elapsed: Duration) -> WallTime {
        WallTime(self.wall_start.saturating_add(i64::try_from(elapsed.as_nanos()).unwrap_or(i64::MAX)))
    }

    /// The earliest true time at which the clock shows `local`, or `None` if it never does.
    pub(crate) fn when(self, local: Instant) -> Option<Duration> {
        let passed = u128::from(local.as_nanos().saturating_sub(self.start)) * MILLION;
        let nanos = passed.div_ceil(u128::from(self.ppm));
        // Treat more than about 146 years as never, so that later additions cannot overflow.
        u64::try_from(nanos).ok().filter(|nanos| *nanos < 1 << 62).map(Duration::from_nanos)
    }
}

/// The hosts and network of a run.
#[derive(Clone)]
pub struct MadWorld {
    run_state: Arc<RunState>,
    hosts: Arc<Mutex<Vec<Host>>>,
}

impl MadWorld {
    /// Draws the run's seed, network latency and packet loss rate.
    #[allow(clippy::new_without_default, reason = "it draws random values from the current runtime")]
    pub fn new() -> Self {
        Self::with_trace(Arc::default())
    }

    /// Like [`Self::new`], with a trace that outlives the run.
    pub(crate) fn with_trace(trace: Arc<Mutex<Trace>>) -> Self {
        let time = TimeHandle::current();
        let seed = random::<u64>();
        let mut rng = random::stream(seed, "weather", 0, 0);
        let slowest = Duration::from_micros(rng.between(1_100, 6_000));
        let loss_ppm = *rng.pick(&[0, 0, 1_000, 20_000]);
        NetSim::current().update_config(|config| {
            config.send_latency = Duration::from_micros(200)..slowest;
            config.packet_loss_rate = f64::from(loss_ppm) / 1e6;
        });
        let origin = time.now_instant();
        let records = Records::new();
        let authority = records.create_authority(ClusterId(1), validity()).expect("records cannot fail");
        let run_state = RunState { seed, time, origin, trace, records, authority };
        Self { run_state: Arc::new(run_state), hosts: Arc::default() }
    }

    /// Adds a stopped host with an empty disk.
    pub fn host(&self, name: &str) -> Host {
        let mut hosts = self.hosts.lock();
        let host = Host::new(self.run_state.clone(), hosts.len() as u64 + 1, name);
        hosts.push(host.clone());
        host
    }

    /// Blocks traffic between two hosts in both directions. Messages are held, not dropped.
    pub fn partition(&self, one: &Host, other: &Host) {
        self.note(format!("{} and {} are partitioned", one.name(), other.name()));
        NetSim::current().clog_link(one.node(), other.node());
        NetSim::current().clog_link(other.node(), one.node());
    }

    /// Blocks traffic from `one` to `towards` only.
    pub fn block_one_way(&self, one: &Host, towards: &Host) {
        self.note(format!("link from {} to {} is blocked", one.name(), towards.name()));
        NetSim::current().clog_link(one.node(), towards.node());
    }

    /// Unblocks both directions.
    pub fn heal(&self, one: &Host, other: &Host) {
        self.note(format!("{} and {} are reconnected", one.name(), other.name()));
        NetSim::current().unclog_link(one.node(), other.node());
        NetSim::current().unclog_link(other.node(), one.node());
    }

    /// True time since the run began.
    pub fn elapsed(&self) -> Duration {
        self.run_state.elapsed()
    }

    pub async fn sleep(&self, wait: Duration) {
        self.run_state.sleep_until(self.elapsed() + wait).await;
    }

    /// A random stream for the story itself.
    pub fn rng(&self, purpose: &str) -> impl Rng + use<> {
        random::stream(self.run_state.seed, purpose, 0, 0)
    }

    /// Adds a line to the trace.
    pub fn note(&self, line: String) {
        self.run_state.note("story", Event::Note(line));
    }

    pub fn trace<T>(&self, inspect: impl FnOnce(&Trace) -> T) -> T {
        inspect(&self.run_state.trace.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_deadline_converts_to_the_earliest_true_time() {
        for ppm in [996_000, 999_999, 1_000_000, 1_000_001, 1_004_000] {
            let clock = HostClock { start: 77, wall_start: 0, ppm };
            for local in [0, 77, 78, 1_000, 1_000_000_077, 123_456_789_012_345] {
                let local = Instant::from_nanos(local);
                let when = clock.when(local).unwrap();
                assert!(clock.local(when) >= local, "{clock:?} at {when:?}");
                let before = when.saturating_sub(Duration::from_nanos(1));
                assert!(when.is_zero() || clock.local(before) < local, "{clock:?} at {before:?}");
            }
            assert_eq!(clock.when(Instant::MAX), None);
        }
    }
}
