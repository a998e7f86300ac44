//! The operator replaces the CA while servers crash and a client follows slowly. A thief has the old CA, the old master
//! key, a token and open connections.

use super::actions::HOUR;
use super::host::{CERTIFICATES, Host};
use super::{Checked, HostsRun, STEP_MAX, Shared};
use futures::future::join_all;
use mooseng_core::env::{Address, Env};
use mooseng_core::id::GroupId;
use mooseng_core::identity::{CertificateAuthority, Credential, MasterKey};
use mooseng_core::random::Rng;
use mooseng_core::sync::Mutex;
use mooseng_meta_server::CertificateConfig;
use mooseng_meta_state::hosts::{Grant, RotationStage};
use mooseng_meta_state::keys::Keyring;
use mooseng_net::hosts::{self, CredentialStore, Token};
use mooseng_net::proto::chunk::{ChunkClient, ChunkStatusRequest};
use mooseng_net::proto::cluster::{ClusterClient, StatusRequest};
use mooseng_net::proto::hosts::{HostsClient, RotateAuthorityRequest, RotationStatusRequest};
use mooseng_net::rpc::{Channel, ChannelConfig};
use mooseng_sim_machine::{Fault, Simulated, lock};
use std::sync::Arc;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
/// The servers can complete a step within this time.
const CLIENT_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Clone)]
struct ClientFile(Shared<Credential>);

impl CredentialStore for ClientFile {
    async fn load(&self) -> Option<Credential> {
        Some(lock(&self.0).clone())
    }

    async fn save(&self, credential: Credential) -> Result<(), String> {
        *lock(&self.0) = credential;
        Ok(())
    }
}

struct Thief {
    env: Env,
    credential: Credential,
    master_key: MasterKey,
    token: Token,
    /// Each with whether it leads to a metadata server.
    channels: Vec<(Channel, bool)>,
}

impl HostsRun<'_, '_> {
    pub(super) fn rotate(&mut self) -> Checked {
        let (client, thief) = (self.start_client(), self.start_thief()?);
        let members = self.members();
        let absent = self.own.rng.chance(300_000).then(|| self.own.rng.pick(&members).clone());
        absent.iter().for_each(|host| self.switch_off(host));
        let delay = Duration::from_millis(self.own.rng.below(3_000));
        self.pause(delay)?;
        self.request_rotation(false)?;
        if let Some(host) = &absent {
            self.check_awaited(host)?;
            self.request_rotation(true)?;
        }
        let stages = &RotationStage::ALL[1..];
        let crashing = *self.own.rng.pick(stages);
        for stage in stages {
            // A forced rotation may skip a member that has crashed, but no fault here lasts that long.
            if *stage == crashing || self.own.rng.chance(500_000) {
                self.crash(&members, *stage == crashing)?;
            }
            self.wait(|run| match run.leader()?.1.hosts.rotation_stage() {
                found if found == *stage => Err(format!("the rotation is still {found:?}")),
                _ => Ok(()),
            })?;
        }
        let authority = self.check_master_keys(absent.as_ref(), &thief)?;
        let running =
            members.iter().filter(|host| !self.cluster.sim.is_dead(host.chunk)).flat_map(Host::credentials);
        for credential in running.chain([lock(&client.0).clone()]).collect::<Vec<_>>() {
            self.ensure(credential.authorities == [authority.certificate.clone()], "rotation", || {
                format!("{:?} trusts {:?}", credential.certificate, credential.authorities)
            })?;
        }
        self.check_thief(thief, &authority)?;
        self.cluster.sim.use_authority(authority);
        if let Some(host) = absent {
            let token = self.token(&Grant::Readmission(host.number()), HOUR)?;
            host.files().token = Some(token);
            self.cluster.sim.revive(host.meta);
            self.cluster.sim.revive(host.chunk);
        }
        self.wait_for_voters().map(drop)
    }

    fn issue(&mut self, principal: &str) -> (Env, Credential) {
        let env = self.cluster.sim.env(self.own.client).without_credential();
        let principal = principal.parse().expect("a valid name");
        let lasting = CertificateConfig { client_lifetime: HOUR, ..CERTIFICATES };
        let claims = lasting.claims(principal, env.clock().wall(), &mut self.own.rng);
        let authority = &self.cluster.sim.certificate_authority();
        let credential = env.authority().issue(authority, &claims).expect("the CA is valid");
        env.net().adopt(&credential).expect("the credential is valid");
        (env, credential)
    }

    fn start_client(&mut self) -> ClientFile {
        let (env, credential) = self.issue("operator/anna");
        let (leader, file) =
            (self.route(&env, 2 * SECOND), ClientFile(Arc::new(Mutex::new(credential.clone()))));
        self.cluster.sim.spawn(
            self.own.client,
            "client",
            hosts::keep_renewed(leader, credential, CLIENT_INTERVAL, file.clone()),
        );
        file
    }

    fn start_thief(&mut self) -> Checked<Thief> {
        let (env, credential) = self.issue("operator/thief");
        let master_key = self.own.hosts[0].master_key().expect("the first host has a metadata server");
        let token = self.token(&Grant::Client("mount/thief.3".parse().expect("a valid name")), HOUR)?;
        let metadata = self.addresses();
        let channel = |address: Address| {
            (Channel::new(&env, address.clone(), ChannelConfig::default()), metadata.contains(&address))
        };
        let channels = self.running_servers().into_iter().map(channel).collect();
        let thief = Thief { env, credential, master_key, token, channels };
        let served = self.serving(&thief)?;
        self.ensure(!served.is_empty(), "progress", || "the old CA is useless before the rotation".into())?;
        Ok(thief)
    }

    /// The servers that reply on the thief's channels.
    fn serving(&mut self, thief: &Thief) -> Checked<Vec<Address>> {
        let end = thief.env.clock().now() + SECOND;
        let calls = join_all(thief.channels.clone().into_iter().map(|(channel, is_meta)| async move {
            let address = channel.address().clone();
            let is_served = match is_meta {
                true => ClusterClient::new(channel).status(&StatusRequest {}, end).await.is_ok(),
                false => {
                    ChunkClient::new(channel).status(&ChunkStatusRequest { server: 0 }, end).await.is_ok()
                }
            };
            is_served.then_some(address)
        }));
        Ok(self.finish(calls)?.into_iter().flatten().collect())
    }

    fn request_rotation(&mut self, force: bool) -> Checked {
        let mut leader = self.route(&self.operator(), STEP_MAX);
        let reply = self.finish(async move {
            let request = &RotateAuthorityRequest { steps: 0, force };
            leader
                    .call(|channel, end| async move {
                        HostsClient::new(channel).rotate_authority(request, end).await
                    })
                    .await
        })?;
        self.ensure(reply.is_ok(), "progress", || format!("the rotation does not begin: {reply:?}"))
    }

    /// Without force, a host that is off holds the rotation at its first step, and the status names it.
    fn check_awaited(&mut self, host: &Host) -> Checked {
        self.pause(CERTIFICATES.report_window + 3 * SECOND)?;
        let stage = self.wait(|run| Ok(run.leader()?.1.hosts.rotation_stage()))?;
        self.ensure(stage == RotationStage::Announced, "rotation", || {
            format!("the rotation is {stage:?} without {}", host.number())
        })?;
        let mut leader = self.route(&self.operator(), STEP_MAX);
        let status = self.finish(async move {
            let request = &RotationStatusRequest {};
            leader
                    .call(|channel, end| async move {
                        HostsClient::new(channel).rotation_status(request, end).await
                    })
                    .await
        })?;
        let name = host.description().name;
        let is_named = status.as_ref().is_ok_and(|status| status.awaited.iter().any(|one| one.host == name));
        self.ensure(is_named, "rotation", || format!("the status does not name {name}: {status:?}"))
    }

    /// Kills the leader, or any server, for up to a second.
    fn crash(&mut self, members: &[Host], hits_leader: bool) -> Checked {
        let delay = Duration::from_millis(self.own.rng.below(1_000));
        self.pause(delay)?;
        let host = self.own.rng.pick(members);
        let any =
            if host.is_metadata_member() && self.own.rng.chance(500_000) { host.meta } else { host.chunk };
        let node = self.leader_node(GroupId::ROOT).filter(|_| hits_leader).unwrap_or(any);
        if self.cluster.sim.is_up(node) {
            let restart_ms = Some(self.own.rng.below(1_000));
            self.cluster.inject(&Fault::Kill { node: self.cluster.sim.name(node).to_string(), restart_ms });
        }
        Ok(())
    }

    /// Returns the new CA. The stored key of each metadata host must open it, and the old one must not.
    fn check_master_keys(&mut self, absent: Option<&Host>, thief: &Thief) -> Checked<CertificateAuthority> {
        let state = self.wait(|run| {
            let state = run.leader()?.1;
            let is_done = state.hosts.rotation_stage() == RotationStage::Idle;
            is_done.then_some(state).ok_or_else(|| "the rotation does not end".to_owned())
        })?;
        let open = |key: &MasterKey| {
            state.hosts.open_authority(thief.env.authority(), std::slice::from_ref(key)).ok()
        };
        self.ensure(open(&thief.master_key).is_none(), "rotation", || {
            "the old master key opens the CA".into()
        })?;
        let mut opened = None;
        for host in self.members().iter().filter(|host| absent.is_none_or(|absent| absent.meta != host.meta))
        {
            let Some(key) = host.master_key() else { continue };
            opened = open(&key);
            let keyring = Keyring::new(state.class_keys(), thief.env.authority(), std::slice::from_ref(&key));
            self.ensure(opened.is_some() && keyring.locked() == 0, "rotation", || {
                format!("{} has no usable master key", host.number())
            })?;
        }
        Ok(opened.expect("a metadata host is present").0)
    }

    fn check_thief(&mut self, mut thief: Thief, authority: &CertificateAuthority) -> Checked {
        // The thief has no reason to distrust the servers.
        thief.credential.authorities.push(authority.certificate.clone());
        thief.env.net().adopt(&thief.credential).expect("the credential is valid");
        let servers = [self.serving(&thief)?, self.accepting(&thief.credential)?].concat();
        self.ensure(servers.is_empty(), "rotation", || {
            format!("{servers:?} serve a certificate of the old CA")
        })?;
        let token =
            Token { authority: thief.env.authority().fingerprint(&authority.certificate), ..thief.token };
        let uses = self.use_token(&token, 1, None)?;
        self.ensure(uses == 0, "rotation", || "a token has outlived the rotation".into())
    }
}
