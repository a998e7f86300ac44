//! Writing and reading slices while chunk servers fail.

use crate::chunk::{ChunkWorld, FixedServers};
use crate::cluster::{add_chunk_servers, add_idle_node, fault_after};
use bytes::Bytes;
use mooseng_client::data::{DataError, SliceStore, SliceStoreConfig};
use mooseng_core::class::StorageClass;
use mooseng_core::env::Address;
use mooseng_core::extent::NewSlice;
use mooseng_core::id::{PartId, ServerId, SliceId, Slot};
use mooseng_core::random::{Rng, stream};
use mooseng_net::proto::chunk::{ChunkClient, ChunkStatusRequest};
use mooseng_net::rpc::{Channel, ChannelConfig};
use mooseng_sim_machine::{Fault, MachineConfig, Sim, Spot};
use std::collections::BTreeSet;
use std::time::Duration;

pub(crate) fn slice(number: u64) -> SliceId {
    SliceId::new(0, Slot::default(), number).unwrap()
}

pub(crate) fn bytes(length: usize) -> Bytes {
    let mut rng = stream(9, "bytes", 0, length as u64);
    (0..length).map(|_| rng.word() as u8).collect::<Vec<u8>>().into()
}

pub(crate) fn write(
    world: &mut ChunkWorld,
    number: u64,
    class: &str,
    data: &Bytes,
) -> Result<NewSlice, DataError> {
    let (class, data) = (class.parse::<StorageClass>().unwrap(), data.clone());
    world.run(|store| async move { store.write_slice(slice(number), class.into(), data).await })
}

pub(crate) fn read(
    world: &mut ChunkWorld,
    info: &NewSlice,
    offset: u32,
    length: u32,
) -> Result<Bytes, DataError> {
    let info = info.clone();
    world.run(|store| async move { store.read(&info, offset, length).await })
}

pub(crate) fn part_servers(info: &NewSlice) -> Vec<ServerId> {
    info.parts.iter().copied().flatten().collect()
}

pub(crate) fn part(info: &NewSlice, index: u8) -> PartId {
    PartId { slice: info.slice, index }
}

#[test]
fn slices_round_trip() {
    let mut world = ChunkWorld::new(1, 8);
    let lengths = [0, 1, 4_096, 100_000, 262_144, 300_001, 2_500_000, 5 << 20];
    for (number, length) in (1..).zip(lengths) {
        for (step, class) in ["copies=1", "copies=3", "ec=4+2"].into_iter().enumerate() {
            let data = bytes(length);
            let info = write(&mut world, number * 10 + step as u64, class, &data).unwrap();
            assert_eq!(info.class, class.parse::<StorageClass>().unwrap().for_length(length as u32));
            assert_eq!(part_servers(&info).len(), usize::from(info.class.parts()), "all parts are placed");
            assert_eq!(part_servers(&info).iter().collect::<BTreeSet<_>>().len(), part_servers(&info).len());
            assert_eq!(read(&mut world, &info, 0, u32::MAX).unwrap(), data);
            let middle = length / 3;
            let some = read(&mut world, &info, middle as u32, 5_000).unwrap();
            assert_eq!(some, data[middle..length.min(middle + 5_000)]);
        }
    }
}

/// One server dies, one hangs and one is full. Their parts go to other servers.
#[test]
fn a_server_that_fails_during_an_upload_is_replaced() {
    let mut world = ChunkWorld::new(2, 10);
    world.sim.run_for(Duration::from_millis(10));
    world.kill(1);
    world.servers[&2].state().puts_left = Some(1);
    world.servers[&3].state().full = true;
    let data = bytes(6 << 20);
    for number in 1..12 {
        let info = write(&mut world, number, "ec=4+2", &data).unwrap();
        let part_servers = part_servers(&info);
        assert_eq!(part_servers.len(), 6, "all parts are placed");
        assert!(
            !part_servers.contains(&ServerId(1)) && !part_servers.contains(&ServerId(3)),
            "{part_servers:?}"
        );
        for (index, server) in part_servers.iter().enumerate() {
            assert!(world.server(*server).state().sealed.contains_key(&part(&info, index as u8)));
        }
        assert_eq!(read(&mut world, &info, 0, u32::MAX).unwrap(), data);
    }
}

#[test]
fn too_few_servers_cause_under_replication_or_no_space() {
    let config = SliceStoreConfig { write_max: Duration::from_secs(5), ..SliceStoreConfig::default() };
    let mut world = ChunkWorld::with(3, 5, config);
    let data = bytes(1 << 20);
    let info = write(&mut world, 1, "ec=4+2", &data).unwrap();
    assert_eq!((part_servers(&info).len(), info.parts.len()), (5, 6));
    assert_eq!(read(&mut world, &info, 0, u32::MAX).unwrap(), data);
    assert!(matches!(write(&mut world, 2, "ec=4+2,strict", &data), Err(DataError::NoSpace { .. })));
    for server in world.servers.values().take(2) {
        server.state().full = true;
    }
    assert!(matches!(write(&mut world, 3, "ec=4+2", &data), Err(DataError::NoSpace { .. })));
    assert_eq!(part_servers(&write(&mut world, 4, "copies=3", &data).unwrap()).len(), 3);
}

#[test]
fn calls_to_dead_servers_time_out() {
    let config = SliceStoreConfig { write_max: Duration::from_secs(6), ..SliceStoreConfig::default() };
    let mut world = ChunkWorld::with(4, 3, config);
    let data = bytes(10_000);
    let info = write(&mut world, 1, "copies=2", &data).unwrap();
    (1..=3).for_each(|server| world.kill(server));
    let start = world.sim.now();
    assert!(matches!(write(&mut world, 2, "copies=2", &data), Err(DataError::TimedOut { .. })));
    assert!(matches!(read(&mut world, &info, 0, 10), Err(DataError::TimedOut { .. })));
    assert!(world.sim.now().since(start) < Duration::from_secs(20));
    // The next attempt succeeds once the servers restart.
    for server in 1..=3 {
        world.sim.apply(&Fault::Restart { node: format!("chunk-{server}") }).unwrap();
    }
    assert_eq!(read(&mut world, &info, 0, 10).unwrap(), data[..10]);
    assert_eq!(part_servers(&write(&mut world, 3, "copies=2", &data).unwrap()).len(), 2);
}

#[test]
fn corrupt_data_are_reported_and_never_returned() {
    let mut world = ChunkWorld::new(5, 6);
    let data = bytes(40_000);
    let info = write(&mut world, 1, "copies=2", &data).unwrap();
    let servers = part_servers(&info);
    world.server(servers[0]).corrupt(part(&info, 0), 9_000);
    world.server(servers[1]).corrupt(part(&info, 1), 39_999);
    // Both copies are damaged, but each block is intact in one of them.
    assert_eq!(read(&mut world, &info, 0, u32::MAX).unwrap(), data);
    world.sim.run_for(Duration::from_secs(1));
    let reports: usize = world.servers.values().map(|server| server.state().reported.len()).sum();
    assert!((1..=2).contains(&reports), "each bad part is reported once, if it was read");
    world.server(servers[1]).corrupt(part(&info, 1), 9_001);
    let lost = read(&mut world, &info, 0, u32::MAX).unwrap_err();
    assert!(matches!(&lost, DataError::Lost { what, .. } if what.contains("bad leaves")), "{lost}");
    // Blocks with an intact copy are still readable.
    assert_eq!(read(&mut world, &info, 20_000, 20_000).unwrap(), data[20_000..]);
}

/// The connection closes after the reply's header, so the client sees an unavailable server.
#[test]
fn a_part_with_an_unreadable_sector_is_reported() {
    let mut sim = Sim::new(11, MachineConfig::calm());
    let servers = add_chunk_servers(&mut sim, &[]);
    let client = add_idle_node(&mut sim, "client");
    sim.run_for(Duration::from_secs(1));
    let env = sim.env(client);
    let store = SliceStore::new(&env, SliceStoreConfig::default(), FixedServers(servers));
    let (data, writer) = (bytes(600_000), store.clone());
    let write = async move { writer.write_slice(slice(1), "copies=1".parse().unwrap(), data).await };
    let info = sim.run(client, Duration::from_secs(60), write).unwrap().unwrap();
    let node = format!("chunk-{}", part_servers(&info)[0].0);
    let spot = Spot { prefix: "store/parts/".into(), from: Some(0), to: Some(600_000), newest: false };
    sim.apply(&Fault::LatentError { node: node.clone(), spot, sectors: 1 }).unwrap();
    let read = async move { store.read(&info, 0, u32::MAX).await };
    let error = sim.run(client, Duration::from_secs(60), read).unwrap().unwrap_err();
    assert!(matches!(error, DataError::Lost { .. }), "the server has detected the damage: {error}");
    let damaged = async move {
        let channel = Channel::new(&env, Address::new(format!("{node}:9422")), ChannelConfig::default());
        let deadline = env.clock().now() + Duration::from_secs(5);
        ChunkClient::new(channel).status(&ChunkStatusRequest { server: 0 }, deadline).await.unwrap().damaged
    };
    assert_eq!(sim.run(client, Duration::from_secs(60), damaged), Some(1));
}

#[test]
fn a_stripe_survives_one_loss_per_parity_part() {
    let mut world = ChunkWorld::new(6, 6);
    let data = bytes(1_000_000);
    let info = write(&mut world, 1, "ec=4+2", &data).unwrap();
    let servers = part_servers(&info);
    world.kill(servers[1].0);
    world.server(servers[2]).state().sealed.remove(&part(&info, 2));
    assert_eq!(read(&mut world, &info, 0, u32::MAX).unwrap(), data);
    assert_eq!(read(&mut world, &info, 299_990, 20).unwrap(), data[299_990..300_010]);
    world.server(servers[5]).state().sealed.clear();
    let error = read(&mut world, &info, 0, u32::MAX).unwrap_err();
    assert!(matches!(error, DataError::TimedOut { .. }), "one of the three may come back: {error}");
    world.server(servers[0]).state().sealed.clear();
    world.sim.apply(&Fault::Restart { node: format!("chunk-{}", servers[1].0) }).unwrap();
    let error = read(&mut world, &info, 0, u32::MAX).unwrap_err();
    assert!(matches!(error, DataError::Lost { .. }), "{error}");
}

/// A paused server delays a read by milliseconds, not by the full timeout.
#[test]
fn a_hedged_read_bypasses_a_slow_server() {
    let mut world = ChunkWorld::new(7, 2);
    let data = bytes(200_000);
    let info = write(&mut world, 1, "copies=2", &data).unwrap();
    let mut slowest = Duration::ZERO;
    for server in [1, 2] {
        let node = format!("chunk-{server}");
        world.sim.apply(&Fault::Pause { node, for_ms: Some(500) }).unwrap();
        let start = world.sim.now();
        assert_eq!(read(&mut world, &info, 0, u32::MAX).unwrap(), data);
        slowest = slowest.max(world.sim.now().since(start));
        world.sim.run_for(Duration::from_secs(1));
    }
    assert!(slowest < Duration::from_millis(100), "{slowest:?}");
}

/// The silent server never replies. The dead one resets its connections.
#[test]
fn a_read_bypasses_a_silent_and_a_dead_server() {
    let data = bytes(200_000);
    for (silent, dead) in [(1, 2), (2, 1), (1, 3), (3, 1), (2, 3), (3, 2)] {
        let mut world = ChunkWorld::new(7, 3);
        let info = write(&mut world, 1, "copies=3", &data).unwrap();
        assert_eq!(part_servers(&info).len(), 3, "all parts are placed");
        world.sim.apply(&Fault::Isolate { node: format!("chunk-{silent}"), for_ms: None }).unwrap();
        world.kill(dead);
        let (case, start) = (format!("{silent} is silent, {dead} is dead"), world.sim.now());
        assert_eq!(read(&mut world, &info, 0, u32::MAX).expect(&case), data, "{case}");
        let elapsed = world.sim.now().since(start);
        assert!(elapsed < Duration::from_secs(3), "{case}: {elapsed:?}");
    }
}

/// Corruption in transit looks like bit rot, so the client retries the read.
#[test]
fn a_read_corrupted_in_transit_is_retried() {
    let mut world = ChunkWorld::new(8, 1);
    let data = bytes(300_000);
    let info = write(&mut world, 1, "copies=1", &data).unwrap();
    for _ in 0..20 {
        let corrupt = Fault::Corrupt { source: "chunk-1".into(), target: "client".into(), frames: 1 };
        world.sim.apply(&corrupt).unwrap();
        assert_eq!(read(&mut world, &info, 0, u32::MAX).unwrap(), data);
    }
}

/// Concurrent readers and writers, while the servers restart one after the other.
#[test]
fn concurrent_io_survives_rolling_restarts() {
    let mut world = ChunkWorld::new(9, 8);
    let store = world.store.clone();
    let env = world.sim.env(world.client);
    let tasks = futures::future::join_all((1..40u64).map(|number| {
        let (store, env) = (store.clone(), env.clone());
        async move {
            let mut rng = env.rng("load", number);
            let class = ["copies=2", "copies=3", "ec=4+2"][number as usize % 3].parse().unwrap();
            let data = bytes(rng.between(1, 800_000) as usize);
            let info = store.write_slice(slice(number), class, data.clone()).await.unwrap();
            for _ in 0..4 {
                let offset = rng.below(data.len() as u64) as u32;
                let length = rng.between(1, 300_000) as u32;
                let end = data.len().min((offset + length) as usize);
                // Both servers of a two-copy slice may be down at once.
                let read = loop {
                    match store.read(&info, offset, length).await {
                        Ok(read) => break read,
                        Err(DataError::TimedOut { .. }) => {}
                        Err(error) => panic!("{error}"),
                    }
                };
                assert_eq!(read, data[offset as usize..end]);
            }
        }
    }));
    let task = async move { drop(tasks.await) };
    for round in 0..8u64 {
        let kill = Fault::Kill { node: format!("chunk-{}", round + 1), restart_ms: Some(150) };
        fault_after(&mut world.sim, world.client, 3 + round * 40, kill);
    }
    world.run(|_| task);
}
