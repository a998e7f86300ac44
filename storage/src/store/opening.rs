//! Formats and opens a store. Opening reads the tables of full segments, lists the large parts and scans
//! segments without a table. It makes the recovered state durable before serving requests.

use super::allocator::{self, SPARE, StoreAllocatorJob, TABLE_PARTIAL, table_name, table_of};
use super::compaction::{read_segment, read_table};
use super::index::Index;
use super::large::INCOMING;
use super::layout::{SEGMENT, SEQUENCE_MAX, SegmentRecord, StoreSegmentHeader};
use super::scan::{Damage, SegmentScan, scan};
use super::shared::{LARGE_DIRECTORY, StoreSegment, StoreShared, StoreState};
use super::table::LargeFile;
use super::writer::StoreWriter;
use super::{Store, StoreConfig};
use crate::disk::{create_dir_durably, list_if_exists, remove_if_exists};
use crate::envelope::EnvelopeError;
use crate::error::StorageError;
use crate::field::join;
use crate::segment::{SECTOR_BYTES_MIN, new_id, read, segment_name, sequence_of};
use bytes::Bytes;
use futures::channel::mpsc;
use mooseng_core::env::{DiskError, Env, File, OpenMode};
use mooseng_core::event::Event;
use mooseng_core::{plant, probe};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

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

pub(super) async fn format(env: &Env, directory: &str, config: &StoreConfig) -> Result<(), StorageError> {
    config.check()?;
    create_dir_durably(env, &join(directory, LARGE_DIRECTORY)).await?;
    if let Some(name) = env.disk().list(directory).await?.iter().find(|name| sequence_of(name).is_some()) {
        return Err(StorageError::Refused {
            file: join(directory, name),
            why: "a chunk store already exists".to_owned(),
            remedy: "open it, or empty the data directory if its server was permanently removed",
        });
    }
    let store = new_id(env, "chunk store", directory);
    allocator::prepare(env, directory, &allocator::header(env, config, store, 1), || ()).await?;
    Ok(())
}

pub(super) async fn open(
    env: &Env,
    directory: &str,
    config: StoreConfig,
) -> Result<(Store, OpenedStore), StorageError> {
    config.check()?;
    let mut opening = StoreOpening::new(env, directory, config);
    opening.list().await?;
    let large = opening.list_large().await?;
    // The listed directory entries may not be durable yet.
    env.disk().sync_dir(directory).await?;
    plant!(
        "listed-large-parts-not-synced",
        env.disk().sync_dir(&join(directory, LARGE_DIRECTORY)).await?,
        ()
    );
    for sequence in opening.sequences.clone() {
        opening.read(sequence).await?;
    }
    opening.finish(&large).await
}

/// A scanned segment that has no table.
struct Scanned {
    file: Arc<dyn File>,
    header: StoreSegmentHeader,
    image: Bytes,
    scan: SegmentScan,
}

struct StoreOpening<'a> {
    env: &'a Env,
    directory: &'a str,
    config: StoreConfig,
    sequences: BTreeSet<u32>,
    tables: BTreeSet<u32>,
    store: Option<[u8; 16]>,
    records: Vec<(u32, Vec<SegmentRecord>)>,
    scanned: BTreeMap<u32, Scanned>,
    unreadable: Vec<u32>,
    opened: OpenedStore,
}

impl<'a> StoreOpening<'a> {
    fn new(env: &'a Env, directory: &'a str, config: StoreConfig) -> Self {
        Self {
            env,
            directory,
            config,
            sequences: BTreeSet::new(),
            tables: BTreeSet::new(),
            store: None,
            records: Vec::new(),
            scanned: BTreeMap::new(),
            unreadable: Vec::new(),
            opened: OpenedStore::default(),
        }
    }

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
            } else if name == SPARE || name == TABLE_PARTIAL {
                remove_if_exists(self.env, &self.path(name)).await?;
            } else if name != LARGE_DIRECTORY {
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

    async fn list_large(&mut self) -> Result<Vec<LargeFile>, StorageError> {
        let directory = self.path(LARGE_DIRECTORY);
        let names = match self.env.disk().list(&directory).await {
            Ok(names) => names,
            Err(DiskError::NotFound { .. }) => {
                self.damage(directory.clone(), "missing; all large parts are lost on this server");
                self.env.disk().create_dir(&directory).await?;
                Vec::new()
            }
            Err(error) => return Err(error.into()),
        };
        let mut large = Vec::new();
        for name in names {
            if let Some(file) = LargeFile::from_name(&name) {
                large.push(file);
            } else if name.starts_with(INCOMING) {
                remove_if_exists(self.env, &join(&directory, &name)).await?;
            } else {
                self.damage(join(&directory, &name), "unexpected file in the chunk store");
            }
        }
        Ok(large)
    }

    async fn read(&mut self, sequence: u32) -> Result<(), StorageError> {
        if self.tables.contains(&sequence) {
            let name = table_name(sequence);
            match read_table(self.env, &self.path(&name)).await? {
                Some(table) if table.sequence == sequence => {
                    self.check_store_id(&name, table.store)?;
                    self.records.push((sequence, table.records));
                    return Ok(());
                }
                _ => {
                    probe!("store table damaged");
                    self.damage(self.path(&name), "corrupt table; scanning its segment instead");
                }
            }
        }
        self.scan(sequence).await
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
            self.unreadable.push(sequence);
            return Ok(());
        };
        self.check_store_id(&segment_name(u64::from(sequence)), header.store)?;
        if header.sequence != sequence {
            return Err(self.foreign_file(&path));
        }
        let mut scan = scan(&header, &image, &path);
        self.opened.scanned += 1;
        self.opened.damage.append(&mut scan.damage);
        self.records.push((sequence, scan.records.clone()));
        self.scanned.insert(sequence, Scanned { file, header, image, scan });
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

    /// Builds the index, picks the active segment and starts the background tasks.
    async fn finish(mut self, large: &[LargeFile]) -> Result<(Store, OpenedStore), StorageError> {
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
        // Damage can make a prepared segment look written. The last batch is then in an earlier one.
        let last_batch = self.scanned.keys().rfind(|sequence| self.scanned[*sequence].scan.last.is_some());
        if let Some(written) = last_batch.copied() {
            self.rewrite_last_batch(written).await?;
        }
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
        let mut index = Index::build(&self.records, large);
        self.unreadable.iter().for_each(|sequence| index.add_unreadable(*sequence));
        if let Some(segment) = &segment {
            index.add_segment(segment.header.sequence);
        }
        let active = segment.as_ref().map_or(next_sequence - 1, |segment| segment.header.sequence);
        (self.opened.parts, self.opened.segments) = (index.len() as u64, index.segments() as u64);
        let state = StoreState::new(index, prepared, next_sequence, active);
        let directory = self.directory.to_owned();
        let shared =
            Arc::new(StoreShared::new(self.env.clone(), directory, self.config.clone(), store, state));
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
            if wrong_size && self.records.len() == 1 {
                break;
            }
            let Scanned { file, header, .. } = entry.remove();
            self.records.retain(|(other, _)| *other != sequence);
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
        let file = match allocator::prepare(self.env, self.directory, &header, || ()).await {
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
    async fn rewrite_last_batch(&self, sequence: u32) -> Result<(), StorageError> {
        let Scanned { file, image, scan, .. } = &self.scanned[&sequence];
        let Some((start, end)) = scan.last else { return Ok(()) };
        file.write_at(start, image.slice(start as usize..end as usize)).await?;
        file.sync().await?;
        probe!("store rewrote its last batch");
        Ok(())
    }
}
