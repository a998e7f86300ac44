//! What the kernel may believe, and that it is told in time when it may not any more.
//!
//! An answer says for how long it is true: as long as the mount's lease. It is sent while `told` is locked,
//! and written down there, so whoever drops something from the cache and then looks into `told` finds every
//! answer that the kernel has of it.
//!
//! The kernel locks a directory while it makes, removes or looks up something in it, and to be told of a
//! name it needs that lock. What it waits for in a directory may in turn wait for our recall to be dealt
//! with, so nobody waits for it for longer than [`FORGET_MAX`]; the names are forgotten as soon as the
//! directory is free, or when they run out.

use super::convert::{inode, number};
use super::notices::Notices;
use super::told::{Taken, Told};
use bytes::Bytes;
use fuser::INodeNo;
use futures::FutureExt;
use futures::future::{BoxFuture, join, ready};
use mooseng_client::cache::{Beyond, Dropped};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Name;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// How long it is waited for that the kernel forgets.
const FORGET_MAX: Duration = Duration::from_millis(50);
/// An answer that was sent just before may be taken in just after: it is told once more after this.
const ONCE_MORE_AFTER: Duration = Duration::from_millis(5);
/// If dropping the pages of a file takes so long, the next files do not wait for it.
const STUCK_AFTER: Duration = Duration::from_millis(10);
/// Files share so many counters. A prime, because inode numbers are regular.
const READ_COUNTERS: usize = 1_021;

pub(super) struct Kernel {
    runtime: runtime::Handle,
    /// Nothing lasting is told before it is there.
    notices: OnceLock<Arc<Notices>>,
    told: Mutex<Told>,
    page_reads: [AtomicUsize; READ_COUNTERS],
}

impl Kernel {
    pub(super) fn new(runtime: runtime::Handle) -> Self {
        Self {
            runtime,
            notices: OnceLock::new(),
            told: Mutex::default(),
            page_reads: [const { AtomicUsize::new(0) }; _],
        }
    }

    /// From now on the kernel can be told otherwise, so it may believe something.
    pub(super) fn connect(&self, notices: Notices) {
        let _ = self.notices.set(Arc::new(notices));
    }

    /// To tell the kernel something that lasts. It is sent while this is held.
    pub(super) fn tell(&self) -> Telling<'_> {
        let (mut told, now) = (self.lock(), Instant::now());
        let may_last = self.notices.get().is_some() && told.has_room(now);
        Telling { told, now, may_last }
    }

    /// The kernel is about to give what has the first name the second one, or to exchange them.
    pub(super) fn moves_name(&self, from: &(InodeId, Name), to: &(InodeId, Name), exchanges: bool) {
        let now = Instant::now();
        let [from, to] = [from, to].map(|(parent, name)| (*parent, Bytes::copy_from_slice(name.as_bytes())));
        let [from, to] = [(from.0, &from.1), (to.0, &to.1)];
        let mut told = self.lock();
        told.moves([from, to], now);
        if exchanges {
            told.moves([to, from], now);
        }
    }

    /// The kernel is about to put pages of a file into its cache. It is told to drop them when the mount gives the
    /// file's delegation back.
    pub(super) fn caches_pages(&self, number: INodeNo) {
        if let Ok(inode) = inode(number) {
            self.lock().contents(inode);
        }
    }

    /// Counts the reads that fill the page cache of this file, and of a few others.
    pub(super) fn page_reads(&self, inode: INodeNo) -> &AtomicUsize {
        &self.page_reads[inode.0 as usize % READ_COUNTERS]
    }

    pub(super) fn may_have_pages(&self, number: INodeNo) -> bool {
        inode(number).is_ok_and(|inode| self.lock().has_contents(inode))
    }

    /// Drops what is cached of a file's data, and then does what was to come after that. It may wait for reads
    /// of the file that are under way, so it has a thread of its own.
    pub(super) fn drop_contents(&self, inode: INodeNo, after: impl FnOnce() + Send + 'static) {
        self.drop_range(inode, 0, 0, after);
    }

    /// The same for the pages of a range. Length 0 means up to the end.
    pub(super) fn drop_range(
        &self,
        inode: INodeNo,
        offset: u64,
        length: u64,
        after: impl FnOnce() + Send + 'static,
    ) {
        let notices = self.notices.get().cloned();
        self.runtime.spawn_blocking(move || {
            if let Some(notices) = notices {
                notices.contents(inode, offset, length);
            }
            after();
        });
    }

    fn lock(&self) -> MutexGuard<'_, Told> {
        self.told.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An answer that is about to be sent.
pub(super) struct Telling<'a> {
    told: MutexGuard<'a, Told>,
    now: Instant,
    may_last: bool,
}

impl Telling<'_> {
    /// For how long the kernel may believe attributes that are true for so long.
    pub(super) fn attributes(&mut self, inode: InodeId, true_for: Duration) -> Option<Duration> {
        let lifetime = self.lifetime(true_for)?;
        self.told.attributes(inode, self.now, true_for);
        Some(lifetime)
    }

    pub(super) fn name(&mut self, parent: InodeId, name: &[u8], true_for: Duration) -> Option<Duration> {
        let lifetime = self.lifetime(true_for)?;
        self.told.name(parent, Bytes::copy_from_slice(name), self.now, true_for);
        Some(lifetime)
    }

    fn lifetime(&self, true_for: Duration) -> Option<Duration> {
        /// The kernel counts in ticks of its clock, and rounds up.
        const TICKS: Duration = Duration::from_millis(20);
        true_for.checked_sub(TICKS).filter(|lifetime| self.may_last && !lifetime.is_zero())
    }
}

fn expire(notices: &Notices, taken: &Taken) {
    taken.attributes.iter().for_each(|inode| notices.attributes(number(*inode)));
    taken.names.iter().for_each(|(parent, name)| notices.name(number(*parent), name));
}

/// Drops the cached pages of files. The kernel first waits for a file's reads in flight, which hang while the mount
/// is cut off. So another thread takes over the remaining files whenever one file takes long.
async fn drop_pages(notices: Arc<Notices>, files: Arc<[InodeId]>) {
    let (next, mut workers) = (Arc::new(AtomicUsize::new(0)), JoinSet::new());
    let mut taken_before = 0;
    while let taken = next.load(Ordering::Relaxed)
        && taken < files.len()
    {
        if taken == std::mem::replace(&mut taken_before, taken) {
            let (notices, files, next) = (notices.clone(), files.clone(), next.clone());
            workers.spawn_blocking(move || {
                while let Some(inode) = files.get(next.fetch_add(1, Ordering::Relaxed)) {
                    notices.contents(number(*inode), 0, 0);
                }
            });
        }
        let _ = timeout(STUCK_AFTER, workers.join_next()).await;
    }
    while workers.join_next().await.is_some() {}
}

impl Beyond for Kernel {
    fn doubt(&self, inodes: &[InodeId]) {
        let taken = self.lock().take_attributes(inodes, Instant::now());
        if let Some(notices) = self.notices.get() {
            taken.into_iter().for_each(|inode| notices.attributes(number(inode)));
        }
    }

    fn forget(&self, dropped: Dropped) -> BoxFuture<'static, ()> {
        let now = Instant::now();
        let taken = match dropped {
            Dropped::These(inodes) => self.lock().take(&inodes, now),
            Dropped::Everything => self.lock().take_all_but(&BTreeSet::new(), now),
            Dropped::AllBut(kept) => self.lock().take_all_but(&kept, now),
        };
        let Some(notices) = self.notices.get().filter(|_| !taken.is_empty()).cloned() else {
            return ready(()).boxed();
        };
        let (files, is_fresh) = (Arc::<[InodeId]>::from(&taken.contents[..]), taken.is_fresh);
        let for_pages = notices.clone();
        let dropped = self.runtime.spawn(async move {
            drop_pages(for_pages.clone(), files.clone()).await;
            if is_fresh {
                sleep(ONCE_MORE_AFTER).await;
                drop_pages(for_pages, files).await;
            }
        });
        let expired = self.runtime.spawn_blocking(move || {
            expire(&notices, &taken);
            if is_fresh {
                std::thread::sleep(ONCE_MORE_AFTER);
                expire(&notices, &taken);
            }
        });
        async move {
            let _ = timeout(FORGET_MAX, join(expired, dropped)).await;
        }
        .boxed()
    }
}
