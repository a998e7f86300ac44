//! What the operator does, and what must be true after each step.

use super::host::{CERTIFICATES, Host};
use super::model::CLOCK_ERROR_MAX;
use super::{Checked, HostsRun, STEP_MAX};
use crate::chunks;
use crate::servers::{self, CLUSTER};
use mooseng_client::{Session, SessionConfig};
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::{GroupId, ServerId};
use mooseng_core::identity::Principal;
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_meta_server::{Founding, MetaServerError};
use mooseng_meta_state::StateConfig;
use mooseng_meta_state::hosts::{Grant, Stage, usual_metadata_hosts};
use mooseng_net::hosts::{Enrolment, LeaderError, Token};
use mooseng_net::proto::drain::{DrainClient, DrainMode, SetDrainRequest};
use mooseng_net::proto::hosts::{CreateTokenRequest, HostsClient, RemoveHostRequest};
use mooseng_sim_machine::{Fault, NodeId, lock};
use std::collections::BTreeSet;
use std::time::Duration;

pub(super) const HOUR: Duration = Duration::from_secs(3_600);
const SECOND: Duration = Duration::from_secs(1);
/// The widest slice of any script has this many parts.
const PARTS_MAX: usize = 3;
const YEAR_MS: i64 = 365 * 86_400_000;

impl HostsRun<'_, '_> {
    pub(super) fn form_cluster(&mut self) -> Checked {
        let count = self.cluster.plan.topology.servers as usize;
        // With an even count, the last host stores only chunks.
        let with_metadata = count - usize::from(count.is_multiple_of(2));
        let usual = with_metadata.min(usual_metadata_hosts());
        let token = self.found(usual.max(2) as u32 - 1);
        self.add_groups(self.cluster.plan.topology.groups.div_ceil(2))?;
        for _ in 1..usual {
            let delay = Duration::from_millis(self.own.rng.below(400));
            self.pause(delay)?;
            self.start_next(&token);
        }
        if usual < with_metadata {
            self.add_metadata_hosts(with_metadata - usual)?;
        }
        if with_metadata < count {
            let token = self.token(&Grant::Hosts { metadata: false }, HOUR)?;
            self.start_next(&token);
        }
        self.own.host_token = Some(token);
        self.wait_for_voters()?;
        self.start_load();
        self.add_groups(self.cluster.plan.topology.groups)
    }

    /// Admits more hosts with a metadata server than usual.
    fn add_metadata_hosts(&mut self, count: usize) -> Checked {
        self.wait_for_joins()?;
        for _ in 0..count {
            let token = self.token(&Grant::Hosts { metadata: true }, HOUR)?;
            self.start_next(&token);
        }
        self.wait_for_joins()?;
        let have_metadata = self.members().iter().all(Host::is_metadata_member);
        self.ensure(have_metadata, "tokens", || {
            "a token for metadata has admitted a host without them".into()
        })
    }

    pub(super) fn change_hosts(&mut self) -> Checked {
        self.own.mount_tokens = self.race_for_tokens()?.into();
        for _ in 0..self.cluster.plan.topology.spares {
            self.act()?;
            self.wait_for_voters()?;
        }
        let others = self.own.hosts.iter().filter(|host| !host.is_member());
        self.cluster.chunk_servers.retired = others.map(|host| chunks::server_id(host.ordinal)).collect();
        self.cluster.run_until(Instant::ZERO + CERTIFICATES.client_lifetime);
        self.checked()
    }

    /// The members must have renewed their certificates, and must start with the stored ones.
    pub(super) fn restart_members(&mut self) -> Checked {
        self.check_certificates()?;
        self.members().iter().for_each(|host| self.restart(host.meta));
        self.pause(SECOND)?;
        self.wait_for_voters()?;
        self.wait_for_spread_groups()
    }

    /// Does what `cluster init` does, but with the plan's trash, and returns the token.
    fn found(&mut self, uses: u32) -> Token {
        let host = self.own.hosts[0].clone();
        let journal = servers::server_config(self.cluster.plan, 1).journal;
        let (description, address) = (host.description().try_into().expect("a valid host"), host.address());
        let StateConfig { root_retention, trash_age_min, .. } = servers::state_config(self.cluster.plan);
        let state = StateConfig { root_retention, trash_age_min, ..StateConfig::default() };
        let found = move |env: Env| async move {
            let mut founding = Founding::new(&env, state, CERTIFICATES, 1)?;
            founding.cluster = CLUSTER;
            founding.encrypt()?;
            let (number, principal) = founding.add_host(&description, Some(address))?;
            let (chunk, token) = (founding.add_disk(number, "data")?, founding.add_token(uses, HOUR)?);
            founding.write(env, number, journal).await?;
            let enrolment = Enrolment {
                cluster: founding.cluster,
                members: token.servers.clone(),
                credential: founding.issue(principal)?,
                host: number,
                metadata: Some((founding.issue(Principal::meta(number))?, founding.master_key.clone())),
                stored_master_keys: Vec::new(),
            };
            let chunk = (chunk, founding.issue(Principal::chunk(chunk))?);
            Ok::<_, MetaServerError>((founding.authority, enrolment, chunk, token))
        };
        let founded = self.cluster.without_faults(|run| run.sim.run_process(host.meta, STEP_MAX, found));
        let (authority, enrolment, chunk, token) =
            founded.expect("founding ends").expect("founding succeeds");
        lock(&self.own.model).created(&token, (uses, HOUR), true, self.cluster.sim.now());
        lock(&self.own.model).numbered(enrolment.host, host.nonce);
        host.files().enrolment = Some(enrolment);
        host.files().chunk = Some(chunk);
        self.own.started = 1;
        self.cluster.sim.use_authority(authority);
        for machine in &self.cluster.machines {
            self.cluster.sim.certify(*machine, servers::operator());
        }
        self.cluster.sim.start(host.meta);
        self.cluster.sim.start(host.chunk);
        token
    }

    /// Keeps the log growing, so that replicas take snapshots and learners lag.
    fn start_load(&mut self) {
        let (env, hosts) = (self.operator(), self.own.hosts.clone());
        self.cluster.sim.spawn(self.own.client, "load", async move {
            loop {
                let servers =
                    hosts.iter().filter(|host| host.is_metadata_member()).map(Host::address).collect();
                let config = SessionConfig { operation_timeout: 2 * SECOND, ..SessionConfig::new(servers) };
                if let Ok(session) = Session::open(&env, config).await {
                    let _ = session.close().await;
                }
                sleep(&env, SECOND / 2).await;
            }
        });
    }

    pub(super) fn members(&self) -> Vec<Host> {
        self.own.hosts.iter().filter(|host| host.is_member()).cloned().collect()
    }

    fn start_next(&mut self, token: &Token) -> Host {
        let host = self.own.hosts[self.own.started].clone();
        self.own.started += 1;
        host.files().token = Some(token.clone());
        self.cluster.sim.start(host.meta);
        self.cluster.sim.start(host.chunk);
        host
    }

    fn restart(&self, node: NodeId) {
        self.cluster
            .inject(&Fault::Kill { node: self.cluster.sim.name(node).to_string(), restart_ms: Some(0) });
    }

    pub(super) fn switch_off(&self, host: &Host) {
        for node in [host.meta, host.chunk] {
            self.cluster.inject(&Fault::Die { node: self.cluster.sim.name(node).to_string() });
        }
    }

    /// Tries to create a token with one use.
    pub(super) fn try_token(
        &mut self,
        grant: &Grant,
        lifetime: Duration,
    ) -> Checked<Result<Token, LeaderError>> {
        let request = CreateTokenRequest {
            grant: Some(grant.into()),
            uses: 1,
            lifetime_ms: lifetime.as_millis() as u64,
            may: Vec::new(),
        };
        let mut leader = self.route(&self.operator(), STEP_MAX);
        let reply = self.finish(async move {
            let request = &request;
            leader
                .call(
                    |channel, end| async move { HostsClient::new(channel).create_token(request, end).await },
                )
                .await
        })?;
        let token = reply.and_then(|reply| Ok(reply.token.parse()?));
        let grants_metadata = !matches!(grant, Grant::Hosts { metadata: false } | Grant::Client(_));
        token.iter().for_each(|token| {
            lock(&self.own.model).created(token, (1, lifetime), grants_metadata, self.cluster.sim.now())
        });
        Ok(token)
    }

    pub(super) fn token(&mut self, grant: &Grant, lifetime: Duration) -> Checked<Token> {
        let token = self.try_token(grant, lifetime)?;
        self.ensure(token.is_ok(), "progress", || format!("no token for {grant:?}: {token:?}"))?;
        Ok(token.expect("it was checked"))
    }

    fn wait_for_joins(&mut self) -> Checked {
        self.wait(|run| match run.own.hosts.iter().find(|host| host.files().token.is_some()) {
            None => Ok(()),
            Some(host) => {
                Err(format!("{} has not joined: {:?}", host.description().name, host.files().refusal))
            }
        })
    }

    /// Waits until all hosts serve at their addresses, and returns the voters.
    pub(super) fn wait_for_voters(&mut self) -> Checked<Vec<ServerId>> {
        let count = self.own.voters;
        self.wait_for_joins()?;
        self.wait(|run| {
            let ((view, state), hosts) = (run.leader()?, run.members());
            let members = &view.answer.members;
            let mut found: Vec<_> =
                members.iter().map(|(_, member)| (member.server, member.address.clone())).collect();
            let metadata = hosts.iter().filter(|host| host.is_metadata_member());
            let mut expected: Vec<_> = metadata.clone().map(|host| (host.number(), host.address())).collect();
            found.sort();
            expected.sort();
            let is_current = |host: &Host| {
                let handle = run.cluster.servers.handle(host.meta, GroupId::ROOT).is_some()
                    || run.cluster.sim.is_dead(host.meta)
                    || !host.is_metadata_member();
                handle && state.disks.get(ServerId(100 + host.number().0)).is_some()
            };
            if found != expected
                || view.is_changing_voters
                || members.voters().len() != count
                || !hosts.iter().all(is_current)
            {
                return Err(format!(
                    "expected {count} voters among {expected:?}, and all chunk servers; found {members:?}"
                ));
            }
            let voters: Vec<_> =
                members.iter().filter(|(_, member)| member.votes()).map(|(_, one)| one.server).collect();
            let racks: Vec<_> =
                metadata.map(|host| (host.description().rack, voters.contains(&host.number()))).collect();
            let in_rack =
                |rack: &String| racks.iter().filter(|(other, votes)| *votes && other == rack).count();
            let crowded = racks.iter().map(|(rack, _)| in_rack(rack)).max().unwrap_or(0);
            if racks.iter().any(|(rack, votes)| !votes && in_rack(rack) + 2 <= crowded) {
                return Err(format!("the voters crowd in one rack: {racks:?}"));
            }
            run.compare_groups(members).map(|()| voters)
        })
    }

    fn act(&mut self) -> Checked {
        let (members, leader) = (self.members(), self.leader_node(GroupId::ROOT));
        let leading =
            members.iter().find(|host| Some(host.meta) == leader).filter(|_| self.own.rng.chance(400_000));
        let host = leading.unwrap_or(self.own.rng.pick(&members)).clone();
        let metadata =
            members.iter().filter(|other| other.is_metadata_member() && other.meta != host.meta).count();
        let name = self.cluster.sim.name(host.meta).to_string();
        match self.own.rng.below(9) {
            0 | 1 if metadata >= 3 => {
                self.own.voters = if metadata >= 5 { self.own.voters } else { 3 };
                self.remove(&host)
            }
            2 => {
                host.files().port += 1;
                self.restart(host.meta);
                // The old address may be the last one that its chunk server knew.
                self.restart(host.chunk);
                Ok(())
            }
            3 if host.is_metadata_member() => self.empty_disk(&host),
            4 => {
                self.cluster.inject(&Fault::WallStep { node: name.clone(), by_ms: YEAR_MS });
                self.pause(2 * SECOND)?;
                self.cluster.inject(&Fault::WallStep { node: name, by_ms: -YEAR_MS });
                Ok(())
            }
            5 if self.own.voters == 5 => self.outlast_certificates(&host),
            _ => self.replace(&host),
        }
    }

    fn empty_disk(&mut self, host: &Host) -> Checked {
        let replica = |run: &mut Self| {
            let members = run.leader()?.0.answer.members;
            let replicas = members.iter().filter(|(_, member)| member.server == host.number());
            Ok(replicas.map(|(replica, _)| replica).min())
        };
        let before = self.wait(replica)?;
        self.cluster.inject(&Fault::Empty {
            node: self.cluster.sim.name(host.meta).to_string(),
            restart_ms: Some(100),
        });
        self.wait(|run| {
            if replica(run)? > before { Ok(()) } else { Err("an emptied server has not rejoined".into()) }
        })
    }

    fn replace(&mut self, old: &Host) -> Checked {
        let has_voted = self.wait_for_voters()?.contains(&old.number());
        let began = self.cluster.sim.now();
        if self.own.rng.chance(500_000) {
            self.switch_off(old);
        }
        let token = self.token(&Grant::Replacement(old.number()), HOUR)?;
        let is_misconfigured = self.own.rng.chance(300_000);
        let next = self.own.hosts[self.own.started].clone();
        next.files().rack = old.description().rack;
        next.files().is_misconfigured = is_misconfigured;
        self.start_next(&token);
        self.wait_for_joins()?;
        if is_misconfigured {
            for _ in 0..6 {
                self.pause(SECOND / 2)?;
                let _ = self.leader();
            }
            next.files().is_misconfigured = false;
            self.restart(next.meta);
        }
        self.wait_until_removed(old)?;
        let is_standby_due =
            self.cluster.sim.is_dead(old.meta) && self.cluster.sim.now() >= began + self.dead_after();
        let votes = self.wait_for_voters()?.contains(&next.number());
        self.ensure(votes == has_voted || is_standby_due, "voters", || {
            format!("{} has not taken the place of {}", next.number(), old.number())
        })
    }

    fn remove(&mut self, host: &Host) -> Checked {
        if self.own.rng.chance(500_000) {
            self.switch_off(host);
        }
        let (mut leader, request) = (
            self.route(&self.operator(), STEP_MAX),
            RemoveHostRequest { host: host.number().0, force: false },
        );
        let reply = self.finish(async move {
            leader
                .call(
                    |channel, end| async move { HostsClient::new(channel).remove_host(&request, end).await },
                )
                .await
        })?;
        self.ensure(reply.is_ok(), "progress", || format!("{} cannot be removed: {reply:?}", host.number()))?;
        let others = self.members().into_iter().filter(|other| other.meta != host.meta);
        let racks: BTreeSet<_> = others.map(|other| other.description().rack).collect();
        let workloads = self.cluster.plan.workloads;
        if (workloads.backups || workloads.exports) && racks.len() < PARTS_MAX {
            self.ignore_racks(host)?;
        }
        self.wait_until_removed(host)
    }

    /// By design, a drain waits for the operator if it would put more parts of a slice into one rack.
    fn ignore_racks(&mut self, host: &Host) -> Checked {
        let (server, _) = host.files().chunk.clone().expect("the host has joined");
        let request = SetDrainRequest { server: server.0, mode: DrainMode::IgnoreRacks.into() };
        let mut leader = self.route(&self.operator(), STEP_MAX);
        let call =
            move |channel, end| async move { DrainClient::new(channel).set_drain(&request, end).await };
        // The leader refuses if it has retired the server already.
        self.finish(async move { leader.call(call).await }).map(drop)
    }

    /// A host that still runs is left running.
    fn wait_until_removed(&mut self, host: &Host) -> Checked {
        host.leave();
        self.wait(|run| {
            let (view, state) = run.leader()?;
            match state.hosts.get(host.number()).map(|record| record.stage) {
                Some(Stage::Removed) => Ok(()),
                stage => Err(format!(
                    "{} is {stage:?}, and the members are {:?}",
                    host.number(),
                    view.answer.members
                )),
            }
        })?;
        let (server, _) = host.files().chunk.clone().expect("the host has joined");
        let parts: u64 = lock(&self.cluster.record.states)
            .values()
            .map(|state| state.data.parts_digest(server).parts)
            .sum();
        self.ensure(parts == 0, "departures", || {
            format!("{} is removed before the repair of its {parts} parts", host.number())
        })
    }

    /// Switches a host off until its certificates have expired. A token admits it again.
    fn outlast_certificates(&mut self, host: &Host) -> Checked {
        self.switch_off(host);
        self.pause(CERTIFICATES.server_lifetime + CLOCK_ERROR_MAX)?;
        let token = self.token(&Grant::Readmission(host.number()), HOUR)?;
        host.files().token = Some(token);
        self.cluster.sim.revive(host.meta);
        self.cluster.sim.revive(host.chunk);
        Ok(())
    }

    /// All credentials are older than their lifetime by now, unless they were renewed.
    fn check_certificates(&mut self) -> Checked {
        self.pause(2 * SECOND)?;
        let (crypto, now) =
            (self.cluster.sim.env(self.own.client), lock(&self.own.model).true_wall(self.cluster.sim.now()));
        for host in self.members() {
            let stored = host
                .credentials()
                .into_iter()
                .filter_map(|one| crypto.authority().read(&one.certificate).ok());
            let adopted = [host.meta, host.chunk]
                .into_iter()
                .filter_map(|node| self.cluster.sim.env(node).net().identity());
            let expired = stored.chain(adopted).find(|claims| !claims.validity.contains(now));
            self.ensure(expired.is_none(), "certificates", || format!("not renewed: {expired:?}"))?;
        }
        Ok(())
    }
}
