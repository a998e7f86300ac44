//! Finds the pages that a read may have loaded in the middle of a write. Does no I/O.
//!
//! The kernel updates and unlocks a page before it sends the write. If the mount then drops that page, a read can load
//! the old bytes, even before the write arrives. A file has one cached write at a time. So it is enough to watch for
//! a drop and then a read since the previous one.

use super::locked_pages::pages_of;
use mooseng_client::mount::AccessMode;
use mooseng_core::sync::Mutex;
use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

/// Max reads that are kept apart for a file. Further ones widen the last, which can delay one write for nothing.
const READS_MAX: usize = 1_024;

/// The thread that made a request. The kernel does not name threads outside the mount's PID namespace.
pub(super) type Thread = Option<NonZeroU32>;

/// The files that are open or whose pages are being dropped, by the kernel's number.
#[derive(Default)]
pub(super) struct Reloads(Mutex<BTreeMap<u64, WatchedFile>>);

#[derive(Default)]
struct WatchedFile {
    handles: usize,
    /// Stays set until all handles are released.
    has_writer: bool,
    drops_running: usize,
    /// The handles whose open may still drop the pages, each with the last read before it.
    dropping_opens: BTreeMap<u64, u64>,
    /// Pages may have been dropped since the last write.
    is_dropped: bool,
    /// The reads after that drop.
    reads: Vec<Read>,
    last_read: u64,
}

struct Read {
    number: u64,
    thread: Thread,
    bytes: Range<u64>,
    is_overtaken: Arc<AtomicBool>,
}

impl Reloads {
    /// Call this before the reply. Without `keeps_cache`, the kernel drops the pages at some time after it.
    pub(super) fn open(&self, file: u64, handle: u64, mode: AccessMode, keeps_cache: bool) {
        self.update(file, |file| {
            if !keeps_cache {
                file.dropping_opens.insert(handle, file.last_read);
            }
            file.handles += 1;
            file.has_writer |= mode.write;
            // An open cannot overlap a write through its own handle.
            file.is_dropped |= file.has_writer && file.handles > 1 && !file.dropping_opens.is_empty();
        });
    }

    /// Can the file have dirty mapped pages? A mapping keeps its handle open.
    pub(super) fn has_writer(&self, file: u64) -> bool {
        self.update(file, |file| file.has_writer)
    }

    /// A request through a handle shows that its open has dropped the pages. Earlier reads no longer count.
    pub(super) fn end_open(&self, file: u64, handle: u64) {
        self.update(file, |file| {
            if let Some(earlier) = file.dropping_opens.remove(&handle) {
                file.reads.retain(|read| read.number > earlier);
            }
        });
    }

    pub(super) fn release(&self, file: u64, handle: u64) {
        self.end_open(file, handle);
        self.update(file, |file| file.handles = file.handles.saturating_sub(1));
    }

    /// Runs `drop_pages`, which may block. If it drops the whole file, earlier reads no longer count.
    pub(super) fn dropping(&self, file: u64, is_whole: bool, drop_pages: impl FnOnce()) {
        let earlier = self.update(file, |file| {
            file.drops_running += 1;
            file.is_dropped = true;
            file.last_read
        });
        drop_pages();
        self.update(file, |file| {
            file.drops_running -= 1;
            file.reads.retain(|read| !is_whole || read.number > earlier);
        });
    }

    /// While a write waits, the kernel may also drop pages on its own.
    pub(super) fn delay_write(&self, file: u64) {
        self.update(file, |file| file.is_dropped = true);
    }

    /// If a write could overtake this read, returns a flag that tells whether one has.
    pub(super) fn begin_read(&self, file: u64, thread: Thread, bytes: Range<u64>) -> Option<Arc<AtomicBool>> {
        self.update(file, |file| {
            if !file.is_dropped {
                return None;
            }
            file.last_read += 1;
            let number = file.last_read;
            match file.reads.get_mut(READS_MAX - 1) {
                Some(last) => {
                    last.number = number;
                    last.thread = thread.filter(|_| last.thread == thread);
                    last.bytes = last.bytes.start.min(bytes.start)..last.bytes.end.max(bytes.end);
                }
                None => file.reads.push(Read { number, thread, bytes, is_overtaken: Arc::default() }),
            }
            file.reads.last().map(|read| read.is_overtaken.clone())
        })
    }

    /// Call this once reads return the written bytes, and before the reply. Returns where old ones may be cached.
    pub(super) fn end_write(&self, file: u64, thread: Thread, bytes: &Range<u64>) -> Option<Range<u64>> {
        // Between two pages, the writer itself may read: its buffer can be a mapping of this file.
        let first_page = pages_of(bytes.start..bytes.start + 1);
        let thread = thread.filter(|_| bytes.end <= first_page.end);
        self.update(file, |file| {
            file.is_dropped = file.drops_running + file.dropping_opens.len() > 0;
            let mut reads = std::mem::take(&mut file.reads);
            reads.retain(|read| thread.is_none() || read.thread != thread);
            reads.retain(|read| read.bytes.start < bytes.end && bytes.start < read.bytes.end);
            reads.iter().for_each(|read| read.is_overtaken.store(true, SeqCst));
            let overlaps =
                reads.iter().map(|read| read.bytes.start.max(bytes.start)..read.bytes.end.min(bytes.end));
            overlaps.reduce(|all, one| all.start.min(one.start)..all.end.max(one.end))
        })
    }

    fn update<T>(&self, number: u64, change: impl FnOnce(&mut WatchedFile) -> T) -> T {
        let mut files = self.0.lock();
        let file = files.entry(number).or_default();
        let result = change(file);
        if file.handles + file.drops_running == 0 {
            files.remove(&number);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert::open_mode;
    use rustix::fs::OFlags;

    fn writer() -> AccessMode {
        open_mode(OFlags::RDWR.bits().cast_signed())
    }

    /// Runs steps on an open file: `d` drops it, `r` reads its first page and `o` another one, `w` writes the first.
    fn is_reloaded_after(steps: &str) -> bool {
        let reloads = Reloads::default();
        reloads.open(1, 1, writer(), true);
        steps.chars().for_each(|step| match step {
            'd' => reloads.dropping(1, true, || {}),
            'r' => _ = reloads.begin_read(1, None, 0..4_096),
            'o' => _ = reloads.begin_read(1, None, 4_096..8_192),
            _ => _ = reloads.end_write(1, None, &(0..8)),
        });
        reloads.end_write(1, None, &(0..8)).is_some()
    }

    #[test]
    fn only_a_drop_and_a_read_since_the_last_write_count() {
        assert_eq!(["dr", "dro", "wdr", "drdr"].map(is_reloaded_after), [true; 4]);
        assert_eq!(["r", "rd", "do", "dwr", "drw", "drd"].map(is_reloaded_after), [false; 6]);
    }

    #[test]
    fn a_write_overtakes_only_the_reads_of_its_bytes() {
        let reloads = Reloads::default();
        reloads.open(1, 1, writer(), true);
        reloads.delay_write(1);
        let flags = [0..4, 8..12, 4..8].map(|bytes| reloads.begin_read(1, None, bytes).unwrap());
        assert!(reloads.end_write(1, None, &(4..8)).is_some());
        assert_eq!(flags.map(|flag| flag.load(SeqCst)), [false, false, true]);
        assert!(is_reloaded_after(&format!("d{}ro", "o".repeat(READS_MAX))));
    }

    /// The kernel may keep the last page locked until the reply, so dropping it would wait for a timeout.
    #[test]
    fn a_write_drops_no_page_beyond_those_that_were_read() {
        let reloads = Reloads::default();
        reloads.open(1, 1, writer(), true);
        reloads.delay_write(1);
        reloads.begin_read(1, None, 4_096..8_192);
        reloads.begin_read(1, None, 0..4_096);
        assert_eq!(reloads.end_write(1, None, &(3_000..9_000)), Some(3_000..8_192));
    }

    #[test]
    fn a_thread_cannot_read_while_it_writes_one_page() {
        let reloads = Reloads::default();
        reloads.open(1, 1, writer(), true);
        let is_reloaded_by = |readers: &[u32]| {
            reloads.delay_write(1);
            readers.iter().for_each(|reader| _ = reloads.begin_read(1, NonZeroU32::new(*reader), 0..8));
            reloads.end_write(1, NonZeroU32::new(7), &(0..8)).is_some()
        };
        let own = [7; READS_MAX + 1];
        assert!(!is_reloaded_by(&own));
        assert!(is_reloaded_by(&[7, 8]));
        assert!(is_reloaded_by(&[&own[..], &[8, 7]].concat()));
        reloads.delay_write(1);
        reloads.begin_read(1, NonZeroU32::new(7), 0..8);
        assert!(reloads.end_write(1, NonZeroU32::new(7), &(0..1 << 20)).is_some());
    }

    #[test]
    fn an_open_counts_as_a_drop_until_its_handle_is_used() {
        let reloads = Reloads::default();
        let is_reloaded = || {
            reloads.begin_read(1, None, 0..8);
            reloads.end_write(1, None, &(0..8)).is_some()
        };
        reloads.open(1, 1, writer(), true);
        reloads.open(1, 2, writer(), true);
        assert!(!is_reloaded());
        reloads.open(1, 3, writer(), false);
        assert!(is_reloaded() && is_reloaded());
        reloads.end_open(1, 3);
        assert!(is_reloaded() && !is_reloaded());
    }

    #[test]
    fn an_open_before_that_of_the_writer_counts_too() {
        for mode in [open_mode(OFlags::RDONLY.bits().cast_signed()), writer()] {
            let reloads = Reloads::default();
            reloads.open(1, 1, mode, false);
            assert!(reloads.begin_read(1, None, 0..8).is_none());
            reloads.open(1, 2, writer(), true);
            reloads.end_open(1, 1);
            reloads.begin_read(1, None, 0..8);
            assert!(reloads.end_write(1, None, &(0..8)).is_some());
        }
    }

    #[test]
    fn a_slow_drop_counts_for_every_write_that_it_overlaps() {
        let reloads = Reloads::default();
        reloads.dropping(1, true, || {
            reloads.open(1, 1, writer(), true);
            assert!(reloads.end_write(1, None, &(0..8)).is_none());
            reloads.begin_read(1, None, 0..4_096);
        });
        assert!(reloads.end_write(1, None, &(0..8)).is_some());
        reloads.release(1, 1);
        assert!(reloads.0.lock().is_empty());
    }
}
