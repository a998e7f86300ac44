//! `mooseng file show`: a file's layout and where its parts are stored.

pub mod du;
pub mod find;
pub mod holders;
pub mod layout;
mod summary;
mod which;

use crate::action::Outcome;
use crate::call;
use crate::context::Admin;
use crate::error::{AdminError, Result};
use crate::leader::Leader;
use crate::namespace::{Namespace, unexpected_reply};
use crate::path::NsPath;
use crate::words::{count, escaped, liveness_name};
use clap::Args;
use layout::FileLayout;
use mooseng_core::class::CHUNK_BYTES;
use mooseng_core::extent::{FileExtent, SliceInfo};
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::namespace::{Answer, Attr, FileKind, Query};
use mooseng_net::convert::DAMAGE_SLICES_MAX;
use mooseng_net::proto::cluster::{ChunkServerLiveness, ChunkServerStatus};
use mooseng_net::proto::drain::{DrainClient, FindDamageRequest};
use std::collections::{BTreeMap, BTreeSet};

/// Show which servers store a file, and how many of them may fail
#[derive(Args)]
pub struct FileShow {
    /// A regular file
    path: NsPath,
    /// Also list every extent, slice and part
    #[arg(short, long)]
    verbose: bool,
}

pub(crate) async fn show(admin: &Admin, options: FileShow) -> Result<Outcome<FileLayout>> {
    let namespace = &admin.namespace().await?;
    let mut info = FileInfo::fetch(namespace, &options.path).await?;
    if namespace.session.export().is_none() {
        info.fetch_damage(&mut admin.leader()).await?;
    }
    let details = if options.verbose { info.details() } else { Vec::new() };
    Ok(Outcome::new(FileLayout::of(&info), [info.summary(namespace), details].concat()))
}

fn kind_in_words(kind: FileKind) -> &'static str {
    match kind {
        FileKind::Regular => "a file",
        FileKind::Directory => "a directory",
        FileKind::Symlink => "a symbolic link",
        FileKind::Fifo => "a fifo",
        FileKind::Socket => "a socket",
        FileKind::CharDevice | FileKind::BlockDevice => "a device",
    }
}

struct FileInfo {
    path: String,
    attr: Attr,
    class_name: String,
    extents: Vec<FileExtent>,
    slices: BTreeMap<SliceId, SliceInfo>,
    servers: BTreeMap<ServerId, ChunkServerStatus>,
    /// The labels of those that are served.
    buckets: BTreeMap<u64, String>,
    /// The slice and index of each part that the leader knows to be damaged or missing on its server.
    /// `None` with an export, which may not ask.
    damaged: Option<BTreeSet<(u64, u32)>>,
}

impl FileInfo {
    async fn fetch(namespace: &Namespace, path: &NsPath) -> Result<Self> {
        let attr = namespace.find(path).await?;
        if attr.kind != FileKind::Regular {
            let kind = kind_in_words(attr.kind);
            return Err(AdminError::Other(format!("{path} is {kind}; specify a regular file")));
        }
        let listed = namespace.session.chunk_servers().await?;
        let mut info = Self {
            path: path.to_string(),
            attr,
            class_name: namespace.class_name(attr.class).await?,
            extents: Vec::new(),
            slices: BTreeMap::new(),
            servers: listed.servers.into_iter().map(|status| (ServerId(status.server), status)).collect(),
            buckets: listed.buckets,
            damaged: None,
        };
        let mut offset = 0;
        while offset < attr.size {
            let map = Query::Map { inode: attr.inode, offset, length: attr.size - offset };
            match namespace.query(path, map).await? {
                Answer::Map { extents, slices, end, .. } if end > offset => {
                    info.extents.extend(extents);
                    info.slices.extend(slices.into_iter().map(|slice| (slice.slice, slice)));
                    offset = end;
                }
                other => return Err(unexpected_reply(&other)),
            }
        }
        Ok(info)
    }

    async fn fetch_damage(&mut self, leader: &mut Leader) -> Result<()> {
        let slices: Vec<u64> = self.slices.values().map(|slice| slice.stored_id().raw()).collect();
        let damaged = self.damaged.insert(BTreeSet::new());
        for batch in slices.chunks(DAMAGE_SLICES_MAX) {
            let request = FindDamageRequest { slices: batch.to_vec() };
            let reply = call!(leader, DrainClient::find_damage, request)?;
            damaged.extend(reply.parts.iter().map(|part| (part.slice, part.index)));
        }
        Ok(())
    }

    fn is_damaged(&self, slice: SliceId, index: u8) -> bool {
        self.damaged.as_ref().is_some_and(|damaged| damaged.contains(&(slice.raw(), index.into())))
    }

    fn bucket_name(&self, bucket: ServerId) -> String {
        self.buckets
            .get(&bucket.0)
            .map_or("a bucket".to_owned(), |label| format!("bucket {}", escaped(label)))
    }

    fn liveness(&self, server: ServerId) -> ChunkServerLiveness {
        if server.is_bucket() {
            let is_served = self.buckets.contains_key(&server.0);
            return if is_served { ChunkServerLiveness::Alive } else { ChunkServerLiveness::Silent };
        }
        self.servers.get(&server).map_or(ChunkServerLiveness::Unspecified, ChunkServerStatus::liveness)
    }

    fn parts_alive(&self, slice: &SliceInfo) -> usize {
        let intact = (0..).zip(&slice.parts).filter(|(index, _)| !self.is_damaged(slice.stored_id(), *index));
        intact
            .filter_map(|(_, server)| *server)
            .filter(|server| self.liveness(*server) == ChunkServerLiveness::Alive)
            .count()
    }

    fn details(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for FileExtent { offset, length, slice, slice_offset } in &self.extents {
            let (chunk, end) = (offset / CHUNK_BYTES, offset + u64::from(*length));
            lines.push(format!(
                "chunk {chunk}: bytes {offset} to {end} are in {slice} at offset {slice_offset}"
            ));
        }
        for slice in self.slices.values() {
            let SliceInfo { slice: number, class, length, parts, .. } = slice;
            if slice.is_inline() {
                lines.push(format!("{number}: {length} bytes inline in metadata, to be stored as {class}"));
                continue;
            }
            let (alive, needed) = (self.parts_alive(slice), class.data());
            lines.push(format!(
                "{number}: {length} bytes as {class}; {} alive, {needed} needed",
                count(alive as u64, "part")
            ));
            lines.extend(slice.stored_as.map(|id| format!("  rewritten as {id}")));
            lines.extend(
                (0..).zip(parts).map(|(index, server)| self.part_line(slice.stored_id(), index, *server)),
            );
        }
        lines
    }

    fn part_line(&self, slice: SliceId, index: u8, server: Option<ServerId>) -> String {
        let damage = if self.is_damaged(slice, index) { "damaged or missing " } else { "" };
        if let Some(bucket) = server.filter(|server| server.is_bucket()) {
            let state = liveness_name(self.liveness(bucket));
            return format!("  its object is {damage}in {}, {state}", self.bucket_name(bucket));
        }
        let Some(status) = server.and_then(|server| self.servers.get(&server)) else {
            return format!("  part {index} is missing, repair pending");
        };
        let rack = if status.rack.is_empty() { "-" } else { &status.rack };
        let location = format!("at {} in rack {}", escaped(&status.address), escaped(rack));
        let state = liveness_name(status.liveness());
        format!("  part {index} is {damage}on chunk server {} {location}, {state}", status.server)
    }
}
