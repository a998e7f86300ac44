//! Creates a group without hosts and without a CA in its state, as in a cluster from before join tokens.

use mooseng_core::env::Address;
use mooseng_core::id::{ClusterId, ReplicaId, ServerId};
use mooseng_core::random::Rng;
use mooseng_machine::RealEnv;
use mooseng_meta_server::{self as server, FormatConfig};
use mooseng_storage::JournalConfig;
use std::path::Path;

/// Writes the only voter, server 1, to a new directory. Returns the cluster's ID.
pub(crate) fn create(data: &Path, address: &str, groups: u16) -> String {
    std::fs::create_dir_all(data).expect("mkdir");
    // Dropping the runtime releases the directory's lock.
    let cluster = crate::support::runtime().block_on(async {
        let (env, server) = (RealEnv::start(data).expect("an Env"), ServerId(1));
        let cluster = ClusterId(env.rng("cluster", 0).between(100, u64::MAX));
        let voters = vec![(ReplicaId(1), server, Address::new(address))];
        let journal = JournalConfig { segment_bytes: 1 << 20, ..JournalConfig::default() };
        let config = FormatConfig { cluster, server, voters, state: Default::default(), journal };
        server::format_groups(env.handle(), config, groups).await.expect("a new group");
        cluster.0.to_string()
    });
    // A write in the background holds the lock until it ends.
    std::fs::File::open(data).and_then(|directory| directory.lock()).expect("the lock");
    cluster
}
