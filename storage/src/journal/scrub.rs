//! Reads a running journal as the next start would.

use super::layout::SegmentHeader;
use super::recovery::{Scan, SegmentScans, analyze};
use super::shared::JournalShared;
use crate::field::join;
use crate::segment::{SECTOR_BYTES_MIN, read, read_used, segment_name};
use mooseng_core::env::{Env, OpenMode};
use mooseng_core::probe;

/// A pass is repeated if a segment was retired under it.
const PASSES_MAX: usize = 3;

/// Returns whether recovery would reach the end of the log. Otherwise it marks the segments as damaged.
pub(super) async fn verify(env: &Env, shared: &JournalShared) -> bool {
    for _ in 0..PASSES_MAX {
        let (sequences, end) = shared.written();
        let mut found = SegmentScans::new();
        for sequence in sequences.clone() {
            found.insert(sequence, scan(env, &join(&shared.directory, &segment_name(sequence))).await);
        }
        if analyze(found).position >= end {
            return true;
        }
        if shared.written().0.start() == sequences.start() {
            probe!("a scrub finds damage in the journal");
            shared.mark_damaged(*sequences.end());
            return false;
        }
    }
    true
}

/// The batches of a segment without their records. `None` if it is unreadable.
async fn scan(env: &Env, path: &str) -> Option<Scan> {
    let file = env.disk().open(path, OpenMode::Existing).await.ok()?;
    file.uncache(0, 0).await;
    let header = SegmentHeader::decode(&read(&file, 0, SECTOR_BYTES_MIN.into()).await.ok()?).ok()?;
    let image = read_used(&file, header.segment_bytes).await.ok()?;
    let bytes = image.len();
    let work = move || {
        let mut scan = Scan::new(header, &image);
        scan.batches.iter_mut().for_each(|batch| batch.records = Vec::new());
        scan
    };
    Some(env.compute(bytes, work).await)
}
