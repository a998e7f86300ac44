//! Finds the directories that this mount changes while others need them. The kernel must not cache their names.
//!
//! To drop a name, the kernel needs the directory's lock. If two mounts change one directory, each holds its own lock
//! and waits for the other's lease, until a timeout. A mount whose kernel has no names returns its lease at once.

use mooseng_core::id::{IdKind, InodeId};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A recall this soon after an own change shows contention.
const CHANGED_WITHIN: Duration = Duration::from_secs(1);
const CONTENDED_FOR: Duration = Duration::from_secs(30);
/// Max directories in each table. A full one starts again.
const DIRECTORIES_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct Contention {
    changed: Deadlines,
    contended: Deadlines,
}

impl Contention {
    pub(super) fn on_change(&mut self, inodes: &[InodeId], now: Instant) {
        for directory in inodes.iter().filter(|inode| inode.kind() == IdKind::Directory) {
            self.changed.set(*directory, now + CHANGED_WITHIN);
        }
    }

    pub(super) fn on_recall(&mut self, inode: InodeId, now: Instant) {
        if self.changed.covers(inode, now) {
            self.contended.set(inode, now + CONTENDED_FOR);
        }
    }

    pub(super) fn is_contended(&self, directory: InodeId, now: Instant) -> bool {
        self.contended.covers(directory, now)
    }
}

#[derive(Debug, Default)]
struct Deadlines(BTreeMap<InodeId, Instant>);

impl Deadlines {
    fn set(&mut self, directory: InodeId, until: Instant) {
        if self.0.len() >= DIRECTORIES_MAX {
            self.0.clear();
        }
        self.0.insert(directory, until);
    }

    fn covers(&self, directory: InodeId, now: Instant) -> bool {
        self.0.get(&directory).is_some_and(|until| now < *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recall_soon_after_an_own_change_shows_contention() {
        let (mut contention, directory, start) = (Contention::default(), InodeId::ROOT, Instant::now());
        let later = start + CHANGED_WITHIN;
        contention.on_change(&[directory], start);
        contention.on_recall(directory, later);
        contention.on_change(&[directory], later);
        assert!(!contention.is_contended(directory, later));
        contention.on_recall(directory, later);
        assert!(contention.is_contended(directory, later + CONTENDED_FOR / 2));
        assert!(!contention.is_contended(directory, later + CONTENDED_FOR));
    }
}
