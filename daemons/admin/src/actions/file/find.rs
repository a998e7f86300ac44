//! `mooseng file find`: lists the paths behind an ID, or those of files whose data are unreadable, at risk or incomplete.

use super::which::{self, Id};
use crate::action::{Outcome, Stream};
use crate::call;
use crate::context::Admin;
use crate::error::Result;
use crate::holders::Holdings;
use clap::{ArgGroup, Args};
use mooseng_core::class::StorageClass;
use mooseng_core::namespace::path_text;
use mooseng_net::proto::admin::{AdminClient, FileFilter, FindFilesRequest, SliceKind};
use serde::Serialize;
use utoipa::ToSchema;

/// Find the paths behind an ID from a log, or those of files whose data are in danger
#[derive(Args)]
#[command(group(ArgGroup::new("filter").required(true)))]
pub struct FileFind {
    /// An inode number, a slice, a part, or the name of a file in a chunk server's `parts` or a mount's disk cache
    #[arg(value_parser = Id::parse, group = "filter")]
    id: Option<Id>,
    /// List files with data that cannot be read now
    #[arg(long, group = "filter")]
    unreadable: bool,
    /// List files with data that have lost their redundancy, or depend on one host or rack
    #[arg(long, group = "filter")]
    at_risk: bool,
    /// List files with data that lack any part. These hold up restarts with permission
    #[arg(long, group = "filter")]
    incomplete: bool,
    /// List files with slices of this redundancy, such as ec=4+2
    #[arg(long, group = "filter", requires = "losses")]
    class: Option<StorageClass>,
    /// How many more parts those slices can lose; -1 if they are unreadable
    #[arg(long, value_name = "NUMBER", requires = "class", allow_negative_numbers = true)]
    losses: Option<i8>,
    /// Print paths unescaped, and end each with a null byte, for `xargs -0`
    #[arg(long, short = '0', conflicts_with_all = ["id", "json"])]
    null: bool,
}

pub(crate) async fn find(admin: &Admin, options: FileFind) -> Result<Outcome<Stream<FoundFile>>> {
    if let Some(id) = options.id {
        return which::run(admin, id).await;
    }
    let kind = options
        .class
        .zip(options.losses)
        .map(|(class, losses)| SliceKind { class: class.to_raw(), bearable_losses: losses.into() });
    let (filter, state) = match options {
        FileFind { unreadable: true, .. } => (FileFilter::Unreadable, "unreadable"),
        FileFind { incomplete: true, .. } => (FileFilter::Incomplete, "incomplete"),
        FileFind { at_risk: true, .. } => (FileFilter::AtRisk, "at risk"),
        _ => (FileFilter::Kind, "like that"),
    };
    let mut leader = admin.leader();
    let mut request = FindFilesRequest { filter: filter.into(), kind, from: None };
    let mut found = Stream::new(admin);
    let mut skipped = 0_u64;
    let mut is_empty = true;
    loop {
        let reply = call!(leader, AdminClient::find_files, request)?;
        is_empty &= reply.paths.is_empty();
        for path in reply.paths {
            let text = if options.null {
                [&path[..], b"\0"].concat()
            } else {
                format!("{}\n", path_text(&path)).into_bytes()
            };
            found.push(
                admin,
                FoundFile { path: Some(path_text(&path)), inode: None, holders: None },
                &text,
            )?;
        }
        skipped = skipped.saturating_add(reply.skipped);
        request.from = reply.next;
        if request.from.is_none() || !found.wants_more(admin, 0) {
            break;
        }
    }
    found.complete &= skipped == 0;
    if is_empty && skipped == 0 {
        admin.surface.warn(format_args!("no file is {state}"));
    }
    let problem = (skipped > 0).then(|| {
        format!("the list is incomplete; directories whose paths are too long to search: {skipped}")
    });
    Ok(found.finish().failing(1, problem))
}

#[derive(Clone, Serialize, ToSchema)]
pub struct FoundFile {
    /// Null if the file is removed.
    pub(super) path: Option<String>,
    /// Only in a search by ID.
    pub(super) inode: Option<String>,
    /// Only for a file without a path.
    pub(super) holders: Option<Holdings>,
}
