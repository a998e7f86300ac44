//! The processes of one host: `node join`, its metadata server and its chunk server, each with its renewals.

use super::Shared;
use super::model::{CLOCK_ERROR_MAX, Model, NOWHERE};
use crate::lock;
use crate::machine::{NodeConfig, NodeId, Sim, Simulated};
use crate::plan::{NodeName, WIRE_VERSION};
use mooseng_chunk::ChunkServerConfig;
use mooseng_core::env::{Address, Authority, Env, Net, sleep};
use mooseng_core::id::{GroupId, ServerId};
use mooseng_core::identity::{Credential, MasterKey};
use mooseng_core::random::Rng;
use mooseng_meta::files::FileServiceHandle;
use mooseng_meta::server::{self, CertificateConfig, MasterKeyStore, MetaServerConfig, Tap};
use mooseng_net::hosts::{self, CredentialStore, Enrolment, LeaderError, LeaderRoute, Token, random_bytes};
use mooseng_net::proto::hosts::JoiningHost;
use mooseng_net::rpc::ChannelConfig;
use mooseng_net::rpc::route::MemberList;
use mooseng_storage::JournalConfig;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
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
    pub(super) handle: Option<FileServiceHandle>,
    /// The replicas of the groups other than the root.
    pub(super) other_handles: BTreeMap<GroupId, FileServiceHandle>,
}

#[derive(Clone)]
pub(super) struct Host {
    pub(super) meta: NodeId,
    pub(super) chunk: NodeId,
    pub(super) nonce: [u8; 16],
    /// As in the names of its nodes. The cluster numbers hosts in the order of their joining.
    ordinal: u32,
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

pub(super) fn journal() -> JournalConfig {
    JournalConfig { segment_bytes: 256 << 10, batch_bytes_max: 64 << 10, ..JournalConfig::default() }
}

impl Host {
    /// Adds the nodes of a host, without starting them.
    pub(super) fn install(sim: &mut Sim, ordinal: u32, model: &Shared<Model>, rng: &mut impl Rng) -> Self {
        let [meta, chunk] = [NodeName::Server(ordinal), NodeName::Chunk(ordinal)].map(|name| {
            let node = sim.add_node(&name.to_string(), NodeConfig { wire_version: WIRE_VERSION });
            sim.install_credential(node, None);
            node
        });
        let files = HostFiles {
            rack: (*rng.pick(&["a", "a", "b", "c"])).to_owned(),
            port: 9421,
            ..HostFiles::default()
        };
        let files = Arc::new(Mutex::new(files));
        let host = Self { meta, chunk, nonce: random_bytes(rng), ordinal, files, model: model.clone() };
        host.reinstall(sim);
        host
    }

    /// Sets the programs that the nodes run when they start.
    pub(super) fn reinstall(&self, sim: &mut Sim) {
        let (for_meta, for_chunk) = (self.clone(), self.clone());
        sim.install(self.meta, move |env| for_meta.clone().run_meta(env));
        sim.install(self.chunk, move |env| for_chunk.clone().run_chunk(env));
    }

    pub(super) fn files(&self) -> MutexGuard<'_, HostFiles> {
        lock(&self.files)
    }

    pub(super) fn address(&self) -> Address {
        Address::new(format!("{}:{}", NodeName::Server(self.ordinal), self.files().port))
    }

    pub(super) fn chunk_address(&self) -> Address {
        Address::new(format!("{}:9431", NodeName::Chunk(self.ordinal)))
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
        lock(&self.model).enrolled(token, self.nonce, &enrolment, began, env.true_time());
        let own = env.without_credential();
        own.net().adopt(&enrolment.credential)?;
        let mut leader =
            LeaderRoute::new(&own, enrolment.members.clone(), ChannelConfig::default(), CALL_TIMEOUT);
        let chunk = hosts::add_disk(&mut leader, "data").await?;
        lock(&self.model).numbered(chunk.0, self.nonce, env.true_time());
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

    fn master_key_store(&self) -> MasterKeyStore {
        let files = self.files.clone();
        MasterKeyStore::new(move |key| {
            let mut files = lock(&files);
            let metadata = files.enrolment.as_mut().and_then(|enrolment| enrolment.metadata.as_mut());
            metadata.expect("the host has a metadata server").1 = key;
            std::future::ready(Ok(()))
        })
    }

    async fn run_meta(self, env: Env) {
        self.files().handle = None;
        self.files().other_handles.clear();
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
        let (address, files) = (self.address(), self.files.clone());
        let nowhere = self.files().is_misconfigured.then(|| Address::new(format!("{NOWHERE}:1")));
        let members = self.files().members.clone();
        let certificates = lock(&self.model).certificates;
        let mut config = MetaServerConfig {
            cluster: Some(enrolment.cluster),
            advertise: nowhere.or(Some(address.clone())),
            join: Some(members.get()),
            members,
            master_key: Some(master_key),
            master_key_store: Some(self.master_key_store()),
            certificates,
            journal: journal(),
            tap: Tap::new(move |group, handle, _| match group {
                GroupId::ROOT => lock(&files).handle = Some(handle),
                _ => drop(lock(&files).other_handles.insert(group, handle)),
            }),
            ..MetaServerConfig::new(enrolment.host, address.clone())
        };
        (config.driver.snapshot_every_entries, config.driver.log_trailing_entries) = (12, 6);
        let servers = (vec![address], config.members.clone());
        self.renew(&env, servers.clone(), |files| Some(&mut files.enrolment.as_mut()?.metadata.as_mut()?.0));
        self.renew(&env, servers, |files| Some(&mut files.enrolment.as_mut()?.credential));
        if lock(&self.model).has_groups {
            config.groups = server::stored_groups(&env).await.expect("this scenario has no disk errors");
        }
        if let Err(error) = server::run(env.clone(), config).await {
            env.halt(error.to_string());
        }
    }

    async fn run_chunk(self, env: Env) {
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
        let mut config = ChunkServerConfig::new(server, self.chunk_address());
        config.repair_share_percent = 100;
        (config.cluster, config.rack) = (Some(enrolment.cluster), self.description().rack);
        (config.metadata, config.members) = (enrolment.members.clone(), self.files().members.clone());
        config.metadata.extend(enrolment.metadata.is_some().then(|| self.address()));
        (config.store.segment_bytes, config.store.small_bytes_max) = (256 << 10, 16 << 10);
        let servers = (config.metadata.clone(), config.members.clone());
        self.renew(&env, servers.clone(), |files| Some(&mut files.chunk.as_mut()?.1));
        if enrolment.metadata.is_none() {
            self.renew(&env, servers, |files| Some(&mut files.enrolment.as_mut()?.credential));
        }
        if let Err(error) = mooseng_chunk::run(env.clone(), config).await {
            env.halt(error.to_string());
        }
    }
}
