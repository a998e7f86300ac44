//! The service `Audit`. It keeps nothing between calls, and each call reads a bounded amount.

use super::reporting::mark_of;
use super::search::{Piece, Search, gap, next_piece};
use crate::events::{Cursor, EventFile, EventStore, list_files};
use bytes::Bytes;
use mooseng_core::env::{DiskError, FRAME_HEAD_BYTES_MAX, OpenMode};
use mooseng_net::proto::audit::{
    Audit, ReadAuditReply, ReadAuditRequest, SearchAuditReply, SearchAuditRequest,
};
use mooseng_net::rpc::{Call, Status};
use std::ops::Range;

/// A reply must fit into a frame.
const PIECE_BYTES: u64 = FRAME_HEAD_BYTES_MAX as u64 / 2;
const PIECES_MAX: usize = 8;
/// A file covers an hour. The rest allows for the clocks of the metadata servers.
const FILE_SPAN_NANOS: i64 = 65 * 60 * 1_000_000_000;

fn unavailable(error: DiskError) -> Status {
    Status::unavailable(error.to_string())
}

/// Events may come late, so only the start of a period can exclude a file.
fn is_before(file: &EventFile, since: i64) -> bool {
    file.hour.0.saturating_add(FILE_SPAN_NANOS) <= since
}

impl EventStore {
    async fn read_bytes(&self, file: &EventFile, offset: u64, length: u64) -> Result<Bytes, DiskError> {
        self.env.disk().open(&file.path(), OpenMode::Existing).await?.read_at(offset, length as usize).await
    }

    /// Returns the matching lines of a piece, and the position after them.
    async fn scan(
        &self,
        search: &Search,
        file: &EventFile,
        piece: Range<u64>,
        is_backward: bool,
    ) -> Result<(Vec<String>, u64), Status> {
        let length = piece.end - piece.start;
        let far_end = if is_backward { file.start } else { file.end() };
        let bytes = match self.read_bytes(file, piece.start - file.start, length).await {
            Ok(bytes) if bytes.len() as u64 == length => bytes,
            Ok(_) | Err(DiskError::NotFound { .. }) => {
                return Ok((vec![gap(file.hour, &format!("{} is gone or cut short", file.path()))], far_end));
            }
            Err(error) => return Err(unavailable(error)),
        };
        let is_cut = far_end != if is_backward { piece.start } else { piece.end };
        let search = search.clone();
        let time = file.hour;
        let scan = move || search.scan(Piece { bytes: &bytes, is_cut, time });
        let (lines, consumed) = self.env.compute(length as usize, scan).await;
        Ok((lines, if is_backward { piece.end - consumed as u64 } else { piece.start + consumed as u64 }))
    }
}

impl Audit for EventStore {
    async fn search_audit(&self, _: Call, request: SearchAuditRequest) -> Result<SearchAuditReply, Status> {
        let is_backward = request.newest_first;
        let since = request.since;
        let head = self.head().cursor;
        let mut position = match request.after.parse::<Cursor>() {
            _ if request.after.is_empty() && is_backward => head.offset,
            _ if request.after.is_empty() => 0,
            Ok(after) if after.feed == head.feed => after.offset,
            _ => return Err(Status::invalid("after: is not from this metalogger; begin the search again")),
        };
        let search = Search::new(request).map_err(Status::invalid)?;
        let mut files = self.files();
        let oldest = files.first().filter(|oldest| oldest.start > 0 && !is_before(oldest, since));
        let expiry = oldest.map(|oldest| gap(oldest.hour, "earlier events have expired"));
        files.retain(|file| !is_before(file, since));
        if is_backward {
            files.reverse();
        }
        let mut lines = Vec::new();
        if !is_backward && position == 0 {
            lines.extend(expiry.clone());
        }
        for _ in 0..PIECES_MAX {
            let piece_of =
                |file: &EventFile| next_piece(file.start..file.end(), position, is_backward, PIECE_BYTES);
            let Some((file, piece)) = files.iter().find_map(|file| Some((file, piece_of(file)?))) else {
                if is_backward {
                    lines.extend(expiry);
                }
                return Ok(SearchAuditReply { lines, next: String::new() });
            };
            let (found, reached) = self.scan(&search, file, piece, is_backward).await?;
            position = reached;
            lines.extend(found);
            if !lines.is_empty() {
                break;
            }
        }
        Ok(SearchAuditReply { lines, next: Cursor { offset: position, ..head }.to_string() })
    }

    async fn read_audit(&self, _: Call, request: ReadAuditRequest) -> Result<ReadAuditReply, Status> {
        let head = self.head();
        let newest = Some(mark_of(head));
        // The files as they are on the disk, without a round that is being written.
        let mut files = list_files(&self.env).await.map_err(unavailable)?;
        files.retain(|file| file.start < head.cursor.offset);
        let skipped = files.iter().take_while(|file| is_before(file, request.since)).count();
        for file in files.iter().skip(skipped.min(files.len().saturating_sub(1))) {
            let offset = if file.name == request.file { request.offset } else { 0 };
            let length = file.length.min(head.cursor.offset - file.start).saturating_sub(offset);
            if file.name < request.file || length == 0 {
                continue;
            }
            let data = self.read_bytes(file, offset, length.min(PIECE_BYTES)).await.map_err(unavailable)?;
            return Ok(ReadAuditReply { file: file.name.clone(), start: file.start, data, newest });
        }
        Ok(ReadAuditReply { newest, ..ReadAuditReply::default() })
    }
}
