//! Keeps the export's credential in a Secret, from which the nodes copy it.

use super::api_failure;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{ObjectMeta, Patch, PatchParams, PostParams};
use kube::{Api, Client};
use mooseng_core::env::Address;
use mooseng_core::identity::{Credential, Role};
use mooseng_fs::{Connection, credentials};
use mooseng_machine::{RealEnv, stderr};
use mooseng_net::hosts::{self, CredentialStore, Token, from_hex, random_bytes, to_hex};
use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

const CREDENTIAL: &str = "mount.pem";
/// Stored before a token is used, so that the cluster recognizes a repetition.
const NONCE: &str = "nonce";
/// The hash of the token from which the credential came.
const REDEEMED: &str = "redeemed";
const REDEEM_TIMEOUT: Duration = Duration::from_secs(30);

type Data = BTreeMap<String, ByteString>;

struct SecretStore {
    api: Api<Secret>,
    name: String,
}

/// Redeems the token unless that was done before, and keeps the credential renewed.
pub async fn connect(
    env: &RealEnv,
    client: Client,
    name: String,
    token: Option<Token>,
) -> Result<Connection, Box<dyn Error>> {
    let store = SecretStore { api: Api::default_namespaced(client), name };
    if let Some(token) = token
        && let Err(error) = store.redeem(env, &token).await
    {
        if !store.read().await?.contains_key(CREDENTIAL) {
            return Err(format!("token: {error}").into());
        }
        stderr::log(format_args!("warning: token: {error}; the earlier credential stays in use"));
    }
    let text = store.read().await?.remove(CREDENTIAL).unwrap_or_default().0;
    let credential = credentials::decode(&text).ok_or_else(|| {
        format!(
            "token: the Secret {} has no credential; pass a token from `mooseng export create`",
            store.name
        )
    })?;
    let connection =
        Connection::from_credential(env, &credential, credentials::decode_servers(&text)).await?;
    let renewed = Renewed { store, connection: connection.clone() };
    Ok(connection.renewing(credential, renewed))
}

impl SecretStore {
    async fn redeem(&self, env: &RealEnv, token: &Token) -> Result<(), Box<dyn Error>> {
        let hash = ByteString(to_hex(&token.secret.hash()).into());
        let data = self.read().await?;
        if data.get(REDEEMED) == Some(&hash) && data.contains_key(CREDENTIAL) {
            return Ok(());
        }
        let saved = data.get(NONCE).and_then(|text| from_hex(str::from_utf8(&text.0).ok()?));
        let nonce = saved.unwrap_or_else(|| random_bytes(&mut env.rng("nonce", 0)));
        self.write([(NONCE.to_owned(), ByteString(to_hex(&nonce).into()))].into()).await?;
        let enrolment = hosts::redeem(env, token, nonce, Some(Role::Mount), REDEEM_TIMEOUT).await?;
        let mut data = credential_data(&enrolment.credential, &enrolment.members);
        data.insert(REDEEMED.to_owned(), hash);
        Ok(self.write(data).await?)
    }

    async fn read(&self) -> Result<Data, String> {
        let secret = self.api.get_opt(&self.name).await.map_err(line)?;
        Ok(secret.and_then(|secret| secret.data).unwrap_or_default())
    }

    /// Keeps the other keys.
    async fn write(&self, data: Data) -> Result<(), String> {
        let metadata = ObjectMeta { name: Some(self.name.clone()), ..ObjectMeta::default() };
        let secret = Secret { metadata, data: Some(data), ..Secret::default() };
        let written = match self.api.patch(&self.name, &PatchParams::default(), &Patch::Merge(&secret)).await
        {
            Err(kube::Error::Api(status)) if status.is_not_found() => {
                self.api.create(&PostParams::default(), &secret).await
            }
            patched => patched,
        };
        written.map(drop).map_err(line)
    }
}

struct Renewed {
    store: SecretStore,
    connection: Connection,
}

impl CredentialStore for Renewed {
    /// Also saves new addresses of the metadata servers, which the next start of any pod may need.
    async fn load(&self) -> Option<Credential> {
        let text = self.store.read().await.ok()?.remove(CREDENTIAL)?.0;
        let credential = credentials::decode(&text)?;
        if credentials::decode_servers(&text) != self.connection.servers() {
            self.save(credential.clone()).await.ok()?;
        }
        Some(credential)
    }

    async fn save(&self, credential: Credential) -> Result<(), String> {
        self.store.write(credential_data(&credential, &self.connection.servers())).await
    }
}

fn credential_data(credential: &Credential, servers: &[Address]) -> Data {
    [(CREDENTIAL.to_owned(), ByteString(credentials::encode_with_servers(credential, servers).into()))].into()
}

fn line(error: kube::Error) -> String {
    api_failure(error).message().to_owned()
}
