//! Chooses the mode of write-behind, and logs the paths of lost changes.

use super::paths::Paths;
use mooseng_client::write_behind::{QueueEvent, QueueObserver, WriteBehind};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Name;
use mooseng_machine::{LogLevel, RealEnv};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;

/// Max paths in the log for one loss.
const PATHS_MAX: usize = 100;

#[derive(Clone, Copy)]
pub(super) struct Choice {
    /// See [`crate::FuseConfig::write_behind`].
    configured: Option<bool>,
    has_syncfs: bool,
    /// The mount has the option `sync` or `dirsync`.
    pub(super) is_synchronous: bool,
}

impl Choice {
    pub(super) fn new(config: &super::FuseConfig, has_syncfs: bool) -> Self {
        let is_synchronous = config.options.has("sync") || config.options.has("dirsync");
        Self { configured: config.write_behind, has_syncfs, is_synchronous }
    }

    /// The mode, and its description.
    fn decide(self) -> (WriteBehind, &'static str) {
        match self.configured {
            Some(false) => (WriteBehind::Off, "off"),
            _ if self.is_synchronous => (WriteBehind::Off, "off, because of the option sync or dirsync"),
            Some(true) if self.has_syncfs => (WriteBehind::Forced, "on"),
            Some(true) => (WriteBehind::Forced, "on; run `sync MOUNTPOINT` to store all changes"),
            None if self.has_syncfs => (WriteBehind::On, "on, except in strong volumes"),
            None => (
                WriteBehind::Off,
                "off, because the kernel sends no sync requests; --write-behind=on forces it",
            ),
        }
    }

    pub(super) fn apply(self, mount: &super::Subtree) {
        mount.set_write_behind(self.decide().0);
    }

    pub(super) fn log(self, env: &RealEnv, mount: &super::Subtree) {
        let (mode, description) = self.decide();
        // A read-only export has no use for it.
        if mount.write_behind() == mode {
            env.log(LogLevel::Info, format_args!("write-behind is {description}"));
        }
    }
}

pub(super) fn loss_logger(env: RealEnv, paths: Arc<Paths>) -> QueueObserver {
    Arc::new(move |event: &QueueEvent| {
        let QueueEvent::Lost { cause, names, inodes, .. } = event else { return };
        for path in lost_paths(&paths, names, inodes) {
            env.log(
                LogLevel::Error,
                format_args!("{}: a change is lost: {cause}", path.to_string_lossy().escape_debug()),
            );
        }
    })
}

fn lost_paths(paths: &Paths, names: &[(InodeId, Name)], inodes: &[InodeId]) -> Vec<PathBuf> {
    let find = |inode: InodeId| paths.find(inode).unwrap_or_else(|| format!("inode {}", inode.raw()).into());
    // Each search scans the table of names.
    let named = names
        .iter()
        .take(PATHS_MAX)
        .map(|(parent, name)| find(*parent).join(OsStr::from_bytes(name.as_bytes())));
    let all = named.chain(inodes.iter().take(PATHS_MAX).map(|inode| find(*inode)));
    let mut seen = BTreeSet::new();
    all.filter(|path| seen.insert(path.clone())).take(PATHS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_needs_syncfs_and_the_sync_option_always_wins() {
        let auto = Choice { configured: None, has_syncfs: true, is_synchronous: false };
        let forced = Choice { configured: Some(true), has_syncfs: false, ..auto };
        assert_eq!(auto.decide().0, WriteBehind::On);
        assert_eq!(Choice { has_syncfs: false, ..auto }.decide().0, WriteBehind::Off);
        assert_eq!(forced.decide().0, WriteBehind::Forced);
        assert_eq!(Choice { is_synchronous: true, ..forced }.decide().0, WriteBehind::Off);
    }

    #[test]
    fn a_loss_names_each_path_once() {
        let paths = Paths::new("/mnt".into(), InodeId::ROOT);
        let entry = (InodeId::ROOT, Name::new("a").unwrap());
        paths.record(&entry, InodeId::UNUSED, Vec::new);
        assert_eq!(lost_paths(&paths, &[entry], &[InodeId::UNUSED]), [PathBuf::from("/mnt/a")]);
    }
}
