//! Slices, extents and storage classes.

use super::Malformed;
use super::field::inode;
use crate::proto::cluster;
use crate::proto::namespace as proto;
use bytes::{Bytes, BytesMut};
use mooseng_core::class::StorageClass;
use mooseng_core::extent::CompactionJob;
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::namespace::{FileExtent, InlinePlace, SliceInfo};

/// Max parts in one chunk service request or inventory reply.
pub const PARTS_MAX: usize = 4_096;
/// Max damaged parts reported in one heartbeat.
pub const DAMAGED_MAX: usize = 256;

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
        class: job.class.to_raw(),
        extents: put_extents(&job.extents),
        slices: put_slices(&job.slices),
    };
    (job, bytes.freeze())
}

pub fn job(job: cluster::CompactionJob, mut bytes: Bytes) -> Result<CompactionJob, Malformed> {
    let mut slices = slices("job.slices", job.slices)?;
    for info in slices.iter_mut().filter(|info| info.is_inline()) {
        if bytes.len() < info.length as usize {
            return Err(Malformed::new("job.slices", "bytes of an inline slice are missing"));
        }
        info.inline = bytes.split_to(info.length as usize);
    }
    Ok(CompactionJob {
        number: job.number,
        inode: inode("job.inode", job.inode)?,
        class: class("job.class", job.class)?,
        extents: extents("job.extents", job.extents)?,
        slices,
    })
}

pub(super) fn put_extents(extents: &[FileExtent]) -> Vec<proto::FileExtent> {
    let put = |extent: &FileExtent| proto::FileExtent {
        offset: extent.offset,
        length: extent.length,
        slice: extent.slice.raw(),
        slice_offset: extent.slice_offset,
    };
    extents.iter().map(put).collect()
}

/// Accepts any range: the shard validates it.
pub(super) fn extents(
    field: &'static str,
    extents: Vec<proto::FileExtent>,
) -> Result<Vec<FileExtent>, Malformed> {
    let take = |extent: proto::FileExtent| {
        let slice = slice(field, extent.slice)?;
        let proto::FileExtent { offset, length, slice_offset, .. } = extent;
        Ok(FileExtent { offset, length, slice, slice_offset })
    };
    extents.into_iter().map(take).collect()
}

pub(super) fn put_slices(slices: &[SliceInfo]) -> Vec<proto::SliceInfo> {
    let put = |info: &SliceInfo| proto::SliceInfo {
        slice: info.slice.raw(),
        class: info.class.to_raw(),
        length: info.length,
        parts: info.parts.iter().map(|server| server.map_or(0, |server| server.0)).collect(),
        inline: info.inline.clone(),
    };
    slices.iter().map(put).collect()
}

pub(super) fn slices(
    field: &'static str,
    slices: Vec<proto::SliceInfo>,
) -> Result<Vec<SliceInfo>, Malformed> {
    let take = |info: proto::SliceInfo| {
        Ok(SliceInfo {
            slice: slice(field, info.slice)?,
            class: class(field, info.class)?,
            length: info.length,
            parts: info.parts.into_iter().map(server).collect(),
            inline: info.inline,
        })
    };
    slices.into_iter().map(take).collect()
}

pub(super) fn put_places(places: &[InlinePlace]) -> Vec<proto::InlinePlace> {
    places
        .iter()
        .map(|place| proto::InlinePlace { inline: place.inline.raw(), offset: place.offset })
        .collect()
}

pub(super) fn places(
    field: &'static str,
    places: Vec<proto::InlinePlace>,
) -> Result<Vec<InlinePlace>, Malformed> {
    let take = |place: proto::InlinePlace| {
        Ok(InlinePlace { inline: slice(field, place.inline)?, offset: place.offset })
    };
    places.into_iter().map(take).collect()
}
