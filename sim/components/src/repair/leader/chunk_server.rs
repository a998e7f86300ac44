//! Modelled chunk servers. Their parts have no bytes, and can be lost, damaged or moved. Calls can be slow or fail.

use super::super::inventory::part_length;
use super::super::placement::slice_id;
use super::super::rules::{located, parts_on};
use super::super::{Checked, Trial, ensure, one_in, pick_any};
use super::audit::{Exchange, Request};
use super::{CLUSTER, World};
use crate::StepLog;
use bytes::Bytes;
use mooseng_core::class::StorageClass;
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::env::{Address, Body, Env, sleep};
use mooseng_core::erasure::Layout;
use mooseng_core::id::{PartId, ServerId};
use mooseng_core::identity::Principal;
use mooseng_core::namespace::SliceInfo;
use mooseng_core::parts_digest::PartsDigest;
use mooseng_core::random::{self, Rng};
use mooseng_core::sync::Mutex;
use mooseng_meta_server::MaintenanceConfig;
use mooseng_meta_state::{SliceState, State};
use mooseng_net::proto::chunk::*;
use mooseng_net::rpc::{self, Admission, Call, Code, ServerConfig, Status};
use mooseng_sim_machine::{NodeId, lock};
use mooseng_sim_plan::NodeName;
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Copy)]
struct Stored {
    length: u32,
    incarnation: u64,
    is_damaged: bool,
    /// The server knows of the damage. A restart forgets it.
    is_quarantined: bool,
}

#[derive(Default)]
pub(super) struct Disks {
    parts: BTreeMap<(ServerId, PartId), Stored>,
    stored_count: u64,
    /// The number of rebuilds, and the last one of each part.
    rebuilds: u64,
    rebuilt: BTreeMap<(ServerId, PartId), u64>,
    /// The parts that the leader has deleted since their last rebuild.
    pub(super) deleted: BTreeSet<(ServerId, PartId)>,
    restarts: BTreeMap<ServerId, u64>,
    /// The percentages of each server's calls that are slow, and that fail.
    faults: BTreeMap<ServerId, (u64, u64)>,
    /// Rebuilds reply just in time. Meanwhile the new part looks like a stray, and may become due for deletion.
    pub(super) has_late_rebuilds: bool,
}

impl Disks {
    pub(super) fn incarnation(&self, server: ServerId) -> u64 {
        random::mix(1 + self.restarts.get(&server).unwrap_or(&0))
    }

    pub(super) fn write(&mut self, info: &SliceInfo) {
        for (index, server) in located(info) {
            self.store(
                server,
                PartId { slice: info.slice, index },
                Layout::new(info.class, info.length).part_bytes(index),
            );
        }
    }

    /// Changes a server, or many parts of a server or of a slice.
    pub(super) fn disturb(&mut self, rng: &mut ChaCha8Rng, state: &State, servers: &[ServerId]) {
        let (server, target) = (*rng.pick(servers), *rng.pick(servers));
        match rng.below(8) {
            0 | 1 => _ = self.faults.insert(server, (*rng.pick(&[0, 50, 100]), *rng.pick(&[0, 0, 30, 100]))),
            2 => {
                *self.restarts.entry(server).or_default() += 1;
                self.parts.iter_mut().for_each(|(key, stored)| stored.is_quarantined &= key.0 != server);
            }
            3 | 4 => {
                parts_on(state, server).for_each(|part| self.disturb_part(rng, state, (server, part), target))
            }
            _ => {
                let Some(info) = pick_any(rng, state.data.slices_from(None)) else { return };
                for (index, server) in located(&info) {
                    let target = *rng.pick(servers);
                    self.disturb_part(rng, state, (server, PartId { slice: info.slice, index }), target);
                }
            }
        }
    }

    /// May copy a part to `target`, and may then harm either part, or bring it back.
    fn disturb_part(
        &mut self,
        rng: &mut ChaCha8Rng,
        state: &State,
        (server, part): (ServerId, PartId),
        target: ServerId,
    ) {
        let length = part_length(state, part).expect("the part is assigned");
        if one_in(rng, 2) {
            self.store(target, PartId { index: part.index + u8::from(one_in(rng, 8)), ..part }, length);
        }
        let key = (if one_in(rng, 5) { target } else { server }, part);
        match (rng.below(16), self.parts.get_mut(&key)) {
            (0..2, _) => _ = self.parts.remove(&key),
            (2..7, Some(stored)) => (stored.is_damaged, stored.is_quarantined) = (true, one_in(rng, 3)),
            (7, Some(stored)) => stored.length += 1,
            (8..12, _) => self.store(key.0, part, length),
            _ => {}
        }
    }

    /// Ends the faults of calls, and scrubs all disks.
    pub(super) fn heal(&mut self) {
        self.faults.clear();
        self.has_late_rebuilds = false;
        self.parts.values_mut().for_each(|stored| stored.is_quarantined = stored.is_damaged);
    }

    /// Slices with enough intact parts have no bad one. Only pending and incomplete slices have unassigned parts.
    pub(super) fn check_healed(&self, state: &State) -> Checked {
        ensure!(
            state.data.garbage_count() + state.data.held_count() == 0,
            "deleted slices are not forgotten"
        );
        let mut rest =
            Vec::from_iter(self.parts.keys().filter(|(server, _)| state.disks.get(*server).is_some()));
        for info in state.data.slices_from(None) {
            let kept = located(&info).filter(|(_, server)| state.disks.get(*server).is_some());
            let (intact, bad): (Vec<_>, Vec<_>) = kept
                .map(|(index, server)| (server, PartId { slice: info.slice, index }))
                .partition(|key| self.intact_length(*key) == part_length(state, key.1));
            ensure!(bad.is_empty() || intact.len() < info.class.data().into(), "{bad:?} are not repaired");
            rest.retain(|key| {
                key.1.slice != info.slice || (intact.len() == info.parts.len() && !intact.contains(key))
            });
        }
        rest.retain(|(_, part)| !matches!(state.slice_state(part.slice), SliceState::Pending(_)));
        ensure!(rest.is_empty(), "{rest:?} are not deleted");
        Ok(())
    }

    fn store(&mut self, server: ServerId, part: PartId, length: u32) {
        self.stored_count += 1;
        let stored =
            Stored { length, incarnation: self.stored_count, is_damaged: false, is_quarantined: false };
        self.parts.insert((server, part), stored);
    }

    fn intact_length(&self, key: (ServerId, PartId)) -> Option<u32> {
        self.parts.get(&key).filter(|stored| !stored.is_damaged).map(|stored| stored.length)
    }

    fn list(&self, server: ServerId, request: &InventoryRequest) -> InventoryReply {
        let after = request.after.map(|after| part_id(after.slice, after.index));
        let is_wanted =
            |part: PartId| Some(part) > after && request.slot == Some(part.slice.slot().get().into());
        let mut rest = self.parts.iter().filter(|((holder, part), _)| *holder == server && is_wanted(*part));
        let parts = rest.by_ref().take(request.limit as usize).map(|((_, part), stored)| {
            let Stored { length, incarnation, is_quarantined: damaged, .. } = *stored;
            PartEntry {
                slice: part.slice.raw(),
                index: part.index.into(),
                length,
                incarnation,
                damaged,
                ..Default::default()
            }
        });
        let mark = Some(self.mark(server));
        InventoryReply { parts: parts.collect(), complete: rest.next().is_none(), mark }
    }

    fn mark(&self, server: ServerId) -> RebuildMark {
        RebuildMark { incarnation: self.incarnation(server), rebuilds: self.rebuilds }
    }

    fn summarize(&self, server: ServerId, request: &SummarizeRequest) -> SummarizeReply {
        let mut digests = BTreeMap::<_, PartsDigest>::new();
        for (&(_, part), stored) in self.parts.iter().filter(|((holder, _), _)| *holder == server) {
            let digest = digests.entry(part.slice.slot()).or_default();
            *digest = digest.plus(match stored.is_quarantined {
                true => PartsDigest::of_damaged(part),
                false => PartsDigest::of(part, stored.length, ContentId::TRUSTED),
            });
        }
        request.reply(&Vec::from_iter(digests), self.mark(server))
    }

    /// Does each registered server have exactly its assigned parts, all intact?
    pub(super) fn agree_with(&self, state: &State) -> bool {
        state.disks.all().all(|(server, _)| {
            let stored = self.parts.keys().filter(|(holder, _)| *holder == server);
            stored
                .map(|key| (key.1, self.intact_length(*key)))
                .eq(parts_on(state, server).map(|part| (part, part_length(state, part))))
        })
    }

    fn verify(&mut self, key: (ServerId, PartId)) -> PartOutcome {
        let Some(stored) = self.parts.get_mut(&key) else { return PartOutcome::Absent };
        stored.is_quarantined = stored.is_damaged;
        if stored.is_damaged { PartOutcome::Damaged } else { PartOutcome::Done }
    }

    /// Parts are damaged in different leaves, so one spare source makes up for all damage.
    fn rebuild(&mut self, server: ServerId, request: &RebuildPartRequest) -> PartOutcome {
        let (part, class) =
            (part_id(request.slice, request.index), StorageClass::from_raw(request.class).expect("a class"));
        let length = Layout::new(class, request.slice_length).part_bytes(part.index);
        if self.intact_length((server, part)) != Some(length) {
            let keys = request
                .sources
                .iter()
                .map(|source| (ServerId(source.server), part_id(request.slice, source.index)));
            let damaged = Vec::from_iter(keys.filter_map(|key| Some(self.parts.get(&key)?.is_damaged)));
            if damaged.len() < usize::from(class.data()) + usize::from(damaged.contains(&true)) {
                return PartOutcome::TooFewSources;
            }
            self.store(server, part, length);
        }
        self.rebuilds += 1;
        self.rebuilt.insert((server, part), self.rebuilds);
        self.deleted.remove(&(server, part));
        PartOutcome::Done
    }

    fn delete(&mut self, server: ServerId, request: &DeletePartsRequest, state: &State) -> Checked {
        for part in request.parts.iter().map(|name| part_id(name.slice, name.index)) {
            let is_stale = |mark: RebuildMark| {
                mark.incarnation != self.incarnation(server)
                    || self.rebuilt.get(&(server, part)) > Some(&mark.rebuilds)
            };
            if request.mark.is_some_and(is_stale) {
                continue;
            }
            self.deleted.insert((server, part));
            ensure!(parts_on(state, server).all(|other| other != part), "the assigned {part:?} is deleted");
            self.parts.remove(&(server, part));
        }
        Ok(())
    }
}

#[derive(Clone)]
pub(super) struct ChunkServer {
    env: Env,
    server: ServerId,
    world: Arc<Mutex<World>>,
    config: MaintenanceConfig,
    log: StepLog,
}

impl ChunkServer {
    pub(super) fn boot(
        trial: &mut Trial,
        world: &Arc<Mutex<World>>,
        server: ServerId,
        config: MaintenanceConfig,
    ) -> NodeId {
        let node = trial.add_node(NodeName::Chunk(server.0 as u32));
        trial.sim.certify(node, Principal::chunk(server));
        trial.sim.boot_idle(node);
        let (env, world, log) = (trial.sim.env(node), world.clone(), trial.log.clone());
        let handler = ChunkHandler::new(Self { env: env.clone(), server, world, config, log });
        trial.sim.spawn(node, "services", async move {
            let listener =
                env.net().listen(&Address::new(address(server))).await.expect("the address is free");
            let config = ServerConfig { cluster: Some(CLUSTER), ..ServerConfig::default() };
            rpc::serve(env, listener, handler, config, Admission::new(&config)).await;
        });
        node
    }

    /// Executes and records a call at once, and delays its reply.
    async fn serve(&self, request: Request) -> Result<PartOutcome, Status> {
        let start = self.log.control.now();
        let MaintenanceConfig { call_timeout, rebuild_timeout, .. } = self.config;
        let (key, timeout) = match &request {
            Request::Rebuild(request) => (request.slice, rebuild_timeout),
            Request::Verify(part) => (part.slice.raw(), call_timeout),
            _ => (0, call_timeout),
        };
        let rng = &mut random::stream(start.as_nanos(), "reply", self.server.0, key);
        let (slow, failing) = lock(&self.world).disks.faults.get(&self.server).copied().unwrap_or_default();
        let (is_slow, fails) = (rng.below(100) < slow, rng.below(100) < failing);
        let delay = Duration::from_millis(*rng.pick(if is_slow {
            &[50, 100, 150, 250, 400, 2_000][..]
        } else {
            &[1, 2, 3]
        }));
        let is_late = matches!(request, Request::Rebuild(_)) && lock(&self.world).disks.has_late_rebuilds;
        let delay =
            if is_late { delay.max(timeout.saturating_sub(Duration::from_millis(100))) } else { delay };
        let may_be_busy = matches!(&request, Request::Rebuild(request) if request.wait_ms_max > 0);
        let reply = if fails {
            Err(Status::new(Code::Internal, "the disk fails"))
        } else if may_be_busy && is_slow && rng.below(3) == 0 {
            Ok(PartOutcome::Busy)
        } else {
            Ok(self.execute(&request))
        };
        let outcome = if delay < timeout { reply.clone().ok() } else { None };
        let call = Exchange { server: self.server, request, start, end: start + delay.min(timeout), outcome };
        if !matches!(call.request, Request::Summarize(_)) {
            self.log.step(|| format!("{call:?}"));
        }
        self.log.report(lock(&self.world).audit.on_call(&call));
        sleep(&self.env, delay).await;
        reply
    }

    fn execute(&self, request: &Request) -> PartOutcome {
        let World { disks, audit, .. } = &mut *lock(&self.world);
        match request {
            Request::Verify(part) => return disks.verify((self.server, *part)),
            Request::Rebuild(request) => return disks.rebuild(self.server, request),
            Request::Delete(request) => self.log.report(disks.delete(self.server, request, &audit.state)),
            Request::Summarize(_) | Request::Inventory(_) => {}
        }
        PartOutcome::Done
    }
}

impl Chunk for ChunkServer {
    async fn delete(&self, _: Call, request: DeletePartsRequest) -> Result<DeletePartsReply, Status> {
        let outcomes = vec![PartOutcome::Done.into(); request.parts.len()];
        self.serve(Request::Delete(request)).await.map(|_| DeletePartsReply { outcomes })
    }

    async fn inventory(&self, _: Call, request: InventoryRequest) -> Result<InventoryReply, Status> {
        let page = lock(&self.world).disks.list(self.server, &request);
        self.serve(Request::Inventory(request)).await.map(|_| page)
    }

    async fn summarize(&self, _: Call, request: SummarizeRequest) -> Result<SummarizeReply, Status> {
        let summary = lock(&self.world).disks.summarize(self.server, &request);
        self.serve(Request::Summarize(request)).await.map(|_| summary)
    }

    async fn report_bad(&self, _: Call, request: ReportBadRequest) -> Result<ReportBadReply, Status> {
        let request = Request::Verify(part_id(request.slice, request.index));
        Ok(ReportBadReply { outcome: self.serve(request).await?.into(), ..Default::default() })
    }

    async fn rebuild(&self, _: Call, request: RebuildPartRequest) -> Result<RebuildPartReply, Status> {
        let outcome = self.serve(Request::Rebuild(request)).await?.into();
        Ok(RebuildPartReply { outcome, ..Default::default() })
    }

    async fn put(&self, _: Call, _: PutPartRequest, _: Bytes) -> Result<PutPartReply, Status> {
        unreachable!("the leader writes no data")
    }

    async fn read(&self, _: Call, _: ReadPartRequest) -> Result<(ReadPartReply, Body), Status> {
        unreachable!("the leader reads no data")
    }

    async fn read_many(&self, _: Call, _: ReadManyRequest) -> Result<(ReadManyReply, Body), Status> {
        unreachable!("the leader reads no data")
    }

    async fn status(&self, _: Call, _: ChunkStatusRequest) -> Result<ChunkStatusReply, Status> {
        unreachable!("the leader relies on heartbeats")
    }
}

pub(super) fn address(server: ServerId) -> String {
    format!("{}:9422", NodeName::Chunk(server.0 as u32))
}

pub(super) fn part_id(slice: u64, index: u32) -> PartId {
    PartId { slice: slice_id(slice), index: index as u8 }
}
