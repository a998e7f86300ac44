//! An operator evicts a session, through the same calls as `mooseng session`.

use super::monitor::Monitor;
use super::operator::principal;
use super::servers::{address, versions};
use crate::machine::SimEnv;
use crate::oracle::Fact;
use crate::plan::WIRE_VERSION;
use mooseng_core::env::{Clock, Env};
use mooseng_core::id::SessionId;
use mooseng_net::proto::admin::{AdminClient, EvictSessionRequest, ListSessionsRequest};
use mooseng_net::rpc::{Channel, ChannelConfig};
use std::sync::Arc;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(1);

/// Tries once to evict the session at position `pick` of the leader's list, which wraps around.
pub(super) async fn evict(env: SimEnv, monitor: Arc<Monitor>, pick: u32) {
    let Some(leader) = monitor.leader() else { return };
    let config = ChannelConfig { versions: versions(WIRE_VERSION), ..ChannelConfig::default() };
    let admin = AdminClient::new(Channel::new(&env.acting_as(principal()), address(leader), config));
    let deadline = env.clock().now() + TIMEOUT;
    let Ok(list) = admin.list_sessions(&ListSessionsRequest::default(), deadline).await else { return };
    let Some(position) = (pick as usize).checked_rem(list.sessions.len()) else { return };
    let session = SessionId(list.sessions[position].session);
    monitor.record.report(Fact::Eviction { session, is_accepted: false });
    let reply = admin.evict_session(&EvictSessionRequest { session: session.0 }, deadline).await;
    if reply.is_ok_and(|reply| reply.exists) {
        monitor.record.report(Fact::Eviction { session, is_accepted: true });
    }
}
