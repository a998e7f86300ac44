//! The first state of a cluster: its CA, its first hosts with their credentials, and a token for further ones.

use crate::{CertificateConfig, FormatConfig, MetaServerError, format};
use mooseng_core::env::{Address, Env, Secrets};
use mooseng_core::id::{ClusterId, GroupId, ReplicaId, ServerId};
use mooseng_core::identity::{
    CertificateAuthority, Credential, IdentityError, MasterKey, Principal, Validity,
};
use mooseng_core::key::KeyName;
use mooseng_core::random::Rng;
use mooseng_meta_state::hosts::{self, AuthorityRecord, Grant, HostCommand, HostRefusal, NewHost};
use mooseng_meta_state::keys::KeyCommand;
use mooseng_meta_state::{State, StateConfig};
use mooseng_net::hosts::{Token, TokenSecret, random_bytes};
use mooseng_storage::JournalConfig;
use std::time::Duration;

pub(super) const AUTHORITY_LIFETIME: Duration = Duration::from_secs(100 * 365 * 86_400);

/// A cluster that exists only in memory so far.
pub struct Founding {
    pub cluster: ClusterId,
    pub master_key: MasterKey,
    pub authority: CertificateAuthority,
    env: Env,
    rng: Secrets,
    certificates: CertificateConfig,
    /// The state of the root group.
    state: State,
    groups: u16,
    voters: Vec<(ReplicaId, ServerId, Address)>,
}

impl From<IdentityError> for MetaServerError {
    fn from(error: IdentityError) -> Self {
        Self(error.0)
    }
}

impl From<HostRefusal> for MetaServerError {
    fn from(refusal: HostRefusal) -> Self {
        Self(refusal.to_string())
    }
}

impl Founding {
    /// Draws the cluster's ID, its master key and its CA. It has 1 to 4,096 `groups`.
    pub fn new(
        env: &Env,
        state: StateConfig,
        certificates: CertificateConfig,
        groups: u16,
    ) -> Result<Self, MetaServerError> {
        let mut rng = env.secrets("founding");
        let (cluster, master_key) = (ClusterId(rng.between(1, u64::MAX)), MasterKey(random_bytes(&mut rng)));
        let claims = certificates.claims(Principal::meta(ServerId(1)), env.clock().wall(), &mut rng);
        let start = claims.validity.not_before;
        let authority =
            env.authority().create_authority(cluster, Validity::starting(start, AUTHORITY_LIFETIME))?;
        let sealed_key = env.authority().seal(&master_key, &authority.key.0)?;
        let mut state = State::of_group(state, GroupId::ROOT, groups);
        state
            .hosts
            .found_authority(AuthorityRecord { certificate: authority.certificate.clone(), sealed_key });
        Ok(Self {
            cluster,
            master_key,
            authority,
            env: env.clone(),
            rng,
            certificates,
            state,
            groups,
            voters: Vec::new(),
        })
    }

    /// Adds a host, and returns its number and its own principal. With `metadata`, it is a voter at that address.
    pub fn add_host(
        &mut self,
        host: &NewHost,
        metadata: Option<Address>,
    ) -> Result<(ServerId, Principal), MetaServerError> {
        let number = hosts::add_host(&mut self.state, host, metadata.is_some(), random_bytes(&mut self.rng))?;
        self.voters.extend(metadata.map(|address| (ReplicaId(number.0), number, address)));
        Ok((number, self.state.hosts.get(number).expect("the host was added").principal(number)))
    }

    /// Returns the number of the disk's chunk server.
    pub fn add_disk(&mut self, host: ServerId, name: &str) -> Result<ServerId, MetaServerError> {
        Ok(hosts::add_disk(&mut self.state, host, &hosts::check_name(name)?)?)
    }

    /// Creates the key `default`, so that no data are ever stored without a key.
    pub fn encrypt(&mut self) -> Result<(), MetaServerError> {
        let stored = std::slice::from_ref(&self.master_key);
        let command = KeyCommand::draw(&self.state, self.env.authority(), stored, KeyName::default(), None)?;
        let time = self.env.clock().wall();
        self.state.apply_keys(time, &command);
        let version =
            self.state.keys.key_after(&KeyName::default(), None).expect("a new cluster has space for a key");
        self.state.apply_keys(time, &KeyCommand::Activate { version, rewrites: false });
        Ok(())
    }

    /// Creates a token for further hosts with a metadata server.
    pub fn add_token(&mut self, uses: u32, lifetime: Duration) -> Result<Token, MetaServerError> {
        let secret = TokenSecret(random_bytes(&mut self.rng));
        let command = HostCommand::CreateToken {
            hash: secret.hash(),
            grant: Grant::Hosts { metadata: true },
            uses,
            lifetime,
        };
        hosts::execute(&mut self.state, self.env.clock().wall(), &command)?;
        let servers = self.voters.iter().map(|(.., address)| address.clone()).collect();
        Ok(Token {
            authority: self.env.authority().fingerprint(&self.authority.certificate),
            secret,
            servers,
        })
    }

    pub fn issue(&mut self, principal: Principal) -> Result<Credential, MetaServerError> {
        let claims = self.certificates.claims(principal, self.env.clock().wall(), &mut self.rng);
        Ok(self.env.authority().issue(&self.authority, &claims)?)
    }

    /// Writes a voter's first replicas to the disk of `target`. All voters must be written before any starts.
    pub async fn write(
        &self,
        target: Env,
        server: ServerId,
        journal: JournalConfig,
    ) -> Result<(), MetaServerError> {
        let (cluster, voters, state) = (self.cluster, self.voters.clone(), *self.state.config());
        let config = FormatConfig { cluster, server, voters, state, journal };
        let others = (2..=u64::from(self.groups)).map(GroupId);
        let others = others.map(|group| {
            let mut state = State::of_group(state, group, self.groups);
            state.inherit_keys(&self.state);
            (group, state)
        });
        let states = [(GroupId::ROOT, self.state.clone())].into_iter().chain(others).collect();
        format::format_with(target, config, states).await
    }
}
