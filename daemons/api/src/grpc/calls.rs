//! Forwards gRPC calls unchanged to the server's RPC port and follows redirects to the leader, so gRPC
//! clients need not know the leader. The calls get the rights of the client, not those of this server.

use super::status;
use futures::FutureExt;
use mooseng_core::env::{Address, Body, Received};
use mooseng_core::id::GroupId;
use mooseng_core::identity::{Claims, Role};
use mooseng_core::sync::Mutex;
use mooseng_machine::RealEnv;
use mooseng_net::proto::admin::{HealthReply, admin_methods};
use mooseng_net::proto::cluster::{ClusterClient, StatusRequest};
use mooseng_net::proto::metalogger::{ListMetaloggersRequest, MetaloggersClient};
use mooseng_net::rpc::{CallError, Channel, ChannelConfig, Code, Method, decode_request};
use std::sync::Arc;
use std::time::Duration;
use tonic::codegen::{BoxFuture, Bytes};
use tonic::server::UnaryService;

/// Max duration of a call. The caller may set a shorter timeout.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Max redirects per call. An election moves the leader once.
const HOPS_MAX: usize = 3;

/// Forwards the calls of one connection.
#[derive(Clone)]
pub(super) struct Proxy {
    pub(super) client: Claims,
    local: Channel,
    /// Cached channel to the last known leader, or to a metalogger.
    leader: Arc<Mutex<Option<Channel>>>,
    env: RealEnv,
}

impl Proxy {
    pub(super) fn new(env: RealEnv, local: Address, client: Claims) -> Self {
        let local = Channel::forwarding(&env, local, ChannelConfig::default(), Some(client.clone()));
        Self { client, local, leader: Arc::default(), env }
    }

    fn channel_to(&self, address: &Address) -> Channel {
        let mut leader = self.leader.lock();
        if let Some(channel) = leader.as_ref().filter(|channel| channel.address() == address) {
            return channel.clone();
        }
        let client = Some(self.client.clone());
        leader
            .insert(Channel::forwarding(&self.env, address.clone(), ChannelConfig::default(), client))
            .clone()
    }

    /// Forwards a call. A `NotLeader` reply means that it had no effect, so resending it is safe.
    async fn forward(&self, method: &'static Method, request: Bytes) -> Result<Received, CallError> {
        let deadline = self.env.clock().now() + CALL_TIMEOUT;
        let mut channel = self.local.clone();
        if method.served_by.contains(Role::Metalogger) && !method.served_by.contains(Role::Meta) {
            let list = MetaloggersClient::new(channel)
                .list_metaloggers(&ListMetaloggersRequest {}, deadline)
                .await?;
            let address = mooseng_net::metaloggers::addresses(&list).into_iter().next();
            let absent = || CallError::Unreachable("no metalogger with a feed is known".to_owned());
            channel = self.channel_to(&address.ok_or_else(absent)?);
        }
        for _ in 0..HOPS_MAX {
            let reply = channel.call(method, request.clone(), Body::Empty, deadline).await;
            let Some(leader) = reply.as_ref().err().and_then(leader_of) else { return reply };
            channel = self.channel_to(leader);
        }
        channel.call(method, request, Body::Empty, deadline).await
    }

    /// Every server answers `Admin.Health`, but only the leader has the report. `None`: keep this server's answer.
    async fn health_of_leader(&self, own: &Received) -> Option<Received> {
        if decode_request::<HealthReply>("health", own.head.clone()).ok()?.report.is_some() {
            return None;
        }
        let deadline = self.env.clock().now() + CALL_TIMEOUT;
        let status = ClusterClient::new(self.local.clone()).status(&StatusRequest {}, deadline).await.ok()?;
        let root =
            status.groups.into_iter().find(|group| group.group == GroupId::ROOT.0 && group.leader != 0)?;
        let leader = self.channel_to(&Address::new(root.leader_address));
        leader.call(&admin_methods::HEALTH, Bytes::new(), Body::Empty, deadline).await.ok()
    }
}

/// The leader that a `NotLeader` error redirects to.
fn leader_of(error: &CallError) -> Option<&Address> {
    match error {
        CallError::Status(status) if status.code == Code::NotLeader => status.leader.as_ref(),
        _ => None,
    }
}

pub(super) struct GrpcCall {
    pub(super) proxy: Proxy,
    pub(super) method: Option<&'static Method>,
}

impl UnaryService<Bytes> for GrpcCall {
    type Response = Bytes;
    type Future = BoxFuture<tonic::Response<Bytes>, tonic::Status>;

    fn call(&mut self, request: tonic::Request<Bytes>) -> Self::Future {
        let (proxy, method) = (self.proxy.clone(), self.method);
        async move {
            let method = method.ok_or_else(|| tonic::Status::unimplemented("no such method"))?;
            // If the caller's timeout is shorter, it drops this future and cancels the call.
            let reply = proxy.forward(method, request.into_inner()).await;
            let mut reply = reply.map_err(|error| status::from_error(&error))?;
            if *method == admin_methods::HEALTH {
                reply = proxy.health_of_leader(&reply).await.unwrap_or(reply);
            }
            Ok(tonic::Response::new(reply.head))
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_net::rpc::Status;

    #[test]
    fn only_not_leader_errors_redirect() {
        let leader = Address::new("10.0.0.2:9421");
        let refused = |status| CallError::Status(status);
        assert_eq!(leader_of(&refused(Status::not_leader(Some(leader.clone())))), Some(&leader));
        assert_eq!(leader_of(&refused(Status::not_leader(None))), None);
        assert_eq!(leader_of(&refused(Status::new(Code::Unavailable, "busy"))), None);
        assert_eq!(leader_of(&CallError::Deadline), None);
    }
}
