//! Inode flags, set by the real chattr.

use super::programs::installed;
use super::{ExtraMount, Mounted, errno};
use rustix::fs::{OFlags, copy_file_range, fcntl_setfl};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

#[track_caller]
fn refused<T>(result: io::Result<T>) {
    assert_eq!(errno(result), Some(rustix::io::Errno::PERM.raw_os_error()));
}

#[test]
fn chattr_protects_inodes() {
    if !installed("chattr_protects_inodes", &["chattr", "lsattr"]) {
        return;
    }
    let Some(mounted) = Mounted::start("chattr_protects_inodes") else { return };
    let second = ExtraMount::start(&mounted.cluster, &[]);
    for (name, point) in [("here", mounted.point.path()), ("there", second.point.path())] {
        mounted.shell(&format!("mkdir {name}"));
        immutable_file(&mounted, name, &point.join(name).join("i"));
        append_only_file(&mounted, name, &point.join(name).join("a"));
        mounted.shell(&format!("chattr +i {name}; lsattr -d {name} | grep -q '^----i-'"));
        refused(File::create(point.join(name).join("new")));
        mounted.shell(&format!("chattr -i +a {name}"));
        File::create(point.join(name).join("new")).expect("create");
        refused(fs::remove_file(point.join(name).join("new")));
        let unsupported = mounted.shell(&format!("chattr +d {name} 2>&1 || true"));
        assert!(unsupported.contains("Operation not supported"), "{unsupported}");
        mounted.shell(&format!("chattr -R -a {name}; rm -r {name}"));
    }
    file_with_two_writers(&mounted, &second.point.path().join("shared"));
    drop(second);
    mounted.stop();
}

/// The first mount sets the flag, while the mount of `path` has buffered data.
fn immutable_file(mounted: &Mounted, directory: &str, path: &Path) {
    let mut open = File::create(path).expect("create");
    open.write_all(b"before").expect("write");
    let changed = || fs::metadata(path).map(|attr| (attr.ctime(), attr.ctime_nsec())).expect("stat");
    let before = changed();
    mounted.shell(&format!("chattr +i {directory}/i; lsattr {directory}/i | grep -q '^----i-'"));
    assert!(changed() > before);
    refused(open.write_all(b" during"));
    refused(open.set_len(0));
    refused(OpenOptions::new().append(true).open(path));
    refused(fs::remove_file(path));
    refused(fs::hard_link(path, path.with_extension("link")));
    open.sync_all().expect("no buffered data were lost");
    assert_eq!(fs::read(path).expect("read"), b"before");
    mounted.shell(&format!("chattr -i {directory}/i"));
    open.write_all(b" after").and_then(|()| open.sync_all()).expect("write");
    assert_eq!(fs::read(path).expect("read"), b"before after");
}

fn append_only_file(mounted: &Mounted, directory: &str, path: &Path) {
    let earlier = File::create(path).expect("create");
    mounted.shell(&format!("chattr +a {directory}/a; lsattr {directory}/a | grep -q '^-----a-'"));
    refused(OpenOptions::new().write(true).open(path));
    let mut log = OpenOptions::new().append(true).open(path).expect("open");
    log.write_all(b"one").expect("append");
    refused(log.set_len(0));
    log.write_all(b" two").expect("append");
    fcntl_setfl(&log, OFlags::empty()).expect("the kernel does not know the flag");
    refused(log.write_all_at(b"x", 0));
    let source = path.with_extension("source");
    fs::write(&source, "forged").expect("write");
    let source = File::open(source).expect("open");
    refused(copy_file_range(&source, Some(&mut 0), &log, Some(&mut 0), 6).map_err(io::Error::from));
    log.sync_all().expect("no buffered data were lost");
    earlier.write_all_at(b"O", 0).expect("as on ext4, an earlier descriptor may overwrite");
    assert_eq!(fs::read(path).expect("read"), b"One two");
}

/// Without a lease, the mount of `path` learns of the flag only from a refused commit.
fn file_with_two_writers(mounted: &Mounted, path: &Path) {
    let _other = File::create(mounted.path("shared")).expect("create");
    let open = OpenOptions::new().write(true).open(path).expect("open");
    open.write_all_at(b"before", 0).expect("write");
    mounted.shell("chattr +i shared");
    refused(open.write_all_at(b"during", 0));
    mounted.shell("chattr -i shared");
    open.write_all_at(b"after", 0).and_then(|()| open.sync_all()).expect("the refusal does not stay");
}
