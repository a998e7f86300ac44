//! `mooseng trash ls`: lists the trash of a live or removed directory, without a mount.

use crate::cli::client::ClientSettings;
use crate::cli::failure::CliError;
use crate::cli::ns::path::NsPath;
use crate::cli::ns::show::kind_name;
use crate::cli::ns::{Namespace, attr_of, refused, with_namespace};
use crate::cli::output::{human_size, or_dash, path_text, print_line, table};
use clap::{ArgMatches, Args};
use mooseng_core::calendar::utc;
use mooseng_core::history::View;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Attr, Caller, FileKind, Name, Query, Refusal};
use serde_json::{Value, json};

const PAGE_ENTRIES: u32 = 500;

#[derive(Args)]
pub(super) struct TrashListing {
    /// The directory; it may be removed itself
    path: NsPath,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl TrashListing {
    pub(super) fn run(self, matches: &ArgMatches) -> Result<(), CliError> {
        with_namespace(ClientSettings::read(matches)?, async |namespace| {
            let entries = list(namespace, &self.path).await.map_err(|error| match error {
                CliError::Refused { refusal: Refusal::NotPermitted, .. } => {
                    CliError::Other(format!("{error}; an export needs the option `history` to see the trash"))
                }
                other => other,
            })?;
            if self.json {
                return print_line(Value::from_iter(entries.iter().map(|(name, attr)| to_json(name, attr))));
            }
            let rows = entries.iter().map(|(name, attr)| row(name, attr));
            table(["REMOVED", "OWNER", "SIZE", "NAME"], rows).iter().try_for_each(print_line)
        })
    }
}

/// Follows the path through the live tree as far as it exists, and then through the trash.
async fn find(namespace: &Namespace, path: &NsPath) -> Result<InodeId, CliError> {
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

/// The latest removal comes last.
async fn list(namespace: &Namespace, path: &NsPath) -> Result<Vec<(Name, Attr)>, CliError> {
    let directory = find(namespace, path).await?;
    let mut all = Vec::new();
    let mut next = Some(0);
    while let Some(cookie) = next {
        let page =
            namespace.session.list_view(&Caller::ROOT, View::Trash, directory, cookie, PAGE_ENTRIES).await?;
        let page = page.map_err(|refusal| refused(path, refusal))?;
        next = if page.end { None } else { page.entries.last().map(|(entry, _)| entry.cookie) };
        all.extend(page.entries.into_iter().filter_map(|(entry, attr)| Some((entry.name, attr?))));
    }
    all.sort_by_key(|(name, attr)| (attr.ctime, name.clone()));
    Ok(all)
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

fn to_json(name: &Name, attr: &Attr) -> Value {
    json!({
        "name": path_text(name.as_bytes()),
        "kind": kind_name(attr.kind),
        "inode": attr.inode.raw(),
        "bytes": attr.size,
        "uid": attr.uid,
        "gid": attr.gid,
        "removed": utc(attr.ctime),
    })
}
