//! The generated traits, handlers and clients, end to end.

use super::fixture::{ECHO, Fixture, with_fixture, with_server};
use crate::convert;
use crate::proto::cluster::cluster_methods;
use crate::proto::metadata::{
    CloseSessionReply, CloseSessionRequest, FindAnswerReply, FindAnswerRequest, HoldReply, HoldRequest,
    KeepAliveReply, KeepAliveRequest, Metadata, MetadataClient, MetadataHandler, MutateReply, MutateRequest,
    OpenSessionReply, OpenSessionRequest, QueryReply, QueryRequest, RecallsReply, RecallsRequest,
    WaitForLockReply, WaitForLockRequest, metadata_methods,
};
use crate::proto::raft::{
    FetchSnapshotReply, FetchSnapshotRequest, InquireReply, InquireRequest, LinkCheck, Raft, RaftClient,
    RaftHandler, RaftMessage, StateHash, raft_methods,
};
use crate::rpc::{Call, CallError, Channel, ChannelConfig, Code, ServerConfig, Status};
use bytes::Bytes;
use mooseng_core::env::Body;
use mooseng_core::sync::Mutex;
use std::sync::Arc;

/// Method numbers are part of the wire format and must never change.
#[test]
fn the_numbers_of_methods_are_pinned() {
    let all = [metadata_methods::ALL, raft_methods::ALL, cluster_methods::ALL].concat();
    let numbers: Vec<(u32, &str, bool)> =
        all.iter().map(|method| (method.number, method.name, method.one_way)).collect();
    assert_eq!(
        numbers,
        [
            (101, "Metadata.OpenSession", false),
            (102, "Metadata.KeepAlive", false),
            (103, "Metadata.CloseSession", false),
            (104, "Metadata.Mutate", false),
            (105, "Metadata.Query", false),
            (106, "Metadata.Hold", false),
            (107, "Metadata.Recalls", false),
            (108, "Metadata.WaitForLock", false),
            (109, "Metadata.FindAnswer", false),
            (201, "Raft.Step", true),
            (202, "Raft.Inquire", false),
            (203, "Raft.FetchSnapshot", false),
            (204, "Raft.CompareHash", false),
            (205, "Raft.CheckLink", false),
            (301, "Cluster.Status", false),
            (302, "Cluster.JoinReplica", false),
            (303, "Cluster.RemoveReplica", false),
            (304, "Cluster.TransferLeader", false),
            (305, "Cluster.RegisterChunkServer", false),
            (306, "Cluster.ChunkHeartbeat", false),
            (307, "Cluster.ChunkServers", false),
            (308, "Cluster.NextJob", false),
        ]
    );
}

#[derive(Clone, Default)]
struct Server {
    steps: Arc<Mutex<Vec<RaftMessage>>>,
}

impl Metadata for Server {
    async fn open_session(&self, _: Call, request: OpenSessionRequest) -> Result<OpenSessionReply, Status> {
        let nonce = convert::nonce("open_session.nonce", &request.nonce)?;
        Ok(OpenSessionReply {
            session: u64::from(nonce[0]),
            lifetime_ms: 60_000,
            index: 3,
            ..Default::default()
        })
    }

    async fn keep_alive(&self, _: Call, _: KeepAliveRequest) -> Result<KeepAliveReply, Status> {
        Ok(KeepAliveReply { lifetime_ms: 1, ..KeepAliveReply::default() })
    }

    async fn close_session(&self, _: Call, _: CloseSessionRequest) -> Result<CloseSessionReply, Status> {
        Err(Status::new(Code::UnknownSession, "no such session"))
    }

    async fn mutate(&self, _: Call, request: MutateRequest) -> Result<MutateReply, Status> {
        Ok(MutateReply { index: request.sequence, ..MutateReply::default() })
    }

    async fn find_answer(&self, _: Call, _: FindAnswerRequest) -> Result<FindAnswerReply, Status> {
        Ok(FindAnswerReply::default())
    }

    async fn hold(&self, _: Call, _: HoldRequest) -> Result<HoldReply, Status> {
        Err(Status::new(Code::Unimplemented, "nothing is held here"))
    }

    async fn recalls(&self, _: Call, _: RecallsRequest) -> Result<RecallsReply, Status> {
        Err(Status::new(Code::Unimplemented, "nothing is leased here"))
    }

    async fn wait_for_lock(&self, _: Call, _: WaitForLockRequest) -> Result<WaitForLockReply, Status> {
        Err(Status::new(Code::Unimplemented, "nothing is locked here"))
    }

    async fn query(&self, _: Call, _: QueryRequest) -> Result<QueryReply, Status> {
        Err(Status::not_leader(None))
    }
}

impl Raft for Server {
    async fn step(&self, _: Call, request: RaftMessage) {
        self.steps.lock().push(request);
    }

    async fn inquire(&self, _: Call, request: InquireRequest) -> Result<InquireReply, Status> {
        Ok(InquireReply { voters: vec![request.replica], ..InquireReply::default() })
    }

    async fn check_link(&self, _: Call, request: LinkCheck) -> Result<LinkCheck, Status> {
        Ok(request)
    }

    async fn compare_hash(&self, _: Call, request: StateHash) -> Result<StateHash, Status> {
        Ok(request)
    }

    async fn fetch_snapshot(
        &self,
        _: Call,
        request: FetchSnapshotRequest,
    ) -> Result<(FetchSnapshotReply, Body), Status> {
        let reply = FetchSnapshotReply { total: 10, manifest: Bytes::from_static(b"manifest") };
        Ok((reply, Body::Bytes(Bytes::from(vec![7; request.bytes_max as usize]))))
    }
}

async fn open(fixture: &Fixture, server: &Server) -> Channel {
    let metadata = MetadataHandler::<_>::new(server.clone());
    let raft = RaftHandler::<_>::new(server.clone());
    fixture.serve((metadata, raft), ServerConfig::default()).await;
    fixture.channel(ChannelConfig::default())
}

#[test]
fn two_services_share_a_server_and_a_connection() {
    with_fixture(async |fixture| {
        let server = Server::default();
        let channel = open(&fixture, &server).await;
        let metadata = MetadataClient::new(channel.clone());
        let request = OpenSessionRequest { nonce: Bytes::from_static(&[9; 16]), ..Default::default() };
        let opened = metadata.open_session(&request, fixture.within(100)).await;
        assert_eq!(
            opened,
            Ok(OpenSessionReply { session: 9, lifetime_ms: 60_000, index: 3, ..Default::default() })
        );
        fixture.env.network().connect_as("meta/2", "meta/1");
        let raft = RaftClient::new(fixture.channel(ChannelConfig::default()));
        let request = FetchSnapshotRequest { bytes_max: 5, ..FetchSnapshotRequest::default() };
        let (reply, body) = raft.fetch_snapshot(&request, fixture.within(100)).await.unwrap();
        assert_eq!((reply.total, &reply.manifest[..], &body[..]), (10, &b"manifest"[..], &[7; 5][..]));
        let message =
            RaftMessage { group: 1, payload: Bytes::from_static(b"opaque"), ..RaftMessage::default() };
        assert_eq!(raft.step(&message), Ok(()));
        fixture.pause(1).await;
        assert_eq!(*server.steps.lock(), std::slice::from_ref(&message));
        assert_eq!(RaftClient::new(channel.clone()).step(&message), Ok(()));
        fixture.pause(1).await;
        assert_eq!(server.steps.lock().len(), 1, "the first connection is that of an operator");
        assert_eq!(fixture.env.network().connected(), 2);
    });
}

#[test]
fn errors_name_the_malformed_field_or_method() {
    with_fixture(async |fixture| {
        let channel = open(&fixture, &Server::default()).await;
        let metadata = MetadataClient::new(channel.clone());
        let request = OpenSessionRequest { nonce: Bytes::from_static(b"short"), ..Default::default() };
        let refused = metadata.open_session(&request, fixture.within(100)).await;
        let why = "open_session.nonce: a nonce has 16 bytes, not 5";
        assert_eq!(refused, Err(CallError::Status(Status::new(Code::Invalid, why))));
        let malformed = Bytes::from_static(&[0xff; 9]);
        let mutate = &metadata_methods::MUTATE;
        let refused = channel.call(mutate, malformed, Body::Empty, fixture.within(100)).await.unwrap_err();
        assert!(
            matches!(&refused, CallError::Status(status)
            if status.code == Code::Invalid && status.message.starts_with("Metadata.Mutate: ")),
            "{refused}"
        );
        let unknown = channel.call(&ECHO, Bytes::new(), Body::Empty, fixture.within(100)).await.unwrap_err();
        assert!(
            matches!(&unknown, CallError::Status(status) if status.code == Code::Unimplemented),
            "{unknown}"
        );
    });
}

/// The server executed the call even if its reply cannot be decoded.
#[test]
fn an_undecodable_reply_counts_as_maybe_executed() {
    with_server(ServerConfig::default(), async |fixture, channel| {
        // The echoed request does not decode as a reply: its first field has another type.
        let request = OpenSessionRequest { nonce: Bytes::from_static(&[9; 16]), ..Default::default() };
        let error = channel
            .call_message::<_, OpenSessionReply>(&ECHO, &request, Body::Empty, fixture.within(100))
            .await
            .unwrap_err();
        assert!(error.maybe_executed() && matches!(error, CallError::Lost(_)));
    });
}
