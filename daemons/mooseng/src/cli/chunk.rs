//! `mooseng server chunk`: a chunk server.

mod buckets;
mod compaction;
mod disks;
mod health;

use super::credential::{self, CREDENTIAL, HOST_CREDENTIAL};
use super::failure::{CliError, Result};
use super::host::{configured_kind, failure_at};
use super::members_file::{self, MEMBERS_FILE};
use super::meta::HOST;
use super::process::{exit_with_parent, host_name, listen, parent_argument, raise_open_files_limit};
use super::reload::{self, LOG_FORMAT, LOG_LEVEL, Reloader};
use super::restart::run_server;
use super::{data_directory, settings};
use crate::settings::{ByteSize, Percent, RoleSettings, Section, SettingKey, key};
use clap::{ArgMatches, Command};
use disks::{DiskDefaults, DiskWatcher, STORE_NAMES};
use mooseng_admin::actions::upgrade::own_levels;
use mooseng_api::{http, report};
use mooseng_chunk::{ChunkServerConfig, DiskList, run as serve};
use mooseng_core::env::Address;
use mooseng_core::identity::Principal;
use mooseng_core::setting::Setting;
use mooseng_machine::{HostDisks, RealEnv, is_on_spinning_disk, stderr};
use mooseng_storage::StoreConfig;
use rustix::process::Signal;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Max bytes of the requests that clients, and again servers, have in flight to all disks of a host.
const HOST_REQUEST_BYTES_MAX: usize = 1 << 30;

pub(super) static SECTION: Section = Section {
    name: "chunk",
    keys: &[
        key("data", "DIRECTORY", None, "Data directory; must not be shared with another server"),
        key(
            "disks",
            "DIRECTORY",
            None,
            "Instead of data: the files that `disk add` writes, one for each disk",
        ),
        key("buckets", "DIRECTORY", None, "The files that `disk bucket add` writes, one for each bucket"),
        key("server", "NUMBER", None, "Server ID, unique within the cluster"),
        key("listen", "HOST:PORT", None, "Address to listen on and to advertise to the cluster"),
        SettingKey { default: None, ..credential::METADATA },
        key(
            "cluster",
            "NUMBER",
            None,
            "Cluster ID for a new store; by default, that of the metadata servers",
        ),
        key("rack", "NAME", Some("rack"), "Failure domain; servers that fail together share a name"),
        key("http", "HOST:PORT", None, "Serve /health, /ready and /metrics at this address"),
        key("kind", "KIND", Some("auto"), "Kind of the disk: ssd, hdd, or auto to ask the kernel"),
        key(
            "segment",
            "SIZE",
            None,
            "Size of the segments that hold small parts; by default 32MiB, on hdd 256MiB",
        ),
        key(
            "small",
            "SIZE",
            None,
            "Parts up to this size are packed into segments; by default 256KiB, on hdd 17MiB",
        ),
        key(
            "scrub-rate",
            "SIZE",
            Some("16MiB"),
            "Bytes to scrub per second, unless the cluster has set scrub.rate",
        ),
        key("scrub-pause", "TIME", Some("1h"), "Pause between scrub passes"),
        key(
            "repair-rate",
            "SIZE",
            Some("100MiB"),
            "Max bytes per second that this server reads to rebuild parts, unless the cluster has set repair.rate",
        ),
        key(
            "repair-share",
            "PERCENT",
            Some("25"),
            "Max share of time spent rebuilding parts while clients work, unless the cluster has set repair.share",
        ),
        key("free-space", "SIZE", Some("64MiB"), "Disk space to keep free"),
        key(
            "compaction",
            "PERCENT",
            Some("100"),
            "Max share of time spent moving live data out of mostly dead slices; 0 disables compaction",
        ),
        HOST,
        CREDENTIAL,
        HOST_CREDENTIAL,
        MEMBERS_FILE,
        LOG_FORMAT,
        LOG_LEVEL,
    ],
};

pub(super) fn command() -> Command {
    SECTION
        .flags(Command::new("chunk").about("Run a chunk server").arg(parent_argument()))
        .arg(data_directory::create_argument())
        .after_help(reload::HELP)
}

pub(super) fn run(matches: &ArgMatches) -> Result<()> {
    let settings = settings(&SECTION, matches)?;
    let data = own_data(&settings)?;
    let mut config = server_config(&settings)?;
    let compaction: u64 = settings.get("compaction")?;
    exit_with_parent(matches, Signal::KILL)?;
    match &data {
        Some(data) => data_directory::check(data, matches)?,
        None if matches.get_flag(data_directory::CREATE) => {
            return Err(CliError::Usage("--create: needs data; a host uses `mooseng disk add`".to_owned()));
        }
        None => {}
    }
    raise_open_files_limit();
    config.process.data_path = data.as_deref().map(data_directory::reported_path).unwrap_or_default();
    config.process.host = settings.find(HOST.name)?.unwrap_or_else(host_name);
    config.process.levels = own_levels();
    let locks = Arc::new(HostDisks::default());
    let result = run_server(config.process.restart.clone(), async {
        let reloader = Reloader::new(&settings, |settings| server_config(settings).map(drop))?;
        let env = match &data {
            Some(data) => RealEnv::start(data).inspect(|env| env.halt_on_removal(data, &STORE_NAMES))?,
            None => RealEnv::without_disk()?,
        };
        if let Some(list) = &config.disks {
            watch_disks(&settings, list.clone(), locks.clone())?;
        }
        if let Some(directory) = settings.find("buckets")? {
            tokio::spawn(buckets::watch(directory, config.cluster, config.buckets.clone()));
        }
        reloader.start(&env);
        let path = match &data {
            Some(data) => {
                members_file::configured(&settings)?.unwrap_or_else(|| data.join("metadata-servers"))
            }
            None => settings.get(MEMBERS_FILE.name)?,
        };
        config.members = members_file::load(&path).map(|(_, members)| members).unwrap_or_default();
        let servers = (&config.metadata[..], &config.members);
        credential::adopt_for_server(&env, &settings, &Principal::chunk(config.server), servers)?;
        config.disk = env.file_system();
        let role = Arc::new(health::ChunkRole::new(&env, &config));
        config.process.diagnostics = super::report::diagnostics(&SECTION, &settings, role.clone());
        report::start(&env, role.clone(), config.process.host.clone(), &config.metadata, &config.members);
        if let Some(listener) = listen(&settings, "http").await? {
            let revoked = config.revoked.get_or_insert_default().clone();
            tokio::spawn(http::serve(listener, env.clone(), role, revoked));
        }
        log_start(&config, data.as_deref());
        let members = config.members.clone();
        tokio::spawn(members_file::keep(path.clone(), config.cluster, members, config.metadata.clone()));
        compaction::start(&env, &config, compaction as u32);
        let marker = match &data {
            Some(data) => data.join(data_directory::RUNNING),
            None => path.with_file_name("chunk-running"),
        };
        data_directory::serve(&env, marker, serve(env.handle(), config)).await
    });
    locks.release_all();
    result
}

/// The only data directory. `None` for the server of a host, which has a list of disks.
fn own_data(settings: &RoleSettings) -> Result<Option<PathBuf>> {
    match (settings.text("disks"), settings.text("data")) {
        (None, _) => Ok(Some(settings.get("data")?)),
        (Some(_), None) => Ok(None),
        (Some(_), Some(_)) => {
            Err(settings.invalid("data", "conflicts with disks", "only one of them").into())
        }
    }
}

fn watch_disks(settings: &RoleSettings, list: DiskList, locks: Arc<HostDisks>) -> Result<()> {
    let directory: PathBuf = settings.get("disks")?;
    let defaults = DiskDefaults {
        locks,
        is_spinning: configured_kind(settings)?,
        flash: store_config(settings, false)?,
        spinning: store_config(settings, true)?,
    };
    DiskWatcher::start(directory.clone(), defaults, list).map_err(failure_at(&directory))
}

fn log_start(config: &ChunkServerConfig, data: Option<&Path>) {
    let ChunkServerConfig { server, address, .. } = config;
    let place = data.map(|data| format!(", data directory {}", data.display())).unwrap_or_default();
    stderr::log(format_args!("chunk {server} starts at {address}{place}"));
    if config.is_spinning {
        stderr::log(format_args!("chunk {server} uses the settings for a spinning disk"));
    }
}

fn store_config(settings: &RoleSettings, is_spinning: bool) -> Result<StoreConfig> {
    let usual = if is_spinning { StoreConfig::spinning() } else { StoreConfig::default() };
    let ByteSize(segment) = settings.find("segment")?.unwrap_or(ByteSize(usual.segment_bytes));
    if !segment.is_multiple_of(1 << 20) || !((1 << 20)..=(1 << 30)).contains(&segment) {
        let form = "a multiple of 1MiB from 1MiB to 1GiB";
        return Err(settings.invalid("segment", "is not supported", form).into());
    }
    let fitting = u64::from(usual.small_bytes_max).min(segment / 4);
    let ByteSize(small) = settings.find("small")?.unwrap_or(ByteSize(fitting));
    if !((4 << 10)..=segment / 2).contains(&small) {
        let form = "a size from 4KiB to half a segment";
        return Err(settings.invalid("small", "is out of range", form).into());
    }
    let ByteSize(free_bytes_min) = settings.get("free-space")?;
    Ok(StoreConfig { segment_bytes: segment, free_bytes_min, small_bytes_max: small as u32, ..usual })
}

/// Also checks the keys that the server itself does not use.
fn server_config(settings: &RoleSettings) -> Result<ChunkServerConfig> {
    let mut config = ChunkServerConfig::new(settings.get("server")?, settings.get("listen")?);
    config.metadata = settings.get("metadata")?;
    config.cluster = settings.find("cluster")?;
    config.rack = settings.get("rack")?;
    if config.rack.len() > 64 {
        return Err(settings.invalid("rack", "is too long", "a name of at most 64 bytes").into());
    }
    if config.rack.contains(char::is_control) {
        return Err(settings.invalid("rack", "contains control characters", "a printable name").into());
    }
    let size = |name| settings.get(name).map(|ByteSize(bytes)| bytes);
    let data = own_data(settings)?;
    config.is_spinning =
        configured_kind(settings)?.unwrap_or_else(|| data.as_deref().is_some_and(is_on_spinning_disk));
    if data.is_none() {
        config.cluster = Some(settings.get("cluster")?);
        config.disks = Some(DiskList::default());
        for capacity in [&mut config.rpc.clients, &mut config.rpc.control] {
            capacity.connection_calls_max = config.channel.calls_max;
            capacity.bytes_max = HOST_REQUEST_BYTES_MAX;
        }
    }
    config.store = store_config(settings, config.is_spinning)?;
    config.scrub_bytes_per_second = size("scrub-rate")?;
    if config.scrub_bytes_per_second == 0 {
        return Err(settings.invalid("scrub-rate", "would disable scrubbing", "1KiB or more").into());
    }
    config.repair_bytes_per_second = size("repair-rate")?;
    let (mebibytes_min, harm) = Setting::RepairRate.lower_bound();
    if config.repair_bytes_per_second < mebibytes_min << 20 {
        return Err(settings.invalid("repair-rate", harm, &format!("{mebibytes_min}MiB or more")).into());
    }
    config.repair_share_percent = match settings.get::<Percent>("repair-share")? {
        Percent(percent @ 1..=100) => percent as u32,
        _ => {
            return Err(settings.invalid("repair-share", "is out of range", "a number from 1 to 100").into());
        }
    };
    config.scrub_pause = settings.at_least("scrub-pause", Duration::from_secs(1))?;
    if settings.get::<u64>("compaction")? > 100 {
        return Err(settings.invalid("compaction", "is out of range", "a number from 0 to 100").into());
    }
    settings.find::<Address>("http")?;
    reload::log_level(settings)?;
    Ok(config)
}
