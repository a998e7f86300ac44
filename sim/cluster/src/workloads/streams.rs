//! Mounts read and write large files over slow links, with the product's default sizes and timeouts. Small changes and
//! a repair run beside them. The oracles are `goodput` and `racks`.
//!
//! `client-1` prepares and verifies the files, while the links have no limits. The mounts are on the further clients.

mod commits;
mod files;
mod meter;

use super::{Selected, Workload};
use crate::monitor::Monitor;
use crate::{CONVERGE_STEP, ClusterRun, chunks};
use commits::Commits;
use files::StreamFile;
use meter::Meter;
use mooseng_client::mount::{FsError, Mount, MountConfig};
use mooseng_client::write_behind::WriteBehind;
use mooseng_client::{Session, SessionConfig};
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, Op};
use mooseng_core::sync::Mutex;
use mooseng_sim_machine::{Fault, lock};
use mooseng_sim_model::testing::mkdir_in;
use mooseng_sim_oracle::Promise;
use mooseng_sim_oracle::goodput::{COMMIT_MAX, GOODPUT};
use mooseng_sim_oracle::queues::Property;
use mooseng_sim_plan::{NodeName, Streams};
use std::sync::Arc;
use std::time::Duration;

const PROGRESS: Property = Property("progress", Promise(9));

/// Limit for steps on fast links.
const STEP_MAX: Duration = Duration::from_secs(60);
/// Within this time, the chunk servers register and get their keys.
const START_MAX: Duration = Duration::from_secs(2);
/// The pause between two small changes, and before a stream tries again.
const PAUSE: Duration = Duration::from_millis(500);

/// What all streams know.
struct Scene {
    monitor: Arc<Monitor>,
    streams: Streams,
    /// No call may fail or be late.
    is_calm: bool,
    /// The number of unfinished streams of each mount.
    working: Mutex<Vec<u32>>,
}

impl Scene {
    fn is_working(&self) -> bool {
        lock(&self.working).iter().any(|count| *count > 0)
    }

    fn require_if_calm(&self, holds: bool, what: impl FnOnce() -> String) {
        self.monitor.record.require(GOODPUT, holds || !self.is_calm, what);
    }

    /// The files that a mount reads, and those that it writes.
    fn files(&self, mount: u32) -> [Vec<StreamFile>; 2] {
        let Streams { readers, writers, file_kib, .. } = self.streams;
        let first = 1 + mount * (readers + writers);
        [first..first + readers, first + readers..first + readers + writers]
            .map(|numbers| numbers.map(|number| StreamFile::new(number, file_kib)).collect())
    }

    fn files_of_all(&self) -> [Vec<StreamFile>; 2] {
        [0, 1]
            .map(|kind| (0..self.streams.mounts).flat_map(|mount| self.files(mount)[kind].clone()).collect())
    }

    /// The file that loses parts before the streams start.
    fn degraded_file(&self) -> Option<StreamFile> {
        (self.streams.degraded_kib > 0).then(|| StreamFile::new(0, self.streams.degraded_kib))
    }
}

struct StreamsWorkload {
    scene: Arc<Scene>,
    commits: Arc<Mutex<Commits>>,
    mounts: Vec<Arc<Mount>>,
    /// It looks at the first file of each writing mount, and so recalls its lease.
    rival: Option<Arc<Mount>>,
}

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    let streams = run.plan.workloads.streams;
    if streams.mounts == 0 {
        return None;
    }
    let scene = Arc::new(Scene {
        monitor: run.monitor.clone(),
        streams,
        is_calm: run.plan.faults.is_empty(),
        working: Mutex::new(vec![streams.readers + streams.writers; streams.mounts as usize]),
    });
    Some(Box::new(StreamsWorkload { scene, commits: Commits::watch(run), mounts: Vec::new(), rival: None }))
}

fn mount_config(run: &ClusterRun<'_>, machine: usize) -> MountConfig {
    let mut config = MountConfig::new(run.servers.session_config(run.plan, machine));
    config.store.rack = chunks::rack(run.plan, machine as u32 + 1).into();
    config
}

/// Runs a step on a new mount, while the links are fast and no fault is active.
fn with_mount<T: Send + 'static, F: Future<Output = Result<T, FsError>> + Send>(
    run: &mut ClusterRun<'_>,
    machine: usize,
    step: impl FnOnce(Mount) -> F + Send + 'static,
) -> Option<T> {
    let node = run.machines[machine];
    let env = run.sim.env(node);
    let config = mount_config(run, machine);
    let task = async move {
        let mount = Box::pin(Mount::open(&env, config)).await?;
        Box::pin(step(mount)).await
    };
    let result = run.run_task(node, STEP_MAX, task);
    let error = result.as_ref().map(|result| result.as_ref().err());
    run.record.require(PROGRESS, error == Some(None), || format!("a step on fast links ends with {error:?}"));
    result?.ok()
}

impl StreamsWorkload {
    fn prepare(&mut self, run: &mut ClusterRun<'_>) -> Option<()> {
        run.sim.limit_links(false);
        run.run_for(START_MAX);
        let class = self.scene.streams.class()?.into();
        let degraded = self.scene.degraded_file();
        with_mount(run, 0, move |mount| async move {
            mount.change(&Caller::ROOT, &Op::SetClass { inode: InodeId::ROOT, class }).await?;
            files::write_all(mount, Vec::from_iter(degraded)).await
        })?;
        if degraded.is_some() {
            self.lose_host(run);
        }
        let [read, _] = self.scene.files_of_all();
        with_mount(run, 0, |mount| files::write_all(mount, read))?;
        for machine in 1..run.machines.len() {
            let mount = with_mount(run, machine, |mount| async { Ok(Arc::new(mount)) })?;
            mount.set_write_behind(if run.plan.knobs.write_behind {
                WriteBehind::On
            } else {
                WriteBehind::Off
            });
            self.mounts.push(mount);
        }
        if self.scene.is_calm {
            self.rival = with_mount(run, 0, |mount| async { Ok(Arc::new(mount)) });
        }
        run.sim.limit_links(true);
        Some(())
    }

    /// Stops a host with one disk, and waits until shortly before its repair begins.
    fn lose_host(&self, run: &mut ClusterRun<'_>) {
        let is_shared =
            |number: &u32| run.plan.shared_host().is_some_and(|pair| [pair.0, pair.1].contains(number));
        let number = (1..=run.plan.topology.chunk_servers).find(|number| !is_shared(number));
        let number = number.expect("at most two of three or more disks share a host");
        run.inject(&Fault::Crash { node: NodeName::Chunk(number).to_string(), restart_ms: None });
        lock(&self.commits).lose(chunks::server_id(number));
        run.run_for(Duration::from_millis(run.plan.knobs.data.lost_after_ms).saturating_sub(START_MAX));
    }

    /// Even the slowest link could carry all bytes several times within this limit.
    fn time_max(&self, run: &ClusterRun<'_>) -> Duration {
        let Streams { mounts, readers, writers, file_kib, degraded_kib, .. } = self.scene.streams;
        let kib = u64::from(mounts * (readers + writers)) * u64::from(file_kib) + u64::from(degraded_kib);
        let network = &run.plan.machine.network;
        let rate =
            network.links.iter().map(|link| link.bytes_per_second).fold(network.bytes_per_second, u64::min);
        STEP_MAX + Duration::from_secs(4 * 1_024 * kib / rate)
    }
}

impl Workload for StreamsWorkload {
    fn set_up(&mut self, run: &mut ClusterRun<'_>) {
        run.without_faults(|run| self.prepare(run));
    }

    fn start(&mut self, run: &mut ClusterRun<'_>) {
        for (number, mount) in self.mounts.iter().enumerate() {
            let node = run.machines[number + 1];
            for (files, is_written) in self.scene.files(number as u32).into_iter().zip([false, true]) {
                let mut rival = self.rival.clone();
                for file in files {
                    let stream = Stream {
                        scene: self.scene.clone(),
                        mount: mount.clone(),
                        rival: rival.take(),
                        number,
                        file,
                        is_written,
                    };
                    run.sim.spawn(node, "stream", stream.run(run.sim.env(node)));
                }
            }
        }
        for machine in 0..2 {
            let node = run.machines[machine];
            let config = run.servers.session_config(run.plan, machine);
            run.sim.spawn(node, "changes", change(run.sim.env(node), self.scene.clone(), config, machine));
        }
    }

    fn operate(&mut self, run: &mut ClusterRun<'_>) {
        if self.scene.is_calm {
            let time_max = self.time_max(run);
            let sessions = self.mounts.iter().filter_map(|mount| mount.session_id()).collect();
            let judged = Meter::new(run, &self.scene, &self.commits, sessions).measure(run, time_max);
            run.record.check_queues(|_, _| judged);
        } else if run.plan.has_only_short_stalls() {
            // Healing restarts the servers, and that would excuse a poor spread.
            run.wait_until(self.time_max(run), CONVERGE_STEP, |_| !self.scene.is_working());
        }
    }

    fn finish(&mut self, run: &mut ClusterRun<'_>) {
        run.wait_until(self.time_max(run), CONVERGE_STEP, |_| !self.scene.is_working());
        run.record.require(PROGRESS, !self.scene.is_working(), || "a stream hangs after healing".to_owned());
        run.sim.limit_links(false);
    }

    fn check(&mut self, run: &mut ClusterRun<'_>) {
        let [_, mut written] = self.scene.files_of_all();
        written.extend(self.scene.degraded_file());
        let record = run.record.clone();
        with_mount(run, 0, |mount| async move {
            for file in written {
                file.read(&mount, &record).await?;
            }
            Ok(mount.close().await?)
        });
    }
}

/// A program that reads or writes one file from start to end.
struct Stream {
    scene: Arc<Scene>,
    mount: Arc<Mount>,
    rival: Option<Arc<Mount>>,
    /// The position of its mount.
    number: usize,
    file: StreamFile,
    is_written: bool,
}

impl Stream {
    /// Starts again after an error.
    async fn run(self, env: Env) {
        let Self { scene, mount, rival, number, file, is_written } = self;
        let node = NodeName::Client(number as u32 + 2);
        loop {
            let look = async {
                let Some(rival) = &rival else { return Ok(()) };
                // It waits as a hard mount does.
                loop {
                    match file.look(rival, &scene.monitor.record).await {
                        Err(FsError::TimedOut { .. }) => {}
                        result => return result,
                    }
                }
            };
            let result = match is_written {
                true => Box::pin(file.write(&mount, look)).await,
                false => Box::pin(file.read(&mount, &scene.monitor.record)).await,
            };
            scene.monitor.trace_note(node, || format!("streams: {file} ends with {result:?}"));
            let Err(error) = result else { break };
            scene.require_if_calm(false, || format!("{node}: the stream of {file} fails: {error:?}"));
            sleep(&env, PAUSE).await;
        }
        scene.monitor.record.count_checked();
        lock(&scene.working)[number] -= 1;
    }
}

/// Commits small changes while the streams work.
async fn change(env: Env, scene: Arc<Scene>, config: SessionConfig, machine: usize) {
    let node = NodeName::Client(machine as u32 + 1);
    let opened = Session::open(&env, config).await;
    scene.require_if_calm(opened.is_ok(), || format!("{node} cannot open a session"));
    let Ok(session) = opened else { return };
    for number in (0..).take_while(|_| scene.is_working()) {
        let began = scene.monitor.record.now();
        let result = session.mutate(&mkdir_in(InodeId::ROOT, &format!("{node}-{number}"))).await.map(drop);
        let took = scene.monitor.record.now().since(began);
        scene.require_if_calm(result.is_ok() && took <= COMMIT_MAX, || {
            format!("{node}: a mkdir beside the streams returns {result:?} after {took:?}")
        });
        scene.monitor.answered();
        sleep(&env, PAUSE).await;
    }
}
