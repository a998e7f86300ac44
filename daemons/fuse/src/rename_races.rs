//! Keeps a rename from succeeding after another mount has made the same one. Does no I/O.
//!
//! The kernel looks up the source, and then the target. If the other rename falls between, both give the same inode. The
//! kernel takes that for two hard links, and reports success without a request. So the mount answers the second lookup
//! with ESTALE, after which the kernel repeats the call once with new lookups.

use super::inodes::Entry;
use super::process::Process;
use mooseng_core::sync::Mutex;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A repeated call may end without a request. It then counts as ended after this time.
const REPEAT_MAX: Duration = Duration::from_secs(30);

/// The threads whose rename the mount has refused.
#[derive(Default)]
pub(super) struct RenameRaces(Mutex<BTreeMap<Process, Refused>>);

struct Refused {
    /// The kernel has only revalidated this name, and looks it up once more before it repeats the call.
    revalidated: Option<Entry>,
    at: Instant,
}

impl RenameRaces {
    /// Must a lookup that has succeeded fail, because the thread's call is still the refused one?
    pub(super) fn still_refuses(&self, thread: Process, entry: &Entry) -> bool {
        self.0.lock().get_mut(&thread).and_then(|refused| refused.revalidated.take()).as_ref() == Some(entry)
    }

    /// Returns false if this is the repeated call, whose error would reach the program.
    pub(super) fn refuse(&self, thread: Process, revalidated: Option<Entry>, now: Instant) -> bool {
        let mut threads = self.0.lock();
        threads.retain(|_, refused| now < refused.at + REPEAT_MAX);
        let is_first = !threads.contains_key(&thread);
        threads.entry(thread).or_insert(Refused { revalidated, at: now });
        is_first
    }

    /// The thread has sent its rename, or found a name missing.
    pub(super) fn end(&self, thread: Process) {
        self.0.lock().remove(&thread);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::InodeId;
    use mooseng_core::namespace::Name;

    #[test]
    fn a_call_is_refused_once_even_if_that_takes_two_lookups() {
        let races = RenameRaces::default();
        let thread = Process::current();
        let target = (InodeId::ROOT, Name::new("taken").unwrap());
        assert!(races.refuse(thread, Some(target.clone()), Instant::now()));
        assert!(races.still_refuses(thread, &target));
        assert!(!races.still_refuses(thread, &target) && !races.refuse(thread, None, Instant::now()));
        races.end(thread);
        assert!(races.refuse(thread, None, Instant::now()));
    }
}
