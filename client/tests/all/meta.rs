//! A fake metadata service with random latency. It holds file maps in memory and checks each commit.

use crate::chunk::Server;
use mooseng_client::file::{Commit, Delegation, FileError, FileService, RangeCopy, RangeMap, Size};
use mooseng_core::env::{Env, sleep};
use mooseng_core::extent::{FileExtent, NewSlice, SliceInfo};
use mooseng_core::id::{InodeId, PartId, SliceId, Slot};
use mooseng_core::namespace::Refusal;
use mooseng_core::random::Rng;
use mooseng_sim::machine::SimEnv;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

#[derive(Default)]
pub(crate) struct File {
    pub(crate) size: u64,
    pub(crate) version: u64,
    pub(crate) extents: Vec<FileExtent>,
}

#[derive(Default)]
pub(crate) struct MetaState {
    granted: u64,
    pending: BTreeSet<SliceId>,
    pub(crate) abandoned: Vec<SliceId>,
    pub(crate) files: BTreeMap<InodeId, File>,
    pub(crate) slices: BTreeMap<SliceId, SliceInfo>,
    pub(crate) map_queries: u32,
    pub(crate) grant_requests: u32,
    pub(crate) commits: u32,
    /// Parts that were not on their server when they were committed.
    pub(crate) missing_parts: Vec<PartId>,
    /// Max extents per commit.
    pub(crate) extents_max: Option<usize>,
    pub(crate) pending_max: Option<usize>,
    pub(crate) sessions_lost: u64,
    /// Other clients have the files open.
    pub(crate) shared: bool,
    /// The next commit fails with this error.
    pub(crate) commit_error: Option<FileError>,
    /// The next commit is applied, this function changes the file, and the session is lost before the reply.
    pub(crate) after_lost_reply: Option<fn(&mut File)>,
}

/// A handle for one mount.
#[derive(Clone)]
pub(crate) struct FakeMeta {
    env: SimEnv,
    pub(crate) metadata: Arc<Mutex<MetaState>>,
    servers: BTreeMap<u64, Server>,
}

impl FakeMeta {
    pub(crate) fn new(env: SimEnv, metadata: Arc<Mutex<MetaState>>, servers: BTreeMap<u64, Server>) -> Self {
        Self { env, metadata, servers }
    }

    async fn delay(&self) {
        let wait =
            self.env.rng("far away", u64::from(self.metadata.lock().unwrap().commits)).between(100, 2_000);
        sleep(&self.env, Duration::from_micros(wait)).await;
    }

    fn is_stored(&self, slice: &NewSlice, index: usize) -> bool {
        let part = PartId { slice: slice.slice, index: index as u8 };
        slice.parts[index].is_none_or(|server| self.servers[&server.0].state().sealed.contains_key(&part))
    }
}

impl File {
    fn size(&self) -> Size {
        Size { bytes: self.size, version: self.version }
    }

    fn remove_range(&mut self, from: u64, to: u64) {
        let around = |extent: &FileExtent| [extent.clipped(0, from), extent.clipped(to, u64::MAX)];
        self.extents = self.extents.iter().flat_map(around).flatten().collect();
    }
}

impl FileService for FakeMeta {
    async fn grant(&self, inode: InodeId, count: u32) -> Result<Vec<SliceId>, FileError> {
        self.delay().await;
        let mut metadata = self.metadata.lock().unwrap();
        metadata.grant_requests += 1;
        if metadata.pending_max.is_some_and(|max| metadata.pending.len() + count as usize > max) {
            return Err(FileError::Refused(Refusal::TooManyPending));
        }
        let slot = Slot::new(inode.slot().get()).unwrap();
        let first = metadata.granted + 1;
        metadata.granted += u64::from(count);
        let granted: Vec<SliceId> =
            (first..=metadata.granted).map(|number| SliceId::new(0, slot, number).unwrap()).collect();
        metadata.pending.extend(&granted);
        Ok(granted)
    }

    async fn abandon(&self, slices: Vec<SliceId>) -> Result<(), FileError> {
        self.delay().await;
        let mut metadata = self.metadata.lock().unwrap();
        for slice in slices {
            assert!(metadata.pending.remove(&slice), "{slice} is not pending");
            metadata.abandoned.push(slice);
        }
        Ok(())
    }

    async fn commit(&self, inode: InodeId, commit: Commit) -> Result<Size, FileError> {
        self.delay().await;
        let mut metadata = self.metadata.lock().unwrap();
        let metadata = &mut *metadata;
        if let Some(error) = metadata.commit_error.take() {
            return Err(error);
        }
        let Commit { slices, extents, terms, .. } = commit;
        let file = metadata.files.entry(inode).or_default();
        if terms.version.is_some_and(|version| version != file.version) {
            return Err(FileError::Refused(Refusal::Conflict));
        }
        assert!(metadata.extents_max.is_none_or(|max| extents.len() <= max), "{} extents", extents.len());
        metadata.commits += 1;
        for slice in slices {
            assert!(metadata.pending.remove(&slice.slice), "{:?} is not pending", slice.slice);
            assert!(extents.iter().any(|extent| extent.slice == slice.slice), "unreferenced slice");
            for index in 0..slice.parts.len() {
                if !self.is_stored(&slice, index) {
                    metadata.missing_parts.push(PartId { slice: slice.slice, index: index as u8 });
                }
            }
            metadata.slices.insert(slice.slice, slice);
        }
        let file = metadata.files.entry(inode).or_default();
        let distance = if terms.append { file.size - extents[0].offset } else { 0 };
        for extent in extents {
            let extent = FileExtent { offset: extent.offset + distance, ..extent };
            assert!(extent.is_valid(), "{extent:?}");
            assert!(extent.slice_end() <= u64::from(metadata.slices[&extent.slice].length));
            file.remove_range(extent.offset, extent.end());
            file.extents.push(extent);
            file.size = file.size.max(extent.end());
        }
        file.extents.sort_unstable();
        file.version += 1;
        if let Some(change) = metadata.after_lost_reply.take() {
            change(file);
            file.version += 1;
            return Err(FileError::SessionLost);
        }
        Ok(file.size())
    }

    fn delegation(&self, _: InodeId) -> Option<Delegation> {
        let metadata = self.metadata.lock().unwrap();
        (!metadata.shared).then_some(Delegation::CloseToOpen(metadata.sessions_lost))
    }

    async fn map(&self, inode: InodeId, offset: u64, length: u64) -> Result<RangeMap, FileError> {
        let (map, wait) = {
            let mut metadata = self.metadata.lock().unwrap();
            metadata.map_queries += 1;
            let file = metadata.files.entry(inode).or_default();
            let size = file.size();
            let in_range = file.extents.iter().filter_map(|extent| extent.clipped(offset, offset + length));
            let mut extents: Vec<FileExtent> = in_range.collect();
            // Long maps are paginated.
            let mut end = offset + length;
            if extents.len() > 20 {
                end = extents[20].offset;
                extents.truncate(20);
            }
            let referenced: BTreeSet<SliceId> = extents.iter().map(|extent| extent.slice).collect();
            let slices = referenced.iter().map(|slice| metadata.slices[slice].clone()).collect();
            (RangeMap { size, extents, slices, end }, u64::from(metadata.map_queries))
        };
        // Delay the reply, so that the map may be stale on arrival.
        sleep(&self.env, Duration::from_micros(self.env.rng("map", wait).between(50, 1_000))).await;
        Ok(map)
    }

    async fn truncate(&self, inode: InodeId, size: u64) -> Result<Size, FileError> {
        self.delay().await;
        let mut metadata = self.metadata.lock().unwrap();
        let file = metadata.files.entry(inode).or_default();
        file.remove_range(size, u64::MAX);
        file.size = size;
        file.version += 1;
        Ok(file.size())
    }

    async fn lengthen(&self, inode: InodeId, size: u64) -> Result<Size, FileError> {
        self.delay().await;
        let mut metadata = self.metadata.lock().unwrap();
        let file = metadata.files.entry(inode).or_default();
        if file.size < size {
            (file.size, file.version) = (size, file.version + 1);
        }
        Ok(file.size())
    }

    async fn copy_range(&self, inode: InodeId, copy: RangeCopy) -> Result<Size, FileError> {
        self.delay().await;
        let mut metadata = self.metadata.lock().unwrap();
        let (from, to) = (copy.source_offset, copy.source_offset + copy.length);
        let source = metadata.files.entry(copy.source).or_default();
        assert!(to <= source.size, "the source ends before {to}");
        let in_range = source.extents.iter().filter_map(|extent| extent.clipped(from, to));
        let copied: Vec<_> =
            in_range.flat_map(|extent| extent.moved(extent.offset - from + copy.offset)).collect();
        let file = metadata.files.entry(inode).or_default();
        let end = copy.offset + copy.length;
        file.remove_range(copy.offset, end);
        file.extents.extend(copied);
        file.extents.sort_unstable();
        (file.size, file.version) = (file.size.max(end), file.version + 1);
        Ok(file.size())
    }
}
