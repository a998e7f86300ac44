//! Tests the gRPC endpoints with a standard client: reflection, health checks and calls.

use crate::support::WAIT_MAX;
use crate::{Cluster, SERVERS, grpc_port};
use mooseng_core::id::InodeId;
use mooseng_core::identity::Fingerprint;
use mooseng_machine::RealEnv;
use mooseng_net::proto::admin::{HealthReply, HealthRequest};
use mooseng_net::proto::cluster::{ChunkServersReply, ChunkServersRequest, StatusReply, StatusRequest};
use mooseng_net::proto::history::{ListSnapshotsReply, ListSnapshotsRequest, SnapshotRoot};
use mooseng_net::proto::metadata::{OpenSessionReply, OpenSessionRequest, QueryReply, QueryRequest};
use mooseng_net::proto::namespace::{GetAttr, Query, query};
use std::time::{Duration, Instant};
use tokio::net::{TcpListener, TcpStream};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::tokio_stream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1alpha;

pub(crate) fn endpoints_serve_standard_clients(cluster: &Cluster) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let (mut channels, env) = (Vec::new(), cluster.env("operator.pem"));
        for server in 0..SERVERS {
            channels.push(connect(&env, None, grpc_port(cluster.port) + server).await);
        }
        reflection_lists_services(channels[0].clone()).await;
        health_is_serving(channels[0].clone()).await;
        calls_work(&channels).await;
    });
}

/// Connects through a local port that adds TLS, which this build of tonic lacks.
pub(crate) async fn connect(env: &RealEnv, anonymous: Option<Fingerprint>, port: u32) -> Channel {
    let (listener, keyring) =
        (TcpListener::bind("127.0.0.1:0").await.expect("bind"), env.net().keyring().clone());
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    tokio::spawn(async move {
        while let Ok((mut plain, _)) = listener.accept().await {
            let stream = TcpStream::connect(("127.0.0.1", port as u16)).await.expect("connect");
            let Ok((mut stream, _)) = keyring.connect(stream, anonymous, &["h2"]).await else { continue };
            let _ = tokio::io::copy_bidirectional(&mut plain, &mut stream).await;
        }
    });
    Endpoint::from_shared(url).expect("an address").connect_lazy()
}

/// Checks both reflection versions, v1alpha and v1.
async fn reflection_lists_services(channel: Channel) {
    let alpha = v1alpha::ServerReflectionRequest {
        host: String::new(),
        message_request: Some(
            v1alpha::server_reflection_request::MessageRequest::ListServices(String::new()),
        ),
    };
    let mut client = v1alpha::server_reflection_client::ServerReflectionClient::new(channel.clone());
    let response = client.server_reflection_info(tokio_stream::once(alpha)).await.expect("a reply");
    let reply = response.into_inner().message().await.expect("a reply").expect("a message");
    assert!(format!("{reply:?}").contains("mooseng.v1.Cluster"), "{reply:?}");
    let request = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let mut client = ServerReflectionClient::new(channel);
    let response = client.server_reflection_info(tokio_stream::once(request)).await.expect("a reply");
    let reply = response.into_inner().message().await.expect("a reply").expect("a message");
    let Some(MessageResponse::ListServicesResponse(list)) = reply.message_response else {
        panic!("{reply:?}");
    };
    let names: Vec<&str> = list.service.iter().map(|service| service.name.as_str()).collect();
    assert!(names.contains(&"grpc.health.v1.Health"), "{names:?}");
    let mut own: Vec<_> = names.iter().filter_map(|name| name.strip_prefix("mooseng.v1.")).collect();
    own.sort_unstable();
    assert_eq!(
        own.join(" "),
        "Admin Audit AuditChains Cluster Consoles Drain Exports Feed History Hosts Keys Layout Metadata \
         Metaloggers SlotMoves Upgrade Views"
    );
}

async fn health_is_serving(channel: Channel) {
    let mut client = HealthClient::new(channel);
    let end = Instant::now() + WAIT_MAX;
    loop {
        let request = HealthCheckRequest { service: "mooseng.v1.Metadata".to_owned() };
        match client.check(request).await {
            Ok(reply) if reply.get_ref().status() == ServingStatus::Serving => return,
            reply => assert!(Instant::now() < end, "{reply:?}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn calls_work(channels: &[Channel]) {
    let reply: StatusReply = call(&channels[1], "Cluster/Status", StatusRequest {}).await.expect("a reply");
    assert_eq!(reply.server, 2);
    let session = session(channels).await;
    let kind = query::Kind::GetAttr(GetAttr { inode: InodeId::ROOT.raw() });
    let query = Some(Query { kind: Some(kind) });
    let request = QueryRequest { session, query, ..QueryRequest::default() };
    for channel in channels {
        let reply: QueryReply = call(channel, "Metadata/Query", request.clone()).await.expect("a reply");
        assert!(reply.outcome.is_some(), "{reply:?}");
        let servers: ChunkServersReply =
            call(channel, "Cluster/ChunkServers", ChunkServersRequest::default()).await.expect("a reply");
        assert_eq!(servers.servers.len(), crate::CHUNKS as usize);
        let of_root = ListSnapshotsRequest { root: Some(SnapshotRoot::at("/")), ..Default::default() };
        let listed: ListSnapshotsReply =
            call(channel, "History/ListSnapshots", of_root).await.expect("a reply");
        assert_eq!(listed.directory, InodeId::ROOT.raw());
        let end = Instant::now() + WAIT_MAX;
        while !call(channel, "Admin/Health", HealthRequest::default())
            .await
            .is_ok_and(|health: HealthReply| health.report.is_some())
        {
            assert!(Instant::now() < end, "an endpoint does not return the leader's report");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    // Field 1 is bytes in this message, but an integer in `QueryRequest`.
    let wrong = OpenSessionRequest { nonce: vec![7; 16].into(), ..Default::default() };
    let status = call::<_, QueryReply>(&channels[0], "Metadata/Query", wrong).await.expect_err("wrong type");
    assert_eq!(status.code(), Code::InvalidArgument, "{status:?}");
    let status =
        call::<_, StatusReply>(&channels[0], "Raft/Step", StatusRequest {}).await.expect_err("not exposed");
    assert_eq!(status.code(), Code::Unimplemented, "{status:?}");
}

/// Opens a session. Every endpoint forwards to the leader, so the same request yields the same session on all
/// of them. Retries while there is no leader.
async fn session(channels: &[Channel]) -> u64 {
    let end = Instant::now() + WAIT_MAX;
    loop {
        let (mut opened, mut refused) = (Vec::new(), Vec::new());
        for channel in channels {
            let open = OpenSessionRequest { nonce: vec![7; 16].into(), ..Default::default() };
            match call::<_, OpenSessionReply>(channel, "Metadata/OpenSession", open).await {
                Ok(reply) => opened.push(reply.session),
                Err(status) => refused.push(status),
            }
        }
        if refused.is_empty() {
            assert!(opened.iter().all(|session| *session == opened[0]), "{opened:?}");
            return opened[0];
        }
        assert!(refused.iter().all(|status| status.code() != Code::FailedPrecondition), "{refused:?}");
        assert!(Instant::now() < end, "{refused:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

pub(crate) async fn call<M, R>(channel: &Channel, path: &str, request: M) -> Result<R, Status>
where
    M: prost::Message + Send + Sync + 'static,
    R: prost::Message + Default + Send + Sync + 'static,
{
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.map_err(|error| Status::unknown(error.to_string()))?;
    let path = PathAndQuery::try_from(format!("/mooseng.v1.{path}")).expect("a path");
    let codec = tonic_prost::ProstCodec::<M, R>::default();
    Ok(client.unary(Request::new(request), path, codec).await?.into_inner())
}
