//! `.mooseng`, mounted snapshots, and the commands that copy from them.

use super::programs::installed;
use super::{ExtraMount, Mounted};

#[test]
fn views_are_read_only_and_copies_equal_them() {
    let case = "views_are_read_only_and_copies_equal_them";
    if !installed(case, &["python3", "setfacl", "chattr"]) {
        return;
    }
    let Some(mounted) = Mounted::start(case) else { return };
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/mount/history.py");
    let binary = crate::binary::path();
    mounted.shell(&format!("python3 '{script}' '{binary}' {}", mounted.cluster.addresses()));
    // The script has removed the root of the snapshot.
    let source = format!("{}:/home", mounted.cluster.addresses());
    let backup = ExtraMount::start_with(&["--snapshot", "one", &source]);
    let file = backup.point.path().join("tree/large").display().to_string();
    mounted.shell(&format!(
        "test $(stat -c %i {file}) = $(cat number); cmp {file} again/tree/large; ! touch {file}"
    ));
    drop(backup);
    mounted.stop();
}
