//! Questions about the records. A record that does not decode counts as absent here; a merge reports it.

use crate::claims::{Claim, ClaimId};
use crate::links::{File, Link};
use crate::moves::claim_of;
use crate::pass::Summary;
use crate::table::{self, Table};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_volume::{Place, Records, RecordsMut, Version};

/// Whether a local operation can alter more than it names.
pub fn has_contested(records: &dyn Records) -> bool {
    summary(records).has_concurrent || table::has_any(records, &Table::Contested.key())
}

/// Whether a removed link or directory can still come back. Such an orphan must not be collected.
pub fn has_history(records: &dyn Records, inode: InodeId) -> bool {
    [Table::RemovedLinks, Table::RemovedNodes]
        .iter()
        .any(|removed| table::has_any(records, &removed.of(inode)))
}

/// Whether a merge can still undo this write.
pub fn needs_version(records: &dyn Records, version: Version) -> bool {
    table::has_any(records, &Table::Versions.of(version))
}

pub fn history_bytes(records: &dyn Records) -> u64 {
    summary(records).history_bytes
}

pub fn conflicts_count(records: &dyn Records) -> u64 {
    summary(records).conflicts
}

pub fn version(records: &dyn Records, file: InodeId) -> Version {
    table::get::<File>(records, &Table::Files.of(file)).ok().flatten().map_or(file, |record| record.version)
}

/// One place at which the tree shows an inode.
pub fn place(records: &dyn Records, inode: InodeId) -> Option<Place> {
    let claim = match inode.kind() {
        IdKind::File => table::first::<Link>(records, &Table::Links.of(inode)).ok()??.id,
        IdKind::Directory => claim_of(records, inode).ok()??,
    };
    shown_at(records, &claim)
}

/// Drops the last record of an orphan without history.
pub fn on_collected(records: &mut dyn RecordsMut, file: InodeId) {
    records.set_record(&Table::Files.of(file).0, None);
}

/// The file whose collection drops the record with this key. An image without that file omits the record.
pub fn collected_with(key: &[u8]) -> Option<InodeId> {
    let id = key.strip_prefix(&[Table::Files as u8])?;
    InodeId::from_raw(u64::from_be_bytes(id.try_into().ok()?))
}

pub(crate) fn shown_at(records: &dyn Records, claim: &ClaimId) -> Option<Place> {
    table::get::<Claim>(records, &claim.key(Table::Claims)).ok()??.shown.map(|entry| entry.place)
}

fn summary(records: &dyn Records) -> Summary {
    table::get::<Summary>(records, &Table::Summary.key()).ok().flatten().unwrap_or_default()
}
