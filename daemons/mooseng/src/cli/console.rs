//! Runs a web console, or prints a link that signs in to one.

mod asking;
mod certificate;

pub(super) use asking::{Consoles, links, time_ago};

use super::client::{self, run_client, with_default_file};
use super::credential::{self, CREDENTIAL, METADATA};
use super::failure::{CliError, Result};
use super::host::with_port;
use super::members_file::MEMBERS_FILE;
use super::output::print_line;
use super::process::{
    create_data_dir, exit_with_parent, parent_argument, raise_open_files_limit, run_main, run_until_signal,
};
use super::reload::{LOG_FORMAT, LOG_LEVEL, Reloader};
use super::settings;
use crate::settings::{RoleSettings, Section, SettingKey, key};
use certificate::{Certifier, Receiver, https};
use clap::{Arg, ArgMatches, Command, value_parser};
use futures::future::join;
use mooseng_api::http::{self, Https};
use mooseng_console::{Console, ConsoleConfig, Store};
use mooseng_core::env::{Address, Net};
use mooseng_core::identity::Role;
use mooseng_machine::{LogLevel, RealEnv, describe_listen_error};
use mooseng_net::proto::telemetry::ConsoleAddress;
use rustix::process::Signal;
use std::fmt::Display;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

pub(super) const PORT: SettingKey =
    key("port", "NUMBER", Some("9430"), "Port for browsers; a free one for 0, or if the default is taken");
pub(super) const REPORT_PORT: SettingKey = key(
    "report-port",
    "NUMBER",
    Some("9429"),
    "Port for servers, mounts and commands; chosen in the same way",
);

pub(super) static SECTION: Section = Section {
    name: "console",
    keys: &[
        key("data", "DIRECTORY", None, "Directory for the history, on a local disk"),
        key("address", "HOST", Some("127.0.0.1"), "This computer's address in the cluster's network"),
        PORT,
        REPORT_PORT,
        key("name", "HOST", None, "The name under which browsers reach it; by default the address"),
        METADATA,
        CREDENTIAL,
        MEMBERS_FILE,
        key(
            "certificate",
            "FILE",
            None,
            "Certificate chain and key for HTTPS, as PEM; by default from the cluster's CA",
        ),
        key(
            "otlp",
            "URL",
            None,
            "Send slow calls to this OpenTelemetry collector, such as http://localhost:4318",
        ),
        key("bench-database", "FILE|URL", None, "Results of benchmarks; by default those of `mooseng bench`"),
        key(
            "bench-directory",
            "DIRECTORY",
            None,
            "Let operators start benchmarks in this directory of a mount",
        ),
        LOG_LEVEL,
        LOG_FORMAT,
    ],
};

const CERTIFY: &str = "certify";
/// The role that can get a console's certificate.
const ROLES: [Role; 1] = [Role::Operator];

pub(super) fn command() -> Command {
    let certify = Arg::new(CERTIFY).long(CERTIFY).value_name("FILE").value_parser(value_parser!(PathBuf));
    let help = "Serve nothing; keep a credential in FILE, for a console that may not read an operator's";
    let command = SECTION.flags(Command::new("console").about("Run a web console"));
    command.mut_args(|flag| flag.global(false)).arg(parent_argument()).arg(certify.help(help))
}

pub(super) fn link_command() -> Command {
    client::flags(
        Command::new("console")
            .about("Print a link that signs you in to the console; it works once, within an hour"),
    )
}

pub(super) fn print_links(matches: &ArgMatches) -> Result<()> {
    run_client(client::read_settings(matches)?, async |admin| {
        links(&admin.env, &admin.settings).await?.iter().try_for_each(print_line)
    })
}

pub(super) fn run(matches: &ArgMatches) -> Result<()> {
    let settings = with_default_file(settings(&SECTION, matches)?)?;
    if let Some(file) = matches.get_one::<PathBuf>(CERTIFY) {
        return run_main(run_until_signal(certify(&settings, file.clone())));
    }
    if settings.text("data").is_none() {
        let line = "data: not set; pass --data to run a console, or sign in to one with `mooseng token create console`";
        return Err(CliError::Usage(line.to_owned()));
    }
    exit_with_parent(matches, Signal::KILL)?;
    raise_open_files_limit();
    run_main(serve(&settings))
}

async fn listen<T, E: Display>(
    settings: &RoleSettings,
    key: &'static str,
    bind: impl AsyncFn(Address) -> Result<T, E>,
) -> Result<T> {
    let host: String = settings.get("address")?;
    let port = u16::try_from(settings.get::<u64>(key)?);
    let address = with_port(&host, port.map_err(|_| settings.invalid(key, "is out of range", "0 to 65535"))?);
    let bound = match bind(address.clone()).await {
        Err(_) if settings.is_default(key) => bind(with_port(&host, 0)).await,
        bound => bound,
    };
    bound.map_err(|error| CliError::Other(format!("{key}: {address}: cannot listen: {error}")))
}

/// Other users of the computer may not read the history.
async fn open_store(path: &Path) -> Result<Store> {
    let failed = |error: &dyn Display| CliError::Other(format!("{}: {error}", path.display()));
    File::options().create(true).append(true).mode(0o600).open(path).map_err(|error| failed(&error))?;
    for extension in ["sqlite", "sqlite-wal", "sqlite-shm"] {
        crate::credentials::protect(&path.with_extension(extension));
    }
    Store::open(path).await.map_err(|error| failed(&error))
}

/// Also returns the metadata servers.
fn certifier(settings: &RoleSettings, saved: PathBuf) -> Result<(Certifier, Vec<Address>)> {
    let servers = credential::servers(settings, &ROLES)?;
    let source = credential::of_client(credential::selected(settings, &ROLES)?, &servers, &ROLES)?;
    let names = settings.find("name")?.into_iter().chain([settings.get("address")?]).collect();
    Ok((Certifier::new(source, saved, names)?, servers))
}

async fn certify(settings: &RoleSettings, file: PathBuf) -> Result<()> {
    let (mut certifier, servers) = certifier(settings, file)?;
    certifier.keep(&RealEnv::without_disk()?, Receiver::Group(&servers)).await;
    Ok(())
}

async fn serve(settings: &RoleSettings) -> Result<()> {
    let reloader = Reloader::new(settings, |_| Ok(()))?;
    let collector = settings.find("otlp")?;
    let name: String = settings.find("name")?.unwrap_or(settings.get("address")?);
    let data: PathBuf = settings.get("data")?;
    let (mut certifier, servers) = certifier(settings, data.join("console.pem"))?;
    create_data_dir(&data)?;
    let env = RealEnv::start(&data)?;
    reloader.start(&env);
    let https = https(&env, settings)?;
    let store = open_store(&data.join("history.sqlite")).await?;
    let bind = async |address| http::listen(&address).await.map_err(|error| describe_listen_error(&error));
    let pages = listen(settings, PORT.name, bind).await?;
    let reports =
        listen(settings, REPORT_PORT.name, async |address| env.net().listen(&address).await).await?;
    let own = pages.local_addr().map_err(|error| CliError::Other(format!("port: {error}")))?;
    if own.ip().is_unspecified() {
        return Err(settings
            .invalid("address", "names no computer", "one that servers and mounts reach")
            .into());
    }
    let scheme = if own.ip().is_loopback() && matches!(https, Https::Cluster(_)) { "http" } else { "https" };
    let url = format!("{scheme}://{}", with_port(&name, own.port()));
    let bench_directory =
        settings.find::<PathBuf>("bench-directory")?.and_then(|path| std::path::absolute(path).ok());
    let config = ConsoleConfig {
        servers,
        address: ConsoleAddress { address: reports.address().to_string(), url: url.clone() },
        https,
        collector,
        bench_database: settings.find("bench-database")?,
        bench_directory: bench_directory.map(|path| path.display().to_string()),
    };
    let console = Console::new(env.clone(), config, store);
    let result = run_until_signal(async {
        certifier.obtain(&env, &console).await;
        env.log(
            LogLevel::Info,
            format!("the console is at {url}; `mooseng token create console` prints a link"),
        );
        join(console.serve(pages, reports), certifier.keep(&env, Receiver::Console(&console))).await;
        Ok::<_, CliError>(())
    })
    .await;
    console.stop().await;
    result
}
