//! Tests registration and heartbeats against two fake metadata servers.

use crate::fixture::{Caller, address, bytes, config, name, part};
use mooseng_chunk::{ChunkServerConfig, run};
use mooseng_core::env::{Address, Body, Env};
use mooseng_core::event::Event;
use mooseng_core::identity::Principal;
use mooseng_core::sync::Mutex;
use mooseng_net::proto::cluster::*;
use mooseng_net::rpc::{self, Call, Code, Status};
use mooseng_sim_machine::{Fault, MachineConfig, NanosRange, NodeConfig, NodeId, Sim, SimEvent, Spot};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

fn metadata(server: u64) -> Address {
    Address::new(format!("meta-{server}:9421"))
}

/// The state shared by both fake servers, and the requests they received.
#[derive(Default, Debug)]
struct MetaState {
    leader: u64,
    term: u64,
    known: bool,
    registrations: Vec<RegisterChunkServerRequest>,
    /// Those in which the disk serves.
    heartbeats: Vec<DiskReport>,
}

#[derive(Clone)]
struct FakeMeta {
    id: u64,
    meta: Arc<Mutex<MetaState>>,
}

impl FakeMeta {
    fn if_leader<T>(&self, reply: impl FnOnce(&mut MetaState) -> T) -> Result<T, Status> {
        let mut meta = self.meta.lock();
        if meta.leader != self.id {
            return Err(Status::not_leader(Some(metadata(meta.leader))));
        }
        Ok(reply(&mut meta))
    }
}

fn unsupported<T>() -> Result<T, Status> {
    Err(Status::new(Code::Invalid, "not implemented by the fake server"))
}

impl Cluster for FakeMeta {
    async fn status(&self, _: Call, _: StatusRequest) -> Result<StatusReply, Status> {
        unsupported()
    }

    async fn join_replica(&self, _: Call, _: JoinReplicaRequest) -> Result<JoinReplicaReply, Status> {
        unsupported()
    }

    async fn remove_replica(&self, _: Call, _: RemoveReplicaRequest) -> Result<RemoveReplicaReply, Status> {
        unsupported()
    }

    async fn transfer_leader(
        &self,
        _: Call,
        _: TransferLeaderRequest,
    ) -> Result<TransferLeaderReply, Status> {
        unsupported()
    }

    async fn register_chunk_server(
        &self,
        _: Call,
        request: RegisterChunkServerRequest,
    ) -> Result<RegisterChunkServerReply, Status> {
        self.if_leader(|meta| {
            meta.known = true;
            meta.registrations.push(request);
            RegisterChunkServerReply { heartbeat_ms: 200, term: meta.term, ..Default::default() }
        })
    }

    async fn chunk_heartbeat(
        &self,
        _: Call,
        request: ChunkHeartbeatRequest,
    ) -> Result<ChunkHeartbeatReply, Status> {
        self.if_leader(|meta| {
            meta.heartbeats.extend(request.disks.into_iter().filter(DiskReport::is_serving));
            ChunkHeartbeatReply {
                known: Vec::from_iter(meta.known.then(|| KnownDisk { server: 1, keys: Vec::new() })),
                heartbeat_ms: 200,
                term: meta.term,
                ..Default::default()
            }
        })
    }

    async fn chunk_servers(&self, _: Call, _: ChunkServersRequest) -> Result<ChunkServersReply, Status> {
        unsupported()
    }

    async fn next_job(&self, _: Call, _: NextJobRequest) -> Result<(NextJobReply, Body), Status> {
        unsupported()
    }
}

struct Story {
    sim: Sim,
    client: NodeId,
    meta: Arc<Mutex<MetaState>>,
}

impl Story {
    fn new(seed: u64) -> Self {
        Self::on_machine(seed, MachineConfig::calm())
    }

    fn on_machine(seed: u64, machine: MachineConfig) -> Self {
        let mut sim = Sim::new(seed, machine);
        let meta = Arc::new(Mutex::new(MetaState { leader: 2, term: 1, ..MetaState::default() }));
        for id in 1..=2 {
            let node = sim.add_node(&format!("meta-{id}"), NodeConfig::default());
            sim.certify(node, Principal::meta(mooseng_core::id::ServerId(id)));
            let meta = meta.clone();
            sim.boot(node, move |env| serve_fake(env, FakeMeta { id, meta: meta.clone() }));
        }
        let node = sim.add_node(&name(1), NodeConfig::default());
        sim.certify(node, Principal::chunk(mooseng_core::id::ServerId(1)));
        let config =
            || ChunkServerConfig { metadata: vec![metadata(1), metadata(2)], rack: "a".into(), ..config(1) };
        sim.boot(node, move |env| async move {
            run(env, config()).await.unwrap();
        });
        let client = sim.add_node("client", NodeConfig::default());
        sim.certify(client, Principal::meta(mooseng_core::id::ServerId(9)));
        sim.boot_idle(client);
        sim.run_for(Duration::from_secs(2));
        Self { sim, client, meta }
    }

    /// Runs for `seconds` and returns the requests received in that time.
    fn after(&mut self, seconds: u64) -> MetaState {
        {
            let mut meta = self.meta.lock();
            meta.registrations.clear();
            meta.heartbeats.clear();
        }
        self.sim.run_for(Duration::from_secs(seconds));
        let meta = self.meta.lock();
        MetaState { registrations: meta.registrations.clone(), heartbeats: meta.heartbeats.clone(), ..*meta }
    }

    /// From now on, each sync takes `seconds`. Other disk operations take at most a hundredth of that.
    fn with_slow_syncs(seconds: u32) -> Self {
        let mut machine = MachineConfig::calm();
        machine.disk.sync_ns = NanosRange::new(10_000_000, 10_001_000);
        let story = Self::on_machine(4, machine);
        story.sim.apply(&Fault::DiskSlow { node: name(1), factor: seconds * 100, for_ms: None }).unwrap();
        story
    }

    /// Sends a put, and waits up to 5 s for any result.
    fn try_put(&mut self, number: u64, length: usize) {
        let (env, part) = (self.sim.env(self.client), part(number, 0));
        let put = async move {
            let _ = Caller::new(env, 1).put(1, part, bytes(part, length)).await;
        };
        self.sim.run(self.client, Duration::from_secs(60), put).expect("the put ends");
    }

    /// Collects `is_stalled` of all later events.
    fn record_stalls(&mut self) -> Arc<Mutex<Vec<bool>>> {
        let stalls = Arc::new(Mutex::new(Vec::new()));
        let recorded = stalls.clone();
        self.sim.on_event(Box::new(move |next, _| {
            if let SimEvent::Logic(Event::DiskStalled { is_stalled }) = &next.event {
                recorded.lock().push(*is_stalled);
            }
        }));
        stalls
    }

    fn change(&self, change: impl FnOnce(&mut MetaState)) {
        change(&mut self.meta.lock());
    }
}

async fn serve_fake(env: Env, fake: FakeMeta) {
    let listener = env.net().listen(&metadata(fake.id)).await.unwrap();
    let config = rpc::ServerConfig::default();
    let admission = rpc::Admission::new(&config);
    rpc::serve(env, listener, ClusterHandler::new(fake), config, admission).await;
}

#[test]
fn registers_and_sends_heartbeats_at_the_requested_interval() {
    let mut story = Story::new(1);
    let first = story.meta.lock().registrations.clone();
    let [first] = &first[..] else { panic!("it registers once: {first:?}") };
    assert_eq!((first.server, &*first.address, &*first.rack), (1, address(1).as_str(), "a"));
    assert!(first.free > 0 && first.free <= first.total, "{first:?}");
    let meta = story.after(10);
    assert!((45..=50).contains(&meta.heartbeats.len()), "{} in 10 s", meta.heartbeats.len());
    assert_eq!(meta.registrations, []);

    story.change(|meta| (meta.leader, meta.term) = (1, 2));
    let meta = story.after(10);
    assert!((45..=50).contains(&meta.heartbeats.len()), "{} to the new leader", meta.heartbeats.len());
    assert_eq!(meta.registrations, [], "a registration survives a leader change");
}

/// Whether the server registers again after the metadata servers forget it.
fn registers_again() -> bool {
    let mut story = Story::new(2);
    story.change(|meta| meta.known = false);
    let meta = story.after(5);
    meta.registrations.len() == 1 && meta.known
}

#[test]
fn registers_again_when_unknown_to_the_leader() {
    assert!(registers_again());
}

/// Returns, for two successive leaders, the slices reported as damaged and the total number of reports.
fn damage_reports() -> [(BTreeSet<u64>, usize); 2] {
    let mut story = Story::new(3);
    let env = story.sim.env(story.client);
    let put = async move {
        let caller = Caller::new(env, 1);
        for number in 1..=40 {
            caller.store(1, part(number, 0), 1_500).await;
        }
    };
    story.sim.run(story.client, Duration::from_secs(60), put).expect("the parts are put");
    let spot = Spot { prefix: "store/0".into(), from: Some(0), to: Some(60_000), newest: false };
    for _ in 0..8 {
        let rot = Fault::BitRot { node: name(1), spot: spot.clone(), sectors: 1 };
        story.sim.apply(&rot).unwrap();
    }
    let summary = |meta: MetaState| {
        let named = meta.heartbeats.iter().flat_map(|heartbeat| &heartbeat.damaged);
        let named: Vec<u64> = named.map(|part| part.slice).collect();
        (named.iter().copied().collect(), named.len())
    };
    let first = summary(story.after(30));
    story.change(|meta| (meta.leader, meta.term) = (1, 2));
    [first, summary(story.after(30))]
}

#[test]
fn damage_is_reported_to_every_leader() {
    let [first, second] = damage_reports();
    assert!((3..=16).contains(&first.0.len()), "{first:?}");
    assert_eq!(first.0.len(), first.1, "each part is reported once");
    assert_eq!(second.0, first.0, "the next leader receives the same reports");
}

#[test]
fn a_stalled_disk_is_reported_once_and_the_server_returns() {
    let mut story = Story::new(4);
    let stalls = story.record_stalls();
    story.sim.apply(&Fault::DiskStall { node: name(1), for_ms: 30_000 }).unwrap();
    story.after(9);
    assert!(stalls.lock().is_empty());
    assert!(story.after(7).heartbeats.is_empty());
    assert_eq!(*stalls.lock(), [true]);
    assert!(!story.after(15).heartbeats.is_empty());
    assert_eq!(*stalls.lock(), [true, false]);
}

/// Whether heartbeats stop while the sync of a part hangs, although the disk still reports its free space.
fn is_silent_while_a_sync_hangs(length: usize) -> bool {
    let mut story = Story::with_slow_syncs(30);
    story.try_put(1, length);
    story.after(12);
    let is_silent = story.after(10).heartbeats.is_empty();
    assert!(!story.after(8).heartbeats.is_empty(), "the server returns");
    is_silent
}

#[test]
fn heartbeats_stop_while_a_sync_hangs() {
    assert!(is_silent_while_a_sync_hangs(1_500));
    assert!(is_silent_while_a_sync_hangs(20_000), "a large part");
}

#[test]
fn a_slow_and_busy_disk_is_not_stalled() {
    let mut story = Story::with_slow_syncs(8);
    let stalls = story.record_stalls();
    (1..=8).for_each(|number| story.try_put(number, 1_500));
    assert!(stalls.lock().is_empty());
}

/// The pause begins while the check waits for the disk, and ends 2 s before the disk answers.
#[test]
fn a_pause_does_not_count_toward_a_stall() {
    let mut story = Story::new(5);
    let stalls = story.record_stalls();
    story.sim.apply(&Fault::DiskStall { node: name(1), for_ms: 28_000 }).unwrap();
    story.after(6);
    story.sim.apply(&Fault::Pause { node: name(1), for_ms: Some(20_000) }).unwrap();
    story.after(30);
    assert!(stalls.lock().is_empty());
}
