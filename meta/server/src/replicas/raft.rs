//! The `Raft` service: passes calls of other replicas to the group's task, and serves snapshots.

use super::HostedReplica;
use crate::groups::layout::was_dropped;
use crate::{Result, Service, disk};
use bytes::Bytes;
use mooseng_core::env::{Body, sleep};
use mooseng_core::id::{GroupId, ReplicaId, ServerId};
use mooseng_core::plant;
use mooseng_meta_raft::ambiguity::InquiryAnswer;
use mooseng_meta_raft::driver::{divergence, inquire};
use mooseng_meta_raft::handle::Input;
use mooseng_meta_raft::inbox::Lane;
use mooseng_net::proto::raft::{
    FetchSnapshotReply, FetchSnapshotRequest, InquireReply, InquireRequest, LinkCheck, Raft, RaftMessage,
    ReplicaState, StateHash,
};
use mooseng_net::rpc::{Call, Code, Status};
use mooseng_storage::{SnapshotReader, StorageError};
use protobuf::Message as _;
use raft::eraftpb::Message;
use std::sync::Arc;
use std::time::Duration;

/// Max snapshot bytes in one reply.
const PIECE_BYTES_MAX: u32 = 4 << 20;

/// The delay that buggify may add to a message.
const BUGGIFY_DELAY: Duration = Duration::from_millis(15);

/// The number in the caller's certificate.
pub(crate) fn sender(call: &Call) -> Result<ServerId> {
    call.claims()?.principal.server().ok_or_else(|| Status::new(Code::Denied, "only a server may do this"))
}

impl Raft for Service {
    async fn step(&self, call: Call, request: RaftMessage) {
        let Ok(sender) = sender(&call) else { return };
        self.server.conditions.lock().on_report(sender, request.condition.unwrap_or_default());
        let Some(HostedReplica::Serving(handle)) = self.server.replicas.get(GroupId(request.group)) else {
            return;
        };
        // Drop malformed messages.
        let Ok(message) = Message::parse_from_carllerche_bytes(&request.payload) else { return };
        if (message.from, message.to) == (request.source, request.target) {
            // Messages may overtake one another.
            if self.server.env.buggify("raft message handled late") {
                sleep(&self.server.env, BUGGIFY_DELAY).await;
            }
            let RaftMessage { sent, echo, full, .. } = request;
            handle.notify(Input::Step { sender, message, sent, echo, full });
        }
    }

    async fn inquire(&self, call: Call, request: InquireRequest) -> Result<InquireReply> {
        let group = GroupId(request.group);
        let answer = match self.server.replicas.get(group) {
            // This server may yet learn of the group, and create its first replica.
            None if group > GroupId::ROOT => {
                return Err(Status::unavailable(format!("{group} is not known here yet")));
            }
            // Its log is not lost: the asker must find the members that have it now.
            Some(HostedReplica::Absent) if was_dropped(&self.server.env, group).await != Ok(false) => {
                return Err(Status::unavailable(format!("{group} has moved")));
            }
            None | Some(HostedReplica::Absent) => InquiryAnswer::without_log(None, ReplicaState::Absent),
            Some(HostedReplica::Lost(replica)) => {
                plant!("lost-replica-refuses-inquiries", (), drop(self.server.replicas.serving(group)?));
                InquiryAnswer::without_log(replica, ReplicaState::Damaged)
            }
            Some(HostedReplica::Starting) => {
                return Err(Status::unavailable(format!("{group} is starting")));
            }
            Some(HostedReplica::Serving(handle)) => {
                let (sender, asker) = (sender(&call)?, ReplicaId(request.replica));
                handle.ask(Lane::Message, |reply| Input::Inquire { sender, asker, reply }).await?
            }
        };
        Ok(inquire::to_reply(&answer))
    }

    async fn check_link(&self, call: Call, request: LinkCheck) -> Result<LinkCheck> {
        self.server.conditions.lock().on_report(sender(&call)?, request.condition.unwrap_or_default());
        Ok(LinkCheck { condition: None, ..request })
    }

    async fn compare_hash(&self, call: Call, request: StateHash) -> Result<StateHash> {
        let group = GroupId(request.group);
        let sender = sender(&call)?;
        let theirs =
            divergence::parse(&request).ok_or_else(|| Status::invalid("hash: must have 16 bytes"))?;
        let handle = self.server.replicas.serving(group)?;
        let own = handle.ask(Lane::Message, |reply| Input::CompareHash { sender, theirs, reply }).await?;
        let own = own.ok_or_else(|| Status::unavailable("no state hash for this index"))?;
        Ok(divergence::to_wire(group, own))
    }

    async fn fetch_snapshot(
        &self,
        _: Call,
        request: FetchSnapshotRequest,
    ) -> Result<(FetchSnapshotReply, Body)> {
        let (group, index) = (GroupId(request.group), request.index);
        let handle = self.server.replicas.serving(group)?;
        let gone = |error: StorageError| {
            if matches!(error, StorageError::Damaged { .. }) {
                self.server.replicas.drop_snapshot(group, index);
                handle.notify(Input::SnapshotDamaged { index });
            }
            Status::new(Code::NotHere, error.to_string())
        };
        let open = match self.server.replicas.snapshot(group, index) {
            Some(open) => open,
            None => {
                let directory = disk::group_directory(group);
                let opened = SnapshotReader::open(&self.server.env, &directory, index).await.map_err(gone)?;
                let open = Arc::new(opened);
                self.server.replicas.keep_snapshot(group, open.clone());
                open
            }
        };
        handle.notify(Input::Serving { index });
        let (reader, manifest) = &*open;
        if request.offset >= manifest.bytes {
            return Err(Status::invalid("offset: beyond the end of the snapshot"));
        }
        let length = request.bytes_max.clamp(1, PIECE_BYTES_MAX) as usize;
        let piece: Bytes = reader.read_at(request.offset, length).await.map_err(gone)?;
        let reply = FetchSnapshotReply { total: manifest.bytes, manifest: manifest.encode() };
        Ok((reply, Body::Bytes(piece)))
    }
}
