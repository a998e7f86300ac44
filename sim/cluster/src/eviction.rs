//! An operator evicts a session, through the same calls as `mooseng cluster session`.

use super::monitor::Monitor;
use super::servers::{address, operator, versions};
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::SessionId;
use mooseng_net::proto::admin::{AdminClient, EvictSessionRequest, ListSessionsRequest};
use mooseng_net::rpc::{Channel, ChannelConfig};
use mooseng_sim_machine::simulated::Simulated;
use mooseng_sim_oracle::Fact;
use mooseng_sim_oracle::operators::OperatorFact;
use mooseng_sim_plan::WIRE_VERSION;
use std::sync::Arc;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(1);
/// The operator asks this often whether the session has ended.
const POLLS_MAX: u32 = 100;
const POLL_PAUSE: Duration = Duration::from_millis(100);

/// Tries once to evict the session at position `pick` of the leader's list, which wraps around.
pub(super) async fn evict(env: Env, monitor: Arc<Monitor>, pick: u32) {
    let Some(leader) = monitor.leader() else { return };
    let config = ChannelConfig { versions: versions(WIRE_VERSION), ..ChannelConfig::default() };
    let admin = AdminClient::new(Channel::new(&env.acting_as(operator()), address(leader), config));
    let deadline = env.clock().now() + TIMEOUT;
    let Ok(list) = admin.list_sessions(&ListSessionsRequest::default(), deadline).await else { return };
    let Some(position) = (pick as usize).checked_rem(list.sessions.len()) else { return };
    let session = SessionId(list.sessions[position].session);
    monitor.record.report(Fact::Eviction { session, is_accepted: false });
    let request = EvictSessionRequest { session: session.0 };
    if !admin.evict_session(&request, deadline).await.is_ok_and(|reply| reply.exists) {
        return;
    }
    monitor.record.report(Fact::Eviction { session, is_accepted: true });
    for _ in 0..POLLS_MAX {
        sleep(&env, POLL_PAUSE).await;
        match admin.evict_session(&request, env.clock().now() + TIMEOUT).await {
            Ok(reply) if !reply.exists => {
                return monitor.record.report_operator(OperatorFact::Evicted(session));
            }
            // A new leader would begin the eviction again, which is a fault.
            Err(_) if monitor.is_healed() => return,
            _ => {}
        }
    }
}
