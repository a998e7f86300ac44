//! File handles, as the NFS server of the kernel and overlayfs use them: a name is taken for a handle, and the
//! handle is opened when the kernel has long forgotten the inode.

use super::programs::compiled;
use super::{Mounted, Second};
use crate::support::Directory;
use rustix::fs::RawDir;
use std::fs;
use std::mem::MaybeUninit;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

const EPERM: &str = "errno 1";
const ESTALE: &str = "errno 116";
/// What handles are taken of, below the directory of the case.
const NAMES: [&str; 3] = ["file", "below/directory", "link"];

/// The program that calls what only unsafe code can, and the handles that it has written.
struct Handles(Directory);

impl Handles {
    fn run(&self, verb: &str, path: &Path, name: &str) -> String {
        let handle = self.0.path().join(name.replace('/', "-")).with_extension("handle");
        let mut command = Command::new(self.0.path().join("handles"));
        let output = command.arg(verb).arg(path).arg(handle).output().expect("it starts");
        let problem = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{verb} {name}: {problem}");
        String::from_utf8(output.stdout).expect("text")
    }

    /// What the handles lead to on this mount.
    fn open(&self, point: &Path) -> [String; 3] {
        NAMES.map(|name| self.run("open", point, name))
    }
}

pub(super) fn handles_outlive_the_cache_of_the_kernel(mounted: &Mounted) {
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
        return eprintln!("skipped: file handles: no CAP_DAC_READ_SEARCH");
    }
    let wanted = |point: &Path, directory: &str| {
        let directory = format!("directory {}", point.join(directory).display());
        ["file text".to_owned(), directory, "link ../target".to_owned()]
    };
    if let Err(error) = fs::write("/proc/sys/vm/drop_caches", "2") {
        eprintln!("the kernel's cache stays: {error}");
    }
    assert_eq!(handles.open(here), wanted(here, "handles/below/directory"));
    // Another mount has never seen any of it, and the directory has moved since.
    mounted.shell("mkdir handles/other && mv handles/below/directory handles/other/moved");
    let second = Second::start(&mounted.cluster, &[]);
    let there = second.point.path();
    assert_eq!(handles.open(there), wanted(there, "handles/other/moved"));
    drop(second);
    mounted.shell("rm -r handles");
    let second = Second::start(&mounted.cluster, &[]);
    for point in [here, second.point.path()] {
        assert_eq!(handles.open(point), [ESTALE; 3], "all of it was removed");
    }
}

/// The number beside `..` in a listing.
fn listed_parent(directory: &Path) -> Option<u64> {
    let open = fs::File::open(directory).expect("it is there");
    let mut space = [MaybeUninit::uninit(); 1_024];
    let mut listing = RawDir::new(&open, &mut space);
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
    let number = |name: &str| Some(fs::metadata(mounted.path(name)).expect("it is there").ino());
    assert_eq!(listed_parent(&mounted.path("one/directory")), number("one"));
    mounted.shell("mv one/directory other");
    assert_eq!(listed_parent(&mounted.path("other/directory")), number("other"));
    assert_eq!(listed_parent(&mounted.path("other")), number("."));
    assert_eq!(listed_parent(mounted.point.path()), number("."), "the root is its own parent");
    mounted.shell("rm -r one other");
}
