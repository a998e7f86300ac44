//! Discovers the cluster id by querying all configured metadata servers. The caller checks whether it is the
//! expected cluster.

use crate::proto::cluster::{ClusterClient, StatusRequest};
use crate::rpc::{CallError, Channel, Code};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use mooseng_core::env::{Address, Env, sleep};
use mooseng_core::id::ClusterId;
use mooseng_core::random::Rng;
use std::time::Duration;

/// Timeout of one round of queries.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// A wait longer than this is reported.
const REPORT_AFTER: Duration = Duration::from_secs(1);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_JITTER_MS: u64 = 200;

/// No server returned a cluster id.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiscoveryError {
    /// The last error, with the server's address.
    pub last: String,
    /// Every server replied, but none is a metadata server that accepts this credential.
    pub wrong_kind: bool,
}

/// Queries all servers in parallel and retries until one replies. If that takes long, calls `report` once
/// with the last error.
pub async fn ask_cluster(env: &Env, servers: &[Channel], report: impl FnMut(&str)) -> ClusterId {
    let (_, cluster) = ask_until(env, servers, None, report).await.expect("it retries without a timeout");
    cluster
}

/// Like [`ask_cluster`], but also returns the replying server's address. Fails after `timeout`, or if none of
/// the servers is a metadata server.
pub async fn ask_cluster_within(
    env: &Env,
    servers: &[Channel],
    timeout: Duration,
    report: impl FnMut(&str),
) -> Result<(Address, ClusterId), DiscoveryError> {
    ask_until(env, servers, Some(timeout), report).await
}

async fn ask_until(
    env: &Env,
    servers: &[Channel],
    timeout: Option<Duration>,
    mut report: impl FnMut(&str),
) -> Result<(Address, ClusterId), DiscoveryError> {
    let mut rng = env.rng("ask for the cluster", 0);
    let began = env.clock().now();
    let mut has_reported = false;
    loop {
        let result = ask_once(env, servers).await;
        let Err(error) = &result else { return result };
        let elapsed = env.clock().now().since(began);
        if timeout.is_some_and(|timeout| error.wrong_kind || elapsed >= timeout) {
            return result;
        }
        if !has_reported && elapsed >= REPORT_AFTER {
            has_reported = true;
            report(&error.last);
        }
        sleep(env, PAUSE_MIN + Duration::from_millis(rng.below(PAUSE_JITTER_MS))).await;
    }
}

/// Returns the first successful reply without waiting for the others.
async fn ask_once(env: &Env, servers: &[Channel]) -> Result<(Address, ClusterId), DiscoveryError> {
    let end = env.clock().now() + CALL_TIMEOUT;
    let ask = |channel: &Channel| {
        let (address, client) = (channel.address().clone(), ClusterClient::new(channel.clone()));
        async move { (address, client.status(&StatusRequest {}, end).await, client.channel().distrust()) }
    };
    let mut replies: FuturesUnordered<_> = servers.iter().map(ask).collect();
    let (mut last, mut wrong_kind) = (String::new(), 0);
    while let Some((address, result, distrust)) = replies.next().await {
        match result {
            Ok(reply) => return Ok((address, ClusterId(reply.cluster))),
            Err(CallError::Status(status)) if status.code == Code::Unimplemented => {
                wrong_kind += 1;
                last = format!("{address}: not a metadata server; specify the metadata servers' addresses");
            }
            Err(_) if let Some(why) = distrust => {
                wrong_kind += 1;
                last = format!("{address}: {why}");
            }
            Err(error) => last = format!("{address}: {error}"),
        }
    }
    Err(DiscoveryError { last, wrong_kind: wrong_kind == servers.len() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::cluster::StatusReply;
    use crate::rpc::{Admission, CallReply, ChannelConfig, Handler, Incoming, ServerConfig, Status, serve};
    use crate::testing::TestEnv;
    use mooseng_core::env::{Body, Machine};
    use mooseng_core::identity::Roles;
    use mooseng_core::time::Instant;

    /// A metadata server of the given cluster; `None`: another kind of server.
    #[derive(Clone)]
    struct KnownServer(Option<u64>);

    impl Handler for KnownServer {
        fn serves(&self, _: u32) -> bool {
            self.0.is_some()
        }

        fn is_high_priority(&self, _: u32) -> bool {
            false
        }

        fn callers(&self, _: u32) -> Roles {
            Roles::AUTHENTICATED
        }

        async fn handle(&self, method: u32, _: Incoming) -> Result<CallReply, Status> {
            let Some(cluster) = self.0 else { return Err(Status::unimplemented(method)) };
            Ok(CallReply::of(&StatusReply { cluster, ..StatusReply::default() }, Body::Empty))
        }
    }

    async fn open(env: &TestEnv, name: &str, server: KnownServer) {
        let listener = env.net().listen(&Address::new(name)).await.unwrap();
        let (own, config) = (env.clone(), ServerConfig::default());
        env.env().spawn("server", async move {
            serve(own.env(), listener, server, config, Admission::new(&config)).await
        });
    }

    fn channels(env: &TestEnv, names: &[&str]) -> Vec<Channel> {
        let to = |name: &&str| Channel::new(&env.env(), Address::new(*name), ChannelConfig::default());
        names.iter().map(to).collect()
    }

    #[test]
    fn one_reachable_metadata_server_is_enough() {
        let env = TestEnv::new();
        env.run(async {
            open(&env, "stranger", KnownServer(None)).await;
            open(&env, "meta", KnownServer(Some(7))).await;
            let all = channels(&env, &["absent", "stranger", "meta"]);
            let result = ask_cluster_within(&env.env(), &all, REPORT_AFTER, |line| panic!("{line}")).await;
            assert_eq!(result, Ok((Address::new("meta"), ClusterId(7))));
            assert_eq!(ask_cluster(&env.env(), &all, |line| panic!("{line}")).await, ClusterId(7));
        });
    }

    #[test]
    fn fails_at_once_if_no_server_is_a_metadata_server() {
        let env = TestEnv::new();
        env.run(async {
            open(&env, "stranger", KnownServer(None)).await;
            let result =
                ask_cluster_within(&env.env(), &channels(&env, &["stranger"]), REPORT_AFTER * 9, |_| {})
                    .await;
            let error = result.unwrap_err();
            assert!(error.wrong_kind && error.last.starts_with("stranger: not a metadata server; "));
            assert!(env.clock().now().since(Instant::ZERO) < REPORT_AFTER);
        });
    }

    #[test]
    fn a_long_wait_is_reported_once_and_retries_continue() {
        let env = TestEnv::new();
        env.run(async {
            let mut lines = Vec::new();
            let all = channels(&env, &["absent"]);
            let timeout = Duration::from_secs(5);
            let error = ask_cluster_within(&env.env(), &all, timeout, |line| lines.push(line.to_owned()))
                .await
                .unwrap_err();
            assert!(!error.wrong_kind && error.last.starts_with("absent: "), "{error:?}");
            assert_eq!(lines.len(), 1, "{lines:?}");
            let (late, servers) = (env.clone(), channels(&env, &["late"]));
            let asker = env.env();
            let asking = ask_cluster(&asker, &servers, |_| {});
            let opening = async {
                sleep(&late.env(), Duration::from_secs(20)).await;
                open(&late, "late", KnownServer(Some(9))).await;
            };
            let (result, ()) = futures::future::join(asking, opening).await;
            assert_eq!(result, ClusterId(9));
        });
    }
}
