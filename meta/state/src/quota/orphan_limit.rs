//! No total counts an orphan of a volume, because other regions can keep it long after its last close. Instead, the bytes
//! that were free at its last name limit its size.

use super::amount::Resources;
use crate::store::field::keyed_records;
use crate::{Claim, Shortage, State, fields};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Refusal;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct OrphanLimit {
    bytes: u64,
    /// The quotas over this directory count from the first growth on. A removal must not wait for their groups.
    border: Option<InodeId>,
}

fields!(struct OrphanLimit { bytes, border });
keyed_records! { 109 => OrphanLimit: InodeId, }

impl State {
    /// Limits a file that has just lost its last name, in `directory`.
    pub(crate) fn limit_orphan(&mut self, file: InodeId, directory: InodeId) {
        if !self.has_quotas() || self.counts_orphans(directory) {
            return;
        }
        let mut places = self.places_over(directory);
        let border = places.pop_if(|place| self.is_border(*place));
        let bytes = self.free_bytes(&places);
        if bytes < u64::MAX || border.is_some() {
            self.orphan_limits.insert(file, OrphanLimit { bytes, border });
        }
    }

    fn free_bytes(&self, places: &[InodeId]) -> u64 {
        let quotas = places.iter().filter_map(|place| self.quotas_at(*place, self.time())).flatten();
        let bytes = quotas.map(|quota| quota.bytes);
        let free =
            bytes.filter_map(|bytes| Some(bytes.limit.hard.or(bytes.limit.soft)?.saturating_sub(bytes.used)));
        free.min().unwrap_or(u64::MAX)
    }

    pub(super) fn check_orphan_size(&mut self, file: InodeId, size: u64) -> Result<(), Refusal> {
        let Some(&OrphanLimit { mut bytes, border }) = self.orphan_limits.get(&file) else { return Ok(()) };
        if let Some(directory) = border {
            if let Err(border) = self.ceiling(directory, self.time()) {
                return self
                    .wait_for(Shortage::Claims(vec![Claim::for_growth(border, Resources::default())]));
            }
            let places = self.places_over(directory);
            bytes = bytes.min(self.free_bytes(&places));
            self.orphan_limits.insert(file, OrphanLimit { bytes, border: None });
        }
        if size > bytes { Err(Refusal::QuotaExceeded) } else { Ok(()) }
    }
}
