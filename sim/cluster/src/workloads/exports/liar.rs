//! Hostile clients that speak the protocol themselves. They share all sessions, tags and capabilities that they get.

mod views;

use super::oracle::{Area, Client, Sent};
use super::requests::Draw;
use super::{KEY_EPOCH, SharedOracle, setup};
use crate::roster::Roster;
use mooseng_core::capability::{PartAccess, PartRight, Tagged};
use mooseng_core::env::{Body, Env, sleep};
use mooseng_core::history::View;
use mooseng_core::id::{GroupId, IdKind, InodeId, ServerId, SessionId, SliceId, Slot};
use mooseng_core::identity::Principal;
use mooseng_core::namespace::{Caller, Op, Outcome, Query};
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_net::convert::{self, put_group, write_caller};
use mooseng_net::proto::chunk::{
    ChunkClient, PutPartRequest, ReadManyRequest, ReadPartRequest, ReportBadRequest,
};
use mooseng_net::proto::cluster::{ClusterClient, NextJobRequest};
use mooseng_net::proto::exports::{ExportsClient, GetCapabilityRequest, Proofs};
use mooseng_net::proto::metadata::hold_request::What;
use mooseng_net::proto::metadata::{self as wire, MetadataClient};
use mooseng_net::proto::namespace;
use mooseng_net::rpc::route::Miss;
use mooseng_net::rpc::{CallError, Channel, ChannelConfig, Channels, Code};
use mooseng_sim_machine::{Control, Fault, Simulated, lock};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use std::time::Duration;

const CLIENTS: [Client; 5] =
    [Client::Writer, Client::Reader, Client::Thief, Client::Stranger, Client::Worker];
const WEIGHTS: [u32; 5] = [8, 4, 4, 1, 2];
const PAUSE: Duration = Duration::from_millis(10);
const CALL_MAX: Duration = Duration::from_millis(100);

type Capability = (Client, PartAccess, u64);

pub(super) struct Liar {
    env: Env,
    oracle: SharedOracle,
    roster: Roster,
    rng: ChaCha8Rng,
    channels: BTreeMap<Client, Channels>,
    /// The presumed leader of each group, and the group of the last request.
    leaders: BTreeMap<GroupId, usize>,
    group: GroupId,
    sessions: BTreeMap<Client, SessionId>,
    /// Numbers changes, opens and nonces.
    number: u64,
    tags: BTreeMap<Tagged, BTreeMap<Client, u64>>,
    capabilities: Vec<Capability>,
}

fn outcome(wire: Option<namespace::Outcome>) -> Outcome {
    wire.and_then(|wire| wire.try_into().ok()).expect("a valid reply")
}

impl Liar {
    pub(super) fn new(env: &Env, oracle: &SharedOracle) -> Self {
        let roster = lock(oracle).roster.clone();
        let channels = CLIENTS.map(|client| {
            let principal = match client {
                Client::Worker => Principal::chunk(roster.chunk_servers()[0].id),
                Client::Stranger => "mount/Writer".parse().expect("a valid principal"),
                _ => lock(oracle).grants[&client].principal.clone(),
            };
            (client, Channels::new(env.acting_as(principal), ChannelConfig::default()))
        });
        let (rng, oracle) = (env.rng("liar", 0), oracle.clone());
        let (sessions, tags, capabilities) = Default::default();
        Self {
            env: env.clone(),
            oracle,
            roster,
            rng,
            channels: channels.into(),
            leaders: BTreeMap::new(),
            group: GroupId::ROOT,
            sessions,
            number: 0,
            tags,
            capabilities,
        }
    }

    /// Sends requests until the cluster is calm.
    pub(super) async fn attack(&mut self) {
        while lock(&self.oracle).calm_since.is_none() {
            self.step().await;
            sleep(&self.env, PAUSE).await;
        }
    }

    /// Keeps using capabilities while their epochs end, one is revoked, and a chunk server loses the leader.
    pub(super) async fn outlast_rights(&mut self, admin: Env, control: Control) {
        let (top, file) = ["", "open"].map(|name| lock(&self.oracle).named[&(Area::Shared, name)]).into();
        let mut kept: Vec<Capability> = Vec::new();
        for client in [Client::Writer, Client::Thief] {
            while !kept.iter().any(|(holder, ..)| *holder == client) {
                let before = self.capabilities.len();
                let opened = self.open_session(client).await;
                // The leader refuses a query without a session, and the search for it would begin again.
                if !self.sessions.contains_key(&client) {
                    self.note(client, opened);
                    continue;
                }
                self.note_if_several(client, opened);
                let listed = self
                    .query(self.sent(client), Query::ReadDir { directory: top, cookie: 0, limit: 100 }, 0)
                    .await;
                self.note_if_several(client, listed);
                // With small limits, the first page may end before the file.
                if !self.tags.get(&Tagged::File(file)).is_some_and(|tags| tags.contains_key(&client)) {
                    let lookup = Query::Lookup { parent: top, name: setup::name("open") };
                    let found = self.query(self.sent(client), lookup, 0).await;
                    self.note(client, found);
                }
                let sent =
                    self.query(self.sent(client), Query::Map { inode: file, offset: 0, length: 1 }, 0).await;
                self.note(client, sent);
                kept.extend(&self.capabilities[before..]);
            }
        }
        for capability in &kept {
            let mut result = self.use_capability(*capability, 0).await;
            // An overloaded server or a lost connection says nothing about the capability.
            while result.as_ref().is_err_and(|error| Miss::of(error).is_some()) {
                sleep(&self.env, PAUSE).await;
                result = self.use_capability(*capability, 0).await;
            }
            lock(&self.oracle).require(result.is_ok(), || {
                format!("a valid capability is refused: {capability:?}: {result:?}")
            });
        }
        let cut = kept[0].1.server;
        let node = self.roster.chunk_server(cut).expect("maps name only members").node.to_string();
        let servers = self.roster.metadata(..).into_iter().map(|server| server.node.to_string());
        let partition = Fault::Partition { left: vec![node.clone()], right: servers.collect(), for_ms: None };
        control.apply(&partition).expect("the nodes exist");
        lock(&self.oracle).cut = Some((cut, control.now()));
        setup::move_out(&admin, &self.oracle).await;
        setup::revoke(&admin, Client::Thief, &self.oracle).await;
        let rule = lock(&self.oracle).grants[&Client::Thief].rule;
        self.replay(&kept, 2 * KEY_EPOCH + Duration::from_millis(1_500)).await;
        setup::grant(&admin, Client::Thief, Area::Shared, rule, &self.oracle).await;
        control.apply(&Fault::Kill { node, restart_ms: Some(0) }).expect("the node exists");
        self.replay(&kept, KEY_EPOCH).await;
    }

    async fn replay(&mut self, kept: &[Capability], span: Duration) {
        let end = self.env.clock().now() + span;
        while self.env.clock().now() < end {
            for capability in kept {
                let _ = self.use_capability(*capability, 0).await;
                self.step().await;
            }
            sleep(&self.env, 10 * PAUSE).await;
        }
    }

    async fn step(&mut self) {
        self.step_in_views().await;
        let client = CLIENTS[self.rng.weighted(&WEIGHTS)];
        let (mut sent, kind) = (self.sent(client), self.rng.below(20));
        if self.rng.below(8) == 0 {
            sent.session = *self.rng.pick(&lock(&self.oracle).sessions.keys().copied().collect::<Vec<_>>());
        }
        let result = match kind {
            0..=2 => return self.call_chunk_server(client).await,
            _ if sent.session == SessionId(u64::MAX) || self.rng.below(200) == 0 => {
                self.open_session(client).await
            }
            3..=7 => {
                let query = self.draw(client, |draw| draw.query(sent.session));
                self.query(sent, query, 4).await
            }
            8..=16 => self.mutate(sent).await,
            17 => self.open_or_lock(sent).await,
            18 => self.get_capability(sent).await,
            _ => self.use_session(sent).await,
        };
        self.note(
            if self.sessions.get(&client) == Some(&sent.session) { client } else { Client::Stranger },
            result,
        );
    }

    /// Looks for another leader or opens another session, if the result suggests it.
    fn note(&mut self, client: Client, result: Result<(), CallError>) {
        match result {
            Err(CallError::Status(status)) if status.code == Code::UnknownSession => {
                _ = self.sessions.remove(&client)
            }
            Err(error) if Miss::of(&error).is_some() => *self.leader() += 1,
            _ => {}
        }
    }

    /// With one group, the next request shows the same.
    fn note_if_several(&mut self, client: Client, result: Result<(), CallError>) {
        if lock(&self.oracle).groups > 1 {
            self.note(client, result);
        }
    }

    fn sent(&self, client: Client) -> Sent {
        let session = self.sessions.get(&client).copied().unwrap_or(SessionId(u64::MAX));
        Sent { client, session, at: lock(&self.oracle).now() }
    }

    fn draw<T>(&mut self, client: Client, draw: impl FnOnce(&mut Draw<'_>) -> T) -> T {
        let known = &*lock(&self.oracle);
        let area = known.grants.get(&client).map_or(Area::Shared, |grant| grant.area);
        draw(&mut Draw { rng: &mut self.rng, known, area })
    }

    fn leader(&mut self) -> &mut usize {
        self.leaders.entry(self.group).or_default()
    }

    /// The group of a slot, as a request names it, and the number of the slot's moves.
    fn owner(&self, slot: Slot) -> (u64, u64) {
        let line = lock(&self.oracle).slots.line(slot);
        (put_group(line.group), line.moves())
    }

    fn connect(&mut self, client: Client, group: u64) -> (Channel, Instant) {
        (self.number, self.group) = (self.number + 1, convert::group(group));
        let servers = self.roster.addresses(..);
        let leader = &servers[*self.leader() % servers.len()];
        (self.channels[&client].to(leader), self.env.clock().now() + CALL_MAX)
    }

    /// The client's own tags. Where it has none, and one time in `steals`, another's or a guess.
    fn tags(
        &mut self,
        client: Client,
        named: impl IntoIterator<Item = Tagged>,
        steals: u64,
    ) -> Option<Proofs> {
        let mut proofs = Proofs::default();
        for tagged in named {
            let known = self.tags.get(&tagged).cloned().unwrap_or_default();
            let others: Vec<u64> = known.values().copied().collect();
            let mac = match known.get(&client) {
                Some(own) if steals == 0 || self.rng.below(steals) > 0 => *own,
                _ if others.is_empty() => self.rng.word(),
                _ => *self.rng.pick(&others),
            };
            proofs.add_tag(tagged, mac);
        }
        Some(proofs)
    }

    fn keep(&mut self, client: Client, proofs: Option<Proofs>) {
        let proofs = proofs.unwrap_or_default();
        for (tagged, mac) in proofs.tags() {
            self.tags.entry(tagged).or_default().insert(client, mac);
        }
        for read in proofs.reads {
            let slice = SliceId::from_raw(read.slice).expect("a valid reply");
            self.keep_capability((
                client,
                PartAccess { slice, server: ServerId(read.server), right: PartRight::Read },
                read.mac,
            ));
        }
    }

    fn keep_capability(&mut self, (client, access, mac): Capability) {
        lock(&self.oracle).issued(client, access, mac);
        self.capabilities.push((client, access, mac));
    }

    async fn open_session(&mut self, client: Client) -> Result<(), CallError> {
        let (sent, (channel, deadline)) = (self.sent(client), self.connect(client, 0));
        // Clients repeat each other's nonces.
        let nonce = u128::from(self.number / 64).to_le_bytes().to_vec().into();
        let request = wire::OpenSessionRequest { nonce, ..Default::default() };
        let session = SessionId(MetadataClient::new(channel).open_session(&request, deadline).await?.session);
        let oracle = &mut *lock(&self.oracle);
        oracle.served(Sent { session, ..sent });
        oracle.sessions.insert(session, Some(client));
        self.sessions.insert(client, session);
        Ok(())
    }

    async fn query(&mut self, sent: Sent, query: Query, steals: u64) -> Result<(), CallError> {
        let caller = if steals == 0 { Caller::ROOT } else { self.draw(sent.client, |draw| draw.caller()) };
        let request = wire::QueryRequest {
            session: sent.session.0,
            query: Some((&query).into()),
            group: self.owner(query.slot()).0,
            caller: write_caller(&caller),
            proofs: self.tags(sent.client, [Tagged::File(query.inode())], steals),
            ..Default::default()
        };
        let (channel, deadline) = self.connect(sent.client, request.group);
        let reply = MetadataClient::new(channel).query(&request, deadline).await?;
        lock(&self.oracle).queried(sent, &query, &outcome(reply.outcome));
        self.keep(sent.client, reply.proofs);
        Ok(())
    }

    async fn mutate(&mut self, sent: Sent) -> Result<(), CallError> {
        let caller = self.draw(sent.client, |draw| draw.caller());
        let op = self.draw(sent.client, |draw| draw.op(&caller));
        self.send_change(sent, caller, op).await
    }

    async fn send_change(&mut self, sent: Sent, caller: Caller, op: Op) -> Result<(), CallError> {
        let mut named = match &op {
            Op::CopyRange { source, source_view, .. } if *source_view != View::Live => {
                vec![Tagged::Past(*source_view, *source)]
            }
            Op::SetAccessTimes { times } => vec![Tagged::File(times[0].inode)],
            Op::Compact { replaced, .. } => vec![Tagged::Slice(replaced[0].slice)],
            Op::Rewrite { old, .. } => vec![Tagged::Slice(*old)],
            Op::StoreInline { places, .. } => vec![Tagged::Slice(places[0].inline)],
            _ => Vec::new(),
        };
        op.clone().map(|inode| named.push(Tagged::File(inode)));
        let (group, slot_moves) = self.owner(op.slot());
        let (channel, deadline) = self.connect(sent.client, group);
        let request = wire::MutateRequest {
            session: sent.session.0,
            sequence: self.number,
            low_water: self.number,
            op: Some((&op).into()),
            group,
            slot_moves,
            caller: write_caller(&caller),
            uncertain: self.rng.below(2) == 0,
            proofs: self.tags(sent.client, named, 8),
            ..Default::default()
        };
        let reply = MetadataClient::new(channel).mutate(&request, deadline).await?;
        lock(&self.oracle).changed(sent, &op, &outcome(reply.outcome));
        self.keep(sent.client, reply.proofs);
        Ok(())
    }

    async fn open_or_lock(&mut self, sent: Sent) -> Result<(), CallError> {
        let (inode, wanted) = self.draw(sent.client, |draw| (draw.any_inode(), draw.lock()));
        let (proofs, writes) = (self.tags(sent.client, [Tagged::File(inode)], 8), wanted.held.exclusive);
        let (group, slot_moves) = self.owner(inode.slot());
        let (channel, deadline) = self.connect(sent.client, group);
        let (client, session, number) = (MetadataClient::new(channel), sent.session.0, self.number);
        let reply = if self.rng.below(2) == 0 {
            let what = Some(What::Open(wire::HoldOpen { inode: inode.raw(), access: 0, writes }));
            let request =
                wire::HoldRequest { session, number, what, proofs, group, slot_moves, ..Default::default() };
            client.hold(&request, deadline).await?.outcome
        } else {
            let request = wire::WaitForLockRequest {
                session,
                number,
                inode: inode.raw(),
                lock: Some((&wanted).into()),
                proofs,
                group,
            };
            client.wait_for_lock(&request, deadline).await?.outcome
        };
        lock(&self.oracle).answered(sent, (&[inode], writes), &outcome(reply));
        Ok(())
    }

    async fn get_capability(&mut self, sent: Sent) -> Result<(), CallError> {
        let access = self.draw_access(sent.client);
        let request = GetCapabilityRequest {
            session: sent.session.0,
            slice: access.slice.raw(),
            server: access.server.0,
            write: access.right == PartRight::Write,
            proofs: self.tags(sent.client, [Tagged::Slice(access.slice)], 8),
            group: self.owner(access.slice.slot()).0,
        };
        let (channel, deadline) = self.connect(sent.client, request.group);
        let reply = ExportsClient::new(channel).get_capability(&request, deadline).await?;
        lock(&self.oracle).served(sent);
        reply.capability.into_iter().for_each(|mac| self.keep_capability((sent.client, access, mac)));
        self.keep(sent.client, reply.proofs);
        Ok(())
    }

    /// Renews, closes or asks about a session, or takes a job.
    async fn use_session(&mut self, sent: Sent) -> Result<(), CallError> {
        let (channel, deadline) = self.connect(sent.client, 0);
        let client = MetadataClient::new(channel.clone());
        let other = *self.rng.pick(&lock(&self.oracle).sessions.keys().copied().collect::<Vec<_>>());
        let (session, is_foreign) =
            (sent.session.0, lock(&self.oracle).sessions[&other] != Some(sent.client));
        match self.rng.below(4) {
            0 if is_foreign => {
                let request = wire::CloseSessionRequest { session: other.0, group: 0 };
                drop(client.close_session(&request, deadline).await);
            }
            1 => {
                let request =
                    wire::FindAnswerRequest { session: other.0, sequence: u64::MAX, ..Default::default() };
                if client.find_answer(&request, deadline).await.is_ok_and(|reply| reply.known) {
                    lock(&self.oracle).served(Sent { session: other, ..sent });
                }
            }
            2 if sent.client == Client::Worker => {
                let request = NextJobRequest { finished: 0, session, group: 0 };
                let (reply, _) = ClusterClient::new(channel).next_job(&request, deadline).await?;
                let slices = reply.job.iter().flat_map(|job| &job.slices);
                let ids = slices.flat_map(|info| [Some(info.slice), info.stored_as]).flatten();
                lock(&self.oracle).job_slices.extend(ids.filter_map(SliceId::from_raw));
                self.keep(sent.client, reply.proofs);
            }
            _ => {
                client
                    .keep_alive(&wire::KeepAliveRequest { session, ..Default::default() }, deadline)
                    .await?;
                lock(&self.oracle).served(sent);
            }
        }
        Ok(())
    }

    fn draw_access(&mut self, client: Client) -> PartAccess {
        let slice = self.draw(client, |draw| {
            let near: InodeId = draw.inode(IdKind::File);
            draw.slice(near)
        });
        let server = self.rng.pick(&self.roster.chunk_servers()).id;
        PartAccess { slice, server, right: *self.rng.pick(&[PartRight::Read, PartRight::Write]) }
    }

    /// Uses a recent capability, usually with one thing changed.
    async fn call_chunk_server(&mut self, other: Client) {
        let drawn = self.draw_access(other);
        let recent = &self.capabilities[self.capabilities.len().saturating_sub(16)..];
        let (client, access, mac) =
            if recent.is_empty() { (other, drawn, 0) } else { *self.rng.pick(recent) };
        let capability = match self.rng.below(5) {
            0 => (other, access, mac),
            1 => (client, PartAccess { slice: drawn.slice, ..access }, mac),
            2 => (client, PartAccess { server: drawn.server, ..access }, mac),
            3 => (client, PartAccess { right: drawn.right, ..access }, mac),
            _ => (client, access, mac),
        };
        let method = self.rng.below(3);
        let _ = self.use_capability(capability, method).await;
    }

    async fn use_capability(
        &self,
        (client, access, capability): Capability,
        method: u64,
    ) -> Result<(), CallError> {
        // The operator may have removed its host.
        let Some(server) = self.roster.chunk_server(access.server) else { return Ok(()) };
        let server = ChunkClient::new(self.channels[&client].to(&server.address));
        let (slice, deadline, at) =
            (access.slice.raw(), self.env.clock().now() + CALL_MAX, lock(&self.oracle).now());
        let read = ReadPartRequest {
            server: access.server.0,
            slice,
            index: 0,
            offset: 0,
            length: 4_096,
            capability,
        };
        match (access.right, method) {
            (PartRight::Write, _) => {
                // It seals a part that was never sent, so nothing is stored.
                let (seal, length) = (true, 4_096);
                let put = PutPartRequest {
                    server: access.server.0,
                    slice,
                    index: 9,
                    seal,
                    length,
                    capability,
                    ..Default::default()
                };
                drop(server.put(&put, Body::Empty, deadline).await?)
            }
            (_, 0) => drop(server.read(&read, deadline).await?),
            (_, 1) => drop(server.read_many(&ReadManyRequest { ranges: vec![read] }, deadline).await?),
            _ => {
                _ = server
                    .report_bad(
                        &ReportBadRequest { server: access.server.0, slice, index: 0, leaf: 0, capability },
                        deadline,
                    )
                    .await?
            }
        }
        lock(&self.oracle).admitted((client, at), access, capability);
        Ok(())
    }
}
