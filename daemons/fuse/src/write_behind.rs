//! Chooses the mode of write-behind, and logs the paths of lost changes.

use super::paths::Paths;
use mooseng_client::write_behind::{Entry, Loss, QueueEvent, QueueObserver, WriteBehind};
use mooseng_core::id::InodeId;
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
        let QueueEvent::Lost { loss, .. } = event else { return };
        for (path, fate) in fates(&paths, loss) {
            env.log(LogLevel::Error, format_args!("{}: {fate}", path.to_string_lossy().escape_debug()));
        }
    })
}

/// Names each path once. Each search scans the table of names.
fn fates(paths: &Paths, loss: &Loss) -> Vec<(PathBuf, String)> {
    let find = |inode: InodeId| paths.find(inode).unwrap_or_else(|| format!("inode {}", inode.raw()).into());
    let find_name = |(parent, name): &Entry| find(*parent).join(OsStr::from_bytes(name.as_bytes()));
    let saved = loss.saved.iter().take(PATHS_MAX).map(|saved| {
        let place = format!("{}/{}", saved.directory, String::from_utf8_lossy(saved.place.1.as_bytes()));
        let fate = format!("the file is saved as {}, because its change was refused", place.escape_debug());
        (saved.name.as_ref().map_or_else(|| find(saved.file), find_name), fate)
    });
    let lost = loss.changes.first().into_iter().flat_map(|(_, cause)| {
        let named = loss.names.iter().take(PATHS_MAX).map(find_name);
        let all = named.chain(loss.inodes.iter().take(PATHS_MAX).map(|inode| find(*inode)));
        all.map(move |path| (path, format!("a change is lost: {cause}")))
    });
    let mut seen = BTreeSet::new();
    saved.chain(lost).filter(|(path, _)| seen.insert(path.clone())).take(PATHS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_client::write_behind::QueueError;
    use mooseng_core::namespace::Name;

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
        let changes = vec![(1, QueueError::Failed)];
        let loss = Loss { changes, names: vec![entry], inodes: [InodeId::UNUSED].into(), ..Loss::default() };
        let fate = format!("a change is lost: {}", QueueError::Failed);
        assert_eq!(fates(&paths, &loss), [(PathBuf::from("/mnt/a"), fate)]);
    }
}
