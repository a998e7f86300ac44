//! The thread that starts the targets and runs the rounds.

use super::{Job, Step};
use crate::benchmarks::{Benchmark, Description};
use crate::error::Context;
use crate::host::Host;
use crate::host::usage::{Usage, with_descendants};
use crate::rounds::{self, Sample, Turn};
use crate::targets::{Site, System};
use crate::{BenchmarkKind, Error, Measurement, Progress, Result, Round, Stop};
use std::collections::BTreeMap;
use std::time::Instant;
use tokio::sync::mpsc::UnboundedSender;

pub(super) enum Update {
    Progress(Progress),
    Measured(Vec<Measurement>),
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
            self.send(Update::Measured(self.measure(step, report)?))?;
        }
        Ok(())
    }

    fn send(&self, update: Update) -> Result<()> {
        self.updates.send(update).map_err(|_| Error::Interrupted)
    }

    fn measure(&self, step: &Step, report: impl Fn(f64, String) -> Result<()>) -> Result<Vec<Measurement>> {
        let name = step.benchmark.name;
        let sizes = self.job.sizes;
        let subject = |target: u32| format!("{name} on {}", self.job.targets[target as usize].name);
        let mut all = BTreeMap::new();
        for &target in &step.targets {
            report(0.0, "preparing".to_owned())?;
            all.insert(target, self.prepare(step.benchmark, target).context(subject(target))?);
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
                all.get_mut(&target).expect("each target is prepared").round().context(subject(target))
            })?;
        for (target, Prepared { benchmark, site }) in &mut all {
            report(1.0, "verifying".to_owned())?;
            benchmark.verify(site).context(subject(*target))?;
        }
        Ok(measurements)
    }

    fn prepare(&self, description: &Description, target: u32) -> Result<Prepared> {
        let host = Host::new(&self.job.work, self.stop.clone())?;
        let profile = self.job.run.info.profile;
        let mut site = match self.job.targets[target as usize].system.clone() {
            System::Directory(path) if description.kind == BenchmarkKind::Micro => {
                Site::checkout(host, path, profile)
            }
            System::Build(build) => Site::start(host, System::Build((description.adjust)(build)), profile)?,
            system => Site::start(host, system, profile)?,
        };
        let benchmark = (description.prepare)(&mut site)?;
        site.flush()?;
        Ok(Prepared { benchmark, site })
    }
}

impl Prepared {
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
