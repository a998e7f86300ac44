//! Rate-limited logging about disconnected peers, so that a flood of malformed input cannot fill the log.
//! Each host gets a few lines per time window; further lines are counted and summarized later. Memory use is
//! bounded for any number of hosts.

use mooseng_core::env::{Address, Env, sleep};
use mooseng_core::event::Event;
use mooseng_core::placement::host_of;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const WINDOW: Duration = Duration::from_secs(10);
/// Max lines per host and window.
const LINES_MAX: u32 = 5;
/// Max hosts per window. Lines about further hosts are only counted.
const HOSTS_MAX: usize = 32;

/// Whether a line is logged or only counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LogDecision {
    Log,
    Suppress,
    /// The first suppressed line since the last summary: the caller schedules the next summary.
    SuppressFirst,
}

#[derive(Default)]
struct LogWindow {
    end: Instant,
    lines: BTreeMap<String, u32>,
    suppressed: u64,
    /// The last suppressed line.
    last: String,
}

impl LogWindow {
    fn decide(&mut self, peer: &Address, line: &str, now: Instant) -> LogDecision {
        if now >= self.end {
            (self.end, self.lines) = (now + WINDOW, BTreeMap::new());
        }
        // Ignore the port: it differs for each connection.
        let host = host_of(peer.as_str());
        let tracked = self.lines.contains_key(host) || self.lines.len() < HOSTS_MAX;
        let logged = if tracked { Some(self.lines.entry(host.to_owned()).or_default()) } else { None };
        if let Some(lines) = logged
            && *lines < LINES_MAX
        {
            *lines += 1;
            return LogDecision::Log;
        }
        self.suppressed += 1;
        line.clone_into(&mut self.last);
        if self.suppressed == 1 { LogDecision::SuppressFirst } else { LogDecision::Suppress }
    }

    /// Returns a one-line summary of the suppressed lines and resets their count.
    fn summary(&mut self) -> String {
        let (suppressed, last) = (std::mem::take(&mut self.suppressed), std::mem::take(&mut self.last));
        format!("{suppressed} more lines like this one within {WINDOW:?}: {last}")
    }
}

#[derive(Clone, Default)]
pub(super) struct PeerLog(Arc<Mutex<LogWindow>>);

impl PeerLog {
    /// Logs a line about `peer`, subject to the rate limit.
    pub(super) fn log(&self, env: &Env, peer: &Address, line: String) {
        let decision = self.0.lock().decide(peer, &line, env.clock().now());
        match decision {
            LogDecision::Log => env.note(Event::Note(line)),
            LogDecision::Suppress => {}
            LogDecision::SuppressFirst => {
                let (own, peer_log) = (env.clone(), self.clone());
                env.spawn("rpc log summary", async move {
                    sleep(&own, WINDOW).await;
                    let summary = peer_log.0.lock().summary();
                    own.note(Event::Note(summary));
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn lines_are_limited_per_host_regardless_of_port() {
        let mut window = LogWindow::default();
        let mut decide =
            |peer: &str, second| window.decide(&Address::new(peer), &format!("{peer} again"), at(second));
        for port in 1..=u64::from(LINES_MAX) {
            assert_eq!(decide(&format!("10.0.0.1:{port}"), port), LogDecision::Log);
        }
        assert_eq!(decide("10.0.0.1:7", 6), LogDecision::SuppressFirst);
        assert_eq!(decide("10.0.0.1:8", 7), LogDecision::Suppress);
        assert_eq!(decide("10.0.0.2:8", 7), LogDecision::Log, "the limit is per host");
        assert_eq!(decide("10.0.0.1:9", 11), LogDecision::Log, "a new window");
        assert_eq!(window.summary(), "2 more lines like this one within 10s: 10.0.0.1:8 again");
        assert_eq!(window.decide(&Address::new("10.0.0.1:1"), "x", at(30)), LogDecision::Log);
        assert_eq!(window.lines.len(), 1, "old windows are discarded");
    }

    #[test]
    fn the_number_of_tracked_hosts_is_bounded() {
        let mut window = LogWindow::default();
        let decisions: Vec<LogDecision> = (0..1_000)
            .map(|host| {
                window.decide(&Address::new(format!("10.0.{}.{}:1", host / 250, host % 250)), "x", at(1))
            })
            .collect();
        assert_eq!(decisions.iter().filter(|decision| **decision == LogDecision::Log).count(), HOSTS_MAX);
        assert_eq!(decisions.iter().filter(|decision| **decision == LogDecision::SuppressFirst).count(), 1);
        assert_eq!((window.lines.len(), window.suppressed), (HOSTS_MAX, 1_000 - HOSTS_MAX as u64));
    }
}
