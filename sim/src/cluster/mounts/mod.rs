//! Clients that are mounts: each does its steps through a [`Mount`] of its own. Where one of them does
//! something at a time, a model in sequence says what every answer has to be; what waits to be written, leases
//! and recalls go their way meanwhile. Where all of them work at once, the bytes of files are judged by what
//! was acknowledged before, and no answer may be an error that a program cannot expect.

mod bytes;
mod directories;
mod follow;
mod names;
mod pages;

use super::files::DataConfig;
use super::watch::Watch;
use super::workload::{Client, Stop};
use crate::machine::SimEnv;
use crate::model::together::{Together, Turn};
use crate::model::{Expected, Limits};
use crate::oracle::Sight;
use crate::plan::{Knobs, Plan, Step};
use bytes::Open;
use directories::Listed;
use follow::Followed;
use mooseng_client::SessionConfig;
use mooseng_client::mount::{FsError, Mount, MountConfig};
use mooseng_core::env::{Clock, Env, sleep, timeout};
use mooseng_core::event::Event;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Attr, Op, Outcome, Query, Refusal};
use pages::Pages;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::future::Future;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

/// How long a mount that finds no cluster waits before it tries again.
const MOUNT_PAUSE: Duration = Duration::from_millis(100);
/// The number of the mount that looks at everything in the end.
const LOOKER: usize = 1_000;

/// What all mounts of a run share.
pub(super) struct Mounts {
    /// Whoever has it does something, if mounts take turns.
    turn: Arc<futures::lock::Mutex<()>>,
    /// What mounts that take turns have to show.
    together: Option<Mutex<Together>>,
    /// All mounts work at once, and nothing goes wrong: others see at once what a mount has written.
    calm: bool,
    /// The memory for maps is so small that write-back may wait for it.
    maps_may_fill: bool,
    /// Reads change access times.
    notes_reads: bool,
    /// By their numbers.
    seats: Mutex<BTreeMap<usize, Weak<Seat>>>,
    watch: Arc<Watch>,
}

impl Mounts {
    pub(super) fn new(plan: &Plan, limits: Limits, watch: Arc<Watch>) -> Self {
        let (turn, seats) = (Arc::default(), Mutex::default());
        let together = (!plan.topology.concurrent).then(|| Mutex::new(Together::new(limits)));
        let calm = plan.topology.concurrent && plan.is_calm();
        let notes_reads = plan.knobs.data.atime_ms > 0;
        let maps_may_fill = plan.knobs.extent_bytes_max < Knobs::default().extent_bytes_max;
        Self { turn, together, calm, maps_may_fill, notes_reads, seats, watch }
    }

    /// Does the leader know for certain that another mount has this file open for writing? Then no write is buffered.
    fn is_shared(&self, file: InodeId, number: usize) -> bool {
        self.any_other(number, |seat| {
            let tenure = seat.mount.tenure();
            tenure.is_some() && seat.open_of(file).is_some_and(|open| open.tenure == tenure)
        })
    }

    fn any_other(&self, number: usize, test: impl Fn(&Seat) -> bool) -> bool {
        let seats = self.seats.lock().unwrap_or_else(PoisonError::into_inner);
        let others = seats.iter().filter(|(other, _)| **other != number);
        others.filter_map(|(_, seat)| seat.upgrade()).any(|seat| test(&seat))
    }

    /// Asks the model of mounts that take turns, if they do.
    fn model<T>(&self, ask: impl FnOnce(&mut Together) -> T) -> Option<T> {
        let unkept = self.watch.record.take_unkept();
        let mut together = self.together.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner);
        unkept.into_iter().for_each(|file| together.bytes_in_doubt(file));
        Some(ask(&mut together))
    }
}

/// One life of a mount.
pub(super) struct Seat {
    /// Whoever has it does something: one of all mounts, or one of those who use this mount.
    turn: Arc<futures::lock::Mutex<()>>,
    mounts: Arc<Mounts>,
    env: SimEnv,
    /// Tells it from the others; whoever looks on in the end is beside them.
    number: usize,
    /// A longer write may be seen in part: it is made in several.
    write_bytes_max: u32,
    /// A longer append may be torn by another one.
    append_bytes_max: u32,
    mount: Mount<SimEnv>,
    open: Mutex<BTreeMap<InodeId, Open>>,
    listed: Mutex<BTreeMap<InodeId, Listed>>,
    /// As a kernel caches what it has read.
    pages: Mutex<Pages>,
    followed: Arc<Followed>,
}

/// Something is under way. If it ends in any other way than by an answer, it is in doubt.
struct UnderWay<'a> {
    mounts: &'a Mounts,
    op: Option<Op>,
    file: Option<InodeId>,
}

impl UnderWay<'_> {
    fn over(mut self) {
        (self.op, self.file) = (None, None);
    }
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        if let Some(op) = self.op.take() {
            self.mounts.model(|model| model.in_doubt(&op));
        }
        if let Some(file) = self.file.take() {
            self.mounts.model(|model| model.bytes_in_doubt(file));
        }
    }
}

/// Without an answer that says anything.
fn is_silent(error: &FsError) -> bool {
    matches!(error, FsError::TimedOut { .. } | FsError::SessionLost)
}

/// Does it set the mtime, and leave the size?
fn sets_mtime(op: &Op) -> bool {
    matches!(op, Op::SetAttr { change, .. } if change.mtime.is_some() && change.size.is_none())
}

/// Is it a truncation to a size above 0?
fn keeps_data(op: &Op) -> bool {
    matches!(op, Op::SetAttr { change, .. } if change.size.is_some_and(|size| size > 0))
}

impl Seat {
    async fn mount(
        mounts: &Arc<Mounts>,
        env: &SimEnv,
        number: usize,
        (session, data): (&SessionConfig, &DataConfig),
    ) -> Self {
        mounts.model(|model| model.begins(number));
        let config = MountConfig {
            store: data.store.clone(),
            file: data.file.clone(),
            atime: data.atime,
            ..MountConfig::new(session.clone())
        };
        // A mount may be told to keep nothing.
        let cache = session.cache;
        let config = MountConfig { session: SessionConfig { cache, ..config.session }, ..config };
        let mount = loop {
            match Mount::open(env, config.clone()).await {
                Ok(mount) => break mount,
                Err(_) => sleep(env, MOUNT_PAUSE).await,
            }
        };
        let (open, listed, pages) = (Mutex::default(), Mutex::default(), Mutex::default());
        let write_bytes_max = u32::try_from(data.file.commit_bytes_max()).unwrap_or(u32::MAX);
        let slice_bytes_max = u32::try_from(data.file.slice_bytes_max).unwrap_or(u32::MAX);
        let append_bytes_max = write_bytes_max.min(slice_bytes_max);
        let (mounts, env) = (mounts.clone(), env.clone());
        let turn = if mounts.together.is_some() { mounts.turn.clone() } else { Arc::default() };
        let followed = Arc::<Followed>::default();
        if let Some(cache) = mount.cache() {
            cache.tell(followed.clone());
        }
        Self {
            turn,
            mounts,
            env,
            number,
            write_bytes_max,
            append_bytes_max,
            mount,
            open,
            listed,
            pages,
            followed,
        }
    }

    fn say(&self, what: impl FnOnce() -> String) {
        if self.mounts.watch.is_taped() {
            self.env.note(Event::Note(what()));
        }
    }

    /// Something was answered, as it had to be or not. `None`: nobody can say.
    fn hold(&self, what: &dyn Debug, verdict: Option<Result<(), Expected>>) -> Result<(), Stop> {
        let record = &self.mounts.watch.record;
        record.judged();
        let Some(Err(expected)) = verdict else { return Ok(()) };
        let (what, expected) = (format!("{what:?}"), expected.to_string());
        let (at, client) = (record.now(), self.number);
        let sight = Sight::Mounted { client, what: &what, expected: Some(&expected) };
        record.judge(|judge| ((), judge.tell(at, sight)));
        Err(Stop::Absent)
    }

    /// What cannot be, whatever the model holds for possible.
    fn surprise(&self, what: &dyn Debug, error: &FsError) -> Stop {
        let expected = Expected::Shown(format!("anything else than: {error}"));
        self.hold(what, Some(Err(expected))).err().unwrap_or(Stop::Absent)
    }

    /// Something is about to be read, and may have this time as its access time from now on.
    fn reads(&self, inode: InodeId) {
        if self.mounts.notes_reads {
            let at = self.env.clock().wall();
            self.mounts.model(|model| model.accessed(self.number, inode, at));
        }
    }

    /// A change of names or attributes.
    async fn change<T>(
        &self,
        op: Op,
        call: impl Future<Output = Result<T, FsError>>,
        answer: impl Fn(&T) -> Answer,
    ) -> Result<T, Stop> {
        let under_way = UnderWay { mounts: &self.mounts, op: Some(op.clone()), file: None };
        let result = call.await;
        let outcome: Outcome = match &result {
            Ok(done) => Ok(answer(done)),
            Err(FsError::Refused(reason)) => Err(*reason),
            Err(error) if is_silent(error) => {
                self.say(|| format!("{op:?}: {error}"));
                return Err(Stop::Absent);
            }
            // A truncation fails if it would keep data that wait for space.
            Err(FsError::NoSpace { .. }) if self.mounts.maps_may_fill && keeps_data(&op) => {
                return Err(Stop::Absent);
            }
            // So does setting the mtime, which then changes nothing.
            Err(FsError::NoSpace { .. }) if self.mounts.maps_may_fill && sets_mtime(&op) => {
                under_way.over();
                return Err(Stop::Absent);
            }
            Err(FsError::Overtaken) if self.is_fenced_truncation(&op) => {
                under_way.over();
                return Err(Stop::Absent);
            }
            Err(error) => return Err(self.surprise(&op, error)),
        };
        under_way.over();
        self.say(|| format!("{op:?}: {outcome:?}"));
        let verdict = self.mounts.model(|model| model.changed(self.number, &op, &outcome));
        self.hold(&(&op, &outcome), verdict)?;
        self.mounts.watch.answered();
        result.map_err(|_| Stop::Absent)
    }

    /// Does `op` truncate, through a handle, a file of which data were dropped? It may fail then, as a write does.
    fn is_fenced_truncation(&self, op: &Op) -> bool {
        let Op::SetAttr { inode, change } = op else { return false };
        let is_truncation = change.by_handle && change.size.is_some();
        is_truncation && !self.mounts.calm && self.mounts.watch.record.has_lost_data(*inode)
    }

    /// A question; `None` is a refusal.
    async fn ask(
        &self,
        query: Query,
        call: impl Future<Output = Result<Answer, FsError>>,
    ) -> Result<Answer, Stop> {
        let outcome: Outcome = match call.await {
            Ok(answer) => Ok(answer),
            Err(FsError::Refused(reason)) => Err(reason),
            Err(error) if is_silent(&error) => return Err(Stop::Absent),
            Err(error) => return Err(self.surprise(&query, &error)),
        };
        self.say(|| format!("{query:?}: {outcome:?}"));
        let verdict = self.mounts.model(|model| model.answered(self.number, &query, &outcome));
        self.hold(&(&query, &outcome), verdict)?;
        outcome.map_err(|_| Stop::Absent)
    }

    async fn ask_attr(
        &self,
        query: Query,
        call: impl Future<Output = Result<Attr, FsError>>,
    ) -> Result<Attr, Stop> {
        match self.ask(query, async { call.await.map(Answer::Attr) }).await? {
            Answer::Attr(attr) => Ok(attr),
            _ => Err(Stop::Absent),
        }
    }

    async fn step(&self, step: &Step) -> Result<(), Stop> {
        if self.mounts.model(|model| model.is_at_a_loss()) == Some(true) {
            return Ok(());
        }
        self.say(|| step.to_string());
        let act = self.act(&step.action, step.label);
        match step.within.filter(|_| !self.mounts.watch.is_closed()) {
            None => act.await,
            // Dropped, it is interrupted.
            Some(within) => timeout(&self.env, within, act).await.unwrap_or(Ok(())),
        }
    }
}

impl Client {
    /// One life of a client that is a mount.
    pub(super) async fn live_as_mount(self: &Arc<Self>, env: &SimEnv, data: &DataConfig) {
        let Some(mounts) = &self.mounts else { return };
        let seat = Seat::mount(mounts, env, self.number, (&self.config(env), data)).await;
        let seat = Arc::new(seat);
        self.sits(&seat);
        mounts
            .seats
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(self.number, Arc::downgrade(&seat));
        while let Some(step) = self.next_step() {
            if !step.wait.is_zero() {
                sleep(env, step.wait).await;
            }
            let _turn = seat.turn.lock().await;
            // What it says of its answer is with the judge.
            let _ = seat.step(step).await;
        }
        let _turn = seat.turn.lock().await;
        seat.close_all().await;
    }

    /// After everything is healed: closes all that is open, and looks at the whole tree.
    pub(super) async fn look_around_as_mount(self: &Arc<Self>) {
        let Some(seat) = self.seat() else { return };
        let _turn = seat.turn.lock().await;
        seat.close_all().await;
        seat.look_at_all().await;
    }

    /// In the end, as a mount that has just begun: reads all of every file. True when it has.
    pub(super) async fn look_into_files_as_mount(self: &Arc<Self>, env: &SimEnv, data: &DataConfig) -> bool {
        let Some(mounts) = &self.mounts else { return true };
        let number = LOOKER;
        let seat = Seat::mount(mounts, env, number, (&self.config(env), data)).await;
        seat.look_at_all().await;
        let looked = seat.look_into_all().await;
        let _ = seat.mount.close().await;
        looked
    }
}

fn refusal<T>(result: &Result<T, FsError>) -> Option<Result<(), Refusal>> {
    match result {
        Ok(_) => Some(Ok(())),
        Err(FsError::Refused(reason)) => Some(Err(*reason)),
        Err(_) => None,
    }
}
