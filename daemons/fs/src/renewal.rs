//! Adopts credential files, follows their changes, and renews them through the cluster's CA.

use crate::credentials::{self, CredentialError};
use mooseng_core::env::{Address, Net};
use mooseng_core::identity::Credential;
use mooseng_machine::calendar::utc;
use mooseng_machine::{LogLevel, RealEnv};
use mooseng_net::hosts::{self, CredentialStore, LeaderRoute};
use mooseng_net::rpc::ChannelConfig;
use mooseng_net::rpc::route::MemberList;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::AbortHandle;

const TIMEOUT: Duration = Duration::from_secs(10);
/// A third of the time for which the leader counts a report.
pub(crate) const INTERVAL: Duration = Duration::from_secs(10);
/// A command that finds no leader goes on with the old credential.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a server or mount reads its file again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);

/// Adopts a file, and returns what it held.
pub fn adopt(env: &RealEnv, path: &Path) -> Result<Credential, CredentialError> {
    let credential = credentials::load(path)?;
    env.net().adopt(&credential).map_err(|error| CredentialError::damaged(path, error))?;
    Ok(credential)
}

/// Adopts a file now, and again whenever it holds a new credential of the same principal.
pub fn adopt_and_follow(env: &RealEnv, path: &Path) -> Result<(), CredentialError> {
    adopt(env, path).map(|adopted| follow(env, path, adopted))
}

/// Adopts each later credential of the same principal in the file, and warns while the clock is outside its validity.
pub fn follow(env: &RealEnv, path: &Path, mut adopted: Credential) {
    // A background mount leaves its working directory.
    let (env, path) = (env.clone(), std::path::absolute(path).unwrap_or(path.to_owned()));
    tokio::spawn(async move {
        let mut last_warning = None;
        loop {
            let warning = clock_warning(&env);
            if let Some(line) = warning.as_ref().filter(|_| warning != last_warning) {
                env.log(LogLevel::Warning, CredentialError::new(&path, line));
            }
            last_warning = warning;
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let file = path.clone();
            let Ok(Ok(found)) = tokio::task::spawn_blocking(move || credentials::load(&file)).await else {
                continue;
            };
            if found != adopted && is_same_principal(&env, &found) && env.net().adopt(&found).is_ok() {
                env.log(LogLevel::Info, CredentialError::new(&path, "has changed; new connections use it"));
                adopted = found;
            }
        }
    });
}

fn is_same_principal(env: &RealEnv, credential: &Credential) -> bool {
    let claims = env.authority().read(&credential.certificate).ok();
    claims.map(|claims| claims.principal) == env.net().identity().map(|own| own.principal)
}

fn clock_warning(env: &RealEnv) -> Option<String> {
    let validity = env.net().identity()?.validity;
    let (from, to) = (utc(validity.not_before), utc(validity.not_after));
    (!validity.contains(env.clock().wall())).then(|| {
        format!("is valid from {from} to {to}, but not now; peers are judged as of {from}; correct the clock, or renew it")
    })
}

/// Keeps a file renewed until the task is aborted. It holds the process's own credential, or that of its host.
pub fn keep(
    env: &RealEnv,
    path: &Path,
    servers: &[Address],
    members: &MemberList,
) -> Result<AbortHandle, CredentialError> {
    keep_every(INTERVAL, env, path, (servers, members))
}

pub fn keep_every(
    interval: Duration,
    env: &RealEnv,
    path: &Path,
    (servers, members): (&[Address], &MemberList),
) -> Result<AbortHandle, CredentialError> {
    let stored = credentials::load(path)?;
    let leader =
        LeaderRoute::new(env, servers.to_vec(), ChannelConfig::default(), TIMEOUT).following(members.clone());
    // A background mount leaves its working directory.
    let (path, members) = (std::path::absolute(path).unwrap_or(path.to_owned()), members.clone());
    let renewal = hosts::keep_renewed(leader, stored, interval, CredentialFile { path, members });
    Ok(tokio::spawn(renewal).abort_handle())
}

struct CredentialFile {
    path: PathBuf,
    members: MemberList,
}

impl CredentialStore for CredentialFile {
    async fn load(&self) -> Option<Credential> {
        let path = self.path.clone();
        tokio::task::spawn_blocking(move || credentials::load(&path)).await.ok()?.ok()
    }

    async fn save(&self, credential: Credential) -> Result<(), String> {
        let (path, members) = (self.path.clone(), self.members.get());
        let saved = tokio::task::spawn_blocking(move || replace(&path, &credential, members));
        saved.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }
}

/// Renews the adopted credential of a command, if that is due. After a failure, the next command tries again.
pub async fn once(env: &RealEnv, path: &Path, stored: &Credential, servers: &[Address]) {
    let Some(own) = env.net().identity() else { return };
    if own.is_sign_in() || !hosts::is_due(own.validity, env.clock().wall()) {
        return;
    }
    let mut leader = LeaderRoute::new(env, servers.to_vec(), ChannelConfig::default(), COMMAND_TIMEOUT);
    if let Ok(renewed) = hosts::renew(&mut leader, &own.principal, &stored.authorities).await {
        let _ = replace(path, &renewed, Vec::new());
    }
}

/// A file that names the metadata servers goes on naming them.
fn replace(path: &Path, credential: &Credential, members: Vec<Address>) -> Result<(), CredentialError> {
    let named = credentials::servers(path);
    let servers = if named.is_empty() || members.is_empty() { named } else { members };
    credentials::save_renewed(path, credential, &servers)
}
