//! The namespace: names, totals and the places of parts, but never contents.

use super::Routes;
use crate::error::{ConsoleError, Result};
use crate::sign_in::User;
use crate::tree::{path_names, path_text};
use axum::Json;
use axum::extract::Query;
use futures::{StreamExt, stream};
use mooseng_admin::call;
use mooseng_admin::namespace::{Namespace, attr_of, kind_name, unexpected_reply};
use mooseng_admin::path::NsPath;
use mooseng_admin::paths::{Links, paths_of};
use mooseng_admin::timestamp::Timestamp;
use mooseng_core::class::Classes;
use mooseng_core::history::Retention;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{self, Answer, Attr, FileKind, Quota, QuotaLimits, Totals};
use mooseng_net::proto::drain::{DrainClient, FindDamageRequest};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

const QUERIES_IN_FLIGHT: usize = 32;
const SLICES_MAX: usize = 200;
const INODES_MAX: usize = 100;

pub(super) fn routes() -> Routes {
    Routes::default().routes(routes!(browse)).routes(routes!(paths))
}

#[derive(Serialize, ToSchema)]
struct Entry {
    name: String,
    /// Such as `directory`, `file` or `symlink`.
    kind: &'static str,
    /// For a directory, these two count everything below it.
    bytes: u64,
    inodes: u64,
    class: String,
    mode: u16,
    uid: u32,
    gid: u32,
    modified: Timestamp,
    quota: Option<Limits>,
    /// How long a directory keeps removed files; 0 if it has no trash.
    retention_seconds: Option<u32>,
}

#[derive(Serialize, ToSchema)]
struct FileSlice {
    slice: String,
    class: String,
    length_bytes: u32,
    /// After compression and encryption.
    stored_bytes: u32,
    /// Counts from 1.
    stage: u8,
    /// Empty while the bytes are inline in the metadata.
    parts: Vec<Part>,
}

#[derive(Serialize, ToSchema)]
struct Part {
    /// Null if the part is missing.
    server: Option<u64>,
    damaged: bool,
}

#[derive(Serialize, ToSchema)]
struct Listing {
    entry: Entry,
    /// One page of a directory.
    entries: Vec<Entry>,
    /// The `cookie` of the next page.
    next: Option<String>,
    /// The first slices of a file.
    slices: Vec<FileSlice>,
    more_slices: bool,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Place {
    /// `\xNN` stands for a byte. All paths of the API use that for backslashes and for what is not printable UTF-8.
    #[param(example = "/")]
    path: String,
    cookie: Option<u64>,
}

async fn query(tree: &Namespace, query: namespace::Query) -> Result<Answer> {
    Ok(tree.session.query(&query).await?.outcome?)
}

async fn usage_of(tree: &Namespace, directory: InodeId) -> Result<(Totals, Option<Quota>, Retention)> {
    match query(tree, namespace::Query::Usage { directory }).await? {
        Answer::Usage { totals, quota, retention } => Ok((totals, quota, retention)),
        other => Err(unexpected_reply(&other).into()),
    }
}

async fn describe(tree: &Namespace, classes: &Classes, name: String, inode: InodeId) -> Result<Entry> {
    let attr = attr_of(query(tree, namespace::Query::GetAttr { inode }).await?)?;
    let usage = if attr.kind == FileKind::Directory { Some(usage_of(tree, inode).await?) } else { None };
    let quota = usage.and_then(|(_, quota, _)| quota).map(|quota| Limits::from(quota.limits));
    Ok(Entry {
        name,
        kind: kind_name(attr.kind),
        bytes: usage.map_or(attr.size, |(totals, ..)| totals.bytes),
        inodes: usage.map_or(1, |(totals, ..)| totals.inodes()),
        class: classes.name_of(attr.class),
        mode: attr.mode,
        uid: attr.uid,
        gid: attr.gid,
        modified: Timestamp::from_nanos(attr.mtime.0),
        quota,
        retention_seconds: usage.map(|(.., retention)| retention.0),
    })
}

/// Also returns whether there may be more.
async fn first_slices(user: &User, tree: &Namespace, attr: Attr) -> Result<(Vec<FileSlice>, bool)> {
    let mut all = BTreeMap::new();
    let mut offset = 0;
    for _ in 0..SLICES_MAX {
        if offset >= attr.size || all.len() >= SLICES_MAX {
            break;
        }
        let map = namespace::Query::Map { inode: attr.inode, offset, length: attr.size - offset };
        let answer = query(tree, map).await?;
        let Answer::Map { slices, end, .. } = answer else { return Err(unexpected_reply(&answer).into()) };
        all.extend(slices.into_iter().map(|slice| (slice.stored_id().raw(), slice)));
        offset = end;
    }
    let request = FindDamageRequest { slices: all.keys().copied().take(SLICES_MAX).collect() };
    let damage = call!(user.leader(), DrainClient::find_damage, request)?.parts;
    let slices = all.iter().take(SLICES_MAX).map(|(id, slice)| {
        let parts = (0..).zip(&slice.parts).map(|(index, server)| Part {
            server: server.map(|server| server.0),
            damaged: damage.iter().any(|part| part.slice == *id && part.index == index),
        });
        FileSlice {
            slice: slice.slice.to_string(),
            class: slice.class.to_string(),
            length_bytes: slice.plain_length,
            stored_bytes: slice.length,
            stage: slice.format.stage + 1,
            parts: parts.collect(),
        }
    });
    Ok((slices.collect(), offset < attr.size || all.len() > SLICES_MAX))
}

async fn list(user: &User, tree: &Namespace, place: Place) -> Result<Listing> {
    let path = NsPath::new(path_names(&place.path)?);
    let attr = tree.find(&path).await?;
    let classes = &mooseng_net::classes::list(&mut user.leader()).await?;
    let entry = describe(tree, classes, place.path, attr.inode).await?;
    let mut listing =
        Listing { entry, entries: Vec::new(), next: None, slices: Vec::new(), more_slices: false };
    if attr.kind == FileKind::Regular {
        (listing.slices, listing.more_slices) = first_slices(user, tree, attr).await?;
    } else if attr.kind == FileKind::Directory {
        let (entries, is_last) = tree.page(&path, attr.inode, place.cookie.unwrap_or(0)).await?;
        listing.next = if is_last { None } else { entries.last().map(|last| last.cookie.to_string()) };
        let queries = stream::iter(entries)
            .map(|entry| describe(tree, classes, path_text(entry.name.as_bytes()), entry.inode));
        let mut results = queries.buffered(QUERIES_IN_FLIGHT);
        while let Some(result) = results.next().await {
            match result {
                // It was removed since it was listed.
                Err(ConsoleError::NotFound(_)) => {}
                entry => listing.entries.push(entry?),
            }
        }
    }
    Ok(listing)
}

/// A directory with its entries, or a file with its slices.
#[utoipa::path(get, path = "/files", params(Place), responses((status = 200, body = Listing)))]
async fn browse(user: User, Query(place): Query<Place>) -> Result<Json<Listing>> {
    let admin = user.admin();
    let listing = list(&user, &admin.namespace().await?, place).await;
    admin.close().await;
    listing.map(Json)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Inodes {
    /// Up to 100 inode numbers of traces, separated by commas.
    inodes: String,
}

/// A path for each inode that has one.
#[utoipa::path(get, path = "/files/paths", params(Inodes), responses((status = 200, body = BTreeMap<String, String>)))]
async fn paths(user: User, Query(wanted): Query<Inodes>) -> Result<Json<BTreeMap<String, String>>> {
    let inodes = wanted.inodes.split(',').take(INODES_MAX).filter_map(|text| text.parse().ok()).collect();
    let paths = paths_of(&mut user.leader(), &inodes, Links::Any).await?.into_iter();
    Ok(Json(
        paths.filter_map(|(inode, paths)| Some((inode.to_string(), path_text(paths.first()?)))).collect(),
    ))
}

/// A limit that is absent or null does not apply.
#[derive(Serialize, ToSchema)]
struct Limits {
    bytes: Option<u64>,
    soft_bytes: Option<u64>,
    inodes: Option<u64>,
    soft_inodes: Option<u64>,
    /// How long a soft limit may be exceeded.
    grace_seconds: u32,
}

impl From<QuotaLimits> for Limits {
    fn from(QuotaLimits { bytes, inodes, grace_seconds }: QuotaLimits) -> Self {
        Self {
            bytes: bytes.hard,
            soft_bytes: bytes.soft,
            inodes: inodes.hard,
            soft_inodes: inodes.soft,
            grace_seconds,
        }
    }
}
