//! `mooseng trash ls`: lists the trash of a live or removed directory, without a mount.

use crate::action::Outcome;
use crate::context::Admin;
use crate::error::{AdminError, Result};
use crate::namespace::{Namespace, attr_of, kind_name, refused};
use crate::path::NsPath;
use crate::words::{human_size, or_dash, table};
use clap::Args;
use mooseng_core::calendar::utc;
use mooseng_core::history::View;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Attr, Caller, FileKind, Name, Query, Refusal, path_text};
use serde::Serialize;
use utoipa::ToSchema;

const PAGE_ENTRIES: u32 = 500;

/// List the names in the trash of a directory
#[derive(Args)]
pub struct TrashLs {
    /// The directory; it may be removed itself
    path: NsPath,
    /// Go on into this removed directory, such as /src/tests, even if a live one has its name
    #[arg(long, value_name = "PATH", value_parser = below_trash)]
    removed: Option<RemovedPath>,
    /// List only one page of 500 names: 0, or the `next` of the last page
    #[arg(long, value_name = "NUMBER")]
    page: Option<u64>,
}

pub(crate) async fn ls(admin: &Admin, options: TrashLs) -> Result<Outcome<TrashListing>> {
    let (entries, next) = options.list(&admin.namespace().await?).await.map_err(|error| match error {
        AdminError::Refused { refusal: Refusal::NotPermitted, .. } => {
            AdminError::Denied(format!("{error}; an export needs the option `history` to see the trash"))
        }
        other => other,
    })?;
    let reply = TrashListing {
        entries: entries.iter().map(RemovedEntry::of).collect(),
        next: next.map(|cookie| cookie.to_string()),
    };
    Ok(Outcome::new(
        reply,
        table(["REMOVED", "OWNER", "SIZE", "NAME"], entries.iter().map(|(name, attr)| row(name, attr))),
    ))
}

/// It never lies in a mount, so the command line must not take it for an [`NsPath`].
#[derive(Clone)]
pub struct RemovedPath(Vec<Name>);

fn below_trash(text: &str) -> Result<RemovedPath, String> {
    let bytes = mooseng_core::namespace::parse_path_text(text).ok_or("write a backslash as \\x5c")?;
    Ok(RemovedPath(NsPath::from_bytes(&bytes)?.names().to_vec()))
}

impl TrashLs {
    /// The latest removal comes last. Also returns the next page.
    async fn list(&self, namespace: &Namespace) -> Result<(Vec<(Name, Attr)>, Option<u64>)> {
        let refuse = |refusal| refused(&self.path, refusal);
        let mut directory = find(namespace, &self.path).await?;
        for name in self.removed.iter().flat_map(|path| &path.0) {
            let lookup = Query::Lookup { parent: directory, name: name.clone() };
            let found = namespace.session.query_view(&Caller::ROOT, View::Trash, &lookup).await?;
            directory = attr_of(found.outcome.map_err(refuse)?)?.inode;
        }
        let mut all = Vec::new();
        let mut next = Some(self.page.unwrap_or(0));
        while let Some(cookie) = next {
            let page = namespace
                .session
                .list_view(&Caller::ROOT, View::Trash, directory, cookie, PAGE_ENTRIES)
                .await?
                .map_err(refuse)?;
            next = if page.end { None } else { page.entries.last().map(|(entry, _)| entry.cookie) };
            all.extend(page.entries.into_iter().filter_map(|(entry, attr)| Some((entry.name, attr?))));
            if self.page.is_some() {
                break;
            }
        }
        all.sort_by_key(|(name, attr)| (attr.ctime, name.clone()));
        Ok((all, next))
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct TrashListing {
    entries: Vec<RemovedEntry>,
    next: Option<String>,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct RemovedEntry {
    /// `NAME@TIME` if the trash has a newer file of that name.
    name: String,
    kind: &'static str,
    inode: String,
    bytes: u64,
    uid: u32,
    gid: u32,
    removed: String,
}

impl RemovedEntry {
    pub fn of((name, attr): &(Name, Attr)) -> Self {
        Self {
            name: path_text(name.as_bytes()),
            kind: kind_name(attr.kind),
            inode: attr.inode.raw().to_string(),
            bytes: attr.size,
            uid: attr.uid,
            gid: attr.gid,
            removed: utc(attr.ctime),
        }
    }
}

/// Follows the path through the live tree as far as it exists, and then through the trash.
async fn find(namespace: &Namespace, path: &NsPath) -> Result<InodeId> {
    let mut parent = namespace.find(&NsPath::default()).await?.inode;
    for name in namespace.below_export(path)? {
        let lookup = Query::Lookup { parent, name: name.clone() };
        let mut outcome = namespace.session.query(&lookup).await?.outcome;
        if matches!(outcome, Err(Refusal::NotFound | Refusal::Stale)) {
            outcome = namespace.session.query_view(&Caller::ROOT, View::Trash, &lookup).await?.outcome;
        }
        parent = attr_of(outcome.map_err(|refusal| refused(path, refusal))?)?.inode;
    }
    Ok(parent)
}

fn row(name: &Name, attr: &Attr) -> [String; 4] {
    let is_directory = attr.kind == FileKind::Directory;
    [
        utc(attr.ctime),
        format!("{}:{}", attr.uid, attr.gid),
        or_dash((!is_directory).then(|| human_size(attr.size))),
        path_text(name.as_bytes()) + if is_directory { "/" } else { "" },
    ]
}
