//! The servers, for tests in which a failure to start is a bug.

use mooseng_chunk::ChunkServerConfig;
use mooseng_core::env::Env;
use mooseng_meta_server::{self as server, MetaServerConfig};

/// Runs a metadata server, which must start.
pub async fn meta_server(env: Env, config: MetaServerConfig) {
    server::run(env, config).await.expect("the server starts");
}

/// Runs a chunk server, which must start.
pub async fn chunk_server(env: Env, config: ChunkServerConfig) {
    mooseng_chunk::run(env, config).await.expect("the server starts");
}
