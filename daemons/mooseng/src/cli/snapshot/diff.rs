//! `mooseng snapshot diff`: prints what turns one snapshot into another.

use super::{name_parser, root_at, with_client};
use crate::cli::failure::CliError;
use crate::cli::ns::path::NsPath;
use crate::cli::ns::show::kind_name;
use crate::cli::output::{path_text, print_bytes};
use clap::{ArgMatches, Args};
use mooseng_core::namespace::Name;
use mooseng_net::history::Difference;
use serde_json::{Value, json};

/// A longer diff is printed in several sorted runs.
const SORTED_MAX: usize = 100_000;

#[derive(Args)]
pub(super) struct DiffOptions {
    /// The directory; the printed paths are relative to it
    path: NsPath,
    /// The snapshot before the changes
    #[arg(value_parser = name_parser())]
    old: Name,
    /// The snapshot after them
    #[arg(value_parser = name_parser())]
    new: Name,
    /// Print a JSON object on each line, with the inode and the changed ranges
    #[arg(long)]
    json: bool,
    /// Print paths unescaped, and end each with a null byte
    #[arg(long, short = '0', conflicts_with = "json")]
    null: bool,
}

impl DiffOptions {
    pub(super) fn run(self, matches: &ArgMatches) -> Result<(), CliError> {
        with_client(matches, async |client| {
            let root = root_at(&self.path);
            let old = client.find(&root, &self.old).await?;
            let new = client.find(&root, &self.new).await?;
            let mut diff = client.diff(&old, &new).await?;
            let mut found = Vec::new();
            while let Some(page) = diff.next_page().await? {
                found.extend(page);
                if found.len() >= SORTED_MAX {
                    self.print(std::mem::take(&mut found))?;
                }
            }
            self.print(found)
        })
    }

    fn print(&self, mut differences: Vec<Difference>) -> Result<(), CliError> {
        differences.sort_by(|one, other| (&one.path, one.kind).cmp(&(&other.path, other.kind)));
        print_bytes(&Vec::from_iter(differences.iter().flat_map(|difference| self.line(difference))))
    }

    fn line(&self, difference: &Difference) -> Vec<u8> {
        let sign = difference.kind.sign();
        let path = difference.path_bytes();
        if self.null {
            return [format!("{sign} ").as_bytes(), &path, b"\0"].concat();
        }
        if !self.json {
            return format!("{sign} {}\n", path_text(&path)).into_bytes();
        }
        let ranges = difference.ranges.iter();
        let ranges = ranges
            .map(|range| json!({ "offset": range.start, "length": range.end.saturating_sub(range.start) }));
        let object = json!({
            "change": sign,
            "path": path_text(&path),
            "kind": kind_name(difference.file_kind),
            "inode": difference.inode.raw(),
            "ranges": Value::from_iter(ranges),
        });
        format!("{object}\n").into_bytes()
    }
}
