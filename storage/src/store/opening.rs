//! Formats and opens a store. Opening reads the tables of full segments, lists the large parts and scans
//! segments without a table. It makes the recovered state durable before serving requests. It holds one table or
//! one scanned segment in memory at a time.

use super::allocator::{self, SPARE, StoreAllocatorJob, TABLE_PARTIAL, table_name, table_of};
use super::compaction::{read_segment, read_table};
use super::large::INCOMING;
use super::layout::{SEGMENT, SEQUENCE_MAX, SegmentRecord, StoreSegmentHeader};
use super::replay::IndexReplay;
use super::scan::{Damage, SegmentScan, scan};
use super::shared::{LARGE_DIRECTORY, StoreSegment, StoreShared, StoreState, large_directory};
use super::table::{LargeFile, SegmentTable};
use super::table_cache::{TABLE_CACHE, TableCache};
use super::writer::StoreWriter;
use super::{Store, StoreConfig};
use crate::disk::create_dir_durably;
use crate::envelope::EnvelopeError;
use crate::error::StorageError;
use crate::field::join;
use crate::segment::{SECTOR_BYTES_MIN, new_id, read, segment_name, sequence_of};
use bytes::Bytes;
use futures::channel::mpsc;
use mooseng_core::env::{DiskError, Env, File, OpenMode, list_if_exists, remove_if_exists};
use mooseng_core::event::Event;
use mooseng_core::{plant, probe};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Opening logs its progress after each such number of tables that are not cached.
const PROGRESS_TABLES: usize = 2_000;

/// The state of a store when it was opened.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct OpenedStore {
    pub parts: u64,
    pub segments: u64,
    /// Number of segments that were scanned because they had no valid table.
    pub scanned: u64,
    /// The damage found. Parts may be missing because of it.
    pub damage: Vec<Damage>,
}

impl Store {
    /// Creates `directory` and an empty store in it. Fails if a store already exists.
    pub async fn format(env: &Env, directory: &str, config: &StoreConfig) -> Result<(), StorageError> {
        config.check()?;
        create_dir_durably(env, &join(directory, LARGE_DIRECTORY)).await?;
        if let Some(name) = env.disk().list(directory).await?.iter().find(|name| sequence_of(name).is_some())
        {
            return Err(StorageError::Refused {
                file: join(directory, name),
                why: "a chunk store already exists".to_owned(),
                remedy: "open it, or empty the data directory if its server was permanently removed",
            });
        }
        let store = new_id(env, "chunk store", directory);
        allocator::prepare(env, directory, config, &allocator::header(env, config, store, 1), || ()).await?;
        Ok(())
    }

    /// Opens the store in `directory` and reports its size and any damage.
    pub async fn open(
        env: &Env,
        directory: &str,
        config: StoreConfig,
    ) -> Result<(Self, OpenedStore), StorageError> {
        Self::open_with_progress(env, directory, config, &|_| ()).await
    }

    /// Like [`Self::open`], and reports which percentage of the segments is read.
    pub async fn open_with_progress(
        env: &Env,
        directory: &str,
        config: StoreConfig,
        progress: &(dyn Fn(u32) + Sync),
    ) -> Result<(Self, OpenedStore), StorageError> {
        config.check()?;
        let mut opening = StoreOpening {
            env,
            directory,
            config,
            progress,
            tables_read: 0,
            sequences: BTreeSet::new(),
            tables: BTreeSet::new(),
            store: None,
            replay: IndexReplay::default(),
            cache: None,
            scanned: BTreeMap::new(),
            last_batch: None,
            unreadable: 0,
            opened: OpenedStore::default(),
        };
        opening.list().await?;
        let large = opening.list_large().await?;
        // The listed directory entries may not be durable yet.
        env.disk().sync_dir(directory).await?;
        for number in 0..large.len() as u32 {
            plant!(
                "listed-large-parts-not-synced",
                env.disk().sync_dir(&join(directory, &large_directory(number))).await?,
                ()
            );
        }
        opening.build_index(&large).await?;
        let (store, opened) = opening.finish().await?;
        store.shared.lock().large_counts = large.iter().map(|files| files.len() as u32).collect();
        Ok((store, opened))
    }
}

/// A higher number is a foreign file.
const LARGE_DIRECTORIES_MAX: u32 = 9_999;

/// A scanned segment that has no table.
struct Scanned {
    file: Arc<dyn File>,
    header: StoreSegmentHeader,
    scan: SegmentScan,
}

struct StoreOpening<'a> {
    env: &'a Env,
    directory: &'a str,
    config: StoreConfig,
    progress: &'a (dyn Fn(u32) + Sync),
    tables_read: usize,
    sequences: BTreeSet<u32>,
    tables: BTreeSet<u32>,
    store: Option<[u8; 16]>,
    replay: IndexReplay,
    cache: Option<TableCache>,
    scanned: BTreeMap<u32, Scanned>,
    /// The segment, offset and bytes of the newest batch that a scan has found.
    last_batch: Option<(u32, u64, Bytes)>,
    unreadable: usize,
    opened: OpenedStore,
}

impl<'a> StoreOpening<'a> {
    fn path(&self, name: &str) -> String {
        join(self.directory, name)
    }

    fn segment_path(&self, sequence: u32) -> String {
        self.path(&segment_name(u64::from(sequence)))
    }

    fn damage(&mut self, file: String, what: impl Into<String>) {
        self.opened.damage.push(Damage { file, what: what.into() });
    }

    /// Lists the segments and tables, and removes temporary files.
    async fn list(&mut self) -> Result<(), StorageError> {
        let names = list_if_exists(self.env, self.directory).await?;
        let number = |number: Option<u64>| {
            number.and_then(|number| u32::try_from(number).ok()).filter(|number| *number <= SEQUENCE_MAX)
        };
        for name in &names {
            if let Some(sequence) = number(sequence_of(name)) {
                self.sequences.insert(sequence);
            } else if let Some(sequence) = number(table_of(name)) {
                self.tables.insert(sequence);
            } else if name == SPARE
                || name == TABLE_PARTIAL
                || (name == TABLE_CACHE && !self.config.caches_tables)
            {
                remove_if_exists(self.env, &self.path(name)).await?;
            } else if name != LARGE_DIRECTORY && name != TABLE_CACHE {
                self.damage(self.path(name), "unexpected file in the chunk store");
            }
        }
        if self.sequences.is_empty() && self.tables.is_empty() {
            return Err(StorageError::Absent { file: self.segment_path(1) });
        }
        for lost in self.tables.difference(&self.sequences.clone()) {
            let (file, table) = (join(self.directory, &segment_name(u64::from(*lost))), table_name(*lost));
            let what = "missing; its parts are lost on this server".to_owned();
            self.opened.damage.push(Damage { file, what });
            remove_if_exists(self.env, &join(self.directory, &table)).await?;
        }
        Ok(())
    }

    /// The large parts of each directory.
    async fn list_large(&mut self) -> Result<Vec<Vec<LargeFile>>, StorageError> {
        let (first, last) = self.list_large_in(0).await?;
        let mut large = vec![first];
        for number in 1..=last {
            large.push(self.list_large_in(number).await?.0);
        }
        Ok(large)
    }

    /// Also returns the highest number of a directory in it.
    async fn list_large_in(&mut self, number: u32) -> Result<(Vec<LargeFile>, u32), StorageError> {
        let directory = self.path(&large_directory(number));
        let names = match self.env.disk().list(&directory).await {
            Ok(names) => names,
            Err(DiskError::NotFound { .. }) => {
                self.damage(directory.clone(), "missing; all its large parts are lost on this server");
                self.env.disk().create_dir(&directory).await?;
                Vec::new()
            }
            Err(error) => return Err(error.into()),
        };
        let (mut large, mut last) = (Vec::new(), 0);
        for name in names {
            if let Some(file) = LargeFile::from_name(&name) {
                large.push(file);
            } else if let (0, Ok(further @ 1..=LARGE_DIRECTORIES_MAX)) = (number, name.parse()) {
                last = last.max(further);
            } else if name.starts_with(INCOMING) {
                remove_if_exists(self.env, &join(&directory, &name)).await?;
            } else {
                self.damage(join(&directory, &name), "unexpected file in the chunk store");
            }
        }
        Ok((large, last))
    }

    async fn build_index(&mut self, large: &[Vec<LargeFile>]) -> Result<(), StorageError> {
        self.replay = IndexReplay::new(&self.sequences, self.tables.last().copied().unwrap_or(0));
        // Scans come first, so that their memory is free again before the index grows.
        for sequence in &self.sequences - &self.tables {
            self.scan(sequence).await?;
        }
        let mut unread = &self.sequences & &self.tables;
        if self.config.caches_tables {
            self.cache = Some(self.read_cache(&mut unread).await?);
        }
        for (done, sequence) in unread.iter().enumerate() {
            if done > 0 && done.is_multiple_of(PROGRESS_TABLES) {
                self.env
                    .note(Event::Info(format!("opening the store: read {done} of {} tables", unread.len())));
            }
            self.read(*sequence).await?;
        }
        self.replay.finish(large);
        for (damage, put) in self.scanned.values_mut().flat_map(|scanned| scanned.scan.damage.drain(..)) {
            let is_hole =
                put.is_some_and(|put| self.config.punches(put.length) && self.replay.is_deleted(&put));
            if !is_hole {
                self.opened.damage.push(damage);
            }
        }
        Ok(())
    }

    /// Replays the cached tables, and removes them from `unread`.
    async fn read_cache(&mut self, unread: &mut BTreeSet<u32>) -> Result<TableCache, StorageError> {
        let mut cache = TableCache::new(self.env, self.directory);
        let Some(mut tables) = cache.read().await? else { return Ok(cache) };
        let mut has_stale = false;
        while let Some((table, bytes)) = tables.next().await
            && self.store.is_none_or(|store| store == table.store)
        {
            let is_live = unread.remove(&table.sequence);
            cache.count(table.sequence, bytes.len(), is_live);
            if is_live {
                self.add_table(TABLE_CACHE, &table)?;
            } else {
                let is_past_the_end = self.sequences.last().is_none_or(|last| table.sequence > *last);
                has_stale |= is_past_the_end || self.sequences.contains(&table.sequence);
            }
        }
        cache.truncate(tables).await?;
        if has_stale {
            plant!("stale-table-stays-cached", cache.rewrite().await?, ());
        }
        Ok(cache)
    }

    async fn read(&mut self, sequence: u32) -> Result<(), StorageError> {
        let name = table_name(sequence);
        let table = read_table(self.env, &self.path(&name)).await?;
        let Some(table) = table.filter(|table| table.sequence == sequence) else {
            probe!("store table damaged");
            self.damage(self.path(&name), "corrupt table; scanning its segment instead");
            return self.scan(sequence).await;
        };
        self.add_table(&name, &table)?;
        if let Some(cache) = &mut self.cache {
            cache.append(sequence, table.encode().into()).await;
        }
        Ok(())
    }

    fn add_table(&mut self, name: &str, table: &SegmentTable) -> Result<(), StorageError> {
        self.check_store_id(name, table.store)?;
        self.replay.add(table.sequence, &table.records);
        self.replay.index.add_table(table.sequence);
        self.tables_read += 1;
        (self.progress)((self.tables_read * 100 / self.sequences.len().max(1)) as u32);
        Ok(())
    }

    async fn scan(&mut self, sequence: u32) -> Result<(), StorageError> {
        let path = self.segment_path(sequence);
        let file = self.env.disk().open(&path, OpenMode::Existing).await?;
        let Some((header, image)) = read_segment(&file).await? else {
            let start = read(&file, 0, u64::from(SECTOR_BYTES_MIN)).await?;
            if let Err(fault @ EnvelopeError::Version(_)) = StoreSegmentHeader::decode(&start) {
                return Err(SEGMENT.explain(fault, &path));
            }
            probe!("store segment unreadable");
            self.damage(path, "corrupt header; its parts are lost on this server");
            self.replay.index.add_unreadable(sequence);
            self.unreadable += 1;
            return Ok(());
        };
        self.check_store_id(&segment_name(u64::from(sequence)), header.store)?;
        if header.sequence != sequence {
            return Err(self.foreign_file(&path));
        }
        let scan = scan(&header, &image, &path);
        self.opened.scanned += 1;
        self.replay.add(sequence, &scan.records);
        if let Some((start, end)) = scan.last
            && self.last_batch.as_ref().is_none_or(|(other, ..)| *other < sequence)
        {
            self.last_batch =
                Some((sequence, start, Bytes::copy_from_slice(&image[start as usize..end as usize])));
        }
        self.scanned.insert(sequence, Scanned { file, header, scan });
        Ok(())
    }

    /// Checks that all readable files belong to the same store.
    fn check_store_id(&mut self, name: &str, store: [u8; 16]) -> Result<(), StorageError> {
        if *self.store.get_or_insert(store) == store {
            Ok(())
        } else {
            Err(self.foreign_file(&self.path(name)))
        }
    }

    fn foreign_file(&self, file: &str) -> StorageError {
        StorageError::Refused {
            file: file.to_owned(),
            why: "the file belongs to another chunk store or was renamed".to_owned(),
            remedy: "move it back to its original path",
        }
    }

    /// Picks the active segment and starts the background tasks.
    async fn finish(mut self) -> Result<(Store, OpenedStore), StorageError> {
        let last = self.sequences.last().copied().unwrap_or(0).max(self.tables.last().copied().unwrap_or(0));
        let Some(store) = self.store else {
            return Err(StorageError::Refused {
                file: self.segment_path(last),
                why: "no segment of this chunk store is readable".to_owned(),
                remedy: "empty the data directory so that its parts are rebuilt from other servers",
            });
        };
        let mut next_sequence = last + 1;
        let mut prepared = self.unused_segments(&mut next_sequence).await?;
        let written = self.scanned.keys().next_back().copied();
        self.rewrite_last_batch().await?;
        // Keep appending to the last written segment if its tail is clean and it has the configured size.
        let fits = |scanned: &Scanned| {
            scanned.scan.clean && scanned.header.segment_bytes == self.config.segment_bytes
        };
        let is_prepared = |sequence| prepared.iter().any(|segment| segment.header.sequence == sequence);
        let newest = self.sequences.iter().rev().find(|sequence| !is_prepared(**sequence)).copied();
        let resumed = written.filter(|written| Some(*written) == newest && fits(&self.scanned[written]));
        // An unreadable table may become readable again, and would then hide the appended records.
        let resumed = resumed.filter(|resumed| !self.tables.contains(resumed));
        let (segment, end, records) = match resumed.and_then(|sequence| self.scanned.remove(&sequence)) {
            Some(Scanned { file, header, scan, .. }) => {
                let end = header.align_up(scan.used);
                (Some(StoreSegment { file, header }), end, scan.records)
            }
            None => {
                let segment = match prepared.pop_front() {
                    Some(segment) => Some(segment),
                    None => self.new_segment(store, &mut next_sequence).await?,
                };
                let end = segment.as_ref().map_or(0, |segment| segment.header.data_start());
                (segment, end, Vec::new())
            }
        };
        let IndexReplay { mut index, recently_deleted, .. } = std::mem::take(&mut self.replay);
        if let Some(segment) = &segment {
            index.add_segment(segment.header.sequence);
        }
        let active = segment.as_ref().map_or(next_sequence - 1, |segment| segment.header.sequence);
        (self.opened.parts, self.opened.segments) = (index.len() as u64, index.segments() as u64);
        let mut state = StoreState::new(index, prepared, next_sequence, active);
        for deleted in &recently_deleted {
            state.holes.add(&self.config, deleted);
        }
        let shared = Arc::new(StoreShared {
            env: self.env.clone(),
            directory: self.directory.to_owned(),
            config: self.config.clone(),
            store,
            preparing: ().into(),
            housekeeping: self.cache.take().into(),
            state: state.into(),
        });
        let opened = std::mem::take(&mut self.opened);
        for Damage { file, what } in &opened.damage {
            self.env.note(Event::Note(format!("{file}: {what}")));
        }
        Ok((self.start(shared, segment, end, records), opened))
    }

    fn start(
        self,
        shared: Arc<StoreShared>,
        segment: Option<StoreSegment>,
        end: u64,
        records: Vec<SegmentRecord>,
    ) -> Store {
        let (queue, items) = mpsc::unbounded();
        let (jobs, job_receiver) = mpsc::unbounded();
        for Scanned { header, scan, .. } in self.scanned.into_values() {
            let _ = jobs.unbounded_send(StoreAllocatorJob::Full {
                header,
                used: scan.used,
                records: scan.records,
            });
        }
        let writer = StoreWriter {
            shared: shared.clone(),
            queue: items,
            jobs: jobs.clone(),
            segment,
            end,
            records,
            waiting: VecDeque::new(),
        };
        self.env.spawn("store writer", writer.run());
        self.env.spawn("store allocator", allocator::run(shared.clone(), job_receiver));
        Store { shared, queue, jobs }
    }

    /// Collects the unused prepared segments at the end of the log. If their sizes differ from the
    /// configuration, removes them, last first, so that a crash leaves no gap.
    async fn unused_segments(
        &mut self,
        next_sequence: &mut u32,
    ) -> Result<VecDeque<StoreSegment>, StorageError> {
        let wanted = (self.config.segment_bytes, self.config.sector_bytes);
        let mut prepared = VecDeque::new();
        let mut wrong_size = false;
        while let Some(entry) = self.scanned.last_entry() {
            let sequence = *entry.key();
            if !entry.get().scan.is_unused() || sequence + 1 != *next_sequence - prepared.len() as u32 {
                break;
            }
            // An unreadable table may become readable again, and would then hide the new records.
            if self.tables.contains(&sequence) {
                break;
            }
            let header = &entry.get().header;
            wrong_size |= (header.segment_bytes, header.sector_bytes) != wanted;
            // Opening needs one readable segment, and a crash or a full disk may prevent its replacement.
            if wrong_size && self.replay.index.segments() - self.unreadable == 1 {
                break;
            }
            let Scanned { file, header, .. } = entry.remove();
            self.replay.index.remove_segment(sequence);
            prepared.push_front(StoreSegment { file, header });
        }
        while wrong_size && let Some(segment) = prepared.pop_back() {
            remove_if_exists(self.env, &self.segment_path(segment.header.sequence)).await?;
            self.env.disk().sync_dir(self.directory).await?;
            *next_sequence = segment.header.sequence;
            self.sequences.remove(&segment.header.sequence);
        }
        Ok(prepared)
    }

    /// Returns `None` if the disk is full: the store must still open and serve reads.
    async fn new_segment(
        &self,
        store: [u8; 16],
        next_sequence: &mut u32,
    ) -> Result<Option<StoreSegment>, StorageError> {
        let header = allocator::header(self.env, &self.config, store, *next_sequence);
        let file = match allocator::prepare(self.env, self.directory, &self.config, &header, || ()).await {
            Err(StorageError::Disk(DiskError::NoSpace { .. })) => {
                return Ok(None);
            }
            file => file?,
        };
        *next_sequence += 1;
        Ok(Some(StoreSegment { file, header }))
    }

    /// Rewrites and syncs the last batch before any reply depends on it. The batch may exist only in the page
    /// cache, and a sync alone is not enough: a failed writeback leaves pages marked clean.
    async fn rewrite_last_batch(&mut self) -> Result<(), StorageError> {
        let Some((sequence, start, batch)) = self.last_batch.take() else { return Ok(()) };
        // A later table proves that the batch is durable. It may have holes, which a full disk could not fill.
        if self.tables.last().is_some_and(|table| *table > sequence) {
            return Ok(());
        }
        let file = &self.scanned[&sequence].file;
        file.write_at(start, batch).await?;
        file.sync().await?;
        probe!("store rewrote its last batch");
        Ok(())
    }
}
