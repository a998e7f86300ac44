//! The servers, compiled once for the simulated machine. A test that calls their generic functions compiles them again.

use futures::future::BoxFuture;
use mooseng_chunk::ChunkServerConfig;
use mooseng_core::env::Env;
use mooseng_meta_server::{self as server, MetaServerConfig};

/// Runs a metadata server, which must start.
#[inline(never)]
pub fn meta_server(env: Env, config: MetaServerConfig) -> BoxFuture<'static, ()> {
    Box::pin(async move { server::run(env, config).await.expect("the server starts") })
}

/// Runs a chunk server, which must start.
#[inline(never)]
pub fn chunk_server(env: Env, config: ChunkServerConfig) -> BoxFuture<'static, ()> {
    Box::pin(async move { mooseng_chunk::run(env, config).await.expect("the server starts") })
}
