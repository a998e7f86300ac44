//! A metadata server: one process, one data directory, one journal, replicas of one or more groups,
//! and their RPC services.
//!
//! [`format_groups`] initializes a data directory, and [`run()`] serves from one. A lost replica (empty disk,
//! damaged journal or diverged state) never returns under its old id. The server gets a new id from the
//! leader and catches up as a learner ([`rejoin`]).
//!
//! This module has no Raft, namespace or session logic. It forwards requests to the group's task.

mod admin;
mod audit;
pub mod backup;
mod barrier;
mod chunk_servers;
mod cluster;
mod config;
mod disk;
mod exports;
mod format;
pub mod fsck;
mod groups;
mod health;
mod hosts;
mod keys;
mod locks;
mod maintenance;
mod metaloggers;
mod namespace;
mod quota;
mod replicas;
mod scrub;
mod sessions;
mod slots;
mod snapshots;
mod support;
mod tables;
mod transaction;
mod upgrade;
mod views;
mod volumes;

pub use backup::new_generation::{FirstVoter, Sources, restore};
use backup::replaced;
pub use backup::survivor::Survivor;
use chunk_servers::drain;
pub use config::{FormatConfig, MetaServerConfig, Tap};
pub use disk::stored_groups;
pub use format::format_groups;
use groups::{Leaders, layout};
pub use hosts::founding::Founding;
pub use hosts::reachability::{Reachability, is_wildcard, reachability};
pub use hosts::{CertificateConfig, MasterKeyFile};
pub use maintenance::MaintenanceConfig;
pub use mooseng_meta_service::leases::LEASE_BYTES;
use replicas::{ReplicaTable, rejoin, supervisor};
pub use upgrade::{survey_answer, survey_question};

use futures::future::BoxFuture;
use mooseng_core::env::{Address, DiskError, Env};
use mooseng_core::id::{GroupId, SLOTS};
use mooseng_core::sync::Mutex;
use mooseng_meta_raft::condition::SharedConditions;
use mooseng_meta_raft::disk_space::DiskUsage;
use mooseng_meta_raft::quiescence::SharedPresence;
use mooseng_meta_raft::retention::{Retention, SharedRetention};
use mooseng_meta_service::leases::LeaseBudget;
use mooseng_net::proto::admin::AdminHandler;
use mooseng_net::proto::audit::AuditChainsHandler;
use mooseng_net::proto::backup::BackupHandler;
use mooseng_net::proto::cluster::ClusterHandler;
use mooseng_net::proto::drain::DrainHandler;
use mooseng_net::proto::exports::ExportsHandler;
use mooseng_net::proto::groups::{GroupsHandler, LayoutHandler};
use mooseng_net::proto::history::HistoryHandler;
use mooseng_net::proto::hosts::HostsHandler;
use mooseng_net::proto::keys::KeysHandler;
use mooseng_net::proto::metadata::MetadataHandler;
use mooseng_net::proto::metalogger::MetaloggersHandler;
use mooseng_net::proto::raft::RaftHandler;
use mooseng_net::proto::recovery::RecoveryHandler;
use mooseng_net::proto::regions::VolumesHandler;
use mooseng_net::proto::slot_moves::SlotMovesHandler;
use mooseng_net::proto::support::SupportHandler;
use mooseng_net::proto::telemetry::ConsolesHandler;
use mooseng_net::proto::upgrade::{ProcessHandler, UpgradeHandler};
use mooseng_net::proto::views::ViewsHandler;
use mooseng_net::rpc::{self, Channels};
use mooseng_storage::{Identity, Role, StorageError};
use std::sync::{Arc, OnceLock};

type Result<T, E = mooseng_net::rpc::Status> = std::result::Result<T, E>;

/// Why a server does not start, or stops: one line for an operator.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct MetaServerError(pub String);

impl From<DiskError> for MetaServerError {
    fn from(error: DiskError) -> Self {
        Self(error.to_string())
    }
}

impl From<StorageError> for MetaServerError {
    fn from(error: StorageError) -> Self {
        Self(error.to_string())
    }
}

/// The subjects of a server, and the state of its remaining tasks and services.
struct MetaServer {
    leaders: Arc<Leaders>,
    backups: backup::service::BackupService,
    drains: drain::DrainService,
    health: health::Health,
    history: snapshots::HistoryService,
    hosts: hosts::HostsService,
    keys: keys::DataKeys,
    layout: layout::LayoutService,
    locations: namespace::Locations,
    moves: slots::SlotMovesService,
    notes: audit::Notes,
    quotas: quota::Quotas,
    reach: exports::Reach,
    safety: volumes::VolumeSafety,
    scrubber: Arc<scrub::Scrubber>,
    sessions: sessions::Sessions,
    upgrade: upgrade::UpgradeService,
    views: views::ViewReader,
    lease_budget: Arc<LeaseBudget>,
    conditions: SharedConditions,
    retention: SharedRetention,
    metalogger_state: metaloggers::MetaloggerState,
    couriers: groups::Couriers,
    admission: rpc::Admission,
    disk: Arc<DiskUsage>,
    rotation: Mutex<exports::Rotation>,
    revoked_exports: backup::revocations::TaggedExports,
    gateway_reports: volumes::GatewayReports,
}

/// Lets these types use their [`Leaders`] without naming the field.
macro_rules! with_leaders {
    ($($name:ty),*) => {$(
        impl std::ops::Deref for $name {
            type Target = Arc<Leaders>;

            fn deref(&self) -> &Self::Target {
                &self.leaders
            }
        }
    )*};
}

with_leaders! {
    MetaServer, backup::service::BackupService, drain::DrainService, exports::Reach, health::Health,
    hosts::HostsService, keys::DataKeys, layout::LayoutService, namespace::Locations, quota::Quotas,
    scrub::Scrubber, sessions::Sessions, slots::SlotMovesService, snapshots::HistoryService,
    upgrade::UpgradeService, views::ViewReader, volumes::VolumeSafety
}

impl MetaServer {
    async fn new(shared: Arc<Leaders>, admission: rpc::Admission) -> Self {
        let Leaders { env, config, .. } = &*shared;
        let leaders = || shared.clone();
        let keys = keys::DataKeys { leaders: leaders() };
        let health = health::Health { leaders: leaders() };
        let sessions = sessions::Sessions { leaders: leaders() };
        let safety = volumes::VolumeSafety { leaders: leaders() };
        let reach = exports::Reach { leaders: leaders(), reach_cache: Arc::default() };
        let rng = Arc::new(Mutex::new(env.secrets("secrets")));
        let authority = Arc::new(hosts::AuthorityState::new(config.certificates.report_window));
        let hosts = hosts::HostsService { leaders: leaders(), keys: keys.clone(), authority, rng };
        let state = Arc::new(upgrade::UpgradeState::new(env));
        let upgrade = upgrade::UpgradeService { leaders: leaders(), health: health.clone(), state };
        let (placing, groups_left, snapshot_queue, scheduled_attempts) = Default::default();
        Self {
            leaders: leaders(),
            backups: backup::service::BackupService { leaders: leaders() },
            drains: drain::DrainService { leaders: leaders() },
            history: snapshots::HistoryService { leaders: leaders(), snapshot_queue, scheduled_attempts },
            layout: layout::LayoutService {
                leaders: leaders(),
                upgrade: upgrade.clone(),
                placing,
                groups_left,
            },
            locations: namespace::Locations { leaders: leaders(), keys: keys.clone() },
            moves: slots::SlotMovesService { leaders: leaders(), sessions: sessions.clone() },
            quotas: quota::Quotas { leaders: leaders() },
            scrubber: Arc::new(scrub::Scrubber::new(hosts.clone())),
            views: views::ViewReader {
                leaders: leaders(),
                reach: reach.clone(),
                safety: safety.clone(),
                sessions: sessions.clone(),
            },
            lease_budget: Arc::new(LeaseBudget::new(config.files.leases_max)),
            conditions: SharedConditions::default(),
            retention: Retention::shared(config.retention),
            metalogger_state: metaloggers::MetaloggerState::new(env),
            couriers: groups::Couriers::default(),
            disk: Arc::default(),
            rotation: Mutex::default(),
            revoked_exports: Default::default(),
            gateway_reports: volumes::GatewayReports::default(),
            notes: audit::Notes::start(env, config.server).await,
            admission,
            health,
            hosts,
            keys,
            reach,
            safety,
            sessions,
            upgrade,
        }
    }
}

/// Serves until the machine stops; returns only if it cannot start.
#[inline(never)]
pub fn run(env: Env, config: MetaServerConfig) -> BoxFuture<'static, Result<(), MetaServerError>> {
    // Without the box, each crate that awaits the server would compile it again.
    Box::pin(start_and_serve(env, config))
}

async fn start_and_serve(env: Env, config: MetaServerConfig) -> Result<(), MetaServerError> {
    config.check().map_err(MetaServerError)?;
    let identity = identity(&env, &config, &Channels::new(env.clone(), config.channel)).await?;
    let cluster = Some(identity.cluster);
    let channels = Channels::new(env.clone(), rpc::ChannelConfig { cluster, ..config.channel });
    let address = &config.address;
    let listener = env.net().listen(address).await.map_err(|error| MetaServerError(error.to_string()))?;
    let rpc_config = rpc::ServerConfig { cluster, ..config.rpc };
    let mut admission = rpc::Admission::new(&rpc_config);
    admission.revoked = config.revoked.clone().unwrap_or_default();
    admission.relay_targets = config.members.clone();
    let leaders = Leaders {
        env: env.clone(),
        identity,
        channels,
        replicas: ReplicaTable::new(&config.groups),
        known_groups: Arc::default(),
        presence: SharedPresence::default(),
        addresses: Mutex::default(),
        slot_loads: Mutex::default(),
        tables: (0..=SLOTS).map(|_| OnceLock::new()).collect(),
        config,
    };
    let server = Arc::new(MetaServer::new(Arc::new(leaders), admission.clone()).await);
    server.known_groups.keys.lock().set_master_keys(server.config.master_keys.clone());
    server.known_groups.memory.lock().set_budget(server.config.memory_budget.unwrap_or(0));
    env.spawn("services", rpc::serve(env.clone(), listener, services(&server), rpc_config, admission));
    env.spawn("maintenance", maintenance::run(server.clone(), GroupId::ROOT));
    env.spawn("links checked", replicas::links::check_all(server.clone()));
    env.spawn("disk watched", disk::watch(env.clone(), server.disk.clone()));
    if let Some(address) = server.config.advertise.clone() {
        env.spawn("announce", hosts::announce(server.hosts.clone(), address));
    }
    if !server.config.master_keys.is_empty() {
        env.spawn("departures", hosts::finish_departures(server.clone()));
        env.spawn("rotations", hosts::finish_rotations(server.hosts.clone()));
    }
    if let Some(pause) = server.config.replaced_check_pause {
        env.spawn("replaced check", replaced::watch(server.clone(), pause));
    }
    let journal = supervisor::groups(server.clone()).await?;
    env.spawn("scrub", scrub::run(server.scrubber.clone(), journal.clone()));
    futures::future::join(server.upgrade.ask_for_restart(), layout::host_all(&server, journal)).await;
    Ok(())
}

/// Implements the RPC services that need nothing but the server.
#[derive(Clone)]
struct Service {
    server: Arc<MetaServer>,
}

fn services(server: &Arc<MetaServer>) -> impl rpc::Handler + use<> {
    let service = || Service { server: server.clone() };
    let raft = RaftHandler::new(service());
    let metadata = MetadataHandler::new(service());
    let rare = (ClusterHandler::new(service()), AdminHandler::new(service()));
    let rare = (rare, DrainHandler::new(server.drains.clone()));
    let rare = (rare, HostsHandler::new(server.hosts.clone()));
    let rare = (rare, ExportsHandler::new(service()));
    let rare = (rare, BackupHandler::new(server.backups.clone()));
    let rare =
        (rare, (ProcessHandler::new(server.upgrade.clone()), UpgradeHandler::new(server.upgrade.clone())));
    let rare = (rare, RecoveryHandler::new(service()));
    let rare = (rare, GroupsHandler::new(service()));
    let rare = (rare, LayoutHandler::new(server.layout.clone()));
    let rare = (rare, SlotMovesHandler::new(server.moves.clone()));
    let rare = (rare, ConsolesHandler::new(hosts::consoles::ConsolesService::new(server.clone())));
    let rare = (rare, VolumesHandler::new(service()));
    let rare = (rare, SupportHandler::new(service()));
    let rare = (rare, ViewsHandler::new(service()));
    let rare = (rare, HistoryHandler::new(server.history.clone()));
    let rare = (rare, MetaloggersHandler::new(service()));
    let rare = (rare, KeysHandler::new(service()));
    let rare = (rare, AuditChainsHandler::new(service()));
    audit::Noting { server: server.clone(), services: (raft, (metadata, rare)) }
}

/// Reads and checks the data directory's identity. An empty directory is initialized only if `join` is set.
async fn identity(
    env: &Env,
    config: &MetaServerConfig,
    channels: &Channels,
) -> Result<Identity, MetaServerError> {
    match Identity::read(env, "", Role::Metadata).await {
        Ok(identity) => identity.check(config.server, config.cluster).map_err(MetaServerError),
        Err(StorageError::Absent { file }) => {
            let seeds: &[Address] = config.join.as_deref().unwrap_or_default();
            if seeds.is_empty() {
                return Err(MetaServerError(format!(
                    "{file}: not found; run `mooseng cluster init` or `mooseng host join` first. If this server has lost \
                     its disk, name another one with --join"
                )));
            }
            if config.advertise.is_none() && is_wildcard(&config.address) {
                return Err(MetaServerError(format!(
                    "listen: cannot join a group with the wildcard address {}; listen at an \
                     address of this computer, or set advertise",
                    config.address
                )));
            }
            let cluster = match config.cluster {
                Some(cluster) => cluster,
                None => rejoin::ask_cluster(env, channels, seeds).await,
            };
            let identity = Identity { cluster, server: config.server };
            identity.format(env, "", Role::Metadata).await?;
            Ok(identity)
        }
        Err(error) => Err(error.into()),
    }
}
