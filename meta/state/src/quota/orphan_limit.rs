//! No total counts an orphan of a volume, because other regions can keep it long after its last close. Instead, the bytes
//! that were free at its last name limit its size, and the leader counts it while it is open.

use super::amount::Resources;
use crate::{Claim, Hierarchy, Quotas, Result, Scalars, Shortage, State, fields, hierarchy};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{AttrChange, FileExtent, Op, Refusal};
use mooseng_meta_store::keyed_records;
use std::collections::BTreeMap;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct OrphanLimit {
    bytes: u64,
    /// The quotas over this directory count from the first growth on. A removal must not wait for their groups.
    border: Option<InodeId>,
    /// The nearest quota over its last name.
    quota: Option<InodeId>,
}

fields!(struct OrphanLimit { bytes, border, quota });
keyed_records! { 109 => OrphanLimit: InodeId, }

impl Quotas {
    /// Limits a file that has just lost its last name, in `directory`.
    pub(crate) fn limit_orphan(
        &mut self,
        hierarchy: Hierarchy<'_>,
        scalars: &Scalars,
        file: InodeId,
        directory: InodeId,
    ) {
        if !self.has_any() || self.counts_orphans(directory) {
            return;
        }
        let mut places = self.places_over(hierarchy, directory);
        let border = places.pop_if(|place| hierarchy.is_border(*place));
        let bytes = self.free_bytes(hierarchy, scalars, &places);
        if bytes < u64::MAX || border.is_some() {
            self.orphan_limits.insert(file, OrphanLimit { bytes, border, quota: places.first().copied() });
        }
    }

    fn quota_of_orphan(&self, file: InodeId) -> Option<InodeId> {
        self.orphan_limits.get(&file)?.quota
    }

    fn free_bytes(&self, hierarchy: Hierarchy<'_>, scalars: &Scalars, places: &[InodeId]) -> u64 {
        let quotas =
            places.iter().filter_map(|place| self.quotas_at(hierarchy, *place, scalars.time())).flatten();
        let bytes = quotas.map(|quota| quota.bytes);
        let free =
            bytes.filter_map(|bytes| Some(bytes.limit.hard.or(bytes.limit.soft)?.saturating_sub(bytes.used)));
        free.min().unwrap_or(u64::MAX)
    }

    pub(crate) fn forget_orphan(&mut self, inode: InodeId) {
        self.orphan_limits.remove(&inode);
    }
}

impl State {
    /// Sums the bytes of these files for each quota, if they are orphans that no total counts.
    pub fn uncounted_orphans(&self, files: impl Iterator<Item = InodeId>) -> BTreeMap<InodeId, u64> {
        let mut nearest = BTreeMap::<InodeId, u64>::new();
        for file in files {
            if let (Some(quota), Some(record)) =
                (self.quotas.quota_of_orphan(file), self.namespace.inodes().get(&file))
            {
                let sum = nearest.entry(quota).or_default();
                *sum = sum.saturating_add(record.charged_bytes());
            }
        }
        let mut sums = BTreeMap::<InodeId, u64>::new();
        for (inner, bytes) in nearest {
            for quota in self.quotas_over(inner) {
                let sum = sums.entry(quota).or_default();
                *sum = sum.saturating_add(bytes);
            }
        }
        sums
    }

    /// Would a change exceed a quota if that counted these [`Self::uncounted_orphans`]?
    pub fn exceeds_quota_with(&self, op: &Op, orphans: &BTreeMap<InodeId, u64>) -> bool {
        let Some((file, bytes)) = self.growth_by(op) else { return false };
        let of_bytes = |bytes: u64| Resources { bytes: bytes.into(), ..Resources::default() };
        self.known_ceiling(self.quotas.quota_of_orphan(file).unwrap_or(file)).into_iter().any(|quota| {
            orphans
                .get(&quota.directory)
                .is_some_and(|held| quota.plus(of_bytes(*held)).forbids(of_bytes(bytes)))
        })
    }

    /// The inode whose contents or attributes an operation changes, and how much more it would count.
    fn growth_by(&self, op: &Op) -> Option<(InodeId, u64)> {
        if let Op::SetXattr { inode, name, value, mode } = op {
            return Some((*inode, self.namespace.xattr_growth(*inode, name, value, *mode)));
        }
        let file = op.written_file()?;
        let size = self.namespace.inodes().get(&file)?.size();
        let end = match op {
            Op::Commit { extents, terms, .. } if terms.append => {
                extents.iter().fold(size, |end, extent| end.saturating_add(extent.length.into()))
            }
            Op::Commit { extents, .. } => extents.iter().map(FileExtent::end).max().unwrap_or(0),
            Op::CopyRange { offset, length, .. } => offset.saturating_add(*length),
            Op::Lengthen { size, .. } | Op::SetAttr { change: AttrChange { size: Some(size), .. }, .. } => {
                *size
            }
            _ => 0,
        };
        Some((file, end.saturating_sub(size)))
    }

    pub(super) fn check_orphan_size(&mut self, file: InodeId, size: u64) -> Result<()> {
        let Some(&OrphanLimit { mut bytes, border, quota }) = self.quotas.orphan_limits.get(&file) else {
            return Ok(());
        };
        if let Some(directory) = border {
            if let Err(border) = self.quotas.ceiling(hierarchy!(self), directory, self.time()) {
                return self
                    .wait_for(Shortage::Claims(vec![Claim::for_growth(border, Resources::default())]));
            }
            let places = self.quotas.places_over(hierarchy!(self), directory);
            bytes = bytes.min(self.quotas.free_bytes(hierarchy!(self), &self.scalars, &places));
            self.quotas.orphan_limits.insert(file, OrphanLimit { bytes, border: None, quota });
        }
        if size > bytes { Err(Refusal::QuotaExceeded) } else { Ok(()) }
    }
}
