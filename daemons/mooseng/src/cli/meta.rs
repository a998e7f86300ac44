//! `mooseng server meta` runs a metadata server.

mod buckets;
mod changes;
mod classes;
mod health;
mod memory;
mod metaloggers;
mod regions;
mod replaced;

use super::credential::{self, CREDENTIAL, HOST_CREDENTIAL};
use super::failure::Result;
use super::host::failure_at;
use super::members_file::{self, MEMBERS_FILE};
use super::process::{exit_with_parent, host_name, listen, parent_argument, raise_open_files_limit};
use super::reload::{self, LOG_FORMAT, LOG_LEVEL, Reloader};
use super::restart::run_server;
use super::restore::old_cluster;
use super::{data_directory, master_keys, new_store, settings};
use crate::settings::{ByteSize, RoleSettings, SWITCH, Section, SettingKey, SettingsError, key};
use clap::{ArgMatches, Command};
use mooseng_admin::actions::upgrade::own_levels;
use mooseng_api::{grpc, http, report};
use mooseng_core::env::Address;
use mooseng_core::id::ReplicaId;
use mooseng_core::identity::Principal;
use mooseng_core::random::Rng;
use mooseng_machine::{RealEnv, stderr};
use mooseng_meta_maintenance::registry::RegistryConfig;
use mooseng_meta_server::{self as server, MetaServerConfig, Reachability, is_wildcard, reachability};
use mooseng_storage::JournalConfig;
use rustix::process::Signal;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub(super) static SECTION: Section = Section {
    name: "meta",
    keys: &[
        key("data", "DIRECTORY", None, "Data directory; must not be shared with another server"),
        key("server", "NUMBER", None, "Server ID, unique within the cluster"),
        key("listen", "HOST:PORT", None, "Address to listen on"),
        key("advertise", "HOST:PORT", None, "Address at which others reach this server; by default `listen`"),
        key(
            "join",
            "HOST:PORT,…",
            None,
            "Servers to join through if this server is new or has lost its replica",
        ),
        key("rejoin", SWITCH, Some("true"), "Rejoin automatically as a new replica if the replica is lost"),
        key("http", "HOST:PORT", None, "Serve /health, /ready and /metrics at this address"),
        key("grpc", "HOST:PORT", None, "Serve gRPC, with health checks and reflection, at this address"),
        key("session-lifetime", "TIME", Some("60s"), "Expire a session after this long without contact"),
        key(
            "snapshot-every",
            "NUMBER",
            Some("10000"),
            "Log entries between snapshots; more if the state is large",
        ),
        key(
            "inline-budget",
            "SIZE",
            Some("64MiB"),
            "Max size of small writes held inline until chunk servers store them; 0 disables inline writes",
        ),
        key("lease-budget", "SIZE", Some("1GiB"), "Max memory for the leases under which mounts cache"),
        METADATA_BUDGET,
        key(
            "split-size",
            "SIZE",
            Some("64MiB"),
            "Add a group for each such amount of metadata, up to two per server",
        ),
        key("journal-segment", "SIZE", Some("64MiB"), "Size of the preallocated journal segments"),
        LOST_AFTER,
        REMOTE_DIRECTORIES,
        key(
            "dead-replicas",
            "NUMBER,…",
            None,
            "Replica IDs of lost voters that need not confirm a damaged journal tail; may lose its changes",
        ),
        key("cluster", "NUMBER", None, "ID of the cluster that this server must belong to"),
        key("master-key", "FILE", None, "The key that protects the cluster's CA and data keys"),
        HOST,
        CREDENTIAL,
        HOST_CREDENTIAL,
        MEMBERS_FILE,
        LOG_FORMAT,
        LOG_LEVEL,
    ],
};

/// Also accepted by `mooseng up`, which passes it to the metadata servers.
pub(super) const LOST_AFTER: SettingKey = key(
    "lost-after",
    "TIME",
    Some("60s"),
    "After this long without a heartbeat, rebuild a chunk server's parts, or let a standby replace a voter",
);

/// Also accepted by `mooseng up`.
pub(super) const REMOTE_DIRECTORIES: SettingKey = key(
    "remote-directories",
    "NUMBER",
    None,
    "For tests of several groups: put this percentage of new directories in another group than their parent",
);

/// Also accepted by `mooseng up`.
pub(super) const METADATA_BUDGET: SettingKey = key(
    "metadata-budget",
    "SIZE",
    None,
    "Max memory for the metadata on one server; by default half of that of the computer or the cgroup",
);

/// Also a key of chunk servers.
pub(super) const HOST: SettingKey =
    key("host", "NAME", None, "Name of this server's host; by default that of the computer");

pub(super) fn command() -> Command {
    SECTION
        .flags(Command::new("meta").about("Run a metadata server").arg(parent_argument()))
        .arg(data_directory::create_argument())
        .after_help(reload::HELP)
}

pub(super) fn run(matches: &ArgMatches) -> Result<()> {
    let settings = settings(&SECTION, matches)?;
    let data: PathBuf = settings.get("data")?;
    let mut config = server_config(&settings)?;
    if let Some(path) = settings.find::<String>("master-key")?.map(PathBuf::from) {
        config.master_keys = master_keys::load(&path)?;
        crate::credentials::protect(&path);
        let allows_rotation = settings.find::<String>(HOST_CREDENTIAL.name)?.is_some();
        config.master_key_file = Some(Arc::new(master_keys::KeyFile { path, allows_rotation }));
    }
    let (saved, configured) = (members_file::configured(&settings)?, config.join.clone().unwrap_or_default());
    if let Some((_, members)) = saved.as_deref().and_then(members_file::load) {
        config.join.get_or_insert_default().extend(members.get());
        config.members = members;
    }
    exit_with_parent(matches, Signal::KILL)?;
    data_directory::check(&data, matches)?;
    raise_open_files_limit();
    config.process.data_path = data_directory::reported_path(&data);
    config.process.host = settings.find(HOST.name)?.unwrap_or_else(host_name);
    config.process.levels = own_levels();
    run_server(config.process.restart.clone(), async {
        let reloader = Reloader::new(&settings, |settings| server_config(settings).map(drop))?;
        let env = RealEnv::start(&data)?;
        new_store::finish(&data)?;
        replaced::keep_replicas(&data).map_err(failure_at(&data))?;
        env.halt_on_removal(&data, &["identity", "journal"]);
        reloader.start(&env);
        config.groups = server::stored_groups(&env).await?;
        let servers = (&[config.address.clone()][..], &config.members);
        credential::adopt_for_server(&env, &settings, &Principal::meta(config.server), servers)?;
        old_cluster::check_start(&env, &data, config.join.as_deref().unwrap_or_default()).await?;
        if let Some(path) = saved {
            tokio::spawn(members_file::keep(path, config.cluster, config.members.clone(), configured));
        }
        // The seed only staggers elections; correctness does not depend on it.
        config.driver.group.seed = env.rng("elections", 0).word();
        let role = Arc::new(health::MetaRole::new(&env, &config.address));
        tokio::spawn(role.clone().log_changes());
        config.process.diagnostics = super::report::diagnostics(&SECTION, &settings, role.clone());
        let servers = std::slice::from_ref(&config.address);
        report::start(&env, role.clone(), config.process.host.clone(), servers, &config.members);
        let revoked = config.revoked.get_or_insert_default().clone();
        if let Some(listener) = listen(&settings, "http").await? {
            tokio::spawn(http::serve(listener, env.clone(), role.clone(), revoked.clone()));
        }
        if let Some(listener) = listen(&settings, "grpc").await? {
            tokio::spawn(grpc::serve(listener, config.address.clone(), env.clone(), role, revoked));
        }
        let MetaServerConfig { server, address, .. } = &config;
        stderr::log(format_args!("metadata {server} starts at {address}, data directory {}", data.display()));
        data_directory::serve(&env, data.join(data_directory::RUNNING), server::run(env.handle(), config))
            .await
    })
}

/// Also checks the keys that the server itself does not use.
pub(super) fn server_config(settings: &RoleSettings) -> Result<MetaServerConfig> {
    let mut config = MetaServerConfig::new(settings.get("server")?, settings.get("listen")?);
    config.advertise = settings.find("advertise")?;
    if let Some(advertise) = &config.advertise
        && (is_wildcard(advertise) || reachability(&config.address, advertise) == Reachability::Never)
    {
        let why = format!("does not lead to {}", config.address);
        let remedy = "the address at which others reach this server";
        return Err(settings.invalid("advertise", &why, remedy).into());
    }
    config.advertise =
        config.advertise.take().or(Some(config.address.clone()).filter(|own| !is_wildcard(own)));
    config.cluster = settings.find("cluster")?;
    config.join = settings.find("join")?;
    config.rejoin = settings.get("rejoin")?;
    config.files.session_lifetime = settings.at_least("session-lifetime", Duration::from_secs(1))?;
    config.driver.snapshot_every_entries = settings.at_least("snapshot-every", 1)?;
    ByteSize(config.files.inline_bytes_max) = settings.get("inline-budget")?;
    config.files.leases_max = settings.memory_budget("lease-budget")? / server::LEASE_BYTES;
    let budget = metadata_budget(settings, 1)?;
    config.memory_budget = Some(budget);
    // Only fragmented files get there: an extent is much smaller than the record of a slice.
    config.files.extent_bytes_max = budget / 4;
    ByteSize(config.balance.split.memory) = settings.get("split-size")?;
    config.files.remote_directories_percent = remote_directories(settings)?;
    let dead: Vec<u64> = settings.find("dead-replicas")?.unwrap_or_default();
    config.driver.dead_replicas = dead.into_iter().map(ReplicaId).collect();
    config.journal = journal_config(settings)?;
    config.registry.lost_after = lost_after(settings)?;
    config.driver.voter_dead_after = config.registry.lost_after;
    settings.get::<PathBuf>("data")?;
    for key in ["http", "grpc"] {
        settings.find::<Address>(key)?;
    }
    reload::log_level(settings)?;
    Ok(config)
}

/// The budget of each of these many servers on one computer. The other half is for snapshots, leases and requests.
pub(super) fn metadata_budget(settings: &RoleSettings, servers: u64) -> Result<u64, SettingsError> {
    match (settings.find::<ByteSize>(METADATA_BUDGET.name)?, memory::available()) {
        (None, Some(available)) => Ok(available / 2 / servers.max(1)),
        _ => Ok(settings.memory_budget(METADATA_BUDGET.name)? as u64),
    }
}

/// Reads `lost-after`. It must be at least `silent_after`: a server is marked silent before it is lost.
pub(super) fn lost_after(settings: &RoleSettings) -> Result<Duration, SettingsError> {
    settings.at_least(LOST_AFTER.name, RegistryConfig::default().silent_after)
}

pub(super) fn remote_directories(settings: &RoleSettings) -> Result<Option<u8>, SettingsError> {
    match settings.find::<u64>(REMOTE_DIRECTORIES.name)? {
        Some(101..) => Err(settings.invalid(REMOTE_DIRECTORIES.name, "is not a percentage", "0 to 100")),
        percent => Ok(percent.map(|percent| percent as u8)),
    }
}

pub(super) fn journal_config(settings: &RoleSettings) -> Result<JournalConfig> {
    let mut config = JournalConfig::default();
    let ByteSize(bytes) = settings.get("journal-segment")?;
    let sector = u64::from(config.sector_bytes);
    if !bytes.is_multiple_of(sector) || !((1 << 20)..=(1 << 30)).contains(&bytes) {
        let form = format!("a multiple of {sector} from 1MiB to 1GiB");
        return Err(settings.invalid("journal-segment", "is not supported", &form).into());
    }
    config.segment_bytes = bytes;
    Ok(config)
}
