//! Takes snapshots in the background from a clone of the state, offers them to lagging replicas, and fetches
//! and installs the leader's snapshots.

use super::{DriverConfig, RaftGroup, WriteKind};
use crate::disk_space::{DiskUsage, Shortage};
use crate::handle::{FetchedSnapshot, Input, LocalSnapshot};
use crate::inbox::{Inbox, Lane};
use crate::log::Offer;
use crate::machine::{ReplicatedState, StateMachine};
use crate::replica::SnapshotFetch;
use crate::stream::{self, Assembler};
use bytes::Bytes;
use mooseng_core::env::{Env, sleep};
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, ReplicaId};
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use mooseng_net::proto::raft::{FetchSnapshotRequest, RaftClient};
use mooseng_storage::{Manifest, Position, SnapshotWriter, snapshot};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Max attempts per piece before the fetch fails.
const PIECE_TRIES_MAX: u32 = 5;
/// Delay after a failed snapshot. On a full disk an immediate retry would fail again.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The next snapshot waits until the journal has this percentage of the last one's size.
const JOURNAL_PERCENT_MIN: u64 = 75;

pub(super) struct Snapshots<S> {
    directory: String,
    /// The newest durable snapshot that the journal points to.
    newest: Option<Manifest>,
    /// Counts `newest` among the server's snapshots.
    disk: Arc<DiskUsage>,
    /// What this group has added to the journal since its newest snapshot was written, or since its start.
    pub(super) logged_bytes: u64,
    taking: bool,
    /// The number of tasks that take or fetch a snapshot and have not reported their result.
    pub(super) writers: usize,
    /// The newest snapshot is damaged on disk, so it can serve neither a peer nor a restart.
    damaged: bool,
    /// After a failure, no snapshot is taken before this time.
    retry_at: Instant,
    /// The last attempt failed. Further failures are not logged.
    is_failing: bool,
    shortage: Shortage,
    fetching: Option<u64>,
    /// The offer to fetch after the current one.
    next: Option<SnapshotFetch>,
    arrived: Option<Box<FetchedSnapshot<S>>>,
    /// When each outstanding offer was made.
    offered: BTreeMap<ReplicaId, Instant>,
    /// Snapshot index and time of the last piece sent to a peer.
    pub(super) served: Option<(u64, Instant)>,
}

impl<S> Snapshots<S> {
    pub(super) fn new(directory: String, newest: Option<Manifest>, disk: Arc<DiskUsage>) -> Self {
        disk.replace_snapshot(0, newest.as_ref().map_or(0, |newest| newest.bytes));
        Self {
            directory,
            newest,
            disk,
            logged_bytes: 0,
            taking: false,
            writers: 0,
            damaged: false,
            retry_at: Instant::ZERO,
            is_failing: false,
            shortage: Shortage::default(),
            fetching: None,
            next: None,
            arrived: None,
            offered: BTreeMap::new(),
            served: None,
        }
    }

    pub(super) fn newest_bytes(&self) -> u64 {
        self.newest.as_ref().map_or(0, |newest| newest.bytes)
    }

    /// Estimates the size of the current state's image.
    pub(super) fn state_bytes(&self) -> u64 {
        self.newest_bytes() + self.logged_bytes
    }

    fn set_newest(&mut self, manifest: Manifest) {
        self.disk.replace_snapshot(self.newest_bytes(), manifest.bytes);
        self.newest = Some(manifest);
        self.logged_bytes = 0;
    }

    /// Is a snapshot being written to disk?
    pub(super) fn is_writing(&self) -> bool {
        self.taking || self.fetching.is_some()
    }

    pub(super) fn mark_damaged(&mut self, index: u64) {
        self.damaged |= self.newest.as_ref().is_some_and(|newest| newest.index == index);
    }
}

impl<S> Drop for Snapshots<S> {
    fn drop(&mut self) {
        self.disk.replace_snapshot(self.newest_bytes(), 0);
    }
}

/// The growth of the log since a group's newest snapshot. The bytes are either the group's or the whole server's.
struct LogGrowth {
    entries: u64,
    journal_bytes: u64,
    snapshot_bytes: u64,
    /// The disk has space for a long log.
    spacious: bool,
}

impl LogGrowth {
    /// Is another snapshot due? A snapshot holds the whole state, so it waits until the journal has grown in
    /// proportion, unless that could fill the disk.
    ///
    /// A new snapshot would force a replica that is fetching or catching up to start over. In that case it is
    /// postponed until the journal is larger than the snapshot.
    fn needs_snapshot(&self, config: &DriverConfig, is_awaited: impl Fn() -> bool) -> bool {
        let bytes_max = config.journal_pinned_bytes_max;
        let proportional = self.journal_bytes >= self.snapshot_bytes * JOURNAL_PERCENT_MIN / 100;
        let due = (self.entries >= config.snapshot_every_entries || self.journal_bytes > bytes_max)
            && (proportional || !self.spacious);
        due && (self.journal_bytes > bytes_max.max(self.snapshot_bytes) || !is_awaited())
    }
}

fn offer(manifest: &Manifest, members: &crate::Members) -> Offer {
    let conf_state = members.conf_state();
    Offer { index: manifest.index, term: manifest.term, conf_state, manifest: manifest.encode() }
}

impl<M: StateMachine> RaftGroup<M> {
    /// Makes the snapshot that the replica started from available to other replicas.
    pub(super) fn offer_recovered(&mut self) {
        if let Some(manifest) = &self.snapshots.newest {
            self.replica.offer(offer(manifest, self.replica.members()));
        }
    }

    /// Lets the journal discard the records that this group no longer needs. A replica without a snapshot
    /// keeps those of the replica that it replaces.
    pub(super) fn release(&self) {
        if self.replica.checkpoint() > 0 {
            self.journal.release(self.stream(), Position(self.replica.releasable()));
        }
    }

    pub(super) fn snapshot_if_due(&mut self) {
        let now = self.env.clock().now();
        self.snapshots.shortage.observe(self.space.is_full(), now);
        // A disputed state must not replace a snapshot that may be correct.
        if self.snapshots.taking || self.is_disputed() || now < self.snapshots.retry_at {
            return;
        }
        if self.snapshots.damaged {
            // The state in memory is intact. Write it again, at the same or a newer index.
            return self.take_snapshot();
        }
        let behind = self.replica.applied() - self.replica.checkpoint();
        if behind == 0 {
            return self.unpin_journal();
        }
        let due = self.replica.snapshot_wanted()
            || self.journal.pins_damage(self.stream())
            || self
                .log_growth(behind)
                .iter()
                .any(|growth| growth.needs_snapshot(&self.config, || self.is_awaited()))
            || self.claim_snapshot_for_space(now);
        if due || (behind > 8 && self.env.buggify("snapshot taken early")) {
            self.take_snapshot();
        }
    }

    /// The group's own log is measured against its own snapshot, which limits its memory. The journal of all groups is
    /// measured against all their snapshots. So the bytes of snapshots follow those of the log, however many groups share it.
    fn log_growth(&self, entries: u64) -> [LogGrowth; 2] {
        let own = LogGrowth {
            entries,
            journal_bytes: self.snapshots.logged_bytes,
            snapshot_bytes: self.snapshots.newest_bytes(),
            spacious: self.space.spacious,
        };
        let of_all_groups = self.snapshots.disk.snapshot_bytes();
        let snapshot_bytes = plant!("journal-budget-is-one-snapshot", of_all_groups, own.snapshot_bytes);
        let shared =
            LogGrowth { journal_bytes: self.journal.pinned_bytes(self.stream()), snapshot_bytes, ..own };
        [own, shared]
    }

    /// A peer that is fetching would keep the old snapshot on disk, and might have to start over.
    fn claim_snapshot_for_space(&mut self, now: Instant) -> bool {
        let (applied, bytes) = (self.replica.applied(), self.snapshots.newest_bytes());
        self.served_snapshot(now).is_none()
            && self.snapshots.shortage.begin_attempt(&self.space.disk, applied, bytes, now)
    }

    /// The index of the snapshot that a peer is fetching.
    fn served_snapshot(&self, now: Instant) -> Option<u64> {
        self.snapshots.served.filter(|(_, at)| now < *at + self.config.fetch_timeout).map(|(index, _)| index)
    }

    /// Moves an idle group's checkpoint to the end of the journal, which the other groups keep filling.
    fn unpin_journal(&mut self) {
        let space_limit = self.space.idle_pinned_bytes_max();
        let bytes_max = self.config.journal_pinned_bytes_max.min(space_limit);
        let pins_too_much = |group: &Self| {
            group.journal.pinned_bytes(group.stream()) > bytes_max
                || group.journal.pins_damage(group.stream())
        };
        if !pins_too_much(self) {
            return;
        }
        if plant!("overwritten-entries-pin-the-journal", self.replica.forget_overwritten_entries(), false) {
            self.release();
        }
        if pins_too_much(self)
            && let Some(record) = self.replica.repeat_checkpoint()
        {
            self.snapshots.taking = true;
            self.write(vec![record], WriteKind::Checkpoint { index: self.replica.checkpoint() });
        }
    }

    /// Does a live replica still need entries that the next snapshot would discard? Always false on a full
    /// disk, where freeing journal space comes first.
    fn is_awaited(&self) -> bool {
        let now = self.now();
        let kept = self.replica.applied().saturating_sub(self.config.log_trailing_entries);
        let lives = |replica: &ReplicaId| self.peers.heard_within(*replica, self.config.fetch_timeout, now);
        !self.space.is_full() && self.replica.behind(kept).iter().any(lives)
    }

    fn take_snapshot(&mut self) {
        let Some((index, term, members)) = self.replica.snapshot_point() else { return };
        self.snapshots.taking = true;
        let (env, inbox) = (self.env.clone(), self.inbox.clone());
        let (directory, group) = (self.snapshots.directory.clone(), self.replica.group());
        let chunk_bytes = self.config.image_chunk_bytes;
        let state = self.state.clone();
        self.snapshots.writers += 1;
        self.env.spawn("snapshot", async move {
            let hash = state.hash();
            let meta = stream::encode_meta(hash, &members);
            let written = write_image(&env, &directory, (group, index, term), meta, state, chunk_bytes).await;
            if written.is_err() {
                snapshot::discard(&env, &directory, index).await;
            }
            let taken = written.map(|manifest| LocalSnapshot { manifest, hash, members });
            let _ = inbox.put(Lane::Report, Input::SnapshotTaken(taken));
        });
    }

    pub(super) fn snapshot_taken(&mut self, result: Result<LocalSnapshot, String>) {
        self.snapshots.shortage.end_attempt();
        let was_failing = std::mem::replace(&mut self.snapshots.is_failing, result.is_err());
        let LocalSnapshot { manifest, hash, members } = match result {
            Ok(taken) => taken,
            // A full disk is not fatal: a later attempt may succeed.
            Err(why) => {
                self.snapshots.taking = false;
                let delay = plant!("snapshot-tried-again-at-once", RETRY_DELAY, Duration::ZERO);
                self.snapshots.retry_at = self.env.clock().now() + delay;
                if !was_failing {
                    self.env.note(Event::Note(format!("a snapshot could not be taken: {why}")));
                }
                return;
            }
        };
        plant!("damaged-snapshot-rewritten-for-ever", self.snapshots.damaged = false, ());
        let (group, replica, index) = (self.replica.group(), self.replica.id(), manifest.index);
        self.env.note(Event::SnapshotTaken { group, replica, index, hash });
        let Some(record) = self.replica.snapshot_taken(offer(&manifest, &members), &members) else {
            self.snapshots.taking = false;
            return self.sweep_snapshots();
        };
        self.snapshots.set_newest(manifest);
        // `taking` stays set until the checkpoint is durable. Otherwise the same snapshot would be taken
        // again.
        self.write(vec![record], WriteKind::Checkpoint { index });
    }

    /// Called when the journal record that points to the snapshot is durable.
    pub(super) fn checkpoint_durable(&mut self, index: u64, position: u64) {
        self.snapshots.taking = false;
        self.retain_for_readers(index.saturating_sub(self.config.log_trailing_entries));
        self.replica.compacted(index, position, self.config.log_trailing_entries);
        self.release();
        if plant!("no-sweep-after-serving-a-snapshot", true, self.snapshots.served.is_none()) {
            self.sweep_snapshots();
        }
    }

    /// Removes obsolete snapshots, except one that a peer is fetching.
    pub(super) fn sweep_snapshots(&self) {
        let (env, directory) = (self.env.clone(), self.snapshots.directory.clone());
        let served = self.served_snapshot(self.env.clock().now());
        let newest = self.replica.checkpoint();
        self.env.spawn("snapshots swept", async move {
            let indexes = snapshot::list(&env, &directory).await.unwrap_or_default();
            for index in indexes.into_iter().filter(|index| {
                plant!("sweep-removes-snapshots-ahead-of-checkpoint", *index < newest, *index != newest)
                    && Some(*index) != served
            }) {
                // A failed removal is retried after the next snapshot.
                let _ = snapshot::remove(&env, &directory, index).await;
            }
        });
    }

    /// Repeats the offers that were not fetched in time.
    pub(super) fn offer_again(&mut self) {
        let now = self.now();
        let receivers = self.replica.snapshot_receivers();
        self.snapshots.offered.retain(|receiver, _| receivers.contains(receiver));
        for receiver in receivers {
            let since = *self.snapshots.offered.entry(receiver).or_insert(now);
            let active = self.snapshots.served.map_or(since, |(_, at)| at.max(since));
            if now >= active + self.config.fetch_timeout {
                probe!("snapshot offered again");
                self.snapshots.offered.remove(&receiver);
                self.replica.snapshot_unfetched(receiver, now);
            }
        }
    }

    /// Starts fetching an offered snapshot, or queues the offer if another fetch is running.
    pub(super) fn fetch(&mut self, fetch: SnapshotFetch) {
        if self.snapshots.fetching.is_some() {
            probe!("snapshot offered while another is fetched");
            plant!("offer-during-fetch-dropped", self.snapshots.next = Some(fetch), ());
            return;
        }
        let manifest = Manifest::decode(&fetch.manifest)
            .filter(|manifest| manifest.group == self.replica.group())
            .filter(|manifest| (manifest.index, manifest.term) == (fetch.index, fetch.term));
        let client = self.peers.client(fetch.source);
        let (Some(manifest), Some(client)) = (manifest, client) else {
            self.replica.snapshot_failed(fetch.index);
            return;
        };
        self.snapshots.fetching = Some(fetch.index);
        let job = FetchJob::<M> {
            env: self.env.clone(),
            client,
            directory: self.snapshots.directory.clone(),
            manifest,
            config: self.config.clone(),
            inbox: self.inbox.clone(),
        };
        self.snapshots.writers += 1;
        self.env.spawn("snapshot fetched", async move {
            let result = Box::new(job.run().await);
            let _ = job.inbox.put(Lane::Report, Input::Fetched { index: job.manifest.index, result });
        });
    }

    pub(super) fn snapshot_fetched(&mut self, index: u64, result: Result<FetchedSnapshot<M::State>, String>) {
        self.snapshots.fetching = None;
        if let Some(next) = self.snapshots.next.take() {
            self.fetch(next);
        }
        let fetched = match result {
            Ok(fetched) => fetched,
            Err(why) => {
                self.replica.snapshot_failed(index);
                let (group, replica) = (self.replica.group(), self.replica.id());
                return self.env.note(Event::SnapshotFetchFailed { group, replica, index, why });
            }
        };
        let members = fetched.members.clone();
        let now = self.now();
        // Simulates a snapshot that arrives too late. The leader offers it again.
        if self.env.buggify("fetched snapshot is of no use") {
            self.replica.snapshot_failed(index);
        }
        if self.replica.snapshot_ready(index, members, now) {
            self.snapshots.arrived = Some(Box::new(fetched));
        } else {
            probe!("fetched snapshot discarded");
            free(&self.env, fetched.state, fetched.manifest.bytes);
        }
    }

    pub(super) fn installed(&mut self, index: u64) {
        let fetched = self.snapshots.arrived.take().expect("a snapshot is fetched before it is installed");
        let FetchedSnapshot { manifest, hash, members, state } = *fetched;
        assert_eq!(manifest.index, index, "the snapshot that was announced is installed");
        let replaced = std::mem::replace(&mut self.state, state);
        free(&self.env, replaced, self.snapshots.state_bytes());
        self.recent_hashes.begin(index, hash);
        // The disputed state is gone.
        self.hash_vote = None;
        let (group, replica) = (self.replica.group(), self.replica.id());
        self.env.note(Event::SnapshotInstalled { group, replica, index, hash });
        self.replica.offer(offer(&manifest, &members));
        self.snapshots.set_newest(manifest);
    }
}

/// Drops a state on a thread for computations. A large one would hold up the other groups of this thread.
pub(super) fn free(env: &Env, state: impl Send + 'static, bytes: u64) {
    let task_env = env.clone();
    env.spawn("state freed", async move { task_env.compute(bytes as usize, move || drop(state)).await });
}

/// Writes a state to disk as the snapshot at `index`.
pub async fn write_image(
    env: &Env,
    directory: &str,
    (group, index, term): (GroupId, u64, u64),
    meta: Bytes,
    state: impl ReplicatedState,
    chunk_bytes: usize,
) -> Result<Manifest, String> {
    let mut writer = SnapshotWriter::create(env, directory, group, index, term, meta)
        .await
        .map_err(|error| error.to_string())?;
    let mut image = state.image(chunk_bytes);
    loop {
        let (chunk, rest) = env.compute(chunk_bytes, move || (image.next(), image)).await;
        image = rest;
        let Some(chunk) = chunk else { break };
        writer.write(stream::frame(&chunk)).await.map_err(|error| error.to_string())?;
    }
    writer.finish().await.map_err(|error| error.to_string())
}

struct FetchJob<M: StateMachine> {
    env: Env,
    client: RaftClient,
    directory: String,
    manifest: Manifest,
    config: DriverConfig,
    inbox: Arc<Inbox<Input<M::State, M::Request>>>,
}

impl<M: StateMachine> FetchJob<M> {
    async fn run(&self) -> Result<FetchedSnapshot<M::State>, String> {
        let Manifest { group, index, term, .. } = self.manifest;
        let meta = self.manifest.meta.clone();
        let (hash, members) = stream::decode_meta(&meta).map_err(|error| error.to_string())?;
        let writer = SnapshotWriter::create(&self.env, &self.directory, group, index, term, meta).await;
        if writer.is_err() {
            snapshot::discard(&self.env, &self.directory, index).await;
        }
        let mut writer = writer.map_err(|error| error.to_string())?;
        let state = match self.pieces(&mut writer, hash).await {
            Ok(state) => state,
            Err(why) => {
                plant!(
                    "interrupted-fetch-leaves-partial-file",
                    snapshot::discard(&self.env, &self.directory, index).await,
                    ()
                );
                return Err(why);
            }
        };
        let fetched = FetchedSnapshot { manifest: self.manifest.clone(), hash, members, state };
        let why = match writer.finish().await {
            Ok(written) if written == self.manifest => return Ok(fetched),
            Ok(_) => {
                let _ = snapshot::remove(&self.env, &self.directory, index).await;
                "the fetched snapshot does not match the offered manifest".to_owned()
            }
            Err(error) => {
                snapshot::discard(&self.env, &self.directory, index).await;
                error.to_string()
            }
        };
        free(&self.env, fetched.state, self.manifest.bytes);
        Err(why)
    }

    async fn pieces(&self, writer: &mut SnapshotWriter, hash: u128) -> Result<M::State, String> {
        let mut assembly = Assembler::<M::State>::default();
        let mut offset = 0;
        while offset < self.manifest.bytes {
            let piece = match self.copy_piece(writer, offset).await {
                Ok(piece) => piece,
                Err(why) => {
                    free(&self.env, assembly, offset);
                    return Err(why);
                }
            };
            offset += piece.len() as u64;
            let work = move || assembly.piece(&piece).map(|()| assembly);
            let worked = self.env.compute(self.config.fetch_bytes as usize, work).await;
            assembly = worked.map_err(|error| error.to_string())?;
        }
        let finished = self.env.compute(self.manifest.bytes as usize, move || assembly.finish(hash)).await;
        finished.map_err(|error| error.to_string())
    }

    /// Fetches a piece, and writes it to disk.
    async fn copy_piece(&self, writer: &mut SnapshotWriter, offset: u64) -> Result<Bytes, String> {
        let piece = self.piece(offset).await?;
        if offset == 0 {
            self.check_level(&piece)?;
        }
        writer.write(piece.clone()).await.map_err(|error| error.to_string())?;
        Ok(piece)
    }

    /// Halts the server if it cannot read the image that begins with this piece. Fetching it again would not help.
    fn check_level(&self, piece: &[u8]) -> Result<(), String> {
        let Some(level) = piece.get(stream::FRAME_BYTES..).and_then(M::State::level_of) else {
            return Ok(());
        };
        self.config.levels.check("the leader's snapshot", level).inspect_err(|why| self.env.halt(why.clone()))
    }

    async fn piece(&self, offset: u64) -> Result<Bytes, String> {
        let request = FetchSnapshotRequest {
            group: self.manifest.group.0,
            index: self.manifest.index,
            offset,
            bytes_max: self.config.fetch_bytes,
        };
        let mut why = String::new();
        for attempt in 0..PIECE_TRIES_MAX {
            if attempt > 0 {
                sleep(&self.env, self.config.fetch_timeout / 8).await;
            }
            let deadline = self.env.clock().now() + self.config.fetch_timeout;
            match self.client.fetch_snapshot(&request, deadline).await {
                Ok((_, piece)) if piece.is_empty() => return Err("the snapshot ends too early".into()),
                Ok((_, piece)) if piece.len() as u64 > self.manifest.bytes - offset => {
                    return Err("the snapshot is longer than its manifest states".into());
                }
                Ok((_, piece)) => return Ok(piece),
                Err(error) => why = error.to_string(),
            }
        }
        Err(why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_due(snapshot_bytes: u64, (entries, journal_bytes): (u64, u64), is_awaited: bool) -> bool {
        let config = DriverConfig {
            snapshot_every_entries: 10,
            journal_pinned_bytes_max: 1_000,
            ..DriverConfig::default()
        };
        LogGrowth { entries, journal_bytes, snapshot_bytes, spacious: true }
            .needs_snapshot(&config, || is_awaited)
    }

    #[test]
    fn a_snapshot_is_postponed_while_a_replica_catches_up() {
        let due = |entries, journal_bytes, awaited| is_due(1_200, (entries, journal_bytes), awaited);
        assert!(!due(9, 1_000, false) && due(10, 950, false) && due(1, 1_001, false));
        assert!(!due(10, 950, true) && !due(1_000, 1_200, true));
        assert!(due(1_000, 1_201, true), "the journal is larger than the snapshot");
    }

    #[test]
    fn a_snapshot_waits_until_the_journal_has_three_quarters_of_its_size() {
        for bytes in [800, 5_000, 1 << 30] {
            let due = bytes / 4 * 3;
            assert!(!is_due(bytes, (1 << 20, due - 1), false) && is_due(bytes, (10, due), false));
        }
    }

    /// Otherwise the disk would be nearly full before each snapshot, and programs would get ENOSPC.
    #[test]
    fn the_log_stays_short_on_a_disk_that_could_fill_up() {
        let config = DriverConfig::default();
        let is_due = |journal_bytes, spacious| {
            LogGrowth { entries: 1, journal_bytes, snapshot_bytes: 1 << 30, spacious }
                .needs_snapshot(&config, || false)
        };
        assert!(!is_due(65 << 20, true) && is_due(65 << 20, false) && !is_due(64 << 20, false));
    }
}
