//! Gives a running chunk server the disks that the files in a directory name. `disk add` writes those files.

use crate::cli::data_directory::{has_store, reported_path};
use crate::cli::host::{DiskFile, disk_files};
use mooseng_chunk::{AttachedDisk, DiskList, DiskSource};
use mooseng_core::env::async_trait;
use mooseng_core::id::ServerId;
use mooseng_machine::{HostDisks, StartError, is_on_spinning_disk, stderr};
use mooseng_storage::StoreConfig;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::task::spawn_blocking;

const POLL_PAUSE: Duration = Duration::from_millis(500);
/// What a server must never lose from its data directory.
pub(super) const STORE_NAMES: [&str; 2] = ["identity", "store"];

/// What holds for all disks of the process.
pub(super) struct DiskDefaults {
    pub(super) locks: Arc<HostDisks>,
    /// `None` asks the kernel.
    pub(super) is_spinning: Option<bool>,
    pub(super) flash: StoreConfig,
    pub(super) spinning: StoreConfig,
}

pub(super) struct DiskWatcher {
    directory: PathBuf,
    defaults: Arc<DiskDefaults>,
    list: DiskList,
    /// The version of each file that was last read.
    modified: BTreeMap<PathBuf, SystemTime>,
    /// The disk that each file has last named. A mistake in the file does not close it.
    numbers: BTreeMap<PathBuf, ServerId>,
}

impl DiskWatcher {
    /// Lists the disks now, and follows the files for as long as the runtime runs.
    pub(super) fn start(directory: PathBuf, defaults: DiskDefaults, list: DiskList) -> std::io::Result<()> {
        let defaults = Arc::new(defaults);
        let mut watcher =
            Self { directory, defaults, list, modified: BTreeMap::new(), numbers: BTreeMap::new() };
        watcher.update()?;
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(POLL_PAUSE).await;
                // While the directory cannot be read, the disks stay as they are.
                let Ok((_, updated)) = spawn_blocking(move || (watcher.update(), watcher)).await else {
                    return;
                };
                watcher = updated;
            }
        });
        Ok(())
    }

    fn update(&mut self) -> std::io::Result<()> {
        let paths = disk_files(&self.directory)?;
        self.modified.retain(|path, _| paths.contains(path));
        self.numbers.retain(|path, _| paths.contains(path));
        for path in paths {
            let Ok(modified) = path.metadata().and_then(|found| found.modified()) else { continue };
            if self.modified.insert(path.clone(), modified) == Some(modified) {
                continue;
            }
            match DiskFile::read(&path) {
                Ok(file) => {
                    let server = file.server;
                    self.numbers.insert(path, server);
                    self.list
                        .insert(server, Arc::new(DiskDirectory { file, defaults: self.defaults.clone() }));
                }
                Err(error) => stderr::log_error(format_args!("{error}")),
            }
        }
        for server in self.list.numbers() {
            if !self.numbers.values().any(|named| *named == server) {
                self.list.remove(server);
            }
        }
        Ok(())
    }
}

#[derive(Clone)]
struct DiskDirectory {
    file: DiskFile,
    defaults: Arc<DiskDefaults>,
}

impl DiskDirectory {
    fn attach_blocking(&self) -> Result<AttachedDisk, String> {
        let data = &self.file.data;
        if !has_store(data).map_err(|error| error.to_string())? {
            return Err("its directory has no store".to_owned());
        }
        let (disk, detached) =
            self.defaults.locks.attach(data, &STORE_NAMES).map_err(|error| match error {
                StartError::Data { what, remedy, .. } => format!("{what}; {remedy}"),
                other => other.to_string(),
            })?;
        let is_spinning =
            self.file.is_spinning.or(self.defaults.is_spinning).unwrap_or_else(|| is_on_spinning_disk(data));
        let store = if is_spinning { &self.defaults.spinning } else { &self.defaults.flash };
        Ok(AttachedDisk {
            file_system: disk.file_system(),
            disk: Arc::new(disk),
            path: reported_path(data),
            is_spinning,
            store: store.clone(),
            detached,
        })
    }
}

#[async_trait]
impl DiskSource for DiskDirectory {
    async fn attach(&self) -> Result<AttachedDisk, String> {
        let directory = self.clone();
        spawn_blocking(move || directory.attach_blocking()).await.map_err(|error| error.to_string())?
    }
}
