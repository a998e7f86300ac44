//! `mooseng mount`: shows the file system at a directory of this computer.

mod background;
mod door;
pub(super) mod fstab;

use super::cluster;
use super::failure::Failure;
use super::output::mention;
use super::process::{follow_parent, listen, parent_argument, raise_open_files_limit, runtime, told_to_stop};
use super::settings;
use crate::fuse::{KernelOptions, Mounted, Place};
use crate::http;
use crate::machine::RealEnv;
use crate::settings::{SWITCH, Section, Settings, key};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use door::MountRole;
use futures::future::{Either, select};
use mooseng_client::mount::{Mount, MountConfig};
use mooseng_client::{SessionConfig, WITHOUT_LIMIT};
use rustix::process::Signal;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// How long data that are left are stored after the end of the mount.
const FLUSH_MAX: Duration = Duration::from_secs(30);

pub(super) static SECTION: Section = Section {
    name: "mount",
    keys: &[
        key(
            "meta",
            "HOST:PORT,…",
            Some("127.0.0.1:9421,127.0.0.1:9422,127.0.0.1:9423"),
            "Where the metadata servers listen",
        )
        .or("metadata"),
        key(
            "cluster",
            "NUMBER",
            None,
            "The cluster it has to be; whichever they belong to if it is not given",
        ),
        key(
            "timeo",
            "TIME",
            Some("60s"),
            "How long `mount` waits for the cluster before it gives up, and an operation of a soft mount before it ends in ETIMEDOUT",
        ),
        key(
            "soft",
            SWITCH,
            Some("false"),
            "Give up after --timeo, with written data that could not be stored; otherwise wait for ever (a signal ends the wait)",
        ),
        key(
            "options",
            "OPTION,…",
            None,
            "Options of mount(8): ro, noexec, suid, dev, noatime, strictatime and others",
        ),
        key("http", "HOST:PORT", None, "Where /health, /ready and /metrics are served, if at all"),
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
        .help("Return when it is mounted; umount ends it, and it logs to the system's log");
    let detached = Arg::new("detached").long("detached").action(ArgAction::SetTrue).hide(true);
    let command = Command::new("mount").about("Mount the file system, until Ctrl-C or umount");
    SECTION.flags(command.args([point, background, detached, parent_argument()]))
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), Failure> {
    let settings = settings(&SECTION, matches)?;
    let mut config = mount_config(&settings)?;
    let timeout = settings.at_least("timeo", TIMEO_MIN)?;
    let wanted = settings.find("cluster")?;
    let point: &PathBuf = matches.get_one("point").expect("clap asks for it");
    let options: KernelOptions = settings.find("options")?.unwrap_or_default();
    config.atime.mode = options.atime_mode();
    let source = config.session.servers.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let place = Place::prepare(point)?;
    if matches.get_flag("background") {
        let arguments = std::env::args_os().skip(1).filter(|argument| argument != "--background");
        return background::start(arguments, &place);
    }
    let detached = matches.get_flag("detached");
    if detached {
        background::enter();
    }
    // Asked rather than killed, so that nothing stays mounted.
    follow_parent(matches, Signal::TERM)?;
    raise_open_files_limit();
    let runtime = runtime()?;
    let ended = runtime.block_on(async {
        let env = RealEnv::without_disk()?;
        let role = Arc::new(MountRole::new(place.clone()));
        if let Some(listener) = listen(&settings, "http").await? {
            tokio::spawn(http::serve(listener, role.clone()));
        }
        let stop = told_to_stop()?;
        let mut stop = pin!(stop);
        let open = async {
            let cluster = Some(cluster::of_servers(&env, &config.session.servers, wanted, timeout).await?);
            config.session.channel.cluster = cluster;
            config.store.channel.cluster = cluster;
            Ok::<_, Failure>(Mount::open(&env, config).await?)
        };
        let mount = match select(pin!(open), &mut stop).await {
            Either::Left((mount, _)) => Arc::new(mount?),
            Either::Right(((), _)) => return Ok(()),
        };
        role.opened(mount.clone());
        let mut mounted = Mounted::start(mount.clone(), &place, &source, &options)?;
        mention(format_args!("mounted at {}; umount or Ctrl-C ends it", point.display()));
        if detached {
            background::leave()?;
        }
        select(pin!(mounted.ended()), stop).await;
        mounted.end().await;
        // Programs that were killed, or still have files open, leave data behind.
        let lost = mount.flush_all(FLUSH_MAX).await;
        for (inode, bytes) in &lost {
            let (inode, seconds) = (inode.raw(), FLUSH_MAX.as_secs());
            mention(format_args!(
                "inode {inode}: {bytes} bytes could not be stored within {seconds} s and are lost"
            ));
        }
        // What it held is released at once; if nobody answers, it runs out.
        let _ = tokio::time::timeout(Duration::from_secs(1), mount.close()).await;
        match lost.len() {
            0 => Ok(()),
            files => Err(Failure::Other(format!("files with lost data: {files}; write them again"))),
        }
    });
    runtime.shutdown_background();
    ended
}

fn mount_config(settings: &Settings) -> Result<MountConfig, Failure> {
    let timeout = settings.at_least("timeo", TIMEO_MIN)?;
    let operation_timeout = if settings.get("soft")? { timeout } else { WITHOUT_LIMIT };
    let session = SessionConfig { operation_timeout, ..SessionConfig::new(settings.get("meta")?) };
    Ok(MountConfig::new(session))
}
