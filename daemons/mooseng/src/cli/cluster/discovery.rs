//! Discovers the cluster ID of the configured metadata servers. With it, a client rejects servers of another
//! cluster that later listen at the same addresses.

use crate::cli::failure::{CliError, Result};
use crate::cli::members_file;
use futures::future::{FutureExt, select_ok};
use mooseng_client::ClientError;
use mooseng_core::env::Address;
use mooseng_core::id::ClusterId;
use mooseng_machine::{RealEnv, stderr};
use mooseng_net::discovery::{DiscoveryError, ask_cluster_within};
use mooseng_net::rpc::route::MemberList;
use mooseng_net::rpc::{Channel, ChannelConfig};
use std::path::Path;
use std::time::Duration;

/// Retries until a server replies or `timeout` expires. Fails if the cluster is not the `expected` one.
async fn discover(
    env: &RealEnv,
    servers: &[Address],
    expected: Option<ClusterId>,
    timeout: Duration,
) -> Result<ClusterId> {
    let (address, found) = ask(env, servers, ChannelConfig::default(), timeout).await?;
    match expected {
        Some(expected) if expected != found => Err(CliError::Other(format!(
            "cluster: {address} belongs to {found}, expected {expected}; specify that cluster's servers"
        ))),
        _ => Ok(found),
    }
}

async fn ask(
    env: &RealEnv,
    servers: &[Address],
    config: ChannelConfig,
    timeout: Duration,
) -> Result<(Address, ClusterId)> {
    let connect = |address: &Address| Channel::new(env, address.clone(), config);
    let channels: Vec<_> = servers.iter().map(connect).collect();
    let on_wait = |last: &str| stderr::log(format_args!("waiting for a metadata server; {last}"));
    match ask_cluster_within(env, &channels, timeout, on_wait).await {
        Ok(found) => Ok(found),
        Err(DiscoveryError { last, wrong_kind: true }) => Err(CliError::Other(last)),
        Err(DiscoveryError { last, wrong_kind: false }) => Err(ClientError::NotReached { last }.into()),
    }
}

/// Like [`discover`], with the members that an earlier process saved at `path`. Returns those members if they are of
/// the same cluster. The configured servers decide which cluster is meant, if one of them replies.
pub(in crate::cli) async fn rediscover(
    env: &RealEnv,
    configured: &[Address],
    path: &Path,
    expected: Option<ClusterId>,
    timeout: Duration,
) -> Result<(ClusterId, MemberList)> {
    let saved =
        members_file::load(path).filter(|(cluster, _)| expected.is_none_or(|expected| expected == *cluster));
    let Some((cluster, members)) = saved else {
        return Ok((discover(env, configured, expected, timeout).await?, MemberList::default()));
    };
    let found = match discover(env, configured, expected, Duration::ZERO).await {
        Ok(found) => found,
        Err(_) => {
            let config = ChannelConfig { cluster: Some(cluster), ..ChannelConfig::default() };
            let saved = members.get();
            let from_saved = ask(env, &saved, config, timeout).map(|found| found.map(|_| cluster));
            select_ok([discover(env, configured, expected, timeout).boxed_local(), from_saved.boxed_local()])
                .await?
                .0
        }
    };
    if found == cluster {
        return Ok((cluster, members));
    }
    // Another cluster has replaced the saved one.
    let _ = std::fs::remove_file(path);
    Ok((found, MemberList::default()))
}
