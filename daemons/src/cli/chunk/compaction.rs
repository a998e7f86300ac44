//! The compaction worker in a chunk server's process. It is an ordinary client, independent of the chunk
//! server.

use crate::machine::RealEnv;
use mooseng_chunk::ChunkServerConfig;
use mooseng_client::SessionConfig;
use mooseng_client::data::{Store, StoreConfig};
use mooseng_client::file::compactor::{CompactorConfig, WorkerSession, run};
use mooseng_core::env::Env;

/// Starts a worker that is busy for at most `busy_percent_max` percent of the time.
pub(super) fn start(env: &RealEnv, server: &ChunkServerConfig, busy_percent_max: u32) {
    if server.metadata.is_empty() || busy_percent_max == 0 {
        return;
    }
    let mut session = SessionConfig::new(server.metadata.clone());
    session.channel.cluster = server.cluster;
    let store =
        StoreConfig { rack: server.rack.as_str().into(), channel: session.channel, ..StoreConfig::default() };
    let leader = WorkerSession::new(env, session);
    let store = Store::new(env, store, leader.clone());
    let defaults = CompactorConfig::default();
    let busy_permille_max = busy_percent_max * 10;
    let busy_permille_min = defaults.busy_permille_min.min(busy_permille_max);
    let config = CompactorConfig { busy_permille_min, busy_permille_max, ..defaults };
    env.spawn("compactor", run(env.clone(), config, store, leader));
}
