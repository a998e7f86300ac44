//! Expires the names that the kernel has cached in recalled directories.
//!
//! That takes about 15 µs for each name, and the mount keeps a directory's lease until its last one is gone. But the
//! kernel needs the directory's lock, whose holder may wait for this same recall. So a blocked directory is left to its
//! thread, and another thread goes on with the rest.

use super::notifier::Notifier;
use super::page_drops::PendingDrop;
use super::process::Process;
use bytes::Bytes;
use mooseng_client::cache::INVALIDATE_TIMEOUT;
use mooseng_core::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, OnceLock, Weak};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// Names that share one wake-up of a writer.
const BATCH_NAMES_MAX: usize = 64;

pub(super) struct StaleNames {
    pub(super) directory: PendingDrop,
    pub(super) names: Vec<Bytes>,
}

/// What a thread reports. It takes no further directory once this is dropped.
#[derive(Default)]
struct Progress {
    thread: OnceLock<Process>,
    batches: AtomicUsize,
    directory: Mutex<Option<PendingDrop>>,
}

pub(super) async fn expire(notifier: Arc<Notifier>, directories: Vec<StaleNames>) {
    let left = Arc::new(Mutex::new(directories));
    while !left.lock().is_empty() {
        let progress = Arc::new(Progress::default());
        let mut worker = {
            let notifier = notifier.clone();
            let left = left.clone();
            let progress = Arc::downgrade(&progress);
            spawn_blocking(move || execute(&notifier, &left, &progress))
        };
        let mut batches = 0;
        while timeout(INVALIDATE_TIMEOUT, &mut worker).await.is_err() {
            let before = std::mem::replace(&mut batches, progress.batches.load(SeqCst));
            if before == batches && progress.thread.get().is_some_and(|thread| thread.may_be_blocked()) {
                break;
            }
        }
    }
}

fn execute(notifier: &Notifier, left: &Mutex<Vec<StaleNames>>, progress: &Weak<Progress>) -> Option<()> {
    let writer = notifier.reserve();
    progress.upgrade()?.thread.get_or_init(|| writer.thread());
    loop {
        let reported = progress.upgrade()?;
        let StaleNames { directory, names } = left.lock().pop()?;
        let parent = directory.file;
        *reported.directory.lock() = Some(directory);
        drop(reported);
        for batch in names.chunks(BATCH_NAMES_MAX) {
            writer.names(parent, batch);
            progress.upgrade().inspect(|progress| _ = progress.batches.fetch_add(1, SeqCst));
        }
    }
}
