//! What S3 knows beyond a file's attributes. It is in the extended attribute `user.s3`, which any writer of the file can set.
//!
//! ```text
//! a file                 1 | size | mtime | digest | parts | headers | tags
//! an upload's directory  2 | key | headers | tags
//! ```

use crate::codec::{Decoder, Encoder};
use crate::location::KEY_BYTES_MAX;
use crate::{Error, Etag};
use mooseng_core::namespace::Attr;
use mooseng_core::time::WallTime;
use std::collections::BTreeMap;

pub(crate) const RECORD_XATTR: &str = "user.s3";
const OBJECT_FORMAT: u8 = 1;
const UPLOAD_FORMAT: u8 = 2;

const HEADER_BYTES_MAX: usize = 16 << 10;
const TAGS_MAX: usize = 10;
const TAG_KEY_CHARACTERS_MAX: usize = 128;
const TAG_VALUE_CHARACTERS_MAX: usize = 256;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Metadata {
    /// This crate does not interpret them.
    pub headers: BTreeMap<String, String>,
    pub tags: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ObjectInfo {
    pub size: u64,
    pub modified: WallTime,
    pub etag: Etag,
    pub metadata: Metadata,
}

/// The record of an object or a part. It counts only while the file has its size and mtime.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ObjectRecord(pub ObjectInfo);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UploadRecord {
    pub key: String,
    pub metadata: Metadata,
}

impl Metadata {
    pub fn check(&self) -> Result<(), Error> {
        const COUNTS_BYTES: usize = 4;
        let lengths = self.headers.iter().map(|(name, value)| COUNTS_BYTES + name.len() + value.len());
        if lengths.sum::<usize>() > HEADER_BYTES_MAX {
            return Err(Error::MetadataTooLarge);
        }
        let is_valid = |(key, value): (&String, &String)| {
            (1..=TAG_KEY_CHARACTERS_MAX).contains(&key.chars().count())
                && value.chars().count() <= TAG_VALUE_CHARACTERS_MAX
        };
        if self.tags.len() <= TAGS_MAX && self.tags.iter().all(is_valid) {
            Ok(())
        } else {
            Err(Error::InvalidTag)
        }
    }

    fn encode_after(&self, mut encoder: Encoder) -> Result<Vec<u8>, Error> {
        self.check()?;
        encoder.map(&self.headers);
        encoder.map(&self.tags);
        Ok(encoder.0)
    }

    fn decode_rest(mut decoder: Decoder<'_>) -> Option<Self> {
        let metadata = Self { headers: decoder.map()?, tags: decoder.map()? };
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
            },
        }
    }

    pub(crate) fn describes(&self, file: &Attr) -> bool {
        self.size == file.size && self.modified == file.mtime
    }
}

impl ObjectRecord {
    pub fn encode(&self) -> Result<Vec<u8>, Error> {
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
        }))
    }
}

impl UploadRecord {
    pub fn encode(&self) -> Result<Vec<u8>, Error> {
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
