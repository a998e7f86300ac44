//! Chunk servers with the same server id, and servers that contact the wrong cluster.

use crate::cluster::{CLUSTER, add_idle_node, add_metadata_servers, metadata_addresses};
use mooseng_chunk::ChunkServerConfig;
use mooseng_client::{Session, SessionConfig};
use mooseng_core::env::Address;
use mooseng_core::id::{ClusterId, ServerId};
use mooseng_core::identity::Principal;
use mooseng_net::proto::cluster::ChunkServerLiveness;
use mooseng_sim_cluster::programs;
use mooseng_sim_machine::{Fault, MachineConfig, NodeConfig, NodeId, Sim};
use std::time::Duration;

/// Longer than the leader needs to detect an unresponsive server.
const DETECTION_WAIT: Duration = Duration::from_secs(8);

fn add_chunk_server(sim: &mut Sim, name: &str, cluster: ClusterId) {
    let address = Address::new(format!("{name}:9422"));
    let mut config = ChunkServerConfig::new(ServerId(101), address);
    config.cluster = Some(cluster);
    config.metadata = metadata_addresses();
    let node = sim.add_node(name, NodeConfig::default());
    sim.certify(node, Principal::chunk(ServerId(101)));
    sim.install(node, move |env| programs::chunk_server(env, config.clone()));
    sim.start(node);
}

struct Observer {
    node: NodeId,
    session: Session,
}

impl Observer {
    fn new(sim: &mut Sim) -> Self {
        let node = add_idle_node(sim, "looker");
        let (env, servers) = (sim.env(node), metadata_addresses());
        let opened = async move { Session::open(&env, SessionConfig::new(servers)).await.unwrap() };
        Self { node, session: sim.run(node, Duration::from_secs(60), opened).expect("a session opens") }
    }

    /// Waits for failure detection, then returns the address of server 101 if it is alive.
    fn live_address(&self, sim: &mut Sim) -> Option<String> {
        sim.run_for(DETECTION_WAIT);
        let session = self.session.clone();
        let query = async move { session.chunk_servers().await.unwrap() };
        let reply = sim.run(self.node, DETECTION_WAIT, query).expect("the leader replies");
        let alive =
            reply.servers.into_iter().find(|status| status.liveness == ChunkServerLiveness::Alive as i32);
        alive.map(|status| status.address)
    }
}

fn setup() -> (Sim, Observer) {
    let mut sim = Sim::new(1, MachineConfig::calm());
    add_metadata_servers(&mut sim);
    add_chunk_server(&mut sim, "first", CLUSTER);
    let observer = Observer::new(&mut sim);
    assert_eq!(observer.live_address(&mut sim).as_deref(), Some("first:9422"));
    (sim, observer)
}

fn kill(sim: &mut Sim, node: &str) {
    sim.apply(&Fault::Kill { node: node.into(), restart_ms: None }).unwrap();
}

#[test]
fn a_live_server_keeps_its_id() {
    let (mut sim, observer) = setup();
    add_chunk_server(&mut sim, "second", CLUSTER);
    assert_eq!(observer.live_address(&mut sim).as_deref(), Some("first:9422"));
}

#[test]
fn a_server_id_is_taken_over_only_if_its_owner_is_down() {
    let (mut sim, observer) = setup();
    add_chunk_server(&mut sim, "second", CLUSTER);
    assert_eq!(observer.live_address(&mut sim).as_deref(), Some("first:9422"));
    for (victim, survivor) in [("first", "second:9422"), ("second", "first:9422")] {
        kill(&mut sim, victim);
        assert_eq!(observer.live_address(&mut sim).as_deref(), Some(survivor), "the other has died");
        sim.apply(&Fault::Restart { node: victim.into() }).unwrap();
        assert_eq!(observer.live_address(&mut sim).as_deref(), Some(survivor), "the other is back");
    }
    // A paused server does not notice that another server has taken over its id.
    sim.apply(&Fault::Pause { node: "first".into(), for_ms: Some(20_000) }).unwrap();
    assert_eq!(observer.live_address(&mut sim).as_deref(), Some("second:9422"));
    sim.run_for(Duration::from_secs(20));
    assert_eq!(observer.live_address(&mut sim).as_deref(), Some("second:9422"));
}

#[test]
fn a_chunk_server_of_another_cluster_is_rejected() {
    let (mut sim, observer) = setup();
    kill(&mut sim, "first");
    assert_eq!(observer.live_address(&mut sim), None);
    add_chunk_server(&mut sim, "stranger", ClusterId(CLUSTER.0 + 1));
    assert_eq!(observer.live_address(&mut sim), None);
}
