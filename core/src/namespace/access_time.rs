//! Access times (`st_atime`), which clients report lazily.

use crate::id::InodeId;
use crate::time::WallTime;

/// Max inodes per report.
pub const ACCESS_TIMES_MAX: usize = 256;

/// An inode's last read time, with the version and atime that the client saw then.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AccessTime {
    pub inode: InodeId,
    pub atime: WallTime,
    pub seen_version: u64,
    pub seen_atime: WallTime,
}

impl AccessTime {
    /// Whether the report applies to an inode with this current version and atime.
    ///
    /// A late report must not undo an atime that was set explicitly after the read. Setting it changes both
    /// version and atime. If only the version differs, the cause was something else, such as a write.
    pub fn replaces(&self, version: u64, atime: WallTime) -> bool {
        let set_since = version != self.seen_version && atime != self.seen_atime;
        self.atime > atime && !set_since
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_report_does_not_override_an_explicit_atime() {
        let (seen_version, seen_atime) = (3, WallTime(10));
        let report = AccessTime { inode: InodeId::ROOT, atime: WallTime(50), seen_version, seen_atime };
        assert!(report.replaces(3, WallTime(10)), "nothing has changed");
        assert!(report.replaces(3, WallTime(40)), "another client has read it before");
        assert!(!report.replaces(3, WallTime(60)), "another client has read it after that");
        assert!(report.replaces(4, WallTime(10)), "it was written to");
        assert!(!report.replaces(4, WallTime(7)), "its access time was set");
    }
}
