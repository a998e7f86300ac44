//! Stores bytes of other regions in this region's slices, for one command.

use super::data::pieces;
use super::{Volume, progress_of};
use crate::failure::{Failure, Result};
use crate::tasks::Signal;
use bytes::Bytes;
use futures::future::try_join_all;
use mooseng_client::Session;
use mooseng_client::file::FileService;
use mooseng_core::class::FileClass;
use mooseng_core::extent::{FileExtent, GRANT_MAX};
use mooseng_core::id::{InodeId, SessionId, SliceId};
use mooseng_core::namespace::Op;
use mooseng_core::sync::Mutex;
use mooseng_volume::{ByteRange, Progress, Stored, VolumeCommand, VolumeQuery, VolumeReply, VolumeRequest};
use std::collections::BTreeMap;
use std::time::Duration;

/// It divides the size of a chunk, so no extent crosses the border of one.
pub(super) const SLICE_BYTES: u64 = 4 << 20;
/// A grant is a log entry, so it serves several commands.
const GRANT_COUNT: u32 = 32;
/// An idle volume returns its ids, because all volumes share the session's limit.
const IDLE_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct SlicePool {
    free: futures::lock::Mutex<Granted>,
    /// A command takes all of its slices or none, and so does their release.
    unused: Mutex<Vec<Granted>>,
    changed: Signal,
}

#[derive(Default)]
struct Granted {
    session: SessionId,
    slices: Vec<SliceId>,
}

/// The slices of one command. Unless it succeeds, they are released.
pub(super) struct Upload<'a> {
    volume: &'a Volume,
    session: Session,
    taken: Mutex<Vec<SliceId>>,
}

impl<'a> Upload<'a> {
    pub(super) async fn begin(volume: &'a Volume) -> Result<Self> {
        let session = volume.gateway.worker.current().await?;
        Ok(Self { volume, session, taken: Mutex::default() })
    }

    async fn take_id(&self) -> Result<SliceId> {
        let mut free = self.volume.slices.free.lock().await;
        let session = self.session.id();
        if free.session != session || free.slices.is_empty() {
            let service: &dyn FileService = &self.session;
            let mut slices = service.grant(self.volume.key.id.held_file(), GRANT_COUNT).await?;
            slices.reverse();
            *free = Granted { session, slices };
        }
        let slice = free.slices.pop().ok_or_else(Failure::unexpected)?;
        self.taken.lock().push(slice);
        Ok(slice)
    }

    /// Stores bytes of one file, which belong at `offset`. Inline bytes travel in the command.
    pub(super) async fn store(
        &self,
        class: FileClass,
        offset: u64,
        bytes: Bytes,
        is_inline: bool,
    ) -> Result<Stored> {
        let mut extents = Vec::new();
        let mut writes = Vec::new();
        for piece in pieces(ByteRange { offset, length: bytes.len() as u64 }, SLICE_BYTES) {
            let slice = self.take_id().await?;
            let start = (piece.offset - offset) as usize;
            extents.push(FileExtent {
                offset: piece.offset,
                length: piece.length as u32,
                slice,
                slice_offset: 0,
            });
            let plain = bytes.slice(start..start + piece.length as usize);
            writes.push(self.volume.gateway.store.new_slice(slice, class, plain, is_inline));
        }
        Ok(Stored { slices: try_join_all(writes).await?, extents })
    }

    pub(super) async fn commit(self, command: VolumeCommand) -> Result<Progress> {
        let reply = self.volume.call_with(&self.session, VolumeRequest::Command(command)).await?;
        self.taken.lock().clear();
        progress_of(reply)
    }
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        let pool = &self.volume.slices;
        for slices in self.taken.lock().chunks(GRANT_MAX as usize) {
            pool.unused.lock().push(Granted { session: self.session.id(), slices: slices.to_vec() });
        }
        pool.changed.notify();
    }
}

/// Releases the slices of failed commands, and the ids of an idle volume.
pub(super) async fn release(volume: &Volume) {
    let pool = &volume.slices;
    loop {
        let changed = pool.changed.listen();
        let unused = pool.unused.lock().pop();
        if let Some(granted) = unused {
            abandon(volume, granted).await;
        } else if mooseng_core::env::timeout(volume.env(), IDLE_MAX, changed).await.is_err() {
            let free = std::mem::take(&mut *pool.free.lock().await);
            abandon(volume, free).await;
        }
    }
}

/// A refusal means that a command has taken the slices after all. Those of an ended session are free already.
async fn abandon(volume: &Volume, granted: Granted) {
    if granted.slices.is_empty() {
        return;
    }
    let op = Op::AbandonSlices { slices: granted.slices };
    while let Ok(session) = volume.gateway.worker.current().await
        && session.id() == granted.session
        && let Err(error) = session.mutate(&op).await
    {
        volume.pause_after("release slices", &error.into()).await;
    }
}

impl Volume {
    /// Leaves out the inodes that this region lacks.
    pub(super) async fn classes(&self, inodes: Vec<InodeId>) -> Result<BTreeMap<InodeId, FileClass>> {
        match self.query(VolumeQuery::Classes(inodes)).await? {
            VolumeReply::Classes(classes) => Ok(classes),
            _ => Err(Failure::unexpected()),
        }
    }
}
