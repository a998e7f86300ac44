//! A workload that stores parts again under names that a chunk server holds or has deleted. It runs beside the first
//! client, and calls the first two chunk servers directly.
//!
//! - It repeats uploads of the clients' parts much later, as a delayed duplicate would. The leader may have deleted
//!   the part by then, and must delete it again.
//! - It uploads, rebuilds and deletes a few parts of its own, and repeats old deletions. Their slice ids are never
//!   granted, so the leader leaves them alone, and the oracle `incarnations` can predict every reply.

use super::{Program, Selected, Workload};
use crate::ClusterRun;
use crate::chunks::{address, server_id};
use crate::monitor::Monitor;
use crate::servers::{CLUSTER, versions};
use bytes::Bytes;
use mooseng_core::checksum::{encode_checksums, leaves};
use mooseng_core::class::StorageClass;
use mooseng_core::env::{Body, Env, sleep};
use mooseng_core::id::{PartId, SliceId};
use mooseng_core::identity::Principal;
use mooseng_core::probe;
use mooseng_core::random::Rng;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_net::proto::chunk::{
    ChunkClient, DeletePartsRequest, InventoryRequest, PartEntry, PartName, PartOutcome, PartSource,
    PutPartRequest, ReadPartRequest, RebuildPartRequest,
};
use mooseng_net::rpc::{Channel, ChannelConfig};
use mooseng_sim_machine::{Simulated, lock};
use mooseng_sim_oracle::Fact;
use mooseng_sim_oracle::incarnations::PartStep;
use mooseng_sim_plan::NodeName;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The workload's slices follow this id, which is in the last region.
const SLICE_BEFORE: u64 = 63 << 58 | 1 << 40;
/// The length of each of its slices, in sixteenths of the longest small part. The last one is large.
const SIXTEENTHS: [u64; 6] = [1, 2, 6, 12, 16, 17];
const CALL_MAX: Duration = Duration::from_millis(300);
/// Max attempts and timeout of the calls at the end. Slow machines lose and delay calls even without faults.
const FINAL_TRIES_MAX: u32 = 10;
const FINAL_CALL_MAX: Duration = Duration::from_secs(3);
/// Max time for [`OldNames::delete_all`].
const FINISH_MAX: Duration = Duration::from_secs(120);

/// The state of the workload. It outlives the crashes of its machine.
struct OldNames {
    monitor: Arc<Monitor>,
    pause_micros: u64,
    small_bytes_max: u64,
    /// The incarnations that each of its parts has had, the newest last.
    incarnations: Mutex<BTreeMap<PartId, Vec<u64>>>,
}

/// An upload of a client's part, with the incarnation that it had.
struct Duplicate {
    request: PutPartRequest,
    data: Bytes,
    incarnation: u64,
}

/// The calls to one chunk server.
struct ServerCalls<'a> {
    shared: &'a OldNames,
    env: &'a Env,
    /// The index of the workload's parts on this server: 0 or 1.
    index: u8,
    client: ChunkClient,
    call_max: Duration,
    duplicates: Vec<Duplicate>,
}

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    let data = &run.plan.knobs.data;
    let old_names = OldNames {
        monitor: run.monitor.clone(),
        pause_micros: data.store_again_pause_ms * 1_000,
        small_bytes_max: data.small_bytes_max,
        incarnations: Mutex::default(),
    };
    let is_wanted = old_names.pause_micros > 0 && run.plan.topology.chunk_servers >= 2;
    is_wanted.then(|| Box::new(Arc::new(old_names)) as _)
}

impl Workload for Arc<OldNames> {
    fn program(&self, _run: &ClusterRun<'_>, machine: usize) -> Option<Program> {
        let old_names = self.clone();
        let program = move |env: &Env| env.spawn("old names", old_names.clone().run(env.clone()));
        (machine == 0).then(|| Arc::new(program) as _)
    }

    /// If this does not delete the workload's parts, the oracle `parts` reports them.
    fn finish(&mut self, run: &mut ClusterRun<'_>) {
        let Some(&(node, _)) = run.clients.first() else { return };
        run.sim.run(node, FINISH_MAX, self.clone().delete_all(run.sim.env(node)));
    }
}

impl OldNames {
    /// Sends requests until the faults heal, and then the remaining duplicates.
    async fn run(self: Arc<Self>, env: Env) {
        let mut rng = env.rng("old names", 0);
        let mut servers = self.servers(&env, CALL_MAX);
        while !self.monitor.is_healed() {
            sleep(&env, Duration::from_micros(rng.below(2 * self.pause_micros))).await;
            servers[rng.below(2) as usize].step(&mut rng).await;
        }
        for server in &mut servers {
            while let Some(duplicate) = server.duplicates.pop() {
                server.send_duplicate(duplicate).await;
            }
        }
    }

    /// Checks the workload's parts once more, and deletes them.
    async fn delete_all(self: Arc<Self>, env: Env) {
        for server in self.servers(&env, FINAL_CALL_MAX) {
            for _ in 0..FINAL_TRIES_MAX {
                if server.list().await.is_some_and(|parts| parts.is_empty()) {
                    break;
                }
                for part in server.parts() {
                    if let Some(newest) = self.incarnations_of(part).pop() {
                        server.delete(part, newest).await;
                    }
                }
            }
        }
    }

    fn servers<'a>(&'a self, env: &'a Env, call_max: Duration) -> [ServerCalls<'a>; 2] {
        let (versions, cluster) = (versions(env.wire_version()), Some(CLUSTER));
        // Only a metadata server may delete and rebuild parts.
        let leader = env.acting_as(Principal::meta(mooseng_core::id::ServerId(99)));
        [0, 1].map(|index| {
            let config = ChannelConfig { versions, cluster, ..ChannelConfig::default() };
            let client = ChunkClient::new(Channel::new(&leader, address(u32::from(index) + 1), config));
            ServerCalls { shared: self, env, index, client, call_max, duplicates: Vec::new() }
        })
    }

    fn incarnations_of(&self, part: PartId) -> Vec<u64> {
        lock(&self.incarnations).get(&part).cloned().unwrap_or_default()
    }

    fn length(&self, part: PartId) -> u32 {
        let sixteenths = SIXTEENTHS[(part.slice.raw() - SLICE_BEFORE - 1) as usize];
        (self.small_bytes_max * sixteenths).div_ceil(16) as u32
    }
}

impl ServerCalls<'_> {
    async fn step(&mut self, rng: &mut ChaCha8Rng) {
        let part = *rng.pick(&self.parts());
        let incarnations = self.shared.incarnations_of(part);
        match (rng.weighted(&[6, 2, 2, 1, 4, 2]), incarnations.last()) {
            (1, _) => self.rebuild(part).await,
            (2, _) => drop(self.list().await),
            (3, _) if self.duplicates.is_empty() || rng.chance(700_000) => {
                let duplicate = self.read_any(rng).await;
                self.duplicates.extend(duplicate);
            }
            (3, _) => {
                let oldest = self.duplicates.remove(0);
                self.send_duplicate(oldest).await;
            }
            (4, Some(newest)) => self.delete(part, *newest).await,
            (5, Some(_)) => self.delete(part, *rng.pick(&incarnations)).await,
            _ => self.put(part).await,
        }
    }

    fn number(&self) -> u32 {
        u32::from(self.index) + 1
    }

    fn deadline(&self) -> Instant {
        self.env.clock().now() + self.call_max
    }

    fn parts(&self) -> Vec<PartId> {
        let slices =
            (1..=SIXTEENTHS.len() as u64).filter_map(|number| SliceId::from_raw(SLICE_BEFORE + number));
        slices.map(|slice| PartId { slice, index: self.index }).collect()
    }

    fn report(&self, part: PartId, step: PartStep) {
        if let PartStep::Shown(Some(shown)) = step {
            let mut all = lock(&self.shared.incarnations);
            let known = all.entry(part).or_default();
            known.retain(|other| *other != shown);
            known.push(shown);
        }
        self.shared.monitor.record.report(Fact::Part { node: NodeName::Chunk(self.number()), part, step });
    }

    fn put_request(&self, slice: u64, index: u32, sums: Bytes, length: u32) -> PutPartRequest {
        PutPartRequest {
            server: server_id(self.number()).0,
            slice,
            index,
            offset: 0,
            sums,
            seal: true,
            length,
            capability: 0,
            ..Default::default()
        }
    }

    /// Returns the incarnation, if the part was stored.
    async fn upload(&self, request: &PutPartRequest, data: Bytes) -> Option<u64> {
        let reply = self.client.put(request, Body::Bytes(data), self.deadline()).await.ok()?;
        (reply.outcome() == PartOutcome::Done).then_some(reply.incarnation)
    }

    async fn put(&self, part: PartId) {
        let length = self.shared.length(part);
        let data = vec![part.slice.raw() as u8; length as usize];
        let sums = encode_checksums(&leaves(part, 0, &data)).into();
        let request = self.put_request(part.slice.raw(), u32::from(part.index), sums, length);
        if let Some(incarnation) = self.upload(&request, data.into()).await {
            self.report(part, PartStep::Shown(Some(incarnation)));
        }
    }

    /// Rebuilds the part from the other server's copy, if that exists.
    async fn rebuild(&self, part: PartId) {
        let other = u32::from(1 - self.index);
        let request = RebuildPartRequest {
            server: server_id(self.number()).0,
            slice: part.slice.raw(),
            index: u32::from(part.index),
            class: StorageClass::default().to_raw(),
            slice_length: self.shared.length(part),
            sources: vec![PartSource {
                index: other,
                address: address(other + 1).to_string(),
                server: server_id(other + 1).0,
                process: server_id(other + 1).0,
                capability: 0,
            }],
            ..Default::default()
        };
        if let Ok(reply) = self.client.rebuild(&request, self.deadline()).await
            && reply.outcome() == PartOutcome::Done
        {
            self.report(part, PartStep::Shown(Some(reply.incarnation)));
        }
    }

    async fn delete(&self, part: PartId, incarnation: u64) {
        let parts = vec![PartName { slice: part.slice.raw(), index: u32::from(part.index), incarnation }];
        let request = DeletePartsRequest { server: server_id(self.number()).0, parts, ..Default::default() };
        self.report(part, PartStep::Deleting(incarnation));
        if self.client.delete(&request, self.deadline()).await.is_ok() {
            self.report(part, PartStep::Deleted(incarnation));
        }
    }

    /// Lists the workload's parts, and reports each as present or absent.
    async fn list(&self) -> Option<Vec<PartEntry>> {
        let request = InventoryRequest {
            slot: None,
            server: 0,
            after: Some(PartName { slice: SLICE_BEFORE, index: 0, incarnation: 0 }),
            limit: 0,
        };
        let listed = self.client.inventory(&request, self.deadline()).await.ok()?.parts;
        for part in self.parts() {
            let entry = listed.iter().find(|entry| entry.slice == part.slice.raw());
            self.report(part, PartStep::Shown(entry.map(|entry| entry.incarnation)));
        }
        Some(listed)
    }

    /// Reads one of the clients' parts, to upload it again later. The server refuses it then if it is damaged.
    async fn read_any(&self, rng: &mut ChaCha8Rng) -> Option<Duplicate> {
        let request = InventoryRequest::default();
        let mut listed = self.client.inventory(&request, self.deadline()).await.ok()?.parts;
        // Only the writer of a part has its cross-checksum.
        listed.retain(|entry| entry.slice < SLICE_BEFORE && entry.content_id.is_empty());
        rng.shuffle(&mut listed);
        let PartEntry { slice, index, length, incarnation, .. } = listed.pop()?;
        let request = ReadPartRequest { server: 0, slice, index, offset: 0, length, capability: 0 };
        let (reply, data) = self.client.read(&request, self.deadline()).await.ok()?;
        let is_whole = reply.outcome() == PartOutcome::Done && data.len() == length as usize;
        is_whole.then(|| Duplicate {
            request: self.put_request(slice, index, reply.sums, length),
            data,
            incarnation,
        })
    }

    async fn send_duplicate(&self, Duplicate { request, data, incarnation }: Duplicate) {
        if self.upload(&request, data).await.is_some_and(|stored| stored != incarnation) {
            probe!("a late upload stores a deleted part again");
        }
    }
}
