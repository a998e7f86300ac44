//! Appends rounds to the event files, recovers them after a crash, and removes old files.

use super::cursor::Cursor;
use super::files::{DIRECTORY, EventFile, HOUR_NANOS, LineReader, list_files};
use super::names::Names;
use super::round::{Chain, Head, Round};
use crate::clock::SavedClock;
use bytes::Bytes;
use futures::channel::oneshot;
use futures::lock::Mutex as TaskMutex;
use mooseng_core::age::ClockHistory;
use mooseng_core::env::{DiskError, Env, File, OpenMode, remove_if_exists};
use mooseng_core::random::Rng;
use mooseng_core::sync::Mutex;
use mooseng_core::time::WallTime;
use serde_json::Value;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// A longer file gets no further round. A restart reads the whole last file.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// How long events stay, and how much space they may take. The newest file always stays.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EventsConfig {
    pub keep: Duration,
    pub bytes_max: u64,
}

impl Default for EventsConfig {
    fn default() -> Self {
        Self { keep: Duration::from_secs(90 * 86_400), bytes_max: 100 << 30 }
    }
}

impl EventsConfig {
    fn is_oldest_expired(&self, files: &VecDeque<EventFile>, clock: &ClockHistory) -> bool {
        let (Some(oldest), Some(newest)) = (files.front(), files.back()) else { return false };
        let last = WallTime(oldest.hour.0.saturating_add(HOUR_NANOS));
        newest.end() - oldest.start > self.bytes_max || clock.has_lasted(last, self.keep)
    }
}

/// The event files of a metalogger. Readers see only synced rounds, and the writer never waits for them.
#[derive(Clone)]
pub struct EventStore {
    pub(crate) env: Env,
    config: EventsConfig,
    clock: Arc<SavedClock>,
    pub(super) synced: Arc<Mutex<Synced>>,
    /// The file that gets the next round. Its lock also orders removals.
    writer: Arc<TaskMutex<Option<Appending>>>,
    pub(super) names: Arc<TaskMutex<Names>>,
}

pub(super) struct Synced {
    pub(super) files: VecDeque<EventFile>,
    pub(super) head: Head,
    positions: Value,
    /// One for each call in flight, which the server limits.
    waiters: Vec<oneshot::Sender<()>>,
}

struct Appending {
    file: EventFile,
    handle: Arc<dyn File>,
    /// A failed round may have left bytes after `file.length`.
    has_remains: bool,
}

impl EventStore {
    /// Cuts off an unfinished round. If there is none before it, a new feed begins.
    pub async fn open(env: &Env, config: EventsConfig) -> Result<Self, DiskError> {
        env.disk().create_dir(DIRECTORY).await?;
        env.disk().sync_dir("").await?;
        let mut files = VecDeque::from(list_files(env).await?);
        let feed = env.rng("feed", env.clock().wall().0 as u64).between(1, u32::MAX.into()) as u32;
        let mut head = Head { cursor: Cursor { feed, offset: 0 }, hash: [0; 32], time: WallTime(0) };
        let mut positions = Value::Null;
        let mut writer = None;
        while let Some(file) = files.pop_back() {
            let Some((appending, round)) = recover(env, file).await? else { continue };
            let cursor = Cursor { feed: round.cursor.feed, offset: appending.file.end() };
            head = Head { cursor, hash: round.hash, time: round.time };
            positions = round.positions;
            files.push_back(appending.file.clone());
            writer = Some(appending);
            break;
        }
        env.disk().sync_dir(DIRECTORY).await?;
        let names = Names::load(env).await?;
        let is_new = writer.is_none();
        let store = Self {
            env: env.clone(),
            config,
            clock: Arc::new(SavedClock::open(env, "events.clock").await),
            synced: Arc::new(Mutex::new(Synced { files, head, positions, waiters: Vec::new() })),
            writer: Arc::new(TaskMutex::new(writer)),
            names: Arc::new(TaskMutex::new(names)),
        };
        if is_new {
            // The feed's number must be durable before a consumer gets a cursor.
            store.append(&[], &Value::Null).await?;
        }
        Ok(store)
    }

    /// What the last round was appended with.
    pub fn positions(&self) -> Option<Value> {
        Some(self.synced.lock().positions.clone()).filter(|positions| !positions.is_null())
    }

    pub fn head(&self) -> Head {
        self.synced.lock().head
    }

    /// The files with their synced lengths, oldest first.
    pub fn files(&self) -> Vec<EventFile> {
        self.synced.lock().files.iter().cloned().collect()
    }

    /// Resolves when there is a line after `cursor`.
    pub(super) async fn wait_beyond(&self, cursor: Cursor) {
        let (sender, receiver) = oneshot::channel();
        {
            let mut synced = self.synced.lock();
            if synced.head.cursor != cursor {
                return;
            }
            synced.waiters.retain(|waiter| !waiter.is_canceled());
            synced.waiters.push(sender);
        }
        let _ = receiver.await;
    }

    /// Appends and syncs a round. Each line is a JSON object without a cursor. After an error, repeat the call.
    pub async fn append(&self, lines: &[String], positions: &Value) -> Result<(), DiskError> {
        let mut writer = self.writer.lock().await;
        let clock = self.clock.read(None).await;
        self.remove_expired(&clock).await?;
        let before = self.head();
        let (bytes, head) = before.next_round(lines, positions, clock.time());
        let next = EventFile::new(before.cursor.offset, head.time);
        let file = loop {
            let written = self.write(&mut writer, &next, &bytes).await;
            if !matches!(written, Err(DiskError::NoSpace { .. })) || !self.remove_oldest().await? {
                break written?;
            }
        };
        let mut synced = self.synced.lock();
        synced.files.pop_back_if(|newest| newest.start == file.start);
        synced.files.push_back(file);
        synced.head = head;
        synced.positions = positions.clone();
        synced.waiters.clear();
        Ok(())
    }

    /// Writes a round to the current file or, if that is complete, to `next`.
    async fn write(
        &self,
        writer: &mut Option<Appending>,
        next: &EventFile,
        bytes: &Bytes,
    ) -> Result<EventFile, DiskError> {
        let disk = self.env.disk();
        if let Some(current) = writer {
            current.cut_remains().await?;
            let file_bytes_max = FILE_BYTES_MAX.min(self.config.bytes_max / 8);
            if current.file.hour != next.hour || current.file.length > file_bytes_max {
                if current.file.length == 0 {
                    disk.remove(&current.file.path()).await?;
                }
                *writer = None;
            }
        }
        let current = match writer {
            Some(current) => current,
            None => {
                let handle = match disk.open(&next.path(), OpenMode::New).await {
                    Err(DiskError::Exists { .. }) => disk.open(&next.path(), OpenMode::Existing).await?,
                    opened => opened?,
                };
                writer.insert(Appending { file: next.clone(), handle, has_remains: false })
            }
        };
        if current.file.length == 0 {
            disk.sync_dir(DIRECTORY).await?;
        }
        current.has_remains = true;
        if let Err(error) = current.handle.write_durably(current.file.length, bytes.clone()).await {
            // This frees the space at once. If it fails too, the next call repeats it.
            let _ = current.cut_remains().await;
            return Err(error);
        }
        current.has_remains = false;
        current.file.length += bytes.len() as u64;
        Ok(current.file.clone())
    }

    /// Removes the files that are too old, or beyond the size.
    pub async fn expire(&self) -> Result<(), DiskError> {
        let _writer = self.writer.lock().await;
        self.remove_expired(&self.clock.read(None).await).await
    }

    /// Removes the oldest file, because the disk is full. Returns false if only the newest is left.
    pub async fn give_way(&self) -> Result<bool, DiskError> {
        let _writer = self.writer.lock().await;
        self.remove_oldest().await
    }

    async fn remove_expired(&self, clock: &ClockHistory) -> Result<(), DiskError> {
        let is_expired = || self.config.is_oldest_expired(&self.synced.lock().files, clock);
        while is_expired() && self.remove_oldest().await? {}
        Ok(())
    }

    /// The newest file stays: it has the positions and the last hash.
    async fn remove_oldest(&self) -> Result<bool, DiskError> {
        let path = {
            let synced = self.synced.lock();
            if synced.files.len() < 2 {
                return Ok(false);
            }
            synced.files[0].path()
        };
        remove_if_exists(&self.env, &path).await?;
        self.synced.lock().files.pop_front();
        // Otherwise a crash could keep this file and lose a later one, which would look like tampering.
        self.env.disk().sync_dir(DIRECTORY).await?;
        Ok(true)
    }
}

impl Appending {
    async fn cut_remains(&mut self) -> Result<(), DiskError> {
        if self.has_remains {
            self.handle.set_len(self.file.length).await?;
            self.handle.sync().await?;
            self.has_remains = false;
        }
        Ok(())
    }
}

/// Cuts a file after its last intact round, or removes it if it has none. Damage before that round stays for
/// `security audit verify` to find.
async fn recover(env: &Env, file: EventFile) -> Result<Option<(Appending, Round)>, DiskError> {
    let mut reader = LineReader::open(env, &file, 0).await?;
    let mut chain = Chain::default();
    let mut last = None;
    let mut bytes = 0..0;
    while let Some(line) = reader.next().await? {
        bytes.end += line.len() as u64;
        let Some(round) = chain.push(&line) else { continue };
        if round.intact {
            last = Some((round, bytes.clone()));
        }
        bytes.start = bytes.end;
    }
    let Some((round, bytes)) = last else {
        env.disk().remove(&file.path()).await?;
        return Ok(None);
    };
    let handle = env.disk().open(&file.path(), OpenMode::Existing).await?;
    handle.set_len(bytes.end).await?;
    // The sync of this round may have failed. Then only another write makes it durable.
    let written = handle.read_at(bytes.start, (bytes.end - bytes.start) as usize).await?;
    handle.write_durably(bytes.start, written).await?;
    let file = EventFile { length: bytes.end, ..file };
    Ok(Some((Appending { file, handle, has_remains: false }, round)))
}
