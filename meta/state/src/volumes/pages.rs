//! Keeps a mapped page that is written back outside the home from undoing another client's write.
//!
//! Within a region, a lease does that. But the home knows no foreign lease, and a merge cannot wait for a lease whose
//! holder waits for the home. So the writer's region records what it merges under such a lease, and the home checks the
//! writes that this region has not merged yet. If any of them touches the pages, the commit fails.

use super::records::Table;
use super::space::{joined, span};
use super::versions::{bounds, byte_range, touched};
use super::{Result, View, Volume};
use crate::fields;
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::{FileExtent, Op};
use mooseng_volume::{ByteRange, Change, FileWrite, Pages, VolumeError};
use std::ops::Range;

/// Above this number, the missed ranges become one.
const RANGES_MAX: usize = 256;
/// Max versions that the home examines. A sender that is further behind must catch up first.
const VERSIONS_MAX: usize = 1_024;

/// The writes of other clients that the pages of one lease lack.
struct MissedWrites {
    leased_since: u64,
    ranges: Vec<ByteRange>,
}

fields!(struct MissedWrites { leased_since, ranges });

/// A forwarded commit of data that were written under a lease. Merges pass that lease meanwhile.
struct WriteBack<'a> {
    file: InodeId,
    leased_since: u64,
    extents: &'a [FileExtent],
    /// Without mapped pages, a program has written each byte, so the commit may follow any other write.
    has_pages: bool,
}

impl<'a> WriteBack<'a> {
    fn of(op: &'a Op) -> Option<Self> {
        let Op::Commit { inode, extents, terms, .. } = op else { return None };
        (terms.delegated_since != 0).then_some(Self {
            file: *inode,
            leased_since: terms.delegated_since,
            extents,
            has_pages: terms.has_pages,
        })
    }

    fn of_pages(op: &'a Op) -> Option<Self> {
        Self::of(op).filter(|write_back| write_back.has_pages)
    }

    /// The ranges are sorted, and apart from each other.
    fn overlaps(&self, ranges: &[Range<u64>]) -> bool {
        self.extents.iter().copied().map(span).any(|own| {
            let next = ranges.partition_point(|range| range.end <= own.start);
            ranges.get(next).is_some_and(|range| range.start < own.end)
        })
    }

    fn key(&self, session: SessionId) -> [u64; 2] {
        [self.file.raw(), session.0]
    }
}

impl View<'_> {
    fn missed_by(self, session: SessionId, write_back: &WriteBack<'_>) -> Option<Vec<Range<u64>>> {
        let missed = self.get::<MissedWrites>(Table::MissedWrites, &write_back.key(session))?;
        (missed.leased_since == write_back.leased_since)
            .then(|| missed.ranges.into_iter().map(bounds).collect())
    }

    /// For a region that has become the home during a write-back.
    pub(super) fn has_missed_write(self, session: SessionId, op: &Op) -> bool {
        let Some(write_back) = WriteBack::of_pages(op) else { return false };
        self.missed_by(session, &write_back).is_some_and(|missed| write_back.overlaps(&missed))
    }

    /// What this region knows of the pages of a request in its outbox.
    pub(super) fn pages_of(self, session: SessionId, op: &Op) -> Pages {
        let Some(write_back) = WriteBack::of_pages(op) else { return Pages::None };
        if self.missed_by(session, &write_back).is_none_or(|missed| write_back.overlaps(&missed)) {
            return Pages::Outdated;
        }
        Pages::Current(mooseng_meta_merge::version(&self, write_back.file))
    }

    /// The home's decision. It is `Busy` without the versions in between; the sender then names a later one.
    pub(super) fn would_undo_write(self, op: &Op, pages: Pages) -> Result<bool> {
        let (Some(write_back), Pages::Current(base)) = (WriteBack::of(op), pages) else {
            return Ok(pages == Pages::Outdated);
        };
        // The usual rules refuse a file that is gone.
        if self.size_of(write_back.file).is_err() {
            return Ok(false);
        }
        let mut version = mooseng_meta_merge::version(&self, write_back.file);
        for _ in 0..VERSIONS_MAX {
            if version == base {
                return Ok(false);
            }
            let Some(record) = self.version_record(version) else { break };
            if write_back.overlaps(&touched(&record.write)) {
                return Ok(true);
            }
            version = record.base;
        }
        Err(VolumeError::Busy)
    }
}

impl Volume<'_> {
    /// Call this when a request enters the outbox. Until then, each merge has waited for the lease.
    pub(super) fn watch_pages(&mut self, session: SessionId, op: &Op) {
        if let Some(write_back) = WriteBack::of(op)
            && self.view().missed_by(session, &write_back).is_none()
        {
            let missed = MissedWrites { leased_since: write_back.leased_since, ranges: Vec::new() };
            self.set(Table::MissedWrites, &write_back.key(session), &missed);
        }
    }

    /// Call this when a request leaves the outbox. Missed writes stay, because more pages of the lease may follow.
    pub(super) fn unwatch_pages(&mut self, session: SessionId, op: &Op) {
        if let Some(write_back) = WriteBack::of(op)
            && self.view().missed_by(session, &write_back).is_some_and(|missed| missed.is_empty())
        {
            self.remove(Table::MissedWrites, &write_back.key(session));
        }
    }

    pub(super) fn unwatch_all_pages(&mut self, session: SessionId) {
        let files = self.view().scan::<MissedWrites>(Table::MissedWrites, &[], 0).map(|(file, _)| file);
        for file in Vec::from_iter(files) {
            self.remove(Table::MissedWrites, &[file, session.0]);
        }
    }

    pub(super) fn record_missed_write(&mut self, change: &Change, write: &FileWrite) {
        let writer = change.origin.as_ref().map(|origin| (origin.request.region, origin.request.session));
        let file = write.file.raw();
        for (session, mut missed) in
            Vec::from_iter(self.view().scan::<MissedWrites>(Table::MissedWrites, &[file], 0))
        {
            if writer == Some((self.region, SessionId(session))) {
                continue;
            }
            let mut ranges = touched(write);
            ranges.extend(missed.ranges.into_iter().map(bounds));
            ranges.sort_unstable_by_key(|range| range.start);
            let mut ranges = joined(ranges);
            if ranges.len() > RANGES_MAX {
                ranges.truncate(1);
                ranges[0].end = u64::MAX;
            }
            missed.ranges = ranges.into_iter().map(byte_range).collect();
            self.set(Table::MissedWrites, &[file, session], &missed);
        }
    }
}
