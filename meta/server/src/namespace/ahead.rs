//! Serves one call that opens several files and maps them. Each file takes the way of a single open and a single query.

use crate::{Result, Service};
use futures::future::join_all;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Access, Caller, Outcome, Query, Refusal};
use mooseng_meta_service::request::ReadRequest;
use mooseng_meta_service::sessions::opens::OpenUpdate;
use mooseng_net::convert;
use mooseng_net::proto::metadata::{HoldAhead, HoldReply, HoldRequest, Metadata, OpenedAhead, QueryRequest};
use mooseng_net::rpc::Call;
use prost::Message;

const FILES_MAX: usize = 64;
/// Max size of the maps in a reply. They include inline data.
const MAPS_BYTES_MAX: usize = 512 << 10;

impl Service {
    /// Fails only if the first file does, so that the client learns of another leader or group.
    pub(super) async fn open_ahead(
        &self,
        call: &Call,
        request: &HoldRequest,
        update: OpenUpdate,
        ahead: HoldAhead,
    ) -> Result<HoldReply> {
        let HoldAhead { mut inodes, map_bytes } = ahead;
        inodes.truncate(FILES_MAX);
        let inodes = convert::inodes("ahead.inodes", inodes)?;
        let each = inodes.into_iter().map(|inode| self.open_and_map(call, request, update, inode, map_bytes));
        let mut reply = HoldReply::default();
        let mut bytes = 0;
        for result in join_all(each).await {
            let mut opened = if reply.ahead.is_empty() { result? } else { result.unwrap_or_default() };
            bytes += opened.map.as_ref().map_or(0, Message::encoded_len);
            if bytes > MAPS_BYTES_MAX {
                opened.map = None;
            }
            reply.ahead.push(opened);
        }
        Ok(reply)
    }

    async fn open_and_map(
        &self,
        call: &Call,
        request: &HoldRequest,
        update: OpenUpdate,
        inode: InodeId,
        length: u64,
    ) -> Result<OpenedAhead> {
        let read = ReadRequest::Open {
            update,
            caller: Caller::ROOT,
            inode,
            access: Access::default(),
            writes: false,
            is_ahead: true,
            slot_moves: request.slot_moves,
        };
        let open = self.update_holds(call, request, update.session, read).await?;
        // An export with an audit log refuses only the open.
        let outcome = open.outcome.clone().map(Outcome::try_from);
        if !matches!(outcome, Some(Ok(Ok(_) | Err(Refusal::NotPermitted)))) {
            return Ok(OpenedAhead { open: Some(open), map: None });
        }
        let query = QueryRequest {
            session: request.session,
            group: request.group,
            query: Some((&Query::Map { inode, offset: 0, length }).into()),
            caller: convert::write_caller(&Caller::ROOT),
            proofs: request.proofs.clone(),
            ..QueryRequest::default()
        };
        Ok(OpenedAhead { open: Some(open), map: self.query(call.clone(), query).await.ok() })
    }
}
