//! Modelled chunk servers. They keep parts in memory, fail as the driver says, and record their calls.

use super::driver::{Driver, idle_node, ms, serve, unsupported};
use super::slices::{LEAF, ModelSlice, clip, part_id, sums};
use crate::Trial;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{AbortHandle, OptionFuture, abortable, pending};
use mooseng_core::capability::{PartAccess, PartRight};
use mooseng_core::env::{Address, Body, Env, sleep};
use mooseng_core::id::{PartId, ServerId};
use mooseng_core::identity::Principal;
use mooseng_core::placement::host_of;
use mooseng_core::random::{Rng, mix};
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_core::time::Instant;
use mooseng_net::proto::chunk::*;
use mooseng_net::rpc::{Call, ChannelConfig, Code, Status};
use mooseng_sim_machine::{Control, Fault, Simulated, lock};
use mooseng_sim_plan::NodeName;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Symptom {
    DelayMs(u64),
    Silence,
    Error(Code),
    /// The connection breaks, as it does at an unreadable sector.
    Reset,
    /// A bit flips in transit.
    BitFlip,
    /// The reply has this outcome. `Incomplete` also discards the upload.
    Outcome(PartOutcome),
}

/// A symptom that the next `calls` puts and reads show, within a period.
#[derive(Clone, Debug)]
pub(super) struct PeerFault {
    pub(super) symptom: Symptom,
    pub(super) calls: u32,
    pub(super) period: Range<Instant>,
}

impl PeerFault {
    pub(super) fn new(symptom: Symptom, calls: u32) -> Self {
        Self { symptom, calls, period: Instant::ZERO..Instant::MAX }
    }

    pub(super) fn is_lasting_outage(&self) -> bool {
        self.calls == u32::MAX
            && self.period.end == Instant::MAX
            && !matches!(self.symptom, Symptom::DelayMs(_))
    }
}

#[derive(Default)]
pub(super) struct PeerPart {
    pub(super) bytes: Bytes,
    pub(super) bad_leaves: BTreeSet<usize>,
    is_quarantined: bool,
}

#[derive(Clone, Debug)]
pub(super) struct PeerCall {
    pub(super) server: u64,
    pub(super) part: PartId,
    pub(super) at: Instant,
    /// Any symptom but a delay.
    pub(super) symptom: Option<Symptom>,
}

/// What the servers have seen during one step.
#[derive(Default)]
pub(super) struct PeerTraffic {
    pub(super) calls: Vec<PeerCall>,
    pub(super) leaves_read: usize,
    /// The parts of which a single read has returned a bad leaf.
    pub(super) served_bad: BTreeSet<PartId>,
    pub(super) reports: Vec<PartId>,
}

#[derive(Default)]
pub(super) struct PeerState {
    pub(super) parts: BTreeMap<(u64, PartId), PeerPart>,
    pub(super) faults: BTreeMap<u64, PeerFault>,
    pub(super) refuses_reports: bool,
    /// Capabilities of other epochs are refused. 0: calls need none.
    pub(super) epoch: u64,
    pub(super) traffic: PeerTraffic,
    uploads: BTreeMap<(u64, PartId), BTreeMap<u32, Bytes>>,
    listeners: BTreeMap<u64, (Address, AbortHandle)>,
    ports: u32,
}

impl PeerState {
    pub(super) fn capability(&self, PartAccess { slice, server, right }: PartAccess) -> u64 {
        mix(mix(slice.raw()) ^ server.0 << 1 ^ right as u64).wrapping_mul(self.epoch)
    }

    /// Whether the server has the right part, and that leaf is intact or past its end.
    pub(super) fn has_leaf(&self, server: u64, slice: &ModelSlice, index: usize, leaf: usize) -> bool {
        let held = self.parts.get(&(server, slice.part(index)));
        held.is_some_and(|held| {
            held.bytes.len() == slice.parts[index].len() && !held.bad_leaves.contains(&leaf)
        })
    }
}

/// The servers, numbered from 1.
#[derive(Clone)]
pub(super) struct Peers {
    state: Arc<Mutex<PeerState>>,
    hosts: Arc<[Env]>,
    control: Control,
    pub(super) count: u64,
}

impl Peers {
    pub(super) fn start(trial: &mut Trial, count: u64, hosts: u64) -> Self {
        let hosts = (1..=hosts).map(|host| idle_node(trial, NodeName::Chunk(host as u32))).collect();
        let peers = Self { state: Arc::default(), hosts, control: trial.sim.control().clone(), count };
        (1..=count).for_each(|server| peers.listen(server));
        peers
    }

    /// Such a channel reconnects at once, so that a call fails only if the server does.
    pub(super) fn channel_config() -> ChannelConfig {
        let mut config = ChannelConfig::default();
        (config.breaker.failures_max, config.backoff.max) = (u32::MAX, ms(1));
        config
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, PeerState> {
        lock(&self.state)
    }

    pub(super) fn take_traffic(&self) -> PeerTraffic {
        std::mem::take(&mut self.lock().traffic)
    }

    pub(super) fn address(&self, server: u64) -> Address {
        self.lock().listeners[&server].0.clone()
    }

    /// Serves at a new address. In half of the cases, an empty server takes over the old one.
    pub(super) fn listen(&self, server: u64) {
        let (host, mut state) = (&self.hosts[(server as usize - 1) % self.hosts.len()], self.lock());
        state.ports += 1;
        let address = Address::new(format!("{}:{}", host.name(), 9_000 + state.ports));
        let serve_as = |server| {
            let env = host.acting_as(Principal::chunk(ServerId(server)));
            let service = PeerService { peers: self.clone(), env: env.clone(), server };
            serve(env, address.clone(), ChunkHandler::new(service))
        };
        let (task, handle) = abortable(serve_as(server));
        let successor = OptionFuture::from(state.ports.is_multiple_of(2).then(|| serve_as(self.count + 1)));
        host.spawn("modelled chunk server", task.then(|_| successor).map(drop));
        if let Some((_, old)) = state.listeners.insert(server, (address, handle)) {
            old.abort();
        }
    }

    /// Stores a slice, and returns the server of each part. Leaves rot at the rate `damage_ppm`. Less often, a part is
    /// missing or a longer one has its name.
    pub(super) fn scatter(&self, driver: &mut Driver, slice: &ModelSlice, damage_ppm: u32) -> Vec<u64> {
        let mut servers: Vec<u64> = (1..=self.count).collect();
        driver.rng.shuffle(&mut servers);
        servers.truncate(slice.parts.len());
        for (index, mut bytes) in slice.parts.iter().cloned().enumerate() {
            let bad_leaves =
                (0..bytes.len().div_ceil(LEAF)).filter(|_| driver.rng.chance(damage_ppm)).collect();
            // The reply to a batch has no length of the part, so only the quarantine keeps a longer one out of it.
            let is_quarantined = driver.one_in(3);
            if is_quarantined && driver.rng.chance(damage_ppm / 3) {
                bytes = vec![7; bytes.len() + LEAF].into();
            }
            let (server, part) = (servers[index], slice.part(index));
            if !driver.rng.chance(damage_ppm / 4) {
                driver
                    .log
                    .step(|| format!("s{server} has {part}: {} bytes, bad: {bad_leaves:?}", bytes.len()));
                let held = PeerPart { bytes, bad_leaves, is_quarantined };
                self.lock().parts.insert((server, part), held);
            }
        }
        servers
    }
}

#[derive(Clone)]
struct PeerService {
    peers: Peers,
    env: Env,
    server: u64,
}

impl PeerService {
    fn authorize(&self, part: PartId, right: PartRight, capability: u64) -> Result<PartId, Status> {
        let access = PartAccess { slice: part.slice, server: ServerId(self.server), right };
        let is_valid = self.peers.lock().capability(access) == capability;
        if is_valid { Ok(part) } else { Err(Status::new(Code::Denied, "invalid capability")) }
    }

    fn record(&self, part: PartId) -> Option<Symptom> {
        let (mut state, at) = (self.peers.lock(), self.env.true_time());
        let fault =
            state.faults.get_mut(&self.server).filter(|fault| fault.calls > 0 && fault.period.contains(&at));
        let shown = fault.map(|fault| {
            fault.calls -= 1;
            fault.symptom
        });
        let symptom = shown.filter(|symptom| !matches!(symptom, Symptom::DelayMs(_)));
        state.traffic.calls.push(PeerCall { server: self.server, part, at, symptom });
        shown
    }

    /// Shows the symptoms that all methods share, and returns any other.
    async fn begin(&self, call: &Call, part: PartId) -> Result<Option<Symptom>, Status> {
        match self.record(part) {
            Some(Symptom::DelayMs(delay)) => sleep(&self.env, ms(delay)).await,
            Some(Symptom::Silence) => pending().await,
            Some(Symptom::Error(code)) => return Err(Status::new(code, "a modelled fault")),
            Some(Symptom::Reset) => {
                let (left, right) = (self.env.name().to_string(), host_of(call.peer.as_str()).to_owned());
                self.peers.control.apply(&Fault::Reset { left, right }).expect("the caller is a node");
                pending().await
            }
            other => return Ok(other),
        }
        Ok(None)
    }

    fn read_range(&self, range: &ReadPartRequest, symptom: Option<Symptom>) -> (ReadPartReply, Bytes) {
        let (part, offset) = (part_id(range.slice, range.index), range.offset as usize);
        assert!(offset.is_multiple_of(LEAF) && range.length > 0, "an invalid read: {range:?}");
        let empty = |outcome: PartOutcome| {
            (ReadPartReply { outcome: outcome.into(), ..Default::default() }, Bytes::new())
        };
        let state = &mut *self.peers.lock();
        let Some(held) = state.parts.get(&(self.server, part)) else { return empty(PartOutcome::Absent) };
        let mut bytes = clip(&held.bytes, offset, (range.length as usize).next_multiple_of(LEAF)).to_vec();
        let (sums, leaves) = (sums(part, offset, &bytes), bytes.len().div_ceil(LEAF));
        let bad = held.bad_leaves.range(offset / LEAF..offset / LEAF + leaves);
        if held.is_quarantined && bad.clone().count() == leaves {
            return empty(PartOutcome::Damaged);
        }
        bad.for_each(|leaf| bytes[leaf * LEAF - offset] ^= 1);
        match (symptom, bytes.last_mut()) {
            (Some(Symptom::Outcome(outcome)), _) => return empty(outcome),
            (Some(Symptom::BitFlip), Some(last)) => *last ^= 2,
            _ => {}
        }
        state.traffic.leaves_read += leaves;
        (
            ReadPartReply {
                outcome: PartOutcome::Done.into(),
                part_length: held.bytes.len() as u32,
                sums,
                ..Default::default()
            },
            bytes.into(),
        )
    }

    fn store(
        &self,
        part: PartId,
        request: &PutPartRequest,
        body: Bytes,
        symptom: Option<Symptom>,
    ) -> PartOutcome {
        let (state, key) = (&mut *self.peers.lock(), (self.server, part));
        let pieces = state.uploads.entry(key).or_default();
        match symptom {
            Some(Symptom::BitFlip) => return PartOutcome::Mismatch,
            Some(Symptom::Outcome(PartOutcome::Incomplete)) => pieces.clear(),
            Some(Symptom::Outcome(outcome)) => return outcome,
            _ => drop(pieces.insert(request.offset, body)),
        }
        if request.seal {
            let bytes = Vec::from_iter(pieces.values().cloned()).concat();
            if pieces.is_empty() || bytes.len() != request.length as usize {
                return PartOutcome::Incomplete;
            }
            state.uploads.remove(&key);
            state.parts.insert(key, PeerPart { bytes: bytes.into(), ..PeerPart::default() });
        }
        PartOutcome::Done
    }
}

pub(super) fn body(bytes: Bytes) -> Body {
    if bytes.is_empty() { Body::Empty } else { Body::Checksummed(bytes) }
}

impl Chunk for PeerService {
    async fn put(&self, call: Call, request: PutPartRequest, body: Bytes) -> Result<PutPartReply, Status> {
        let part =
            self.authorize(part_id(request.slice, request.index), PartRight::Write, request.capability)?;
        let body = request.source.as_ref().map_or(body, |source| {
            let state = self.peers.lock();
            let copy = &state.parts[&(source.server, part_id(request.slice, source.index))];
            clip(&copy.bytes, request.offset as usize, request.sums.len() / 4 * LEAF)
        });
        let is_valid =
            request.server == self.server && request.sums == sums(part, request.offset as usize, &body);
        assert!(is_valid, "an invalid put: {request:?}");
        let symptom = self.begin(&call, part).await?;
        Ok(PutPartReply { outcome: self.store(part, &request, body, symptom).into(), ..Default::default() })
    }

    async fn read(&self, call: Call, range: ReadPartRequest) -> Result<(ReadPartReply, Body), Status> {
        let part = self.authorize(part_id(range.slice, range.index), PartRight::Read, range.capability)?;
        let (reply, bytes) = self.read_range(&range, self.begin(&call, part).await?);
        if reply.sums != sums(part, range.offset as usize, &bytes) {
            self.peers.lock().traffic.served_bad.insert(part);
        }
        Ok((reply, body(bytes)))
    }

    async fn read_many(&self, call: Call, request: ReadManyRequest) -> Result<(ReadManyReply, Body), Status> {
        let ranges = request.ranges;
        assert!(
            ranges.len() <= 64 && ranges.iter().all(|range| range.length <= 64 << 10),
            "a batch is too large"
        );
        for range in &ranges {
            self.authorize(part_id(range.slice, range.index), PartRight::Read, range.capability)?;
        }
        let symptom = self.begin(&call, part_id(ranges[0].slice, ranges[0].index)).await?;
        let read = |range: &ReadPartRequest| {
            let key = (self.server, part_id(range.slice, range.index));
            let is_served = self.peers.lock().parts.get(&key).is_some_and(|held| !held.is_quarantined);
            let (reply, bytes) = if is_served { self.read_range(range, symptom) } else { Default::default() };
            (reply.sums, bytes)
        };
        let (sums, data): (Vec<Bytes>, Vec<Bytes>) = ranges.iter().map(read).unzip();
        let lengths = data.iter().map(|bytes| bytes.len() as u32).collect();
        let content_ids = vec![Bytes::new(); data.len()];
        Ok((ReadManyReply { lengths, content_ids, sums: sums.concat().into() }, body(data.concat().into())))
    }

    async fn report_bad(&self, _: Call, request: ReportBadRequest) -> Result<ReportBadReply, Status> {
        let part =
            self.authorize(part_id(request.slice, request.index), PartRight::Read, request.capability)?;
        let mut state = self.peers.lock();
        state.traffic.reports.push(part);
        if state.refuses_reports {
            Err(Status::overloaded("a modelled fault"))
        } else {
            Ok(Default::default())
        }
    }

    async fn delete(&self, _: Call, _: DeletePartsRequest) -> Result<DeletePartsReply, Status> {
        unsupported()
    }

    async fn summarize(&self, _: Call, _: SummarizeRequest) -> Result<SummarizeReply, Status> {
        unreachable!("only a leader compares parts")
    }

    async fn inventory(&self, _: Call, _: InventoryRequest) -> Result<InventoryReply, Status> {
        unsupported()
    }

    async fn rebuild(&self, _: Call, _: RebuildPartRequest) -> Result<RebuildPartReply, Status> {
        unsupported()
    }

    async fn status(&self, _: Call, _: ChunkStatusRequest) -> Result<ChunkStatusReply, Status> {
        unsupported()
    }
}
