//! The accept loop: spawns one task per connection, up to a limit. When the loop is dropped, its connections
//! refuse new calls, finish those in flight, and close.

use super::admission::Admission;
use super::config::{Capacity, ServerConfig};
use super::connection;
use super::method::Handler;
use super::peer_log::PeerLog;
use futures::channel::oneshot;
use mooseng_core::env::{Accepted, Env, Listener};
use std::time::Duration;

/// Pause after a failed accept, to avoid a busy loop when file descriptors run out.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(50);

/// Serves connections within the limits of `admission` until the future is dropped.
pub async fn serve<H: Handler>(
    env: Env,
    mut listener: Box<dyn Listener>,
    handler: H,
    config: ServerConfig,
    admission: Admission,
) {
    let connections_max = config.clients.connections_max.saturating_add(config.control.connections_max);
    let connections_max = connections_max.saturating_add(config.handshakes_max);
    let peer_log = PeerLog::default();
    // Dropping a sender makes its connection drain.
    let mut connections: Vec<oneshot::Sender<()>> = Vec::new();
    // Callers without a certificate cannot take the places of those that have one.
    let mut anonymous = Vec::new();
    loop {
        let Accepted { conn, peer } = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                let own = listener.address();
                peer_log.log(&env, &own, format!("cannot accept a connection: {error}"));
                env.clock().sleep_until(env.clock().now() + PAUSE_AFTER_ERROR).await;
                continue;
            }
        };
        let who = conn.who().cloned();
        let (connections, connections_max) = match who {
            Some(_) => (&mut connections, connections_max),
            None => (&mut anonymous, 2 * Capacity::ANONYMOUS.connections_max),
        };
        connections.retain(|connection| !connection.is_canceled());
        // Capacities apply only after the hello. This check also bounds connections that have not sent one.
        if connections.len() >= connections_max {
            drop(conn);
            continue;
        }
        let (keep, drain) = oneshot::channel();
        connections.push(keep);
        let connection = connection::ServerConnection {
            env: env.clone(),
            peer,
            who,
            trust: conn.trust().in_peer(conn.who()),
            handler: handler.clone(),
            config,
            admission: admission.clone(),
            peer_log: peer_log.clone(),
        };
        env.spawn("rpc connection", connection.run(conn, drain));
    }
}
