//! Repeats and times operations, and makes their data.

use crate::Result;
use crate::targets::Site;
use mooseng_core::random::mix;
use std::time::{Duration, Instant};

pub(super) struct Repeated {
    pub(super) count: u64,
    pub(super) time: Duration,
}

impl Repeated {
    /// Adds a final `syncfs`.
    pub(super) fn committed(self, site: &Site) -> Result<Self> {
        Ok(Self { time: self.time + time(|| site.commit())?, ..self })
    }

    pub(super) fn rate(&self) -> super::Figure {
        super::Figure::rate("ops/s", self.count, self.time)
    }
}

/// Calls `operation(thread, number)` for the time of a round, at least once in each thread.
pub(super) fn repeat(
    site: &Site,
    threads: u64,
    count_max: u64,
    operation: impl Fn(u64, u64) -> Result<()> + Sync,
) -> Result<Repeated> {
    let start = Instant::now();
    let work = |thread| -> Result<u64> {
        let mut count = 0;
        while count == 0 || (count < count_max / threads && start.elapsed() < site.sizes.time) {
            site.host.stop.check()?;
            operation(thread, count)?;
            count += 1;
        }
        Ok(count)
    };
    let count = in_threads(threads, work)?.iter().sum();
    Ok(Repeated { count, time: start.elapsed() })
}

pub(super) fn in_threads<T: Send>(threads: u64, work: impl Fn(u64) -> Result<T> + Sync) -> Result<Vec<T>> {
    let work = &work;
    std::thread::scope(|scope| {
        let running: Vec<_> = (0..threads).map(|thread| scope.spawn(move || work(thread))).collect();
        running.into_iter().map(|thread| thread.join().expect("a workload does not panic")).collect()
    })
}

pub(super) fn time<T>(work: impl FnOnce() -> Result<T>) -> Result<Duration> {
    let start = Instant::now();
    work()?;
    Ok(start.elapsed())
}

/// Lines like those of a web server's log.
pub(super) fn log_lines(length: usize) -> Vec<u8> {
    let lines = (1_u64..).map(|number| {
        let [host, page, size] = [256_u64, 1_000, 100_000].map(|bound| mix(bound << 32 | number) % bound);
        format!("10.0.0.{host} \"GET /articles/{page}/index.html HTTP/1.1\" 200 {size} \"Mozilla/5.0\"\n")
    });
    lines.flat_map(String::into_bytes).take(length).collect()
}

/// Bytes that cannot be compressed, and depend only on the seed.
pub(super) fn random_bytes(length: usize, seed: u64) -> Vec<u8> {
    (1..).flat_map(|number| mix(seed << 32 | number).to_le_bytes()).take(length).collect()
}
