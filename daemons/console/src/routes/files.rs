//! The namespace: names, totals and the places of parts, but never contents.

use super::Routes;
use super::quotas::Limits;
use crate::console::TIMEOUT;
use crate::error::{ConsoleError, Result};
use crate::forecast::parse_class;
use crate::sign_in::User;
use crate::tree::{Tree, path_text, unexpected};
use axum::Json;
use axum::extract::Query;
use futures::{StreamExt, stream};
use mooseng_admin::paths::{Links, paths_of};
use mooseng_core::class::Classes;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{self, Answer, Attr, FileKind};
use mooseng_net::proto::admin::{AdminClient, FileFilter, FindFilesRequest, SliceKind};
use mooseng_net::proto::drain::{DrainClient, FindDamageRequest};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

const QUERIES_IN_FLIGHT: usize = 32;
const SLICES_MAX: usize = 200;
const FOUND_MAX: usize = 500;
const INODES_MAX: usize = 100;

pub(super) fn routes() -> Routes {
    Routes::default().routes(routes!(browse)).routes(routes!(find)).routes(routes!(paths))
}

pub(super) async fn open(user: &User) -> Result<Tree> {
    Tree::open(&user.sign_in.env, user.console.servers(), TIMEOUT).await
}

#[derive(Serialize, ToSchema)]
struct Entry {
    name: String,
    /// `directory`, `file`, `symlink` or `special`.
    kind: &'static str,
    /// For a directory, these two count everything below it.
    bytes: u64,
    inodes: u64,
    class: String,
    mode: u16,
    uid: u32,
    gid: u32,
    modified_ms: i64,
    quota: Option<Limits>,
    /// How long a directory keeps removed files; 0 if it has no trash.
    retention_seconds: Option<u32>,
}

#[derive(Serialize, ToSchema)]
struct FileSlice {
    slice: String,
    class: String,
    bytes: u32,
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

pub(super) fn kind_name(kind: FileKind) -> &'static str {
    match kind {
        FileKind::Directory => "directory",
        FileKind::Regular => "file",
        FileKind::Symlink => "symlink",
        _ => "special",
    }
}

async fn describe(tree: &Tree, classes: &Classes, name: String, inode: InodeId) -> Result<Entry> {
    let attr = tree.attr(namespace::Query::GetAttr { inode }).await?;
    let usage = if attr.kind == FileKind::Directory { Some(tree.usage(inode).await?) } else { None };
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
        modified_ms: attr.mtime.0 / 1_000_000,
        quota,
        retention_seconds: usage.map(|(.., retention)| retention.0),
    })
}

/// Also returns whether there may be more.
async fn first_slices(user: &User, tree: &Tree, attr: Attr) -> Result<(Vec<FileSlice>, bool)> {
    let mut all = BTreeMap::new();
    let mut offset = 0;
    for _ in 0..SLICES_MAX {
        if offset >= attr.size || all.len() >= SLICES_MAX {
            break;
        }
        let query = namespace::Query::Map { inode: attr.inode, offset, length: attr.size - offset };
        let Answer::Map { slices, end, .. } = tree.query(query).await? else { return Err(unexpected()) };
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
            bytes: slice.plain_length,
            stored_bytes: slice.length,
            stage: slice.format.stage + 1,
            parts: parts.collect(),
        }
    });
    Ok((slices.collect(), offset < attr.size || all.len() > SLICES_MAX))
}

async fn list(user: &User, tree: &Tree, place: Place) -> Result<Listing> {
    let attr = tree.find(&place.path).await?;
    let classes = &mooseng_net::classes::list(&mut user.leader()).await?;
    let entry = describe(tree, classes, place.path, attr.inode).await?;
    let mut listing =
        Listing { entry, entries: Vec::new(), next: None, slices: Vec::new(), more_slices: false };
    if attr.kind == FileKind::Regular {
        (listing.slices, listing.more_slices) = first_slices(user, tree, attr).await?;
    } else if attr.kind == FileKind::Directory {
        let (entries, next) = tree.page(attr.inode, place.cookie.unwrap_or(0)).await?;
        listing.next = next.map(|cookie| cookie.to_string());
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
    let tree = open(&user).await?;
    let listing = list(&user, &tree, place).await;
    tree.close().await;
    listing.map(Json)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Search {
    /// `unreadable`, `at-risk`, `incomplete`, or a storage class together with `losses`.
    #[param(example = "at-risk")]
    filter: String,
    /// How many more parts the slices can lose.
    losses: Option<i8>,
}

#[derive(Default, Serialize, ToSchema)]
struct Found {
    paths: Vec<String>,
    /// If false, the search has ended early.
    complete: bool,
}

/// The files that have a slice in some state.
#[utoipa::path(get, path = "/files/find", params(Search), responses((status = 200, body = Found)))]
async fn find(user: User, Query(search): Query<Search>) -> Result<Json<Found>> {
    let (filter, kind) = match (search.filter.as_str(), search.losses) {
        ("unreadable", _) => (FileFilter::Unreadable, None),
        ("at-risk", _) => (FileFilter::AtRisk, None),
        ("incomplete", _) => (FileFilter::Incomplete, None),
        (class, Some(losses)) => (
            FileFilter::Kind,
            Some(SliceKind { class: parse_class(class)?.to_raw(), bearable_losses: losses.into() }),
        ),
        _ => return Err(ConsoleError::Invalid("filter: use unreadable, at-risk or incomplete".to_owned())),
    };
    let mut request = FindFilesRequest { filter: filter.into(), kind, from: None };
    let mut leader = user.leader();
    let mut found = Found::default();
    let mut has_skipped = false;
    let end = user.console.env.clock().now() + TIMEOUT;
    while !found.complete && found.paths.len() < FOUND_MAX && user.console.env.clock().now() < end {
        let reply = call!(leader, AdminClient::find_files, request)?;
        found.paths.extend(reply.paths.iter().map(|path| path_text(path)));
        found.complete = reply.next.is_none();
        has_skipped |= reply.skipped > 0;
        request.from = reply.next;
    }
    found.complete &= !has_skipped;
    Ok(Json(found))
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
