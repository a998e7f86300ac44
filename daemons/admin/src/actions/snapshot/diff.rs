//! `mooseng snapshot diff`: prints what turns one snapshot into another.

use super::{client, name_parser, root_at};
use crate::action::{Outcome, Stream};
use crate::context::Admin;
use crate::error::Result;
use crate::namespace::kind_name;
use crate::path::NsPath;
use clap::Args;
use mooseng_core::namespace::{Name, path_text};
use mooseng_net::history::Difference;
use serde::Serialize;
use utoipa::ToSchema;

/// A longer diff is printed in several sorted runs.
const SORTED_MAX: usize = 100_000;

/// List the paths that were added (+), removed (-) or modified (M) between two snapshots
#[derive(Args)]
pub struct SnapshotDiff {
    /// The directory; the printed paths are relative to it
    path: NsPath,
    /// The snapshot before the changes
    #[arg(value_parser = name_parser())]
    old: Name,
    /// The snapshot after them
    #[arg(value_parser = name_parser())]
    new: Name,
    /// Print paths unescaped, and end each with a null byte
    #[arg(long, short = '0', conflicts_with = "json")]
    null: bool,
}

pub(crate) async fn diff(admin: &Admin, options: SnapshotDiff) -> Result<Outcome<Stream<ChangedPath>>> {
    let mut client = client(admin);
    let root = root_at(&options.path);
    let old = client.find(&root, &options.old).await?;
    let new = client.find(&root, &options.new).await?;
    let mut diff = client.diff(&old, &new).await?;
    let mut changes = Stream::new(admin);
    let mut found = Vec::new();
    while changes.wants_more(admin, found.len())
        && let Some(page) = diff.next_page().await?
    {
        found.extend(page);
        if found.len() >= SORTED_MAX {
            options.push_sorted(admin, &mut changes, std::mem::take(&mut found))?;
        }
    }
    options.push_sorted(admin, &mut changes, found)?;
    Ok(changes.finish())
}

impl SnapshotDiff {
    fn push_sorted(
        &self,
        admin: &Admin,
        changes: &mut Stream<ChangedPath>,
        mut differences: Vec<Difference>,
    ) -> Result<()> {
        differences.sort_by(|one, other| (&one.path, one.kind).cmp(&(&other.path, other.kind)));
        for difference in &differences {
            let changed = ChangedPath::of(difference);
            let text = match self.null {
                true => [format!("{} ", changed.change).as_bytes(), &difference.path_bytes(), b"\0"].concat(),
                false => format!("{} {}\n", changed.change, changed.path).into_bytes(),
            };
            changes.push(admin, changed, &text)?;
        }
        Ok(())
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct ChangedPath {
    /// `+`, `-` or `M`.
    change: String,
    /// Relative to the directory, which is `.` itself.
    path: String,
    kind: &'static str,
    inode: String,
    /// For a modified file, they cover all bytes that differ.
    ranges: Vec<ChangedRange>,
}

impl ChangedPath {
    pub fn of(difference: &Difference) -> Self {
        let ranges = difference.ranges.iter().map(|range| ChangedRange {
            offset_bytes: range.start,
            length_bytes: range.end.saturating_sub(range.start),
        });
        Self {
            change: difference.kind.sign().to_string(),
            path: path_text(&difference.path_bytes()),
            kind: kind_name(difference.file_kind),
            inode: difference.inode.raw().to_string(),
            ranges: ranges.collect(),
        }
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct ChangedRange {
    offset_bytes: u64,
    length_bytes: u64,
}
