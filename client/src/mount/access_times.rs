//! Access times (`st_atime`) of what is read through this mount.
//!
//! A read notes its time here and waits for nobody. A task reports the times to the metadata service every few seconds,
//! many in one change. Programs on this mount see them at once. What cannot be reported is dropped: the next read notes
//! another time.
//!
//! ```text
//!   read ──> fresh ──(delay)──> reported ──(delay)──> known to the cache
//!              └─────── shown to programs ──────┘
//! ```

use super::sessions::Sessions;
use futures::channel::oneshot;
use mooseng_core::env::{Env, timeout};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{ACCESS_TIMES_MAX, AccessTime, Attr, Caller, Op};
use mooseng_core::time::WallTime;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

/// Times that wait to be reported: reads of further inodes note none.
const FRESH_MAX: usize = 16_384;
/// So many are reported without waiting for more.
const FRESH_MANY: usize = FRESH_MAX / 4;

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

/// The attributes once these times are in force.
fn after(times: &Times, attr: Attr) -> Attr {
    match times.get(&attr.inode) {
        Some(time) if time.replaces(attr.version, attr.atime) => Attr { atime: time.atime, ..attr },
        _ => attr,
    }
}

#[derive(Debug, Default)]
struct Noted {
    /// Not reported yet.
    fresh: Times,
    /// Reported in the last round. The cache does not know them yet: it may still get attributes that were asked for
    /// before.
    reported: Times,
    /// A task reports them.
    has_task: bool,
    /// Wakes that task before its time.
    wake: Option<oneshot::Sender<()>>,
}

impl Noted {
    /// Notes a read. `told` is what the service said of the inode; `here` also has what was written here and is not
    /// committed yet. True if a task has to be started that reports the time.
    fn read(&mut self, mode: AtimeMode, told: &Attr, here: &Attr, at: WallTime) -> bool {
        // What the service knows when it hears of this read.
        let seen = after(&self.reported, *told);
        let atime = after(&self.fresh, seen).atime;
        let is_full = self.fresh.len() >= FRESH_MAX && !self.fresh.contains_key(&told.inode);
        if is_full || !mode.changes(&Attr { atime, ..*here }, at) {
            return false;
        }
        let time =
            AccessTime { inode: told.inode, atime: at, seen_version: seen.version, seen_atime: seen.atime };
        self.fresh.insert(told.inode, time);
        if self.fresh.len() >= FRESH_MANY
            && let Some(wake) = self.wake.take()
        {
            let _ = wake.send(());
        }
        !std::mem::replace(&mut self.has_task, true)
    }

    fn shown(&self, attr: Attr) -> Attr {
        after(&self.fresh, after(&self.reported, attr))
    }

    /// True if the time may be on its way to the service.
    fn forget(&mut self, inode: InodeId) -> bool {
        self.fresh.remove(&inode);
        self.reported.remove(&inode).is_some()
    }

    /// All fresh times are reported from now on. Gives those of the round before, which the service knows.
    fn next_round(&mut self) -> Vec<AccessTime> {
        let fresh = std::mem::take(&mut self.fresh);
        std::mem::replace(&mut self.reported, fresh).into_values().collect()
    }

    /// What is reported together, behind this inode.
    fn batch(&self, behind: Option<InodeId>) -> Vec<AccessTime> {
        let from = behind.map_or(Bound::Unbounded, Bound::Excluded);
        self.reported.range((from, Bound::Unbounded)).map(|(_, time)| *time).take(ACCESS_TIMES_MAX).collect()
    }

    /// The times from this inode on could not be reported.
    fn drop_from(&mut self, first: InodeId) {
        drop(self.reported.split_off(&first));
    }

    /// The task that reports them waits. It is woken early if there are many.
    fn wait(&mut self) -> oneshot::Receiver<()> {
        let (wake, woken) = oneshot::channel();
        self.wake = Some(wake);
        woken
    }

    /// Is there nothing left to do? Then the task ends, and the next read starts another one.
    fn is_over(&mut self) -> bool {
        self.has_task = !(self.fresh.is_empty() && self.reported.is_empty());
        !self.has_task
    }
}

/// The access times of a mount that are not known everywhere yet.
pub(super) struct AccessTimes<E: Env> {
    env: E,
    config: AtimeConfig,
    sessions: Arc<Sessions<E>>,
    noted: Mutex<Noted>,
    /// Held while times are on their way to the service.
    reporting: futures::lock::Mutex<()>,
}

impl<E: Env> AccessTimes<E> {
    pub(super) fn new(env: &E, config: AtimeConfig, sessions: Arc<Sessions<E>>) -> Arc<Self> {
        let (noted, reporting) = (Mutex::default(), futures::lock::Mutex::default());
        Arc::new(Self { env: env.clone(), config, sessions, noted, reporting })
    }

    fn noted(&self) -> MutexGuard<'_, Noted> {
        self.noted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_off(&self) -> bool {
        self.config.mode == AtimeMode::Never
    }

    /// Something was read: see [`Noted::read`].
    pub(super) fn read(self: &Arc<Self>, told: &Attr, here: &Attr, at: WallTime) {
        let starts = self.noted().read(self.config.mode, told, here, at);
        if starts {
            self.env.spawn("access times", report_in_rounds(Arc::downgrade(self)));
        }
    }

    /// The attributes as programs on this mount see them.
    pub(super) fn shown(&self, attr: Attr) -> Attr {
        if self.is_off() { attr } else { self.noted().shown(attr) }
    }

    /// A program sets the access time: reads before that change it no more.
    pub(super) async fn forget(&self, inode: InodeId) {
        let is_on_its_way = !self.is_off() && self.noted().forget(inode);
        if is_on_its_way {
            drop(self.reporting.lock().await);
        }
    }

    /// Reports all that is noted.
    pub(super) async fn report(&self) {
        let _reporting = self.reporting.lock().await;
        let known = self.noted().next_round();
        if let Some(cache) = self.sessions.cache() {
            cache.were_read(&known);
        }
        let mut behind = None;
        loop {
            let times = self.noted().batch(behind);
            let (Some(first), Some(last)) = (times.first(), times.last()) else { return };
            let first = first.inode;
            behind = Some(last.inode);
            let reported = self.sessions.change(&Caller::ROOT, &Op::SetAccessTimes { times }).await;
            if reported.is_err() {
                return self.noted().drop_from(first);
            }
        }
    }
}

/// Reports access times as long as something is read, and the mount is there.
async fn report_in_rounds<E: Env>(times: Weak<AccessTimes<E>>) {
    loop {
        let Some(this) = times.upgrade() else { return };
        let (env, delay, woken) = (this.env.clone(), this.config.delay, this.noted().wait());
        drop(this);
        // An error means that the time has passed, or that the mount is gone.
        let _ = timeout(&env, delay, woken).await;
        let Some(this) = times.upgrade() else { return };
        this.report().await;
        let is_over = this.noted().is_over();
        if is_over {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::class::StorageClass;
    use mooseng_core::id::{IdKind, Slot};
    use mooseng_core::namespace::FileKind;

    const HOUR: i64 = 3_600_000_000_000;

    fn file(counter: u64) -> InodeId {
        InodeId::new(0, IdKind::File, Slot::default(), counter).unwrap()
    }

    /// A file that was made at 0, changed last at `changed`, and read last at `atime`.
    fn attr(counter: u64, atime: i64, changed: i64) -> Attr {
        let (atime, changed) = (WallTime(atime), WallTime(changed));
        Attr {
            inode: file(counter),
            kind: FileKind::Regular,
            mode: 0o644,
            links: 1,
            uid: 0,
            gid: 0,
            size: 9,
            atime,
            mtime: changed,
            ctime: changed,
            version: 3,
            class: StorageClass::default(),
            blocks: 1,
            rdev: 0,
        }
    }

    fn read(noted: &mut Noted, told: &Attr, at: i64) -> bool {
        noted.read(AtimeMode::Relative, told, told, WallTime(at))
    }

    #[test]
    fn relatime_changes_what_was_not_read_since_its_last_change_or_for_a_day() {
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
        let (mut noted, told) = (Noted::default(), attr(1, 5, 5));
        assert!(read(&mut noted, &told, 10), "a task is started");
        assert!(!read(&mut noted, &told, 11), "it is read already");
        assert!(!read(&mut noted, &attr(2, 5, 5), 12), "the task is there");
        assert_eq!(noted.shown(told), Attr { atime: WallTime(10), ..told });
        assert!(noted.next_round().is_empty());
        let batch = noted.batch(None);
        assert_eq!(batch.iter().map(|time| time.atime).collect::<Vec<_>>(), [WallTime(10), WallTime(12)]);
        assert_eq!((noted.batch(Some(file(1))), noted.batch(Some(file(2)))), (batch[1..].to_vec(), vec![]));
        assert_eq!(noted.shown(told).atime, WallTime(10), "the answer to an earlier question");
        assert!(!noted.is_over());
        assert_eq!(noted.next_round(), batch, "the cache knows from now on");
        assert!(noted.is_over());
        assert!(read(&mut noted, &attr(3, 5, 5), 20), "another task is started");
    }

    /// The file is written to between two reads, and the write is committed before the second read is reported.
    #[test]
    fn each_report_is_based_on_the_one_before() {
        let (mut noted, told) = (Noted::default(), attr(1, 5, 5));
        read(&mut noted, &told, 10);
        noted.next_round();
        let here = Attr { mtime: WallTime(15), ctime: WallTime(15), ..told };
        noted.read(AtimeMode::Relative, &told, &here, WallTime(20));
        noted.next_round();
        let time = noted.batch(None)[0];
        assert_eq!((time.atime, time.seen_atime), (WallTime(20), WallTime(10)));
        assert!(time.replaces(told.version + 1, WallTime(10)));
    }

    #[test]
    fn a_time_that_a_program_sets_is_not_undone() {
        let (mut noted, told) = (Noted::default(), attr(1, 5, 5));
        read(&mut noted, &told, 10);
        assert!(!noted.forget(told.inode), "it was not reported");
        assert_eq!(noted.shown(told), told);
        read(&mut noted, &told, 20);
        noted.next_round();
        assert!(noted.forget(told.inode), "it may be on its way");
        assert_eq!((noted.shown(told), noted.batch(None)), (told, vec![]));
    }

    #[test]
    fn what_cannot_be_reported_is_dropped() {
        let mut noted = Noted::default();
        (1..=3).for_each(|counter| _ = read(&mut noted, &attr(counter, 5, 5), 10));
        noted.next_round();
        noted.drop_from(file(2));
        let shown = |counter| noted.shown(attr(counter, 5, 5)).atime.0;
        assert_eq!([shown(1), shown(2), shown(3)], [10, 5, 5]);
    }

    #[test]
    fn there_is_room_for_so_many() {
        let mut noted = Noted::default();
        let mut woken = noted.wait();
        for counter in 1..=FRESH_MAX as u64 {
            read(&mut noted, &attr(counter, 5, 5), 10);
            let is_woken = matches!(woken.try_recv(), Ok(Some(())));
            assert_eq!(is_woken, counter == FRESH_MANY as u64, "{counter}");
        }
        let late = attr(FRESH_MAX as u64 + 1, 5, 5);
        read(&mut noted, &late, 10);
        assert_eq!((noted.fresh.len(), noted.shown(late)), (FRESH_MAX, late));
    }
}
