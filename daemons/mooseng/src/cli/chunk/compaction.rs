//! The compaction worker in a chunk server's process. It is an ordinary client, independent of the chunk
//! server.

use mooseng_admin::actions::session::client_info;
use mooseng_chunk::ChunkServerConfig;
use mooseng_client::SessionConfig;
use mooseng_client::data::{SliceStore, SliceStoreConfig};
use mooseng_client::file::compactor::{CompactorConfig, WorkerSession, run};
use mooseng_core::env::sleep;
use mooseng_machine::{RealEnv, stderr};
use mooseng_storage::{Identity, Role, StorageError};
use std::time::Duration;

const IDENTITY_PAUSE: Duration = Duration::from_millis(200);
/// Earlier failures are not logged: the server may be writing the file, or about to exit with the same error.
const FAILURES_REPORTED: u32 = 25;
const FAILURE_PAUSE: Duration = Duration::from_secs(10);

/// Starts a worker that is busy for at most `busy_percent_max` percent of the time.
pub(super) fn start(env: &RealEnv, server: &ChunkServerConfig, busy_percent_max: u32) {
    if server.metadata.is_empty() || busy_percent_max == 0 {
        return;
    }
    env.spawn("compactor", work(env.clone(), server.clone(), busy_percent_max * 10));
}

async fn work(env: RealEnv, server: ChunkServerConfig, busy_permille_max: u32) {
    // A new chunk server first asks for the cluster ID. Without it, the worker would accept any cluster.
    let (mut failures, mut pause) = (0_u32, IDENTITY_PAUSE);
    let cluster = loop {
        if let (Some(_), Some(cluster)) = (&server.disks, server.cluster) {
            break cluster;
        }
        match Identity::read(&env, "", Role::Chunks).await {
            Ok(identity) => break identity.cluster,
            Err(StorageError::Absent { .. }) => {}
            Err(error) => {
                failures += 1;
                if failures == FAILURES_REPORTED {
                    stderr::log(format_args!("compaction waits for a readable identity: {error}"));
                    pause = FAILURE_PAUSE;
                }
            }
        }
        sleep(&env, pause).await;
    };
    let mut session = SessionConfig { members: server.members, ..SessionConfig::new(server.metadata) };
    session.channel.cluster = Some(cluster);
    session.client = Some(client_info("compaction", None));
    let store = SliceStoreConfig {
        rack: server.rack.as_str().into(),
        channel: session.channel,
        ..SliceStoreConfig::default()
    };
    let leader = WorkerSession::new(&env, session);
    let store = SliceStore::new(&env, store, leader.clone());
    let defaults = CompactorConfig::default();
    let busy_permille_min = defaults.busy_permille_min.min(busy_permille_max);
    run(env.handle(), CompactorConfig { busy_permille_min, busy_permille_max, ..defaults }, store, leader)
        .await;
}
