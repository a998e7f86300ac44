//! Access times. A mount must report the time that was last set, or the time of a later read on any mount.
//! The model does not predict which reads update the time, or when other mounts see the update.

use mooseng_core::id::InodeId;
use mooseng_core::namespace::Attr;
use mooseng_core::time::WallTime;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
struct Accessed {
    /// The time that was last set or first observed. `None` accepts any.
    set: Option<WallTime>,
    /// Later reads: the mount, and the time by its clock.
    reads: Vec<(usize, WallTime)>,
    /// An access time change got no reply, so the time is no longer checked.
    uncertain: bool,
}

impl Accessed {
    fn is_read_time(&self, time: WallTime) -> bool {
        self.reads.iter().any(|(_, at)| *at == time)
    }
}

#[derive(Default)]
pub(super) struct AtimeModel(BTreeMap<InodeId, Accessed>);

impl AtimeModel {
    fn of(&mut self, inode: InodeId) -> &mut Accessed {
        self.0.entry(inode).or_default()
    }

    pub(super) fn read(&mut self, mount: usize, inode: InodeId, at: WallTime) {
        self.of(inode).reads.push((mount, at));
    }

    /// Sets the access time (`None`: unknown). If the value is unchanged, other mounts may still report their
    /// reads.
    pub(super) fn set(&mut self, mount: usize, inode: InodeId, to: Option<WallTime>) {
        let accessed = self.of(inode);
        let same = to.is_some_and(|to| accessed.set == Some(to) || accessed.is_read_time(to));
        accessed.reads.retain(|(by, _)| same && *by != mount);
        accessed.set = to;
    }

    pub(super) fn mark_uncertain(&mut self, inode: InodeId) {
        self.of(inode).uncertain = true;
    }

    /// Checks the access time that a mount reports. The error describes the expected value.
    pub(super) fn observe(&mut self, attr: &Attr) -> Result<(), String> {
        let accessed = self.of(attr.inode);
        if accessed.uncertain || accessed.is_read_time(attr.atime) {
            return Ok(());
        }
        match accessed.set {
            None => accessed.set = Some(attr.atime),
            Some(set) if set == attr.atime => {}
            Some(set) => {
                let reads = &accessed.reads;
                return Err(format!("the access time {set:?}, or one of {reads:?}, not {:?}", attr.atime));
            }
        }
        Ok(())
    }
}
