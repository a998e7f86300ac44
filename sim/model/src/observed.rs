//! Checks the attributes in replies against the model, and learns the values that the system chooses.

use super::permission::with_set_id_cleared;
use crate::{Expected, Model, NodeKey};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{AccessTime, AclKind, Attr, FileKind};
use mooseng_core::time::WallTime;
use std::collections::BTreeSet;

/// Whether an inode changed since its version was last observed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
enum Since {
    #[default]
    NeverObserved,
    Unchanged,
    MaybeChanged,
    Changed,
}

/// The known version and times of an inode. `None` accepts any value.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Observed {
    since: Since,
    version: u64,
    /// Bounds for the version that the last change of the contents has created.
    written_min: u64,
    written_max: Option<u64>,
    /// The access time that was last set.
    atime: Option<WallTime>,
    /// Read times reported since then. Clients that cache attributes may still return an earlier time.
    reads: BTreeSet<WallTime>,
    pub(super) mtime: Option<WallTime>,
    ctime: Option<WallTime>,
    /// The next reply may show the set-id bits that a write clears, or not.
    pub(super) is_set_id_uncertain: bool,
}

impl Observed {
    /// Does the inode definitely have this version?
    pub(super) fn is_version(&self, version: u64) -> bool {
        self.since == Since::Unchanged && self.version == version
    }

    /// Has the inode definitely had this version, with the same contents as now?
    pub(super) fn has_contents_of(&self, version: u64) -> bool {
        self.written_max.is_some_and(|written| (written..=self.version).contains(&version))
    }

    /// Have the contents definitely changed since this version, or has the inode not reached it?
    pub(super) fn has_other_contents(&self, version: u64) -> bool {
        version < self.written_min || (self.since == Since::Unchanged && version > self.version)
    }

    /// Does the inode definitely have a different version?
    fn is_other_version(&self, version: u64) -> bool {
        match self.since {
            Since::NeverObserved => false,
            Since::Unchanged => version != self.version,
            Since::MaybeChanged => version < self.version,
            Since::Changed => version <= self.version,
        }
    }

    /// Records an attribute change, which also changes the ctime and version.
    pub(super) fn attributes_change(&mut self) {
        self.ctime = None;
        if self.since != Since::NeverObserved {
            self.since = Since::Changed;
        }
    }

    /// The system may count this as a change of the inode or not.
    pub(super) fn attributes_may_change(&mut self) {
        self.ctime = None;
        if self.since == Since::Unchanged {
            self.since = Since::MaybeChanged;
        }
    }

    /// Forgets the version, mtime and ctime, because the data may have changed.
    pub(super) fn forget(&mut self) {
        let reads = std::mem::take(&mut self.reads);
        *self = Self { atime: self.atime, reads, ..Self::default() };
    }

    /// Sets the access time. `None` means an unknown time.
    pub(super) fn set_atime(&mut self, to: Option<WallTime>) {
        (self.atime, self.reads) = (to, BTreeSet::new());
    }

    /// Records a read time reported by a client, unless the access time was set after the read.
    fn record_read(&mut self, time: &AccessTime) {
        let Some(set) = self.atime else {
            self.reads.insert(time.atime);
            return;
        };
        let is_known = set == time.seen_atime || self.reads.contains(&time.seen_atime);
        let outdated = self.is_other_version(time.seen_version) && !is_known;
        if time.atime > set && !outdated {
            self.reads.insert(time.atime);
        }
    }

    /// Checks the access time in a reply. Returns the time that was last set, if known.
    fn observe_atime(&self, observed: WallTime) -> Result<Option<WallTime>, Expected> {
        match self.atime {
            _ if self.reads.contains(&observed) => {}
            None => return Ok(Some(observed)),
            Some(set) => same("atime", set.0, observed.0)?,
        }
        Ok(self.atime)
    }

    /// Records a change to a directory's entries or a file's data.
    pub(super) fn content_changes(&mut self) {
        self.mtime = None;
        self.attributes_change();
        self.written_min = self.version + 1;
        self.written_max = None;
    }
}

fn same<T: PartialEq + std::fmt::Debug>(what: &str, model: T, observed: T) -> Result<(), Expected> {
    if model == observed {
        return Ok(());
    }
    Err(Expected::Reply(format!("{what} {model:?}, not {observed:?}")))
}

fn same_if_known(what: &str, model: Option<WallTime>, observed: WallTime) -> Result<(), Expected> {
    model.map_or(Ok(()), |model| same(what, model.0, observed.0))
}

impl Model {
    /// Checks and records the attributes in a reply.
    pub(super) fn observe(&mut self, key: NodeKey, attr: &Attr) -> Result<(), Expected> {
        self.observe_id(key, attr.inode)?;
        let (links, blocks) = (self.links(key), self.covered(key).div_ceil(512));
        let node = self.node(key);
        same("kind", node.kind, attr.kind)?;
        same("links", links, attr.links)?;
        let known = |mode| if node.observed.is_set_id_uncertain { with_set_id_cleared(mode) } else { mode };
        same("mode", known(node.mode), known(attr.mode))?;
        same("uid", node.uid, attr.uid)?;
        same("gid", node.gid, attr.gid)?;
        same("rdev", node.rdev, attr.rdev)?;
        if node.kind != FileKind::Directory {
            same("size", node.size, attr.size)?;
        }
        same("class", node.class, attr.class)?;
        same("flags", u8::from(node.immutable) + 2 * u8::from(node.append_only), attr.flags.bits())?;
        same("ACLs", node.has_acls(), AclKind::ALL.map(|kind| attr.acls.has(kind)))?;
        same("blocks", blocks, attr.blocks)?;
        let atime = node.observed.observe_atime(attr.atime)?;
        same_if_known("mtime", node.observed.mtime, attr.mtime)?;
        same_if_known("ctime", node.observed.ctime, attr.ctime)?;
        let seen = node.observed.version;
        match node.observed.since {
            Since::NeverObserved => {}
            Since::Unchanged => same("version", seen, attr.version)?,
            Since::MaybeChanged if attr.version >= seen => {}
            Since::Changed if attr.version > seen => {}
            Since::MaybeChanged | Since::Changed => {
                return Err(Expected::Reply(format!(
                    "a version that grew from {seen}, not {}",
                    attr.version
                )));
            }
        }
        node.observed = Observed {
            since: Since::Unchanged,
            version: attr.version,
            written_min: node.observed.written_min,
            written_max: node.observed.written_max.or(Some(attr.version)),
            atime,
            reads: std::mem::take(&mut node.observed.reads),
            mtime: Some(attr.mtime),
            ctime: Some(attr.ctime),
            is_set_id_uncertain: false,
        };
        Ok(())
    }

    /// Applies a client's access time report.
    pub(super) fn record_reads(&mut self, times: &[AccessTime]) {
        for time in times {
            if let Some(node) = self.find(time.inode) {
                self.node(node).observed.record_read(time);
            }
        }
    }

    /// Checks the inode id in a reply, or learns it if it was unknown.
    pub(super) fn observe_id(&mut self, key: NodeKey, id: InodeId) -> Result<(), Expected> {
        let node = &self.nodes[&key];
        if let Some(known) = node.id {
            return same("inode", known, id);
        }
        if self.ids.contains_key(&id) {
            return Err(Expected::Reply(format!("an inode id never used before, not {id:?}")));
        }
        let kind = if node.kind == FileKind::Directory { IdKind::Directory } else { IdKind::File };
        same("kind in the inode id", kind, id.kind())?;
        self.assign_id(key, id);
        Ok(())
    }
}
