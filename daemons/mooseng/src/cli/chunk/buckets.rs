//! Follows the files of `disk bucket add`, so that a new bucket or secret needs no restart.

use crate::cli::host::{BucketFile, disk_files};
use mooseng_chunk::{BucketConfig, BucketList};
use mooseng_core::id::ClusterId;
use mooseng_machine::stderr;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

const POLL_PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
struct WatchedFile {
    /// Its text, or why it cannot be read.
    seen: Option<Result<String, String>>,
    /// From its last valid text.
    config: Option<BucketConfig>,
}

type Files = BTreeMap<PathBuf, WatchedFile>;

pub(super) async fn watch(directory: PathBuf, cluster: Option<ClusterId>, list: BucketList) {
    let mut files = Files::new();
    loop {
        let directory = directory.clone();
        let Ok(updated) = tokio::task::spawn_blocking(move || update(files, &directory, cluster)).await
        else {
            return;
        };
        files = updated;
        list.set(files.values().filter_map(|file| file.config.clone()).collect());
        tokio::time::sleep(POLL_PAUSE).await;
    }
}

fn update(mut files: Files, directory: &Path, cluster: Option<ClusterId>) -> Files {
    let paths = match disk_files(directory) {
        Ok(paths) => paths,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(_) => return files,
    };
    files.retain(|path, _| paths.contains(path));
    for path in paths {
        let text = fs::read_to_string(&path).map_err(|error| error.to_string());
        let file = files.entry(path.clone()).or_default();
        if file.seen.replace(text.clone()).as_ref() == Some(&text) {
            continue;
        }
        match text.and_then(|text| BucketFile::open(&text)) {
            Ok(config) if cluster.is_none_or(|own| own == config.identity.cluster) => {
                file.config = Some(config)
            }
            Ok(_) => {
                stderr::log(format_args!("warning: {}: is from another cluster; delete it", path.display()))
            }
            Err(why) => stderr::log(format_args!("warning: {}: {why}", path.display())),
        }
    }
    files
}
