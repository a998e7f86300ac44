//! The reply of `mooseng file show`.

use super::FileInfo;
use crate::words::liveness_name;
use mooseng_core::class::CHUNK_BYTES;
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::ServerId;
use serde::Serialize;
use utoipa::ToSchema;

#[derive(Clone, Serialize, ToSchema)]
pub struct FileLayout {
    path: String,
    inode: String,
    bytes: u64,
    class: String,
    chunks: u64,
    extents: Vec<LayoutExtent>,
    slices: Vec<LayoutSlice>,
}

impl FileLayout {
    pub(super) fn of(info: &FileInfo) -> Self {
        let extents = info.extents.iter().map(|extent| LayoutExtent {
            chunk: extent.offset / CHUNK_BYTES,
            offset_bytes: extent.offset,
            length_bytes: extent.length,
            slice: extent.slice.to_string(),
            slice_offset_bytes: extent.slice_offset,
        });
        Self {
            path: info.path.clone(),
            inode: info.attr.inode.raw().to_string(),
            bytes: info.attr.size,
            class: info.class_name.clone(),
            chunks: info.attr.size.div_ceil(CHUNK_BYTES),
            extents: extents.collect(),
            slices: info.slices.values().map(|slice| LayoutSlice::of(info, slice)).collect(),
        }
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct LayoutExtent {
    chunk: u64,
    offset_bytes: u64,
    length_bytes: u32,
    slice: String,
    slice_offset_bytes: u32,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct LayoutSlice {
    slice: String,
    class: String,
    stored_as: String,
    length_bytes: u32,
    stored_bytes: u32,
    stage: u8,
    codec: String,
    key_version: Option<u32>,
    inline: bool,
    parts_needed: u8,
    parts_alive: usize,
    parts: Vec<LayoutPart>,
}

impl LayoutSlice {
    pub(super) fn of(info: &FileInfo, slice: &SliceInfo) -> Self {
        Self {
            slice: slice.slice.to_string(),
            class: slice.class.to_string(),
            stored_as: slice.stored_id().to_string(),
            length_bytes: slice.plain_length,
            stored_bytes: slice.length,
            stage: slice.format.stage + 1,
            codec: slice.format.codec.to_string(),
            key_version: slice.format.key.map(|version| version.to_raw()),
            inline: slice.is_inline(),
            parts_needed: if slice.is_inline() { 0 } else { slice.class.data() },
            parts_alive: info.parts_alive(slice),
            parts: (0..)
                .zip(&slice.parts)
                .map(|(index, server)| LayoutPart::of(info, slice, index, *server))
                .collect(),
        }
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct LayoutPart {
    index: u8,
    damaged: Option<bool>,
    server: Option<u64>,
    address: Option<String>,
    rack: Option<String>,
    liveness: Option<&'static str>,
}

impl LayoutPart {
    pub(super) fn of(info: &FileInfo, slice: &SliceInfo, index: u8, server: Option<ServerId>) -> Self {
        let status = server.and_then(|server| info.servers.get(&server));
        Self {
            index,
            damaged: info.damaged.is_some().then(|| info.is_damaged(slice.stored_id(), index)),
            server: server.map(|server| server.0),
            address: status.map(|status| status.address.clone()),
            rack: status.map(|status| status.rack.clone()),
            liveness: server.map(|server| liveness_name(info.liveness(server))),
        }
    }
}
