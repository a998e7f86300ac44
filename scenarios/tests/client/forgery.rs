//! A hostile writer with an export tries to commit slices that read differently later, or that lack parts.
//!
//! Its commit needs receipts, so it can forge parts only afterwards. An operator commits the other forgeries, to test
//! the checks of readers and of repair.
//!
//! The oracle reads each slice from every sufficient set of its parts: after the commit, after the writer has put other
//! contents on all servers, and after a repair and a power failure. All reads that succeed must agree.

use crate::chunk::listing;
use crate::cluster::{add_chunk_servers, add_idle_node, add_tuned_metadata_servers, metadata_addresses};
use bytes::Bytes;
use mooseng_client::data::{Authorizer, SliceRange, SliceStore, SliceStoreConfig};
use mooseng_client::file::FileService;
use mooseng_client::mount::{AccessMode, Mount, MountConfig, NewFile, WriteMode};
use mooseng_client::write_behind::WriteBehind;
use mooseng_client::{Session, SessionConfig};
use mooseng_core::capability::{PartAccess, PartRight};
use mooseng_core::checksum::{encode_checksums, leaves};
use mooseng_core::cross_checksum::CrossChecksum;
use mooseng_core::env::{Body, Env, sleep};
use mooseng_core::erasure::{Layout, codec};
use mooseng_core::export::{Export, ExportRule, Squash};
use mooseng_core::id::{InodeId, PartId, ServerId, SliceId};
use mooseng_core::namespace::{
    Answer, Attr, Caller, CommitTerms, FileExtent, Name, Op, Query, Refusal, SliceInfo,
};
use mooseng_core::plant::with_bug;
use mooseng_net::hosts::LeaderRoute;
use mooseng_net::proto::chunk::{
    ChunkClient, ChunkStatusRequest, PartOutcome, PartSource, PutPartRequest, ReadPartRequest,
};
use mooseng_net::proto::exports::{ExportsClient, GrantExportRequest};
use mooseng_net::rpc::{CallError, ChannelConfig, Channels, Code};
use mooseng_sim_machine::{Control, Fault, MachineConfig, NodeId, Sim, Simulated};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const SERVERS: u64 = 6;
const PIECE_BYTES: usize = 64 << 10;
const CALL_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Attack {
    /// All parts are right at the commit. Other contents follow only afterwards.
    Late,
    /// The last part has other contents, and comes with the committed cross-checksum.
    WrongPart,
    /// It comes with the cross-checksum of those contents.
    TwoVersions,
    /// The committed cross-checksum lists its hash.
    WrongParity,
    /// No part has a cross-checksum.
    Unproven,
    /// The shards are right, but are committed as copies.
    WrongClass,
    /// The writer stores nothing.
    Absent,
    /// All parts are right, but the file has another class.
    OwnClass,
}

const ATTACKS: [Attack; 8] = {
    use Attack::*;
    [Late, WrongPart, TwoVersions, WrongParity, Unproven, WrongClass, Absent, OwnClass]
};
const LAYOUTS: [(&str, u32); 3] = [("copies=2", 100), ("copies=3", 300_000), ("ec=2+2", 140_001)];

struct Forgery {
    attack: Attack,
    inode: InodeId,
    committed: SliceInfo,
    /// The distinct results of each kind of read.
    seen: BTreeMap<&'static str, BTreeSet<Bytes>>,
}

struct Client {
    env: Env,
    session: Session,
    store: SliceStore,
    channels: Channels,
}

fn parts(layout: Layout, version: u8) -> Vec<Bytes> {
    let class = layout.class();
    let data = Vec::from_iter((0..class.data()).map(|at| vec![version + at; layout.part_bytes(at) as usize]));
    let mut parity = vec![vec![0; layout.part_bytes_max() as usize]; class.parity().into()];
    codec(class.data(), class.parity()).encode(&Vec::from_iter(data.iter().map(Vec::as_slice)), &mut parity);
    data.into_iter().chain(parity).map(Bytes::from).collect()
}

fn to_write(slice: SliceId, server: u64) -> PartAccess {
    PartAccess { slice, server: ServerId(server), right: PartRight::Write }
}

impl Client {
    async fn new(env: Env) -> Self {
        let session = Session::open(&env, SessionConfig::new(metadata_addresses())).await.unwrap();
        let store = SliceStore::new(&env, SliceStoreConfig::default(), session.clone());
        Self { channels: Channels::new(env.clone(), ChannelConfig::default()), env, session, store }
    }

    async fn with_export(operator: &Env) -> Self {
        let rule = ExportRule { writable: true, squash: Squash::None, ..ExportRule::default() };
        let request = &GrantExportRequest {
            classes: Vec::new(),
            name: "forger".into(),
            path: "/".into(),
            rule: Some((&rule).into()),
            broker: String::new(),
        };
        let mut route = LeaderRoute::new(operator, metadata_addresses(), ChannelConfig::default(), CALL_MAX);
        let reply = route
            .call(|channel, end| async move { ExportsClient::new(channel).grant_export(request, end).await });
        let export = Export::try_from(reply.await.unwrap().export.unwrap()).unwrap();
        // The chunk servers get their keys.
        sleep(operator, Duration::from_secs(5)).await;
        Self::new(operator.acting_as(export.principal)).await
    }

    async fn change(&self, op: Op) -> Answer {
        self.session.mutate(&op).await.unwrap().outcome.unwrap()
    }

    /// Returns the receipt, or 0 if the server does not store the part.
    async fn put(&self, server: u64, part: PartId, bytes: &Bytes, sum: Option<&CrossChecksum>) -> u64 {
        let mut receipt = 0;
        let client = ChunkClient::new(self.channels.to(&listing(server).address));
        for offset in (0..bytes.len()).step_by(PIECE_BYTES).rev() {
            let piece = bytes.slice(offset..bytes.len().min(offset + PIECE_BYTES));
            let request = PutPartRequest {
                server,
                slice: part.slice.raw(),
                index: part.index.into(),
                offset: offset as u32,
                sums: encode_checksums(&leaves(part, offset as u64 / 4_096, &piece)).into(),
                seal: offset == 0,
                length: bytes.len() as u32,
                capability: self.session.known(to_write(part.slice, server)).unwrap_or_default(),
                cross_checksum: sum.map(CrossChecksum::encode).unwrap_or_default(),
                source: None,
            };
            let deadline = self.env.clock().now() + CALL_MAX;
            receipt = client.put(&request, Body::Bytes(piece), deadline).await.unwrap().receipt;
        }
        receipt
    }

    /// Puts part N on server N + 1, and returns what the commit will claim.
    async fn upload(&self, attack: Attack, slice: SliceId, layout: Layout) -> SliceInfo {
        let [right, other] = [10, 20].map(|version| parts(layout, version));
        let last = right.len() - 1;
        let mut sent = right.clone();
        if !matches!(attack, Attack::Late | Attack::WrongClass | Attack::OwnClass) {
            sent[last] = other[last].clone();
        }
        let listed = if attack == Attack::WrongParity { &sent } else { &right };
        let sum = (attack != Attack::Unproven).then(|| CrossChecksum::new(layout, listed));
        let other_sum = CrossChecksum::new(layout, &other);
        let mut receipt = 0;
        for (index, bytes) in sent.iter().enumerate() {
            let sum =
                if attack == Attack::TwoVersions && index == last { Some(&other_sum) } else { sum.as_ref() };
            if attack != Attack::Absent {
                receipt ^= self.put(index as u64 + 1, PartId { slice, index: index as u8 }, bytes, sum).await;
            }
        }
        self.session.keep_receipt(slice, receipt);
        let servers = (1..=sent.len() as u64).map(|server| Some(ServerId(server))).collect();
        let mut info = SliceInfo::stored(slice, layout.class(), layout.length(), servers);
        info.digest = sum.map(|sum| sum.digest());
        if attack == Attack::WrongClass {
            let class = format!("copies={}", sent.len()).parse().unwrap();
            let claimed = SliceInfo::stored(slice, class, layout.part_bytes_max(), info.parts);
            return SliceInfo { digest: info.digest, ..claimed };
        }
        info
    }

    async fn create(&self, name: String) -> Attr {
        let name = Name::new(name).unwrap();
        let create = Op::Create { parent: InodeId::ROOT, name, mode: 0o600, umasked: 0, uid: 0, gid: 0 };
        let Answer::Attr(attr) = self.change(create).await else { panic!("no attributes") };
        attr
    }

    /// `None` if the commit is refused. The operator gives the file the class that the commit will claim.
    async fn forge(&self, operator: &Self, attack: Attack, layout: Layout) -> Option<Forgery> {
        let attr = self.create(format!("{attack:?} {layout:?}")).await;
        let inode = attr.inode;
        let slice = <dyn FileService>::grant(&self.session, inode, 1).await.unwrap()[0];
        // An operator needs no capability.
        if !std::ptr::eq(self, operator) {
            for server in 1..=SERVERS {
                self.session.fetch(to_write(slice, server)).await.unwrap().unwrap();
            }
        }
        let committed = self.upload(attack, slice, layout).await;
        let slices = vec![committed.clone()];
        let extents = vec![FileExtent { offset: 0, length: committed.length, slice, slice_offset: 0 }];
        let class = if attack == Attack::OwnClass { "copies=5".parse().unwrap() } else { committed.class };
        operator.change(Op::SetClass { inode, class: class.into() }).await;
        let commit = Op::Commit { inode, slices, extents, mtime: attr.mtime, terms: CommitTerms::default() };
        let refusal = self.session.mutate(&commit).await.unwrap().outcome.err();
        assert!(matches!(refusal, None | Some(Refusal::NotStored)), "{refusal:?}");
        refusal.is_none().then(|| Forgery { attack, inode, committed, seen: BTreeMap::new() })
    }

    /// Offers every server other contents for the first and the last part. The capabilities outlast the commit.
    async fn spread(&self, info: &SliceInfo) {
        let layout = Layout::new(info.class, info.length);
        let parts = parts(layout, 30);
        let sum = CrossChecksum::new(layout, &parts);
        for index in [0, info.class.parts() - 1] {
            for server in 1..=SERVERS {
                self.put(server, PartId { slice: info.slice, index }, &parts[usize::from(index)], Some(&sum))
                    .await;
            }
        }
    }

    /// Reads a slice from each sufficient set of parts. Returns whether all of them are readable.
    async fn observe(&self, forgery: &mut Forgery) -> bool {
        let map =
            self.session.query(&Query::Map { inode: forgery.inode, offset: 0, length: 1 }).await.unwrap();
        let Ok(Answer::Map { slices, .. }) = map.outcome else { panic!("no map") };
        let class = slices[0].class;
        let mut is_complete = true;
        for set in (0..1_u32 << class.parts()).filter(|set| set.count_ones() == u32::from(class.data())) {
            let mut info = slices[0].clone();
            (0..info.parts.len()).filter(|at| set >> at & 1 == 0).for_each(|at| info.parts[at] = None);
            let whole = self.store.read(&info, 0, info.length).await;
            is_complete &= whole.is_ok();
            forgery.seen.entry("whole").or_default().extend(whole);
            let batch = self.store.read_many(&[SliceRange { info: &info, offset: 0, length: 9 }; 2]).await;
            forgery.seen.entry("batch").or_default().extend(batch.unwrap_or_default());
        }
        is_complete
    }
}

async fn play(env: Env, control: Control) -> Vec<Forgery> {
    let reader = Client::new(env.clone()).await;
    let tenant = Client::with_export(&env).await;
    let mut forgeries = Vec::new();
    for (class, length) in LAYOUTS {
        // An operator needs no cross-checksum, and may choose any class.
        for attack in
            ATTACKS.into_iter().filter(|attack| ![Attack::Unproven, Attack::OwnClass].contains(attack))
        {
            let writer = if attack == Attack::Late { &tenant } else { &reader };
            let layout = Layout::new(class.parse().unwrap(), length);
            let mut forgery = writer.forge(&reader, attack, layout).await.expect("the commit succeeds");
            reader.observe(&mut forgery).await;
            writer.spread(&forgery.committed).await;
            reader.observe(&mut forgery).await;
            forgeries.push(forgery);
        }
    }
    // The leader's scan finds the wrong parts, and has them replaced.
    sleep(&env, Duration::from_secs(15)).await;
    control.apply(&Fault::Kill { node: "chunk-1".into(), restart_ms: None }).unwrap();
    sleep(&env, Duration::from_secs(75)).await;
    for server in 2..=SERVERS {
        control.apply(&Fault::Crash { node: format!("chunk-{server}"), restart_ms: Some(100) }).unwrap();
    }
    sleep(&env, Duration::from_secs(5)).await;
    for forgery in &mut forgeries {
        let is_complete = reader.observe(forgery).await;
        let has_enough_parts = !matches!(forgery.attack, Attack::Absent | Attack::WrongClass);
        let is_repairable = has_enough_parts && mooseng_core::plant::reached() == 0;
        assert!(
            is_complete || !is_repairable,
            "{:?}: {:?} is not repaired",
            forgery.attack,
            forgery.committed
        );
    }
    forgeries
}

/// The writer stores a copy on server 1, and has no capability for server 3.
async fn abuse_relay(env: Env) {
    let writer = Client::with_export(&env).await;
    let attr = writer.create("file".into()).await;
    let slice = <dyn FileService>::grant(&writer.session, attr.inode, 1).await.unwrap()[0];
    let layout = Layout::new("copies=2".parse().unwrap(), 5_000);
    let copies = parts(layout, 10);
    let client = |server| ChunkClient::new(writer.channels.to(&listing(server).address));
    let deadline = || env.clock().now() + CALL_MAX;
    let mut requests = Vec::new();
    for index in 0..2 {
        let server = u64::from(index) + 1;
        requests.push(PutPartRequest {
            server,
            slice: slice.raw(),
            index: index.into(),
            sums: encode_checksums(&leaves(PartId { slice, index }, 0, &copies[0])).into(),
            seal: true,
            length: layout.length(),
            capability: writer.session.fetch(to_write(slice, server)).await.unwrap().unwrap(),
            cross_checksum: CrossChecksum::new(layout, &copies).encode(),
            ..PutPartRequest::default()
        });
    }
    let first = client(1).put(&requests[0], Body::Bytes(copies[0].clone()), deadline()).await.unwrap();
    let capability = first.relay_capability;
    let address = listing(1).address.to_string();
    let source = PartSource { index: 0, address, server: 1, process: listing(1).process.0, capability };
    let relay = async |server, capability, source| {
        let request = PutPartRequest { server, capability, source: Some(source), ..requests[1].clone() };
        client(server).put(&request, Body::Empty, deadline()).await.map(|reply| reply.outcome())
    };
    let is_denied = |error| matches!(error, CallError::Status(status) if status.code == Code::Denied);

    for wrong in [0, capability, requests[0].capability, requests[1].capability] {
        assert!(
            relay(3, wrong, source.clone()).await.is_err_and(is_denied),
            "a relay needs the right to write"
        );
    }
    let read =
        ReadPartRequest { server: 1, slice: slice.raw(), index: 0, offset: 0, length: 4_096, capability };
    assert!(client(1).read(&read, deadline()).await.is_err_and(is_denied), "only chunk servers relay");
    let no_chunk_server = PartSource { address: metadata_addresses()[0].to_string(), ..source.clone() };
    let other_process = PartSource { process: 2, ..source.clone() };
    for wrong in [no_chunk_server, other_process] {
        assert_eq!(relay(2, requests[1].capability, wrong).await, Ok(PartOutcome::TooFewSources));
    }
    assert_eq!(relay(2, requests[1].capability, source).await, Ok(PartOutcome::Done));
}

fn cluster() -> (Sim, NodeId) {
    let mut sim = Sim::new(1, MachineConfig::calm());
    add_tuned_metadata_servers(&mut sim, |config| config.maintenance.uncommitted_bytes_free = 1 << 20);
    add_chunk_servers(&mut sim, &metadata_addresses());
    let node = add_idle_node(&mut sim, "client");
    (sim, node)
}

#[test]
fn a_relay_gives_a_writer_no_further_right() {
    let (mut sim, node) = cluster();
    sim.run(node, Duration::from_secs(60), abuse_relay(sim.env(node))).expect("the story ends");
}

fn successful_attacks() -> BTreeSet<Attack> {
    let (mut sim, node) = cluster();
    let story = play(sim.env(node), sim.control().clone());
    let forgeries = sim.run(node, Duration::from_secs(900), story).expect("the story ends");
    let changed = forgeries.iter().filter(|forgery| forgery.seen.values().any(|results| results.len() > 1));
    changed.map(|forgery| forgery.attack).collect()
}

#[test]
fn a_committed_slice_never_reads_differently() {
    assert_eq!(successful_attacks(), BTreeSet::new());
}

#[test]
fn each_check_stops_an_attack() {
    for (bug, attack) in [
        ("content-id-unchecked", Attack::TwoVersions),
        ("content-id-ignores-layout", Attack::WrongClass),
        ("parity-unverified", Attack::WrongParity),
    ] {
        assert!(with_bug(bug, successful_attacks).contains(&attack), "{bug}");
    }
}

/// The attacks whose commit an export gets through.
fn committed_attacks() -> BTreeSet<Attack> {
    let (mut sim, node) = cluster();
    let env = sim.env(node);
    let story = async move {
        let operator = Client::new(env.clone()).await;
        let tenant = Client::with_export(&env).await;
        let mut committed = BTreeSet::new();
        for (class, length) in LAYOUTS {
            let layout = Layout::new(class.parse().unwrap(), length);
            // To call copies copies is no forgery.
            let is_coded = layout.class().data() > 1;
            for attack in ATTACKS.into_iter().filter(|attack| is_coded || *attack != Attack::WrongClass) {
                let forgery = tenant.forge(&operator, attack, layout).await;
                committed.extend(forgery.map(|forgery| forgery.attack));
            }
        }
        committed
    };
    sim.run(node, Duration::from_secs(900), story).expect("the story ends")
}

#[test]
fn an_export_commits_only_what_it_has_stored_in_the_class_of_the_file() {
    assert_eq!(committed_attacks(), [Attack::Late].into());
    assert!(with_bug("commit-needs-no-receipts", committed_attacks).contains(&Attack::Absent));
    assert!(with_bug("commit-chooses-any-class", committed_attacks).contains(&Attack::OwnClass));
}

/// The parts that a disk keeps of an export's uncommitted slices: with free space, and without.
fn uncommitted_parts() -> [u64; 2] {
    let (mut sim, node) = cluster();
    let env = sim.env(node);
    let control = sim.control().clone();
    let story = async move {
        let tenant = Client::with_export(&env).await;
        let file = tenant.create("file".into()).await.inode;
        let layout = Layout::new("copies=1".parse().unwrap(), 500_000);
        for slice in <dyn FileService>::grant(&tenant.session, file, 3).await.unwrap() {
            tenant.session.fetch(to_write(slice, 1)).await.unwrap().unwrap();
            tenant.upload(Attack::Late, slice, layout).await;
        }
        let disk =
            ChunkClient::new(Channels::new(env.clone(), ChannelConfig::default()).to(&listing(1).address));
        let parts_later = async || {
            sleep(&env, Duration::from_secs(20)).await;
            disk.status(&ChunkStatusRequest { server: 1 }, env.clock().now() + CALL_MAX).await.unwrap().parts
        };
        let with_space = parts_later().await;
        control
            .apply(&Fault::DiskFull { node: "chunk-1".into(), free_bytes: 1 << 20, for_ms: None })
            .unwrap();
        [with_space, parts_later().await]
    };
    sim.run(node, Duration::from_secs(900), story).expect("the story ends")
}

#[test]
fn uncommitted_data_give_way_on_a_full_disk() {
    assert_eq!(uncommitted_parts(), [3, 0]);
    assert_eq!(with_bug("uncommitted-data-stay", uncommitted_parts), [3, 3]);
}

#[test]
fn an_honest_export_goes_on_writing_when_the_class_of_an_open_file_changes() {
    for write_behind in [WriteBehind::Off, WriteBehind::On] {
        let (mut sim, node) = cluster();
        let env = sim.env(node);
        let story = async move {
            let operator = Client::new(env.clone()).await;
            let tenant = Client::with_export(&env).await;
            let config = MountConfig::new(SessionConfig::new(metadata_addresses()));
            let mount = Box::pin(Mount::open(&tenant.env, config)).await.unwrap();
            mount.set_write_behind(write_behind);
            let file = NewFile::plain(InodeId::ROOT, Name::new("file").unwrap());
            let mode = AccessMode { write: true, ..AccessMode::default() };
            let (Attr { inode, .. }, handle) =
                Box::pin(mount.create(&Caller::ROOT, file, mode)).await.unwrap();
            for (offset, class) in (0..).step_by(200_000).zip(["copies=2", "copies=3", "ec=2+2"]) {
                mount.sync().await.unwrap();
                let class = class.parse().unwrap();
                operator.change(Op::SetClass { inode, class }).await;
                Box::pin(mount.write(handle, offset, &vec![7; 200_000], WriteMode::default())).await.unwrap();
                Box::pin(mount.fsync(handle)).await.unwrap();
                let map = operator.session.query(&Query::Map { inode, offset, length: 1 }).await.unwrap();
                assert!(
                    matches!(map.outcome, Ok(Answer::Map { slices, .. }) if slices[0].format.class == class)
                );
            }
        };
        sim.run(node, Duration::from_secs(900), story).expect("the story ends");
    }
}
