//! Renews credential files through the cluster's CA.

use crate::credentials::{self, CredentialError};
use mooseng_core::env::{Address, Net};
use mooseng_core::identity::Credential;
use mooseng_machine::RealEnv;
use mooseng_net::hosts::{self, CredentialStore, LeaderRoute};
use mooseng_net::rpc::ChannelConfig;
use mooseng_net::rpc::route::MemberList;
use std::path::{Path, PathBuf};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);
/// A third of the time for which the leader counts a report.
const INTERVAL: Duration = Duration::from_secs(10);
/// A command that finds no leader goes on with the old credential.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps a file renewed while this process runs. It holds the process's own credential, or that of its host.
pub(super) fn keep(
    env: &RealEnv,
    path: &Path,
    servers: &[Address],
    members: &MemberList,
) -> Result<(), CredentialError> {
    keep_every(INTERVAL, env, path, (servers, members))
}

pub(super) fn keep_every(
    interval: Duration,
    env: &RealEnv,
    path: &Path,
    (servers, members): (&[Address], &MemberList),
) -> Result<(), CredentialError> {
    let stored = credentials::load(path)?;
    let leader =
        LeaderRoute::new(env, servers.to_vec(), ChannelConfig::default(), TIMEOUT).following(members.clone());
    // A background mount leaves its working directory.
    let (path, members) = (std::path::absolute(path).unwrap_or(path.to_owned()), members.clone());
    tokio::spawn(hosts::keep_renewed(leader, stored, interval, CredentialFile { path, members }));
    Ok(())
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
pub(super) async fn once(env: &RealEnv, path: &Path, stored: &Credential, servers: &[Address]) {
    let Some(own) = env.net().identity().filter(|own| hosts::is_due(own.validity, env.clock().wall())) else {
        return;
    };
    let mut leader = LeaderRoute::new(env, servers.to_vec(), ChannelConfig::default(), COMMAND_TIMEOUT);
    if let Ok(renewed) = hosts::renew(&mut leader, &own.principal, &stored.authorities).await {
        let _ = replace(path, &renewed, Vec::new());
    }
}

/// A file that names the metadata servers goes on naming them.
fn replace(path: &Path, credential: &Credential, members: Vec<Address>) -> Result<(), CredentialError> {
    let named = credentials::servers(path);
    credentials::save_renewed(
        path,
        credential,
        if named.is_empty() || members.is_empty() { &named } else { &members },
    )
}
