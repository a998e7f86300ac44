//! Compares the bytes of files that want the same name, and has equal ones removed.

use super::Volume;
use super::data::READ_BYTES_MAX;
use crate::failure::{Failure, Result};
use crate::link::Lane;
use bytes::Bytes;
use mooseng_core::env::sleep;
use mooseng_volume::{
    ByteRange, Duplicate, Mode, Source, VolumeCommand, VolumeError, VolumeQuery, VolumeReply, Work,
};
use std::collections::BTreeMap;
use std::time::Duration;

/// The pause before each page of conflicts.
const PAGE_INTERVAL: Duration = Duration::from_millis(500);

/// Whether the bytes are equal. Versions never change, so each pair is read once.
type Verdicts = BTreeMap<Duplicate, bool>;

pub(super) async fn run(volume: &Volume) {
    let mut verdicts = Verdicts::new();
    let mut searched = None;
    loop {
        let is_due = |work: &Work| {
            work.status.mode == Mode::Convergent && work.status.conflicts > 0 && searched != Some(work.token)
        };
        let token = volume.work_where(is_due).await.token;
        match search(volume, &mut verdicts).await {
            Ok(()) => searched = Some(token),
            Err(failure) => volume.pause_after("remove a duplicate", &failure).await,
        }
    }
}

/// A file that is open or unreadable holds up no other. Its failure is returned at the end.
async fn search(volume: &Volume, verdicts: &mut Verdicts) -> Result<()> {
    let mut current = Verdicts::new();
    let mut result = Ok(());
    let mut after = None;
    loop {
        sleep(volume.env(), PAGE_INTERVAL).await;
        let VolumeReply::Duplicates { found, last } = volume.query(VolumeQuery::Duplicates { after }).await?
        else {
            return Err(Failure::unexpected());
        };
        for duplicate in found {
            result = result.and(remove_if_equal(volume, duplicate, verdicts).await);
            current.extend(verdicts.get_key_value(&duplicate));
        }
        after = last;
        if after.is_none() {
            *verdicts = current;
            return result;
        }
    }
}

async fn remove_if_equal(volume: &Volume, duplicate: Duplicate, verdicts: &mut Verdicts) -> Result<()> {
    let is_equal = match verdicts.get(&duplicate) {
        Some(is_equal) => *is_equal,
        None => has_equal_bytes(volume, duplicate).await?,
    };
    verdicts.insert(duplicate, is_equal);
    if is_equal {
        volume.command(VolumeCommand::RemoveDuplicate(duplicate)).await?;
    }
    Ok(())
}

async fn has_equal_bytes(volume: &Volume, duplicate: Duplicate) -> Result<bool> {
    let own = Source::File { file: duplicate.file, version: duplicate.version };
    let other = Source::File { file: duplicate.holder, version: duplicate.holder_version };
    let mut offset = 0;
    while offset < duplicate.size {
        let range = ByteRange { offset, length: READ_BYTES_MAX.min(duplicate.size - offset) };
        let bytes = read(volume, own, range).await?;
        if bytes != read(volume, other, range).await? {
            return Ok(false);
        }
        offset += range.length;
        if offset < duplicate.size && bytes.iter().all(|byte| *byte == 0) {
            let rest = ByteRange { offset, length: duplicate.size - offset };
            offset = end_of_hole(volume, own, rest).await.min(end_of_hole(volume, other, rest).await);
        }
    }
    Ok(true)
}

/// Where the first data in the range may begin.
async fn end_of_hole(volume: &Volume, source: Source, mut range: ByteRange) -> u64 {
    loop {
        match volume.query(VolumeQuery::Map { source, range }).await {
            Ok(VolumeReply::Map { stored, end }) => {
                return stored.extents.first().map_or(end, |extent| extent.offset);
            }
            // A cache lacks the first data.
            Err(Failure::Volume(VolumeError::Gone)) if range.length > READ_BYTES_MAX => range.length /= 2,
            _ => return range.offset,
        }
    }
}

/// A cache may lack the bytes.
async fn read(volume: &Volume, source: Source, range: ByteRange) -> Result<Bytes> {
    match volume.read(source, range).await {
        Err(Failure::Volume(VolumeError::Gone)) => {
            let suppliers = volume.suppliers(&volume.any_work().await.status, None, Lane::Bulk);
            volume.fetch(&suppliers, source, range).await
        }
        result => result,
    }
}
