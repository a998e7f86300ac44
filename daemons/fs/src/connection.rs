//! An identity, and the cluster that accepts it. It has no session of its own.

use crate::credentials::{self, CredentialError};
use crate::{FileSystem, process, renewal};
use mooseng_client::mount::{Mount, MountConfig};
use mooseng_client::{ClientError, SessionConfig};
use mooseng_core::env::{Address, Net};
use mooseng_core::id::ClusterId;
use mooseng_core::identity::{Credential, IdentityError};
use mooseng_machine::{LogLevel, RealEnv, StartError};
use mooseng_net::discovery::{DiscoveryError, ask_cluster_within};
use mooseng_net::hosts::{self, CredentialStore, LeaderRoute};
use mooseng_net::rpc::route::MemberList;
use mooseng_net::rpc::{Channel, ChannelConfig};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::AbortHandle;

/// Max wait for the first reply of a metadata server, and for a call to the leader.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Those of `mooseng up`, whose credentials name no servers.
const DEFAULT_SERVERS: [&str; 3] = ["127.0.0.1:9421", "127.0.0.1:9422", "127.0.0.1:9423"];

/// Why a program cannot use the cluster, as one line.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Credential(#[from] CredentialError),
    #[error("credential: {0}; get a new one")]
    Identity(#[from] IdentityError),
    #[error("no metadata server accepts the connection ({last}); check the addresses and the credential")]
    Unreachable { last: String },
    #[error(transparent)]
    Session(#[from] ClientError),
}

impl From<ConnectError> for io::Error {
    fn from(error: ConnectError) -> Self {
        io::Error::other(error)
    }
}

/// Opens the files of the cluster that a credential file names, and keeps that file renewed. Call it on a tokio runtime.
pub async fn connect(credential: impl AsRef<Path>) -> Result<FileSystem, ConnectError> {
    let env = RealEnv::without_disk()?;
    env.set_log_level(LogLevel::Warning);
    Connection::from_file(&env, credential.as_ref(), Vec::new()).await?.file_system("library").await
}

/// Clones share the identity. Its renewal ends with the last one.
#[derive(Clone)]
pub struct Connection {
    env: RealEnv,
    cluster: ClusterId,
    configured: Vec<Address>,
    members: MemberList,
    _renewal: Option<Arc<Renewal>>,
}

struct Renewal(AbortHandle);

impl Drop for Renewal {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Connection {
    /// Adopts a credential file in `env`, keeps it renewed, and follows its changes. Without `servers`, it takes those
    /// that the file names.
    pub async fn from_file(env: &RealEnv, path: &Path, servers: Vec<Address>) -> Result<Self, ConnectError> {
        renewal::adopt(env, path)?;
        let servers = if servers.is_empty() { credentials::servers(path) } else { servers };
        let connection = Self::discover(env, servers).await?;
        let task = renewal::keep(env, path, &connection.configured, &connection.members)?;
        Ok(connection.owning(task))
    }

    /// Adopts a credential in `env`, and does not renew it.
    pub async fn from_credential(
        env: &RealEnv,
        credential: &Credential,
        servers: Vec<Address>,
    ) -> Result<Self, ConnectError> {
        env.net().adopt(credential)?;
        Self::discover(env, servers).await
    }

    /// With the cluster's ID, later calls reject another cluster at the same addresses.
    async fn discover(env: &RealEnv, servers: Vec<Address>) -> Result<Self, ConnectError> {
        let configured =
            if servers.is_empty() { DEFAULT_SERVERS.map(Address::new).to_vec() } else { servers };
        let channel = |address: &Address| Channel::new(env, address.clone(), ChannelConfig::default());
        let channels = Vec::from_iter(configured.iter().map(channel));
        let found = ask_cluster_within(env, &channels, TIMEOUT, |_| ()).await;
        let (_, cluster) = found.map_err(|DiscoveryError { last, .. }| ConnectError::Unreachable { last })?;
        Ok(Self { env: env.clone(), cluster, configured, members: MemberList::default(), _renewal: None })
    }

    /// Keeps the adopted `credential` renewed, and saves each new one in `store`.
    pub fn renewing(self, credential: Credential, store: impl CredentialStore) -> Self {
        let task = tokio::spawn(hosts::keep_renewed(self.leader(), credential, renewal::INTERVAL, store));
        self.owning(task.abort_handle())
    }

    pub(crate) fn owning(self, task: AbortHandle) -> Self {
        Self { _renewal: Some(Arc::new(Renewal(task))), ..self }
    }

    /// The same cluster under another credential, which is not renewed. It makes no call.
    pub fn acting_as(&self, credential: &Credential) -> Result<Self, IdentityError> {
        Ok(Self { env: self.env.acting_as(credential)?, _renewal: None, ..self.clone() })
    }

    /// Uses a later certificate for new connections.
    pub fn adopt(&self, credential: &Credential) -> Result<(), IdentityError> {
        self.env.net().adopt(credential)
    }

    pub fn env(&self) -> &RealEnv {
        &self.env
    }

    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The metadata servers that a leader last reported, or else the configured ones.
    pub fn servers(&self) -> Vec<Address> {
        let reported = self.members.get();
        if reported.is_empty() { self.configured.clone() } else { reported }
    }

    pub fn members(&self) -> &MemberList {
        &self.members
    }

    /// For calls that need no session.
    pub fn leader(&self) -> LeaderRoute {
        let config = ChannelConfig { cluster: Some(self.cluster), ..ChannelConfig::default() };
        LeaderRoute::new(&self.env, self.configured.clone(), config, TIMEOUT).following(self.members.clone())
    }

    /// The settings for [`Mount::open`]. `mooseng cluster session ls` shows `program`.
    pub fn mount_config(&self, program: &str) -> MountConfig {
        let mut config = MountConfig::new(SessionConfig {
            members: self.members.clone(),
            connects_ahead: true,
            client: Some(process::client_info(program)),
            ..SessionConfig::new(self.configured.clone())
        });
        config.session.channel.cluster = Some(self.cluster);
        config.store.channel.cluster = Some(self.cluster);
        config
    }

    /// Opens a session. The credential stays renewed while the result exists.
    pub async fn file_system(&self, program: &str) -> Result<FileSystem, ConnectError> {
        let mount = Mount::open(&self.env, self.mount_config(program)).await?;
        Ok(FileSystem { _connection: Some(self.clone()), ..FileSystem::new(Arc::new(mount)) })
    }
}
