//! How many calls to the leader common programs cause.

use super::{ExtraMount, Mounted};
use crate::free_port;
use crate::support::{TempDir, get, wait_for};

const FILES: u64 = 100;

/// A busy machine can cost the mount its leases, so the best round counts.
#[test]
fn common_programs_need_no_extra_call_for_each_file() {
    let Some(mounted) = Mounted::start("common_programs_need_no_extra_call_for_each_file") else { return };
    // Without write-behind, each file needs a create and a commit.
    expect_calls(&mounted, "--write-behind=off", 2);
    expect_calls(&mounted, "--write-behind=on", 0);
    mounted.stop();
}

fn expect_calls(mounted: &Mounted, option: &str, changes_per_file: u64) {
    let endpoint = format!("127.0.0.1:{}", free_port());
    let here = ExtraMount::start(&mounted.cluster, &["--http", &endpoint, option]);
    let idle_holder = ExtraMount::start(&mounted.cluster, &["--write-behind=on"]);
    let source = TempDir::fresh();
    let archive = format!("{}/archive", source.as_str());
    mounted
        .shell(&format!("cd {}; seq {FILES} | split -l1; tar cf archive --mtime @1000 x*", source.as_str()));
    let count = |method: &str| {
        let (_, metrics) = get(&endpoint, "/metrics");
        let value = |name: &str| {
            metrics.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok()).unwrap_or(0)
        };
        let calls = value(&format!("mooseng_rpc_client_seconds_count{{operation=\"Metadata.{method}\"}} "));
        // Batches leave on a timer, so a slow program causes more of them.
        if method == "Mutate" { calls.saturating_sub(value("mooseng_mount_batches_total ")) } else { calls }
    };
    let calls_per_file = |method: &str, script: &str| {
        let before = count(method);
        mounted.shell(&format!("cd {}; {script}", here.point.as_str()));
        count(method).saturating_sub(before) / FILES
    };
    let unpack =
        |name| format!("mkdir {name}; tar xf {archive} -C {name} --no-same-owner --no-same-permissions");
    let round = || {
        mounted.shell("rm -rf other shared; mkdir shared");
        mounted.shell(&format!("cd {}; {}", idle_holder.point.as_str(), unpack("other")));
        let changes = calls_per_file("Mutate", &unpack("own"));
        let opens = calls_per_file("Hold", "test $(stat -c %Y own/xaa) = 1000; rm -r own");
        // The leader grants no lease on a directory for a second after it has recalled one.
        mounted.shell(&format!("touch {}/shared/first; sleep 1.2", here.point.as_str()));
        let lookups = calls_per_file("Query", &format!("cd shared; seq {FILES} | xargs tee"));
        [changes, opens, lookups, calls_per_file("Query", "ls -l other; getcap other/*")]
    };
    wait_for("no extra call remains", round, |calls| *calls == [changes_per_file, 0, 0, 0]);
}
