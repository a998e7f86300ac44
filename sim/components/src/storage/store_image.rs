//! What the files of a chunk store contain, by the rules of `docs/development/formats.md`.

use super::fields::{envelope, is_zero, number, u32_at, u64_at};
use super::host::{Files, Host};
use mooseng_core::checksum::{crc32c, leaf};
use mooseng_core::id::{PartId, SliceId};
use mooseng_sim_machine::FileView;
use mooseng_storage::StoreConfig;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};

pub(super) const DIRECTORY: &str = "store";
pub(super) const TABLE_CACHE: &str = "store/tables.cache";
pub(super) const LEAF_BYTES: usize = 4_096;
pub(super) const RECORD_BYTES: usize = 64;
pub(super) const HEADER_BYTES: usize = 68;
const FOOTER_BYTES: usize = 76;

/// A part and its incarnation.
pub(super) type PartKey = (PartId, u64);

/// Where a file has the checksums and the data of a part.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct StoredCopy {
    pub(super) key: PartKey,
    pub(super) sums: Range<usize>,
    pub(super) data: Range<usize>,
    is_large: bool,
}

impl StoredCopy {
    fn large(path: &str) -> Option<Self> {
        let fields = path.rsplit('/').next()?.strip_suffix(".part")?.split('-');
        let fields: Vec<u64> = fields.filter_map(|field| u64::from_str_radix(field, 16).ok()).collect();
        let [slice, index, incarnation, length, ..] = fields[..] else { return None };
        let (part, length) =
            (PartId { slice: SliceId::from_raw(slice)?, index: index as u8 }, length as usize);
        let leaves = length.div_ceil(LEAF_BYTES);
        let sums = leaves * LEAF_BYTES..leaves * (LEAF_BYTES + 4);
        Some(Self { key: (part, incarnation), sums, data: 0..length, is_large: true })
    }

    /// The leaves that match their checksums. `None` if the checksums are unreadable.
    pub(super) fn intact_leaves(&self, file: &FileView) -> Option<Vec<usize>> {
        let sums = file.read(self.sums.clone())?;
        let is_intact = |number: &usize| {
            let start = self.data.start + number * LEAF_BYTES;
            let data = file.read(start..self.data.end.min(start + LEAF_BYTES));
            data.is_some_and(|data| {
                leaf(self.key.0, *number as u64, data) as usize == u32_at(sums, number * 4)
            })
        };
        Some((0..sums.len() / 4).filter(is_intact).collect())
    }

    /// Whether its deletion leaves a hole.
    pub(super) fn is_punchable(&self, config: &StoreConfig) -> bool {
        !self.is_large && config.punch_above_bytes.is_some_and(|bytes| self.data.len() > bytes as usize)
    }

    pub(super) fn is_intact(&self, file: &FileView) -> bool {
        let footer = || envelope(file.read(self.sums.end..self.sums.end + FOOTER_BYTES)?, b"MOOSEPRT");
        self.intact_leaves(file).is_some_and(|leaves| leaves.len() * 4 == self.sums.len())
            && (!self.is_large || footer().is_some())
    }
}

#[derive(Clone, PartialEq, Debug)]
pub(super) enum FoundRecord {
    Put(StoredCopy),
    /// With the segments that may hold the part.
    Tombstone(PartKey, RangeInclusive<u64>),
}

impl FoundRecord {
    fn decode(bytes: &[u8]) -> Option<Self> {
        let key =
            (PartId { slice: SliceId::from_raw(u64_at(bytes, 8))?, index: bytes[1] }, u64_at(bytes, 16));
        let (length, start) = (u32_at(bytes, 4), u32_at(bytes, 24));
        let data = start + length.div_ceil(LEAF_BYTES) * 4;
        Some(match bytes[0] {
            1 => Self::Put(StoredCopy { key, sums: start..data, data: data..data + length, is_large: false }),
            _ => Self::Tombstone(key, start as u64..=u32_at(bytes, 28) as u64),
        })
    }
}

#[derive(Default)]
pub(super) struct FoundSegment {
    pub(super) path: String,
    /// The records of all valid batches, also in unreadable sectors. Each has the range of its batch's checksum.
    pub(super) records: Vec<(Range<usize>, FoundRecord)>,
    /// The records in its table, if that is intact.
    pub(super) table: Option<Vec<FoundRecord>>,
}

pub(super) struct StoreImage {
    pub(super) files: Files,
    pub(super) segments: BTreeMap<u64, FoundSegment>,
}

/// What opening a store must find.
#[derive(Default)]
pub(super) struct StoreRecovery {
    pub(super) parts: BTreeMap<PartId, u64>,
    pub(super) damaged_files: BTreeSet<String>,
    pub(super) is_readable: bool,
}

/// No run empties more directories of large parts in a row.
const EMPTY_DIRECTORIES_MAX: u32 = 100;

impl StoreImage {
    pub(super) fn read(host: &Host<'_>) -> Self {
        let mut files = host.files();
        files.append(&mut host.sim.files(host.node, &format!("{DIRECTORY}/parts")));
        let (mut next, mut last_used) = (0, 0);
        while next < last_used + EMPTY_DIRECTORIES_MAX {
            next += 1;
            let mut further = host.sim.files(host.node, &format!("{DIRECTORY}/parts/{next}"));
            last_used = if further.is_empty() { last_used } else { next };
            files.append(&mut further);
        }
        let segment = |(path, file): (&String, &FileView)| {
            let sequence = number(path, ".segment")?;
            let table = files.get(&path.replace(".segment", ".table")).and_then(|file| {
                let body = envelope(file.read(0..file.bytes.len())?, b"MOOSETAB")?;
                (u64_at(body, 16) == sequence).then(|| table_records(body))
            });
            Some((sequence, FoundSegment { path: path.clone(), records: batches(&file.bytes).0, table }))
        };
        Self { segments: files.iter().filter_map(segment).collect(), files }
    }

    /// All copies of all parts with their paths, oldest first.
    pub(super) fn copies(&self) -> Vec<(&String, StoredCopy)> {
        let small = self.segments.values().flat_map(|segment| {
            segment.records.iter().filter_map(|(_, record)| match record {
                FoundRecord::Put(copy) => Some((&segment.path, copy.clone())),
                FoundRecord::Tombstone(..) => None,
            })
        });
        small.chain(self.files.keys().filter_map(|path| Some((path, StoredCopy::large(path)?)))).collect()
    }

    /// The valid entries at the start of the cache of tables, with their segments.
    pub(super) fn cached_tables(&self) -> Vec<(u64, Vec<FoundRecord>)> {
        let bytes =
            self.files.get(TABLE_CACHE).map(|file| file.salvage(file.bytes.len())).unwrap_or_default();
        let mut rest = &bytes[..];
        let mut tables = Vec::new();
        while let Some(body) = envelope(rest, b"MOOSETAB") {
            tables.push((u64_at(body, 16), table_records(body)));
            rest = &rest[u32_at(rest, 12)..];
        }
        tables
    }

    /// The intact and the broken records of a segment, and whether it contains anything else. `None` if its header is
    /// damaged.
    pub(super) fn scan(&self, segment: &FoundSegment) -> Option<(Vec<FoundRecord>, Vec<FoundRecord>, bool)> {
        let file = &self.files[&segment.path];
        let header = envelope(file.read(0..HEADER_BYTES)?, b"MOOSESEG")?;
        let (records, has_strays) = batches(&file.salvage(u64_at(header, 32) as usize));
        let (broken, intact): (Vec<_>, _) = records.into_iter().map(|(_, record)| record).partition(
            |record| matches!(record, FoundRecord::Put(copy) if !copy.data.is_empty() && !copy.is_intact(file)),
        );
        Some((intact, broken, has_strays))
    }

    pub(super) fn recover(&self, config: &StoreConfig) -> StoreRecovery {
        let (mut recovery, mut puts, mut deleted) = (StoreRecovery::default(), Vec::new(), BTreeSet::new());
        let cached = if config.caches_tables { self.cached_tables() } else { Vec::new() };
        let mut tables = BTreeMap::new();
        for path in self.files.keys() {
            let Some(sequence) = number(path, ".table") else { continue };
            let Some(segment) = self.segments.get(&sequence) else {
                recovery.damaged_files.insert(path.replace(".table", ".segment"));
                continue;
            };
            // The cache may stand in for a damaged table, but must never contradict an intact one.
            let copy = cached.iter().find(|(other, _)| *other == sequence).map(|(_, records)| records);
            match segment.table.as_ref().or(copy) {
                Some(records) => _ = tables.insert(sequence, records.clone()),
                None => _ = recovery.damaged_files.insert(path.clone()),
            }
        }
        let mut broken_puts = Vec::new();
        for (sequence, segment) in &self.segments {
            let found = tables.remove(sequence).map(|records| (records, Vec::new(), false));
            let found = found.or_else(|| self.scan(segment));
            recovery.is_readable |= found.is_some();
            let (records, broken, is_damaged) = found.unwrap_or((Vec::new(), Vec::new(), true));
            broken_puts.extend(broken.into_iter().map(|record| (&segment.path, record)));
            recovery.damaged_files.extend(is_damaged.then(|| segment.path.clone()));
            for record in records {
                match record {
                    FoundRecord::Put(copy) => puts.push(copy.key),
                    FoundRecord::Tombstone(key, _) => _ = deleted.insert(key),
                }
            }
        }
        for (path, record) in broken_puts {
            if !matches!(record, FoundRecord::Put(copy) if copy.is_punchable(config) && deleted.contains(&copy.key))
            {
                recovery.damaged_files.insert(path.clone());
            }
        }
        puts.extend(self.files.keys().filter_map(|path| Some(StoredCopy::large(path)?.key)));
        recovery.parts.extend(puts.into_iter().filter(|key| !deleted.contains(key)));
        recovery
    }
}

fn table_records(body: &[u8]) -> Vec<FoundRecord> {
    let (records, _) = body[40..].as_chunks::<RECORD_BYTES>();
    records.iter().filter_map(|record| FoundRecord::decode(record)).collect()
}

/// The records of a segment's valid batches, and whether any other sector is written or precedes a batch.
fn batches(bytes: &[u8]) -> (Vec<(Range<usize>, FoundRecord)>, bool) {
    let (mut records, mut has_strays) = (Vec::new(), false);
    let Some(header) = envelope(bytes, b"MOOSESEG") else { return (records, true) };
    let (sector_bytes, epoch) = (u32_at(header, 0), u64_at(header, 40));
    let (mut at, mut has_hole) = (sector_bytes, false);
    while let Some(start) = bytes.get(at..at + 40) {
        let head = at..at + 40 + u32_at(start, 28) * RECORD_BYTES;
        if start.starts_with(b"MSB1")
            && (u64_at(start, 8), u64_at(start, 16)) == (epoch, at as u64)
            && let Some(covered) = bytes.get(at + 8..head.end)
            && crc32c(covered) as usize == u32_at(start, 4)
        {
            let decoded = covered[32..].chunks(RECORD_BYTES).filter_map(FoundRecord::decode);
            records.extend(decoded.map(|record| (head.clone(), record)));
            has_strays |= has_hole;
            at += u32_at(start, 24).next_multiple_of(sector_bytes);
        } else {
            has_strays |= !is_zero(&bytes[at..bytes.len().min(at + sector_bytes)]);
            has_hole = true;
            at += sector_bytes;
        }
    }
    (records, has_strays)
}
