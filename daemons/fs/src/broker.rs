//! What a broker asks of the cluster: its exports, and tokens and credentials for its users.

use crate::Connection;
use mooseng_core::capability::Key;
use mooseng_core::env::{Address, Net};
use mooseng_core::export::Export;
use mooseng_core::id::InodeId;
use mooseng_core::identity::{Credential, IdentityError, Principal, Role};
use mooseng_machine::LogLevel;
use mooseng_net::convert::{self, Malformed};
use mooseng_net::hosts::{self, LeaderError, Token, random_bytes, to_hex};
use mooseng_net::proto::exports::{CheckRootRequest, ExportSecret, ExportsClient, ListExportsRequest};
use mooseng_net::proto::hosts::{CreateTokenRequest, HostsClient, TokenGrant, token_grant};
use mooseng_net::telemetry::list_consoles;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);
/// For a token that this process uses itself.
const OWN_TOKEN_LIFETIME: Duration = Duration::from_secs(60);
/// How often a connection compares its CAs and its age. That needs no call.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// An export that names a broker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BrokeredExport {
    pub export: Export,
    secret: Key,
}

impl BrokeredExport {
    /// As `mooseng export keys` prints it, such as `web.5f1c09ab`.
    pub fn access_key(&self) -> &str {
        self.export.principal.name()
    }

    /// As `mooseng export keys` prints it: 40 hexadecimal digits.
    pub fn secret_key(&self) -> String {
        to_hex(&self.secret.0[..20])
    }
}

impl TryFrom<ExportSecret> for BrokeredExport {
    type Error = Malformed;

    fn try_from(ExportSecret { export, secret }: ExportSecret) -> Result<Self, Malformed> {
        let export = convert::required("export", export)?.try_into()?;
        Ok(Self { export, secret: convert::key("secret", &secret)? })
    }
}

/// Clones share the connection.
#[derive(Clone)]
pub struct Broker {
    connection: Connection,
    principal: Principal,
    nonces: Arc<AtomicU64>,
}

fn malformed(error: impl std::fmt::Display) -> LeaderError {
    IdentityError(format!("the leader's reply is malformed: {error}")).into()
}

impl Broker {
    /// Fails unless the connection has the credential of a broker.
    pub fn new(connection: Connection) -> Result<Self, IdentityError> {
        match connection.env().net().identity() {
            Some(own) if own.principal.role() == Role::Broker => {
                Ok(Self { connection, principal: own.principal, nonces: Arc::default() })
            }
            _ => Err(IdentityError::new(
                "credential: is not a broker's; get one with `mooseng token create broker/NAME`",
            )),
        }
    }

    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// The principal under which a user signs in, such as `reader/anna.sso`.
    pub fn user(&self, role: Role, name: &str) -> Result<Principal, IdentityError> {
        Principal::new(role, &format!("{name}.{}", self.principal.name()))
    }

    /// All exports that name this broker, and are not revoked.
    pub async fn exports(&self) -> Result<Vec<BrokeredExport>, LeaderError> {
        let mut leader = self.connection.leader();
        let mut all = Vec::<BrokeredExport>::new();
        loop {
            let after = all.last().map(|last| last.export.principal.to_string()).unwrap_or_default();
            let request = &ListExportsRequest { after };
            let list =
                |channel, end| async move { ExportsClient::new(channel).list_secrets(request, end).await };
            let page = leader.call(list).await?.exports;
            if page.is_empty() {
                return Ok(all);
            }
            for listed in page {
                all.push(listed.try_into().map_err(malformed)?);
            }
        }
    }

    /// Is this directory the root of an export, a snapshot or a schedule?
    pub async fn is_root(&self, directory: InodeId) -> Result<bool, LeaderError> {
        let request = &CheckRootRequest { directory: directory.raw() };
        let check = |channel, end| async move { ExportsClient::new(channel).check_root(request, end).await };
        Ok(self.connection.leader().call(check).await?.is_root)
    }

    /// The URLs of the running consoles.
    pub async fn consoles(&self) -> Result<Vec<String>, LeaderError> {
        let consoles = self.connection.leader().call(list_consoles).await?;
        Ok(consoles.into_iter().map(|console| console.url).collect())
    }

    /// A token for an export or a [user](Self::user). It works once, within `lifetime`, which is at most an hour.
    pub async fn token(&self, user: &Principal, lifetime: Duration) -> Result<Token, LeaderError> {
        let grant = Some(TokenGrant { kind: Some(token_grant::Kind::Client(user.to_string())) });
        let lifetime_ms = lifetime.as_millis() as u64;
        let request = &CreateTokenRequest { grant, uses: 1, lifetime_ms, may: Vec::new() };
        let create = |channel, end| async move { HostsClient::new(channel).create_token(request, end).await };
        self.connection.leader().call(create).await?.token.parse().map_err(malformed)
    }

    /// A credential of 8 hours.
    pub async fn credential(&self, user: &Principal) -> Result<Credential, LeaderError> {
        let env = self.connection.env();
        let mut token = self.token(user, OWN_TOKEN_LIFETIME).await?;
        // This host may reach the servers only at the addresses that it was given.
        let advertised = std::mem::replace(&mut token.servers, self.connection.servers());
        let further: Vec<Address> =
            advertised.into_iter().filter(|one| !token.servers.contains(one)).collect();
        token.servers.extend(further);
        let nonce = random_bytes(&mut env.rng("brokered nonce", self.nonces.fetch_add(1, Ordering::Relaxed)));
        Ok(hosts::redeem(env, &token, nonce, Some(user.role()), TIMEOUT).await?.credential)
    }

    /// A connection as an export or a user. While a clone of it exists, it gets a new credential in time.
    pub async fn connect(&self, user: &Principal) -> Result<Connection, LeaderError> {
        let credential = self.credential(user).await?;
        let connection = self.connection.acting_as(&credential)?;
        let task = tokio::spawn(self.clone().keep_certified(connection.clone()));
        Ok(connection.owning(task.abort_handle()))
    }

    /// Replaces the credential after a third of its time, and at each step of a rotation of the CA.
    async fn keep_certified(self, connection: Connection) {
        let env = self.connection.env();
        let mut authorities = env.net().authorities();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let Some(own) = connection.env().net().identity() else { return };
            let current = env.net().authorities();
            if current == authorities && !hosts::is_due(own.validity, env.clock().wall()) {
                continue;
            }
            match self.credential(&own.principal).await.and_then(|new| Ok(connection.adopt(&new)?)) {
                Ok(()) => authorities = current,
                Err(error) => {
                    env.log(
                        LogLevel::Warning,
                        format!("no new certificate of {} yet: {error}", own.principal),
                    );
                    tokio::time::sleep(TIMEOUT).await;
                }
            }
        }
    }
}
