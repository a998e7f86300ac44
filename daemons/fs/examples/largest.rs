//! Prints the ten largest files below a directory.

use mooseng_fs::{FileKind, FileSystem};
use std::io;
use std::path::PathBuf;

const SHOWN_MAX: usize = 10;

fn main() -> io::Result<()> {
    let [_, credential, top] = &Vec::from_iter(std::env::args_os())[..] else {
        return Err(io::Error::other("usage: largest CREDENTIAL DIRECTORY"));
    };
    tokio::runtime::Runtime::new()?.block_on(async {
        let files = mooseng_fs::connect(credential).await?;
        let found = largest(&files, top.into()).await;
        let closed = files.close().await;
        for (size, path) in found? {
            println!("{size:>15} {}", path.display());
        }
        closed
    })
}

pub(crate) async fn largest(files: &FileSystem, top: PathBuf) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut largest = Vec::new();
    let mut directories = vec![top];
    while let Some(directory) = directories.pop() {
        let mut listing = files.read_dir(&directory).await?;
        while let Some(entry) = listing.next_entry().await? {
            let path = directory.join(entry.name);
            match entry.kind {
                FileKind::Directory => directories.push(path),
                FileKind::Regular => largest.push((files.metadata(&path).await?.size, path)),
                _ => {}
            }
            largest.sort_by(|first, second| second.cmp(first));
            largest.truncate(SHOWN_MAX);
        }
    }
    Ok(largest)
}
