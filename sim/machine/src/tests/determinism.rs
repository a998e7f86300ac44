//! The same seed produces the same run on any thread, and different seeds produce different runs.

use super::{frame, millis};
use crate::{Fault, MachineConfig, NodeConfig, Sim, Simulated};
use bytes::Bytes;
use mooseng_core::env::{Address, Env, OpenMode, sleep, timeout};
use mooseng_core::random::{Rng, stream};

/// Appends each received frame to a file, syncs, and replies.
async fn serve(env: Env) {
    let address = Address::new(format!("{}:1", env.name()));
    let Ok(mut listener) = env.net().listen(&address).await else { return };
    let file = match env.disk().open("log", OpenMode::Existing).await {
        Ok(file) => file,
        Err(_) => match env.disk().open("log", OpenMode::New).await {
            Ok(file) => file,
            Err(error) => return env.halt(error.to_string()),
        },
    };
    while let Ok(accepted) = listener.accept().await {
        let (mut sender, mut receiver) = accepted.conn.split();
        let (env, file) = (env.clone(), file.clone());
        env.clone().spawn("serve one", async move {
            while let Ok(Some(received)) = receiver.recv().await {
                let end = file.length().await.unwrap_or(0);
                let written = file.write_at(end, received.head).await;
                if written.is_err() || file.sync().await.is_err() {
                    return env.halt("its disk failed".into());
                }
                if sender.send(frame("done")).await.is_err() {
                    return;
                }
            }
        });
    }
}

/// Sends requests to random servers forever, with a timeout.
async fn run_client(env: Env, servers: u64) {
    let mut rng = env.rng("ask", 0);
    loop {
        let target = Address::new(format!("server-{}:1", rng.below(servers)));
        let exchange = async {
            let (mut sender, mut receiver) = env.net().connect(&target).await?.split();
            for _ in 0..rng.below(20) {
                let bytes = Bytes::from(vec![7; rng.below(3_000) as usize]);
                sender.send(super::Frame { head: bytes, body: super::Body::Empty }).await?;
                receiver.recv().await?;
            }
            Ok::<(), mooseng_core::env::NetError>(())
        };
        // Errors and timeouts are expected.
        let _ = timeout(&env, millis(400), exchange).await;
        sleep(&env, millis(rng.below(30))).await;
    }
}

fn build(seed: u64) -> Sim {
    let mut sim = Sim::new(seed, MachineConfig::draw(&mut stream(seed, "machine", 0, 0)));
    for index in 0..3 {
        let node = sim.add_node(&format!("server-{index}"), NodeConfig::default());
        sim.boot(node, serve);
    }
    for index in 0..3 {
        let node = sim.add_node(&format!("client-{index}"), NodeConfig::default());
        sim.boot(node, |env| run_client(env, 3));
    }
    sim
}

fn run(seed: u64) -> Sim {
    let mut sim = build(seed);
    let mut rng = stream(seed, "faults", 0, 0);
    for _ in 0..10 {
        sim.run_for(millis(200));
        let node = format!("server-{}", rng.below(3));
        let other = format!("client-{}", rng.below(3));
        let fault = match rng.below(5) {
            0 => Fault::Crash { node, restart_ms: Some(100) },
            1 => Fault::Kill { node, restart_ms: Some(10) },
            2 => Fault::Isolate { node, for_ms: Some(300) },
            3 => Fault::Clog { source: node, target: other, for_ms: Some(150) },
            _ => Fault::Pause { node, for_ms: Some(250) },
        };
        assert_eq!(sim.apply(&fault), Ok(()));
    }
    sim
}

#[test]
fn the_same_seed_is_the_same_run() {
    let mut hashes = Vec::new();
    for seed in 0..6 {
        let (first, second) = (run(seed), run(seed));
        assert_eq!(first.trace_hash(), second.trace_hash(), "seed {seed}");
        assert_eq!(first.stats(), second.stats(), "seed {seed}");
        assert!(first.stats().frames > 100 && first.stats().syncs > 50, "{:?}", first.stats());
        hashes.push(first.trace_hash());
    }
    hashes.dedup();
    assert_eq!(hashes.len(), 6, "seeds differ");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "simulations must not notice one another's threads")]
fn the_same_seed_is_the_same_run_on_every_thread() {
    let here = run(3).trace_hash();
    let threads = [0, 1].map(|_| std::thread::spawn(|| run(3).trace_hash()));
    for thread in threads {
        assert_eq!(thread.join().unwrap(), here);
    }
}

#[test]
fn recording_is_complete_and_does_not_change_the_run() {
    let unrecorded = run(1);
    let mut recorded = build(1);
    recorded.record();
    recorded.run_for(millis(50));
    let lines = recorded.take_lines();
    assert!(lines.windows(2).all(|pair| pair[0].time <= pair[1].time));
    assert_eq!(lines.last().map(|line| line.hash), Some(recorded.trace_hash()));
    let mut again = build(1);
    again.run_for(millis(50));
    assert_eq!(again.trace_hash(), recorded.trace_hash());
    assert_ne!(again.trace_hash(), unrecorded.trace_hash());
}

/// Crashing one node does not change the trace of an unrelated pair of nodes.
#[test]
fn a_fault_does_not_affect_unrelated_nodes() {
    let lines = |crash: bool| {
        let mut sim = Sim::new(5, MachineConfig::calm());
        for (server, client) in [("server-0", "near"), ("other", "far")] {
            let node = sim.add_node(server, NodeConfig::default());
            sim.boot(node, serve);
            let node = sim.add_node(client, NodeConfig::default());
            if client == "near" {
                sim.boot(node, |env| run_client(env, 1));
            }
        }
        sim.record();
        sim.run_for(millis(100));
        if crash {
            assert_eq!(sim.apply(&Fault::Crash { node: "other".into(), restart_ms: Some(5) }), Ok(()));
        }
        sim.run_for(millis(300));
        let concerned: Vec<_> = ["server-0", "near"].map(|name| sim.node(name)).into_iter().collect();
        let lines = sim.take_lines().into_iter().filter(|line| concerned.contains(&line.node));
        lines.map(|line| (line.time, format!("{:?}", line.what))).collect::<Vec<_>>()
    };
    let (calm, disturbed) = (lines(false), lines(true));
    assert!(calm.len() > 1_000);
    for (index, pair) in calm.iter().zip(&disturbed).enumerate() {
        assert_eq!(pair.0, pair.1, "line {index}");
    }
    assert_eq!(calm.len(), disturbed.len());
}
