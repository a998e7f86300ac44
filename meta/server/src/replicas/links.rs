//! Checks that large packets pass between the metadata servers. Heartbeats are small, so Raft does not notice a wrong MTU.
//!
//! The checks have connections of their own, because a dropped packet holds up all that follows it.

use crate::MetaServer;
use bytes::Bytes;
use futures::future::join_all;
use mooseng_core::time::Instant;
use mooseng_meta_raft::Members;
use mooseng_meta_raft::condition::is_impaired;
use mooseng_meta_raft::members::GroupMember;
use mooseng_net::proto::raft::{LinkCheck, RaftClient};
use mooseng_net::rpc::{CallError, ChannelConfig, Channels};
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
/// It fills a jumbo frame.
static PADDING: [u8; 9_000] = [0; 9_000];

pub(crate) async fn check_all(server: Arc<MetaServer>) {
    let clock = server.env.clock();
    let config = ChannelConfig { cluster: Some(server.identity.cluster), ..server.config.channel };
    let channels = Channels::new(server.env.clone(), config);
    loop {
        let end = clock.now() + INTERVAL;
        if let Ok(group) = server.group()
            && let Ok(view) = group.view_despite_load().await
        {
            let root = &view.answer.members;
            let lacks_keys = server.keyring().locked() > 0;
            server.conditions.lock().set_lacks_keys(lacks_keys);
            server.conditions.lock().review(root, server.now());
            let peers = root.iter().filter(|(_, peer)| peer.server != server.identity.server);
            let checks = Vec::from_iter(peers.map(|(_, peer)| server.check_link(&channels, root, peer, end)));
            join_all(checks).await;
            if is_impaired(server.conditions.lock().own()) {
                // Quiescent leaders must hand over, too.
                server.wake(server.replicas.groups());
            }
        }
        clock.sleep_until(end).await;
    }
}

impl MetaServer {
    async fn check_link(&self, channels: &Channels, root: &Members, peer: &GroupMember, deadline: Instant) {
        let client = RaftClient::new(channels.to_server(&peer.address, peer.server));
        let request = LinkCheck {
            padding: Bytes::from_static(&PADDING),
            condition: Some(self.conditions.lock().own()),
        };
        let result = client.check_link(&request, deadline).await;
        // A refusal shows that the padding has arrived.
        let has_passed = matches!(result, Ok(_) | Err(CallError::Overloaded | CallError::Status(_)));
        self.conditions.lock().on_link_check(peer.server, has_passed);
        self.conditions.lock().review(root, self.now());
    }
}
