//! The compaction worker in a chunk server's process. It is an ordinary client, independent of the chunk
//! server.

use crate::machine::RealEnv;
use mooseng_chunk::ChunkServerConfig;
use mooseng_client::SessionConfig;
use mooseng_client::data::{Store, StoreConfig};
use mooseng_client::file::compactor::{CompactorConfig, WorkerSession, run};
use mooseng_core::env::{Env, sleep};
use mooseng_storage::{Identity, Role};
use std::time::Duration;

const IDENTITY_PAUSE: Duration = Duration::from_millis(200);

/// Starts a worker that is busy for at most `busy_percent_max` percent of the time.
pub(super) fn start(env: &RealEnv, server: &ChunkServerConfig, busy_percent_max: u32) {
    if server.metadata.is_empty() || busy_percent_max == 0 {
        return;
    }
    env.spawn("compactor", work(env.clone(), server.clone(), busy_percent_max * 10));
}

async fn work(env: RealEnv, server: ChunkServerConfig, busy_permille_max: u32) {
    // A new chunk server first asks for the cluster ID. Without it, the worker would accept any cluster.
    let cluster = loop {
        match Identity::read(&env, "", Role::Chunks).await {
            Ok(identity) => break identity.cluster,
            Err(_) => sleep(&env, IDENTITY_PAUSE).await,
        }
    };
    let mut session = SessionConfig { members: server.members, ..SessionConfig::new(server.metadata) };
    session.channel.cluster = Some(cluster);
    let store =
        StoreConfig { rack: server.rack.as_str().into(), channel: session.channel, ..StoreConfig::default() };
    let leader = WorkerSession::new(&env, session);
    let store = Store::new(&env, store, leader.clone());
    let defaults = CompactorConfig::default();
    let busy_permille_min = defaults.busy_permille_min.min(busy_permille_max);
    run(env, CompactorConfig { busy_permille_min, busy_permille_max, ..defaults }, store, leader).await;
}
