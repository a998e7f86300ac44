//! Access times (`st_atime`) of reads through this mount.
//!
//! A read records its time here without blocking. A task reports the times to the metadata service in batches
//! every few seconds. Local programs see them immediately. Times that cannot be reported are dropped; the
//! next read records a new one.
//!
//! ```text
//!   read ──> fresh ──(delay)──> reported ──(delay)──> known to the cache
//!              └─────── shown to programs ──────┘
//! ```

use super::sessions::MountSessions;
use futures::channel::oneshot;
use futures::future::join_all;
use mooseng_core::env::{Env, timeout};
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::{ACCESS_TIMES_MAX, AccessTime, Attr, Caller, Op};
use mooseng_core::sync::Mutex;
use mooseng_core::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Max unreported times. Reads of further inodes record none.
const FRESH_MAX: usize = 16_384;
/// This many unreported times trigger an early report.
const REPORT_THRESHOLD: usize = FRESH_MAX / 4;
/// Max wait for a group. The next round, and programs that set a time, wait for the report.
const GROUP_WAIT_MAX: Duration = Duration::from_secs(5);

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Which reads change the access time. The names are those of mount(8).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum AtimeMode {
    /// `noatime`: none.
    Never,
    /// `relatime`: the first read after a change of the inode, and one a day.
    #[default]
    Relative,
    /// `strictatime`: each read.
    Strict,
}

impl AtimeMode {
    /// Does a read at this time change the access time of an inode with these attributes?
    fn changes(self, attr: &Attr, at: WallTime) -> bool {
        let unread = attr.atime <= attr.mtime || attr.atime <= attr.ctime;
        let age = Duration::from_nanos(at.0.saturating_sub(attr.atime.0).max(0).unsigned_abs());
        match self {
            AtimeMode::Never => false,
            AtimeMode::Relative => at > attr.atime && (unread || age >= DAY),
            AtimeMode::Strict => at > attr.atime,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AtimeConfig {
    pub mode: AtimeMode,
    /// How long access times wait until they are reported together.
    pub delay: Duration,
}

impl Default for AtimeConfig {
    fn default() -> Self {
        Self { mode: AtimeMode::default(), delay: Duration::from_secs(5) }
    }
}

type Times = BTreeMap<InodeId, AccessTime>;

/// Applies `times` to the attributes.
fn with_atime(times: &Times, attr: Attr) -> Attr {
    match times.get(&attr.inode) {
        Some(time) if time.replaces(attr.version, attr.atime) => Attr { atime: time.atime, ..attr },
        _ => attr,
    }
}

#[derive(Debug, Default)]
struct PendingTimes {
    /// Not reported yet.
    fresh: Times,
    /// Reported in the last round. Not yet applied to the cache, which may still receive replies to earlier
    /// queries.
    reported: Times,
    /// The reporting task is running.
    has_task: bool,
    /// Wakes that task early.
    wake: Option<oneshot::Sender<()>>,
}

impl PendingTimes {
    /// Records a read. `committed` comes from the service; `local` also reflects uncommitted writes. Returns
    /// true if the caller must start the reporting task.
    fn read(&mut self, mode: AtimeMode, committed: &Attr, local: &Attr, at: WallTime) -> bool {
        // The attributes that the service will have when this report arrives.
        let seen = with_atime(&self.reported, *committed);
        let atime = with_atime(&self.fresh, seen).atime;
        let is_full = self.fresh.len() >= FRESH_MAX && !self.fresh.contains_key(&committed.inode);
        if is_full || !mode.changes(&Attr { atime, ..*local }, at) {
            return false;
        }
        let time = AccessTime {
            inode: committed.inode,
            atime: at,
            seen_version: seen.version,
            seen_atime: seen.atime,
        };
        self.fresh.insert(committed.inode, time);
        if self.fresh.len() >= REPORT_THRESHOLD
            && let Some(wake) = self.wake.take()
        {
            let _ = wake.send(());
        }
        !std::mem::replace(&mut self.has_task, true)
    }

    fn visible(&self, attr: Attr) -> Attr {
        with_atime(&self.fresh, with_atime(&self.reported, attr))
    }

    /// Discards an inode's time. Returns true if its report may be in flight.
    fn forget(&mut self, inode: InodeId) -> bool {
        self.fresh.remove(&inode);
        self.reported.remove(&inode).is_some()
    }

    /// Moves the fresh times to `reported`. Returns those of the previous round, which the service has
    /// applied.
    fn next_round(&mut self) -> Vec<AccessTime> {
        let fresh = std::mem::take(&mut self.fresh);
        std::mem::replace(&mut self.reported, fresh).into_values().collect()
    }

    /// The next batch to report, starting after the given inode.
    fn batch(&self, after: Option<InodeId>) -> Vec<AccessTime> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.reported.range((from, Bound::Unbounded)).map(|(_, time)| *time).take(ACCESS_TIMES_MAX).collect()
    }

    /// Drops times that could not be reported.
    fn drop_reported(&mut self, times: &[AccessTime]) {
        for time in times {
            self.reported.remove(&time.inode);
        }
    }

    /// Returns the signal that wakes the reporting task early.
    fn wait(&mut self) -> oneshot::Receiver<()> {
        let (wake, woken) = oneshot::channel();
        self.wake = Some(wake);
        woken
    }

    /// Returns true if the task has no work left and must end. The next read starts a new one.
    fn stop_if_idle(&mut self) -> bool {
        self.has_task = !(self.fresh.is_empty() && self.reported.is_empty());
        !self.has_task
    }
}

/// A mount's access times that have not yet reached both the service and the cache.
pub(super) struct AccessTimes {
    env: Env,
    config: AtimeConfig,
    sessions: Arc<MountSessions>,
    pending: Mutex<PendingTimes>,
    /// Reads record no times. Those of earlier reads are still shown and reported.
    paused: AtomicBool,
    /// Held while a report is in flight.
    reporting: futures::lock::Mutex<()>,
}

impl AccessTimes {
    pub(super) fn new(env: &Env, config: AtimeConfig, sessions: Arc<MountSessions>) -> Arc<Self> {
        let (pending, reporting) = (Mutex::default(), futures::lock::Mutex::default());
        Arc::new(Self {
            env: env.clone(),
            config,
            sessions,
            pending,
            paused: AtomicBool::new(false),
            reporting,
        })
    }

    pub(super) fn entries(&self) -> usize {
        let pending = self.pending.lock();
        pending.fresh.len() + pending.reported.len()
    }

    fn is_off(&self) -> bool {
        self.config.mode == AtimeMode::Never
    }

    pub(super) fn records_reads(&self) -> bool {
        !self.is_off() && !self.paused.load(Ordering::Relaxed)
    }

    pub(super) fn set_paused(&self, paused: bool) {
        self.paused.store(paused, Ordering::Relaxed);
    }

    /// Records a read: see [`PendingTimes::read`].
    pub(super) fn read(self: &Arc<Self>, committed: &Attr, local: &Attr, at: WallTime) {
        let starts = self.pending.lock().read(self.config.mode, committed, local, at);
        if starts {
            self.env.spawn("access times", report_in_rounds(Arc::downgrade(self)));
        }
    }

    /// The attributes as programs on this mount see them.
    pub(super) fn visible(&self, attr: Attr) -> Attr {
        if self.is_off() { attr } else { self.pending.lock().visible(attr) }
    }

    /// Call before setting the access time explicitly, so that earlier reads cannot overwrite it.
    pub(super) async fn forget(&self, inode: InodeId) {
        let in_flight = !self.is_off() && self.pending.lock().forget(inode);
        if in_flight {
            drop(self.reporting.lock().await);
        }
    }

    /// Returns whether the group of these times has applied them.
    async fn send_share(&self, times: &[AccessTime]) -> bool {
        let op = Op::SetAccessTimes { times: times.to_vec() };
        let change = async { self.sessions.change(&Caller::ROOT, &op).await.is_ok() };
        timeout(&self.env, GROUP_WAIT_MAX, change).await.unwrap_or(false)
    }

    /// Sends each group its share of the times, unless it has `failed` before. Returns the groups that fail.
    async fn send(&self, times: Vec<AccessTime>, failed: &BTreeSet<GroupId>) -> Vec<GroupId> {
        let mut shares: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for time in times {
            shares.entry(self.sessions.slots.owner_of(time.inode)).or_default().push(time);
        }
        let sends = shares.into_iter().map(|(group, times)| async move {
            if !failed.contains(&group) && self.send_share(&times).await {
                return None;
            }
            self.pending.lock().drop_reported(&times);
            Some(group)
        });
        join_all(sends).await.into_iter().flatten().collect()
    }

    /// Reports all recorded times.
    pub(super) async fn report(&self) {
        let _reporting = self.reporting.lock().await;
        let applied = self.pending.lock().next_round();
        if let Some(cache) = self.sessions.cache() {
            cache.update_atimes(&applied);
        }
        let mut after = None;
        let mut failed = BTreeSet::new();
        loop {
            let times = self.pending.lock().batch(after);
            let Some(last) = times.last() else { return };
            after = Some(last.inode);
            failed.extend(self.send(times, &failed).await);
        }
    }
}

/// Reports access times until none are pending or the mount is dropped.
async fn report_in_rounds(times: Weak<AccessTimes>) {
    loop {
        let Some(this) = times.upgrade() else { return };
        let (env, delay, woken) = (this.env.clone(), this.config.delay, this.pending.lock().wait());
        drop(this);
        // An error means that the time has passed, or that the mount is gone.
        let _ = timeout(&env, delay, woken).await;
        let Some(this) = times.upgrade() else { return };
        this.report().await;
        let is_idle = this.pending.lock().stop_if_idle();
        if is_idle {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::tests::{self, file};

    const HOUR: i64 = 3_600_000_000_000;

    /// A file last changed at `changed` and last read at `atime`.
    fn attr(counter: u64, atime: i64, changed: i64) -> Attr {
        let (atime, changed) = (WallTime(atime), WallTime(changed));
        Attr { atime, mtime: changed, ctime: changed, ..tests::attr(file(counter)) }
    }

    fn read(pending: &mut PendingTimes, committed: &Attr, at: i64) -> bool {
        pending.read(AtimeMode::Relative, committed, committed, WallTime(at))
    }

    #[test]
    fn relatime_updates_after_a_change_or_a_day() {
        let changes = |atime, changed, at| {
            let attr = attr(1, atime, changed);
            let modes = [AtimeMode::Never, AtimeMode::Relative, AtimeMode::Strict];
            modes.map(|mode| mode.changes(&attr, WallTime(at)))
        };
        assert_eq!(changes(5, 5, 6), [false, true, true], "never read");
        assert_eq!(changes(6, 5, 7), [false, false, true], "read since");
        assert_eq!(changes(6, 5, 6 + 24 * HOUR - 1), [false, false, true]);
        assert_eq!(changes(6, 5, 6 + 24 * HOUR), [false, true, true], "a day ago");
        assert_eq!(changes(6, 9, 5), [false; 3], "by a clock that is behind");
        let status = Attr { mtime: WallTime(5), ..attr(1, 7, 8) };
        assert!(AtimeMode::Relative.changes(&status, WallTime(9)), "only its status has changed since");
    }

    #[test]
    fn a_read_is_shown_at_once_and_reported_once() {
        let (mut pending, committed) = (PendingTimes::default(), attr(1, 5, 5));
        assert!(read(&mut pending, &committed, 10), "a task is started");
        assert!(!read(&mut pending, &committed, 11), "it is read already");
        assert!(!read(&mut pending, &attr(2, 5, 5), 12), "the task is running");
        assert_eq!(pending.visible(committed), Attr { atime: WallTime(10), ..committed });
        assert!(pending.next_round().is_empty());
        let batch = pending.batch(None);
        assert_eq!(batch.iter().map(|time| time.atime).collect::<Vec<_>>(), [WallTime(10), WallTime(12)]);
        assert_eq!(
            (pending.batch(Some(file(1))), pending.batch(Some(file(2)))),
            (batch[1..].to_vec(), vec![])
        );
        assert_eq!(pending.visible(committed).atime, WallTime(10), "also applied to a late reply");
        assert!(!pending.stop_if_idle());
        assert_eq!(pending.next_round(), batch, "the cache knows from now on");
        assert!(pending.stop_if_idle());
        assert!(read(&mut pending, &attr(3, 5, 5), 20), "another task is started");
    }

    /// The file is written to between two reads, and the write is committed before the second read is reported.
    #[test]
    fn each_report_is_based_on_the_one_before() {
        let (mut pending, committed) = (PendingTimes::default(), attr(1, 5, 5));
        read(&mut pending, &committed, 10);
        pending.next_round();
        let local = Attr { mtime: WallTime(15), ctime: WallTime(15), ..committed };
        pending.read(AtimeMode::Relative, &committed, &local, WallTime(20));
        pending.next_round();
        let time = pending.batch(None)[0];
        assert_eq!((time.atime, time.seen_atime), (WallTime(20), WallTime(10)));
        assert!(time.replaces(committed.version + 1, WallTime(10)));
    }

    #[test]
    fn a_time_that_a_program_sets_is_not_undone() {
        let (mut pending, committed) = (PendingTimes::default(), attr(1, 5, 5));
        read(&mut pending, &committed, 10);
        assert!(!pending.forget(committed.inode), "it was not reported");
        assert_eq!(pending.visible(committed), committed);
        read(&mut pending, &committed, 20);
        pending.next_round();
        assert!(pending.forget(committed.inode), "the report may be in flight");
        assert_eq!((pending.visible(committed), pending.batch(None)), (committed, vec![]));
    }

    #[test]
    fn a_failed_report_drops_its_times() {
        let mut pending = PendingTimes::default();
        (1..=3).for_each(|counter| _ = read(&mut pending, &attr(counter, 5, 5), 10));
        pending.next_round();
        pending.drop_reported(&pending.batch(Some(file(1))));
        let visible = |counter| pending.visible(attr(counter, 5, 5)).atime.0;
        assert_eq!([visible(1), visible(2), visible(3)], [10, 5, 5]);
    }

    #[test]
    fn pending_times_are_bounded() {
        let mut pending = PendingTimes::default();
        let mut woken = pending.wait();
        for counter in 1..=FRESH_MAX as u64 {
            read(&mut pending, &attr(counter, 5, 5), 10);
            let is_woken = matches!(woken.try_recv(), Ok(Some(())));
            assert_eq!(is_woken, counter == REPORT_THRESHOLD as u64, "{counter}");
        }
        let late = attr(FRESH_MAX as u64 + 1, 5, 5);
        read(&mut pending, &late, 10);
        assert_eq!((pending.fresh.len(), pending.visible(late)), (FRESH_MAX, late));
    }
}
