//! The processes of one host: `host join`, its metadata server and its chunk server, each with its renewals.

use super::Shared;
use super::model::{CLOCK_ERROR_MAX, Model, NOWHERE};
use crate::ClusterRun;
use crate::chunks::{self, ChunkProcess};
use crate::roster::Roster;
use crate::servers::MetaProcess;
use mooseng_core::env::{Address, Env, async_trait, sleep};
use mooseng_core::id::ServerId;
use mooseng_core::identity::{Credential, MasterKey};
use mooseng_core::random::Rng;
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_meta_server::{CertificateConfig, MasterKeyFile, MetaServerConfig};
use mooseng_net::hosts::{self, CredentialStore, Enrolment, LeaderError, LeaderRoute, Token, random_bytes};
use mooseng_net::proto::hosts::JoiningHost;
use mooseng_net::rpc::ChannelConfig;
use mooseng_net::rpc::route::MemberList;
use mooseng_sim_machine::simulated::Simulated;
use mooseng_sim_machine::{NodeId, lock};
use mooseng_sim_plan::NodeName;
use std::sync::Arc;
use std::time::Duration;

pub(super) const CERTIFICATES: CertificateConfig = CertificateConfig {
    server_lifetime: Duration::from_secs(24),
    client_lifetime: Duration::from_secs(30),
    clock_error_max: CLOCK_ERROR_MAX,
    report_window: Duration::from_secs(8),
};
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);
const PAUSE: Duration = Duration::from_millis(200);

/// A host's configuration and credentials. Each change is atomic and durable.
#[derive(Default)]
pub(super) struct HostFiles {
    pub(super) rack: String,
    pub(super) port: u16,
    /// Its metadata server advertises an address that leads nowhere.
    pub(super) is_misconfigured: bool,
    /// The host joins with this at its next start.
    pub(super) token: Option<Token>,
    pub(super) refusal: Option<String>,
    pub(super) enrolment: Option<Enrolment>,
    pub(super) chunk: Option<(ServerId, Credential)>,
    pub(super) members: MemberList,
    /// The operator has begun to remove it.
    pub(super) is_gone: bool,
}

/// It keeps only the newest master key.
struct KeyFile(Arc<Mutex<HostFiles>>);

impl KeyFile {
    fn with_key<T>(&self, f: impl FnOnce(&mut MasterKey) -> T) -> Option<T> {
        Some(f(&mut lock(&self.0).enrolment.as_mut()?.metadata.as_mut()?.1))
    }
}

impl std::fmt::Debug for KeyFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("master.key")
    }
}

#[async_trait]
impl MasterKeyFile for KeyFile {
    async fn contains(&self, key: MasterKey) -> bool {
        self.with_key(|stored| *stored == key) == Some(true)
    }

    async fn save(&self, key: MasterKey, _forget: bool) -> Result<(), String> {
        self.with_key(|stored| *stored = key).expect("the host has a metadata server");
        Ok(())
    }
}

#[derive(Clone)]
pub(super) struct Host {
    pub(super) meta: NodeId,
    pub(super) chunk: NodeId,
    pub(super) nonce: [u8; 16],
    /// As in the names of its nodes. The cluster numbers hosts in the order of their joining.
    pub(super) ordinal: u32,
    roster: Roster,
    files: Shared<HostFiles>,
    model: Shared<Model>,
}

/// Selects one of a host's credentials.
type Place = fn(&mut HostFiles) -> Option<&mut Credential>;

struct StoredCredential {
    host: Host,
    env: Env,
    place: Place,
}

impl CredentialStore for StoredCredential {
    async fn load(&self) -> Option<Credential> {
        (self.place)(&mut self.host.files()).cloned()
    }

    async fn save(&self, credential: Credential) -> Result<(), String> {
        let claims = self.env.authority().read(&credential.certificate).expect("a valid certificate");
        lock(&self.host.model).renewed(&claims, self.env.true_time());
        *(self.place)(&mut self.host.files()).expect("the host has joined") = credential;
        Ok(())
    }
}

impl Host {
    /// Installs the programs of a host, without starting them.
    pub(super) fn install(
        run: &mut ClusterRun<'_>,
        meta: MetaProcess,
        chunk: ChunkProcess,
        model: &Shared<Model>,
        rng: &mut impl Rng,
    ) -> Self {
        let files = HostFiles {
            rack: (*rng.pick(&["a", "a", "b", "c"])).to_owned(),
            port: 9421,
            ..HostFiles::default()
        };
        let host = Self {
            meta: meta.node,
            chunk: chunk.node,
            nonce: random_bytes(rng),
            ordinal: chunk.number,
            files: Arc::new(Mutex::new(files)),
            model: model.clone(),
            roster: run.roster.clone(),
        };
        run.sim.install_credential(host.meta, None);
        run.sim.install_credential(host.chunk, None);
        let for_meta = host.clone();
        run.sim.install(host.meta, move |env| for_meta.clone().run_meta(env, meta.clone()));
        let for_chunk = host.clone();
        run.sim.install(host.chunk, move |env| for_chunk.clone().run_chunk(env, chunk.clone()));
        host
    }

    /// The operator begins to remove the host.
    pub(super) fn leave(&self) {
        self.files().is_gone = true;
        self.roster.remove(NodeName::Server(self.ordinal));
        self.roster.remove(NodeName::Chunk(self.ordinal));
    }

    pub(super) fn files(&self) -> MutexGuard<'_, HostFiles> {
        lock(&self.files)
    }

    pub(super) fn address(&self) -> Address {
        Address::new(format!("{}:{}", NodeName::Server(self.ordinal), self.files().port))
    }

    pub(super) fn chunk_address(&self) -> Address {
        chunks::address(self.ordinal)
    }

    /// 0 until it has joined.
    pub(super) fn number(&self) -> ServerId {
        self.files().enrolment.as_ref().map_or(ServerId(0), |enrolment| enrolment.host)
    }

    pub(super) fn is_member(&self) -> bool {
        self.number() != ServerId(0) && !self.files().is_gone
    }

    pub(super) fn is_metadata_member(&self) -> bool {
        self.is_member()
            && self.files().enrolment.as_ref().is_some_and(|enrolment| enrolment.metadata.is_some())
    }

    /// Its own credential, that of its chunk server, and that of its metadata server if it has one.
    pub(super) fn credentials(&self) -> Vec<Credential> {
        let files = self.files();
        let (Some(enrolment), Some((_, chunk))) = (&files.enrolment, &files.chunk) else { return Vec::new() };
        let meta = enrolment.metadata.as_ref().map(|(credential, _)| credential);
        [&enrolment.credential, chunk].into_iter().chain(meta).cloned().collect()
    }

    pub(super) fn description(&self) -> JoiningHost {
        let (name, number) = (format!("node{}", self.ordinal), self.number().0);
        JoiningHost { address: name.clone(), name, rack: self.files().rack.clone(), number }
    }

    /// Repeats all of it after a timeout, as an operator would repeat the command.
    async fn join(&self, env: &Env, token: &Token) -> Result<(), LeaderError> {
        let began = env.true_time();
        let enrolment = hosts::join(env, token, self.nonce, self.description(), CALL_TIMEOUT).await?;
        lock(&self.model).enrolled(token, self.nonce, &enrolment, began);
        let own = env.without_credential();
        own.net().adopt(&enrolment.credential)?;
        let mut leader =
            LeaderRoute::new(&own, enrolment.members.clone(), ChannelConfig::default(), CALL_TIMEOUT);
        let chunk = hosts::add_disk(&mut leader, "data").await?;
        lock(&self.model).numbered(chunk.0, self.nonce);
        let mut files = self.files();
        files.members.set(&enrolment.members.iter().map(Address::as_str).collect::<Vec<_>>());
        (files.enrolment, files.chunk, files.token) = (Some(enrolment), Some(chunk), None);
        Ok(())
    }

    /// Keeps a stored credential fresh.
    fn renew(&self, env: &Env, (servers, members): (Vec<Address>, MemberList), stored: Place) {
        let current = stored(&mut self.files()).expect("the host has joined").clone();
        let leader =
            LeaderRoute::new(env, servers, ChannelConfig::default(), CALL_TIMEOUT).following(members);
        let store = StoredCredential { host: self.clone(), env: env.clone(), place: stored };
        env.spawn("renewal", hosts::keep_renewed(leader, current, RENEWAL_INTERVAL, store));
    }

    pub(super) fn master_key(&self) -> Option<MasterKey> {
        Some(self.files().enrolment.as_ref()?.metadata.as_ref()?.1.clone())
    }

    async fn run_meta(self, env: Env, mut process: MetaProcess) {
        loop {
            let Some(token) = self.files().token.clone() else { break };
            if let Err(LeaderError::Refused(status)) = self.join(&env, &token).await {
                self.files().refusal = Some(status.message);
                return;
            }
        }
        let Some(enrolment) = self.files().enrolment.clone() else { return };
        let Some((credential, master_key)) = enrolment.metadata else { return };
        env.net().adopt(&credential).expect("the credential is valid");
        let address = self.address();
        let nowhere = self.files().is_misconfigured.then(|| Address::new(format!("{NOWHERE}:1")));
        let members = self.files().members.clone();
        let certificates = lock(&self.model).certificates;
        process.config = MetaServerConfig {
            cluster: Some(enrolment.cluster),
            advertise: nowhere.or(Some(address.clone())),
            join: Some(members.get()),
            members,
            master_keys: vec![master_key],
            master_key_file: Some(Arc::new(KeyFile(self.files.clone()))),
            certificates,
            server: enrolment.host,
            address: address.clone(),
            ..process.config
        };
        if self.is_member() {
            self.roster.insert(NodeName::Server(self.ordinal), enrolment.host, address.clone());
        }
        let servers = (vec![address], process.config.members.clone());
        self.renew(&env, servers.clone(), |files| Some(&mut files.enrolment.as_mut()?.metadata.as_mut()?.0));
        self.renew(&env, servers, |files| Some(&mut files.enrolment.as_mut()?.credential));
        process.start(env).await;
    }

    async fn run_chunk(self, env: Env, mut process: ChunkProcess) {
        while self.files().token.is_some() {
            sleep(&env, PAUSE).await;
        }
        let (Some(enrolment), Some((server, credential))) = ({
            let files = self.files();
            (files.enrolment.clone(), files.chunk.clone())
        }) else {
            return;
        };
        env.net().adopt(&credential).expect("the credential is valid");
        if self.is_member() {
            self.roster.insert(NodeName::Chunk(self.ordinal), server, self.chunk_address());
        }
        let config = &mut process.config;
        config.server = server;
        (config.cluster, config.rack) = (Some(enrolment.cluster), self.description().rack);
        (config.metadata, config.members) = (enrolment.members.clone(), self.files().members.clone());
        config.metadata.extend(enrolment.metadata.is_some().then(|| self.address()));
        process.worker_servers = [config.metadata.clone(), config.members.get()].concat();
        let servers = (config.metadata.clone(), config.members.clone());
        self.renew(&env, servers.clone(), |files| Some(&mut files.chunk.as_mut()?.1));
        if enrolment.metadata.is_none() {
            self.renew(&env, servers, |files| Some(&mut files.enrolment.as_mut()?.credential));
        }
        process.start(env).await;
    }
}
