//! `mooseng config ls`.

use super::Watched;
use crate::binary::stdout;
use serde_json::json;

#[test]
fn a_setting_reaches_running_and_restarted_chunk_servers_until_it_is_reset() {
    let mut cluster = Watched::start(&[1, 101, 102], "1d");
    cluster.expect_refusal(&["config", "set", "workers.label", "safe"], "no disk has the label `safe`");
    assert_eq!(
        cluster.json(&["config", "ls"]),
        json!({ "repair.rate": null, "scrub.rate": null, "repair.share": null, "metadata.voters": null,
            "backups.held": null, "workers.label": null, "points.keep": null })
    );

    assert!(stdout(cluster.run(&["disk", "label", "101", "safe", "a"])).ends_with(", a, safe\n"));
    assert_eq!(cluster.json(&["config", "set", "workers.label", "safe"]), json!({ "workers.label": "safe" }));
    cluster.expect_refusal(&["disk", "label", "101", "safe", "--remove"], "no worker would be left");
    stdout(cluster.run(&["config", "reset", "workers.label"]));
    assert!(stdout(cluster.run(&["disk", "label", "101", "safe", "--remove"])).ends_with(", a\n"));

    assert!(
        stdout(cluster.run(&["config", "set", "repair.rate", "200MiB/s"]))
            .contains("repair.rate  200.0 MiB/s")
    );
    cluster.expect_metric("mooseng_chunk_repair_limit_bytes_per_second 209715200");
    cluster.expect_log("repair.rate is now 209715200 bytes per second");

    cluster.expect_metric("mooseng_chunk_repair_share_percent 25");
    assert!(stdout(cluster.run(&["config", "set", "repair.share", "40%"])).contains("repair.share  40%"));
    cluster.expect_metric("mooseng_chunk_repair_share_percent 40");

    stdout(cluster.run(&["config", "set", "scrub.rate", "2MiB"]));
    cluster.hosts.iter_mut().for_each(|host| host.stop());
    (0..3).for_each(|index| cluster.start_host(index));
    cluster.expect(0, &["2 of 2 alive"]);
    assert_eq!(
        cluster.json(&["config", "ls"]),
        json!({ "repair.rate": 200 << 20, "scrub.rate": 2 << 20, "repair.share": 40, "metadata.voters": null,
            "backups.held": null, "workers.label": null, "points.keep": null })
    );
    cluster.expect_metric("mooseng_chunk_scrub_limit_bytes_per_second 2097152");

    assert_eq!(cluster.json(&["config", "reset", "repair.rate"]), json!({ "repair.rate": null }));
    cluster.expect_metric("mooseng_chunk_repair_limit_bytes_per_second 104857600");
}
