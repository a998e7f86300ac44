//! Discovers the cluster ID of the configured metadata servers. With it, a client rejects servers of another
//! cluster that later listen at the same addresses.

use super::failure::Failure;
use crate::machine::RealEnv;
use crate::stderr;
use mooseng_client::ClientError;
use mooseng_core::env::Address;
use mooseng_core::id::ClusterId;
use mooseng_net::discovery::{DiscoveryError, ask_cluster_within};
use mooseng_net::rpc::{Channel, ChannelConfig};
use std::time::Duration;

/// Retries until a server replies or `timeout` expires. Fails if the cluster is not the `expected` one.
pub(super) async fn discover(
    env: &RealEnv,
    servers: &[Address],
    expected: Option<ClusterId>,
    timeout: Duration,
) -> Result<ClusterId, Failure> {
    let connect = |address: &Address| Channel::new(env, address.clone(), ChannelConfig::default());
    let channels: Vec<_> = servers.iter().map(connect).collect();
    let on_wait = |last: &str| stderr::log(format_args!("waiting for a metadata server; {last}"));
    match ask_cluster_within(env, &channels, timeout, on_wait).await {
        Ok((address, found)) => check(&address, found, expected),
        Err(DiscoveryError { last, wrong_kind: true }) => Err(Failure::Other(last)),
        Err(DiscoveryError { last, wrong_kind: false }) => Err(ClientError::NotReached { last }.into()),
    }
}

fn check(address: &Address, found: ClusterId, expected: Option<ClusterId>) -> Result<ClusterId, Failure> {
    match expected {
        Some(expected) if expected != found => Err(Failure::Other(format!(
            "cluster: {address} belongs to {found}, expected {expected}; specify that cluster's servers"
        ))),
        _ => Ok(found),
    }
}
