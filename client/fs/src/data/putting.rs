//! Sends one part to one disk, or has the disk's server fetch it from another copy.

use super::encode::Encoded;
use super::servers::ServerChannels;
use super::upload::PutFailure;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::select;
use futures::stream::{self, StreamExt};
use mooseng_core::capability::{PartAccess, PartRight};
use mooseng_core::checksum::encode_checksums;
use mooseng_core::class::LEAF_BYTES;
use mooseng_core::env::{Body, sleep};
use mooseng_core::id::ServerId;
use mooseng_core::namespace::Refusal;
use mooseng_core::{limit, probe};
use mooseng_net::proto::chunk::{ChunkClient, PartOutcome, PartSource, PutPartReply, PutPartRequest};
use mooseng_net::rpc::CallError;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Max puts of one part in flight.
const PUTS_MAX: usize = 4;
/// A part is resent to the same server once if the server lost some of it or the connection broke.
const FAILURES_MAX: u32 = 2;
/// A connection that breaks after pieces have arrived ends a run of failures, this many times for each piece.
const RESUMPTIONS_PER_PIECE: usize = 2;
/// A server discards an idle upload. Its next piece may wait for minutes on a full link.
const KEEP_INTERVAL: Duration = Duration::from_secs(10);

/// A part is durable.
pub(super) struct Stored {
    /// Lets other servers fetch it.
    pub(super) source: Option<PartSource>,
    pub(super) receipt: u64,
}

struct Put<'a> {
    servers: &'a ServerChannels,
    server: ServerId,
    encoded: &'a Encoded,
    source: Option<&'a PartSource>,
    /// The server has the bytes before this offset.
    arrived: AtomicUsize,
}

impl ServerChannels {
    /// Stores a part, and returns when it is durable there.
    pub(super) async fn put(
        &self,
        server: ServerId,
        encoded: &Encoded,
        source: Option<PartSource>,
    ) -> Result<Result<Stored, PutFailure>, Refusal> {
        if self.env.buggify("chunk server passed over") {
            return Ok(Err(PutFailure::Unavailable));
        }
        let access = PartAccess { slice: encoded.part.slice, server, right: PartRight::Write };
        let mut put = Put { servers: self, server, encoded, source: source.as_ref(), arrived: 0.into() };
        let mut failures = 0;
        let mut resumptions_left =
            RESUMPTIONS_PER_PIECE * encoded.bytes.len().div_ceil(self.config.put_bytes_max);
        let mut is_stopped = false;
        while failures < FAILURES_MAX {
            let before = *put.arrived.get_mut();
            let reply = self.authorized(access, |capability| put.send(capability)).await?;
            match reply.map(|reply| (reply.outcome(), reply)) {
                Ok((PartOutcome::Done, PutPartReply { relay_capability, receipt, .. })) => {
                    self.change_table(|table, _| table.succeeded(server, None));
                    let source =
                        self.with_table(|table, _| table.source(server, encoded.part, relay_capability));
                    return Ok(Ok(Stored { source, receipt }));
                }
                Ok((PartOutcome::NoSpace, _)) => return Ok(Err(PutFailure::Full)),
                Ok((PartOutcome::TooFewSources | PartOutcome::Mismatch, _)) if put.source.is_some() => {
                    probe!("a failed relay falls back to a direct put");
                    put.source = None;
                }
                // Corrupted in transit, or lost in a restart. Then this try has failed only if it began at the start.
                Ok((PartOutcome::Mismatch | PartOutcome::Incomplete, _)) => {
                    failures += u32::from(before == 0);
                    *put.arrived.get_mut() = 0;
                }
                Err(CallError::Lost(_)) if *put.arrived.get_mut() > before && resumptions_left > 0 => {
                    resumptions_left -= 1;
                    failures = 0;
                }
                Err(CallError::Lost(_)) => failures += 1,
                Err(CallError::Unreachable(why)) => {
                    is_stopped = why.to_lowercase().contains("connection refused");
                    break;
                }
                Ok(_) | Err(_) => break,
            }
        }
        let moved_at = self.channels_to(server).iter().map(|channel| channel.traffic().moved_at).max();
        self.change_table(|table, now| {
            table.failed(server, now);
            table.note_contact(server, moved_at.unwrap_or_default(), is_stopped);
        });
        Ok(Err(PutFailure::Unavailable))
    }
}

impl Put<'_> {
    async fn send(&self, capability: u64) -> Result<PutPartReply, CallError> {
        let (process, client) = self.servers.route(self.server, self.encoded.part)?;
        let pieces = pin!(self.send_pieces(&client, capability));
        let result = if self.encoded.bytes.len() > self.servers.config.put_bytes_max {
            select(pieces, self.keep_upload(&client, capability).boxed()).await.factor_first().0
        } else {
            pieces.await
        };
        result.inspect_err(|error| self.servers.on_error(self.server, process, error))
    }

    /// The last piece seals the part, after all others have arrived.
    async fn send_pieces(&self, client: &ChunkClient, capability: u64) -> Result<PutPartReply, CallError> {
        let step = self.servers.config.put_bytes_max;
        let last = self.encoded.bytes.len().saturating_sub(1) / step * step;
        let starts = (self.arrived.load(Ordering::Relaxed)..last).step_by(step);
        let puts = Vec::from_iter(starts.map(|start| self.send_piece(client, capability, start, false)));
        let mut replies = stream::iter(puts).buffered(limit!(PUTS_MAX, 1));
        while let Some(reply) = replies.next().await.transpose()? {
            if reply.outcome() != PartOutcome::Done {
                return Ok(reply);
            }
            self.arrived.fetch_add(step, Ordering::Relaxed);
        }
        self.send_piece(client, capability, last, true).await
    }

    async fn send_piece(
        &self,
        client: &ChunkClient,
        capability: u64,
        start: usize,
        seal: bool,
    ) -> Result<PutPartReply, CallError> {
        let (encoded, config) = (self.encoded, &self.servers.config);
        let end = encoded.bytes.len().min(start + config.put_bytes_max);
        let leaf = LEAF_BYTES as usize;
        let request = PutPartRequest {
            offset: start as u32,
            sums: encode_checksums(&encoded.sums[start / leaf..end.div_ceil(leaf)]).into(),
            seal,
            length: if seal { encoded.bytes.len() as u32 } else { 0 },
            cross_checksum: if seal { encoded.cross_checksum.clone() } else { Bytes::new() },
            source: self.source.cloned(),
            ..self.empty_request(capability)
        };
        let is_empty = start == end || self.source.is_some();
        let body = if is_empty { Body::Empty } else { Body::Checksummed(encoded.bytes.slice(start..end)) };
        let bytes = body.len() as usize;
        let reply =
            client.put(&request, body, self.servers.deadline(self.server, config.put_timeout)).await?;
        self.servers.on_moved(self.server, bytes);
        Ok(reply)
    }

    /// Never returns. Its calls have no body, so they overtake the pieces.
    async fn keep_upload<T>(&self, client: &ChunkClient, capability: u64) -> T {
        loop {
            sleep(&self.servers.env, KEEP_INTERVAL).await;
            // Only the replies to the pieces count.
            let _ = client
                .put(&self.empty_request(capability), Body::Empty, self.servers.now() + KEEP_INTERVAL)
                .await;
        }
    }

    fn empty_request(&self, capability: u64) -> PutPartRequest {
        let part = self.encoded.part;
        PutPartRequest {
            server: self.server.0,
            slice: part.slice.raw(),
            index: u32::from(part.index),
            capability,
            ..PutPartRequest::default()
        }
    }
}
