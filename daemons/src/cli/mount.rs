//! `mooseng mount`: mounts the file system on a local directory.

mod background;
pub(super) mod fstab;
mod health;

use super::cluster;
use super::failure::CliError;
use super::members_file;
use super::output::announce;
use super::process::{
    exit_with_parent, listen, parent_argument, raise_open_files_limit, run_main, stop_signal,
};
use super::settings;
use crate::fuse::{KernelOptions, MountPoint, Mounted};
use crate::http;
use crate::machine::RealEnv;
use crate::settings::{RoleSettings, SWITCH, Section, key};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use futures::future::{Either, select};
use health::MountRole;
use mooseng_client::mount::{Mount, MountConfig};
use mooseng_client::{SessionConfig, WITHOUT_LIMIT};
use mooseng_core::checksum::crc32c;
use rustix::process::Signal;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// Time limit for flushing dirty data after unmounting.
const FLUSH_MAX: Duration = Duration::from_secs(30);

pub(super) static SECTION: Section = Section {
    name: "mount",
    keys: &[
        key(
            "meta",
            "HOST:PORT,…",
            Some("127.0.0.1:9421,127.0.0.1:9422,127.0.0.1:9423"),
            "Addresses of the metadata servers",
        )
        .with_alias("metadata"),
        key("cluster", "NUMBER", None, "Expected cluster ID; by default, that of the metadata servers"),
        key(
            "timeo",
            "TIME",
            Some("60s"),
            "Timeout for mounting, and for each operation on a soft mount (ETIMEDOUT)",
        ),
        key(
            "soft",
            SWITCH,
            Some("false"),
            "Fail after --timeo, which may lose unflushed writes; by default, wait until interrupted",
        ),
        key(
            "options",
            "OPTION,…",
            None,
            "Options of mount(8): ro, noexec, suid, dev, noatime, strictatime and others",
        ),
        key(
            "state",
            "DIRECTORY",
            Some("/var/lib/mooseng"),
            "Where to save new addresses of the metadata servers",
        ),
        key("http", "HOST:PORT", None, "Serve /health, /ready and /metrics at this address"),
    ],
};

const TIMEO_MIN: Duration = Duration::from_secs(1);

pub(super) fn command() -> Command {
    let point = Arg::new("point")
        .value_name("MOUNTPOINT")
        .required(true)
        .value_parser(value_parser!(PathBuf))
        .help("The directory to mount on");
    let background = Arg::new("background")
        .long("background")
        .action(ArgAction::SetTrue)
        .help("Run in the background once mounted and log to syslog; stop with umount");
    let detached = Arg::new("detached").long("detached").action(ArgAction::SetTrue).hide(true);
    let command = Command::new("mount").about("Mount the file system, until Ctrl-C or umount");
    SECTION.flags(command.args([point, background, detached, parent_argument()]))
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let settings = settings(&SECTION, matches)?;
    let mut config = mount_config(&settings)?;
    let timeout = settings.at_least("timeo", TIMEO_MIN)?;
    let expected = settings.find("cluster")?;
    let point: &PathBuf = matches.get_one("point").expect("a required argument");
    let options: KernelOptions = settings.find("options")?.unwrap_or_default();
    config.atime.mode = options.atime_mode();
    let mut addresses: Vec<_> = config.session.servers.iter().map(ToString::to_string).collect();
    let source = addresses.join(",");
    let state: PathBuf = settings.get("state")?;
    // Mounts that list the same servers in another order share one file.
    addresses.sort_unstable();
    let path = state.join(format!("metadata-servers-{:08x}", crc32c(addresses.join(",").as_bytes())));
    let place = MountPoint::prepare(point)?;
    if matches.get_flag("background") {
        let arguments = std::env::args_os().skip(1).filter(|argument| argument != "--background");
        return background::start(arguments, &place);
    }
    let detached = matches.get_flag("detached");
    if detached {
        background::detach_terminal();
    }
    // SIGTERM instead of SIGKILL, so that the process unmounts first.
    exit_with_parent(matches, Signal::TERM)?;
    raise_open_files_limit();
    run_main(async {
        let env = RealEnv::without_disk()?;
        let role = Arc::new(MountRole::new(place.clone()));
        if let Some(listener) = listen(&settings, "http").await? {
            tokio::spawn(http::serve(listener, role.clone()));
        }
        let stop = stop_signal()?;
        let mut stop = pin!(stop);
        let open = async {
            let SessionConfig { servers, members, .. } = &mut config.session;
            let found = cluster::rediscover(&env, servers, &path, expected, timeout).await?;
            let cluster = Some(found.0);
            *members = found.1;
            tokio::spawn(members_file::keep(path, cluster, members.clone(), servers.clone()));
            config.session.channel.cluster = cluster;
            config.store.channel.cluster = cluster;
            Ok::<_, CliError>(Mount::open(&env, config).await?)
        };
        let mount = match select(pin!(open), &mut stop).await {
            Either::Left((mount, _)) => Arc::new(mount?),
            Either::Right(((), _)) => return Ok(()),
        };
        role.set_mount(mount.clone());
        let mut mounted = Mounted::start(mount.clone(), &place, &source, &options)?;
        announce(format_args!("mounted at {}; stop with umount or Ctrl-C", point.display()));
        if detached {
            background::release_parent()?;
        }
        select(pin!(mounted.ended()), stop).await;
        mounted.end().await;
        // Programs that were killed, or still have files open, leave dirty data behind.
        let lost = mount.flush_all(FLUSH_MAX).await;
        for inode in &lost {
            announce(format_args!("inode {}: buffered data could not be stored and are lost", inode.raw()));
        }
        // Release the session's leases and locks now. If no server replies, they expire.
        let _ = tokio::time::timeout(Duration::from_secs(1), mount.close()).await;
        match lost.len() {
            0 => Ok(()),
            files => Err(CliError::Other(format!("files with lost data: {files}; write them again"))),
        }
    })
}

fn mount_config(settings: &RoleSettings) -> Result<MountConfig, CliError> {
    let timeout = settings.at_least("timeo", TIMEO_MIN)?;
    let operation_timeout = if settings.get("soft")? { timeout } else { WITHOUT_LIMIT };
    let session = SessionConfig { operation_timeout, ..SessionConfig::new(settings.get("meta")?) };
    Ok(MountConfig::new(session))
}
