//! Mounts and chunk servers that outlive the metadata servers of their configuration.

use crate::cluster::{add_chunk_servers, add_idle_node, add_metadata_servers, metadata, metadata_addresses};
use mooseng_client::mount::{Mount, MountConfig};
use mooseng_client::{Session, SessionConfig, WITHOUT_LIMIT};
use mooseng_core::id::InodeId;
use mooseng_core::identity::{Principal, Role};
use mooseng_core::namespace::{Caller, Name, Op};
use mooseng_net::proto::admin::{AdminClient, ListSessionsRequest};
use mooseng_net::proto::metadata::ClientInfo;
use mooseng_net::rpc::{Channel, ChannelConfig};
use mooseng_sim_machine::{Fault, MachineConfig, Sim};
use std::sync::Arc;
use std::time::Duration;

/// The mount and the chunk servers are configured with one metadata server, which dies for good. Then the mount
/// loses its session, and the chunk servers restart.
#[test]
fn the_configured_server_may_disappear() {
    let minute = Duration::from_secs(60);
    let mut sim = Sim::new(1, MachineConfig::calm());
    add_metadata_servers(&mut sim);
    let chunk_servers = add_chunk_servers(&mut sim, &[metadata(1)]);
    let node = add_idle_node(&mut sim, "mount");
    let session = SessionConfig { operation_timeout: WITHOUT_LIMIT, ..SessionConfig::new(vec![metadata(1)]) };
    let env = sim.env(node);
    let open = async move { Mount::open(&env, MountConfig::new(session)).await.unwrap() };
    let mount = Arc::new(sim.run(node, minute, open).expect("mounting finishes"));
    sim.run_for(Duration::from_secs(5));
    sim.apply(&Fault::Kill { node: "meta-1".into(), restart_ms: None }).unwrap();
    sim.apply(&Fault::Isolate { node: "mount".into(), for_ms: Some(90_000) }).unwrap();
    for number in 1..=chunk_servers.len() {
        sim.apply(&Fault::Kill { node: format!("chunk-{number}"), restart_ms: Some(100) }).unwrap();
    }
    sim.run_for(2 * minute);
    let work = async move {
        let name = Name::new("back").unwrap();
        let mkdir = Op::Mkdir { parent: InodeId::ROOT, name, mode: 0o755, umasked: 0, uid: 0, gid: 0 };
        mount.change(&Caller::ROOT, &mkdir).await.unwrap();
        mount.space(InodeId::ROOT).await.unwrap().0.free
    };
    assert!(sim.run(node, minute, work).is_some_and(|free_of_live_servers| free_of_live_servers > 0));
}

/// The description is not in the log, and keep-alives omit it while the leader has it.
#[test]
fn a_new_leader_gets_the_description_of_a_client() {
    let mut sim = Sim::new(3, MachineConfig::calm());
    add_metadata_servers(&mut sim);
    let node = add_idle_node(&mut sim, "client");
    let env = sim.env(node);
    let client = Some(ClientInfo { program: "backup".into(), ..ClientInfo::default() });
    let config = SessionConfig { client: client.clone(), ..SessionConfig::new(metadata_addresses()) };
    let _session = sim
        .run(node, Duration::from_secs(9), async move { Session::open(&env, config).await.unwrap() })
        .unwrap();
    for server in 1..=3 {
        sim.apply(&Fault::Crash { node: format!("meta-{server}"), restart_ms: Some(10) }).unwrap();
    }
    // One keep-alive is due in this time.
    sim.run_for(Duration::from_secs(23));
    let env = sim.env(node);
    let list = async move {
        let mut clients = Vec::new();
        for address in metadata_addresses() {
            let admin = AdminClient::new(Channel::new(&env, address, ChannelConfig::default()));
            let deadline = env.clock().now() + Duration::from_secs(1);
            let reply = admin.list_sessions(&ListSessionsRequest::default(), deadline).await;
            clients.extend(reply.into_iter().flat_map(|reply| reply.sessions).map(|session| session.client));
        }
        clients
    };
    assert_eq!(sim.run(node, Duration::from_secs(9), list), Some(vec![client]));
}

/// The client's new connections have no rights, so it reaches the next leader only through an older one.
fn survives_the_death_of(server: u64, connects_ahead: bool) -> bool {
    let mut sim = Sim::new(3, MachineConfig::calm());
    add_metadata_servers(&mut sim);
    sim.run_for(Duration::from_secs(5));
    let node = add_idle_node(&mut sim, "client");
    let env = sim.env(node);
    let config = SessionConfig { connects_ahead, ..SessionConfig::new(metadata_addresses()) };
    let open = async move { Session::open(&env, config).await.unwrap() };
    let session = sim.run(node, Duration::from_secs(9), open).unwrap();
    // Servers close idle connections after ten minutes.
    sim.run_for(Duration::from_secs(11 * 60));
    let stranger = sim.issue(Principal::new(Role::Mount, "stranger").unwrap());
    sim.env(node).net().adopt(&stranger).unwrap();
    sim.apply(&Fault::Kill { node: format!("meta-{server}"), restart_ms: None }).unwrap();
    let name = Name::new("new").unwrap();
    let mkdir = Op::Mkdir { parent: InodeId::ROOT, name, mode: 0o755, umasked: 0, uid: 0, gid: 0 };
    let ask = async move { session.mutate(&mkdir).await.is_ok_and(|answered| answered.outcome.is_ok()) };
    sim.run(node, Duration::from_secs(9), ask).unwrap_or(false)
}

#[test]
fn a_client_that_connects_ahead_needs_no_handshake_in_a_failover() {
    assert!((1..=3).all(|server| survives_the_death_of(server, true)));
    assert!(!(1..=3).all(|server| survives_the_death_of(server, false)));
}
