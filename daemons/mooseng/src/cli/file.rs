//! `mooseng file show`: a file's layout and where its parts are stored.

pub(super) mod find;
pub(super) mod holders;
mod summary;
mod which;

use super::client::parse_subcommand;
use super::failure::CliError;
use super::leader::Leader;
use super::ns::path::NsPath;
use super::ns::{Namespace, unexpected_reply, with_namespace};
use super::output::{count, escaped, liveness_name, print_line};
use clap::{ArgMatches, Args};
use mooseng_core::class::CHUNK_BYTES;
use mooseng_core::extent::{FileExtent, SliceInfo};
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::namespace::{Answer, Attr, FileKind, Query};
use mooseng_net::convert::DAMAGE_SLICES_MAX;
use mooseng_net::proto::cluster::{ChunkServerLiveness, ChunkServerStatus};
use mooseng_net::proto::drain::{DrainClient, FindDamageRequest};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Show which servers store a file, and how many of them may fail
#[derive(Args)]
pub(super) struct ShowOptions {
    /// A regular file
    path: NsPath,
    /// Also list every extent, slice and part
    #[arg(short, long)]
    verbose: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn show(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, ShowOptions { path, verbose, json }) = parse_subcommand(matches)?;
    with_namespace(settings, async |namespace| {
        let mut info = FileInfo::fetch(namespace, &path).await?;
        if namespace.session.export().is_none() {
            info.fetch_damage(&mut namespace.leader()).await?;
        }
        if json {
            print_line(format_args!("{:#}", info.json()))
        } else {
            let details = if verbose { info.details() } else { Vec::new() };
            [info.summary(namespace), details].concat().iter().try_for_each(print_line)
        }
    })
}

fn kind_name(kind: FileKind) -> &'static str {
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
    async fn fetch(namespace: &Namespace, path: &NsPath) -> Result<Self, CliError> {
        let attr = namespace.find(path).await?;
        if attr.kind != FileKind::Regular {
            let kind = kind_name(attr.kind);
            return Err(CliError::Other(format!("{path} is {kind}; specify a regular file")));
        }
        let listed = namespace.session.chunk_servers().await?;
        let buckets = listed.buckets;
        let servers = listed.servers.into_iter().map(|status| (ServerId(status.server), status)).collect();
        let (extents, slices) = (Vec::new(), BTreeMap::new());
        let class_name = namespace.class_name(attr.class).await?;
        let mut info = Self {
            path: path.to_string(),
            attr,
            class_name,
            extents,
            slices,
            servers,
            buckets,
            damaged: None,
        };
        let mut offset = 0;
        while offset < info.attr.size {
            let (inode, length) = (info.attr.inode, info.attr.size - offset);
            match namespace.query(path, Query::Map { inode, offset, length }).await? {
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

    async fn fetch_damage(&mut self, leader: &mut Leader) -> Result<(), CliError> {
        let slices: Vec<u64> = self.slices.values().map(|slice| slice.stored_id().raw()).collect();
        let damaged = self.damaged.insert(BTreeSet::new());
        for batch in slices.chunks(DAMAGE_SLICES_MAX) {
            let request = FindDamageRequest { slices: batch.to_vec() };
            let reply = leader.call(async |admin, deadline| {
                DrainClient::new(admin.channel().clone()).find_damage(&request, deadline).await
            });
            damaged.extend(reply.await?.parts.iter().map(|part| (part.slice, part.index)));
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
            return self
                .buckets
                .get(&server.0)
                .map_or(ChunkServerLiveness::Silent, |_| ChunkServerLiveness::Alive);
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
        let Some(server) = server.filter(|server| self.servers.contains_key(server)) else {
            return format!("  part {index} is missing, repair pending");
        };
        let location = self.servers.get(&server).map_or(String::new(), |status| {
            let rack = if status.rack.is_empty() { "-" } else { &status.rack };
            format!(" at {} in rack {}", escaped(&status.address), escaped(rack))
        });
        format!(
            "  part {index} is {damage}on chunk server {}{location}, {}",
            server.0,
            liveness_name(self.liveness(server))
        )
    }

    /// Slice IDs are strings, because many JSON parsers cannot represent 64-bit integers.
    fn json(&self) -> Value {
        let extents = self.extents.iter().map(|extent| {
            json!({
                "chunk": extent.offset / CHUNK_BYTES,
                "offset": extent.offset,
                "length": extent.length,
                "slice": extent.slice.to_string(),
                "slice_offset": extent.slice_offset,
            })
        });
        let part = |slice: SliceId, (index, server): (u8, &Option<ServerId>)| {
            let status = server.and_then(|server| self.servers.get(&server));
            json!({
                "index": index,
                "damaged": self.damaged.is_some().then(|| self.is_damaged(slice, index)),
                "server": server.map(|server| server.0),
                "address": status.map(|status| status.address.as_str()),
                "rack": status.map(|status| status.rack.as_str()),
                "liveness": server.map(|server| liveness_name(self.liveness(server))),
            })
        };
        let slices = self.slices.values().map(|slice| {
            json!({
                "slice": slice.slice.to_string(),
                "class": slice.class.to_string(),
                "stored_as": slice.stored_id().to_string(),
                "length": slice.plain_length,
                "stored_length": slice.length,
                "stage": slice.format.stage + 1,
                "codec": slice.format.codec.to_string(),
                "key_version": slice.format.key.map(|version| version.to_raw()),
                "inline": slice.is_inline(),
                "parts_needed": if slice.is_inline() { 0 } else { slice.class.data() },
                "parts_alive": self.parts_alive(slice),
                "parts": (0..).zip(&slice.parts).map(|each| part(slice.stored_id(), each)).collect::<Vec<_>>(),
            })
        });
        json!({
            "path": self.path,
            "inode": self.attr.inode.raw().to_string(),
            "size": self.attr.size,
            "class": self.class_name,
            "chunks": self.attr.size.div_ceil(CHUNK_BYTES),
            "extents": extents.collect::<Vec<_>>(),
            "slices": slices.collect::<Vec<_>>(),
        })
    }
}
