//! Access times (`st_atime`) as programs see them, and as they are stored.

use super::{Mounted, Second};
use serde_json::Value;
use std::fs::{self, File, FileTimes};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

fn accessed(path: &Path) -> SystemTime {
    fs::symlink_metadata(path).and_then(|attr| attr.accessed()).expect("it is there")
}

/// Lists a directory. Gives its access time after that.
fn listed(directory: &Path) -> SystemTime {
    std::thread::sleep(Duration::from_millis(20));
    assert_eq!(fs::read_dir(directory).expect("it is there").count(), 3);
    accessed(directory)
}

pub(super) fn reads_change_access_times(mounted: &Mounted) {
    mounted
        .shell("mkdir reads && cd reads && ln -s read link && printf text > read && printf text > restored");
    // Its kernel has none of the contents yet, and so asks for them.
    let second = Second::start(&mounted.cluster, &[]);
    let directory = second.point.path().join("reads");
    let path = |name: &str| directory.join(name);
    let restored = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000);
    let set_back = || {
        let times = FileTimes::new().set_accessed(restored);
        File::open(path("restored")).and_then(|file| file.set_times(times)).expect("it is ours");
    };
    set_back();
    std::thread::sleep(Duration::from_millis(20));
    let look = || ["read", "link", "restored"].map(|name| accessed(&path(name)));
    let changed = || fs::metadata(path("read")).expect("it is there").ctime_nsec();
    let before = (look(), changed());
    for name in ["read", "restored"] {
        assert_eq!(fs::read(path(name)).expect("it is read"), b"text");
    }
    assert_eq!(fs::read_link(path("link")).expect("a link"), Path::new("read"));
    let after = (look(), changed());
    assert!((0..3).all(|at| after.0[at] > before.0[at]), "{before:?} {after:?}");
    assert_eq!(after.1, before.1, "its status has not changed");
    // As a backup leaves what it has read.
    set_back();
    assert_eq!(accessed(&path("restored")), restored);
    let once = listed(&directory);
    assert_eq!(listed(&directory), once, "relatime: it has not changed since");

    wait_until_stored(mounted, "/reads/read");
    drop(second);
    let third = Second::start(&mounted.cluster, &["--options", "noatime"]);
    let path = |name: &str| third.point.path().join("reads").join(name);
    assert_eq!((accessed(&path("read")), accessed(&path("restored"))), (after.0[0], restored));
    fs::read(path("restored")).expect("it is read");
    assert_eq!(accessed(&path("restored")), restored, "noatime");
    let fourth = Second::start(&mounted.cluster, &["--options", "strictatime"]);
    let directory = fourth.point.path().join("reads");
    let once = listed(&directory);
    assert!(listed(&directory) > once, "strictatime");
    mounted.shell("rm -r reads");
}

/// Until the metadata service knows that a file was read after it was written.
fn wait_until_stored(mounted: &Mounted, path: &str) {
    let end = Instant::now() + Duration::from_secs(30);
    loop {
        let told = mounted.cluster.told(&["ns", "stat", path, "--json"]);
        let attr: Value = serde_json::from_str(&told).expect("JSON");
        // Both are text, and the later time is the greater one.
        if attr["atime"].as_str() > attr["mtime"].as_str() {
            return;
        }
        assert!(Instant::now() < end, "it was never reported: {attr}");
        std::thread::sleep(Duration::from_millis(100));
    }
}
