//! Compares this member's tree with each other member's, one page at a time and at equal vectors.

use super::members::require_part;
use crate::failure::{Failure, Result};
use crate::link::Lane;
use crate::members::{is_cache, other_regions};
use crate::packing::hash;
use crate::volume::Volume;
use crate::volume::data::{READ_BYTES_MAX, pieces, whole};
use futures::future::try_join;
use futures::stream::{FuturesUnordered, StreamExt};
use mooseng_core::id::{InodeId, RegionId};
use mooseng_volume::{
    ByteRange, InodeDigest, OrderReply, PeerCall, PeerReply, Source, Version, VolumeError, VolumeQuery,
    VolumeReply,
};
use std::collections::BTreeSet;

const DIFFERENCES_MAX: usize = 10_000;
const READS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Comparison {
    finished: BTreeSet<RegionId>,
    /// The last inode that was compared with this region.
    cursor: Option<(RegionId, InodeId)>,
    differences: BTreeSet<(RegionId, InodeId)>,
}

impl Comparison {
    pub(super) async fn run(&mut self, volume: &Volume, with_data: bool) -> Result<OrderReply> {
        let own = volume.status().await?;
        require_part(volume, &own)?;
        if with_data && own.limits.cache_bytes_max.is_some() {
            return Err(Failure::refused("this region has only a cache; compare the data in a full member"));
        }
        for region in other_regions(&own) {
            while !self.finished.contains(&region) && self.differences.len() < DIFFERENCES_MAX {
                let result = self.compare_page(volume, region, with_data && !is_cache(&own, region)).await;
                result.map_err(|failure| {
                    Failure::unavailable(format!("{}: {failure}", volume.gateway.view().name(region)))
                })?;
            }
        }
        Ok(OrderReply::Differences(self.differences.iter().copied().collect()))
    }

    async fn compare_page(&mut self, volume: &Volume, region: RegionId, with_data: bool) -> Result<()> {
        let after = self.cursor.filter(|(other, _)| *other == region).map(|(_, inode)| inode);
        let remote = volume.call_peer(region, Lane::Bulk, PeerCall::Digests { after });
        let (local, remote) = try_join(volume.query(VolumeQuery::Digests { after }), remote).await?;
        let VolumeReply::Digests { vector, digests: mut ours } = local else {
            return Err(Failure::unexpected());
        };
        let PeerReply::Volume(VolumeReply::Digests { vector: other, digests: mut theirs }) = remote else {
            return Err(Failure::unexpected());
        };
        if vector != other {
            return Err(Failure::unavailable("has merged other changes; stop the writers, or wait"));
        }
        theirs.retain(|digest| Some(digest.inode) > after);
        let Some(last) = align(&mut ours, &mut theirs) else {
            self.finished.insert(region);
            return Ok(());
        };
        let mut different = differences(&ours, &theirs);
        if with_data {
            ours.retain(|digest| !different.contains(&digest.inode));
            different.extend(compare_data(volume, region, ours).await?);
        }
        self.differences.extend(different.into_iter().map(|inode| (region, inode)));
        self.cursor = Some((region, last));
        Ok(())
    }
}

/// Cuts both pages at the inode up to which both are complete, and returns that.
fn align(ours: &mut Vec<InodeDigest>, theirs: &mut Vec<InodeDigest>) -> Option<InodeId> {
    let last = ours.last().into_iter().chain(theirs.last()).map(|digest| digest.inode).min()?;
    ours.retain(|digest| digest.inode <= last);
    theirs.retain(|digest| digest.inode <= last);
    Some(last)
}

fn differences(ours: &[InodeDigest], theirs: &[InodeDigest]) -> BTreeSet<InodeId> {
    let set = |page: &[InodeDigest]| {
        BTreeSet::from_iter(page.iter().map(|one| (one.inode, one.hash, one.version, one.size)))
    };
    set(ours).symmetric_difference(&set(theirs)).map(|(inode, ..)| *inode).collect()
}

async fn compare_data(
    volume: &Volume,
    region: RegionId,
    files: Vec<InodeDigest>,
) -> Result<BTreeSet<InodeId>> {
    let mut different = BTreeSet::<InodeId>::new();
    let mut reads = FuturesUnordered::new();
    for file in files {
        let Some(version) = file.version else { continue };
        for range in pieces(whole(file.size), READ_BYTES_MAX) {
            reads.push(compare_piece(volume, region, file.inode, version, range));
            if reads.len() == READS_MAX
                && let Some(result) = reads.next().await
            {
                different.extend(result?);
            }
        }
    }
    while let Some(result) = reads.next().await {
        different.extend(result?);
    }
    Ok(different)
}

/// Returns the file if the bytes differ, or if a member has lost them. Erased bytes are not compared.
async fn compare_piece(
    volume: &Volume,
    region: RegionId,
    file: InodeId,
    version: Version,
    range: ByteRange,
) -> Result<Option<InodeId>> {
    let source = Source::File { file, version };
    let asking = async {
        let known = Some(hash(volume.env(), volume.read(source, range).await?).await);
        volume.call_peer(region, Lane::Bulk, PeerCall::Read { source, range, known }).await
    };
    match asking.await {
        Ok(PeerReply::Same) | Err(Failure::Volume(VolumeError::Erased(_))) => Ok(None),
        Ok(_) | Err(Failure::Volume(VolumeError::Lost(_))) => Ok(Some(file)),
        Err(failure) => Err(failure),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(inodes: &[u64]) -> Vec<InodeDigest> {
        let inode = |raw: &u64| InodeId::from_raw(*raw).unwrap();
        let digest = |raw: &u64| InodeDigest { inode: inode(raw), hash: 0, version: None, size: 0 };
        inodes.iter().map(digest).collect()
    }

    #[test]
    fn pages_are_compared_as_far_as_both_reach() {
        let mut ours = page(&[2, 3, 4, 6]);
        let mut theirs = page(&[2, 4, 5, 6, 7]);
        theirs[0].hash = 1;
        assert_eq!(align(&mut ours, &mut theirs).map(InodeId::raw), Some(6));
        assert_eq!(Vec::from_iter(differences(&ours, &theirs).into_iter().map(InodeId::raw)), [2, 3, 5]);
        assert_eq!(align(&mut page(&[]), &mut page(&[7])).map(InodeId::raw), Some(7));
    }
}
