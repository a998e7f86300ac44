//! The thread that starts the targets and runs the rounds.

use super::{Job, Step};
use crate::benchmarks::{Benchmark, Description};
use crate::error::Context;
use crate::host::usage::{Usage, with_descendants};
use crate::host::{Host, Watchdog};
use crate::rounds::{self, Sample, Turn};
use crate::targets::{Site, System};
use crate::{BenchmarkKind, Error, Measurement, Progress, Result, Round, Stop};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc::UnboundedSender;

/// A watched mount hangs if a preparation, a round or a check takes a minute and the time of this many rounds.
const HANG_ROUNDS: u32 = 100;

pub(super) enum Update {
    Progress(Progress),
    Measured(Vec<Measurement>),
    Note(String),
}

pub(super) struct Runner {
    pub(super) job: Job,
    pub(super) stop: Stop,
    pub(super) updates: UnboundedSender<Update>,
}

/// The benchmark is dropped first, because it has files and processes on the site.
struct Prepared {
    benchmark: Box<dyn Benchmark>,
    site: Site,
}

impl Runner {
    pub(super) fn run(self) -> Result<()> {
        for (index, step) in self.job.steps.iter().enumerate() {
            let report = |part: f64, text: String| {
                self.stop.check()?;
                let fraction = (index as f64 + part) / self.job.steps.len() as f64;
                self.send(Update::Progress(Progress {
                    fraction,
                    benchmark: step.benchmark.name.to_owned(),
                    step: text,
                }))
            };
            let watchdog = Arc::new(Watchdog::default());
            let measured = self.measure(step, &watchdog, report);
            self.send(if watchdog.has_killed() {
                let name = step.benchmark.name;
                Update::Note(format!("{name} is left out: the mount of SeaweedFS has hung."))
            } else {
                Update::Measured(measured?)
            })?;
        }
        Ok(())
    }

    fn send(&self, update: Update) -> Result<()> {
        self.updates.send(update).map_err(|_| Error::Interrupted)
    }

    fn measure(
        &self,
        step: &Step,
        watchdog: &Arc<Watchdog>,
        report: impl Fn(f64, String) -> Result<()>,
    ) -> Result<Vec<Measurement>> {
        let name = step.benchmark.name;
        let sizes = self.job.sizes;
        let subject = |target: u32| format!("{name} on {}", self.job.targets[target as usize].name);
        let time_max = Duration::from_secs(60) + HANG_ROUNDS * sizes.time;
        let mut sites = Vec::new();
        for &target in &step.targets {
            report(0.0, "preparing".to_owned())?;
            let site = watchdog.guard(time_max, || self.start(step.benchmark, target, watchdog.clone()));
            sites.push((target, site.context(subject(target))?));
        }
        let mut all = BTreeMap::new();
        for (target, site) in sites {
            let prepared = watchdog.guard(time_max, || Prepared::new(step.benchmark, site));
            all.insert(target, prepared.context(subject(target))?);
        }
        let measurements =
            rounds::measure(name, &step.targets, sizes, |Turn { target, round, is_warm_up }| {
                let part = |done: u32| f64::from(done) / f64::from(sizes.warm_ups_max + sizes.rounds);
                if is_warm_up {
                    report(part(round), "warming up".to_owned())?;
                } else {
                    report(
                        part(sizes.warm_ups_max + round),
                        format!("round {} of {}", round + 1, sizes.rounds),
                    )?;
                }
                let prepared = all.get_mut(&target).expect("each target is prepared");
                watchdog.guard(time_max, || prepared.round()).context(subject(target))
            })?;
        for (target, Prepared { benchmark, site }) in &mut all {
            report(1.0, "verifying".to_owned())?;
            watchdog.guard(time_max, || benchmark.verify(site)).context(subject(*target))?;
        }
        Ok(measurements)
    }

    fn start(&self, description: &Description, target: u32, watchdog: Arc<Watchdog>) -> Result<Site> {
        let host = Host::new(&self.job.work, self.stop.clone())?;
        let profile = self.job.run.info.profile;
        let system = match self.job.targets[target as usize].system.clone() {
            System::Directory(path) if description.kind == BenchmarkKind::Micro => {
                return Ok(Site::checkout(host, path, profile));
            }
            System::Build(build) => System::Build((description.adjust)(build)),
            system => system,
        };
        Site::start(host, system, profile, watchdog)
    }
}

impl Prepared {
    fn new(description: &Description, mut site: Site) -> Result<Self> {
        site.wait_until_ready()?;
        let benchmark = (description.prepare)(&mut site)?;
        site.flush()?;
        Ok(Self { benchmark, site })
    }

    fn round(&mut self) -> Result<Sample> {
        let before = self.usage();
        let start = Instant::now();
        let figures = self.benchmark.round(&mut self.site)?;
        let seconds = start.elapsed().as_secs_f64();
        let after = self.usage();
        self.site.flush()?;
        let cpu_seconds = (after.cpu_seconds - before.cpu_seconds).max(0.0);
        let resources =
            Round { value: 0.0, seconds, cpu_seconds, memory_bytes: after.memory_bytes.cast_signed() };
        Ok(Sample { figures, resources })
    }

    /// The runner counts, because it runs the workload. Its other children belong to other targets.
    fn usage(&self) -> Usage {
        let mut processes = with_descendants([self.site.processes(), self.benchmark.processes()].concat());
        processes.push(std::process::id().cast_signed());
        Usage::of(&processes)
    }
}
