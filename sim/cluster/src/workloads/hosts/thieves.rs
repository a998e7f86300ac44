//! Callers that must be refused: holders of spent, expired and forged tokens, and removed hosts.

use super::actions::HOUR;
use super::{Checked, HostsRun};
use futures::future::join_all;
use mooseng_core::env::{Address, timeout};
use mooseng_core::id::GroupId;
use mooseng_core::identity::{Credential, Principal, Role};
use mooseng_meta_state::hosts::Grant;
use mooseng_net::hosts::{self, Token, TokenSecret, random_bytes};
use mooseng_net::proto::chunk::{ChunkClient, ChunkStatusRequest};
use mooseng_net::proto::cluster::{ClusterClient, StatusRequest};
use mooseng_net::proto::hosts::revoke_identity_request::Subject;
use mooseng_net::proto::hosts::{HostsClient, JoiningHost, RevokeIdentityRequest};
use mooseng_net::rpc::{Channel, ChannelConfig};
use mooseng_sim_machine::{Fault, Simulated, lock};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(20);
const SECOND: Duration = Duration::from_secs(1);

impl HostsRun<'_, '_> {
    /// Lets several callers use a token at once, each with its own nonce. Returns how many succeed.
    pub(super) fn use_token(
        &mut self,
        token: &Token,
        callers: usize,
        host: Option<JoiningHost>,
    ) -> Checked<usize> {
        let token = Token { servers: self.addresses(), ..token.clone() };
        let attempt = |_| {
            let (env, model) =
                (self.cluster.sim.env(self.own.client).without_credential(), self.own.model.clone());
            let (token, host, nonce) = (token.clone(), host.clone(), random_bytes(&mut self.own.rng));
            async move {
                let began = env.true_time();
                let enrolment = match host {
                    Some(host) => hosts::join(&env, &token, nonce, host, TIMEOUT).await,
                    None => hosts::redeem(&env, &token, nonce, Some(Role::Mount), TIMEOUT).await,
                };
                enrolment.map(|enrolment| lock(&model).enrolled(&token, nonce, &enrolment, began))
            }
        };
        let attempts = join_all((0..callers).map(attempt));
        Ok(self.finish(attempts)?.iter().flatten().count())
    }

    /// Three mounts race for one use. Returns that token, and one that expires unused.
    pub(super) fn race_for_tokens(&mut self) -> Checked<[Token; 2]> {
        let grant = Grant::Client("mount/laptop.1".parse().expect("a valid name"));
        let token = self.token(&grant, HOUR)?;
        let winners = self.use_token(&token, 3, None)?;
        self.ensure(winners == 1, "progress", || "no mount could use a token".into())?;
        Ok([token, self.token(&grant, SECOND)?])
    }

    /// The model reports each success.
    pub(super) fn steal(&mut self) -> Checked {
        let for_hosts = &self.own.host_token.clone().expect("the cluster is formed");
        let forged = Token { secret: TokenSecret(random_bytes(&mut self.own.rng)), ..for_hosts.clone() };
        let thief =
            JoiningHost { name: "thief".into(), rack: "z".into(), address: "thief".into(), number: 0 };
        for token in [for_hosts, &forged] {
            self.use_token(token, 1, Some(thief.clone()))?;
        }
        for token in &self.own.mount_tokens.clone() {
            self.use_token(token, 1, None)?;
        }
        // A new token deletes the expired ones, so try one that has only just expired.
        let token = self.token(&Grant::Client("mount/late.2".parse().expect("a valid name")), SECOND / 10)?;
        self.pause(super::model::CLOCK_ERROR_MAX + SECOND / 5)?;
        self.use_token(&token, 1, None).map(drop)
    }

    /// Calls every server of every member. Returns whether each has replied.
    fn call_all(&mut self, principal: Principal) -> Checked<Vec<bool>> {
        let (env, chunks) = (self.acting_as(principal), self.members());
        let targets = self.addresses().into_iter().map(|address| (address, true));
        let targets = targets.chain(chunks.iter().map(|host| (host.chunk_address(), false)));
        let calls = join_all(targets.map(|(address, is_meta)| {
            let (channel, end) =
                (Channel::new(&env, address, ChannelConfig::default()), env.clock().now() + SECOND);
            async move {
                match is_meta {
                    true => ClusterClient::new(channel).status(&StatusRequest {}, end).await.is_ok(),
                    false => {
                        ChunkClient::new(channel).status(&ChunkStatusRequest { server: 0 }, end).await.is_ok()
                    }
                }
            }
        }));
        self.finish(calls)
    }

    /// The addresses of all servers that run on members.
    pub(super) fn running_servers(&self) -> Vec<Address> {
        let hosts =
            self.own.hosts.iter().filter(|host| host.is_member() && self.cluster.sim.is_up(host.chunk));
        let meta = hosts.clone().filter(|host| host.is_metadata_member()).map(super::Host::address);
        meta.chain(hosts.map(super::Host::chunk_address)).collect()
    }

    /// The running servers with which this credential completes a handshake.
    pub(super) fn accepting(&mut self, credential: &Credential) -> Checked<Vec<Address>> {
        let env = self.cluster.sim.env(self.own.client).without_credential();
        env.net().adopt(credential).expect("the credential is valid");
        let attempts = join_all(self.running_servers().into_iter().map(|address| {
            let env = env.clone();
            async move {
                let attempt = timeout(&env, 2 * SECOND, env.net().connect(&address)).await;
                matches!(attempt, Ok(Ok(_))).then(|| address.clone())
            }
        }));
        Ok(self.finish(attempts)?.into_iter().flatten().collect())
    }

    /// A server whose disk hangs applies no revocation, and must still obey it.
    pub(super) fn revoke_beside_hung_disk(&mut self) -> Checked {
        if !self.cluster.plan.seed.is_multiple_of(4) {
            return Ok(());
        }
        let voters = self.wait_for_voters()?;
        let leader = self.leader_node(GroupId::ROOT);
        let follower =
            self.members().into_iter().find(|host| host.is_metadata_member() && Some(host.meta) != leader);
        let Some(follower) = follower.filter(|_| voters.len() >= 3) else { return Ok(()) };
        let node = self.cluster.sim.control().name(follower.meta).to_string();
        self.cluster.inject(&Fault::DiskStall { node, for_ms: 2_000 });
        let principal: Principal = "reader/stolen".parse().expect("a valid name");
        let request =
            RevokeIdentityRequest { subject: Some(Subject::Principal(principal.to_string())), force: true };
        let mut leader = self.route(&self.operator(), TIMEOUT);
        let revoked = self.finish(async move {
            let request = &request;
            leader
                    .call(|channel, end| async move {
                        HostsClient::new(channel).revoke_identity(request, end).await
                    })
                    .await
        })?;
        self.ensure(revoked.is_ok(), "progress", || format!("a revocation fails: {revoked:?}"))?;
        self.pause(SECOND)?;
        let replies = self.call_all(principal.clone())?;
        self.ensure(!replies.contains(&true), "removed", || {
            format!("servers reply to {principal}: {replies:?}")
        })?;
        self.pause(SECOND)
    }

    /// Removed hosts get new certificates here, so that expiry hides nothing.
    pub(super) fn check_removed(&mut self) -> Checked {
        self.pause(SECOND)?;
        self.wait(|run| match run.call_all("reader/probe".parse().expect("a valid name")) {
            Ok(replies) if replies.contains(&false) => Err(format!("not all servers reply: {replies:?}")),
            _ => Ok(()),
        })?;
        let removed: Vec<_> = self.own.hosts.iter().filter(|host| host.files().is_gone).cloned().collect();
        for credential in removed.iter().flat_map(super::Host::credentials) {
            let claims = self.cluster.sim.env(self.own.client).authority().read(&credential.certificate);
            let principal = claims.expect("a valid certificate").principal;
            let (mut leader, subject) =
                (self.route(&self.acting_as(principal.clone()), SECOND / 4), principal.clone());
            let renewed = self
                .finish(async move { hosts::renew(&mut leader, &subject, &credential.authorities).await })?;
            self.ensure(renewed.is_err(), "removed", || format!("{principal} has renewed its certificate"))?;
            let replies = self.call_all(principal.clone())?;
            self.ensure(!replies.contains(&true), "removed", || {
                format!("servers reply to {principal}: {replies:?}")
            })?;
        }
        for host in removed {
            let token = self.try_token(&Grant::Readmission(host.number()), HOUR)?;
            self.ensure(token.is_err(), "removed", || format!("{} may join again", host.number()))?;
        }
        Ok(())
    }
}
