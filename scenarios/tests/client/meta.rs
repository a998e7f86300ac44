//! A fake metadata service with random latency. It holds file maps in memory and checks each commit.

use crate::chunk::Server;
use mooseng_client::file::{Delegation, FileError, FileService, PendingAnswer};
use mooseng_core::class::FileClass;
use mooseng_core::env::{Env, sleep};
use mooseng_core::extent::{FileExtent, NewSlice, SliceInfo};
use mooseng_core::id::{InodeId, PartId, SliceId};
use mooseng_core::namespace::{Answer, Attr, AttrChange, Caller, CommitTerms, FileKind, Op, Query, Refusal};
use mooseng_core::random::Rng;
use mooseng_core::sync::Mutex;
use mooseng_core::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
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
    env: Env,
    pub(crate) metadata: Arc<Mutex<MetaState>>,
    servers: BTreeMap<u64, Server>,
}

impl FakeMeta {
    pub(crate) fn new(env: Env, metadata: Arc<Mutex<MetaState>>, servers: BTreeMap<u64, Server>) -> Self {
        Self { env, metadata, servers }
    }

    async fn delay(&self) {
        let wait = self.env.rng("far away", u64::from(self.metadata.lock().commits)).between(100, 2_000);
        sleep(&self.env, Duration::from_micros(wait)).await;
    }

    fn is_stored(&self, slice: &NewSlice, index: usize) -> bool {
        let part = PartId { slice: slice.slice, index: index as u8 };
        slice.parts[index].is_none_or(|server| self.servers[&server.0].state().sealed.contains_key(&part))
    }
}

impl File {
    fn attr(&self, inode: InodeId) -> Attr {
        let time = WallTime::default();
        Attr {
            inode,
            kind: FileKind::Regular,
            mode: 0o644,
            links: 1,
            uid: 0,
            gid: 0,
            size: self.size,
            atime: time,
            mtime: time,
            ctime: time,
            version: self.version,
            class: FileClass::default(),
            blocks: 0,
            rdev: 0,
            flags: Default::default(),
            acls: Default::default(),
            may_have_xattrs: false,
            replacements: 0,
        }
    }

    fn remove_range(&mut self, from: u64, to: u64) {
        let around = |extent: &FileExtent| [extent.clipped(0, from), extent.clipped(to, u64::MAX)];
        self.extents = self.extents.iter().flat_map(around).flatten().collect();
    }
}

impl FileService for FakeMeta {
    fn change<'a>(&'a self, _: &'a Caller, op: &'a Op, _: &'a [u32]) -> PendingAnswer<'a> {
        Box::pin(async move {
            self.delay().await;
            self.apply(&mut self.metadata.lock(), op.clone())
        })
    }

    fn ask<'a>(&'a self, query: &'a Query) -> PendingAnswer<'a> {
        let &Query::Map { inode, offset, length } = query else { panic!("open files do not ask {query:?}") };
        Box::pin(async move {
            let (map, wait) = {
                let mut metadata = self.metadata.lock();
                (metadata.map(inode, offset, length), u64::from(metadata.map_queries))
            };
            // Delay the reply, so that the map may be stale on arrival.
            sleep(&self.env, Duration::from_micros(self.env.rng("map", wait).between(50, 1_000))).await;
            Ok(map)
        })
    }

    fn delegation(&self, _: InodeId) -> Option<Delegation> {
        let metadata = self.metadata.lock();
        (!metadata.shared).then_some(Delegation::CloseToOpen(metadata.sessions_lost))
    }
}

impl FakeMeta {
    fn apply(&self, metadata: &mut MetaState, op: Op) -> Result<Answer, FileError> {
        let changed = match op {
            Op::GrantSlices { inode, count } => return metadata.grant(inode, count),
            Op::AbandonSlices { slices } => {
                slices
                    .iter()
                    .for_each(|slice| assert!(metadata.pending.remove(slice), "{slice} is not pending"));
                metadata.abandoned.extend(slices);
                return Ok(Answer::Done);
            }
            Op::Commit { inode, slices, extents, terms, .. } => {
                self.commit(metadata, inode, slices, extents, terms)?;
                inode
            }
            Op::SetAttr { inode, change: AttrChange { size: Some(size), .. } } => {
                let file = metadata.files.entry(inode).or_default();
                file.remove_range(size, u64::MAX);
                (file.size, file.version) = (size, file.version + 1);
                inode
            }
            Op::Lengthen { inode, size } => {
                let file = metadata.files.entry(inode).or_default();
                if file.size < size {
                    (file.size, file.version) = (size, file.version + 1);
                }
                inode
            }
            Op::CopyRange { source, source_offset, inode, offset, length, .. } => {
                metadata.copy((source, source_offset), (inode, offset), length);
                inode
            }
            other => panic!("open files do not send {other:?}"),
        };
        Ok(Answer::Attr(metadata.files[&changed].attr(changed)))
    }

    fn commit(
        &self,
        metadata: &mut MetaState,
        inode: InodeId,
        slices: Vec<NewSlice>,
        extents: Vec<FileExtent>,
        terms: CommitTerms,
    ) -> Result<(), FileError> {
        if let Some(error) = metadata.commit_error.take() {
            return Err(error);
        }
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
            assert!(extent.slice_end() <= u64::from(metadata.slices[&extent.slice].plain_length));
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
        Ok(())
    }
}

impl MetaState {
    fn grant(&mut self, inode: InodeId, count: u32) -> Result<Answer, FileError> {
        self.grant_requests += 1;
        if self.pending_max.is_some_and(|max| self.pending.len() + count as usize > max) {
            return Err(FileError::Refused(Refusal::TooManyPending));
        }
        let first = SliceId::new(0, inode.slot(), self.granted + 1).unwrap();
        self.granted += u64::from(count);
        self.pending.extend((0..u64::from(count)).filter_map(|at| first.plus(at)));
        Ok(Answer::Slices { first, count })
    }

    fn map(&mut self, inode: InodeId, offset: u64, length: u64) -> Answer {
        self.map_queries += 1;
        let file = self.files.entry(inode).or_default();
        let in_range = file.extents.iter().filter_map(|extent| extent.clipped(offset, offset + length));
        let mut extents: Vec<FileExtent> = in_range.collect();
        // Long maps are paginated.
        let end = extents.get(20).map_or(offset + length, |extent| extent.offset);
        extents.truncate(20);
        let referenced: BTreeSet<SliceId> = extents.iter().map(|extent| extent.slice).collect();
        let slices = referenced.iter().map(|slice| self.slices[slice].clone()).collect();
        Answer::Map { attr: file.attr(inode), extents, slices, end }
    }

    fn copy(&mut self, (source, from): (InodeId, u64), (target, offset): (InodeId, u64), length: u64) {
        let source = self.files.entry(source).or_default();
        assert!(from + length <= source.size, "the source ends before {}", from + length);
        let in_range = source.extents.iter().filter_map(|extent| extent.clipped(from, from + length));
        let copied: Vec<_> =
            in_range.flat_map(|extent| extent.moved(extent.offset - from + offset)).collect();
        let file = self.files.entry(target).or_default();
        file.remove_range(offset, offset + length);
        file.extents.extend(copied);
        file.extents.sort_unstable();
        (file.size, file.version) = (file.size.max(offset + length), file.version + 1);
    }
}
