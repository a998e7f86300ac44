//! Measures three regions with default settings and a round trip of 10 ms, in simulated time.

use super::region::node;
use super::users::{READ_AND_WRITE, ROOT};
use super::{CONVERGES, Judged, Region, Regions};
use crate::ClusterRun;
use crate::run::RunOptions;
use crate::workloads::fixed_servers;
use mooseng_client::Session;
use mooseng_client::mount::{FsError, NewFile, WriteMode};
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Op, Query};
use mooseng_sim_machine::{NanosRange, SimEvent, Simulated};
use mooseng_sim_plan::{NodeRole, Plan};
use mooseng_sim_regions::model::pattern;
use mooseng_sim_regions::{CutLoad, LONG_CUT_WORK_MAX, long_cut, name};
use serde::Serialize;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The mean of the calm network. If each link drew its own, a read would take 0.16 to 0.32 ms, by the seed.
const LINK_NS: u64 = 100_000;
const SAMPLES: usize = 21;
const WRITE_BYTES: u64 = 1 << 20;
const WRITES: u64 = 16;

/// A measured value, and the highest one that the design aims at.
#[derive(Clone, Debug, Serialize)]
pub struct Aim {
    pub what: String,
    pub value: f64,
    pub value_max: f64,
}

impl Aim {
    pub(super) fn new(what: &str, value: f64, value_max: f64) -> Self {
        Self { what: what.to_owned(), value, value_max }
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct Aims(pub Vec<Aim>);

impl Aims {
    /// Each side of the long cuts makes `changes` changes.
    pub fn measure(seed: u64, changes: u64) -> Result<Self, String> {
        let mut plan = Plan::quiet_regions(seed, 3);
        plan.machine.network.latency_base_ns = NanosRange::new(LINK_NS, LINK_NS);
        let mut aims = measure_in(&plan, Regions::measure)?;
        // Linux lets a socket's buffer grow to this size on a long path.
        plan.machine.network.window_bytes = 4 << 20;
        aims.extend(measure_in(&plan, Regions::measure_wan)?);
        for workload in CutLoad::ALL {
            let what = format!("records that one merge visits after a long cut: {workload:?}");
            aims.push(Aim::new(
                &what,
                long_cut(workload, changes)?.work_max as f64,
                LONG_CUT_WORK_MAX as f64,
            ));
        }
        Ok(Self(aims))
    }

    pub fn are_met(&self) -> bool {
        self.0.iter().all(|aim| aim.value <= aim.value_max)
    }
}

fn measure_in(
    plan: &Plan,
    measure: fn(&mut Regions, &mut ClusterRun<'_>) -> Judged<Vec<Aim>>,
) -> Result<Vec<Aim>, String> {
    let options = RunOptions::default();
    let mut run = ClusterRun::new(plan, 0, &options);
    let mut regions = Regions::new(&mut run);
    fixed_servers::select(&mut run).expect("the plan has no hosts").set_up(&mut run);
    let measured = measure(&mut regions, &mut run);
    if let Some(violation) = run.record.violation() {
        return Err(violation.to_string());
    }
    measured.map_err(|(_, what)| what)
}

impl fmt::Display for Aims {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "  measured    at most")?;
        self.0
            .iter()
            .try_for_each(|aim| writeln!(f, "{:10.2} {:10.2}  {}", aim.value, aim.value_max, aim.what))
    }
}

/// Medians, in milliseconds.
struct Latency {
    write: f64,
    read: f64,
}

fn median_ms(mut samples: Vec<Duration>) -> f64 {
    samples.sort_unstable();
    samples[samples.len() / 2].as_secs_f64() * 1e3
}

/// Creates files and looks them up, without a cache.
async fn sample(region: Arc<Region>, env: Env, parent: InodeId, count: usize) -> Result<Latency, FsError> {
    let session = Session::open(&env, region.session.clone()).await?;
    let mut writes = Vec::new();
    let mut reads = Vec::new();
    for _ in 0..count {
        let name = name(&region.observer.next_number().to_string());
        let began = env.true_time();
        session
            .mutate(&Op::Create { parent, name: name.clone(), mode: 0o644, umasked: 0, uid: 0, gid: 0 })
            .await?
            .outcome?;
        let written = env.true_time();
        session.query(&Query::Lookup { parent, name }).await?.outcome?;
        writes.push(written.since(began));
        reads.push(env.true_time().since(written));
        sleep(&env, Duration::from_millis(3)).await;
    }
    session.close().await?;
    Ok(Latency { write: median_ms(writes), read: median_ms(reads) })
}

async fn write_large_file(region: Arc<Region>, env: Env, parent: InodeId) -> Result<(), FsError> {
    let mount = region.mount(&env).await?;
    let (_, handle) = mount.create(ROOT, NewFile::plain(parent, name("large")), READ_AND_WRITE).await?;
    // LZ4 looks back for only 64 KiB, so it cannot compress this.
    let bytes = pattern(WRITE_BYTES);
    for number in 0..WRITES {
        mount.write(handle, number * WRITE_BYTES, &bytes, WriteMode::default()).await?;
    }
    mount.fsync(handle).await?;
    mount.release(handle).await?;
    Ok(mount.close().await?)
}

impl Regions {
    fn measure(&mut self, run: &mut ClusterRun<'_>) -> Judged<Vec<Aim>> {
        self.federate(run, false)?;
        self.wait_for_members(run)?;
        let [shared, mirror, strong] = [0, 1, 2].map(|index| self.volumes[index].id.root());
        let latency = |run: &mut ClusterRun<'_>, index: usize, parent: InodeId, count: usize| {
            let region = &self.regions[index];
            let task = sample(region.clone(), run.sim.env(region.client), parent, count);
            region.finish(run, CONVERGES, task)
        };
        let plain = latency(run, 0, InodeId::ROOT, SAMPLES)?;
        let local = latency(run, 0, shared, SAMPLES)?;
        let remote = latency(run, 1, strong, SAMPLES)?;
        let mut aims = vec![
            Aim::new("ms for a write in `convergent`", local.write, 3.0),
            Aim::new("times a write outside volumes", local.write / plain.write, 1.25),
            Aim::new("ms for a write in `home`, at the home", latency(run, 0, mirror, SAMPLES)?.write, 3.0),
            Aim::new("ms for a write in `home`, elsewhere", latency(run, 1, mirror, SAMPLES)?.write, 25.0),
            Aim::new(
                "ms for a write in `strong`, at the home",
                latency(run, 0, strong, SAMPLES)?.write,
                25.0,
            ),
            Aim::new("ms for a write in `strong`, elsewhere", remote.write, 25.0),
            Aim::new("ms for a read in `convergent`", local.read, 0.3),
            Aim::new("ms for a read in `strong`, elsewhere", remote.read, 0.3),
            Aim::new(
                "bytes that a member receives for each written byte",
                self.measure_traffic(run, shared)?,
                1.1,
            ),
        ];
        self.regions[0].power_off(run);
        let pause = latency(run, 1, strong, 1)?.write;
        aims.push(Aim::new("ms until `strong` accepts a write after the loss of its home", pause, 1_000.0));
        Ok(aims)
    }

    /// Counts all frames between regions, also heartbeats.
    fn measure_traffic(&self, run: &mut ClusterRun<'_>, parent: InodeId) -> Judged<f64> {
        self.wait_for_members(run)?;
        run.sim.record();
        let writer = &self.regions[0];
        let task = write_large_file(writer.clone(), run.sim.env(writer.client), parent);
        writer.finish(run, CONVERGES, task)?;
        self.wait_for_members(run)?;
        let lines = run.sim.take_lines();
        let nodes = |names: Vec<String>| Vec::from_iter(names.iter().map(|name| node(run, name)));
        let received = self.regions.iter().map(|region| {
            let own = nodes(region.nodes(&[NodeRole::Gateway]));
            let peers = nodes(self.gateways_outside(region));
            let frames = lines.iter().map(|line| match (&line.what, &line.node) {
                (SimEvent::Sent { target, bytes, .. }, Some(source))
                    if own.contains(target) && peers.contains(source) =>
                {
                    *bytes
                }
                _ => 0,
            });
            frames.sum::<u64>()
        });
        Ok(received.max().unwrap_or(0) as f64 / (WRITES * WRITE_BYTES) as f64)
    }
}
