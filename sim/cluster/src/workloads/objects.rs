//! Two S3 servers and a mount write, read and list the keys of one bucket. The servers are `mooseng_objects` without
//! HTTP. The oracle is in `mooseng_sim_oracle::objects`.
//!
//! ```text
//!   /bucket/a, d/b, d/e/c    all compete for these keys, and deletions remove their directories
//!   /bucket/0/, 1/           client-3 and client-4 are mostly alone here, so they write behind
//!   /staging/                the mount on client-5 writes its files here, often in another group
//! ```
//!
//! In the end, a new server on `client-1` reads all keys.

mod mount;
mod server;

use super::{Selected, Workload};
use crate::monitor::Monitor;
use crate::{CONVERGE_STEP, ClusterRun};
use mooseng_client::mount::{FsError, Mount, MountConfig};
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Caller;
use mooseng_core::random::{self, Rng};
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_objects::Etag;
use mooseng_sim_machine::{Fault, lock};
use mooseng_sim_model::contents::bytes_of;
use mooseng_sim_model::testing::mkdir_in;
use mooseng_sim_oracle::objects::{Access, Call, OBJECTS, ObjectHistory, Value};
use mooseng_sim_plan::NodeName;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

/// Limit for steps that wait for a calm cluster.
const STEP_MAX: Duration = Duration::from_secs(60);
/// Within this time, the chunk servers register and get their keys.
const START_MAX: Duration = Duration::from_secs(2);

/// Positions among the client machines.
const OPERATOR: usize = 0;
const SERVERS: [usize; 2] = [2, 3];
const MOUNT: usize = 4;

const BUCKET: &str = "bucket";
/// Three for each server, and three for all.
const KEYS: [&str; 9] = ["0/a", "0/b", "0/c", "1/a", "1/b", "1/c", "a", "d/b", "d/e/c"];
const SHARED_KEYS: usize = 2;
/// The least sizes of objects that fit into a local change, and of those that do not.
const SMALL_BYTES: u64 = 16;
const LARGE_BYTES: u64 = 70_000;

/// What all clients know.
struct Scene {
    monitor: Arc<Monitor>,
    config: MountConfig,
    staging: InodeId,
    /// No call may have an unknown outcome.
    is_calm: bool,
    /// How often a client uses the keys of another server.
    visits_ppm: u32,
    history: Mutex<ObjectHistory>,
    /// The ETag of each object that a reply has shown, by its size.
    etags: Mutex<BTreeMap<u64, Etag>>,
    /// The size of the object that a reply has last shown under each key.
    newest: Mutex<BTreeMap<&'static str, u64>>,
    objects_count: AtomicU64,
    /// How many clients have yet to end.
    working: AtomicUsize,
}

/// How a write has ended.
#[derive(Clone, Copy, Debug)]
enum Ending {
    Done,
    Mismatch,
    NoEffect,
    Unknown,
}

/// What a server and the mount have in common: they draw calls, and report them to the oracle.
struct Client {
    env: Env,
    scene: Arc<Scene>,
    node: NodeName,
}

/// The size of an object determines its bytes.
fn contents(size: u64) -> Vec<u8> {
    bytes_of(size, 0, size as usize)
}

impl Client {
    fn new(env: Env, scene: Arc<Scene>, machine: usize) -> Self {
        Self { env, scene, node: NodeName::Client(machine as u32 + 1) }
    }

    async fn open_mount(&self) -> Mount {
        loop {
            match Box::pin(Mount::open(&self.env, self.scene.config.clone())).await {
                Ok(mount) => return mount,
                Err(_) => sleep(&self.env, Duration::from_millis(100)).await,
            }
        }
    }

    /// Returns false once the faults have ended.
    async fn pause(&self, rng: &mut ChaCha8Rng) -> bool {
        let ms_max = *rng.pick(&[1, 30, 300]);
        sleep(&self.env, Duration::from_micros(rng.between(1, 1_000 * ms_max))).await;
        !self.scene.monitor.is_healed()
    }

    /// `own` is the position of the client's own keys.
    fn draw_key(&self, own: usize, rng: &mut ChaCha8Rng) -> &'static str {
        if rng.chance(self.scene.visits_ppm) {
            return KEYS[rng.below(KEYS.len() as u64) as usize];
        }
        let first = 3 * if rng.chance(500_000) { own } else { SHARED_KEYS };
        KEYS[first + rng.below(3) as usize]
    }

    /// No two objects have the same size.
    fn draw_size(&self, rng: &mut ChaCha8Rng) -> u64 {
        let least = if rng.chance(60_000) { LARGE_BYTES } else { SMALL_BYTES };
        least + self.scene.objects_count.fetch_add(1, Ordering::Relaxed)
    }

    fn now(&self) -> Instant {
        self.scene.monitor.record.now()
    }

    fn trace(&self, text: impl FnOnce() -> String) {
        self.scene.monitor.trace_note(self.node, || format!("objects: {}", text()));
    }

    fn require(&self, holds: bool, what: impl FnOnce() -> String) {
        self.scene.monitor.record.require(OBJECTS, holds, || format!("{}: {}", self.node, what()));
    }

    /// Records a call that ends now.
    fn record(&self, key: &'static str, access: Access, began: Instant) {
        self.trace(|| format!("`{key}` since {began:?}: {access:?}"));
        self.scene.monitor.record.count_checked();
        let call = Call { client: self.node, access, began, ended: Some(self.now()) };
        lock(&self.scene.history).add(key, call);
    }

    /// Runs and records a write. Its outcome stays unknown if the client is killed.
    async fn record_write(
        &self,
        key: &'static str,
        value: Value,
        only_if: Option<Value>,
        write: impl Future<Output = Ending>,
    ) {
        let access = Access::Write { value, only_if };
        let began = self.now();
        self.trace(|| format!("`{key}` begins {access:?}"));
        let number =
            lock(&self.scene.history).add(key, Call { client: self.node, access, began, ended: None });
        match (write.await, only_if) {
            (Ending::Unknown, _) => return,
            (Ending::NoEffect, _) => {}
            (Ending::Done, _) => {
                self.record(key, access, began);
                self.scene.monitor.answered();
            }
            (Ending::Mismatch, Some(required)) => self.record(key, Access::Mismatch(required), began),
            (Ending::Mismatch, None) => self.require(false, || format!("`{key}` refuses {access:?}")),
        }
        lock(&self.scene.history).remove(number);
    }

    fn check_contents(&self, key: &str, size: u64, bytes: &[u8]) {
        self.require(bytes == contents(size), || {
            format!("`{key}` has a size of {size}, and {} wrong or incomplete bytes", bytes.len())
        });
    }

    fn on_ended(&self) {
        self.scene.working.fetch_sub(1, Ordering::Relaxed);
    }
}

struct Objects {
    scene: Option<Arc<Scene>>,
}

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    run.plan.workloads.objects.then(|| Box::new(Objects { scene: None }) as _)
}

impl Objects {
    fn scene(&self) -> Arc<Scene> {
        self.scene.clone().expect("the set-up has succeeded")
    }

    fn client(&self, run: &ClusterRun<'_>, machine: usize) -> Client {
        Client::new(run.sim.env(run.machines[machine]), self.scene(), machine)
    }
}

/// Creates the bucket, and returns the mount's directory.
async fn prepare(env: Env, config: MountConfig) -> Result<InodeId, FsError> {
    let mount = Mount::open(&env, config).await?;
    mount.change(&Caller::ROOT, &mkdir_in(InodeId::ROOT, BUCKET)).await?;
    let staging = mount.change_inode(&Caller::ROOT, &mkdir_in(InodeId::ROOT, "staging")).await?;
    mount.close().await?;
    sleep(&env, START_MAX).await;
    Ok(staging.inode)
}

impl Workload for Objects {
    fn set_up(&mut self, run: &mut ClusterRun<'_>) {
        let plan = run.plan;
        let config = MountConfig::new(run.servers.session_config(plan, 0));
        let node = run.machines[OPERATOR];
        let task = prepare(run.sim.env(node), config.clone());
        let staging = match run.without_faults(|run| run.run_task(node, STEP_MAX, task)) {
            Some(Ok(staging)) => staging,
            other => return run.record.require(OBJECTS, false, || format!("the set-up ends with {other:?}")),
        };
        self.scene = Some(Arc::new(Scene {
            monitor: run.monitor.clone(),
            config,
            staging,
            is_calm: plan.faults.is_empty(),
            visits_ppm: *random::stream(plan.seed, "objects", 0, 0).pick(&[10_000, 50_000, 300_000]),
            history: Mutex::default(),
            etags: Mutex::default(),
            newest: Mutex::default(),
            objects_count: AtomicU64::new(0),
            working: AtomicUsize::new(SERVERS.len() + 1),
        }));
    }

    fn start(&mut self, run: &mut ClusterRun<'_>) {
        for (own, machine) in SERVERS.into_iter().enumerate() {
            let node = run.machines[machine];
            let client = self.client(run, machine);
            run.sim.spawn(node, "S3 server", server::serve(client, own));
            let scene = self.scene();
            run.sim.install(node, move |env| server::serve(Client::new(env, scene.clone(), machine), own));
        }
        let client = self.client(run, MOUNT);
        run.sim.spawn(run.machines[MOUNT], "mount", mount::work(client));
    }

    fn heal(&mut self, run: &mut ClusterRun<'_>) {
        for machine in SERVERS {
            run.inject(&Fault::Restart { node: run.sim.name(run.machines[machine]).to_string() });
        }
    }

    fn finish(&mut self, run: &mut ClusterRun<'_>) {
        let scene = self.scene();
        let have_ended = || scene.working.load(Ordering::Relaxed) == 0;
        run.wait_until(STEP_MAX, CONVERGE_STEP, |_| have_ended());
        run.record.require(OBJECTS, have_ended(), || "a request hangs after healing".to_owned());
    }

    fn check(&mut self, run: &mut ClusterRun<'_>) {
        let task = server::read_all(self.client(run, OPERATOR));
        let read = run.run_task(run.machines[OPERATOR], STEP_MAX, task);
        run.record.require(OBJECTS, read == Some(Ok(())), || format!("the last reads end with {read:?}"));
        let judged = lock(&self.scene().history).check();
        run.record.check_queues(|_, _| judged);
    }
}
