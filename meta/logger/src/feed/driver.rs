//! Reads the archive for the feed, stores its rounds, and starts it anew after a failure.

use super::derive::Feed;
use super::event::{Event, EventOp};
use super::start::{Stored, choose};
use crate::Context;
use crate::archive::{ArchiveError, Backup, Gap, Reader, Record, prune};
use crate::events::EventStore;
use crate::replay::ReplayError;
use mooseng_core::env::{DiskError, sleep, timeout};
use mooseng_core::time::{Instant, WallTime};
use mooseng_core::{limit, probe};
use mooseng_meta_state::command::DecodeError;
use mooseng_net::proto::metalogger::MetaloggerProblemKind as Problem;
use serde_json::Value;
use std::time::Duration;

/// The least time from one round to the next, unless that is full.
const ROUND_PERIOD: Duration = Duration::from_millis(200);
/// Positions without lines are stored this often, so that the archive always has a backup before them.
const POSITIONS_PERIOD: Duration = Duration::from_secs(600);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// After this many disk errors in the replay from one backup, that counts as damaged.
const DISK_ERRORS_MAX: u32 = 3;
/// The pause before the feed asks for a backup doubles up to this.
const DEMAND_PAUSE_MAX: Duration = Duration::from_secs(3_600);

/// Why the replay from one backup has ended.
#[derive(Debug, thiserror::Error)]
enum Stop {
    #[error("{}", .0.reason)]
    Gap(Gap),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Replay(#[from] ReplayError),
}

/// Never returns.
pub async fn run(context: Context, store: EventStore) {
    let stored = store.positions().and_then(|positions| serde_json::from_value::<Stored>(positions).ok());
    context.notes.resume(stored.as_ref().map_or(&Value::Null, |stored| &stored.notes));
    let reason =
        if stored.is_some() { "the archive no longer has the next entries" } else { "the feed begins" };
    let now = context.env.clock().now();
    let complete_until = store.head().time;
    let mut driver = Driver { context, store, stored, stored_at: now, complete_until, reason: reason.into() };
    driver.context.until(|status| !status.archived.positions.is_empty()).await;
    let mut first_backup = 0;
    let mut disk_errors = 0;
    let mut demand_pause = RETRY_PAUSE;
    loop {
        driver.set_behind(true);
        let Some(backup) = driver.find_backup(first_backup).await else {
            driver.demand_backup(demand_pause).await;
            demand_pause = DEMAND_PAUSE_MAX.min(2 * demand_pause);
            continue;
        };
        let stop = driver.follow(&backup).await;
        driver.reason = stop.to_string();
        driver.report(&stop);
        match stop {
            Stop::Gap(gap) => first_backup = gap.backup,
            Stop::Replay(ReplayError::Undecodable { error: DecodeError::Newer(_), .. }) => {
                driver.set_behind(true);
                return std::future::pending().await;
            }
            Stop::Archive(ArchiveError::Disk(_)) if disk_errors + 1 < DISK_ERRORS_MAX => {
                disk_errors += 1;
                sleep(&driver.context.env, RETRY_PAUSE).await;
                continue;
            }
            _ => first_backup = backup.number + 1,
        }
        disk_errors = 0;
    }
}

struct Driver {
    context: Context,
    store: EventStore,
    stored: Option<Stored>,
    stored_at: Instant,
    /// Where the next gap begins, and what it says.
    complete_until: WallTime,
    reason: String,
}

impl Driver {
    /// Leaves out the backups before `first`, and those whose header is unreadable.
    async fn find_backup(&self, first: u64) -> Option<Backup> {
        let mut backups = prune::backups(&self.context.env).await.ok()?;
        backups.retain(|backup| backup.number >= first);
        choose(&backups, self.stored.as_ref()).cloned()
    }

    async fn demand_backup(&self, pause: Duration) {
        sleep(&self.context.env, pause).await;
        let gaps = self.context.status(|status| status.archived.gaps);
        self.context.demand_backup(self.reason.clone());
        self.context.until(|status| status.archived.gaps != gaps).await;
    }

    fn report(&self, stop: &Stop) {
        let (task, kind, remedy) = match stop {
            Stop::Gap(_) => return,
            // The next backup does not clear this one.
            Stop::Replay(ReplayError::Diverged { .. }) => {
                let remedy = "keep a copy of the archive, report this, and restart the metalogger";
                ("replay", Problem::DifferentHash, remedy)
            }
            Stop::Replay(ReplayError::Undecodable { error: DecodeError::Newer(_), .. }) => {
                ("feed", Problem::UnknownLevel, "events wait until the metalogger is upgraded")
            }
            _ => ("feed", Problem::ReplayStopped, "events go on from the next backup"),
        };
        self.context.report_as(task, kind, Some(format!("{stop}; {remedy}")));
    }

    async fn follow(&mut self, backup: &Backup) -> Stop {
        let env = self.context.env.clone();
        let mut feed = match self.load(backup).await {
            Ok(feed) => feed,
            Err(error) => return error.into(),
        };
        self.context.report("feed", None);
        let mut source = Source { reader: Reader::new(backup), before_drops: None };
        let stop = loop {
            if !feed.is_resuming {
                self.context.notes.resolve(|inode| feed.names.path(inode));
            }
            let advanced;
            (feed, advanced) = env
                .compute(feed.logs.queued_bytes, move || {
                    let advanced = feed.advance();
                    (feed, advanced)
                })
                .await;
            if self.is_due(&feed) {
                self.store_round(backup, &mut feed).await;
            }
            let read = match advanced {
                Ok(true) => Ok(()),
                Ok(false) => self.read(&mut source, &mut feed).await,
                Err(error) => Err(error.into()),
            };
            if let Err(stop) = read {
                break stop;
            }
        };
        if !feed.is_resuming {
            self.complete_until = feed.time;
            self.store_round(backup, &mut feed).await;
        }
        stop
    }

    async fn load(&mut self, backup: &Backup) -> Result<Feed, ArchiveError> {
        let states = backup.load(&self.context.env).await?;
        let generation = backup.info.generation;
        let positions = self.stored.as_ref().map(|stored| stored.positions_for(backup)).unwrap_or_default();
        let bytes = states.iter().map(|state| state.footprint()).sum();
        let mut feed =
            self.context.env.compute(bytes, move || Feed::new(states, generation, positions)).await;
        if self.stored.as_ref().is_some_and(|stored| stored.covers(backup)) {
            probe!("the feed resumes");
        } else {
            feed.add_gap(self.complete_until, backup.time(), &self.reason);
            self.store_round(backup, &mut feed).await;
        }
        Ok(feed)
    }

    /// Gives the feed the next record. At the end of the archive, it waits for more or for the next round.
    async fn read(&self, source: &mut Source, feed: &mut Feed) -> Result<(), Stop> {
        let context = &self.context;
        let end = context.status(|status| status.end);
        source.go_back_if_needed(feed);
        let record = source.reader.next(&context.env, Some(end)).await?;
        self.set_behind(record.is_some() || feed.logs.queued_bytes > 0);
        match record {
            Some(Record::Entries { group, entries }) => feed.logs.push(group, entries),
            Some(Record::Removed(group)) => feed.logs.end(group),
            Some(Record::Gap(gap)) => return Err(Stop::Gap(gap)),
            Some(_) => {}
            None => {
                let left = (self.stored_at + ROUND_PERIOD).since(context.env.clock().now());
                let wait = if left.is_zero() { ROUND_PERIOD } else { left };
                let _ = timeout(&context.env, wait, context.until(|status| status.end > end)).await;
            }
        }
        Ok(())
    }

    fn is_due(&self, feed: &Feed) -> bool {
        let age = self.context.env.clock().now().since(self.stored_at);
        let has_lines = !feed.round.is_empty() || !self.context.notes.is_empty();
        let has_moved = || {
            let stored = self.stored.iter().flat_map(|stored| stored.groups.values().copied());
            !feed.positions().into_values().eq(stored)
        };
        !feed.is_resuming
            && (feed.round.is_full()
                || (has_lines && age >= ROUND_PERIOD)
                || (age >= limit!(POSITIONS_PERIOD, RETRY_PAUSE) && has_moved()))
    }

    async fn store_round(&mut self, backup: &Backup, feed: &mut Feed) {
        let Self { context, store, .. } = &*self;
        context.notes.name_operators(feed.round.events_mut());
        let (noted, notes) = context.notes.take(context.env.clock().now(), |inode| feed.names.path(inode));
        for line in noted {
            let since = (line.op == EventOp::Lost).then(|| store.head().time);
            feed.round.add(Event { since, ..line });
        }
        let stored = Stored::new(backup, &feed.positions(), notes);
        let positions = serde_json::to_value(&stored).expect("it has only strings and numbers");
        let lines = std::mem::take(&mut feed.round).into_lines();
        while let Err(error) = store.append(&lines, &positions).await {
            let kind = if let DiskError::NoSpace { .. } = error { Problem::DiskFull } else { Problem::Other };
            context.report_as("events", kind, Some(error.to_string()));
            self.set_behind(true);
            sleep(&context.env, RETRY_PAUSE).await;
        }
        context.report("events", None);
        self.stored_at = context.env.clock().now();
        self.stored = Some(stored);
    }

    fn set_behind(&self, is_behind: bool) {
        if self.context.status(|status| status.feed_behind_since.is_some()) != is_behind {
            let since = is_behind.then(|| self.context.env.clock().now());
            self.context.update(|status| status.feed_behind_since = since);
        }
    }
}

/// The archive has all groups in one stream. So the feed must read on even if it has no room for one group's entries.
struct Source {
    reader: Reader,
    /// The place from which the feed may have dropped entries.
    before_drops: Option<Reader>,
}

impl Source {
    fn go_back_if_needed(&mut self, feed: &mut Feed) {
        if feed.logs.take_rewind() {
            self.reader = self.before_drops.take().expect("the place is noted before any drop");
        }
        if !feed.logs.may_drop() {
            self.before_drops = None;
        } else if self.before_drops.is_none() {
            self.before_drops = Some(self.reader.clone());
        }
    }
}
