//! A restore that copies bytes must not fill the disks: the trash would give way, and with it the files to restore.

use super::plan::{Folder, SourceFile};
use super::{Copier, Files};
use crate::mount::FsError;
use std::collections::BTreeMap;

const BATCH_FILES: usize = 16;

impl<F: Files> Copier<'_, F> {
    /// Stops the run if the copies do not fit beside their sources.
    pub(super) async fn check_space(&self, plan: &[Folder<F::Node>]) {
        let first = plan.iter().find(|folder| folder.changes).and_then(|folder| folder.target.get());
        let Some(target) = first else { return };
        let Ok(directory) = self.open(target).await else { return };
        // The target may be in another kind of file system.
        let Ok(space) = self.files.restore_space(&directory.node).await else { return };
        let mut copied = BTreeMap::new();
        for folder in plan {
            for (_, file) in &folder.work.leaves {
                if !space.shares_data || file.place.status.volume.is_some() {
                    copied.insert(file.number, file);
                }
            }
        }
        let copied = Vec::from_iter(copied.into_values());
        let sums = self.all(copied.chunks(BATCH_FILES).map(|batch| self.bytes_of(batch)));
        let bytes = sums.await.into_iter().fold(0, u64::saturating_add);
        if bytes > space.bytes_max {
            let what = format!(
                "this restore copies {} MiB, and after {} MiB the trash would lose its files",
                bytes.div_ceil(1 << 20),
                space.bytes_max >> 20
            );
            self.fail(&[], None, true, FsError::NoSpace { what });
        }
    }

    /// The copy reports a file that cannot be opened.
    async fn bytes_of(&self, files: &[&SourceFile<F::Node>]) -> u64 {
        let mut recent = None;
        let mut bytes = 0_u64;
        for file in files {
            if !self.has_stopped()
                && let Ok(found) = self.open_source(file, &mut recent).await
            {
                bytes = bytes.saturating_add(found.status.size.min(found.status.blocks.saturating_mul(512)));
            }
        }
        bytes
    }
}
