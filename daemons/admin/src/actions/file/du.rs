//! `mooseng file du`: the totals of directory trees, which the metadata servers keep up to date.

use crate::action::Outcome;
use crate::context::Admin;
use crate::error::{AdminError, Result};
use crate::namespace::Namespace;
use crate::path::NsPath;
use crate::words::{human_size, table};
use clap::Args;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{FileKind, Refusal, Totals};
use serde::Serialize;
use utoipa::ToSchema;

#[derive(Serialize, ToSchema)]
pub struct DirectoryUsage {
    path: String,
    files: u64,
    directories: u64,
    bytes: u64,
    /// Each has these same keys. The largest comes first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Object>, required = false)]
    subdirectories: Vec<DirectoryUsage>,
}

/// Show the files, directories and bytes below a directory, without walking it
#[derive(Args)]
#[command(
    after_help = "Bytes are the lengths of files, with holes and without redundancy. Each hard link counts."
)]
pub struct FileDu {
    /// A directory, below a mount point or from the root of the file system
    path: NsPath,
    /// Also show its subdirectories, down to this level
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    depth: u8,
}

pub(crate) async fn du(admin: &Admin, options: FileDu) -> Result<Outcome<DirectoryUsage>> {
    let namespace = &admin.namespace().await?;
    let usage =
        measure(namespace, &options.path, namespace.find(&options.path).await?.inode, options.depth).await?;
    let lines = table(["FILES", "DIRECTORIES", "SIZE", "PATH"], usage.rows().into_iter());
    Ok(Outcome::new(usage, lines))
}

async fn measure(
    namespace: &Namespace,
    path: &NsPath,
    directory: InodeId,
    depth: u8,
) -> Result<DirectoryUsage> {
    let (Totals { files, directories, bytes }, _) = namespace.usage(path, directory).await?;
    let mut subdirectories = Vec::new();
    let mut next = (depth > 0).then_some(0);
    while let Some(cookie) = next {
        let (entries, is_last) = namespace.page(path, directory, cookie).await?;
        next = if is_last { None } else { entries.last().map(|last| last.cookie) };
        for entry in entries.into_iter().filter(|entry| entry.kind == FileKind::Directory) {
            match Box::pin(measure(namespace, &path.join(entry.name), entry.inode, depth - 1)).await {
                // It was removed since it was listed.
                Err(AdminError::Refused { refusal: Refusal::Stale | Refusal::NotFound, .. }) => {}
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
