//! Access times (`st_atime`) as clients report them, some time after they have read something.

use crate::id::InodeId;
use crate::time::WallTime;

/// The most inodes of one report.
pub const ACCESS_TIMES_MAX: usize = 256;

/// When an inode was read last, and what the client knew of it then.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AccessTime {
    pub inode: InodeId,
    pub atime: WallTime,
    pub seen_version: u64,
    pub seen_atime: WallTime,
}

impl AccessTime {
    /// Does it replace the access time of an inode that has this version and this access time now?
    ///
    /// A report comes late, and must not undo a time that somebody has set since the read. Setting a time changes both
    /// the version and the access time. If the access time is still the one that was seen, something else has changed the
    /// version, such as a write.
    pub fn replaces(&self, version: u64, atime: WallTime) -> bool {
        let set_since = version != self.seen_version && atime != self.seen_atime;
        self.atime > atime && !set_since
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_report_undoes_no_time_that_was_set() {
        let (seen_version, seen_atime) = (3, WallTime(10));
        let report = AccessTime { inode: InodeId::ROOT, atime: WallTime(50), seen_version, seen_atime };
        assert!(report.replaces(3, WallTime(10)), "nothing has changed");
        assert!(report.replaces(3, WallTime(40)), "another client has read it before");
        assert!(!report.replaces(3, WallTime(60)), "another client has read it after that");
        assert!(report.replaces(4, WallTime(10)), "it was written to");
        assert!(!report.replaces(4, WallTime(7)), "its access time was set");
    }
}
