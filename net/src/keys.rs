//! Calls the `Keys` service of whichever metadata server leads. A change of the leader repeats no effect.

use crate::hosts::{LeaderError, LeaderRoute};
use crate::proto::keys::{
    AddKeyVersionRequest, DestroyKeyVersionsRequest, ForgetMasterKeysRequest, KeyReport, KeyUse,
    KeyVersionStatus, KeysClient, ListKeysRequest,
};
use crate::rpc::{CallError, Code, Status};
use mooseng_core::key::{KeyName, KeyVersion};
use mooseng_core::time::Instant;

pub struct KeyClient {
    route: LeaderRoute,
}

impl KeyClient {
    pub fn new(route: LeaderRoute) -> Self {
        Self { route }
    }

    pub async fn list(&mut self) -> Result<KeyReport, LeaderError> {
        self.call(|client, deadline| async move { client.list_keys(&ListKeysRequest {}, deadline).await })
            .await
    }

    /// Returns the key's current version, also if the key exists already.
    pub async fn create(&mut self, name: &KeyName) -> Result<KeyVersion, LeaderError> {
        self.add(&AddKeyVersionRequest { name: name.to_string(), previous: 0, rewrite: false }).await
    }

    /// Returns the new version.
    pub async fn rotate(&mut self, name: &KeyName, rewrite: bool) -> Result<KeyVersion, LeaderError> {
        let previous = self.list().await?.versions_of(name).map(|status| status.version).max();
        let previous = previous.ok_or_else(|| LeaderError::Refused(unknown_key(name)))?;
        self.add(&AddKeyVersionRequest { name: name.to_string(), previous, rewrite }).await
    }

    pub async fn destroy(&mut self, versions: &[KeyVersion], erase: bool) -> Result<(), LeaderError> {
        let versions = versions.iter().map(|version| version.to_raw()).collect();
        let request = &DestroyKeyVersionsRequest { versions, erase };
        self.call(|client, deadline| async move { client.destroy_key_versions(request, deadline).await })
            .await?;
        Ok(())
    }

    pub async fn forget_master_keys(&mut self) -> Result<(), LeaderError> {
        let request = &ForgetMasterKeysRequest {};
        self.call(|client, deadline| async move { client.forget_master_keys(request, deadline).await })
            .await?;
        Ok(())
    }

    async fn add(&mut self, request: &AddKeyVersionRequest) -> Result<KeyVersion, LeaderError> {
        let reply =
            self.call(|client, deadline| async move { client.add_key_version(request, deadline).await });
        KeyVersion::from_raw(reply.await?.version)
            .ok_or_else(|| LeaderError::Refused(Status::new(Code::Internal, "the reply names no version")))
    }

    async fn call<T, F: Future<Output = Result<T, CallError>>>(
        &mut self,
        call: impl Fn(KeysClient, Instant) -> F,
    ) -> Result<T, LeaderError> {
        self.route.call(|channel, deadline| call(KeysClient::new(channel), deadline)).await
    }
}

pub fn unknown_key(name: &KeyName) -> Status {
    Status::new(Code::Invalid, format!("name: there is no key {name}; see `mooseng security key ls`"))
}

impl KeyReport {
    pub fn versions_of<'a>(&'a self, name: &'a KeyName) -> impl Iterator<Item = &'a KeyVersionStatus> {
        self.versions.iter().filter(move |status| status.name == name.as_str())
    }
}

impl KeyUse {
    pub fn include(&mut self, other: Self) {
        self.slices = self.slices.saturating_add(other.slices);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.held_slices = self.held_slices.saturating_add(other.held_slices);
    }
}
