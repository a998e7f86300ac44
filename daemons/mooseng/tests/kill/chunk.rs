//! Crash test for `mooseng server chunk`. Many tasks put parts of various sizes until the server gets SIGKILL at a
//! random time. After a restart, every acknowledged part must read back with valid checksums. Finally,
//! deleted parts must stay deleted.

use crate::support::{self, KillOnDrop, TempDir, WAIT_MAX};
use bytes::Bytes;
use mooseng_core::checksum::{decode_checksums, encode_checksums, first_bad_leaf, leaves};
use mooseng_core::env::{Address, Body};
use mooseng_core::id::{PartId, SliceId, Slot};
use mooseng_core::random::{self, Rng, mix};
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_machine::RealEnv;
use mooseng_net::proto::chunk::{
    ChunkClient, DeletePartsRequest, PartName, PartOutcome, PutPartRequest, ReadPartRequest,
};
use mooseng_net::rpc::{Channel, ChannelConfig};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const KILLS: u32 = 40;
/// Time limit. A slow machine performs fewer kills, but at least `KILLS_MIN`.
const SECONDS_MAX: u64 = 40;
/// Minimum for a meaningful run.
const KILLS_MIN: u32 = 8;
const WRITERS: u64 = 8;

fn start_server(data: &Path, address: &Address) -> KillOnDrop {
    let child = crate::binary::mooseng(&[
        "server",
        "chunk",
        "--create",
        "--server",
        "1",
        "--cluster",
        "7",
        "--segment",
        "1MiB",
        "--small",
        "64KiB",
    ])
    // No metadata server listens here. The chunk server serves requests regardless.
    .args(["--metadata", "127.0.0.1:1"])
    .args(["--listen", address.as_str(), "--parent", &std::process::id().to_string(), "--data"])
    .arg(data)
    .stderr(Stdio::null())
    .spawn()
    .expect("the binary starts");
    KillOnDrop(child)
}

fn part(number: u64) -> PartId {
    let slice = Slot::new(1).and_then(|slot| SliceId::new(0, slot, number)).expect("a slice");
    PartId { slice, index: 0 }
}

/// The contents of a part, derived from its number.
fn bytes(number: u64) -> Bytes {
    let length = match mix(number) % 10 {
        0 => 200_000,
        1 | 2 => 70_000,
        other => other as usize * 3_000,
    };
    (0..length).map(|at| mix(number << 20 ^ (at as u64 / 8)).to_le_bytes()[at % 8]).collect()
}

#[derive(Clone)]
struct Caller {
    env: RealEnv,
    client: Arc<ChunkClient>,
}

impl Caller {
    fn new(address: &Address) -> Self {
        let env = RealEnv::without_disk().expect("an Env");
        let credential = mooseng::credentials::load(&crate::binary::credential("meta/1")).expect("load");
        mooseng_core::env::Net::adopt(env.net(), &credential).expect("adopt");
        let channel = Channel::new(&env, address.clone(), ChannelConfig::default());
        Self { env, client: Arc::new(ChunkClient::new(channel)) }
    }

    fn deadline(&self) -> Instant {
        self.env.clock().now() + WAIT_MAX
    }

    /// Returns whether the put was acknowledged.
    async fn put(&self, number: u64) -> bool {
        let (part, data) = (part(number), bytes(number));
        let request = PutPartRequest {
            server: 1,
            slice: part.slice.raw(),
            index: 0,
            offset: 0,
            sums: encode_checksums(&leaves(part, 0, &data)).into(),
            seal: true,
            length: data.len() as u32,
            capability: 0,
            ..Default::default()
        };
        match self.client.put(&request, Body::Bytes(data), self.deadline()).await {
            Ok(reply) => {
                assert_eq!(reply.outcome(), PartOutcome::Done);
                true
            }
            Err(_) => false,
        }
    }

    /// Reads a part, retrying until the server replies. Returns the outcome, and the data if they are intact.
    async fn try_read(&self, number: u64) -> (PartOutcome, Option<Bytes>) {
        let (part, deadline) = (part(number), self.deadline());
        let request = ReadPartRequest {
            server: 0,
            slice: part.slice.raw(),
            index: 0,
            offset: 0,
            length: 1 << 20,
            capability: 0,
        };
        loop {
            if let Ok((reply, data)) = self.client.read(&request, deadline).await {
                let intact = reply.outcome() == PartOutcome::Done
                    && first_bad_leaf(part, 0, &data, &decode_checksums(&reply.sums)).is_none();
                return (reply.outcome(), intact.then_some(data));
            }
            assert!(self.env.clock().now() < deadline, "the server never replied");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Reads a part that must be intact or absent.
    async fn read(&self, number: u64) -> Option<Bytes> {
        let (outcome, data) = self.try_read(number).await;
        assert!(data.is_some() || outcome == PartOutcome::Absent, "part {number} is damaged: {outcome:?}");
        data
    }
}

/// Puts parts until the server is killed. Returns the numbers of the acknowledged parts.
async fn put_until_killed(
    address: &Address,
    next: &Arc<AtomicU64>,
    server: KillOnDrop,
    lifetime: Duration,
) -> Vec<u64> {
    let acked = Arc::new(Mutex::new(Vec::new()));
    let started = Arc::new(tokio::sync::Notify::new());
    let writers: Vec<_> = (0..WRITERS)
        .map(|_| {
            let (caller, next, acked, started) =
                (Caller::new(address), next.clone(), acked.clone(), started.clone());
            tokio::spawn(async move {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if caller.put(number).await {
                        acked.lock().push(number);
                        started.notify_one();
                    } else {
                        tokio::time::sleep(Duration::from_millis(5)).await;
                    }
                }
            })
        })
        .collect();
    // Count the lifetime from the third acknowledgement, so that a slow machine stores enough parts.
    while acked.lock().len() < 3 {
        started.notified().await;
    }
    tokio::time::sleep(lifetime).await;
    drop(server);
    // Let acknowledgements that are still in flight arrive.
    tokio::time::sleep(Duration::from_millis(20)).await;
    writers.iter().for_each(tokio::task::JoinHandle::abort);
    for writer in writers {
        let ended = writer.await;
        assert!(ended.is_err_and(|ended| ended.is_cancelled()), "a writer panicked");
    }
    std::mem::take(&mut acked.lock())
}

#[test]
fn parts_that_were_acknowledged_survive_kill_9() {
    let directory = TempDir::fresh();
    let address = support::address();
    let mut rng = random::stream(u64::from(std::process::id()), "kill chunk", 0, 0);
    let started = std::time::Instant::now();
    let next = Arc::new(AtomicU64::new(1));
    let mut acked: BTreeMap<u64, u32> = BTreeMap::new();
    let mut kills = 0;
    crate::runtime().block_on(async {
        while kills < KILLS_MIN || (kills < KILLS && started.elapsed() < Duration::from_secs(SECONDS_MAX)) {
            let lifetime = Duration::from_micros(rng.below(200_000));
            let server = start_server(directory.path(), &address);
            let fresh = put_until_killed(&address, &next, server, lifetime).await;
            kills += 1;
            let server = start_server(directory.path(), &address);
            let caller = Caller::new(&address);
            for number in &fresh {
                let read = caller.read(*number).await;
                assert!(read == Some(bytes(*number)), "kill {kills} lost part {number}");
            }
            acked.extend(fresh.iter().map(|number| (*number, kills)));
            drop(server);
        }
        let deleted: Vec<u64> = acked.keys().copied().filter(|number| number % 3 == 0).collect();
        let server = start_server(directory.path(), &address);
        let caller = Caller::new(&address);
        assert!(caller.read(u64::from(u32::MAX)).await.is_none(), "an unknown part is absent");
        for deleted in deleted.chunks(1_000) {
            let name = |number: &u64| PartName { slice: part(*number).slice.raw(), index: 0, incarnation: 0 };
            let request = DeletePartsRequest {
                server: 1,
                parts: deleted.iter().map(name).collect(),
                ..Default::default()
            };
            let reply = caller.client.delete(&request, caller.deadline()).await.expect("delete");
            assert!(reply.outcomes().all(|outcome| outcome == PartOutcome::Done));
        }
        drop(server);
        let _server = start_server(directory.path(), &address);
        for (number, kill) in &acked {
            let read = caller.read(*number).await;
            let correct = if number % 3 == 0 { read.is_none() } else { read == Some(bytes(*number)) };
            assert!(correct, "part {number} from round {kill} is wrong");
        }
    });
    eprintln!("{kills} kills, {} acknowledged parts", acked.len());
    assert!(acked.len() as u64 > u64::from(kills) * 2, "too few parts were put: {}", acked.len());
}

/// Truncates two store files while the server is down. The server must still start and serve the parts in
/// other files. Parts in the truncated files are either correct or missing.
#[test]
fn truncating_a_store_file_loses_only_its_parts() {
    const PARTS: u64 = 120;
    let directory = TempDir::fresh();
    let address = support::address();
    crate::runtime().block_on(async {
        let server = start_server(directory.path(), &address);
        let caller = Caller::new(&address);
        for number in 1..=PARTS {
            while !caller.put(number).await {}
        }
        drop(server);
        let store = directory.path().join("store");
        let largest = |directory: &Path| {
            let entries =
                std::fs::read_dir(directory).expect("readdir").map(|entry| entry.expect("an entry"));
            let files = entries.filter(|entry| entry.metadata().is_ok_and(|found| found.is_file()));
            files.max_by_key(|entry| entry.metadata().map_or(0, |found| found.len())).expect("a file").path()
        };
        let segments =
            std::fs::read_dir(&store).expect("readdir").map(|entry| entry.expect("an entry").path());
        let first = segments.filter(|path| path.is_file()).min().expect("a segment");
        for (path, length) in [(largest(&store.join("parts")), 50_000), (first, 200_000)] {
            let file = std::fs::OpenOptions::new().write(true).open(&path).expect("open");
            file.set_len(length).expect("truncate");
        }
        let _server = start_server(directory.path(), &address);
        let mut missing = 0;
        for number in 1..=PARTS {
            match caller.try_read(number).await.1 {
                Some(found) => assert!(found == bytes(number), "part {number} has wrong contents"),
                None => missing += 1,
            }
        }
        eprintln!("{missing} of {PARTS} parts were lost by truncation");
        assert!((1..PARTS / 2).contains(&missing), "{missing} parts are missing");
        assert!(caller.put(PARTS + 1).await, "the server accepts new parts");
        assert_eq!(caller.read(PARTS + 1).await, Some(bytes(PARTS + 1)));
    });
}

#[test]
fn a_server_that_loses_its_store_halts() {
    let directory = TempDir::fresh();
    let (address, store) = (support::address(), directory.path().join("store"));
    // The second process has no segment to prepare, so no failed write halts it.
    let first = start_server(directory.path(), &address);
    support::wait_until("all segments are prepared", || store.join("00000000000000000003.segment").exists());
    drop(first);
    let server = start_server(directory.path(), &address);
    crate::runtime().block_on(async { assert_eq!(Caller::new(&address).read(1).await, None) });
    std::fs::rename(&store, directory.path().join("moved")).expect("rename");
    server.wait_for_exit();
}
