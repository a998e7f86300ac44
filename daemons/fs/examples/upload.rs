//! Stores standard input as a file. Readers see the old file or the whole new one.

use mooseng_fs::{FileSystem, OpenOptions};
use std::io::{self, Read};
use std::path::Path;

fn main() -> io::Result<()> {
    let [_, credential, target] = &Vec::from_iter(std::env::args_os())[..] else {
        return Err(io::Error::other("usage: upload CREDENTIAL PATH < FILE"));
    };
    tokio::runtime::Runtime::new()?.block_on(async {
        let files = mooseng_fs::connect(credential).await?;
        let stored = upload(&files, io::stdin(), Path::new(target)).await;
        let closed = files.close().await;
        println!("{} bytes stored", stored?);
        closed
    })
}

pub(crate) async fn upload(
    files: &FileSystem,
    mut source: impl Read + Send + 'static,
    target: &Path,
) -> io::Result<u64> {
    if let Some(directory) = target.parent() {
        files.create_dir_all(directory).await?;
    }
    let temporary = target.with_added_extension(format!("{}.new", std::process::id()));
    let options = OpenOptions { write: true, create_new: true, ..OpenOptions::default() };
    let mut file = files.open_with(&temporary, options).await?.into_blocking();
    let stored = async {
        let copy = tokio::task::spawn_blocking(move || {
            let bytes = io::copy(&mut source, &mut file)?;
            // Only now is it certain that the bytes are durable, and within the quota.
            file.close().map(|()| bytes)
        });
        let bytes = copy.await??;
        files.rename(&temporary, target).await?;
        Ok(bytes)
    };
    let stored = stored.await;
    if stored.is_err() {
        let _ = files.remove_file(&temporary).await;
    }
    stored
}
