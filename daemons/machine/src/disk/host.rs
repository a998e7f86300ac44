//! The data directories of a process that has several. Each can be released alone.
//!
//! A thread that hangs on one disk keeps all descriptors of its process open, even after `exit`. So a directory is
//! unlocked explicitly, once its last system call has returned.

use super::{RealDisk, Root};
use crate::{StartError, removal};
use futures::future::{BoxFuture, pending};
use mooseng_core::sync::Mutex;
use rustix::fs::{FlockOperation, flock};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// How long an ending process waits for the calls of its disks, and a new one for its locks.
const RELEASE_MAX: Duration = Duration::from_secs(2);
const POLL_PAUSE: Duration = Duration::from_millis(20);

/// Counts the blocking calls in a directory.
#[derive(Default)]
pub(super) struct Gate(Mutex<GateState>);

#[derive(Default)]
struct GateState {
    running: usize,
    is_released: bool,
    has_neighbours: bool,
}

impl Gate {
    /// Runs a job, unless the directory is released.
    pub(super) fn pass<T>(&self, directory: &File, job: impl FnOnce() -> T) -> Option<T> {
        {
            let mut state = self.0.lock();
            if state.is_released {
                return None;
            }
            state.running += 1;
        }
        let result = job();
        self.change(directory, |state| state.running -= 1);
        Some(result)
    }

    pub(super) fn has_neighbours(&self) -> bool {
        self.0.lock().has_neighbours
    }

    fn change(&self, directory: &File, change: impl FnOnce(&mut GateState)) {
        let mut state = self.0.lock();
        change(&mut state);
        if state.is_released && state.running == 0 {
            // Otherwise the lock ends with the descriptor.
            let _ = flock(directory, FlockOperation::NonBlockingUnlock);
        }
    }
}

/// An operation on a released disk never ends, like one of a stopped process. An error would count as damage.
pub(super) async fn unless_released<T>(result: Option<T>) -> T {
    match result {
        Some(result) => result,
        None => pending().await,
    }
}

impl Root {
    fn release(&self) {
        self.gate.change(&self.directory, |state| state.is_released = true);
    }

    fn is_releasing(&self) -> bool {
        let state = self.gate.0.lock();
        state.is_released && state.running > 0
    }
}

struct ReleaseOnDrop(Arc<Root>);

impl Drop for ReleaseOnDrop {
    fn drop(&mut self) {
        self.0.release();
    }
}

#[derive(Default)]
pub struct HostDisks(Mutex<Vec<(PathBuf, Weak<Root>)>>);

impl HostDisks {
    /// Locks a directory. Blocks for as long as its disk hangs, also in an earlier use.
    ///
    /// The future resolves with a reason if one of `names` disappears. Dropping it releases the directory.
    pub fn attach(
        &self,
        path: &Path,
        names: &[&str],
    ) -> Result<(RealDisk, BoxFuture<'static, String>), StartError> {
        while self.roots().iter().any(|(earlier, root)| earlier == path && root.is_releasing()) {
            std::thread::sleep(POLL_PAUSE);
        }
        let disk = RealDisk::open_within(path, RELEASE_MAX)?;
        let guard = ReleaseOnDrop(disk.root.clone().expect("an opened disk has a directory"));
        guard.0.gate.0.lock().has_neighbours = true;
        self.0.lock().push((path.to_owned(), Arc::downgrade(&guard.0)));
        let removed = removal::watch(path, names);
        let detached = async move {
            let _guard = guard;
            removed.await
        };
        Ok((disk, Box::pin(detached)))
    }

    /// Unlocks all directories whose disks answer. Call this before the process exits.
    pub fn release_all(&self) {
        let roots = self.roots();
        roots.iter().for_each(|(_, root)| root.release());
        let started = Instant::now();
        while roots.iter().any(|(_, root)| root.is_releasing()) && started.elapsed() < RELEASE_MAX {
            std::thread::sleep(POLL_PAUSE);
        }
    }

    fn roots(&self) -> Vec<(PathBuf, Arc<Root>)> {
        let mut roots = self.0.lock();
        roots.retain(|(_, root)| root.strong_count() > 0);
        roots.iter().filter_map(|(path, root)| Some((path.clone(), root.upgrade()?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TempDir;

    #[test]
    fn a_released_directory_stays_locked_until_its_last_call_returns() {
        let directory = TempDir::fresh();
        let (disk, detached) = HostDisks::default().attach(directory.path(), &[]).unwrap();
        let root = disk.root.unwrap();
        let is_locked = || RealDisk::open(directory.path()).is_err();
        let call = || {
            drop(detached);
            is_locked()
        };
        assert_eq!(root.gate.pass(&root.directory, call), Some(true));
        assert!(!is_locked());
        assert_eq!(root.gate.pass(&root.directory, || ()), None);
    }
}
