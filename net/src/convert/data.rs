//! Slices, extents and storage classes.

use super::Malformed;
use super::field::inode;
use super::table::{Field, fields};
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

pub fn put_slice_info(info: &SliceInfo) -> proto::SliceInfo {
    proto::SliceInfo {
        slice: info.slice.raw(),
        class: info.class.to_raw(),
        length: info.length,
        parts: info.parts.iter().map(|server| server.map_or(0, |server| server.0)).collect(),
        inline: info.inline.clone(),
        digest: info.digest.map_or_else(Bytes::new, |digest| Bytes::copy_from_slice(&digest.0)),
        stored_as: info.stored_as.map(SliceId::raw),
        plain_length: (info.plain_length != info.length).then_some(info.plain_length),
        format: (info.format != SliceFormat::of(info.class.into())).then(|| info.format.to_raw()),
        key: info.key.map_or_else(Bytes::new, |key| Bytes::copy_from_slice(key.as_slice())),
    }
}

pub fn slice_info(field: &'static str, wire: proto::SliceInfo) -> Result<SliceInfo, Malformed> {
    let class = class(field, wire.class)?;
    Ok(SliceInfo {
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

fields! {
    SliceInfo as proto::SliceInfo: put_slice_info, slice_info;
    FileExtent as proto::FileExtent: put_extent, extent;
    InlinePlace as proto::InlinePlace:
        |place| proto::InlinePlace { inline: place.inline.raw(), offset: place.offset },
        |field, wire| Ok(InlinePlace { inline: slice(field, wire.inline)?, offset: wire.offset });
}

fn put_extent(&FileExtent { offset, length, slice, slice_offset }: &FileExtent) -> proto::FileExtent {
    proto::FileExtent { offset, length, slice: slice.raw(), slice_offset }
}

/// Accepts any range: the shard validates it.
fn extent(field: &'static str, wire: proto::FileExtent) -> Result<FileExtent, Malformed> {
    let proto::FileExtent { offset, length, slice_offset, .. } = wire;
    Ok(FileExtent { offset, length, slice: slice(field, wire.slice)?, slice_offset })
}
