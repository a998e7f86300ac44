//! `--cache-dir` and `mooseng file cache`.

use super::{ExtraMount, Mounted};
use crate::binary::{self, failure, run, stdout};
use crate::support::TempDir;
use serde_json::Value;

const BYTES: u64 = 9 << 20;

fn cache(action: &str, mount: &ExtraMount) -> Value {
    serde_json::from_str(&stdout(run(&["file", "cache", action, mount.point.as_str(), "--json"])))
        .expect("JSON")
}

#[test]
fn a_disk_cache_outlives_its_mount_and_never_fails_a_read() {
    let Some(mounted) = Mounted::start("a_disk_cache_outlives_its_mount_and_never_fails_a_read") else {
        return;
    };
    let temporary = TempDir::fresh();
    let directory = temporary.as_str();
    let start = || ExtraMount::start(&mounted.cluster, &["--cache-dir", directory, "--direct-io=true"]);
    let compare =
        |mount: &ExtraMount| mounted.shell(&format!("cmp tree/file {}/tree/file", mount.point.as_str()));
    mounted.shell(&format!("mkdir tree; dd if=/dev/urandom of=tree/file bs={BYTES} count=1 iflag=fullblock"));
    assert_eq!(cache("warm", &start())["cached_bytes"], BYTES);
    assert_eq!(mounted.shell(&format!("find {directory} -mindepth 1 -perm /077")), "");

    let mount = start();
    compare(&mount);
    let refusal = mounted.shell(&format!(
        "chmod 600 tree/file; ! setpriv --reuid=65534 {} file cache drop {}/tree 2>&1",
        binary::path(),
        mount.point.as_str()
    ));
    assert!(refusal.contains("file: Permission denied"), "{refusal}");
    let status = cache("show", &mount);
    assert_eq!(status["cached_bytes"], BYTES);
    // A busy machine can make the disk too slow, which counts as an error.
    assert!(status["cache"]["miss_bytes"] == 0 || status["cache"]["errors"] != 0, "{status}");
    mounted.shell(&format!("shred -n1 -s5000 {directory}/*/ranges/*"));
    compare(&mount);
    assert_ne!(cache("show", &mount)["cache"]["errors"], 0);
    drop(mount);

    let mount = start();
    assert_eq!(cache("drop", &mount)["cache"]["bytes"], 0);
    cache("warm", &mount);
    mounted.shell(&format!("rm -r {directory}/*"));
    compare(&mount);
    assert_eq!(cache("warm", &mount)["cached_bytes"], BYTES);
    assert_eq!(cache("warm", &start())["cache"]["hit_bytes"], 0, "a second mount has its own cache");
    drop(mount);

    // Another user could forge entries.
    mounted.shell(&format!("chown 1 {directory}/*"));
    let mount = start();
    compare(&mount);
    assert_eq!(cache("show", &mount)["cache"]["bytes"], 0);
    let (_, line) = failure(run(&["file", "cache", "show", mounted.point.as_str()]));
    assert!(line.contains("has no disk cache"), "{line}");
    drop(mount);
    mounted.stop();
}
