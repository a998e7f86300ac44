//! Limits and timeouts of callers and servers, with their defaults.

use super::backoff::BackoffConfig;
use super::breaker::BreakerConfig;
use super::hello::Versions;
use super::liveness::LivenessConfig;
use mooseng_core::id::{ClusterId, ServerId};
use mooseng_core::identity::Fingerprint;
use std::time::Duration;

/// A caller's settings for one peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChannelConfig {
    pub versions: Versions,
    /// Servers of another cluster are rejected; `None` accepts any.
    pub cluster: Option<ClusterId>,
    /// The peer must have the certificate of this server. `None` accepts any of the right role.
    pub server: Option<ServerId>,
    /// Connects without a certificate, and trusts only this CA.
    pub anonymous: Option<Fingerprint>,
    /// This build, for the peer's log.
    pub build: &'static str,
    /// Timeout for connecting, including the handshake. If the peer answers within it, four round trips are added.
    pub connect_max: Duration,
    pub liveness: LivenessConfig,
    pub backoff: BackoffConfig,
    pub breaker: BreakerConfig,
    /// Max calls waiting for a reply.
    pub calls_max: usize,
    /// Max frames and bytes in the send queue. Large bodies wait apart from it, and count only as calls.
    pub queue_frames_max: usize,
    pub queue_bytes_max: usize,
}

impl ChannelConfig {
    /// The same settings, for a channel to this server and no other.
    pub fn only(self, server: ServerId) -> Self {
        Self { server: Some(server), ..self }
    }
}

impl Default for ChannelConfig {
    fn default() -> Self {
        Self {
            versions: Versions::default(),
            cluster: None,
            server: None,
            anonymous: None,
            build: env!("CARGO_PKG_VERSION"),
            connect_max: Duration::from_millis(500),
            liveness: LivenessConfig::default(),
            backoff: BackoffConfig::default(),
            breaker: BreakerConfig::default(),
            calls_max: 4096,
            queue_frames_max: 4096,
            queue_bytes_max: 64 << 20,
        }
    }
}

/// A server's limits for one kind of caller: clients or other servers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Capacity {
    pub connections_max: usize,
    /// Max calls in flight, per connection and in total. One-way calls are counted separately. Each connection may
    /// exceed the totals with one call.
    pub connection_calls_max: usize,
    pub calls_max: usize,
    /// Max one-way calls in flight, in total.
    pub one_way_max: usize,
    /// Max total bytes of the requests in flight.
    pub bytes_max: usize,
}

impl Capacity {
    /// The limits for callers without a certificate, which only join.
    pub(super) const ANONYMOUS: Capacity = Capacity {
        connections_max: 64,
        connection_calls_max: 4,
        calls_max: 64,
        one_way_max: 0,
        bytes_max: 1 << 20,
    };
}

/// A server's settings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ServerConfig {
    pub versions: Versions,
    /// Callers from another cluster are rejected.
    pub cluster: Option<ClusterId>,
    pub build: &'static str,
    pub clients: Capacity,
    /// The capacity for other servers of the cluster.
    pub control: Capacity,
    /// Extra connections allowed for peers that have not completed the handshake.
    pub handshakes_max: usize,
    /// Caps the deadline of every call.
    pub deadline_max: Duration,
    /// Timeout for the handshake.
    pub hello_max: Duration,
    /// A connection that receives nothing for this long is closed.
    pub idle_max: Duration,
    /// An older connection is closed between two calls, so that its certificates are checked again.
    pub age_max: Duration,
    /// Time allowed for calls in flight to finish when the server stops.
    pub drain_max: Duration,
}

impl Default for ServerConfig {
    fn default() -> Self {
        let capacity = Capacity {
            connections_max: 4096,
            connection_calls_max: 1024,
            calls_max: 8192,
            one_way_max: 8192,
            bytes_max: 256 << 20,
        };
        Self {
            versions: Versions::default(),
            cluster: None,
            build: env!("CARGO_PKG_VERSION"),
            clients: capacity,
            control: capacity,
            handshakes_max: 256,
            deadline_max: Duration::from_secs(120),
            hello_max: Duration::from_secs(2),
            idle_max: Duration::from_secs(600),
            age_max: Duration::from_secs(23 * 3_600),
            drain_max: Duration::from_secs(5),
        }
    }
}
