//! Turns pulled changes into log entries: fetches their payloads, stores them, and proposes `Merge`.

use super::data::{READ_BYTES_MAX, READS_MAX, Suppliers, pieces, whole};
use super::upload::{SLICE_BYTES, Upload};
use super::{BusyWait, Volume, lane_of_payloads};
use crate::failure::{Failure, Result};
use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use mooseng_core::class::FileClass;
use mooseng_core::codec::Field;
use mooseng_core::extent::COMMIT_SLICES_MAX;
use mooseng_core::id::{InodeId, RegionId};
use mooseng_core::plant;
use mooseng_core::sync::Mutex;
use mooseng_volume::{
    BATCH_BYTES_MAX, BATCH_CHANGES_MAX, Batch, ByteRange, Change, ChangeId, Effect, MemberStatus, Mode,
    Payload, RequestId, Source, Stored, Vector, Version, VolumeCommand, VolumeError,
};
use std::collections::{BTreeMap, BTreeSet};

/// Max payload bytes of one log entry. They are in memory at once.
const ENTRY_PAYLOAD_BYTES_MAX: u64 = 32 << 20;
const PAYLOADS_IN_FLIGHT_MAX: usize = 64;
const EARLY: &str = "a change has arrived before its cause";

pub(super) struct Delivery {
    pub(super) batch: Batch,
    pub(super) payloads: BTreeMap<Version, Bytes>,
}

/// Remembers what need not travel again. It forgets all of it when a merge does not advance.
#[derive(Default)]
pub(super) struct Merger {
    merged: Vector,
    /// How many bytes of a payload the leader holds, until its change is merged.
    held: BTreeMap<Version, u64>,
}

/// A payload that the leader lacks.
#[derive(Clone, Copy)]
struct Needed {
    file: InodeId,
    version: Version,
    length: u64,
    request: Option<RequestId>,
}

/// The merge of one delivery.
struct Transfer<'a> {
    volume: &'a Volume,
    region: RegionId,
    is_cache: bool,
    suppliers: Suppliers,
    /// Whole payloads, until the leader holds them.
    fetched: Mutex<BTreeMap<Version, Bytes>>,
    changes_max: usize,
    inline_bytes_max: u64,
}

impl Merger {
    /// Returns once all changes are merged.
    pub(super) async fn merge(
        &mut self,
        volume: &Volume,
        source: RegionId,
        delivery: Delivery,
    ) -> Result<()> {
        let work = volume.any_work().await;
        let status = &work.status;
        let mut batch = delivery.batch;
        let mut transfer = Transfer {
            volume,
            region: status.region,
            is_cache: status.limits.cache_bytes_max.is_some(),
            suppliers: volume.suppliers(status, Some(source), lane_of_payloads(status.mode)),
            fetched: Mutex::new(delivery.payloads),
            changes_max: BATCH_CHANGES_MAX,
            inline_bytes_max: volume.inline_bytes_max(),
        };
        let mut busy = BusyWait::default();
        let mut has_stalled = false;
        loop {
            let work = volume.any_work().await;
            self.merged.join(&work.status.progress.vector);
            self.drop_merged(&mut batch);
            let Some(first) = batch.changes.first().map(|change| change.id) else { return Ok(()) };
            let next = admissible(&work.status, &batch)?;
            let count = self.fitting(next, transfer.changes_max, transfer.is_cache);
            match self.merge_entry(&transfer, head(&batch, count)).await {
                Ok(()) if self.merged.has(first) => {
                    busy = BusyWait::default();
                    has_stalled = false;
                    transfer.changes_max = BATCH_CHANGES_MAX.min(transfer.changes_max * 2);
                }
                Ok(()) if has_stalled => {
                    *self = Self::default();
                    let failure = Failure::unavailable(EARLY);
                    note_failure(volume, first, &failure);
                    return Err(failure);
                }
                Ok(()) => has_stalled = true,
                // The changes before the one without bytes can still be merged.
                Err(Failure::Volume(VolumeError::Gone | VolumeError::Lost(_) | VolumeError::Erased(_)))
                    if count > 1 =>
                {
                    transfer.changes_max = count / 2
                }
                // Lost bytes stop the merge, so that the older version stays. Erased ones must not stop other files.
                Err(Failure::Volume(VolumeError::Erased(_))) => {
                    self.merge_without_payloads(volume, head(&batch, 1)).await?;
                    if !self.merged.has(first) {
                        return Err(Failure::unavailable(EARLY));
                    }
                }
                Err(failure) => {
                    note_failure(volume, first, &failure);
                    busy.after(volume.env(), failure).await?;
                    if std::mem::take(&mut transfer.inline_bytes_max) == 0 {
                        transfer.changes_max = count.div_ceil(2);
                    } else {
                        volume.suspend_inline();
                    }
                }
            }
        }
    }

    fn drop_merged(&mut self, batch: &mut Batch) {
        for change in batch.changes.extract_if(.., |change| self.merged.has(change.id)) {
            for write in change.writes() {
                self.held.remove(&write.version);
            }
        }
    }

    fn needed(&self, change: &Change) -> Vec<Needed> {
        let request = change.origin.as_ref().map(|origin| origin.request);
        let all = change.writes().map(|write| Needed {
            file: write.file,
            version: write.version,
            length: write.payload_bytes(),
            request,
        });
        all.filter(|needed| self.held_bytes(needed.version) < needed.length).collect()
    }

    fn held_bytes(&self, version: Version) -> u64 {
        self.held.get(&version).copied().unwrap_or(0)
    }

    /// How many changes go into the next entry. At least one does.
    fn fitting(&self, changes: &[Change], changes_max: usize, is_cache: bool) -> usize {
        let mut bytes = 0;
        let mut payloads = Vec::new();
        let fitting = changes.iter().take(changes_max).take_while(|change| {
            bytes += change.to_bytes().len();
            payloads.extend(self.needed(change));
            bytes <= BATCH_BYTES_MAX && (is_cache || fit_one_entry(&payloads))
        });
        fitting.count().max(1)
    }

    async fn merge_entry(&mut self, transfer: &Transfer<'_>, batch: Batch) -> Result<()> {
        let mut needed = Vec::from_iter(batch.changes.iter().flat_map(|change| self.needed(change)));
        if transfer.is_cache {
            needed.clear();
        }
        let classes = transfer.classes(&batch.changes, &needed).await?;
        // Otherwise each attempt would fetch the bytes again.
        if classes.iter().any(|class| transfer.volume.gateway.store.is_full(*class)) {
            return self.merge_deferred(transfer.volume, batch).await;
        }
        if !fit_one_entry(&needed) {
            for (one, class) in std::mem::take(&mut needed).into_iter().zip(classes.clone()) {
                self.hold(transfer, one, class).await?;
            }
        }
        let upload = Upload::begin(transfer.volume).await?;
        let mut inline_bytes = transfer.inline_bytes_max;
        let mut stores = Vec::new();
        for (one, class) in needed.iter().zip(classes) {
            let is_inline = one.length <= inline_bytes;
            inline_bytes -= if is_inline { one.length } else { 0 };
            stores.push(transfer.store(&upload, *one, class, is_inline));
        }
        let payloads = stream::iter(stores).buffered(PAYLOADS_IN_FLIGHT_MAX).try_collect().await?;
        self.merged = upload.commit(VolumeCommand::Merge { batch, payloads }).await?.vector;
        for one in needed {
            self.held.insert(one.version, one.length);
            transfer.fetched.lock().remove(&one.version);
        }
        Ok(())
    }

    /// Merges the first changes that need no disk space: those without a payload, and those that may defer it.
    async fn merge_deferred(&mut self, volume: &Volume, mut batch: Batch) -> Result<()> {
        let deferrable =
            plant!("merge-waits-for-disks", volume.state().deferrable.clone(), Vector::default());
        let passes = |change: &&Change| deferrable.has(change.id) || self.needed(change).is_empty();
        batch.changes.truncate(batch.changes.iter().take_while(passes).count());
        if batch.changes.is_empty() {
            return Err(Failure::unavailable("the chunk servers are full"));
        }
        self.merge_without_payloads(volume, batch).await
    }

    /// The member fetches their bytes later.
    async fn merge_without_payloads(&mut self, volume: &Volume, batch: Batch) -> Result<()> {
        let needed = batch.changes.iter().flat_map(|change| self.needed(change));
        let payloads = needed
            .map(|Needed { version, length, .. }| Payload { version, length, stored: Stored::default() })
            .collect();
        self.merged = volume.command(VolumeCommand::Merge { batch, payloads }).await?.vector;
        Ok(())
    }

    /// Passes a large payload to the leader in several entries. After a failure, it continues where it was.
    async fn hold(&mut self, transfer: &Transfer<'_>, needed: Needed, class: FileClass) -> Result<()> {
        let Needed { version, length, .. } = needed;
        let offset = self.held_bytes(version);
        for piece in
            pieces(ByteRange { offset, length: length.saturating_sub(offset) }, ENTRY_PAYLOAD_BYTES_MAX)
        {
            let bytes = transfer.fetch(needed, piece).await?;
            let upload = Upload::begin(transfer.volume).await?;
            let stored = upload.store(class, piece.offset, bytes, false).await?;
            upload.commit(VolumeCommand::Hold(Payload { version, length, stored })).await?;
            self.held.insert(version, piece.offset + piece.length);
        }
        Ok(())
    }
}

/// The first changes of a batch.
fn head(batch: &Batch, count: usize) -> Batch {
    Batch { sender: batch.sender, epoch: batch.epoch, changes: batch.changes[..count].to_vec() }
}

fn note_failure(volume: &Volume, change: ChangeId, failure: &Failure) {
    let why = match failure {
        Failure::Volume(VolumeError::Busy) => {
            "its metadata group is busy, or has no space for the next one".to_owned()
        }
        other => other.to_string(),
    };
    volume.state().stalls.on_failure(volume.now(), change, why);
}

/// Until the member has merged the change that adds the sender, it takes only those of the members that it knows.
fn admissible<'a>(status: &MemberStatus, batch: &'a Batch) -> Result<&'a [Change], VolumeError> {
    if status.mode != Mode::Convergent || status.members.contains_key(&batch.sender) {
        return Ok(&batch.changes);
    }
    match batch.changes.iter().take_while(|change| status.members.contains_key(&change.id.member)).count() {
        0 => Err(VolumeError::Busy),
        count => Ok(&batch.changes[..count]),
    }
}

fn fit_one_entry(payloads: &[Needed]) -> bool {
    payloads.iter().map(|one| one.length).fold(0, u64::saturating_add) <= ENTRY_PAYLOAD_BYTES_MAX
        && payloads.iter().map(|one| one.length.div_ceil(SLICE_BYTES)).sum::<u64>()
            <= COMMIT_SLICES_MAX as u64
}

impl Transfer<'_> {
    /// For each payload, the class of its file, or of the nearest directory that this region has.
    async fn classes(&self, changes: &[Change], needed: &[Needed]) -> Result<Vec<FileClass>> {
        if needed.is_empty() {
            return Ok(Vec::new());
        }
        let parents = parents(changes);
        let root = self.volume.key.id.root();
        let paths = Vec::from_iter(needed.iter().map(|one| ancestors(&parents, one.file, root)));
        let asked = BTreeSet::from_iter(paths.concat());
        let known = self.volume.classes(Vec::from_iter(asked)).await?;
        let nearest = paths.iter().map(|path| path.iter().find_map(|inode| known.get(inode).copied()));
        Ok(nearest.map(Option::unwrap_or_default).collect())
    }

    async fn store(
        &self,
        upload: &Upload<'_>,
        needed: Needed,
        class: FileClass,
        is_inline: bool,
    ) -> Result<Payload> {
        let Needed { version, length, .. } = needed;
        let fetched = self.fetched.lock().get(&version).cloned();
        let bytes = match fetched {
            Some(bytes) if bytes.len() as u64 == length => bytes,
            _ => self.fetch(needed, whole(length)).await?,
        };
        self.fetched.lock().insert(version, bytes.clone());
        Ok(Payload { version, length, stored: upload.store(class, 0, bytes, is_inline).await? })
    }

    async fn fetch(&self, needed: Needed, range: ByteRange) -> Result<Bytes> {
        if let Some(request) = needed.request
            && request.region == self.region
            && let Ok(bytes) = self.read_forwarded(request, range).await
        {
            return Ok(bytes);
        }
        self.volume.fetch(&self.suppliers, Source::Written(needed.version), range).await
    }

    async fn read_forwarded(&self, request: RequestId, range: ByteRange) -> Result<Bytes> {
        let read_piece = |piece| self.volume.read(Source::Forwarded(request), piece);
        let reads = Vec::from_iter(pieces(range, READ_BYTES_MAX).map(read_piece));
        let read: Vec<Bytes> = stream::iter(reads).buffered(READS_MAX).try_collect().await?;
        Ok(read.concat().into())
    }
}

/// The first directory in which these changes show each inode.
fn parents(changes: &[Change]) -> BTreeMap<InodeId, InodeId> {
    let effects = changes.iter().flat_map(|change| &change.effects);
    let mut parents = BTreeMap::new();
    for effect in effects {
        let (inode, place) = match effect {
            Effect::AddLink { file, place, .. } => (*file, place),
            Effect::MoveDirectory { directory, target, .. } => (*directory, target),
            Effect::Write { write, place: Some(place), .. } => (write.file, place),
            _ => continue,
        };
        parents.entry(inode).or_insert(place.directory);
    }
    parents
}

/// Begins with the file and ends with the root, also if the moves form a cycle.
fn ancestors(parents: &BTreeMap<InodeId, InodeId>, file: InodeId, root: InodeId) -> Vec<InodeId> {
    let path = std::iter::successors(Some(file), |inode| parents.get(inode).copied());
    path.take(parents.len() + 1).filter(|inode| inode.volume() == root.volume()).chain([root]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::{IdKind, VolumeId};
    use mooseng_core::time::Stamp;
    use mooseng_volume::{Epoch, FileWrite, MemberId};

    fn inode(counter: u64) -> InodeId {
        InodeId::new(0, IdKind::File, VolumeId::new(1).unwrap().slot(), counter).unwrap()
    }

    fn writes(lengths: &[u64]) -> Vec<Change> {
        Vec::from_iter((2..).zip(lengths).map(|(number, length)| {
            let write = FileWrite {
                file: inode(2),
                version: inode(number),
                hole: None,
                ranges: vec![whole(*length)],
                size: *length,
            };
            Change {
                id: ChangeId { member: MemberId(1), number },
                is_marked: false,
                stamp: Stamp(number),
                epoch: Epoch::default(),
                seen: Vector::default(),
                previous: 0,
                effects: vec![Effect::Write { write, base: inode(2), place: None }],
                origin: None,
            }
        }))
    }

    #[test]
    fn an_entry_is_limited_by_the_payloads_that_the_leader_lacks() {
        let mut merger = Merger::default();
        assert_eq!(merger.fitting(&writes(&[1; 300]), 1_000, false), COMMIT_SLICES_MAX);
        assert_eq!(merger.fitting(&writes(&[1; 300]), 1_000, true), 300);
        assert_eq!(merger.fitting(&writes(&[u64::MAX, u64::MAX]), 1_000, false), 1);
        assert_eq!(merger.fitting(&writes(&[1, 1 << 30, 1]), 1_000, false), 1);
        merger.held.insert(inode(3), 1 << 30);
        assert_eq!(merger.fitting(&writes(&[1, 1 << 30, 1]), 1_000, false), 3);
    }

    #[test]
    fn a_cycle_of_parents_ends() {
        let parents = BTreeMap::from([(inode(2), inode(3)), (inode(3), inode(2))]);
        assert_eq!(ancestors(&parents, inode(2), inode(9)), [2, 3, 2, 9].map(inode));
    }
}
