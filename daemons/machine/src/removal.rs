//! Halts a server whose data directory was emptied, removed or moved. Writes and syncs of unlinked files succeed, so
//! the server would otherwise acknowledge changes that end with its process.

use crate::RealEnv;
use mooseng_storage::VOID_MARKER;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A path counts as removed if this many checks in a row do not find it.
const MISSES_MIN: u32 = 2;

impl RealEnv {
    /// Halts if one of `names` disappears from `data`. The server may create them later, but must never remove them.
    pub fn halt_on_removal(&self, data: &Path, names: &[&str]) {
        let mut paths: Vec<_> = names.iter().map(|name| WatchedPath::new(data.join(name))).collect();
        let state = Arc::downgrade(&self.machine);
        // A hung disk blocks only this thread.
        std::thread::spawn(move || {
            while state.strong_count() > 0 {
                std::thread::sleep(CHECK_INTERVAL);
                for watched in &mut paths {
                    if watched.record(is_present(&watched.path))
                        && let Some(state) = state.upgrade()
                    {
                        return (state.halt)(&format!(
                            "{}: was removed or moved while the server ran; move it back, or mount \
                             its disk, and start the server",
                            watched.path.display()
                        ));
                    }
                }
            }
        });
    }
}

/// Resolves with a reason if one of `names` disappears from `data`. Only this call itself blocks.
pub(crate) fn watch(data: &Path, names: &[&str]) -> impl Future<Output = String> + use<> {
    let mut paths: Vec<_> = names.iter().map(|name| WatchedPath::new(data.join(name))).collect();
    async move {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            for watched in &mut paths {
                let path = watched.path.clone();
                let found = tokio::task::spawn_blocking(move || is_present(&path)).await;
                if watched.record(found.unwrap_or_else(|error| Err(error.into()))) {
                    return "its store was removed, moved or unmounted".to_owned();
                }
            }
        }
    }
}

/// An empty directory counts as missing, unless a marker beside it shows that the server is replacing its files.
fn is_present(path: &Path) -> io::Result<bool> {
    if !path.is_dir() {
        return path.try_exists();
    }
    Ok(path.read_dir()?.next().is_some() || path.with_file_name(VOID_MARKER).try_exists()?)
}

struct WatchedPath {
    path: PathBuf,
    has_existed: bool,
    misses: u32,
}

impl WatchedPath {
    fn new(path: PathBuf) -> Self {
        Self { has_existed: matches!(is_present(&path), Ok(true)), path, misses: 0 }
    }

    /// Records a check, and returns whether the path was removed. An error proves nothing.
    fn record(&mut self, exists: io::Result<bool>) -> bool {
        self.has_existed |= matches!(exists, Ok(true));
        self.misses = if self.has_existed && matches!(exists, Ok(false)) { self.misses + 1 } else { 0 };
        self.misses >= MISSES_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_misses_of_a_path_that_existed_are_a_removal() {
        let mut watched = WatchedPath::new(PathBuf::new());
        let failed = || Err(io::Error::other("I/O error"));
        for exists in [Ok(false), Ok(false), Ok(true), failed(), failed(), Ok(false), Ok(true), Ok(false)] {
            assert!(!watched.record(exists));
        }
        assert!(watched.record(Ok(false)));
    }
}
