//! How connections share the link of a host.

use super::{LIMIT, frame, millis, world_of};
use crate::{Fault, LinkConfig, MachineConfig, NodeId, Sim, Simulated, lock};
use bytes::Bytes;
use mooseng_core::env::{Address, Arrival, Body, Frame, FrameReceiver, FrameSender, sleep};
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use std::sync::Arc;
use std::time::Duration;

const MEGABIT: u64 = 125_000;
const FRAME_BYTES: usize = 256 << 10;

/// The times at which a receiver got some bytes, and whole frames.
#[derive(Clone, Default)]
struct Arrivals {
    bytes: Vec<Instant>,
    frames: Vec<Instant>,
}

/// The nodes `slow` and `beside` share a limited link. Nodes 2 to 4 have fast ones.
fn limited(megabits: u64, queue_ms: u64) -> (Sim, Vec<NodeId>) {
    let mut config = MachineConfig::calm();
    let nodes = vec!["slow".to_owned(), "beside".to_owned()];
    config.network.links =
        vec![LinkConfig { nodes, bytes_per_second: megabits * MEGABIT, queue_ns: queue_ms * 1_000_000 }];
    world_of(1, config, &["slow", "beside", "a", "b", "c"])
}

fn connect(sim: &mut Sim, source: NodeId, target: NodeId) -> (Box<dyn FrameSender>, Box<dyn FrameReceiver>) {
    let address = Address::new(format!("{}:0", sim.name(target)));
    let peer = sim.env(target);
    let mut listener =
        sim.run(target, LIMIT, async move { peer.net().listen(&address).await }).unwrap().unwrap();
    let address = listener.address();
    let env = sim.env(source);
    let dialled = sim.run(source, LIMIT, async move { env.net().connect(&address).await }).unwrap().unwrap();
    let accepted = sim.run(target, LIMIT, async move { listener.accept().await }).unwrap().unwrap();
    (dialled.split().0, accepted.conn.split().1)
}

fn receive(sim: &mut Sim, node: NodeId, mut receiver: Box<dyn FrameReceiver>) -> Arc<Mutex<Arrivals>> {
    let arrivals = Arc::<Mutex<Arrivals>>::default();
    let shared = arrivals.clone();
    let env = sim.env(node);
    sim.spawn(node, "receive", async move {
        while let Ok(arrival @ (Arrival::Bytes | Arrival::Frame(_))) = receiver.next().await {
            let mut arrivals = lock(&shared);
            arrivals.bytes.push(env.true_time());
            if arrival != Arrival::Bytes {
                arrivals.frames.push(env.true_time());
            }
        }
    });
    arrivals
}

fn bulk_frame() -> Frame {
    Frame { head: Bytes::new(), body: Body::Bytes(Bytes::from_static(&[0; FRAME_BYTES])) }
}

/// Sends large frames without end.
fn flood(sim: &mut Sim, source: NodeId, target: NodeId) -> Arc<Mutex<Arrivals>> {
    let (mut sender, receiver) = connect(sim, source, target);
    sim.spawn(source, "flood", async move { while sender.send(bulk_frame()).await.is_ok() {} });
    receive(sim, target, receiver)
}

#[test]
fn bulk_connections_fill_a_link_and_share_it_evenly() {
    for (queue_ms, is_incoming) in [(1, true), (1, false), (300, true), (300, false)] {
        let (mut sim, nodes) = limited(100, queue_ms);
        let flows = Vec::from_iter(nodes[2..].iter().map(|other| match is_incoming {
            true => flood(&mut sim, *other, nodes[0]),
            false => flood(&mut sim, nodes[1], *other),
        }));
        sim.run_for(millis(1_000));
        flows.iter().for_each(|flow| lock(flow).frames.clear());
        sim.run_for(millis(10_000));
        for flow in flows {
            let percent = (lock(&flow).frames.len() * FRAME_BYTES) as u64 * 100 / (10 * 100 * MEGABIT);
            assert!((32..=34).contains(&percent), "{percent} % with a queue of {queue_ms} ms");
        }
        assert_eq!(sim.stats().dropped_pieces, 0);
    }
}

#[test]
fn a_small_frame_waits_in_the_queue_that_others_fill() {
    let (mut sim, nodes) = limited(10, 100);
    let (mut sender, receiver) = connect(&mut sim, nodes[2], nodes[0]);
    let arrivals = receive(&mut sim, nodes[0], receiver);
    flood(&mut sim, nodes[3], nodes[1]);
    sim.run_for(millis(1_000));
    let sent = sim.now();
    sim.spawn(nodes[2], "small", async move { sender.send(frame("small")).await.unwrap() });
    sim.run_for(millis(1_000));
    let took = lock(&arrivals).frames[0].since(sent);
    assert!((millis(170)..millis(205)).contains(&took), "{took:?}");
}

#[test]
fn a_frame_that_meets_a_full_queue_is_sent_again() {
    let (mut sim, nodes) = limited(100, 1);
    let connections = Vec::from_iter((0..50).map(|_| connect(&mut sim, nodes[2], nodes[0])));
    let sent = sim.now();
    let mut all = Vec::new();
    for (mut sender, receiver) in connections {
        all.push(receive(&mut sim, nodes[0], receiver));
        sim.spawn(nodes[2], "small", async move { sender.send(frame(&"x".repeat(4_000))).await.unwrap() });
    }
    sim.run_for(millis(300));
    let late = all.iter().filter(|arrivals| lock(arrivals).frames[0].since(sent) > millis(200)).count();
    assert!((10..20).contains(&late), "{late} of 50");
    assert_eq!(sim.stats().dropped_pieces, late as u64);
}

#[test]
fn the_bytes_of_an_incomplete_frame_arrive_steadily() {
    let (mut sim, nodes) = limited(1, 20);
    let arrivals = flood(&mut sim, nodes[2], nodes[0]);
    sim.run_for(millis(5_000));
    let arrivals = lock(&arrivals).clone();
    assert_eq!(arrivals.frames.len(), 2);
    let gap_max = arrivals.bytes.windows(2).map(|pair| pair[1].since(pair[0])).max().unwrap();
    assert!(gap_max < millis(15), "{gap_max:?}");
}

#[test]
fn a_cut_hides_the_bytes_of_an_incomplete_frame() {
    let (mut sim, nodes) = limited(1, 20);
    let arrivals = flood(&mut sim, nodes[2], nodes[0]);
    sim.run_for(millis(500));
    sim.apply(&Fault::Cut { source: "a".into(), target: "slow".into(), for_ms: Some(1_000) }).unwrap();
    let before = lock(&arrivals).bytes.len();
    sim.run_for(millis(990));
    assert_eq!(lock(&arrivals).bytes.len(), before);
    sim.run_for(millis(1_000));
    assert_eq!(lock(&arrivals).frames.len(), 1);
}

#[test]
fn traffic_within_a_host_is_free() {
    let (mut sim, nodes) = limited(1, 20);
    let arrivals = flood(&mut sim, nodes[0], nodes[1]);
    sim.run_for(millis(10));
    assert!(lock(&arrivals).frames.len() > 10);
    assert_eq!(sim.link_busy(nodes[0]), [Duration::ZERO; 2]);
}

#[test]
fn closing_a_connection_amid_a_transfer_is_reported() {
    let (mut sim, nodes) = limited(1, 20);
    let (mut sender, receiver) = connect(&mut sim, nodes[2], nodes[0]);
    let env = sim.env(nodes[2]);
    sim.spawn(nodes[2], "send", async move {
        sender.send(bulk_frame()).await.unwrap();
        sleep(&env, LIMIT).await;
    });
    sim.run_for(millis(500));
    assert_eq!(sim.take_broken_transfer(), None);
    drop(receiver);
    assert_eq!(sim.take_broken_transfer(), Some((nodes[0], nodes[2])));
}
