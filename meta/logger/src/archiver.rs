//! The driver of the archive: fetches from every metadata server, takes the backups, and removes old files.

use crate::archive::{ArchiveError, Backup, FreeSpace, Gap, Record, TakeError, Writer, prune, take_backup};
use crate::clock::SavedClock;
use crate::events::EventStore;
use crate::fetch::{BackupPlan, Fetch, Origin};
use crate::{Context, StartError};
use futures::lock::Mutex;
use mooseng_core::env::{Address, DiskError, sleep, timeout_at};
use mooseng_core::event::Event;
use mooseng_core::id::ClusterId;
use mooseng_core::probe;
use mooseng_core::time::{Instant, WallTime};
use mooseng_meta_server::backup::BackupError;
use mooseng_net::proto::metalogger::{
    MetaloggerProblemKind, MetaloggersClient, ReadLogReply, ReadLogRequest,
};
use std::sync::Arc;
use std::time::Duration;

const PAUSE_FACTOR_MAX: u32 = 32;

pub(crate) struct Archiver {
    context: Context,
    events: Option<EventStore>,
    /// The archive's progress changes only under this lock.
    writer: Mutex<Writer>,
    shared: mooseng_core::sync::Mutex<Shared>,
    /// When the first periodic backup is due.
    backup_due: Instant,
    clock: SavedClock,
}

struct Shared {
    fetch: Fetch,
    /// The last reply of the current generation, and the last call that had none.
    heard: Instant,
    failure: String,
    refusal: Option<StartError>,
}

impl Archiver {
    pub(crate) async fn open(
        context: &Context,
        events: Option<EventStore>,
    ) -> Result<Arc<Self>, ArchiveError> {
        let Context { env, config, .. } = context;
        let writer = Writer::open(env, config).await?;
        let newest = prune::backups(env).await?.pop();
        let age = newest.as_ref().map_or(Duration::MAX, |backup| prune::age(backup, env.clock().wall()));
        let (cluster, generation) = match (writer.progress(), &newest) {
            (progress, Some(backup)) if progress.cluster == 0 => {
                (backup.info.cluster, backup.info.generation)
            }
            (progress, _) => (progress.cluster, progress.generation),
        };
        if let Some(damage) = writer.damage() {
            context.demand_backup(damage.to_string());
        }
        let now = env.clock().now();
        let fetch = Fetch::new(cluster, generation, config.loss_timeout, now);
        publish(context, &writer);
        Ok(Arc::new(Self {
            context: context.clone(),
            events,
            writer: Mutex::new(writer),
            shared: Shared { fetch, heard: now, failure: String::new(), refusal: None }.into(),
            backup_due: now + config.backup_interval.saturating_sub(age),
            clock: SavedClock::open(env, "archive.clock").await,
        }))
    }

    /// Returns an error if the servers belong to another cluster. If none answers, also asks the configured ones.
    pub(crate) async fn watch_servers(&self) -> StartError {
        let Context { env, config, members, .. } = &self.context;
        let mut was_silent = false;
        loop {
            sleep(env, config.announce_interval).await;
            let shared = self.shared.lock();
            if let Some(refusal) = &shared.refusal {
                return refusal.clone();
            }
            let is_silent = env.clock().now().since(shared.heard) > 2 * config.fetch_timeout;
            if is_silent {
                let known = members.get();
                let others = config.servers.iter().filter(|server| !known.contains(server));
                members.set(&Vec::from_iter(others.chain(&known).map(Address::as_str)));
            }
            if std::mem::replace(&mut was_silent, is_silent) != is_silent {
                let problem = is_silent.then(|| format!("no metadata server answers; {}", shared.failure));
                self.context.report("fetching", problem);
            }
        }
    }

    /// Returns when the server is no longer a member.
    pub(crate) async fn fetch_from(&self, server: &Address) {
        let Context { env, config, channels, members, .. } = &self.context;
        let client = MetaloggersClient::new(channels.to(server));
        while members.get().contains(server) {
            let archived = self.context.status(|status| status.archived.clone());
            let mut request = self.shared.lock().fetch.request(server, &archived);
            request.notes = self.context.notes.request();
            let sent = env.clock().now();
            let pause = match client.read_log(&request, sent + config.fetch_timeout).await {
                Ok(reply) => self.store_reply(server, &request, sent, reply).await,
                Err(error) => {
                    self.shared.lock().failure = format!("{server}: {error}");
                    2 * config.fetch_pause
                }
            };
            env.clock().sleep_until(sent + pause).await;
        }
        self.shared.lock().fetch.forget(server);
    }

    /// Returns the time from this call to the next.
    async fn store_reply(
        &self,
        server: &Address,
        request: &ReadLogRequest,
        sent: Instant,
        mut reply: ReadLogReply,
    ) -> Duration {
        let Context { env, config, members, .. } = &self.context;
        let mut writer = self.writer.lock().await;
        let fetched = {
            let mut shared = self.shared.lock();
            match shared.fetch.origin(&reply) {
                Origin::Current => members.set(&reply.members),
                Origin::EarlierGeneration => {
                    shared.failure =
                        format!("{server} is from before a restore that the archive has followed");
                    return config.backup_pause;
                }
                Origin::OtherCluster => {
                    let archive = ClusterId(request.cluster);
                    let servers = ClusterId(reply.cluster);
                    shared.refusal = Some(StartError::OtherCluster { archive, servers });
                    return config.backup_pause;
                }
            }
            shared.heard = env.clock().now();
            self.context.notes.add(request.notes.clone(), reply.notes.take(), shared.heard);
            shared.fetch.accept(server, request, reply, writer.progress(), env.clock().now())
        };
        if let Some(reason) = fetched.loss {
            self.context.demand_backup(reason);
        }
        if !fetched.records.is_empty() && !self.append(&mut writer, &fetched.records).await {
            return config.backup_pause;
        }
        let complete_at = self.shared.lock().fetch.stored(server, sent, writer.progress());
        self.context.update(|status| status.complete_at = complete_at);
        if fetched.has_more { Duration::ZERO } else { config.fetch_pause }
    }

    /// Frees space if the disk is full. Reports a failure, and returns false.
    async fn append(&self, writer: &mut Writer, records: &[Record]) -> bool {
        let mut written = writer.append(records).await;
        while matches!(written, Err(DiskError::NoSpace { .. })) && self.free_space().await {
            written = writer.append(records).await;
        }
        let is_written = written.is_ok();
        if is_written {
            publish(&self.context, writer);
        }
        self.report("archive", written.err().map(|error| ArchiveError::Disk(error).into()).as_ref());
        is_written
    }

    fn report(&self, task: &'static str, error: Option<&TakeError>) {
        if error.is_some_and(TakeError::is_full_disk) {
            let line = "the disk is full; free some space, or move the data directory to a larger disk";
            return self.context.report_as(task, MetaloggerProblemKind::DiskFull, Some(line.into()));
        }
        self.context.report(task, error.map(ToString::to_string));
    }

    pub(crate) async fn keep_taking_backups(&self) {
        let Context { env, config, .. } = &self.context;
        let mut due = self.backup_due;
        let mut factor = 1;
        loop {
            let idle_since = env.clock().now();
            let needed =
                self.context.until(|status| status.backup_demand.is_some() || status.archived.cluster == 0);
            let is_periodic = timeout_at(env, due, needed).await.is_err();
            if env.clock().now().since(idle_since) > config.backup_pause * PAUSE_FACTOR_MAX {
                factor = 1;
            }
            let Some(taken) = self.back_up().await else {
                sleep(env, config.fetch_pause).await;
                continue;
            };
            match &taken {
                Ok(()) => {
                    due = env.clock().now() + config.backup_interval;
                    if is_periodic {
                        factor = 1;
                    }
                }
                Err(error) if error.is_full_disk() && self.free_space().await => continue,
                Err(_) => {}
            }
            self.report("backup", taken.err().as_ref());
            self.remove_old_files().await;
            sleep(env, config.backup_pause * factor).await;
            factor = (2 * factor).min(PAUSE_FACTOR_MAX);
        }
    }

    /// `None` until a server has answered. Fetching goes on meanwhile.
    async fn back_up(&self) -> Option<Result<(), TakeError>> {
        let env = &self.context.env;
        let mut writer = self.writer.lock().await;
        let first = (writer.progress().cluster == 0).then(|| "the archive begins".to_owned());
        let reason = self.context.status(|status| status.backup_demand.clone()).or(first);
        let plan = self.shared.lock().fetch.plan_backup(writer.progress(), reason.is_some())?;
        let number = writer.number_for_backup().await;
        publish(&self.context, &writer);
        drop(writer);
        let mut leader = self.context.backup_client();
        let taken = match number {
            Ok(number) => take_backup(env, &mut leader, number, |backup| check(&plan, backup), self).await,
            Err(error) => Err(error.into()),
        };
        if let Ok(backup) = &taken {
            self.clock.read(Some(WallTime(backup.info.time))).await;
            env.note(Event::Info(format!("took backup {} of the archive", backup.number)));
            if let Some(reason) = reason {
                self.record_gap(&plan, backup, reason).await;
            }
        }
        Some(taken.map(drop))
    }

    async fn record_gap(&self, plan: &BackupPlan, backup: &Backup, reason: String) {
        let Context { env, config, .. } = &self.context;
        let gap = Gap { backup: backup.number, time: backup.time(), reason };
        loop {
            let mut writer = self.writer.lock().await;
            let records =
                self.shared.lock().fetch.begin_anew(plan, backup.positions(), gap.clone(), writer.progress());
            self.context.update(|status| status.backup_demand = None);
            if self.append(&mut writer, &records).await {
                if writer.progress().gaps > 0 {
                    env.note(Event::Note(format!("the archive has a gap: {}", gap.reason)));
                }
                return;
            }
            drop(writer);
            sleep(env, config.backup_pause).await;
        }
    }

    pub(crate) async fn keep_removing_old_files(&self) {
        loop {
            self.remove_old_files().await;
            sleep(&self.context.env, self.context.config.prune_interval).await;
        }
    }

    async fn remove_old_files(&self) {
        let Context { env, config, .. } = &self.context;
        let removed = async {
            if let Some(events) = &self.events {
                events.expire().await?;
            }
            let backups = prune::backups(env).await?;
            let first = prune::first_to_keep(&backups, &self.clock.read(None).await, config.archive_keep);
            if let Some(first) = first {
                prune::remove_before(env, first).await?;
            }
            let bytes = prune::bytes(env).await?;
            self.context.update(|status| {
                status.archive_start_time = first.or(backups.first()).map(Backup::time);
                status.archive_bytes = bytes;
            });
            Ok::<_, ArchiveError>(())
        };
        self.context.report("pruning", removed.await.err().map(|error| error.to_string()));
    }
}

impl FreeSpace for Archiver {
    /// Removes the oldest events, or else the oldest backup with its logs.
    async fn free_space(&self) -> bool {
        let env = &self.context.env;
        if let Some(events) = &self.events
            && events.give_way().await == Ok(true)
        {
            return true;
        }
        let backups = prune::backups(env).await.unwrap_or_default();
        let Some(first) = prune::first_on_full_disk(&backups) else { return false };
        probe!("a metalogger shortens its archive on a full disk");
        let line = format!("the disk is full, so the archive now begins with backup {}", first.number);
        env.note(Event::Note(line));
        prune::remove_before(env, first).await.is_ok()
    }
}

fn publish(context: &Context, writer: &Writer) {
    context.update(|status| {
        status.archived.clone_from(writer.progress());
        status.end = writer.end();
    });
}

/// Refuses a backup that the logs do not continue.
fn check(plan: &BackupPlan, backup: &Backup) -> Result<(), BackupError> {
    let positions = backup.positions();
    if backup.info.generation != plan.generation {
        return Err(BackupError("the servers are of different generations; stop the old ones".into()));
    }
    match plan.needed.iter().find(|group| !positions.contains_key(group)) {
        Some(group) => Err(BackupError(format!("waits until group {} is added or removed", group.0))),
        None => Ok(()),
    }
}
