//! A cluster goes on with the data directory that an older build has written.
//!
//! `daemons/tests/older/make` makes such a directory. One is kept for each format that was released or that
//! people may have data in.

use super::{Mounted, lacking};
use crate::support::Directory;
use crate::{CHUNKS, Cluster, chunk_port};
use rustix::fs::getxattr;
use std::path::Path;
use std::process::Command;

/// The servers' addresses are part of their data, so the ports are always these. No other test uses them.
const PORT: u32 = 9_521;

#[test]
fn data_directories_of_older_builds_are_read() {
    if let Some(lacking) = lacking() {
        return eprintln!("skipped: data_directories_of_older_builds_are_read: {lacking}");
    }
    let kept = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/older");
    let mut names: Vec<_> = std::fs::read_dir(&kept)
        .expect("it is in the repository")
        .filter_map(|entry| entry.expect("it is listed").file_name().into_string().ok())
        .filter_map(|name| name.strip_suffix(".tar.gz").map(str::to_owned))
        .collect();
    names.sort();
    assert!(!names.is_empty(), "no data directory in {}", kept.display());
    for name in names {
        eprintln!("{name}");
        opens(&kept, &name);
    }
}

fn opens(kept: &Path, name: &str) {
    let unpacked = Directory::fresh();
    let archive = kept.join(format!("{name}.tar.gz"));
    let tar = Command::new("tar")
        .args(["--strip-components=1", "-xzf"])
        .arg(&archive)
        .arg("-C")
        .arg(unpacked.path())
        .status();
    assert!(tar.expect("tar starts").success(), "{} is unpacked", archive.display());
    let expected = std::fs::read_to_string(kept.join(format!("{name}.manifest"))).expect("it is beside it");
    let mounted = start(unpacked);
    assert_same(&manifest(kept, &mounted), &expected);
    let mut value = [0; 16];
    let length = getxattr(mounted.path("tree/small"), "user.colour", &mut value[..]).expect("it was set");
    assert_eq!(&value[..length], b"green");

    // It is written to as well, and a restart finds both.
    mounted.shell("echo new >> tree/numbers && tail -n 2 tree/deep/second-name > tree/new && sync tree/new");
    mounted.shell("rm -r 'tree/a name with spaces' tree/sparse && truncate -s 10 tree/overwritten");
    let written = manifest(kept, &mounted);
    let Mounted { point, cluster } = mounted;
    let mounted = start(cluster.stop());
    drop(point);
    assert_same(&manifest(kept, &mounted), &written);
    assert_eq!(mounted.shell("cat tree/new"), "20000\nnew\n");
    mounted.stop();
}

fn start(data: Directory) -> Mounted {
    let point = Directory::fresh();
    let at = point.path().to_str().expect("a plain name");
    assert_eq!(chunk_port(PORT), 9_524, "where the chunk servers of the kept directories are");
    let options = ["--mount", at, "--chunks", &CHUNKS.to_string()];
    let cluster = Cluster::start_with(data, PORT, &options, "mounted at ");
    Mounted { point, cluster }
}

fn manifest(kept: &Path, mounted: &Mounted) -> String {
    let output = Command::new(kept.join("manifest")).arg(mounted.point.path()).output().expect("a shell");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

/// Tells the first line that differs: a manifest has hundreds.
fn assert_same(found: &str, expected: &str) {
    let differs = found.lines().zip(expected.lines()).find(|(found, expected)| found != expected);
    assert_eq!(differs, None, "the first line that differs: found, and expected");
    assert_eq!(found.lines().count(), expected.lines().count(), "entries");
}
