//! Access times (`st_atime`) as programs see them, and as they are stored.

use super::{ExtraMount, Mounted};
use crate::support::wait_for;
use std::fs::{self, File, FileTimes};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

fn accessed(path: &Path) -> SystemTime {
    fs::symlink_metadata(path).and_then(|attr| attr.accessed()).expect("stat")
}

/// Lists a directory and returns its access time afterwards.
fn atime_after_listing(directory: &Path) -> SystemTime {
    std::thread::sleep(Duration::from_millis(20));
    assert_eq!(fs::read_dir(directory).expect("readdir").count(), 3);
    accessed(directory)
}

pub(super) fn reads_change_access_times(mounted: &Mounted) {
    mounted
        .shell("mkdir reads && cd reads && ln -s read link && printf text > read && printf text > restored");
    // A new mount has an empty page cache, so its reads reach the client.
    let second = ExtraMount::start(&mounted.cluster, &[]);
    let directory = second.point.path().join("reads");
    let path = |name: &str| directory.join(name);
    let restored = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000);
    let set_back = || {
        let times = FileTimes::new().set_accessed(restored);
        File::open(path("restored")).and_then(|file| file.set_times(times)).expect("setattr");
    };
    set_back();
    std::thread::sleep(Duration::from_millis(20));
    let atimes = || ["read", "link", "restored"].map(|name| accessed(&path(name)));
    let changed = || fs::metadata(path("read")).expect("stat").ctime_nsec();
    let before = (atimes(), changed());
    for name in ["read", "restored"] {
        assert_eq!(fs::read(path(name)).expect("read"), b"text");
    }
    assert_eq!(fs::read_link(path("link")).expect("a link"), Path::new("read"));
    let after = (atimes(), changed());
    assert!((0..3).all(|at| after.0[at] > before.0[at]), "{before:?} {after:?}");
    assert_eq!(after.1, before.1, "reads must not change ctime");
    // Backup tools restore the access time after reading.
    set_back();
    assert_eq!(accessed(&path("restored")), restored);
    let once = atime_after_listing(&directory);
    assert_eq!(atime_after_listing(&directory), once, "relatime: the directory is unchanged");

    // The timestamps are strings that sort chronologically.
    let stored = || mounted.cluster.json(&["debug", "ns", "stat", "/reads/read"]);
    wait_for("atime is stored", stored, |attr| attr["atime"].as_str() > attr["mtime"].as_str());
    drop(second);
    let third = ExtraMount::start(&mounted.cluster, &["--options", "noatime"]);
    let path = |name: &str| third.point.path().join("reads").join(name);
    assert_eq!((accessed(&path("read")), accessed(&path("restored"))), (after.0[0], restored));
    fs::read(path("restored")).expect("read");
    assert_eq!(accessed(&path("restored")), restored, "noatime");
    let fourth = ExtraMount::start(&mounted.cluster, &["--options", "strictatime"]);
    let directory = fourth.point.path().join("reads");
    let once = atime_after_listing(&directory);
    assert!(atime_after_listing(&directory) > once, "strictatime");
    mounted.shell("rm -r reads");
}
