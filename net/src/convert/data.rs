//! Slices, extents and storage classes.

use super::Malformed;
use super::field::inode;
use super::table::Field;
use crate::proto::cluster;
use crate::proto::namespace as proto;
use bytes::{Bytes, BytesMut};
use mooseng_core::class::{FileClass, SliceFormat, StorageClass};
use mooseng_core::codec;
use mooseng_core::cross_checksum::{DIGEST_BYTES, SliceDigest};
use mooseng_core::extent::CompactionJob;
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::key::SliceSecret;
use mooseng_core::namespace::{FileExtent, InlinePlace, SliceInfo};

/// Max parts in one chunk service request or inventory reply.
pub const PARTS_MAX: usize = 4_096;
/// Max damaged parts reported in one heartbeat.
pub const DAMAGED_MAX: usize = 256;
/// Max slices in one request for their damaged parts.
pub const DAMAGE_SLICES_MAX: usize = 1_024;

pub fn slice(field: &'static str, raw: u64) -> Result<SliceId, Malformed> {
    SliceId::from_raw(raw).ok_or_else(|| Malformed::new(field, format!("{raw:#x} is not a valid slice id")))
}

/// The index of a part in its slice: no class has more than 64.
pub fn part_index(field: &'static str, raw: u32) -> Result<u8, Malformed> {
    let index = u8::try_from(raw).ok().filter(|index| *index < 64);
    index.ok_or_else(|| Malformed::new(field, format!("part index {raw} is not below 64")))
}

pub fn class(field: &'static str, raw: u32) -> Result<StorageClass, Malformed> {
    StorageClass::from_raw(raw)
        .ok_or_else(|| Malformed::new(field, format!("{raw:#x} is not a valid storage class")))
}

pub fn file_class(field: &'static str, raw: u32) -> Result<FileClass, Malformed> {
    FileClass::from_raw(raw)
        .ok_or_else(|| Malformed::new(field, format!("{raw:#x} is not a valid storage class")))
}

fn slice_format(field: &'static str, raw: u64) -> Result<SliceFormat, Malformed> {
    SliceFormat::from_raw(raw).ok_or_else(|| Malformed::new(field, format!("{raw:#x} is not a valid format")))
}

fn slice_key(field: &'static str, raw: &[u8]) -> Result<Option<SliceSecret>, Malformed> {
    let key = || {
        SliceSecret::from_slice(raw).ok_or_else(|| Malformed::new(field, "a key must have 32 or 40 bytes"))
    };
    (!raw.is_empty()).then(key).transpose()
}

fn digest(field: &'static str, raw: &[u8]) -> Result<Option<SliceDigest>, Malformed> {
    let digest = (!raw.is_empty()).then(|| raw.try_into().map(SliceDigest)).transpose();
    digest.map_err(|_| Malformed::new(field, format!("a digest must have {DIGEST_BYTES} bytes")))
}

/// Decodes a server id; 0 means none.
pub fn server(raw: u64) -> Option<ServerId> {
    (raw != 0).then_some(ServerId(raw))
}

/// Encodes a job as a message and a body. The body holds the inline slices, which may not fit in a message.
pub fn put_job(mut job: CompactionJob) -> (cluster::CompactionJob, Bytes) {
    let mut bytes = BytesMut::new();
    for info in &mut job.slices {
        bytes.extend_from_slice(&std::mem::take(&mut info.inline));
    }
    let job = cluster::CompactionJob {
        number: job.number,
        inode: job.inode.raw(),
        target: codec::Field::to_bytes(&job.target),
        rewrites: job.rewrites,
        extents: job.extents.put(),
        slices: job.slices.put(),
        splits: job.splits,
    };
    (job, bytes.freeze())
}

pub fn job(job: cluster::CompactionJob, mut bytes: Bytes) -> Result<CompactionJob, Malformed> {
    let mut slices: Vec<SliceInfo> = Field::take("job.slices", job.slices)?;
    for info in slices.iter_mut().filter(|info| info.is_inline()) {
        if bytes.len() < info.length as usize {
            return Err(Malformed::new("job.slices", "bytes of an inline slice are missing"));
        }
        info.inline = bytes.split_to(info.length as usize);
    }
    Ok(CompactionJob {
        number: job.number,
        inode: inode("job.inode", job.inode)?,
        target: codec::Field::from_bytes(&job.target)
            .map_err(|what| Malformed::new("job.target", format!("invalid {what}")))?,
        rewrites: job.rewrites,
        extents: Field::take("job.extents", job.extents)?,
        slices,
        splits: job.splits,
    })
}

/// Accepts any range: the shard validates it.
impl Field<proto::FileExtent> for FileExtent {
    fn put(&self) -> proto::FileExtent {
        let Self { offset, length, slice, slice_offset } = *self;
        proto::FileExtent { offset, length, slice: slice.raw(), slice_offset }
    }

    fn take(field: &'static str, wire: proto::FileExtent) -> Result<Self, Malformed> {
        let proto::FileExtent { offset, length, slice_offset, .. } = wire;
        Ok(Self { offset, length, slice: slice(field, wire.slice)?, slice_offset })
    }
}

pub fn put_slice_info(info: &SliceInfo) -> proto::SliceInfo {
    Field::put(info)
}

pub fn slice_info(field: &'static str, wire: proto::SliceInfo) -> Result<SliceInfo, Malformed> {
    Field::take(field, wire)
}

impl Field<proto::SliceInfo> for SliceInfo {
    fn put(&self) -> proto::SliceInfo {
        proto::SliceInfo {
            slice: self.slice.raw(),
            class: self.class.to_raw(),
            length: self.length,
            parts: self.parts.iter().map(|server| server.map_or(0, |server| server.0)).collect(),
            inline: self.inline.clone(),
            digest: self.digest.map_or_else(Bytes::new, |digest| Bytes::copy_from_slice(&digest.0)),
            stored_as: self.stored_as.map(SliceId::raw),
            plain_length: (self.plain_length != self.length).then_some(self.plain_length),
            format: (self.format != SliceFormat::of(self.class.into())).then(|| self.format.to_raw()),
            key: self.key.map_or_else(Bytes::new, |key| Bytes::copy_from_slice(key.as_slice())),
        }
    }

    fn take(field: &'static str, wire: proto::SliceInfo) -> Result<Self, Malformed> {
        let class = class(field, wire.class)?;
        Ok(Self {
            slice: slice(field, wire.slice)?,
            class,
            length: wire.length,
            parts: wire.parts.into_iter().map(server).collect(),
            inline: wire.inline,
            digest: digest(field, &wire.digest)?,
            stored_as: wire.stored_as.map(|raw| slice(field, raw)).transpose()?,
            plain_length: wire.plain_length.unwrap_or(wire.length),
            format: wire.format.map_or(Ok(SliceFormat::of(class.into())), |raw| slice_format(field, raw))?,
            key: slice_key(field, &wire.key)?,
        })
    }
}

impl Field<proto::InlinePlace> for InlinePlace {
    fn put(&self) -> proto::InlinePlace {
        proto::InlinePlace { inline: self.inline.raw(), offset: self.offset }
    }

    fn take(field: &'static str, wire: proto::InlinePlace) -> Result<Self, Malformed> {
        Ok(Self { inline: slice(field, wire.inline)?, offset: wire.offset })
    }
}
