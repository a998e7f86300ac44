//! The operator of one region's class, labels and keys. Under faults, any of its commands may fail or end halfway.

use crate::ClusterRun;
use crate::chunks::server_id;
use crate::monitor::Monitor;
use crate::record::RunRecord;
use crate::roster::Roster;
use crate::servers::{self, versions};
use crate::site::Site;
use crate::workloads::bucket::{self, RunBucket};
use futures::FutureExt;
use mooseng_client::{Session, SessionConfig};
use mooseng_core::class::{ClassDefinition, Since};
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::{GroupId, InodeId, ServerId};
use mooseng_core::key::{KeyName, KeyVersion};
use mooseng_core::namespace::Op;
use mooseng_core::probe;
use mooseng_core::random::{self, Rng};
use mooseng_net::classes;
use mooseng_net::hosts::{LeaderError, LeaderRoute};
use mooseng_net::keys::KeyClient;
use mooseng_net::proto::admin::{AdminClient, SetBucketRequest};
use mooseng_net::proto::drain::{DrainClient, SetLabelsRequest};
use mooseng_sim_machine::{Simulated, lock};
use mooseng_sim_oracle::queues::Property;
use mooseng_sim_plan::tiers::staged_class;
use mooseng_sim_plan::{Disaster, Encryption, NodeRole, Plan};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const CALL_MAX: Duration = Duration::from_secs(6);
/// The class, and the key that it may name.
const NAME: &str = "staged";
/// Each pool has as many disks as the widest stage has parts.
const POOL_DISKS: u32 = 3;

pub(super) type Step<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

pub(super) struct Operator {
    pub(super) site: Site,
    /// As the region follows it.
    pub(super) plan: Plan,
    pub(super) record: Arc<RunRecord>,
    pub(super) is_working: AtomicBool,
    monitor: Arc<Monitor>,
    roster: Roster,
    session: SessionConfig,
    bucket: Option<ServerId>,
}

impl Operator {
    pub(super) fn new(run: &ClusterRun<'_>, site: Site, record: Arc<RunRecord>) -> Self {
        let plan = run.plan.of_region(site.0);
        let mut session = run.servers.session_config(&plan, usize::MAX);
        let numbers = 1..=plan.topology.servers + plan.topology.spares;
        session.servers = numbers.map(|number| site.address(NodeRole::Meta, number, servers::PORT)).collect();
        session.channel.cluster = Some(site.cluster());
        let is_working = AtomicBool::new(false);
        Self {
            site,
            plan,
            record,
            is_working,
            monitor: run.monitor.clone(),
            roster: run.roster.clone(),
            session,
            bucket: if site == Site::FIRST {
                run.chunk_servers.bucket.as_ref().map(RunBucket::number)
            } else {
                None
            },
        }
    }

    pub(super) fn fail(&self, Property(oracle, promise): Property, what: String) {
        self.record.fail(oracle, promise, what);
    }

    pub(super) async fn set_up(self: Arc<Self>, env: Env) -> Step {
        let rng = &mut stream(&env);
        self.add_bucket(&env).await?;
        if self.plan.workloads.encryption == Encryption::FromStart {
            self.create_keys(&env).await?;
        }
        if !self.plan.workloads.stages {
            return Ok(());
        }
        self.label(&env, rng).await?;
        self.define(&env, rng).await?;
        self.define_without_disks(&env).await?;
        if self.plan.topology.mounts {
            let session = Session::open(&self.as_operator(&env), self.session(&env)).boxed().await?;
            session
                .mutate(&Op::SetClass { inode: InodeId::ROOT, class: staged_class() })
                .boxed()
                .await?
                .outcome?;
            session.close().boxed().await?;
        }
        Ok(())
    }

    /// Gives commands until the faults heal.
    pub(super) fn start(self: &Arc<Self>, env: &Env) {
        self.is_working.store(true, Relaxed);
        env.spawn("tiers", self.clone().work(env.clone()));
    }

    async fn work(self: Arc<Self>, env: Env) {
        let rng = &mut stream(&env);
        let pause_ms_max = (self.plan.faults_end.as_millis() as u64 / *rng.pick(&[2, 8])).clamp(200, 4_000);
        while !self.monitor.is_healed() {
            sleep(&env, Duration::from_millis(rng.between(1, pause_ms_max))).await;
            if let Err(error) = self.take_turn(&env, rng).await {
                self.trace(|| format!("fails: {error}"));
            }
        }
        self.is_working.store(false, Relaxed);
    }

    async fn take_turn(&self, env: &Env, rng: &mut ChaCha8Rng) -> Step {
        // The script of a recovery waits for the end of all repairs, which new labels would start again.
        let is_recovery = self.plan.workloads.disaster == Disaster::LostQuorum;
        let stages = u32::from(self.plan.workloads.stages && !is_recovery);
        let keys = u32::from(self.plan.workloads.encryption != Encryption::None);
        match rng.weighted(&[stages, stages, 2 * keys]) {
            0 => return self.define(env, rng).await,
            1 => return self.label(env, rng).await,
            _ => self.create_keys(env).await?,
        }
        let name = rng.pick(&self.key_names()).clone();
        let mut client = self.keys(env);
        if rng.chance(700_000) {
            let version = client.rotate(&name, rng.chance(500_000)).await?;
            self.trace(|| format!("rotates {name} to {version}"));
        }
        // Slices may still need it, or be on their way.
        let old = self.old_versions(env, &name).await?;
        if !old.is_empty() {
            let version = *rng.pick(&old);
            self.trace(|| format!("destroys {version}"));
            client.destroy(&[version], false).await?;
        }
        Ok(())
    }

    /// Completes the pools, and replaces the keys of all slices.
    pub(super) async fn finish(self: Arc<Self>, env: Env) -> Step {
        self.label(&env, &mut stream(&env)).await?;
        self.create_keys(&env).await?;
        for name in self.key_names() {
            self.keys(&env).rotate(&name, true).await?;
        }
        Ok(())
    }

    /// Destroys the old versions, except those of held and inline slices.
    pub(super) async fn destroy_unused(self: Arc<Self>, env: Env) -> Step {
        let used = self.used_versions();
        for name in self.key_names() {
            let mut old = self.old_versions(&env, &name).await?;
            old.retain(|version| !used.contains(version));
            if !old.is_empty() {
                self.keys(&env).destroy(&old, false).await?;
                probe!("an old key is destroyed after a rewrite");
            }
        }
        Ok(())
    }

    fn used_versions(&self) -> BTreeSet<KeyVersion> {
        let states = lock(&self.record.states);
        states
            .values()
            .flat_map(|state| state.data.live().iter())
            .filter_map(|(_, live)| live.format().key)
            .collect()
    }

    async fn old_versions(&self, env: &Env, name: &KeyName) -> Step<Vec<KeyVersion>> {
        let report = self.keys(env).list().await?;
        let mut all = Vec::from_iter(
            report.versions_of(name).filter_map(|status| KeyVersion::from_raw(status.version)),
        );
        all.sort();
        all.pop();
        Ok(all)
    }

    fn key_names(&self) -> Vec<KeyName> {
        let names: &[&str] = match self.plan.workloads.encryption {
            Encryption::None => &[],
            _ if self.plan.workloads.stages => &[KeyName::DEFAULT, NAME],
            _ => &[KeyName::DEFAULT],
        };
        names.iter().map(|name| name.parse().expect("a valid name")).collect()
    }

    async fn create_keys(&self, env: &Env) -> Step {
        for name in self.key_names() {
            self.keys(env).create(&name).await?;
        }
        Ok(())
    }

    async fn add_bucket(&self, env: &Env) -> Step {
        let Some(bucket) = self.bucket else { return Ok(()) };
        let servers = (1..=self.plan.topology.chunk_servers).map(|number| server_id(number).0).collect();
        let request = &SetBucketRequest { label: bucket::LABEL.to_owned(), bucket: Some(bucket.0), servers };
        let call = |channel, end| async move { AdminClient::new(channel).set_bucket(request, end).await };
        self.route(env).call(call).await?;
        Ok(())
    }

    async fn define(&self, env: &Env, rng: &mut ChaCha8Rng) -> Step {
        let definition = self.draw_definition(rng);
        self.trace(|| format!("defines {definition:?}"));
        let class = classes::define(&mut self.route(env), &definition, true).await?;
        assert_eq!(class, staged_class(), "a class keeps its number");
        Ok(())
    }

    async fn define_without_disks(&self, env: &Env) -> Step {
        let definition = ClassDefinition::parse(NAME, &["copies=2 on=absent"], Since::Write, None)?;
        match classes::define(&mut self.route(env), &definition, true).await {
            Err(LeaderError::Refused(_)) => Ok(()),
            Err(error) => Err(error.into()),
            Ok(_) => Err("a class is defined on a pool without disks".into()),
        }
    }

    /// Each stage survives the loss of one disk. The last one may never be due.
    fn draw_definition(&self, rng: &mut ChaCha8Rng) -> ClassDefinition {
        let is_wide = self.plan.topology.chunk_servers >= POOL_DISKS && !self.plan.workloads.hosts;
        let redundancies: &[&str] = if is_wide { &["copies=2", "copies=3", "ec=2+1"] } else { &["copies=2"] };
        let pools: &[&str] = if self.has_pools() { &["", "on=fast", "on=slow"] } else { &[""] };
        let mut stages = Vec::new();
        // A stage keeps its age in all definitions, because a longer one would move no slice back.
        let mut ages = random::stream(self.plan.seed, "ages of stages", 0, self.site.0.into());
        for after in ["", "after=1s", "after=3s", "after=900d"].into_iter().take(*rng.pick(&[1, 2, 4, 4, 4]))
        {
            if after.is_empty() || ages.chance(700_000) {
                let codec = *rng.pick(&["", "lz4", "zstd"]);
                stages.push([after, *rng.pick(redundancies), *rng.pick(pools), codec].join(" "));
            }
        }
        if self.plan.workloads.bucket && self.site == Site::FIRST && rng.chance(850_000) {
            stages.retain(|stage| !stage.starts_with("after=") || stage.starts_with("after=1s"));
            stages.push(format!("after={}s on={} {}", stages.len(), bucket::LABEL, rng.pick(&["", "zstd"])));
        }
        let since = if rng.chance(200_000) { Since::Read } else { Since::Write };
        let has_keys =
            lock(&self.record.states).get(&GroupId::ROOT).is_some_and(|root| root.keys.has_default_key());
        let key = (has_keys && rng.chance(400_000)).then_some(NAME);
        ClassDefinition::parse(NAME, &stages, since, key).expect("a valid definition")
    }

    /// With steps, oracles compare each part's place with all racks. Hosts have disks of other numbers.
    fn has_pools(&self) -> bool {
        let workloads = self.plan.workloads;
        workloads.stages
            && workloads.is_scripted()
            && !workloads.hosts
            && self.plan.topology.chunk_servers > POOL_DISKS
    }

    /// Draws the disks of both pools.
    async fn label(&self, env: &Env, rng: &mut ChaCha8Rng) -> Step {
        if !self.has_pools() {
            return Ok(());
        }
        let count = self.plan.topology.chunk_servers;
        let mut disks = Vec::from_iter((1..=count).map(server_id));
        rng.shuffle(&mut disks);
        self.trace(|| format!("labels {disks:?}, from fast to slow"));
        let mut route = self.route(env);
        for (disk, place) in disks.into_iter().zip(0..) {
            let labels = match (place < POOL_DISKS, place + POOL_DISKS >= count) {
                (true, true) => "fast,slow",
                (true, false) => "fast",
                (false, true) => "slow",
                (false, false) => "",
            };
            let request = &SetLabelsRequest { server: disk.0, labels: labels.to_owned() };
            route
                .call(|channel, deadline| async move {
                    DrainClient::new(channel).set_labels(request, deadline).await
                })
                .await?;
        }
        Ok(())
    }

    pub(super) fn keys(&self, env: &Env) -> KeyClient {
        KeyClient::new(self.route(env))
    }

    pub(super) fn route(&self, env: &Env) -> LeaderRoute {
        let SessionConfig { servers, channel, .. } = self.session(env);
        LeaderRoute::new(&self.as_operator(env), servers, channel, CALL_MAX)
    }

    pub(super) fn session(&self, env: &Env) -> SessionConfig {
        let mut session = self.session.clone();
        session.channel.versions = versions(env.wire_version());
        if self.plan.workloads.hosts {
            session.servers = self.roster.addresses(..);
        }
        session
    }

    /// The client of a further region has an operator's credential from its own CA.
    fn as_operator(&self, env: &Env) -> Env {
        if self.site == Site::FIRST { env.acting_as(servers::operator()) } else { env.clone() }
    }

    fn trace(&self, text: impl FnOnce() -> String) {
        self.monitor.trace_note(self.site.node(NodeRole::Client, 1), || format!("tiers: {}", text()));
    }
}

fn stream(env: &Env) -> ChaCha8Rng {
    env.rng("tiers", env.clock().now().as_nanos())
}
