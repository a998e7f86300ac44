//! The images that operators are reading from this server. Pure.
//!
//! An image is a copy-on-write clone of the state, which is encoded one chunk at a time. It costs one chunk of memory,
//! plus the tree nodes that the group has changed since it was opened.

use bytes::Bytes;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_meta_state::image::ImageChunks;
use mooseng_meta_state::{CommitRecord, Field, State, StateTable};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Max open images of one group.
const IMAGES_MAX: usize = 3;
/// If the table is full, a new image replaces one that has not been read for this long.
pub(super) const REPLACE_AFTER: Duration = Duration::from_secs(5);

pub(crate) type SharedImage = Arc<Mutex<ImageReader>>;

pub(crate) struct ImageReader {
    /// `None` after the last chunk.
    chunks: Option<ImageChunks>,
    /// The chunk that was read last, with its ordinal.
    latest: Option<(u32, Bytes)>,
    commit_records: StateTable<CommitRecord>,
}

impl ImageReader {
    pub(crate) fn new(state: State, chunk_bytes: usize) -> SharedImage {
        let commit_records = state.transactions.commit_records_table().clone();
        Arc::new(Mutex::new(Self {
            chunks: Some(ImageChunks::new(state, chunk_bytes)),
            latest: None,
            commit_records,
        }))
    }

    /// With these, a reader can resolve the intents of other groups before it loads this one.
    pub(crate) fn commit_records(&self) -> Bytes {
        Vec::from_iter(self.commit_records.iter().map(|(intent, commit)| (*intent, commit.clone())))
            .to_bytes()
    }

    /// Returns the next chunk or the latest one again, and whether it is the last. `None` for any other ordinal.
    pub(crate) fn read(&mut self, ordinal: u32) -> Option<(Bytes, bool)> {
        if ordinal == self.latest.as_ref().map_or(0, |(latest, _)| latest + 1) {
            self.latest = Some((ordinal, self.chunks.as_mut()?.next()?));
            self.chunks.take_if(|chunks| chunks.is_finished());
        }
        let (_, chunk) = self.latest.as_ref().filter(|(latest, _)| *latest == ordinal)?;
        Some((chunk.clone(), self.chunks.is_none()))
    }
}

struct OpenImage {
    reader: SharedImage,
    /// The log index of its state.
    index: u64,
    used: Instant,
    is_finished: bool,
}

/// Methods return the images that they close, because freeing a large state takes long.
#[derive(Default)]
pub(crate) struct ImageTable {
    open: BTreeMap<u64, OpenImage>,
}

impl ImageTable {
    /// The image that a new one may replace.
    fn replaceable(&self, now: Instant) -> Option<u64> {
        let unused =
            self.open.iter().filter(|(_, image)| image.is_finished || now >= image.used + REPLACE_AFTER);
        unused.min_by_key(|(_, image)| (!image.is_finished, image.used)).map(|(number, _)| *number)
    }

    pub(crate) fn is_full(&self, now: Instant) -> bool {
        self.open.len() >= IMAGES_MAX && self.replaceable(now).is_none()
    }

    /// Adds an image, unless the table is full.
    pub(crate) fn open(
        &mut self,
        number: u64,
        reader: SharedImage,
        index: u64,
        now: Instant,
    ) -> Vec<SharedImage> {
        if self.is_full(now) {
            return vec![reader];
        }
        let replaced = self.replaceable(now).filter(|_| self.open.len() >= IMAGES_MAX);
        let replaced = replaced.and_then(|replaced| self.open.remove(&replaced));
        self.open.insert(number, OpenImage { reader, index, used: now, is_finished: false });
        assert!(self.open.len() <= IMAGES_MAX, "the table is bounded");
        replaced.into_iter().map(|image| image.reader).collect()
    }

    pub(crate) fn get(&mut self, number: u64, now: Instant) -> Option<SharedImage> {
        let image = self.open.get_mut(&number)?;
        image.used = now;
        Some(image.reader.clone())
    }

    /// The last chunk was read. The image stays open, because the reply may get lost.
    pub(crate) fn finish(&mut self, number: u64) {
        self.open.entry(number).and_modify(|image| image.is_finished = true);
    }

    pub(crate) fn close(&mut self, number: u64) -> Vec<SharedImage> {
        Vec::from_iter(self.open.remove(&number).map(|image| image.reader))
    }

    /// Is an image of the state at this log index open?
    pub(crate) fn has_index(&self, index: u64) -> bool {
        self.open.values().any(|image| image.index == index)
    }

    /// Closes the images that have not been read for `idle_max`.
    pub(crate) fn expire(&mut self, now: Instant, idle_max: Duration) -> Vec<SharedImage> {
        let idle = self.open.extract_if(.., |_, image| now >= image.used + idle_max);
        idle.map(|(_, image)| image.reader).collect()
    }
}
