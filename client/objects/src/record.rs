//! What S3 knows beyond a file's attributes. It is in the extended attribute `user.s3`, which any writer of the file can set.
//!
//! ```text
//! a file                 1 | size | mtime | digest | parts | headers | tags [| upload | (count | size)*]
//! an upload's directory  2 | key | headers | tags
//! ```

use crate::codec::{Decoder, Encoder};
use crate::location::KEY_BYTES_MAX;
use crate::{Error, Etag, Result, UniqueId};
use mooseng_core::namespace::Attr;
use mooseng_core::time::WallTime;
use std::collections::BTreeMap;
use std::ops::Range;

pub(crate) const RECORD_XATTR: &str = "user.s3";
const OBJECT_FORMAT: u8 = 1;
const UPLOAD_FORMAT: u8 = 2;

const HEADER_BYTES_MAX: usize = 16 << 10;
const RUNS_MAX: usize = 256;
const TAGS_MAX: usize = 10;
const TAG_KEY_CHARACTERS_MAX: usize = 128;
const TAG_VALUE_CHARACTERS_MAX: usize = 256;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Metadata {
    /// This crate does not interpret them.
    pub headers: BTreeMap<String, String>,
    pub tags: BTreeMap<String, String>,
    /// `None` unless an upload has made the object, or the source of its copy.
    pub parts: Option<Parts>,
}

/// The parts that a completion has joined.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Parts {
    pub(crate) upload: UniqueId,
    /// How many parts in a row have which size. Empty if there are more than [`RUNS_MAX`] runs.
    runs: Vec<(u16, u64)>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ObjectInfo {
    pub size: u64,
    pub modified: WallTime,
    pub etag: Etag,
    pub metadata: Metadata,
    /// A key applies to the file's class. No record stores this, and a listing leaves it false.
    pub is_encrypted: bool,
}

/// The record of an object or a part. It counts only while the file has its size and mtime.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ObjectRecord(pub ObjectInfo);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UploadRecord {
    pub key: String,
    pub metadata: Metadata,
}

impl Parts {
    /// It takes at most 65,535 sizes.
    pub fn new(upload: UniqueId, sizes: &[u64]) -> Self {
        let runs = Vec::from_iter(sizes.chunk_by(u64::eq).map(|run| (run.len() as u16, run[0])));
        Self { upload, runs: if runs.len() > RUNS_MAX { Vec::new() } else { runs } }
    }

    fn encode(&self, encoder: &mut Encoder) {
        encoder.text(&self.upload.to_string());
        encoder.count(self.runs.len());
        for (count, size) in &self.runs {
            encoder.count((*count).into());
            encoder.bytes(&size.to_be_bytes());
        }
    }

    fn decode(decoder: &mut Decoder<'_>) -> Option<Self> {
        let upload = UniqueId::parse(&decoder.text()?)?;
        let count = decoder.count().filter(|count| *count <= RUNS_MAX)?;
        let run = |_| Some((u16::from_be_bytes(decoder.bytes()?), u64::from_be_bytes(decoder.bytes()?)));
        Some(Self { upload, runs: (0..count).map(run).collect::<Option<_>>()? })
    }
}

impl Metadata {
    pub fn check(&self) -> Result<()> {
        const COUNTS_BYTES: usize = 4;
        let lengths = self.headers.iter().map(|(name, value)| COUNTS_BYTES + name.len() + value.len());
        if lengths.sum::<usize>() > HEADER_BYTES_MAX {
            return Err(Error::MetadataTooLarge);
        }
        let is_valid = |(key, value): (&String, &String)| {
            (1..=TAG_KEY_CHARACTERS_MAX).contains(&key.chars().count())
                && value.chars().count() <= TAG_VALUE_CHARACTERS_MAX
        };
        let are_valid = self.tags.len() <= TAGS_MAX && self.tags.iter().all(is_valid);
        if are_valid { Ok(()) } else { Err(Error::InvalidTag) }
    }

    fn encode_after(&self, mut encoder: Encoder) -> Result<Vec<u8>> {
        self.check()?;
        encoder.map(&self.headers);
        encoder.map(&self.tags);
        if let Some(parts) = &self.parts {
            parts.encode(&mut encoder);
        }
        Ok(encoder.0)
    }

    fn decode_rest(mut decoder: Decoder<'_>) -> Option<Self> {
        let mut metadata = Self { headers: decoder.map()?, tags: decoder.map()?, parts: None };
        if !decoder.0.is_empty() {
            metadata.parts = Some(Parts::decode(&mut decoder)?);
        }
        (decoder.0.is_empty() && metadata.check().is_ok()).then_some(metadata)
    }
}

impl ObjectInfo {
    /// Describes a file by its attributes, and by its record if that still counts.
    pub(crate) fn of_file(file: &Attr, record: Option<ObjectRecord>) -> Self {
        match record {
            Some(ObjectRecord(info)) if info.describes(file) => info,
            _ => Self {
                size: file.size,
                modified: file.mtime,
                etag: Etag::of_file(file),
                metadata: Metadata::default(),
                is_encrypted: false,
            },
        }
    }

    /// Has a mount written it, or the source of its copy? Then its ETag does not follow from its bytes.
    pub fn is_from_mount(&self) -> bool {
        self.etag.parts == 1 && self.metadata.parts.is_none()
    }

    /// The bytes of each part. `None` unless they are known, and fit the object: a mount can store any record.
    pub fn part_ranges(&self) -> Option<Vec<Range<u64>>> {
        let runs = &self.metadata.parts.as_ref()?.runs;
        let sizes = runs.iter().flat_map(|(count, size)| std::iter::repeat_n(*size, (*count).into()));
        let mut ranges = Vec::new();
        let mut start = 0u64;
        for size in sizes.take(self.etag.parts.into()) {
            let end = start.checked_add(size)?;
            ranges.push(start..end);
            start = end;
        }
        (!ranges.is_empty() && start == self.size).then_some(ranges)
    }

    pub(crate) fn describes(&self, file: &Attr) -> bool {
        self.size == file.size && self.modified == file.mtime
    }
}

impl ObjectRecord {
    pub fn encode(&self) -> Result<Vec<u8>> {
        let Self(info) = self;
        let mut encoder = Encoder(vec![OBJECT_FORMAT]);
        encoder.bytes(&info.size.to_be_bytes());
        encoder.bytes(&info.modified.0.to_be_bytes());
        encoder.bytes(&info.etag.digest);
        encoder.bytes(&info.etag.parts.to_be_bytes());
        info.metadata.encode_after(encoder)
    }

    pub fn decode(value: &[u8]) -> Option<Self> {
        let mut decoder = Decoder(value.strip_prefix(&[OBJECT_FORMAT])?);
        Some(Self(ObjectInfo {
            size: u64::from_be_bytes(decoder.bytes()?),
            modified: WallTime(i64::from_be_bytes(decoder.bytes()?)),
            etag: Etag { digest: decoder.bytes()?, parts: u16::from_be_bytes(decoder.bytes()?) },
            metadata: Metadata::decode_rest(decoder)?,
            is_encrypted: false,
        }))
    }
}

impl UploadRecord {
    pub fn encode(&self) -> Result<Vec<u8>> {
        if self.key.len() > KEY_BYTES_MAX {
            return Err(Error::KeyTooLong);
        }
        let mut encoder = Encoder(vec![UPLOAD_FORMAT]);
        encoder.text(&self.key);
        self.metadata.encode_after(encoder)
    }

    pub fn decode(value: &[u8]) -> Option<Self> {
        let mut decoder = Decoder(value.strip_prefix(&[UPLOAD_FORMAT])?);
        let key = decoder.text().filter(|key| key.len() <= KEY_BYTES_MAX)?;
        Some(Self { key, metadata: Metadata::decode_rest(decoder)? })
    }
}
