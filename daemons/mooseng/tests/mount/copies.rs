//! Copies by reference between metadata groups.

use super::{ExtraMount, Mounted};
use crate::support::wait_for;
use serde_json::Value;
use std::fs;

const BYTES: u32 = 3 << 20;

#[test]
fn a_copy_in_another_group_shares_the_data_and_outlives_its_source() {
    let case = "a_copy_in_another_group_shares_the_data_and_outlives_its_source";
    let Some(mounted) = Mounted::start_with(case, 3, &["--raft-groups", "3"]) else { return };
    let cluster = &mounted.cluster;
    cluster.run_ok(&["cluster", "slot", "balance", "off"]);
    cluster.run_ok(&["trash", "set", "/", "0"]);
    for group in ["1", "2", "3"] {
        fs::create_dir(mounted.path(group)).expect("mkdir");
        cluster.run_ok(&["cluster", "slot", "move", &format!("/{group}"), "--to", group]);
    }
    let slices = |path: &str| cluster.json(&["file", "show", path])["slices"].take();
    let wait_for_bytes = |bytes: u32| {
        let status =
            || serde_json::from_slice(&cluster.run(&["status", "--json"]).stdout).unwrap_or_default();
        let is_stored =
            |status: &Value| status["slices"]["bytes"] == bytes && status["slices"]["garbage"] == 0;
        wait_for(&format!("{bytes} bytes are stored"), status, is_stored);
    };
    let data = Vec::from_iter((0..BYTES / 4).flat_map(u32::to_le_bytes));
    fs::write(mounted.path("1/file"), &data).expect("write");
    let extents = |path: &str| cluster.json(&["file", "show", path])["extents"].take();
    mounted.shell("sync 1/file");
    let original = extents("/1/file");
    assert!(original.is_array(), "{original}");

    // The second copy involves all three groups. Once the marker is freed, the source is, too.
    mounted.shell("cp 1/file 2/file && rm 1/file && cp 2/file 3/file && rm 2/file");
    mounted.shell("head -c 1M /dev/urandom > 1/marker && sync 1/marker && rm 1/marker");
    assert_eq!(extents("/3/file"), original);
    wait_for_bytes(BYTES);
    assert_eq!(
        cluster.json(&["cluster", "slot", "move", "/1", "--to", "2"])["moved"].as_array().map(Vec::len),
        Some(1)
    );

    // The lender moves the parts.
    let server = slices("/3/file")[0]["parts"][0]["server"].to_string();
    cluster.run_ok(&["disk", "drain", &server, "--wait"]);
    assert_ne!(slices("/3/file")[0]["parts"][0]["server"].to_string(), server);
    let other = ExtraMount::start(cluster, &[]);
    assert!(fs::read(other.point.path().join("3/file")).expect("read") == data);
    drop(other);

    // A borrower that needs little of a slice copies that, and returns the slice.
    mounted.shell("truncate -s 100000 3/file");
    wait_for_bytes(100_000);
    assert!(fs::read(mounted.path("3/file")).expect("read") == data[..100_000]);
    mounted.stop();
}
