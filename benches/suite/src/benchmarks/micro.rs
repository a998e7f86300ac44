//! Builds a criterion benchmark in a checkout, runs it briefly in each round, and imports its samples.

use super::{Benchmark, Figure};
use crate::error::{ensure, one_line};
use crate::host::{Scratch, command};
use crate::statistics::median;
use crate::targets::Site;
use crate::{Error, Profile, Result};
use rustix::thread::{CpuSet, sched_getaffinity};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::{fs, io};

struct Criterion {
    program: PathBuf,
    /// The argument of `taskset --cpu-list`.
    cores: String,
}

/// criterion's `benchmark.json`.
#[derive(Deserialize)]
struct Function {
    full_id: String,
}

/// criterion's `sample.json`.
#[derive(Deserialize)]
struct Samples {
    #[serde(rename = "iters")]
    iterations: Vec<f64>,
    #[serde(rename = "times")]
    times_ns: Vec<f64>,
}

/// All builds get the same core, because the cores of a machine differ in speed.
pub(super) fn on_one_core(site: &Site, name: &str) -> Result<Box<dyn Benchmark>> {
    prepare(site, name, 1)
}

pub(super) fn on_all_cores(site: &Site, name: &str) -> Result<Box<dyn Benchmark>> {
    prepare(site, name, usize::MAX)
}

fn prepare(site: &Site, name: &str, cores_max: usize) -> Result<Box<dyn Benchmark>> {
    let profile = if site.profile == Profile::Smoke { "test" } else { "bench" };
    let arguments = format!("build --workspace --message-format=json --profile={profile} --bench={name}");
    let messages = site.host.run(command("cargo").args(arguments.split(' ')).current_dir(site.path("")))?;
    let mut messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let artifact = messages.rfind(|message| message["target"]["name"] == name).unwrap_or_default();
    let built = artifact["executable"]
        .as_str()
        .ok_or_else(|| Error::Failed("cargo has built no program".to_owned()))?;
    // Checkouts that share a target directory overwrite each other's programs.
    let program = site.host.path(name);
    fs::copy(built, &program)?;
    let allowed = sched_getaffinity(None).map_err(io::Error::from)?;
    let cores = (0..CpuSet::MAX_CPU).filter(|core| allowed.is_set(*core)).take(cores_max);
    Ok(Box::new(Criterion { program, cores: Vec::from_iter(cores.map(|core| core.to_string())).join(",") }))
}

impl Benchmark for Criterion {
    fn round(&mut self, site: &mut Site) -> Result<Vec<Figure>> {
        let home = Scratch::create(&site.host.path(""))?;
        let seconds = site.sizes.time.as_secs_f64();
        let arguments = format!(
            "--bench --noplot --sample-size=10 --nresamples=1001 --warm-up-time={} --measurement-time={seconds}",
            seconds / 5.0
        );
        let mut taskset = command("taskset");
        taskset.args(["--cpu-list", &self.cores]).arg(&self.program).args(arguments.split(' '));
        site.host.run(taskset.env("CRITERION_HOME", home.path()))?;
        let mut figures = Vec::new();
        self.import(home.path(), &mut figures)?;
        ensure(!figures.is_empty(), "criterion has saved no samples")?;
        figures.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(figures)
    }
}

impl Criterion {
    fn import(&self, directory: &Path, figures: &mut Vec<Figure>) -> Result<()> {
        if !directory.join("new/sample.json").exists() {
            let mut entries = fs::read_dir(directory).into_iter().flatten();
            return entries.try_for_each(|entry| self.import(&entry?.path(), figures));
        }
        let Function { full_id } = read(&directory.join("new/benchmark.json"))?;
        let Samples { iterations, times_ns } = read(&directory.join("new/sample.json"))?;
        let times_us: Vec<f64> =
            times_ns.iter().zip(iterations).map(|(time, count)| time / count / 1e3).collect();
        let name = match full_id.split_once('/') {
            Some((group, function)) if self.program.ends_with(group) => function,
            _ => &full_id,
        };
        figures.push(Figure::lower("µs", median(&times_us)).named(&one_line(name)));
        Ok(())
    }
}

fn read<T: DeserializeOwned>(path: &Path) -> io::Result<T> {
    Ok(serde_json::from_slice(&fs::read(path)?)?)
}
