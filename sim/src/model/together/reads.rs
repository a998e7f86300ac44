//! Access times. What a mount shows is the time that was set last, or that of a read since, by whichever mount. Which
//! reads count, and when other mounts see them, is left to the system.

use mooseng_core::id::InodeId;
use mooseng_core::namespace::Attr;
use mooseng_core::time::WallTime;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
struct Accessed {
    /// The time that was set last, or shown first; `None`: any.
    set: Option<WallTime>,
    /// By which mount it was read since, and when by that mount's clock.
    reads: Vec<(usize, WallTime)>,
    /// Nobody heard whether a time was set: nothing is predicted any more.
    doubtful: bool,
}

impl Accessed {
    fn is_of_a_read(&self, time: WallTime) -> bool {
        self.reads.iter().any(|(_, at)| *at == time)
    }
}

#[derive(Default)]
pub(super) struct Reads(BTreeMap<InodeId, Accessed>);

impl Reads {
    fn of(&mut self, inode: InodeId) -> &mut Accessed {
        self.0.entry(inode).or_default()
    }

    pub(super) fn read(&mut self, mount: usize, inode: InodeId, at: WallTime) {
        self.of(inode).reads.push((mount, at));
    }

    /// `None`: to some time. To set the time that is there already is no reason for another mount to give up a read.
    pub(super) fn set(&mut self, mount: usize, inode: InodeId, to: Option<WallTime>) {
        let accessed = self.of(inode);
        let same = to.is_some_and(|to| accessed.set == Some(to) || accessed.is_of_a_read(to));
        accessed.reads.retain(|(by, _)| same && *by != mount);
        accessed.set = to;
    }

    pub(super) fn doubt(&mut self, inode: InodeId) {
        self.of(inode).doubtful = true;
    }

    /// A mount shows these attributes. The error says what it had to show.
    pub(super) fn show(&mut self, attr: &Attr) -> Result<(), String> {
        let accessed = self.of(attr.inode);
        if accessed.doubtful || accessed.is_of_a_read(attr.atime) {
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
