//! `mooseng file du`: the totals of directory trees, which the metadata servers keep up to date.

use super::client::parse_subcommand;
use super::failure::CliError;
use super::ns::path::NsPath;
use super::ns::{Namespace, with_namespace};
use super::output::{human_size, print_line, table};
use clap::{ArgMatches, Args};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{FileKind, Refusal, Totals};
use serde::Serialize;

/// Show the files, directories and bytes below a directory, without walking it
#[derive(Args)]
#[command(
    after_help = "Bytes are the lengths of files, with holes and without redundancy. Each hard link counts."
)]
pub(super) struct DuOptions {
    /// A directory, below a mount point or from the root of the file system
    path: NsPath,
    /// Also show its subdirectories, down to this level
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    depth: u8,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct DirectoryUsage {
    path: String,
    files: u64,
    directories: u64,
    bytes: u64,
    /// The largest comes first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    subdirectories: Vec<DirectoryUsage>,
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, DuOptions { path, depth, json }) = parse_subcommand(matches)?;
    with_namespace(settings, async |namespace| {
        let usage = measure(namespace, &path, namespace.find(&path).await?.inode, depth).await?;
        if json {
            return print_line(serde_json::to_string(&usage).expect("all keys are strings"));
        }
        table(["FILES", "DIRECTORIES", "SIZE", "PATH"], usage.rows().into_iter())
            .iter()
            .try_for_each(print_line)
    })
}

async fn measure(
    namespace: &Namespace,
    path: &NsPath,
    directory: InodeId,
    depth: u8,
) -> Result<DirectoryUsage, CliError> {
    let (Totals { files, directories, bytes }, _) = namespace.usage(path, directory).await?;
    let mut subdirectories = Vec::new();
    let mut next = (depth > 0).then_some(0);
    while let Some(cookie) = next {
        let (entries, is_last) = namespace.page(path, directory, cookie).await?;
        next = if is_last { None } else { entries.last().map(|last| last.cookie) };
        for entry in entries.into_iter().filter(|entry| entry.kind == FileKind::Directory) {
            match Box::pin(measure(namespace, &path.join(entry.name), entry.inode, depth - 1)).await {
                // It was removed since it was listed.
                Err(CliError::Refused { refusal: Refusal::Stale | Refusal::NotFound, .. }) => {}
                usage => subdirectories.push(usage?),
            }
        }
    }
    subdirectories.sort_by_key(|usage| std::cmp::Reverse(usage.bytes));
    Ok(DirectoryUsage { path: path.to_string(), files, directories, bytes, subdirectories })
}

impl DirectoryUsage {
    fn rows(&self) -> Vec<[String; 4]> {
        let own =
            [self.files.to_string(), self.directories.to_string(), human_size(self.bytes), self.path.clone()];
        [own].into_iter().chain(self.subdirectories.iter().flat_map(Self::rows)).collect()
    }
}
