//! Shared code for the subcommands that act as clients of a cluster.

use super::credential::{self, CREDENTIAL, METADATA};
use super::failure::{CliError, Result};
use super::members_file::MEMBERS_FILE;
use super::ns::{mounted, with_namespace};
use super::output::surface;
use super::{SECTIONS, host, renewal, settings, up};
use crate::credentials;
use crate::settings::{RoleSettings, Section, SettingsError, key};
use clap::{ArgMatches, Args, Command, FromArgMatches, Subcommand};
use mooseng_admin::context::{Admin, ClientSettings};
use mooseng_admin::path::NamedMount;
use mooseng_core::env::Address;
use mooseng_core::identity::Role;
use mooseng_machine::RealEnv;
use std::path::Path;
use std::time::Duration;

pub(super) static SECTION: Section = Section {
    name: "client",
    keys: &[
        METADATA,
        key("timeout", "TIME", Some("10s"), "How long to wait for a reply"),
        key("region", "NAME", None, "A region of `mooseng up --regions`; by default r1"),
        CREDENTIAL,
        MEMBERS_FILE,
    ],
};

pub(super) const ROLES: [Role; 3] = [Role::Operator, Role::Reader, Role::Auditor];
const TIMEOUT_MIN: Duration = Duration::from_millis(1);

/// If an argument is a path below a mount point, this asks the cluster whether that path is unambiguous.
pub(super) fn read_settings(matches: &ArgMatches) -> Result<ClientSettings> {
    let chosen = read_unchecked(matches)?;
    let paths = mounted::paths(matches);
    if paths.iter().any(|path| path.mount().is_some()) {
        with_namespace(chosen.clone(), async |namespace| {
            for path in paths {
                mounted::check(path, async |path| Ok(mounted::find(namespace, path).await?)).await?;
            }
            Ok(())
        })?;
    }
    Ok(chosen)
}

/// Opens no session. The caller must pass its paths to [`mounted::check`].
pub(super) fn read_unchecked(matches: &ArgMatches) -> Result<ClientSettings> {
    let settings = with_default_file(settings(&SECTION, matches)?)?;
    let paths = mounted::paths(matches);
    let mounts = Vec::from_iter(paths.iter().filter_map(|path| path.mount()));
    let Some(first) = mounts.first() else { return configured(&settings) };
    let is_chosen = matches.contains_id("config")
        || settings.is_explicit(METADATA.name)
        || settings.is_explicit("region");
    let chosen = if is_chosen { configured(&settings)? } else { of_mount(&settings, first)? };
    let credential = credential::of_client(chosen.credential.clone(), &chosen.servers, &ROLES)?;
    for mount in mounts {
        if !is_of_same_cluster(&credential, mount)? {
            return Err(CliError::Usage(format!(
                "{}: is a mount of another cluster; write mooseng:/PATH for the configured one, or only relative paths for that mount",
                mount.point.display()
            )));
        }
    }
    Ok(chosen)
}

/// Prefers this user's credential to that of the mount, which may have fewer rights.
fn of_mount(settings: &RoleSettings, mount: &NamedMount) -> Result<ClientSettings> {
    let servers = Vec::from_iter(mount.origin.servers.iter().map(|server| Address::new(server.as_str())));
    // An absolute path may be meant for this computer's own cluster, so it never selects another.
    let is_binding = settings.is_explicit(CREDENTIAL.name) || mount.other_meaning.is_some();
    let credential = match credential::selected(settings, &ROLES)? {
        Some(own) if is_binding || is_of_same_cluster(&own, mount).unwrap_or(false) => own,
        _ => mount.origin.credential.clone().into(),
    };
    Ok(ClientSettings {
        servers,
        timeout: settings.at_least("timeout", TIMEOUT_MIN)?,
        credential: Some(credential),
    })
}

fn configured(settings: &RoleSettings) -> Result<ClientSettings> {
    let servers = credential::servers(settings, &ROLES)?;
    let timeout = settings.at_least("timeout", TIMEOUT_MIN)?;
    if let Some(region) = settings.find::<String>("region")? {
        let servers = up::find_region(&servers, &region)?;
        return Ok(ClientSettings { servers, timeout, credential: credential::configured(settings)? });
    }
    Ok(ClientSettings { servers, timeout, credential: credential::selected(settings, &ROLES)? })
}

fn is_of_same_cluster(credential: &Path, mount: &NamedMount) -> Result<bool> {
    let trusted = credentials::load(credential)?.authorities;
    Ok(trusted.iter().any(|authority| mount.origin.authorities.contains(&authority.0.to_vec())))
}

/// Adds this computer's settings file, if it has one. Servers that are named explicitly may be those of
/// another cluster, so they exclude it.
pub(super) fn with_default_file(settings: RoleSettings) -> Result<RoleSettings, SettingsError> {
    let file = host::default_settings();
    if settings.file().is_some() || settings.is_explicit(METADATA.name) || !file.exists() {
        return Ok(settings);
    }
    settings.with_file(Some(&file), &SECTIONS)
}

/// Adds the flags that find the cluster. Help lists them last.
pub(super) fn flags(command: Command) -> Command {
    command.args(connection_flags())
}

pub(super) fn connection_flags() -> Vec<clap::Arg> {
    let own = SECTION.flags(Command::new(SECTION.name));
    own.get_arguments().map(|flag| flag.clone().help_heading("Connection")).collect()
}

/// Builds a command that needs no cluster. The tree gives it its name.
pub(super) fn local_command<A: Args>() -> Command {
    A::augment_args(Command::new(""))
}

pub(super) fn command<A: Args>() -> Command {
    flags(local_command::<A>())
}

pub(super) fn parse<A: FromArgMatches>(matches: &ArgMatches) -> Result<A> {
    A::from_arg_matches(matches).map_err(|error| CliError::Usage(error.to_string()))
}

/// Builds a client command with the subcommands `V`.
pub(super) fn with_subcommands<V: Subcommand>(name: &'static str, about: &'static str) -> Command {
    V::augment_subcommands(flags(Command::new(name).about(about))).subcommand_required(true)
}

/// Parses the client settings and the chosen subcommand.
pub(super) fn parse_subcommand<V: FromArgMatches>(matches: &ArgMatches) -> Result<(ClientSettings, V)> {
    Ok((read_settings(matches)?, parse(matches)?))
}

/// Runs a command that needs nothing but its options and the cluster.
pub(super) fn run<A: FromArgMatches>(
    matches: &ArgMatches,
    command: impl AsyncFnOnce(&Admin, A) -> Result<()>,
) -> Result<()> {
    let (settings, options) = parse_subcommand(matches)?;
    run_client(settings, async |admin| command(&admin, options).await)
}

/// Runs a subcommand in a diskless environment, with a credential that the servers do not refuse.
pub(super) fn run_client<T>(
    settings: ClientSettings,
    subcommand: impl AsyncFnOnce(Admin) -> Result<T>,
) -> Result<T> {
    let path = credential::of_client(settings.credential.clone(), &settings.servers, &ROLES)?;
    run_without_credential(async |env| {
        let stored = credential::adopt(&env, &path)?;
        credential::check_accepted(&env, &settings.servers).await?;
        renewal::once(&env, &path, &stored, &settings.servers).await;
        subcommand(Admin::new(env, settings, surface())).await
    })
}

pub(super) fn run_without_credential<T>(subcommand: impl AsyncFnOnce(RealEnv) -> Result<T>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| CliError::Other(format!("cannot start the runtime: {error}")))?;
    runtime.block_on(async { subcommand(RealEnv::without_disk()?).await })
}
