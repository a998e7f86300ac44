//! Reads the bytes of a volume, from this region's slices or from other members.

use super::{BusyWait, Volume};
use crate::failure::{Failure, Result};
use crate::link::Lane;
use crate::members::{is_cache, other_regions};
use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use mooseng_client::data::SliceRange;
use mooseng_core::extent::SIZE_MAX;
use mooseng_core::id::RegionId;
use mooseng_volume::{
    ByteRange, MemberStatus, PeerCall, PeerReply, Source, Stored, VolumeError, VolumeQuery, VolumeReply,
};
use std::time::Duration;

/// Max bytes of one read between regions.
pub(crate) const READ_BYTES_MAX: u64 = 1 << 20;
pub(super) const READS_MAX: usize = 16;

/// Cuts a range at the multiples of `bytes_max`.
pub(crate) fn pieces(range: ByteRange, bytes_max: u64) -> impl Iterator<Item = ByteRange> {
    let end = range.offset.saturating_add(range.length);
    let mut next = range.offset;
    std::iter::from_fn(move || {
        let piece = ByteRange { offset: next, length: (bytes_max - next % bytes_max).min(end - next) };
        next += piece.length;
        (piece.length > 0).then_some(piece)
    })
}

pub(crate) fn whole(length: u64) -> ByteRange {
    ByteRange { offset: 0, length }
}

/// Where to ask for bytes, in this order.
pub(super) struct Suppliers {
    pub(super) regions: Vec<RegionId>,
    pub(super) lane: Lane,
}

impl Volume {
    /// Reads from this region. Holes are zeros.
    pub(crate) async fn read(&self, source: Source, range: ByteRange) -> Result<Bytes> {
        if range.length > READ_BYTES_MAX || range.offset > SIZE_MAX - range.length {
            return Err(Failure::refused("range: must be at most 1 MiB of a file"));
        }
        let mut bytes = vec![0; range.length as usize];
        let mut done = 0;
        let mut busy = BusyWait::default();
        while done < range.length {
            let rest = ByteRange { offset: range.offset + done, length: range.length - done };
            match self.query(VolumeQuery::Map { source, range: rest }).await {
                Ok(VolumeReply::Map { stored, end }) if end > rest.offset => {
                    self.read_stored(&stored, range.offset, &mut bytes).await?;
                    done = end - range.offset;
                }
                Ok(_) => return Err(Failure::unexpected()),
                Err(failure) => busy.after(self.env(), failure).await?,
            }
        }
        Ok(bytes.into())
    }

    /// Copies the extents into `target`, which begins at `offset`.
    async fn read_stored(&self, stored: &Stored, offset: u64, target: &mut [u8]) -> Result<()> {
        let end = offset + target.len() as u64;
        let extents = Vec::from_iter(stored.extents.iter().filter_map(|extent| extent.clipped(offset, end)));
        let mut ranges = Vec::with_capacity(extents.len());
        for extent in &extents {
            let info = stored.slices.iter().find(|info| info.slice == extent.slice);
            let info = info.ok_or_else(Failure::unexpected)?;
            ranges.push(SliceRange { info, offset: extent.slice_offset, length: extent.length });
        }
        let read = self.gateway.store.read_many(&ranges).await?;
        for (extent, bytes) in extents.iter().zip(read) {
            if bytes.len() != extent.length as usize {
                let why = format!("slice {} is shorter than its extent", extent.slice);
                return Err(Failure::unavailable(why));
            }
            target[(extent.offset - offset) as usize..][..bytes.len()].copy_from_slice(&bytes);
        }
        Ok(())
    }

    /// Full members come before caches, which have only some bytes. Then `first` leads, and then the nearest.
    pub(super) fn suppliers(&self, status: &MemberStatus, first: Option<RegionId>, lane: Lane) -> Suppliers {
        let mut regions = other_regions(status);
        if let Some(first) = first.filter(|first| !regions.contains(first)) {
            regions.push(first);
        }
        regions.sort_by_cached_key(|region| {
            let round_trip = self.gateway.link(*region).map_or(Duration::MAX, |link| link.state().round_trip);
            (is_cache(status, *region), Some(*region) != first, !self.reaches_directly(*region), round_trip)
        });
        Suppliers { regions, lane }
    }

    pub(super) async fn fetch(
        &self,
        suppliers: &Suppliers,
        source: Source,
        range: ByteRange,
    ) -> Result<Bytes> {
        let fetch = |piece| self.fetch_piece(suppliers, source, piece, None);
        let reads = Vec::from_iter(pieces(range, READ_BYTES_MAX).map(fetch));
        let read: Vec<Bytes> = stream::iter(reads).buffered(READS_MAX).try_collect().await?;
        Ok(read.concat().into())
    }

    /// The bytes travel only if they differ from `previous`. `Gone` means that no reachable member has them, and
    /// `Lost` that one of those still needs them itself. `Erased` takes precedence over both.
    pub(super) async fn fetch_piece(
        &self,
        suppliers: &Suppliers,
        source: Source,
        range: ByteRange,
        previous: Option<Bytes>,
    ) -> Result<Bytes> {
        let known = match &previous {
            Some(bytes) => Some(crate::packing::hash(self.env(), bytes.clone()).await),
            None => None,
        };
        let mut outcome = None;
        let mut refusal = None;
        for region in &suppliers.regions {
            if !self.reaches(*region) {
                continue;
            }
            match self.call_peer(*region, suppliers.lane, PeerCall::Read { source, range, known }).await {
                Ok(PeerReply::Data(bytes)) if bytes.len() as u64 == range.length => return Ok(bytes),
                Ok(PeerReply::Same) => return previous.ok_or_else(Failure::unexpected),
                Ok(_) => outcome = Some(Failure::unexpected()),
                Err(failure @ (Failure::Unavailable(_) | Failure::Volume(VolumeError::Busy))) => {
                    outcome = Some(failure)
                }
                Err(Failure::Volume(_)) if matches!(refusal, Some(VolumeError::Erased(_))) => {}
                Err(Failure::Volume(lost @ (VolumeError::Lost(_) | VolumeError::Erased(_)))) => {
                    refusal = Some(lost)
                }
                Err(Failure::Volume(_)) => refusal = refusal.or(Some(VolumeError::Gone)),
            }
        }
        Err(outcome
            .or(refusal.map(Failure::Volume))
            .unwrap_or_else(|| Failure::unavailable("no other member can be reached")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_end_at_multiples() {
        let cut = |offset, length| {
            Vec::from_iter(pieces(ByteRange { offset, length }, 10).map(|piece| (piece.offset, piece.length)))
        };
        assert_eq!(cut(7, 15), [(7, 3), (10, 10), (20, 2)]);
        assert!(cut(7, 0).is_empty());
        assert_eq!(cut(u64::MAX - 1, 9), [(u64::MAX - 1, 1)]);
    }
}
