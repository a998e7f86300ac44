//! `mooseng disk rebalance`.

use super::{CONTENTS, Host, Watched};
use crate::binary::{failure, stdout};
use crate::mount::can_mount;
use crate::support::{address, wait_for};
use serde_json::Value;
use std::fs;

/// The number of parts on each chunk server.
fn parts(status: &Value) -> Vec<u64> {
    let servers = status["chunk_servers"].as_array().expect("a list").iter();
    servers.map(|server| server["part_bytes"].as_u64().expect("a number") / CONTENTS.len() as u64).collect()
}

#[test]
fn a_rebalance_fills_a_new_chunk_server_and_ends() {
    if !can_mount("a_rebalance_fills_a_new_chunk_server_and_ends") {
        return;
    }
    let mut cluster = Watched::start(&[1, 101, 102], "1d");
    let mount = cluster.mount(&[]);
    let paths: Vec<String> = (0..6).map(|number| format!("/file-{number}")).collect();
    paths.iter().for_each(|path| _ = cluster.write(&mount, path, "copies=2,strict"));
    cluster.hosts.push(Host::new(103));
    cluster.http.push(address().to_string());
    cluster.start_host(3);
    cluster.expect(0, &["3 of 3 alive"]);
    let status = || cluster.json(&["disk", "rebalance", "show"]);
    assert_eq!((&status()["rebalance"], parts(&status())), (&Value::Null, vec![6, 6, 0]));
    let (code, line) = failure(cluster.run(&["disk", "rebalance", "start", "--threshold", "0"]));
    assert!(code == Some(2) && line.contains("from 1 to 100") && line.lines().count() == 1, "{line}");

    stdout(cluster.run(&["disk", "maintenance", "103", "1d"]));
    stdout(cluster.run(&["disk", "rebalance", "start"]));
    cluster.expect(0, &["rebalance waits for server 103, which is silent or in maintenance"]);
    cluster.expect_metric("mooseng_cluster_rebalance_running 1");
    cluster.expect_log("rebalance waits for server 103");
    stdout(cluster.run(&["disk", "rebalance", "stop"]));
    cluster.expect_log("rebalance was stopped");
    stdout(cluster.run(&["disk", "maintenance", "103", "off"]));
    assert_eq!(parts(&status()), [6, 6, 0]);

    stdout(cluster.run(&["disk", "rebalance", "start"]));
    let ended = wait_for("the rebalance ends", status, |status| status["rebalance"]["running"] == false);
    assert_eq!((&ended["rebalance"]["state"], parts(&ended)), (&"balanced".into(), vec![4, 4, 4]));
    cluster.expect_metric("mooseng_cluster_rebalance_parts_total 4");
    cluster.expect_log("rebalance ended within its threshold of 5 %");
    let text = stdout(cluster.run(&["disk", "rebalance", "show"]));
    assert!(text.contains("this leader has moved 4 parts (390.6 KiB)"), "{text}");

    cluster.stop(1);
    let fresh = cluster.mount(&[]);
    for path in &paths {
        assert!(fs::read(fresh.point.path().join(&path[1..])).expect("read") == CONTENTS, "{path}");
    }
}
