//! Drops all valid pages of an open file, and shows when that is done. The kernel first writes back the dirty ones.
//!
//! Until then the mount keeps the file's lease, and lets no new page in. No timeout decides that a drop is blocked: on
//! a busy machine, its thread may not even have started.

use super::locked_pages::{DropPlan, LockedPages};
use super::notifier::Notifier;
use super::process::Process;
use fuser::INodeNo;
use mooseng_core::sync::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// How often a drop checks whether it waits for a locked page.
const LOCKED_PAUSE: Duration = Duration::from_millis(2);

/// The files with an invalidation in progress, by the kernel's number.
#[derive(Default)]
pub(super) struct PendingDrops(Mutex<BTreeMap<u64, PendingFile>>);

struct PendingFile {
    count: usize,
    since: Instant,
    /// Closed when the entry is removed.
    ended: watch::Sender<()>,
}

/// Keeps a file pending.
pub(super) struct PendingDrop {
    table: Arc<PendingDrops>,
    pub(super) file: INodeNo,
}

impl PendingDrops {
    pub(super) fn begin(self: &Arc<Self>, file: INodeNo) -> PendingDrop {
        let new = || PendingFile { count: 0, since: Instant::now(), ended: watch::Sender::new(()) };
        self.0.lock().entry(file.0).or_insert_with(new).count += 1;
        PendingDrop { table: self.clone(), file }
    }

    /// Since when the file is pending, if it is.
    pub(super) fn since(&self, file: INodeNo) -> Option<Instant> {
        self.0.lock().get(&file.0).map(|pending| pending.since)
    }

    /// Resolves once the drops that are in progress now have ended.
    pub(super) fn ended(&self, file: INodeNo) -> impl Future<Output = ()> + use<> {
        let ended = self.0.lock().get(&file.0).map(|pending| pending.ended.subscribe());
        async move {
            if let Some(mut ended) = ended {
                let _ = ended.changed().await;
            }
        }
    }
}

impl PendingDrop {
    /// Drops the pages. If a request blocks one attempt, the next leaves its pages out.
    pub(super) async fn run(self, notifier: Arc<Notifier>, locked: Arc<LockedPages>) {
        while !attempt(&notifier, &locked, self.file).await {}
    }
}

impl Drop for PendingDrop {
    fn drop(&mut self) {
        let mut files = self.table.0.lock();
        let Some(pending) = files.get_mut(&self.file.0) else { return };
        pending.count -= 1;
        if pending.count == 0 {
            files.remove(&self.file.0);
        }
    }
}

/// What the thread of an attempt reports. It stops when this is dropped.
#[derive(Default)]
struct Progress {
    thread: OnceLock<Process>,
    is_at_written_page: AtomicBool,
}

/// Returns false if the attempt is blocked, and the requests in flight call for another plan.
async fn attempt(notifier: &Arc<Notifier>, locked: &LockedPages, file: INodeNo) -> bool {
    let plan = locked.plan(file.0, Instant::now());
    let progress = Arc::new(Progress::default());
    let mut worker = {
        let notifier = notifier.clone();
        let plan = plan.clone();
        let progress = Arc::downgrade(&progress);
        spawn_blocking(move || execute(&notifier, file, plan, &progress))
    };
    while timeout(LOCKED_PAUSE, &mut worker).await.is_err() {
        let is_at_written_page = progress.is_at_written_page.load(SeqCst);
        if !progress.thread.get().is_some_and(|thread| thread.may_be_blocked()) {
            continue;
        }
        if locked.plan(file.0, Instant::now()) != plan {
            return false;
        }
        if is_at_written_page && !plan.awaits_read {
            break;
        }
    }
    true
}

fn execute(notifier: &Notifier, file: INodeNo, plan: DropPlan, progress: &Weak<Progress>) -> Option<()> {
    let writer = notifier.reserve();
    progress.upgrade()?.thread.get_or_init(|| writer.thread());
    for (offset, length) in plan.ranges {
        writer.contents(file, offset, length);
        progress.upgrade()?;
    }
    let page = plan.written?;
    progress.upgrade()?.is_at_written_page.store(true, SeqCst);
    writer.contents(file, page.start, page.end - page.start);
    Some(())
}
