//! Several regions share volumes. In each region, mounts change the same few names, and an operator
//! moves slots and homes. Each region also has its own judge and audits.
//!
//! | oracle | property |
//! |---|---|
//! | `one-tree` | A member shows the tree and the bytes that the model computes from its changes. |
//! | `no-lost-write` | A synced version stays until a change that knew it replaces it. Each conflict is listed. |
//! | `safe` | What a client of a `strong` volume sees, a majority has, and it stays. No request takes effect twice. With a home, a lock excludes all regions. |
//! | `frees` | With full disks, memory or backlogs, removals succeed, the space returns, and all work resumes. |
//! | `converges` | After healing, all members accept writes, become equal, and delete their history. |
//! | `confined` | A region reads and alters nothing outside its volumes. |
//! | `contained` | A volume that waits, or drops its locks, breaks no call outside it. |
//! | `regional-past` | A snapshot shows the tree of its instant, and the trash a removed file. Both leave nothing behind. |
//! | `schedule` | A schedule keeps the snapshots that its rule names. |

pub mod aims;
mod bystander;
mod detours;
mod disaster;
mod freeing;
mod history;
mod intruders;
mod member;
mod observer;
mod operator;
mod past;
mod region;
mod resyncs;
mod schedules;
mod tables;
mod users;
mod voters;
mod wan;

use super::{Selected, Workload};
use crate::ClusterRun;
use crate::site::Site;
use mooseng_core::id::VolumeId;
use mooseng_core::random::{self, Rng};
use mooseng_core::time::Instant;
use mooseng_gateway::operator::Operator;
use mooseng_sim_machine::Fault;
use mooseng_sim_oracle::Promise;
use mooseng_sim_plan::{Disaster, NodeRole, Volumes};
use mooseng_volume::{LocalLimits, Mode, Order, Settings};
use observer::Observer;
use rand_chacha::ChaCha8Rng;
use region::{Region, as_operator};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const PROMISE: Promise = Promise(11);
const ONE_TREE: &str = "one-tree";
const NO_LOST_WRITE: &str = "no-lost-write";
const SAFE: &str = "safe";
const CONVERGES: &str = "converges";
const CONFINED: &str = "confined";

/// Half of a round trip between regions.
const DISTANCE_US: u64 = 5_000;
/// Max time to reach a state that the regions must reach, and the polling interval. It exceeds a session's lifetime.
const WAIT_MAX: Duration = Duration::from_secs(40);
const WAIT_STEP: Duration = Duration::from_millis(100);
const FULL_MEMBER: LocalLimits = LocalLimits { cache_bytes_max: None, held_bytes_max: 1 << 30 };
const CACHE: LocalLimits = LocalLimits { cache_bytes_max: Some(100_000), ..FULL_MEMBER };
const CACHE_SITE: Site = Site(2);
/// A cut of a few seconds fills it.
const SMALL_BACKLOG_BYTES: u64 = 16 << 10;

/// An error has the oracle that has failed, and why.
type Judged<T = ()> = Result<T, (&'static str, String)>;

#[derive(Clone, Copy, Debug)]
struct Volume {
    id: VolumeId,
    mode: Mode,
}

fn modes(volumes: Volumes) -> &'static [Mode] {
    match volumes {
        Volumes::None => &[],
        Volumes::Convergent => &[Mode::Convergent],
        Volumes::Home => &[Mode::Home],
        Volumes::Strong => &[Mode::Strong],
        Volumes::All => &[Mode::Convergent, Mode::Home, Mode::Strong],
    }
}

fn path_of(mode: Mode) -> &'static str {
    match mode {
        Mode::Convergent => "/shared",
        Mode::Home => "/mirror",
        Mode::Strong => "/strong",
    }
}

struct Regions {
    rng: ChaCha8Rng,
    observer: Arc<Observer>,
    regions: Vec<Arc<Region>>,
    /// Those that all regions share.
    volumes: Vec<Volume>,
    /// Each task of a user or an operator has a clone.
    running: Arc<()>,
}

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    run.plan.workloads.has_volumes().then(|| Box::new(Regions::new(run)) as _)
}

impl Workload for Regions {
    fn set_up(&mut self, run: &mut ClusterRun<'_>) {
        // The only other copy of a cache's data could be in the region that is lost.
        let has_cache = run.plan.workloads.disaster == Disaster::None && self.rng.chance(250_000);
        let result = run.without_faults(|run| {
            self.federate(run, has_cache)?;
            self.limit_backlogs(run)
        });
        self.observer.report(result);
    }

    fn start(&mut self, run: &mut ClusterRun<'_>) {
        let end = run.faults_end;
        self.start_users(run, end);
        self.start_snapshots(run, end);
        for region in &self.regions {
            let env = run.sim.env(region.client);
            if region.plan.topology.groups > 1 && self.rng.chance(500_000) {
                self.spawn(
                    run,
                    region,
                    operator::keep_moving(region.clone(), env.clone(), self.volumes.clone(), end),
                );
            }
            let volume = *self.rng.pick(&self.volumes);
            let is_full = self
                .observer
                .status(region.site, volume.id)
                .is_ok_and(|status| status.limits.cache_bytes_max.is_none());
            if is_full && volume.mode != Mode::Convergent && self.rng.chance(200_000) {
                self.spawn(run, region, operator::promote_later(region.clone(), env, volume));
            }
        }
    }

    fn heal(&mut self, run: &mut ClusterRun<'_>) {
        self.set_distances(run, DISTANCE_US);
        for region in &self.regions {
            region.start(run, &NodeRole::ALL);
        }
    }

    fn check(&mut self, run: &mut ClusterRun<'_>) {
        // The trash stays through the disaster.
        self.regions.iter().for_each(|region| region.record.empties_trash.store(false, Ordering::Relaxed));
        self.observer.report(self.check_at_rest(run).and_then(|()| self.take_snapshots(run)));
    }

    fn destroy(&mut self, run: &mut ClusterRun<'_>) {
        let region = self.rng.pick(&self.regions).clone();
        if run.plan.workloads.disaster == Disaster::None && self.rng.chance(500_000) {
            self.observer
                .report(self.check_containment(run, &region).and_then(|()| self.wait_for_members(run)));
        }
        self.observer.report(match run.plan.workloads.disaster {
            Disaster::LostRegion => self.lose_region(run, &region),
            Disaster::LostChunks => self.lose_chunks(run, &region),
            Disaster::FullDisks => self.fill_disks(run, &region),
            Disaster::FullMemory => self.fill_memory(run, &region),
            Disaster::Departure => self.leave_and_return(run, &region),
            Disaster::Intrusion => self.intrude(run),
            Disaster::RestoreBehindCut => self.restore_behind_cut(run),
            Disaster::LostResyncSource => self.lose_resync_source(run),
            Disaster::LostHomeInResync => self.lose_home_in_resync(run),
            _ if self.volumes[0].mode == Mode::Convergent => self.check_bypass(run),
            _ => self.check_detour(run),
        });
        if !run.has_failed() {
            self.observer.report(self.check_schedule(run).and_then(|()| self.check_nothing_remains(run)));
        }
        for region in &self.regions[1..] {
            if let Some(found) = region.record.audits.finding() {
                region.record.fail(found.oracle, found.promise, found.what);
            }
        }
    }
}

fn part_of(rng: &mut impl Rng, span: Duration) -> Duration {
    span * rng.below(1_000) as u32 / 1_000
}

/// Repeats a check until it passes.
fn eventually<T>(run: &mut ClusterRun<'_>, check: impl Fn(&mut ClusterRun<'_>) -> Judged<T>) -> Judged<T> {
    let latest = run.sim.now() + WAIT_MAX;
    loop {
        match check(run) {
            Err(_) if run.sim.now() < latest && !run.has_failed() => run.run_for(WAIT_STEP),
            result => return result,
        }
    }
}

impl Regions {
    fn new(run: &mut ClusterRun<'_>) -> Self {
        let count = run.plan.topology.regions;
        let observer = Arc::new(Observer::new(run.monitor.clone(), count));
        let regions = (1..=count).map(|number| Arc::new(Region::add(run, Site(number), &observer))).collect();
        let rng = random::stream(run.plan.seed, "regions", 0, 0);
        Self { rng, observer, regions, volumes: Vec::new(), running: Arc::default() }
    }

    fn set_distances(&self, run: &ClusterRun<'_>, extra_us: u64) {
        for region in &self.regions {
            for target in self.gateways_outside(region) {
                for source in region.nodes(&[NodeRole::Gateway]) {
                    let target = target.clone();
                    run.inject(&Fault::SlowLink {
                        source,
                        target,
                        extra_us,
                        bytes_per_second: None,
                        for_ms: None,
                    });
                }
            }
        }
    }

    fn gateways_outside(&self, region: &Region) -> Vec<String> {
        let others = self.regions.iter().filter(|other| other.site != region.site);
        others.flat_map(|other| other.nodes(&[NodeRole::Gateway])).collect()
    }

    /// Starts the regions and creates the volumes, with the commands of an operator. All regions join at once.
    fn federate(&mut self, run: &mut ClusterRun<'_>, has_cache: bool) -> Judged {
        self.heal(run);
        let (first, others) = self.regions.split_first().expect("there are regions");
        first.operate(run, |operator| async move { operator.init("r1").await })?;
        for region in others {
            let token = first.operate(run, |operator| async move { operator.token(WAIT_MAX).await })?;
            let name = region.site.to_string();
            self.start_command(
                run,
                region,
                move |operator| async move { operator.join(&name, &token).await },
            );
        }
        self.wait_for_tasks(run)?;
        for &mode in modes(run.plan.workloads.volumes) {
            let path = path_of(mode);
            let id = first.operate(run, move |operator| async move {
                operator.create_volume(path, mode, &[], FULL_MEMBER).await
            })?;
            self.volumes.push(Volume { id, mode });
            for region in others {
                let is_cache = has_cache && mode != Mode::Strong && region.site == CACHE_SITE;
                let limits = if is_cache { CACHE } else { FULL_MEMBER };
                self.start_command(run, region, move |operator| async move {
                    operator.join_volume(path, limits).await.map(drop)
                });
            }
        }
        self.wait_for_tasks(run)
    }

    /// Starts an operator's command that must succeed.
    fn start_command<F>(
        &self,
        run: &mut ClusterRun<'_>,
        region: &Arc<Region>,
        command: impl FnOnce(Operator) -> F + Send + 'static,
    ) where
        F: Future<Output = Result<(), String>> + Send + 'static,
    {
        let task = as_operator(run.sim.env(region.client), region.session.clone(), command);
        let own = region.clone();
        self.spawn(run, region, async move {
            if let Err(what) = task.await {
                own.fail(CONVERGES, &what);
            }
        });
    }

    fn wait_for_tasks(&self, run: &mut ClusterRun<'_>) -> Judged {
        eventually(run, |_| match Arc::strong_count(&self.running) {
            1 => Ok(()),
            _ => Err((CONVERGES, "a call hangs".to_owned())),
        })
    }

    fn limit_backlogs(&mut self, run: &mut ClusterRun<'_>) -> Judged {
        for volume in &self.volumes {
            if self.rng.chance(150_000) {
                let settings = self.observer.status(Site::FIRST, volume.id)?.settings;
                let settings = Settings { backlog_bytes_max: SMALL_BACKLOG_BYTES, ..settings };
                self.regions[0].order(run, Order::Configure { volume: volume.id, settings })?;
            }
        }
        Ok(())
    }

    fn spawn(
        &self,
        run: &mut ClusterRun<'_>,
        region: &Region,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let running = self.running.clone();
        run.sim.spawn(region.client, "volumes", async move {
            task.await;
            drop(running);
        });
        // Sessions that one node opens at the same instant would draw the same nonce.
        run.run_for(Duration::from_micros(20));
    }

    fn start_users(&self, run: &mut ClusterRun<'_>, end: Instant) {
        for region in &self.regions {
            let env = run.sim.env(region.client);
            for volume in &self.volumes {
                self.spawn(run, region, users::keep_changing(region.clone(), env.clone(), *volume, end));
                self.spawn(run, region, users::keep_looking(region.clone(), env.clone(), *volume, end));
            }
        }
    }

    /// Waits until all members have the same changes.
    fn wait_for_merges(&self, run: &mut ClusterRun<'_>) -> Judged {
        eventually(run, |_| self.volumes.iter().try_for_each(|volume| self.observer.check_merged(volume.id)))
    }

    /// Also waits until they have deleted their history.
    fn wait_for_members(&self, run: &mut ClusterRun<'_>) -> Judged {
        eventually(run, |_| {
            self.volumes.iter().try_for_each(|volume| self.observer.check_converged(volume.id))
        })
    }

    fn check_at_rest(&self, run: &mut ClusterRun<'_>) -> Judged {
        self.wait_for_tasks(run)?;
        self.wait_for_merges(run)?;
        for region in &self.regions {
            self.volumes.iter().try_for_each(|volume| check_writable(run, region, *volume))?;
        }
        self.wait_for_members(run)?;
        for region in &self.regions {
            for volume in &self.volumes {
                self.observer.check_at_rest(region.site, volume.id)?;
            }
        }

        for region in &self.regions {
            for volume in &self.volumes {
                let task = users::read_all(region.clone(), run.sim.env(region.client), *volume);
                region.finish(run, ONE_TREE, task)?;
            }
        }
        self.observer.check_states()
    }

    /// While one link of the ring is cut, changes and acknowledgements must take another way.
    fn check_bypass(&self, run: &mut ClusterRun<'_>) -> Judged {
        let [first, second, _, ..] = &self.regions[..] else { return Ok(()) };
        let [left, right] = [first, second].map(|region| region.nodes(&[NodeRole::Gateway]));
        run.inject(&Fault::Partition { left, right, for_ms: None });
        let task = users::write_once(first.clone(), run.sim.env(first.client), self.volumes[0]);
        first.finish(run, CONVERGES, task)?;
        self.merge_without_data(run)?;
        eventually(run, |_| self.observer.check_converged(self.volumes[0].id))?;

        let task = users::read_all(second.clone(), run.sim.env(second.client), self.volumes[0]);
        second.finish(run, ONE_TREE, task)
    }
}

/// A full backlog or the lock of an ended mount may refuse the first attempts.
fn check_writable(run: &mut ClusterRun<'_>, region: &Arc<Region>, volume: Volume) -> Judged {
    eventually(run, |run| {
        let task = users::write_once(region.clone(), run.sim.env(region.client), volume);
        region.finish(run, CONVERGES, task)
    })
}
