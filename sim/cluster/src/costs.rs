//! Counts what each operation of a mount costs a whole cluster with default settings, without faults.
//!
//! Each operation runs alone, many times. Heartbeats disturb only a few of the samples, so the median is exact, and
//! does not change with the seed or with the order of random draws.

mod operations;
mod rates;
mod sharing;
mod spinning;
mod walks;

pub use rates::{SpinningRates, spinning_rates};

use crate::programs;
use crate::servers::CLUSTER;
use mooseng_chunk::ChunkServerConfig;
use mooseng_client::mount::FsError;
use mooseng_core::env::Address;
use mooseng_core::id::{GroupId, ReplicaId, ServerId};
use mooseng_core::identity::Principal;
use mooseng_meta_server::{FormatConfig, MetaServerConfig};
use mooseng_meta_state::StateConfig;
use mooseng_sim_machine::{Control, MachineConfig, NodeConfig, Sim};
use mooseng_storage::StoreConfig;
use operations::{Meter, Samples};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const METADATA_SERVERS: [u64; 3] = [1, 2, 3];
const CHUNK_SERVERS: std::ops::Range<u64> = 101..107;
const SET_UP: Duration = Duration::from_secs(10);
const RUN_MAX: Duration = Duration::from_secs(600);

/// Of the root group and of the other one.
type AppliedIndexes = [AtomicU64; 2];

/// The counts of all nodes together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cost {
    pub frames: u64,
    pub syncs: u64,
    /// Each counts once, not once for each replica.
    pub log_entries: u64,
    /// Of spinning disks.
    pub seeks: u64,
    /// On the network.
    pub bytes: u64,
    /// How often a task ran.
    pub polls: u64,
}

impl Cost {
    fn so_far(control: &Control, log_entries: u64) -> Self {
        let stats = control.stats();
        Self {
            frames: stats.frames,
            syncs: stats.syncs,
            log_entries,
            seeks: stats.seeks,
            bytes: stats.frame_bytes,
            polls: stats.polls,
        }
    }

    /// Computes each field with a function that reads this field of other costs.
    fn by_field(compute: impl Fn(fn(&Self) -> u64) -> u64) -> Self {
        Self {
            frames: compute(|cost| cost.frames),
            syncs: compute(|cost| cost.syncs),
            log_entries: compute(|cost| cost.log_entries),
            seeks: compute(|cost| cost.seeks),
            bytes: compute(|cost| cost.bytes),
            polls: compute(|cost| cost.polls),
        }
    }

    fn median(samples: &[Self]) -> Self {
        Self::by_field(|field| {
            *Vec::from_iter(samples.iter().map(field)).select_nth_unstable(samples.len() / 2).1
        })
    }
}

/// The operations in the order in which they run, with their costs.
pub fn measure(seed: u64) -> Result<Vec<(String, Cost)>, String> {
    let mut costs = measure_in(seed, 1, operations::sample_all)?;
    costs.extend(measure_in(seed, 2, walks::sample_all)?);
    costs.extend(spinning::measure(seed)?);
    Ok(costs)
}

/// Samples operations in a new cluster with one or two groups.
fn measure_in<F: Future<Output = Result<Samples, FsError>> + Send + 'static>(
    seed: u64,
    groups: u16,
    sample_all: impl FnOnce(Meter) -> F,
) -> Result<Vec<(String, Cost)>, String> {
    let mut sim = Sim::new(seed, MachineConfig::calm());
    let applied = Arc::<AppliedIndexes>::default();
    add_metadata_servers(&mut sim, groups, &applied);
    for number in CHUNK_SERVERS {
        add_chunk_server(&mut sim, number, false);
    }
    let client = sim.add_node("client", NodeConfig::default());
    sim.boot_idle(client);
    sim.run_for(SET_UP);
    let control = sim.control().clone();
    let log_entries = move || applied.iter().map(|index| index.load(Ordering::Relaxed)).sum::<u64>();
    let totals = Box::new(move || Cost::so_far(&control, log_entries()));
    let meter = Meter::new(sim.env(client), totals);
    let samples = sim.run(client, RUN_MAX, sample_all(meter));
    let samples =
        samples.ok_or("an operation hangs")?.map_err(|error| format!("an operation fails: {error:?}"))?;
    Ok(samples.into_iter().map(|(name, samples)| (name, Cost::median(&samples))).collect())
}

fn address(server: u64) -> Address {
    Address::new(format!("server-{server}:9421"))
}

fn metadata_addresses() -> Vec<Address> {
    METADATA_SERVERS.map(address).into()
}

fn add_metadata_servers(sim: &mut Sim, groups: u16, applied: &Arc<AppliedIndexes>) {
    for number in METADATA_SERVERS {
        let server = ServerId(number);
        let mut config = MetaServerConfig::new(server, address(number));
        config.groups = (1..=u64::from(groups)).map(GroupId).collect();
        let applied = applied.clone();
        config.tap.on_apply = Some(Arc::new(move |index, _, _, state, _| {
            applied[usize::from(state.layout.group() != GroupId::ROOT)].fetch_max(index, Ordering::Relaxed);
        }));
        let format = FormatConfig {
            cluster: CLUSTER,
            server,
            voters: METADATA_SERVERS.map(|voter| (ReplicaId(voter), ServerId(voter), address(voter))).into(),
            state: StateConfig::default(),
            journal: config.journal.clone(),
        };
        let node = sim.add_node(&format!("server-{number}"), NodeConfig::default());
        sim.certify(node, Principal::meta(server));
        let formatted =
            sim.run_process(node, SET_UP, |env| mooseng_meta_server::format_groups(env, format, groups));
        assert!(matches!(formatted, Some(Ok(_))), "an empty disk can be formatted");
        sim.boot(node, move |env| programs::meta_server(env, config.clone()));
    }
}

fn add_chunk_server(sim: &mut Sim, number: u64, is_spinning: bool) {
    let mut config = ChunkServerConfig::new(ServerId(number), address(number));
    config.cluster = Some(CLUSTER);
    config.metadata = metadata_addresses();
    let node = sim.add_node(&format!("server-{number}"), NodeConfig::default());
    if is_spinning {
        config.is_spinning = true;
        config.store = StoreConfig::spinning();
        sim.set_spinning(node);
    }
    sim.certify(node, Principal::chunk(ServerId(number)));
    sim.boot(node, move |env| programs::chunk_server(env, config.clone()));
}
