//! File handles as the kernel's NFS server and overlayfs use them: a handle must still open after the kernel
//! has evicted the inode.

use super::programs::compiled;
use super::{ExtraMount, Mounted};
use crate::binary::stdout;
use crate::support::TempDir;
use rustix::fs::RawDir;
use std::fs;
use std::mem::MaybeUninit;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

const EPERM: &str = "errno 1";
const ESTALE: &str = "errno 116";
/// The paths to get handles for, relative to the test's directory.
const NAMES: [&str; 3] = ["file", "below/directory", "link"];

/// A directory with the C helper (in Rust, these calls need `unsafe`) and the handles that it wrote.
struct Handles(TempDir);

impl Handles {
    fn run(&self, action: &str, path: &Path, name: &str) -> String {
        let handle = self.0.path().join(name.replace('/', "-")).with_extension("handle");
        let mut command = Command::new(self.0.path().join("handles"));
        stdout(command.arg(action).arg(path).arg(handle).output().expect("spawn"))
    }

    /// Opens each handle on this mount and returns the helper's description of it.
    fn open(&self, point: &Path) -> [String; 3] {
        NAMES.map(|name| self.run("open", point, name))
    }
}

pub(super) fn handles_survive_inode_eviction(mounted: &Mounted) {
    let Some(program) = compiled("file handles", "handles", include_str!("handles.c")) else { return };
    let handles = Handles(program);
    mounted.shell(
        "mkdir -p handles/below/directory && printf text > handles/file && ln -s ../target handles/link",
    );
    for name in NAMES {
        handles.run("name", &mounted.path("handles").join(name), name);
    }
    let here = mounted.point.path();
    if handles.run("open", here, NAMES[0]) == EPERM {
        mounted.shell("rm -r handles");
        return crate::support::leave_out("file handles", "no CAP_DAC_READ_SEARCH");
    }
    let expected = |point: &Path, directory: &str| {
        let directory = format!("directory {}", point.join(directory).display());
        ["file text".to_owned(), directory, "link ../target".to_owned()]
    };
    if let Err(error) = fs::write("/proc/sys/vm/drop_caches", "2") {
        eprintln!("cannot drop the kernel's caches: {error}");
    }
    assert_eq!(handles.open(here), expected(here, "handles/below/directory"));
    // A new mount has none of these inodes cached, and the directory has moved.
    mounted.shell("mkdir handles/other && mv handles/below/directory handles/other/moved");
    let second = ExtraMount::start(&mounted.cluster, &[]);
    let there = second.point.path();
    assert_eq!(handles.open(there), expected(there, "handles/other/moved"));
    drop(second);
    // The handle of a directory opens only where its path is visible.
    for (source, is_inside) in [("/handles/other", true), ("/handles/below", false)] {
        let part = ExtraMount::start_with(&[&format!("{}:{source}", mounted.cluster.addresses())]);
        let inside = format!("directory {}", part.point.path().join("moved").display());
        assert_eq!(
            handles.run("open", part.point.path(), NAMES[1]),
            if is_inside { &inside } else { ESTALE }
        );
    }
    mounted.shell("rm -r handles");
    let second = ExtraMount::start(&mounted.cluster, &[]);
    for point in [here, second.point.path()] {
        assert_eq!(handles.open(point), [ESTALE; 3], "the files were removed");
    }
}

/// The inode number of `..` in a listing.
fn listed_parent(directory: &Path) -> Option<u64> {
    let open = fs::File::open(directory).expect("open");
    let mut buffer = [MaybeUninit::uninit(); 1_024];
    let mut listing = RawDir::new(&open, &mut buffer);
    while let Some(entry) = listing.next() {
        let entry = entry.expect("an entry");
        if entry.file_name().to_bytes() == b".." {
            return Some(entry.ino());
        }
    }
    None
}

pub(super) fn parents_are_listed(mounted: &Mounted) {
    mounted.shell("mkdir -p one/directory other");
    let number = |name: &str| Some(fs::metadata(mounted.path(name)).expect("stat").ino());
    assert_eq!(listed_parent(&mounted.path("one/directory")), number("one"));
    mounted.shell("mv one/directory other");
    assert_eq!(listed_parent(&mounted.path("other/directory")), number("other"));
    assert_eq!(listed_parent(&mounted.path("other")), number("."));
    assert_eq!(listed_parent(mounted.point.path()), number("."), "the root is its own parent");
    let part = ExtraMount::start_with(&[&format!("{}:/other/directory", mounted.cluster.addresses())]);
    let own = fs::metadata(part.point.path()).expect("stat").ino();
    assert_eq!(listed_parent(part.point.path()), Some(own), "so is a mounted subdirectory");
    drop(part);
    mounted.shell("rm -r one other");
}
