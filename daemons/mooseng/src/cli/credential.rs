//! Finds and adopts the credential of a command. Without the setting `credential`, it is in /etc/mooseng. A client
//! asks a running `mooseng up` only if it was given its servers explicitly, or if that directory selects no cluster.

pub(super) mod tokens;

pub(super) use mooseng_fs::credentials::{directory, own_directory};
pub(super) use mooseng_fs::renewal::{adopt, adopt_and_follow, follow};

use super::failure::{CliError, Result};
use super::{members_file, renewal, up};
use crate::credentials::{self, CredentialError, DIRECTORY_VARIABLE, LocalAuthority};
use crate::settings::{RoleSettings, SettingKey, SettingsError, key};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use mooseng_core::env::{Address, Net, NetError, timeout};
use mooseng_core::identity::{Principal, Role};
use mooseng_machine::RealEnv;
use mooseng_net::rpc::route::MemberList;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(super) const METADATA: SettingKey = key(
    "metadata",
    "HOST:PORT,…",
    Some("127.0.0.1:9421,127.0.0.1:9422,127.0.0.1:9423"),
    "Addresses of the metadata servers",
);

pub(super) const CREDENTIAL: SettingKey = key(
    "credential",
    "FILE",
    None,
    "Certificate and key; by default one in /etc/mooseng, or that of `mooseng up`",
);

pub(super) const HOST_CREDENTIAL: SettingKey = key(
    "host-credential",
    "FILE",
    None,
    "The credential of this server's host, which the server keeps renewed",
);

/// The credential of a host without a metadata server, below the directory of credentials.
pub(super) const HOST_READER: &str = "chunk/reader.pem";

/// A slower server is left to the command itself.
const CHECK_MAX: Duration = Duration::from_secs(1);

/// The file that the settings name, if any.
pub(super) fn configured(settings: &RoleSettings) -> Result<Option<PathBuf>, SettingsError> {
    Ok(settings.find::<String>(CREDENTIAL.name)?.map(PathBuf::from))
}

fn default_paths(roles: &[Role]) -> impl Iterator<Item = PathBuf> + Clone {
    let of_host = roles.contains(&Role::Reader).then(|| directory().join(HOST_READER));
    // Another user cannot look into that directory.
    roles.iter().copied().map(credentials::default_path).chain(of_host.filter(|path| path.exists()))
}

/// The file that selects a client's cluster: the configured one, or else the directory's, unless a flag or variable
/// sets the servers. A `mooseng up` at the same addresses may be another cluster, and must not replace it.
pub(super) fn selected(settings: &RoleSettings, roles: &[Role]) -> Result<Option<PathBuf>, SettingsError> {
    let configured = configured(settings)?;
    if configured.is_some() || settings.is_explicit(METADATA.name) {
        return Ok(configured);
    }
    // A named directory without a credential gives an error.
    let missing = || std::env::var_os(DIRECTORY_VARIABLE).and(default_paths(roles).next());
    Ok(default_paths(roles).find(|path| path.exists()).or_else(missing))
}

/// The file of a client of `servers`. In the directory, it takes the first of `roles` that has one.
pub(super) fn of_client(selected: Option<PathBuf>, servers: &[Address], roles: &[Role]) -> Result<PathBuf> {
    let paths = default_paths(roles);
    // A file that cannot be reached gives its own error.
    let installed = || paths.clone().find(|path| path.try_exists().unwrap_or(true));
    selected.or_else(|| up::find_credential(servers)).or_else(installed).ok_or_else(|| {
        let first = paths.clone().next().unwrap_or_default();
        let remedy =
            "does not exist, and no `mooseng up` serves these addresses; start it, or pass --credential";
        CredentialError::new(&first, remedy).into()
    })
}

/// The metadata servers of a client: those of a flag or variable, of the members file, of the settings file, of its
/// credential, of a running `mooseng up`, or else the default.
pub(super) fn servers(settings: &RoleSettings, roles: &[Role]) -> Result<Vec<Address>> {
    let configured: Vec<Address> = settings.get(METADATA.name)?;
    let saved = members_file::configured(settings)?.and_then(|path| members_file::load(&path));
    let found = match saved {
        _ if settings.is_explicit(METADATA.name) => Vec::new(),
        Some((_, members)) => members.get(),
        None if settings.is_default(METADATA.name) => {
            match selected(settings, roles)?.map(|path| credentials::servers(&path)) {
                Some(named) if !named.is_empty() || !settings.is_explicit(CREDENTIAL.name) => named,
                _ => up::find_servers(&configured)?,
            }
        }
        None => Vec::new(),
    };
    Ok(if found.is_empty() { configured } else { found })
}

/// Adopts a server's credential, which must be that of `principal`, follows its file, and keeps it renewed
/// through these metadata servers.
pub(super) fn adopt_for_server(
    env: &RealEnv,
    settings: &RoleSettings,
    principal: &Principal,
    (servers, members): (&[Address], &MemberList),
) -> Result<()> {
    let path =
        configured(settings)?.unwrap_or_else(|| directory().join(LocalAuthority::file_name(principal)));
    adopt_and_follow(env, &path)?;
    credentials::protect(&path);
    renewal::keep(env, &path, servers, members)?;
    if let Some(host) = settings.find::<String>(HOST_CREDENTIAL.name)? {
        // The server itself does not need it.
        match renewal::keep(env, Path::new(&host), servers, members) {
            Ok(_) => credentials::protect(Path::new(&host)),
            Err(error) => mooseng_machine::stderr::log(error),
        }
    }
    match env.net().identity() {
        Some(own) if own.principal != *principal => {
            let problem =
                format!("belongs to {}, not to {principal}; give each server its own", own.principal);
            Err(CredentialError::new(&path, problem).into())
        }
        _ => Ok(()),
    }
}

/// Fails if a certificate prevents the connection to some of the servers, and none accepts it. Retries would not help.
pub(super) async fn check_accepted(env: &RealEnv, servers: &[Address]) -> Result<()> {
    let connect =
        |address| async move { (address, timeout(env, CHECK_MAX, env.net().connect(address)).await) };
    let (mut attempts, mut refusal) = (servers.iter().map(connect).collect::<FuturesUnordered<_>>(), None);
    while let Some((address, attempt)) = attempts.next().await {
        refusal = match attempt {
            Ok(Ok(conn)) if conn.who().is_some_and(|server| server.principal.role() == Role::Meta) => {
                return Ok(());
            }
            Ok(Ok(_)) => {
                Some(format!("{address}: not a metadata server; specify the metadata servers' addresses"))
            }
            Ok(Err(error @ NetError::Untrusted { .. })) => Some(format!("credential: {error}")),
            Ok(Err(_)) => refusal,
            Err(_) => return Ok(()),
        };
    }
    refusal.map_or(Ok(()), |line| Err(CliError::Other(line)))
}
