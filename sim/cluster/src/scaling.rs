//! Measures creates per simulated second on the real servers and sessions, without faults and oracles. Only the
//! processor time is a model, which `docs/development/scaling.md` describes.

use super::servers::{MetaServers, node_config};
use super::workloads::layout::LayoutOperator;
use futures::future::join_all;
use mooseng_client::{Session, SessionConfig};
use mooseng_core::env::Env;
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::{Answer, Name, Op};
use mooseng_meta_service::ApplyHook;
use mooseng_sim_machine::simulated::Simulated;
use mooseng_sim_machine::{NodeId, Processor, Sim};
use mooseng_sim_plan::{NodeName, Plan};
use serde::Serialize;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Each session has a directory of its own, and keeps this many creates in flight.
const SESSIONS_PER_GROUP: u32 = 4;
const STREAMS: u32 = 64;
/// The time for the elections, and the limit for each later step of the set-up.
const SET_UP: Duration = Duration::from_secs(3);

/// Processor time in microseconds.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Costs {
    /// For each log entry, on the group's task of each replica.
    pub entry_us: u32,
    /// For each message sent or received, and for each write or sync.
    pub operation_us: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct Shape {
    /// Without the root group, which has only the sessions and the root directory.
    pub groups: u32,
    pub servers: u32,
    /// Of each server.
    pub cores: u32,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub struct Throughput {
    pub shape: Shape,
    pub creates_per_second: f64,
    /// The processor time of all servers.
    pub us_per_create: f64,
    /// The share of its processor time that the busiest server has used.
    pub utilisation_max: f64,
}

/// Measures for `length`, after half as long under the same load.
pub fn measure(shape: Shape, costs: Costs, length: Duration) -> Result<Throughput, String> {
    let mut plan = Plan::quiet("scaling", 0);
    (plan.topology.groups, plan.topology.servers) = (shape.groups + 1, shape.servers);
    plan.machine.step_ns = u64::from(costs.entry_us) * 1_000;
    let mut sim = Sim::new(plan.seed, plan.machine.clone());
    let servers = MetaServers::add(&mut sim, &plan);
    servers.format(&mut sim, &plan);
    let control = sim.control().clone();
    let on_apply: ApplyHook = Arc::new(move |_, _, _, _, _| control.charge(1));
    servers.install_with(&mut sim, |config| config.tap.on_apply = Some(on_apply.clone()));
    let nodes = || (0..shape.servers).map(NodeId);
    for node in nodes() {
        sim.set_processor(node, Processor::new(shape.cores, u64::from(costs.operation_us) * 1_000));
        sim.start(node);
    }
    spread_groups(&mut sim, &plan);

    let (mut clients, created) = (Vec::new(), Arc::new(AtomicU64::new(0)));
    for number in 0..SESSIONS_PER_GROUP * shape.groups {
        let node = sim.add_node(&NodeName::Client(number + 1).to_string(), node_config());
        sim.boot_idle(node);
        let group = GroupId((2 + number % shape.groups).into());
        let opened = open(sim.env(node), servers.session_config(&plan, 0), group);
        clients.push((
            node,
            sim.run(node, SET_UP, opened).flatten().ok_or("a client cannot make its directory")?,
        ));
    }
    for (node, (session, parent)) in clients {
        let created = created.clone();
        sim.spawn(node, "creates", async move {
            join_all((0..STREAMS).map(|stream| create(&session, parent, stream, &created))).await;
        });
    }
    sim.run_for(length / 2);
    created.store(0, Ordering::Relaxed);
    let before: Vec<Duration> = nodes().map(|node| sim.processor_time(node)).collect();
    sim.run_for(length);
    let busy =
        || nodes().zip(&before).map(|(node, before)| (sim.processor_time(node) - *before).as_secs_f64());
    match created.load(Ordering::Relaxed) {
        0 => Err("ms: no create finished in that time; raise it".to_owned()),
        creates => Ok(Throughput {
            shape,
            creates_per_second: creates as f64 / length.as_secs_f64(),
            us_per_create: busy().sum::<f64>() * 1e6 / creates as f64,
            utilisation_max: busy().fold(0.0, f64::max) / (length * shape.cores).as_secs_f64(),
        }),
    }
}

/// Gives each group three servers and a leader in turn, as an operator would.
fn spread_groups(sim: &mut Sim, plan: &Plan) {
    sim.run_for(SET_UP);
    let (operator, count) = (Arc::new(LayoutOperator::new(plan)), plan.topology.servers);
    for group in 2..=plan.topology.groups {
        let servers = [0, 1, 2].map(|rank| 1 + (group + rank) % count);
        let omitted = Vec::from_iter((1..=count).filter(|server| !servers.contains(server)));
        sim.run(NodeId(0), SET_UP, operator.clone().place(sim.env(NodeId(0)), group, omitted));
        sim.run_for(SET_UP);
        sim.run(NodeId(0), SET_UP, operator.clone().move_leader(sim.env(NodeId(0)), group, servers[0]));
    }
    sim.run_for(SET_UP);
}

fn name(text: String) -> Name {
    Name::new(text).expect("a valid name")
}

/// Opens a session, and makes directories until one is in `group`.
async fn open(env: Env, config: SessionConfig, group: GroupId) -> Option<(Session, InodeId)> {
    let session = Session::open(&env, config).await.ok()?;
    for attempt in 0..u32::MAX {
        let name = name(format!("{}-{attempt}", env.name()));
        let op = Op::Mkdir { parent: InodeId::ROOT, name, mode: 0o755, umasked: 0, uid: 0, gid: 0 };
        let Answer::Attr(attr) = session.mutate(&op).await.ok()?.outcome.ok()? else { break };
        if session.slot_map().slots.owner_of(attr.inode) == group {
            // This registers the session, and finds the group's leader.
            return create_one(&session, attr.inode, "first".to_owned())
                .await
                .then_some((session, attr.inode));
        }
    }
    None
}

async fn create_one(session: &Session, parent: InodeId, text: String) -> bool {
    let op = Op::Create { parent, name: name(text), mode: 0o644, umasked: 0, uid: 0, gid: 0 };
    session.mutate(&op).await.is_ok_and(|answered| answered.outcome.is_ok())
}

async fn create(session: &Session, parent: InodeId, stream: u32, created: &AtomicU64) {
    let mut number = 0;
    while create_one(session, parent, format!("file-{stream}-{number}")).await {
        created.fetch_add(1, Ordering::Relaxed);
        number += 1;
    }
}
