//! Tracks the pages that the kernel keeps locked for reads and writes in flight. Does no I/O.
//!
//! An invalidation blocks at such a page, and its request may wait for the recall, or hang. But the page has no valid
//! data yet. So the recall can drop only the others, if a read that it has overtaken starts again.

use mooseng_core::sync::Mutex;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

/// The block size of /proc is that of a page.
static PAGE_BYTES: LazyLock<u64> =
    LazyLock::new(|| rustix::fs::statvfs("/proc").map_or(4_096, |proc| proc.f_bsize));

/// The whole pages that these bytes touch.
pub(super) fn pages_of(bytes: Range<u64>) -> Range<u64> {
    bytes.start - bytes.start % *PAGE_BYTES..bytes.end.next_multiple_of(*PAGE_BYTES)
}

/// The kernel's requests in flight limit its size.
#[derive(Default)]
pub(super) struct LockedPages(Mutex<Requests>);

#[derive(Default)]
struct Requests {
    last: u64,
    /// By the kernel's number of the file, and their own.
    in_flight: BTreeMap<(u64, u64), Request>,
}

enum Request {
    /// A recall waits for it until `due`.
    Read {
        pages: Range<u64>,
        due: Instant,
        is_overtaken: bool,
    },
    Write {
        last_page: Range<u64>,
    },
}

/// How to drop a file's valid pages.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct DropPlan {
    /// The offsets and lengths to drop. Length 0 means up to the end.
    pub(super) ranges: Vec<(u64, u64)>,
    /// The page in which a write ends. It is either valid, or locked: only an attempt to drop it shows which.
    pub(super) written: Option<Range<u64>>,
    /// A read that is not due yet may block the drop.
    pub(super) awaits_read: bool,
}

/// Keeps a request in the table.
pub(super) struct LockedPagesGuard {
    table: Arc<LockedPages>,
    key: (u64, u64),
}

impl LockedPages {
    pub(super) fn read(self: &Arc<Self>, file: u64, bytes: Range<u64>, due: Instant) -> LockedPagesGuard {
        self.add(file, Request::Read { pages: pages_of(bytes), due, is_overtaken: false })
    }

    /// A file has one cached write at a time, and only its last page can be locked.
    pub(super) fn write(self: &Arc<Self>, file: u64, end: u64) -> LockedPagesGuard {
        self.add(file, Request::Write { last_page: pages_of(end.saturating_sub(1)..end) })
    }

    fn add(self: &Arc<Self>, file: u64, request: Request) -> LockedPagesGuard {
        let mut requests = self.0.lock();
        requests.last += 1;
        let key = (file, requests.last);
        requests.in_flight.insert(key, request);
        LockedPagesGuard { table: self.clone(), key }
    }

    /// Overtakes the reads of a file that are due, and leaves their pages out.
    pub(super) fn plan(&self, file: u64, now: Instant) -> DropPlan {
        let mut plan = DropPlan::default();
        let mut left_out = Vec::new();
        for (_, request) in self.0.lock().in_flight.range_mut((file, 0)..=(file, u64::MAX)) {
            match request {
                Request::Read { due, .. } if now < *due => plan.awaits_read = true,
                Request::Read { pages, is_overtaken, .. } => {
                    *is_overtaken = true;
                    left_out.push(pages.clone());
                }
                Request::Write { last_page } => plan.written = Some(last_page.clone()),
            }
        }
        left_out.extend(plan.written.clone());
        left_out.sort_by_key(|pages| pages.start);
        let mut offset = 0;
        for pages in left_out {
            if offset < pages.start {
                plan.ranges.push((offset, pages.start - offset));
            }
            offset = offset.max(pages.end);
        }
        plan.ranges.push((offset, 0));
        plan
    }
}

impl LockedPagesGuard {
    /// Ends a read. Returns false if it was overtaken. Otherwise later drops wait for its reply.
    pub(super) fn finish(self) -> bool {
        let request = self.table.0.lock().in_flight.remove(&self.key);
        !matches!(request, Some(Request::Read { is_overtaken: true, .. }))
    }
}

impl Drop for LockedPagesGuard {
    fn drop(&mut self) {
        self.table.0.lock().in_flight.remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_plan_leaves_out_due_reads_and_the_last_page_of_a_write() {
        let locked = Arc::new(LockedPages::default());
        let page = *PAGE_BYTES;
        let now = Instant::now();
        let due = locked.read(1, 2 * page..4 * page, now);
        let recent = locked.read(1, 8 * page..9 * page, now + Duration::from_secs(1));
        let write = locked.write(1, 5);
        let ranges = vec![(page, page), (4 * page, 0)];
        assert_eq!(locked.plan(1, now), DropPlan { ranges, written: Some(0..page), awaits_read: true });
        let whole = DropPlan { ranges: vec![(0, 0)], ..DropPlan::default() };
        assert_eq!(locked.plan(2, now), whole);
        assert!(!due.finish() && recent.finish());
        drop(write);
        assert_eq!(locked.plan(1, now), whole);
    }
}
