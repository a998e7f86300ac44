//! `mooseng cluster recover`, after two of three metadata servers are lost.

use super::{CONTENTS, Watched};
use crate::binary::{failure, mooseng, stdout};
use crate::hosts::voters::wait_for_complete_changes;
use crate::mount::can_mount;
use crate::support::wait_for;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;

fn wait_for_three_voters_in_each_group(cluster: &Watched) {
    let list = || crate::binary::list_in(cluster.run(&["cluster", "group", "ls", "--json"]).stdout, "groups");
    let groups = wait_for("each group has three voters", list, |groups: &Vec<Value>| {
        !groups.is_empty() && groups.iter().all(|group| group["voters_available"] == 3)
    });
    wait_for_complete_changes(&cluster.metadata, groups.len() as u64);
}

#[test]
fn a_survivor_starts_a_new_group_that_the_old_majority_joins() {
    if !can_mount("a_survivor_starts_a_new_group_that_the_old_majority_joins") {
        return;
    }
    let mut cluster = Watched::start(&[1, 2, 3, 101, 102], "1d");
    wait_for_three_voters_in_each_group(&cluster);
    cluster.hosts[0].stop();
    let old_mount = cluster.mount(&[]);
    cluster.write(&old_mount, "/kept", "copies=2,strict");
    drop(old_mount);
    cluster.hosts[2].stop();
    cluster.start_host(0);
    stdout(cluster.run(&["debug", "ns", "mkdir", "/lost"]));
    // Its inode may be in another group, which has logged it once it can be read.
    stdout(cluster.run(&["debug", "ns", "stat", "/lost"]));

    let data = cluster.hosts[2].data();
    let recover = |options: &[&str]| {
        let mut command = mooseng(&["cluster", "recover", "--journal-segment", "1MiB", "--data"]);
        command.arg(&data).args(options).output().expect("the binary starts")
    };
    assert!(failure(recover(&["--yes"])).1.contains("a metadata server still runs"));
    (0..2).for_each(|index| cluster.hosts[index].stop());
    assert!(failure(recover(&[])).1.contains("not confirmed"));
    cluster.start_host(2);
    cluster.expect(2, &["no quorum", "`mooseng cluster recover`"]);
    assert!(failure(recover(&["--yes"])).1.contains("in use by another process"));
    cluster.hosts[2].stop();
    let forgotten = &format!("{}/forgotten.replicas", cluster.state.as_str());
    stdout(recover(&["--save", forgotten]));
    let printed = stdout(recover(&["--yes"]));
    assert!(printed.contains("LAST CHANGE") && printed.contains("are LOST"), "{printed}");
    assert!(failure(recover(&["--yes", forgotten])).1.contains("recovered already"));
    the_first_start_is_refused_after_the_old_majority_has_served(&mut cluster);

    cluster.start_host(2);
    cluster.expect(1, &["2 of 2 alive", "`mooseng cluster confirm`"]);
    assert!(failure(cluster.run(&["cluster", "confirm"])).1.contains("not confirmed"));
    stdout(cluster.run(&["cluster", "confirm", "--yes"]));
    cluster.expect(0, &["1 of 1 voters", "2 of 2 alive"]);
    stdout(cluster.run(&["debug", "ns", "mkdir", "/new"]));
    (0..2).for_each(|index| cluster.start_host(index));
    for host in &cluster.hosts[..2] {
        wait_for("the old replica is fenced", || host.log(), |log| log.contains("discarding all replicas"));
        host.wait_for_three_voters();
    }
    wait_for_three_voters_in_each_group(&cluster);
    cluster.hosts[2].stop();
    let listed = stdout(cluster.run(&["debug", "ns", "ls", "/"]));
    assert_eq!(listed.lines().collect::<BTreeSet<_>>(), ["kept", "new"].into());
    assert!(fs::read(cluster.mount(&[]).point.path().join("kept")).expect("read") == CONTENTS);
    assert_eq!(inodes_in_replaced_replicas(&cluster.hosts[1].data()), 3, "`/`, `/kept` and `/lost`");
}

fn the_first_start_is_refused_after_the_old_majority_has_served(cluster: &mut Watched) {
    (0..2).for_each(|index| cluster.start_host(index));
    stdout(cluster.run(&["debug", "ns", "stat", "/lost"]));
    // The second start finds no old server.
    for refusals in 1..=2 {
        cluster.start_host(2);
        let is_refused = |log: &String| log.matches("the old cluster has served since").count() == refusals;
        wait_for("the start is refused", || cluster.hosts[2].log(), is_refused);
        (0..3).for_each(|index| cluster.hosts[index].stop());
    }
    fs::remove_file(cluster.hosts[2].data().join("old-cluster-resumed")).expect("rm");
}

fn inodes_in_replaced_replicas(data: &std::path::Path) -> serde_json::Value {
    let mut paths = fs::read_dir(data).expect("list").flatten().map(|entry| entry.path());
    let kept = paths.find(|path| path.to_string_lossy().contains("/replaced-")).expect("kept replicas");
    let mut save = mooseng(&["cluster", "recover", "--json", "--journal-segment", "1MiB", "--data"]);
    let printed = stdout(save.arg(&kept).arg("--save").arg(kept.join("saved")).output().expect("it starts"));
    serde_json::from_str::<serde_json::Value>(&printed).expect("JSON")["inodes"].take()
}
