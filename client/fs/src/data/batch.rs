//! Groups short reads into one `ReadMany` call per chunk server, and verifies the replies. Pure.
//!
//! A batch is a single attempt. If it misses a range, the caller falls back to an ordinary read, which tries
//! other servers, decodes parity and reports damage.

use super::SliceRange;
use super::table::ServerTable;
use bytes::Bytes;
use mooseng_core::checksum::{decode_checksums, leaves};
use mooseng_core::class::LEAF_BYTES;
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::erasure::{Layout, Piece};
use mooseng_core::extent::{READ_MANY_RANGE_BYTES_MAX, READ_MANY_RANGES_MAX, SliceInfo};
use mooseng_core::id::{PartId, ServerId};
use mooseng_net::proto::chunk::{ReadManyReply, ReadManyRequest, ReadPartRequest};
use std::collections::BTreeMap;
use std::ops::Range;

/// Each range costs a spinning disk a seek or two.
const SPINNING_RANGES_MAX: usize = 8;

/// The reads of one call.
pub(super) struct ReadBatch {
    pub(super) server: ServerId,
    reads: Vec<BatchedRead>,
}

#[derive(Clone)]
struct BatchedRead {
    /// The index of the range among those that the caller wants.
    index: usize,
    part: PartId,
    content: ContentId,
    /// The bytes of the part that the server sends: whole leaves.
    leaves: Range<u32>,
    wanted: Range<u32>,
}

/// Plans batches of two or more ranges. `parts` lists the parts of a slice on healthy servers, the best first.
pub(super) fn plan(
    ranges: &[SliceRange<'_>],
    table: &ServerTable,
    parts: impl Fn(&SliceInfo) -> Vec<u8>,
) -> Vec<ReadBatch> {
    let mut by_server: BTreeMap<ServerId, Vec<BatchedRead>> = BTreeMap::new();
    for (index, range) in ranges.iter().enumerate().filter(|(_, range)| super::is_stored(range.info)) {
        if let Some((server, read)) = BatchedRead::plan(index, range, &parts(range.info)) {
            by_server.entry(server).or_default().push(read);
        }
    }
    let mut batches = Vec::new();
    for (server, reads) in by_server {
        let ranges_max = if table.is_slow(server) { SPINNING_RANGES_MAX } else { READ_MANY_RANGES_MAX };
        let calls = reads.chunks(ranges_max).filter(|reads| reads.len() > 1);
        batches.extend(calls.map(|reads| ReadBatch { server, reads: reads.to_vec() }));
    }
    batches
}

impl BatchedRead {
    /// `None` if the range is long, or if none of `parts` contains all of it.
    fn plan(index: usize, range: &SliceRange<'_>, parts: &[u8]) -> Option<(ServerId, Self)> {
        let info = range.info;
        let layout = Layout::new(info.class, info.length);
        let [Piece { part, offset, length }] = layout.locate(range.offset, range.length)[..] else {
            return None;
        };
        let part = parts.iter().copied().find(|index| info.class.is_copies() || *index == part)?;
        let (server, wanted) = (info.parts[usize::from(part)]?, offset..offset + length);
        let end = wanted.end.next_multiple_of(LEAF_BYTES).min(layout.part_bytes(part));
        let leaves = offset / LEAF_BYTES * LEAF_BYTES..end;
        let is_short = leaves.end - leaves.start <= READ_MANY_RANGE_BYTES_MAX;
        let part = PartId { slice: info.stored_id(), index: part };
        is_short.then_some((server, Self { index, part, content: info.content_id(), leaves, wanted }))
    }

    fn verifies(&self, bytes: &[u8], sums: &[u32]) -> bool {
        let first = u64::from(self.leaves.start / LEAF_BYTES);
        bytes.len() == self.leaves.len() && leaves(self.part, first, bytes) == sums
    }
}

impl ReadBatch {
    pub(super) fn request(&self, capability: impl Fn(PartId) -> u64) -> ReadManyRequest {
        let range = |BatchedRead { part, leaves, .. }: &BatchedRead| ReadPartRequest {
            server: self.server.0,
            slice: part.slice.raw(),
            index: u32::from(part.index),
            offset: leaves.start,
            length: leaves.end - leaves.start,
            capability: capability(*part),
        };
        ReadManyRequest { ranges: self.reads.iter().map(range).collect() }
    }

    /// The ranges that arrived intact, each with its index.
    pub(super) fn verified(&self, reply: &ReadManyReply, mut body: Bytes) -> Vec<(usize, Bytes)> {
        let all_sums = decode_checksums(&reply.sums);
        let (mut sums_left, mut intact) = (&all_sums[..], Vec::with_capacity(self.reads.len()));
        for ((read, length), content) in self.reads.iter().zip(&reply.lengths).zip(&reply.content_ids) {
            let Some(sums) = sums_left.split_off(..length.div_ceil(LEAF_BYTES) as usize) else { break };
            let bytes = body.split_to(body.len().min(*length as usize));
            if read.content.matches(content) && read.verifies(&bytes, sums) {
                let start = (read.wanted.start - read.leaves.start) as usize;
                intact.push((read.index, bytes.slice(start..start + read.wanted.len())));
            }
        }
        intact
    }
}
