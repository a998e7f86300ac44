//! Runs many seeds in parallel, each as its own simulation. A panic counts as a finding.
#![allow(
    clippy::disallowed_methods,
    reason = "the runner measures how fast the simulator is, and shows progress"
)]

use crate::tally::{Finding, Tally};
use crate::{errln, output};
use mooseng_core::sync::Mutex;
use mooseng_sim_cluster::run::{Report, RunOptions, run};
use mooseng_sim_cluster::shrink::shrink;
use mooseng_sim_oracle::Violation;
use mooseng_sim_plan::Plan;
use std::io::IsTerminal;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// The seeds to run, and options.
pub struct Sweep<'a> {
    pub first: u64,
    pub count: u64,
    pub threads: usize,
    /// Stop at the first finding.
    pub until_found: bool,
    pub progress: bool,
    pub plan: &'a (dyn Fn(u64) -> Plan + Sync),
    pub replay_line: &'a (dyn Fn(u64, &Violation) -> String + Sync),
}

impl Sweep<'_> {
    pub fn run(&self) -> Tally {
        self.add_to(Tally::default())
    }

    /// Runs the seeds, and adds them to those of an earlier sweep.
    pub fn add_to(&self, tally: Tally) -> Tally {
        let next = AtomicU64::new(self.first);
        let end = self.first.saturating_add(self.count);
        let stop = AtomicBool::new(false);
        let tally = Mutex::new(tally);
        std::thread::scope(|scope| {
            for _ in 0..self.threads.max(1) {
                scope.spawn(|| {
                    loop {
                        let seed = next.fetch_add(1, Ordering::Relaxed);
                        if seed >= end || stop.load(Ordering::Relaxed) {
                            return;
                        }
                        let start = thread_time();
                        let report = run_caught(&(self.plan)(seed), &RunOptions::default());
                        let took = thread_time().saturating_sub(start);
                        let finding = report.failure.as_ref().map(|failure| self.finding(seed, failure));
                        if let (true, Some(finding)) = (self.progress, &finding) {
                            errln!("{}\n    {}", finding.replay, finding.what);
                        }
                        if finding.is_some() && self.until_found {
                            stop.store(true, Ordering::Relaxed);
                        }
                        let mut tally = tally.lock();
                        tally.add(&report, took);
                        tally.findings.extend(finding);
                    }
                });
            }
            if self.progress {
                self.show_progress(&tally, &stop);
            }
        });
        let mut tally = tally.into_inner();
        tally.findings.sort_by_key(|finding| finding.seed);
        tally
    }

    fn finding(&self, seed: u64, failure: &Violation) -> Finding {
        Finding {
            seed,
            oracle: failure.oracle.to_owned(),
            promise: failure.promise.to_string(),
            what: failure.what.clone(),
            at: failure.at.to_string(),
            replay: (self.replay_line)(seed, failure),
        }
    }

    /// Updates one line on a terminal. Otherwise prints a line for every 10% of the seeds.
    fn show_progress(&self, tally: &Mutex<Tally>, stop: &AtomicBool) {
        let terminal = std::io::stderr().is_terminal();
        let pause = Duration::from_millis(if terminal { 500 } else { 100 });
        let mut tenths_shown = 0;
        loop {
            std::thread::sleep(pause);
            let (seeds, findings, speed) = {
                let tally = tally.lock();
                (tally.seeds, tally.findings.len(), tally.seeds_per_core_hour())
            };
            let done = seeds >= self.count || stop.load(Ordering::Relaxed);
            let line =
                format!("{seeds}/{} seeds, {findings} findings, {speed:.0} seeds per core-hour", self.count);
            if terminal {
                output::write_stderr(format_args!("\r{line}   {}", if done { "\n" } else { "" }));
            } else if seeds * 10 / self.count.max(1) > tenths_shown {
                tenths_shown = seeds * 10 / self.count.max(1);
                errln!("{line}");
            }
            if done {
                return;
            }
        }
    }
}

/// This thread's CPU time, which is independent of other load. Zero if the kernel does not report it.
pub(crate) fn thread_time() -> Duration {
    let schedstat = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let nanos = schedstat.split_ascii_whitespace().next().and_then(|nanos| nanos.parse().ok());
    Duration::from_nanos(nanos.unwrap_or(0))
}

/// Runs a plan. Unlike [`run`], also reports a panic while the cluster is set up or dropped.
pub fn run_caught(plan: &Plan, options: &RunOptions) -> Report {
    let run_plan = || match mooseng_sim_components::find(&plan.story) {
        Some(component) => component.run(plan, options),
        None => run(plan, options),
    };
    mooseng_sim_machine::panic::catch(run_plan)
        .unwrap_or_else(|what| Report { failure: Some(Violation::panic(what)), ..Report::default() })
}

/// Shrinks a failing plan. Also returns the number of runs that this took.
pub fn shrink_counting(plan: &Plan, failure: &Violation) -> (Plan, u32) {
    let mut runs = 0;
    let small = shrink(plan, failure, &mut |candidate| {
        runs += 1;
        run_caught(candidate, &RunOptions::default())
    });
    (small, runs)
}
