//! The settings of one mount, checked before anything is started.

use super::super::failure::{CliError, Result};
use super::super::{SECTIONS, client, credential, host, reload, settings};
use super::source::MountSource;
use super::{ROLES, SECTION};
use crate::settings::{RoleSettings, SettingsError};
use clap::ArgMatches;
use mooseng_admin::path::NsPath;
use mooseng_client::cache::CacheConfig;
use mooseng_client::mount::MountConfig;
use mooseng_client::{SessionConfig, WITHOUT_LIMIT};
use mooseng_core::checksum::crc32c;
use mooseng_core::env::Address;
use mooseng_core::id::ClusterId;
use mooseng_fuse::{FuseConfig, KernelOptions};
use std::path::PathBuf;
use std::time::Duration;

const TIMEO_MIN: Duration = Duration::from_secs(1);
/// The kernel checks its requests this often.
const ABORT_AFTER_MIN: Duration = Duration::from_secs(15);

pub(super) struct MountRequest {
    pub(super) settings: RoleSettings,
    pub(super) config: MountConfig,
    pub(super) timeout: Duration,
    pub(super) keeps_trying: bool,
    pub(super) cluster: Option<ClusterId>,
    pub(super) fuse: FuseConfig,
    pub(super) directory: NsPath,
    pub(super) snapshot: Option<String>,
    pub(super) members_file: PathBuf,
    pub(super) log_file: Option<PathBuf>,
    pub(super) cache_directory: Option<PathBuf>,
    pub(super) cache_bytes_max: u64,
    /// The credential for another region.
    pub(super) fallback: Option<PathBuf>,
}

impl MountRequest {
    pub(super) fn read(matches: &ArgMatches) -> Result<Self> {
        let mut settings = settings(&SECTION, matches)?;
        let source: Option<&MountSource> = matches.get_one("source");
        let default_file = host::default_settings();
        match source.map(|source| &source.servers) {
            Some(Some(_)) if matches.contains_id("metadata") => {
                let line = "metadata: the source names the metadata servers, too; keep one of the two";
                return Err(CliError::Usage(line.to_owned()));
            }
            Some(Some(servers)) => settings.set_from_command_line("metadata", servers.clone()),
            // A file that cannot be reached gives an error instead of the default servers.
            Some(None) if !matches.contains_id("config") && default_file.try_exists().unwrap_or(true) => {
                settings = settings.with_file(Some(&default_file), &SECTIONS)?;
            }
            // An explicit credential may be of another cluster, and names its own servers.
            None if settings.is_explicit(credential::CREDENTIAL.name) => {}
            _ => settings = client::with_default_file(settings)?,
        }
        Self::check(settings, source)
    }

    pub(super) fn check(settings: RoleSettings, source: Option<&MountSource>) -> Result<Self> {
        let timeout = settings.at_least("timeo", TIMEO_MIN)?;
        let operation_timeout = if settings.get("soft")? { timeout } else { WITHOUT_LIMIT };
        let mut config = MountConfig::new(SessionConfig {
            operation_timeout,
            connects_ahead: true,
            ..SessionConfig::new(credential::servers(&settings, &ROLES)?)
        });
        config.session.cache = Some(CacheConfig { bytes_max: settings.memory_budget("cache-budget")? });
        let invalid = |why: String| settings.invalid("options", &why, "mount(8) options, like ro,noexec");
        let options = settings.text("options").map(str::parse::<KernelOptions>).transpose();
        let options = options.map_err(invalid)?.unwrap_or_default();
        config.file.is_lazy = settings.get("lazy-io")?;
        config.atime.mode = options.atime_mode();
        let may_abort = settings.text("abort-after").is_some();
        let abort_after = may_abort.then(|| settings.at_least("abort-after", ABORT_AFTER_MIN)).transpose()?;
        let snapshot = settings.find::<String>("snapshot")?;
        if snapshot.is_some() && settings.text("fallback").is_some() {
            return Err(CliError::Usage(
                "fallback: no other region has the snapshot; keep one of the two".to_owned(),
            ));
        }
        settings.find::<Address>("http")?;
        reload::log_level(&settings)?;
        let mut addresses: Vec<_> = config.session.servers.iter().map(ToString::to_string).collect();
        let name = source.map_or_else(|| addresses.join(","), |source| source.text.clone());
        // Mounts that list the same servers in another order share one file.
        addresses.sort_unstable();
        let members_file = format!("metadata-servers-{:08x}", crc32c(addresses.join(",").as_bytes()));
        Ok(Self {
            config,
            timeout,
            keeps_trying: settings.get("bg")?,
            cluster: settings.find("cluster")?,
            fuse: FuseConfig {
                source: name,
                options,
                syncfs: settings.find("syncfs")?,
                write_behind: super::write_behind::configured(&settings)?,
                direct_io: settings.get("direct-io")?,
                abort_after,
            },
            directory: source.map(|source| source.directory.clone()).unwrap_or_default(),
            snapshot,
            members_file: absolute(state_directory(&settings)?).join(members_file),
            fallback: settings.find::<String>("fallback")?.map(|path| absolute(path.into())),
            cache_directory: settings.find::<String>("cache-dir")?.map(|path| absolute(path.into())),
            cache_bytes_max: settings.memory_budget("cache-size")? as u64,
            log_file: settings.find::<String>("log-file")?.map(|path| absolute(path.into())),
            settings,
        })
    }
}

/// A background mount leaves its working directory.
pub(super) fn absolute(path: PathBuf) -> PathBuf {
    std::path::absolute(&path).unwrap_or(path)
}

fn state_directory(settings: &RoleSettings) -> Result<PathBuf, SettingsError> {
    match mooseng_fs::user::state_directory() {
        Some(own) if settings.is_default("state") => Ok(own),
        _ => settings.get("state"),
    }
}
