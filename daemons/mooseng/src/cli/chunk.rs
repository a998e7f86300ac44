//! `mooseng chunk`: a chunk server.

mod compaction;
mod health;

use super::credential::{self, CREDENTIAL, HOST_CREDENTIAL};
use super::data_directory;
use super::failure::CliError;
use super::members_file::{self, MEMBERS_FILE};
use super::meta::HOST;
use super::process::{exit_with_parent, host_name, listen, parent_argument, raise_open_files_limit};
use super::reload::{self, LOG_FORMAT, LOG_LEVEL, Reloader};
use super::restart::run_server;
use super::settings;
use crate::settings::{ByteSize, Percent, RoleSettings, Section, SettingKey, key};
use clap::{ArgMatches, Command};
use mooseng_api::{http, report};
use mooseng_chunk::{ChunkServerConfig, run as serve};
use mooseng_core::env::Address;
use mooseng_core::identity::Principal;
use mooseng_core::setting::Setting;
use mooseng_machine::{RealEnv, is_on_spinning_disk, stderr};
use mooseng_storage::StoreConfig;
use rustix::process::Signal;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub(super) static SECTION: Section = Section {
    name: "chunk",
    keys: &[
        key("data", "DIRECTORY", None, "Data directory; must not be shared with another server"),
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

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let settings = settings(&SECTION, matches)?;
    let data: PathBuf = settings.get("data")?;
    let mut config = server_config(&settings)?;
    let compaction: u64 = settings.get("compaction")?;
    exit_with_parent(matches, Signal::KILL)?;
    data_directory::check(&data, matches)?;
    raise_open_files_limit();
    config.process.data_path = data_directory::reported_path(&data);
    config.process.host = settings.find(HOST.name)?.unwrap_or_else(host_name);
    config.process.levels = super::upgrade::own_levels();
    run_server(config.process.restart.clone(), async {
        let reloader = Reloader::new(&settings, |settings| server_config(settings).map(drop))?;
        let env = RealEnv::start(&data)?;
        env.halt_on_removal(&data, &["identity", "store"]);
        reloader.start(&env);
        let path = members_file::configured(&settings)?.unwrap_or_else(|| data.join("metadata-servers"));
        config.members = members_file::load(&path).map(|(_, members)| members).unwrap_or_default();
        let servers = (&config.metadata[..], &config.members);
        credential::adopt_for_server(&env, &settings, &Principal::chunk(config.server), servers)?;
        config.disk = env.file_system();
        let role = Arc::new(health::ChunkRole::new(&env, &config.address));
        config.process.diagnostics = super::report::diagnostics(&SECTION, &settings, role.clone());
        report::start(&env, role.clone(), config.process.host.clone(), &config.metadata, &config.members);
        if let Some(listener) = listen(&settings, "http").await? {
            let revoked = config.revoked.get_or_insert_default().clone();
            tokio::spawn(http::serve(listener, env.clone(), role, revoked));
        }
        let (server, address) = (config.server, &config.address);
        stderr::log(format_args!("chunk {server} starts at {address}, data directory {}", data.display()));
        if config.is_spinning {
            stderr::log(format_args!("chunk {server} uses the settings for a spinning disk"));
        }
        tokio::spawn(members_file::keep(
            path,
            config.cluster,
            config.members.clone(),
            config.metadata.clone(),
        ));
        compaction::start(&env, &config, compaction as u32);
        data_directory::serve(&env, &data, serve(env.handle(), config)).await
    })
}

fn is_spinning(settings: &RoleSettings) -> Result<bool, CliError> {
    match settings.get::<String>("kind")?.as_str() {
        "auto" => Ok(is_on_spinning_disk(&settings.get::<PathBuf>("data")?)),
        "hdd" => Ok(true),
        "ssd" => Ok(false),
        _ => Err(settings.invalid("kind", "is not a kind of disk", "ssd, hdd or auto").into()),
    }
}

fn store_config(settings: &RoleSettings, is_spinning: bool) -> Result<StoreConfig, CliError> {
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
    Ok(StoreConfig { segment_bytes: segment, small_bytes_max: small as u32, ..usual })
}

/// Also checks the keys that the server itself does not use.
fn server_config(settings: &RoleSettings) -> Result<ChunkServerConfig, CliError> {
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
    config.is_spinning = is_spinning(settings)?;
    config.store = store_config(settings, config.is_spinning)?;
    config.store.free_bytes_min = size("free-space")?;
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
    settings.get::<PathBuf>("data")?;
    settings.find::<Address>("http")?;
    reload::log_level(settings)?;
    Ok(config)
}
