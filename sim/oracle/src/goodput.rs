//! G10: a full link makes transfers slower, and does nothing else. The workload `streams` measures without faults.
//!
//! On a slow link, slices complete many seconds apart. So each window of 10 s only shows how busy the bottleneck is.
//! The share of useful bytes is known once all transfers have ended.

use crate::queues::{Judged, Property};
use crate::{Promise, seconds};
use std::collections::VecDeque;
use std::time::Duration;

pub const GOODPUT: Property = Property("goodput", Promise(10));

const WINDOW: Duration = Duration::from_secs(10);
const GOODPUT_PERCENT_MIN: u64 = 80;
const DUPLICATES_PERCENT_MAX: u64 = 10;
/// A small change beside the streams is late after this time.
pub const COMMIT_MAX: Duration = Duration::from_secs(1);

/// The bytes that the data path has sent, and those that programs and repairs have needed.
#[derive(Clone, Copy, Debug)]
pub struct Traffic {
    pub sent: u64,
    pub useful: u64,
}

impl Traffic {
    pub fn check_duplicates(self, who: &str) -> Judged {
        let Self { sent, useful } = self;
        GOODPUT.require(100 * sent.saturating_sub(useful) <= DUPLICATES_PERCENT_MAX * sent, || {
            format!("{who}: {sent} bytes were sent, but only {useful} are needed")
        })
    }
}

/// Follows the busiest limited link while streams have a backlog. With several such links, that may change at any time.
#[derive(Default)]
pub struct Bottleneck {
    /// The time since the start, and for how much of it the bottleneck was busy.
    now: Sample,
    window: VecDeque<Sample>,
}

#[derive(Clone, Copy, Default)]
struct Sample {
    elapsed: Duration,
    busy: Duration,
}

impl Bottleneck {
    /// During the last `span`, the busiest link has been sending for `busy`.
    pub fn add(&mut self, span: Duration, busy: Duration) -> Judged {
        self.window.push_back(self.now);
        self.now.elapsed += span;
        self.now.busy += busy;
        let Some(first) = self.window.pop_front_if(|first| self.now.elapsed - first.elapsed >= WINDOW) else {
            return Ok(());
        };
        let share = percent(self.now.busy - first.busy, self.now.elapsed - first.elapsed);
        GOODPUT.require(share >= GOODPUT_PERCENT_MIN, || {
            format!("streams have waited for 10 s, but the bottleneck was busy for only {share} % of them")
        })
    }

    /// The share of the bottleneck's rate that useful bytes have got.
    pub fn goodput_percent(&self, traffic: Traffic) -> u64 {
        percent(self.now.busy, self.now.elapsed) * traffic.useful.min(traffic.sent) / traffic.sent.max(1)
    }

    pub fn check_goodput(&self, traffic: Traffic) -> Judged {
        let share = self.goodput_percent(traffic);
        GOODPUT.require(self.now.elapsed < WINDOW || share >= GOODPUT_PERCENT_MIN, || {
            format!("goodput is {share} % of the bottleneck over {}", seconds(self.now.elapsed))
        })
    }
}

/// Checks a mount whose own link is its only limit. That link could carry its bytes in `ideal`.
pub fn check_mount(mount: &str, ideal: Duration, elapsed: Duration) -> Judged {
    GOODPUT.require(elapsed < WINDOW || percent(ideal, elapsed) >= GOODPUT_PERCENT_MIN, || {
        format!("{mount} has not moved in {} what its link carries in {}", seconds(elapsed), seconds(ideal))
    })
}

fn percent(part: Duration, whole: Duration) -> u64 {
    (100 * part.as_nanos() / whole.as_nanos().max(1)) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn an_idle_bottleneck_is_found_in_any_window() {
        let mut bottleneck = Bottleneck::default();
        assert!((0..25).all(|_| bottleneck.add(SECOND, SECOND).is_ok()));
        assert!((0..2).all(|_| bottleneck.add(SECOND, Duration::ZERO).is_ok()));
        assert!(bottleneck.add(SECOND, Duration::ZERO).is_err());
    }

    #[test]
    fn duplicates_do_not_count_as_goodput() {
        let mut bottleneck = Bottleneck::default();
        assert!((0..10).all(|_| bottleneck.add(SECOND, SECOND * 85 / 100).is_ok()));
        assert!(bottleneck.check_goodput(Traffic { sent: 100, useful: 99 }).is_ok());
        assert!(bottleneck.check_goodput(Traffic { sent: 100, useful: 91 }).is_err());
        assert!(Traffic { sent: 100, useful: 90 }.check_duplicates("all").is_ok());
        assert!(Traffic { sent: 100, useful: 89 }.check_duplicates("all").is_err());
    }

    #[test]
    fn a_slow_mount_is_found() {
        assert!(check_mount("client-2", 16 * SECOND, 20 * SECOND).is_ok());
        assert!(check_mount("client-2", 16 * SECOND, 21 * SECOND).is_err());
    }
}
