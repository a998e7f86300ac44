//! Collects the pieces of parts in memory, because an object is stored in one request. Pure.

use crate::incoming::{ReceivedRuns, RunKind};
use bytes::Bytes;
use mooseng_core::id::SliceId;
use mooseng_core::time::Instant;
use mooseng_storage::StoreError;
use std::collections::BTreeMap;
use std::time::Duration;

/// A limit on bytes could leave all uploads unfinished.
const UPLOADS_MAX: usize = 8;
/// As long as a writer lets its last piece wait for a turn.
const IDLE_MAX: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Pieces(BTreeMap<SliceId, Upload>);

#[derive(Default)]
struct Upload {
    runs: ReceivedRuns,
    data: BTreeMap<u32, Bytes>,
    touched: Instant,
}

impl Pieces {
    pub(super) fn add(
        &mut self,
        slice: SliceId,
        offset: u32,
        data: Bytes,
        sums: Vec<u32>,
        now: Instant,
    ) -> Result<(), StoreError> {
        if self.0.len() >= UPLOADS_MAX && !self.0.contains_key(&slice) {
            return Err(StoreError::Busy("too many uploads to this bucket"));
        }
        let upload = self.0.entry(slice).or_default();
        upload.touched = now;
        match upload.runs.classify(offset, data.len() as u32, &sums) {
            RunKind::Conflict => return Err(StoreError::Conflict),
            RunKind::Duplicate => {}
            RunKind::New => {
                upload.runs.add(offset, data.len() as u32, sums);
                upload.data.insert(offset, data);
            }
        }
        Ok(())
    }

    pub(super) fn keep(&mut self, slice: SliceId, now: Instant) {
        self.0.entry(slice).and_modify(|upload| upload.touched = now);
    }

    /// Ends an upload. Returns its pieces and checksums, if they make a part of this length.
    pub(super) fn take(&mut self, slice: SliceId, length: u32) -> Option<(Vec<Bytes>, Vec<u32>)> {
        let upload = self.0.remove(&slice)?;
        let sums = upload.runs.complete(length)?;
        Some((upload.data.into_values().collect(), sums))
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, upload| now.since(upload.touched) < IDLE_MAX);
    }
}
