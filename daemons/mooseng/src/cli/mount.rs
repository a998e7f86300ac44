//! `mooseng mount`: mounts the file system on a local directory.

mod background;
mod disk_cache;
mod fallback;
pub(crate) mod fstab;
mod health;
mod log_file;
pub(super) mod origin;
mod request;
mod silence;
mod snapshot;
mod source;
mod token;
pub(crate) mod umount;
pub(super) mod write_behind;

use super::actions::flag;
use super::credential::{self, CREDENTIAL, METADATA};
use super::failure::{CliError, Result};
use super::output::announce;
use super::process::{
    exit_with_parent, host_name, listen, parent_argument, raise_open_files_limit, run_main, stop_signal,
};
use super::redeem::Redemption;
use super::reload::{self, LOG_FORMAT, LOG_LEVEL, Reloader};
use super::{cluster, members_file, profile, renewal};
use crate::settings::{SWITCH, Section, key};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use fallback::Fallback;
use futures::FutureExt;
use futures::future::{Either, OptionFuture, join, select};
use health::MountRole;
use log_file::LogFile;
use mooseng_admin::actions::session::client_info;
use mooseng_admin::path::MountOrigin;
use mooseng_api::{http, report};
use mooseng_client::mount::Mount;
use mooseng_client::{SessionConfig, WITHOUT_LIMIT};
use mooseng_core::identity::Role;
use mooseng_fuse::{MountPoint, Mounted, Subtree};
use mooseng_machine::{LogLevel, RealEnv, stderr};
use mooseng_net::rpc::Revoked;
use origin::OriginSource;
use request::MountRequest;
use rustix::process::Signal;
use source::MountSource;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// Time limit for flushing dirty data after a stop signal, and after a soft mount is unmounted.
const FLUSH_MAX: Duration = Duration::from_secs(30);
/// How long the caller of a mount with `bg` waits.
const FOREGROUND_MAX: Duration = Duration::from_secs(5);
/// With `bg`, this replaces `timeo` until the mount serves.
const BACKGROUND_MAX: Duration = Duration::from_secs(365 * 86_400);
/// Time limit for ending the session.
const CLOSE_MAX: Duration = Duration::from_secs(1);

/// The credentials that a mount looks for, in this order.
const ROLES: [Role; 2] = [Role::Mount, Role::Operator];

pub(super) static SECTION: Section = Section {
    name: "mount",
    keys: &[
        METADATA,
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
            "bg",
            SWITCH,
            Some("false"),
            "Keep trying if no server answers; a background mount then returns after 5 s",
        ),
        key(
            "abort-after",
            "TIME",
            None,
            "Let the kernel end the mount if any call takes this long, even a wait for a lock",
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
        key(
            "syncfs",
            SWITCH,
            None,
            "Let sync and syncfs wait for buffered data; on by default, except in a container",
        ),
        key(
            "direct-io",
            SWITCH,
            Some("false"),
            "Bypass the page cache, for files that several hosts write at once",
        ),
        key(
            "lazy-io",
            SWITCH,
            Some("false"),
            "Buffer writes beside other writers; other mounts see them only after fsync or close",
        ),
        write_behind::WRITE_BEHIND,
        key("snapshot", "NAME", None, "Mount the directory as this snapshot has it, read-only"),
        key("cache-budget", "SIZE", Some("128MiB"), "Max memory for cached names and attributes"),
        key(
            "cache-dir",
            "DIRECTORY",
            None,
            "Keep data that were read in this local directory, also for later mounts",
        ),
        key("cache-size", "SIZE", Some("10GiB"), "Max disk space for --cache-dir"),
        key(
            "fallback",
            "FILE",
            None,
            "For a volume: move to the region of this credential after 10 s of silence",
        ),
        key("http", "HOST:PORT", None, "Serve /health, /ready and /metrics at this address"),
        key("log-file", "FILE", None, "Once mounted, append the log to this file; SIGHUP opens it again"),
        CREDENTIAL,
        members_file::MEMBERS_FILE,
        LOG_FORMAT,
        LOG_LEVEL,
    ],
};

pub(super) fn command() -> Command {
    let source =
        Arg::new("source").value_name("SOURCE").value_parser(value_parser!(MountSource)).help(source::HELP);
    let point = Arg::new("point")
        .value_name("MOUNTPOINT")
        .required(true)
        .value_parser(value_parser!(PathBuf))
        .help("The directory to mount on");
    let background = flag(
        "background",
        "Run in the background once mounted and log to syslog or --log-file; stop with umount",
    );
    let detached = Arg::new("detached").long("detached").action(ArgAction::SetTrue).hide(true);
    let command = Command::new("mount").about("Mount the file system, until Ctrl-C or umount");
    let command =
        command.allow_missing_positional(true).args([source, point, background, detached, parent_argument()]);
    SECTION.flags(command).mut_arg("options", |options| options.short('o')).after_help(reload::HELP)
}

pub(super) fn run(matches: &ArgMatches) -> Result<()> {
    serve(matches, None)
}

/// Finishes `redemption` once it has mounted.
fn serve(matches: &ArgMatches, redemption: Option<Redemption>) -> Result<()> {
    let detached = matches.get_flag("detached");
    if detached {
        background::close_inherited();
    }
    let mut request = MountRequest::read(matches)?;
    let point: &PathBuf = matches.get_one("point").expect("a required argument");
    let token = matches.get_one::<MountSource>("source").and_then(MountSource::token_and_text);
    if let Some((token, _)) = token
        && token::renew(token, &request, point)?
    {
        return Ok(());
    }
    let place = MountPoint::prepare(point)?;
    disk_cache::check_outside(&request, place.path())?;
    if let Some((token, written)) = token {
        return token::mount(token, written, &request, place.path(), matches.get_flag("background"));
    }
    request.config.session.client = Some(client_info("mount", Some(place.path())));
    if matches.get_flag("background") && !detached {
        return background::start(std::env::args_os().skip(2));
    }
    let log_file = request.log_file.as_deref().map(|path| LogFile::create(path, place.path())).transpose()?;
    prepare_process(matches)?;
    run_main(async {
        let reloader = Reloader::new(&request.settings, |settings| {
            MountRequest::check(settings.clone(), None).map(drop)
        })?;
        let env = RealEnv::without_disk()?;
        let reopened = log_file.clone();
        reloader.start_with(&env, move || reopened.as_ref().map_or(Ok(()), LogFile::reopen));
        let role = Arc::new(MountRole::new(place.clone()));
        if let Some(listener) = listen(&request.settings, "http").await? {
            tokio::spawn(http::serve(listener, env.clone(), role.clone(), Revoked::default()));
        }
        let stop = stop_signal()?.boxed().shared();
        let connecting = connect_or_detach(&env, &request, role.clone(), detached, log_file.as_ref());
        let Connected { mut mount, subtree, origin } = match select(pin!(connecting), stop.clone()).await {
            Either::Left((connected, _)) => connected?,
            Either::Right(((), _)) => return Ok(()),
        };
        role.set_mount(mount.clone());
        tokio::spawn(silence::log_changes(env.clone(), request.config.session.silence.clone()));
        let mut fallback = None;
        let mut started = None;
        let served = async {
            fallback = Fallback::prepare(&env, &request, &subtree)?;
            let mounted = started.insert(Mounted::start(&env, subtree, &place, &request.fuse)?);
            profile::socket::start(&env, place.path()).await;
            let origin = origin::start(place.path(), origin);
            let announced = announce_mount(&env, &request, &place, log_file.as_ref(), detached);
            if announced.is_ok() {
                log_sync_behaviour(&env, mounted, &place);
                redemption.into_iter().for_each(Redemption::finish);
                let watch =
                    fallback.as_mut().map(|other| other.watch(mounted, &place, &role, &origin, &mut mount));
                until_ended(mounted, stop.clone(), watch).await;
            }
            mounted.end().await;
            announced
        };
        let served = served.await;
        OptionFuture::from(fallback.map(Fallback::close)).await;
        let finished = finish(&env, &mount, flush_deadline(&mount, stop)).await;
        if let Some(mounted) = started {
            mounted.prepare_exit().await;
        }
        finished?;
        served.inspect(|()| stderr::log(format_args!("{} is unmounted", place.path().display())))
    })
}

fn prepare_process(matches: &ArgMatches) -> Result<()> {
    // SIGTERM instead of SIGKILL, so that the process unmounts first.
    exit_with_parent(matches, Signal::TERM)?;
    raise_open_files_limit();
    // The first use of a huge page waits for 2 MiB of zeros. That took a quarter of a cold listing's time.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    Ok(())
}

/// With `bg`, the command that waits for this process returns if the cluster does not answer soon.
async fn connect_or_detach(
    env: &RealEnv,
    request: &MountRequest,
    role: Arc<MountRole>,
    detached: bool,
    log_file: Option<&LogFile>,
) -> Result<Connected> {
    let mut connecting = pin!(connect(env, request, role));
    if detached && request.keeps_trying {
        if let Ok(connected) = timeout(FOREGROUND_MAX, connecting.as_mut()).await {
            return connected;
        }
        stderr::log("the cluster does not answer; the mount keeps trying in the background");
        background::outlive_parent()?;
        log_file.map_or_else(background::log_to_syslog, LogFile::redirect)?;
        announce("waiting");
    }
    connecting.await
}

/// Waits for the unmount or for `stop`, and runs `meanwhile` until then.
async fn until_ended(mounted: &Mounted, stop: impl Future<Output = ()>, meanwhile: Option<impl Future>) {
    let meanwhile = join(OptionFuture::from(meanwhile), std::future::pending::<()>());
    select(select(pin!(mounted.ended()), pin!(stop)), pin!(meanwhile)).await;
}

/// Resolves when the last flush has had its time. On a hard mount, that counts from `stop`.
async fn flush_deadline(mount: &Mount, stop: impl Future<Output = ()>) {
    if mount.operation_timeout() == WITHOUT_LIMIT {
        stop.await;
    }
    sleep(FLUSH_MAX).await;
}

struct Connected {
    mount: Arc<Mount>,
    subtree: Subtree,
    origin: OriginSource,
}

/// Opens a session and finds the directory to mount. Without `bg`, even a hard mount gives up after `timeo`.
async fn connect(env: &RealEnv, request: &MountRequest, role: Arc<MountRole>) -> Result<Connected> {
    let MountRequest { members_file: path, directory, .. } = request;
    let limit = if request.keeps_trying { &BACKGROUND_MAX } else { &request.timeout };
    let mut config = request.config.clone();
    let SessionConfig { servers, members, .. } = &mut config.session;
    let selected = credential::selected(&request.settings, &ROLES)?;
    let file = credential::of_client(selected, servers, &ROLES)?;
    let adopted = credential::adopt(env, &file)?;
    let saved = members_file::load(path).map(|(_, saved)| saved.get()).unwrap_or_default();
    credential::check_accepted(env, &[servers.clone(), saved].concat()).await?;
    let authorities = adopted.authorities.iter().map(|authority| authority.0.to_vec()).collect();
    credential::follow(env, &file, adopted);
    let found = cluster::rediscover(env, servers, path, request.cluster, *limit).await?;
    let cluster = Some(found.0);
    *members = found.1;
    renewal::keep(env, &file, servers, members)?;
    tokio::spawn(members_file::keep(path.clone(), cluster, members.clone(), servers.clone()));
    report::start(env, role, host_name(), servers, members);
    let servers = servers.iter().map(ToString::to_string).collect();
    let members = members.clone();
    config.session.channel.cluster = cluster;
    config.store.channel.cluster = cluster;
    config.file.disk_cache = disk_cache::open(env, request, found.0).await?;
    let deadline = Instant::now() + *limit;
    let late =
        |_| CliError::Other(format!("no metadata leader has replied within {limit:?}; see `mooseng status`"));
    let mount = Arc::new(timeout_at(deadline, Mount::open(env, config)).await.map_err(late)??);
    let subtree = match (directory.below(mount.export()), &request.snapshot) {
        (Ok(names), Some(name)) => {
            timeout_at(deadline, snapshot::find(env, request, mount.clone(), names, name))
                .await
                .map_err(late)?
        }
        (Ok(names), None) => {
            let found = timeout_at(deadline, Subtree::find(mount.clone(), names)).await.map_err(late)?;
            found.map_err(|error| format!("{error}; specify a directory of the cluster"))
        }
        (Err(outside), _) => Err(outside),
    };
    match subtree {
        Ok(subtree) => {
            let directory = match (mount.export(), directory.names()) {
                (Some(export), []) => export.path.to_vec(),
                _ => directory.to_bytes(),
            };
            let credential = request::absolute(file).into();
            let at_start =
                MountOrigin { servers, credential, authorities, directory, inode: subtree.directory().raw() };
            Ok(Connected { mount, subtree, origin: OriginSource { at_start, members } })
        }
        Err(error) => {
            finish(env, &mount, sleep(FLUSH_MAX)).await?;
            Err(CliError::Other(format!("{directory}: {error}")))
        }
    }
}

/// Moves the log away from the terminal if requested, and reports that the mount serves.
fn announce_mount(
    env: &RealEnv,
    request: &MountRequest,
    place: &MountPoint,
    log_file: Option<&LogFile>,
    detached: bool,
) -> Result<()> {
    if detached {
        background::detach()?;
    }
    match log_file {
        Some(log_file) => log_file.redirect()?,
        None if detached => background::log_to_syslog()?,
        None => {}
    }
    let (name, point, process) = (&request.fuse.source, place.path().display(), std::process::id());
    if detached || log_file.is_some() {
        env.log(LogLevel::Info, format_args!("{name} is mounted at {point} by process {process}"));
    }
    announce(format_args!("mounted at {point}; stop with umount or Ctrl-C"));
    Ok(())
}

fn log_sync_behaviour(env: &RealEnv, mounted: &Mounted, place: &MountPoint) {
    mounted.log_write_behind(env);
    let Some(reason) = mounted.why_no_syncfs() else { return };
    let point = place.path().display();
    env.log(
        LogLevel::Info,
        format_args!("sync and syncfs do not reach this mount ({reason}); use `sync {point}`"),
    );
}

/// Stores buffered data until `give_up` resolves, and ends the session.
async fn finish(env: &RealEnv, mount: &Mount, give_up: impl Future<Output = ()>) -> Result<()> {
    // Programs that were killed, or still have files open, leave dirty data behind.
    let lost = mount.flush_all(give_up).await;
    for inode in &lost {
        stderr::log_error(env.file_line(*inode, "buffered data could not be stored and are lost"));
    }
    // Release the session's leases and locks now. If no server replies, they expire.
    let _ = timeout(CLOSE_MAX, mount.close()).await;
    match lost.len() {
        0 => Ok(()),
        files => Err(CliError::Other(format!("files with lost data: {files}; write them again"))),
    }
}
