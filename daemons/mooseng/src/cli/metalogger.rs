//! `mooseng server metalogger`: archives the logs of a cluster, and serves their events.

use super::credential::{self, CREDENTIAL, METADATA};
use super::data_directory::has_store;
use super::failure::{CliError, Result};
use super::members_file::{self, MEMBERS_FILE};
use super::process::{
    create_data_dir, exit_with_parent, parent_argument, raise_open_files_limit, run_main, run_until_signal,
};
use super::reload::{LOG_FORMAT, LOG_LEVEL, Reloader};
use super::{renewal, settings};
use crate::credentials::{self, CredentialError};
use crate::settings::{ByteSize, RoleSettings, SWITCH, Section, key};
use clap::{ArgMatches, Command};
use futures::TryFutureExt;
use mooseng_core::env::{Address, Listener, Net};
use mooseng_core::identity::Role;
use mooseng_machine::{LogLevel, RealEnv};
use mooseng_meta_logger::events::EventsConfig;
use mooseng_meta_logger::{Config, Context};
use rustix::process::Signal;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

pub(super) static SECTION: Section = Section {
    name: "metalogger",
    keys: &[
        key("data", "DIRECTORY", None, "Directory for the archive and the events, on a local disk"),
        key("no-feed", SWITCH, Some("false"), "Keep only the archive, which needs little memory"),
        key(
            "listen",
            "HOST:PORT",
            None,
            "Address for the readers of events; by default port 9428 of the address that reaches the cluster",
        ),
        key("advertise", "HOST:PORT", None, "Address that they connect to; by default the same"),
        key("keep-archive", "TIME", Some("2d"), "How far the archive reaches back at least"),
        key("backup-every", "TIME", Some("1d"), "Time between the backups in the archive"),
        key("keep-events", "TIME", Some("90d"), "How long events and the audit log stay"),
        key("events-size", "SIZE", Some("100GiB"), "Max size of the events and the audit log"),
        METADATA,
        CREDENTIAL,
        MEMBERS_FILE,
        LOG_FORMAT,
        LOG_LEVEL,
    ],
};

const PORT: u16 = 9428;
const PERIOD_MIN: Duration = Duration::from_secs(1);
const EVENT_BYTES_MIN: u64 = 1 << 20;

pub(super) fn command() -> Command {
    let about = "Run a metalogger: an archive for restores, and the source of `watch` and `audit`";
    SECTION.flags(Command::new("metalogger").about(about).arg(parent_argument()))
}

pub(super) fn run(matches: &ArgMatches) -> Result<()> {
    let settings = settings(&SECTION, matches)?;
    let data: PathBuf = settings.get("data")?;
    let mut config = config(&settings)?;
    let path = credential::selected(&settings, &[Role::Metalogger])?;
    let path = path.unwrap_or_else(|| credential::directory().join("metalogger.pem"));
    if has_store(&data)? {
        return Err(settings.invalid("data", "belongs to a server", "a directory of its own").into());
    }
    exit_with_parent(matches, Signal::KILL)?;
    raise_open_files_limit();
    create_data_dir(&data)?;
    run_main(async {
        let reloader = Reloader::new(&settings, |settings| self::config(settings).map(drop))?;
        let env = RealEnv::start(&data)?;
        reloader.start(&env);
        credential::adopt_and_follow(&env, &path)?;
        let Some(own) = env.net().identity().filter(|own| own.principal.role() == Role::Metalogger) else {
            let problem = "is not a metalogger's; get one with `mooseng token create metalogger/NAME`";
            return Err(CredentialError::new(&path, problem).into());
        };
        credentials::protect(&path);
        let listener = if config.feed { Some(listen(&env, &settings, &mut config).await?) } else { None };
        let place = if config.feed { format!("at {}", config.address) } else { "without a feed".to_owned() };
        env.log(LogLevel::Info, format!("{} starts {place}", own.principal));
        let context = Context::new(&env.handle(), config);
        let servers = &context.config.servers;
        renewal::keep(&env, &path, servers, &context.members)?;
        if let Some(file) = members_file::configured(&settings)? {
            let cluster = members_file::load(&file).map(|(cluster, _)| cluster);
            tokio::spawn(members_file::keep(file, cluster, context.members.clone(), servers.clone()));
        }
        let work = mooseng_meta_logger::run(context, listener);
        run_until_signal(work.map_err(|error| format!("data: {}: {error}", data.display()))).await
    })
}

/// The address is still empty, because the listener has it.
fn config(settings: &RoleSettings) -> Result<Config> {
    let ByteSize(bytes_max) = settings.get("events-size")?;
    if bytes_max < EVENT_BYTES_MIN {
        return Err(settings.invalid("events-size", "is too small", "at least 1MiB").into());
    }
    Ok(Config {
        feed: !settings.get::<bool>("no-feed")?,
        archive_keep: settings.at_least("keep-archive", PERIOD_MIN)?,
        backup_interval: settings.at_least("backup-every", PERIOD_MIN)?,
        events: EventsConfig { keep: settings.at_least("keep-events", PERIOD_MIN)?, bytes_max },
        ..Config::new(credential::servers(settings, &[Role::Metalogger])?, Address::new(""))
    })
}

/// Sets the address of `config`.
async fn listen(env: &RealEnv, settings: &RoleSettings, config: &mut Config) -> Result<Box<dyn Listener>> {
    let bind = async |address: Address| {
        let bound = env.net().listen(&address).await;
        bound.map_err(|error| CliError::Other(format!("listen: {address}: cannot listen: {error}")))
    };
    let listener = match settings.find("listen")? {
        Some(address) => bind(address).await?,
        None => {
            let line =
                "listen: this host has no route to a metadata server; check --metadata, or pass --listen";
            let own = config.servers.iter().find_map(address_towards).ok_or(CliError::Other(line.into()))?;
            let at = |port| Address::new(SocketAddr::new(own, port).to_string());
            match bind(at(PORT)).await {
                Ok(listener) => listener,
                Err(_) => bind(at(0)).await?,
            }
        }
    };
    config.address = settings.find("advertise")?.unwrap_or_else(|| listener.address());
    if config.address.as_str().parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified()) {
        let line =
            format!("advertise: other hosts cannot reach {}; pass --advertise HOST:PORT", config.address);
        return Err(CliError::Usage(line));
    }
    Ok(listener)
}

/// The source address of this host's route to a server. No packet is sent.
fn address_towards(server: &Address) -> Option<IpAddr> {
    let target = server.as_str().to_socket_addrs().ok()?.next()?;
    let any: IpAddr =
        if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(target).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
