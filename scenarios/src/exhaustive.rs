//! Crash-tests every small shard workload in parallel, and reports progress.
#![allow(clippy::disallowed_methods, reason = "the runner shows how long it takes")]

use crate::errln;
use mooseng_core::sync::Mutex;
use mooseng_sim_components::exhaustive::{Groups, workloads};
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    pub workloads: u64,
    pub skipped: u64,
    pub crashes: u64,
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { workloads, skipped, crashes } = self;
        write!(f, "{workloads} workloads, {skipped} skipped, {crashes} crashes")
    }
}

/// Crashes each workload at every `stride`-th point. An error contains the failing plan.
pub fn shard(groups: Groups, longest: usize, stride: u64, threads: usize) -> Result<Totals, String> {
    let all = workloads(groups, longest);
    let next = AtomicUsize::new(0);
    let (totals, failure) = (Mutex::new(Totals::default()), Mutex::new(None));
    let last_report = Mutex::new(Instant::now());
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    let Some(workload) = all.get(number) else { return };
                    let checked = workload.check(number as u64, stride);
                    let mut totals = totals.lock();
                    match checked {
                        Ok(Some(crashes)) => {
                            totals.workloads += 1;
                            totals.crashes += crashes;
                        }
                        Ok(None) => totals.skipped += 1,
                        Err(plan) => {
                            next.store(all.len(), Ordering::Relaxed);
                            failure.lock().get_or_insert(plan);
                        }
                    }
                    let mut last_report = last_report.lock();
                    if last_report.elapsed() >= PROGRESS_INTERVAL {
                        *last_report = Instant::now();
                        errln!("shard: {} of {}: {totals}", number + 1, all.len());
                    }
                }
            });
        }
    });
    match failure.into_inner() {
        Some(plan) => Err(plan),
        None => Ok(totals.into_inner()),
    }
}
