//! `mooseng status`, `file find` and `session`, with the metrics and logs, while servers and mounts fail.

mod drains;
mod rebalance;
mod recover;
mod settings;

use super::Host;
use crate::binary::{failure, mooseng, run, stdout};
use crate::mount::{ExtraMount, can_mount, pause, resume};
use crate::support::{self, KillOnDrop, TempDir, get, wait_for, wait_until};
use rustix::fs::{FlockOperation, flock};
use rustix::process::Pid;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::process::{Command, Output, Stdio};

/// Large enough not to be stored inline.
const CONTENTS: &[u8] = &[7; 100_000];

/// Metadata servers, then chunk servers. Each serves metrics. Sessions never expire.
struct Watched {
    hosts: Vec<Host>,
    http: Vec<String>,
    metadata: String,
    lost_after: &'static str,
    state: TempDir,
}

impl Watched {
    fn start(numbers: &[u32], lost_after: &'static str) -> Self {
        let hosts: Vec<Host> = numbers.iter().copied().map(Host::new).collect();
        let http = hosts.iter().map(|_| support::address().to_string()).collect();
        let metadata = hosts.iter().filter(|host| is_metadata(host)).map(|host| host.address.as_str());
        let metadata = metadata.collect::<Vec<_>>().join(",");
        let mut cluster = Self { hosts, http, metadata, lost_after, state: TempDir::fresh() };
        cluster.hosts[0].create_group();
        (0..numbers.len()).for_each(|index| cluster.start_host(index));
        let chunks = cluster.hosts.iter().filter(|host| !is_metadata(host)).count();
        let voters = numbers.len() - chunks;
        cluster.expect(0, &[&format!("{voters} of {voters} voters"), &format!("{chunks} of {chunks} alive")]);
        cluster
    }

    fn start_host(&mut self, index: usize) {
        let (host, http) = (&mut self.hosts[index], &self.http[index]);
        if is_metadata(host) {
            let times = ["--lost-after", self.lost_after, "--session-lifetime", "1d"];
            host.start(&[&["--join", &self.metadata, "--http", http][..], &times].concat());
        } else {
            host.spawn("chunk", &["--metadata", &self.metadata, "--segment", "1MiB", "--http", http]);
        }
    }

    fn mount(&self, options: &[&str]) -> ExtraMount {
        ExtraMount::start_at(
            &self.metadata,
            &[&["--state", self.state.as_str(), "--timeo", "2m"], options].concat(),
        )
    }

    fn run(&self, arguments: &[&str]) -> Output {
        run(&[arguments, &["--metadata", &self.metadata, "--timeout", "2m"]].concat())
    }

    fn json(&self, arguments: &[&str]) -> Value {
        serde_json::from_slice(&self.run(&[arguments, &["--json"]].concat()).stdout).expect("JSON")
    }

    /// Runs `status`, and checks its form. Returns its exit code, and its text as one line.
    fn status(&self) -> (usize, String) {
        let Output { status, stdout, stderr } = self.run(&["status"]);
        let (code, text) =
            (status.code().expect("no signal") as usize, String::from_utf8(stdout).expect("UTF-8"));
        assert_eq!(
            (text.lines().next(), &stderr[..]),
            (Some(["HEALTHY", "WARNING", "ERROR"][code]), &[][..])
        );
        assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
        (code, text.split_whitespace().collect::<Vec<_>>().join(" "))
    }

    #[track_caller]
    fn expect(&self, code: usize, phrases: &[&str]) {
        let matches =
            |seen: &(usize, String)| seen.0 == code && phrases.iter().all(|one| seen.1.contains(one));
        wait_for(&format!("`status` exits with {code} and says {phrases:?}"), || self.status(), matches);
    }

    #[track_caller]
    fn expect_files(&self, filter: &str, paths: &[&str]) {
        let list = || {
            stdout(self.run(&["file", "find", filter])).lines().map(str::to_owned).collect::<BTreeSet<_>>()
        };
        wait_for(&format!("{filter} lists {paths:?}"), list, |listed| listed.iter().eq(paths));
    }

    /// Looks in the logs of all servers, because any of them may lead.
    #[track_caller]
    fn expect_log(&self, phrase: &str) {
        let logs = || self.hosts.iter().map(Host::log).collect::<String>();
        wait_for(&format!("a server logs {phrase:?}"), logs, |logs| logs.contains(phrase));
    }

    /// The metrics of all running servers.
    fn metrics(&self) -> String {
        let running = self.hosts.iter().zip(&self.http).filter(|(host, _)| host.server.is_some());
        running.map(|(_, http)| get(http, "/metrics").1).collect()
    }

    /// Stops a server, and checks that `status` is not healthy from then on.
    fn stop(&mut self, index: usize) {
        self.hosts[index].stop();
        let (code, text) = self.status();
        assert_ne!(code, 0, "{text}");
    }

    /// Writes a file of one slice. Returns the indexes of the hosts that store it.
    fn write(&self, mount: &ExtraMount, path: &str, class: &str) -> Vec<usize> {
        let local = mount.point.path().join(&path[1..]);
        fs::create_dir_all(local.parent().expect("a parent")).expect("mkdir");
        File::create(&local).expect("create");
        stdout(self.run(&["class", "set", path, class, "--force"]));
        fs::write(&local, CONTENTS).expect("write");
        self.hosts_of(path)
    }

    fn hosts_of(&self, path: &str) -> Vec<usize> {
        let info = self.json(&["file", "show", path]);
        let parts = info["slices"][0]["parts"].as_array().expect("a list").iter();
        parts.filter_map(|part| self.hosts.iter().position(|host| part["address"] == *host.address)).collect()
    }
}

fn is_metadata(host: &Host) -> bool {
    host.number.len() == 1
}

#[test]
fn status_follows_failures_without_waiting_for_servers_to_be_lost() {
    if !can_mount("status_follows_failures_without_waiting_for_servers_to_be_lost") {
        return;
    }
    let mut cluster = Watched::start(&[1, 2, 3, 101, 102], "1d");
    let mount_http = support::address().to_string();
    let mount = cluster.mount(&["--http", &mount_http]);
    cluster.write(&mount, "/a/b/two\ncopies", "copies=2,strict");
    let single = cluster.write(&mount, "/a/single", "copies=1")[0];
    cluster.expect(0, &["0 slices under-replicated, 0 at risk, 0 unreadable", " in 2 slices"]);
    alert_rules_name_existing_metrics(|| cluster.metrics() + &get(&mount_http, "/metrics").1);
    drop(mount);
    cluster.expect_files("--at-risk", &[]);
    cluster.expect_files("--unreadable", &[]);

    let other = 7 - single;
    let name = format!("server {} at {}", cluster.hosts[other].number, cluster.hosts[other].address);
    cluster.stop(other);
    cluster.expect(
        2,
        &[
            &format!("{name} has been silent"),
            "writes wait or fail",
            "1 slice under-replicated, 1 at risk, 0 unreadable",
        ],
    );
    cluster.expect_files("--at-risk", &["/a/b/two\\x0acopies"]);
    cluster.expect_files("--unreadable", &[]);
    cluster.expect_log(&format!("chunk {name} is silent"));
    wait_for(
        "metrics agree",
        || cluster.metrics(),
        |text| text.contains("mooseng_cluster_slices_at_risk 1\n"),
    );
    cluster.start_host(other);
    cluster.expect(0, &[]);
    cluster.expect_log(&format!("chunk {name} is back"));

    cluster.stop(single);
    cluster.expect(2, &["1 at risk, 1 unreadable"]);
    cluster.expect_files("--unreadable", &["/a/single"]);
    let raw = || cluster.run(&["file", "find", "--at-risk", "--null"]).stdout;
    wait_for("--null prints the path unescaped", raw, |paths| paths == b"/a/b/two\ncopies\0");
    metadata_servers_fail(&mut cluster);
}

/// Starts with one unreadable slice.
fn metadata_servers_fail(cluster: &mut Watched) {
    let leads = |host: &Host| {
        let group = host.group();
        group.is_object() && group["leader"] == group["replica"]
    };
    let leader = wait_for("a server leads", || cluster.hosts[..3].iter().position(leads), Option::is_some);
    let [first, second, third] = [0, 1, 2].map(|step| (leader.expect("a leader") + step) % 3);
    cluster.stop(first);
    wait_until("a new leader has counted", || {
        let (code, text) = cluster.status();
        assert!(code != 0 && !text.contains(" 0 unreadable"), "{text}");
        text.contains("2 of 3 voters available") && text.contains(" 1 unreadable")
    });
    cluster.expect_log(&format!(
        "metadata server {} at {} is silent",
        first + 1,
        cluster.hosts[first].address
    ));
    wait_for(
        "it is logged",
        || cluster.hosts[third].log(),
        |log| log.matches("leader changed: ").count() > 1,
    );
    // One address leads to all members.
    let through_one = || super::status(&cluster.hosts[third].address);
    wait_for("one address is enough", through_one, |status| {
        status["servers"][2].is_object() && status["slices"]["unavailable"] == 1
    });
    cluster.stop(second);
    cluster.expect(2, &["1 of 3 voters available", "error: no quorum: it takes 2", "data unknown"]);
    cluster.stop(third);
    cluster.expect(2, &["no server answers"]);
    let mut watch = mooseng(&["status", "--watch", "--json", "--metadata", &cluster.metadata]);
    let mut watch = KillOnDrop(watch.stdout(Stdio::piped()).spawn().expect("the binary starts"));
    let mut reports = BufReader::new(watch.0.stdout.take().expect("piped")).lines();
    let mut health =
        || serde_json::from_str::<Value>(&reports.next().expect("a line").expect("read")).expect("JSON");
    assert_eq!(health()["health"], "ERROR");
    for index in 0..cluster.hosts.len() {
        if cluster.hosts[index].server.is_none() {
            cluster.start_host(index);
        }
    }
    wait_for("--watch shows the recovery", health, |status| status["health"] == "HEALTHY");
}

fn alert_rules_name_existing_metrics(metrics: impl Fn() -> String) {
    let rules = include_str!("../../../../docs/manual/alerts.yml");
    let expressions = rules.lines().filter_map(|line| line.trim().strip_prefix("expr: "));
    assert_eq!(expressions.clone().count(), rules.matches("- alert: ").count());
    for expression in expressions {
        let words = expression.split(|letter: char| !letter.is_ascii_alphabetic() && letter != '_');
        let names: Vec<&str> = words
            .filter(|word| {
                !["", "absent", "max", "max_over_time", "by", "group", "increase", "h"].contains(word)
            })
            .collect();
        assert!(!names.is_empty(), "{expression}");
        for name in names {
            let is_sample = |line: &str| line.split([' ', '{']).next() == Some(name);
            wait_for(&format!("{name} has a sample"), &metrics, |text| text.lines().any(is_sample));
        }
    }
}

#[test]
fn a_lost_server_and_its_repair_are_reported() {
    if !can_mount("a_lost_server_and_its_repair_are_reported") {
        return;
    }
    let mut cluster = Watched::start(&[1, 101, 102, 103], "3s");
    let victim = cluster.write(&cluster.mount(&[]), "/file", "copies=2,strict")[0];
    cluster.stop(victim);
    cluster.expect_log(&format!("{} is lost", cluster.hosts[victim].address));
    ["repair begun: ", "repair ended: "].into_iter().for_each(|phrase| cluster.expect_log(phrase));
    cluster.expect(1, &["is lost", "0 slices under-replicated"]);
    let victim =
        wait_for("the part has moved", || cluster.hosts_of("/file"), |hosts| !hosts.contains(&victim))[0];
    cluster.stop(victim);
    cluster.expect(2, &["writes wait or fail", "1 at risk", "too few servers are alive to complete 1 slice"]);
}

#[test]
fn a_server_that_returns_with_an_empty_disk_is_never_healthy() {
    if !can_mount("a_server_that_returns_with_an_empty_disk_is_never_healthy") {
        return;
    }
    let mut cluster = Watched::start(&[1, 101, 102], "1d");
    cluster.write(&cluster.mount(&[]), "/file", "copies=1");
    for host in [1, 2] {
        cluster.stop(host);
        cluster.hosts[host].directory = TempDir::fresh();
        cluster.start_host(host);
    }
    wait_until("the leader finds the loss", || {
        let (code, text) = cluster.status();
        assert_ne!(code, 0, "{text}");
        text.contains("too many parts are damaged")
    });
    cluster.expect_files("--unreadable", &["/file"]);
}

/// A stopped process. It continues on drop, so that a failed test can unmount.
struct Paused(Pid);

impl Paused {
    fn new(process: Pid) -> Self {
        pause(&[process]);
        Self(process)
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        resume(&[self.0]);
    }
}

#[test]
fn eviction_frees_locks_and_leaves_no_stale_cache() {
    if !can_mount("eviction_frees_locks_and_leaves_no_stale_cache") {
        return;
    }
    let cluster = Watched::start(&[1, 101, 102], "1d");
    let (evicted, other) = (cluster.mount(&[]), cluster.mount(&[]));
    let path = |mount: &ExtraMount, name| mount.point.path().join(name);
    let session = || {
        let is_its_own = |session: &Value| session["mount_point"] == evicted.point.as_str();
        let find = || {
            cluster.json(&["cluster", "session", "ls"])["sessions"]
                .as_array()?
                .iter()
                .find(|one| is_its_own(one))
                .cloned()
        };
        wait_for("the mount is listed", find, Option::is_some).expect("a session")
    };
    let evict = |session: &Value| {
        cluster.run(&["cluster", "session", "evict", session["session"].as_str().expect("an ID")])
    };
    for hangs in [false, true] {
        fs::write(path(&evicted, "cached"), "old").expect("write");
        assert_eq!(fs::read_to_string(path(&evicted, "cached")).expect("read"), "old");
        // Not in this process: each child that it starts would flush the open file, and hang with the mount.
        let mut holder = Command::new("flock");
        holder.arg("--no-fork").arg(path(&evicted, "lock")).args(["sleep", "1d"]);
        let _holder = KillOnDrop(holder.spawn().expect("flock starts"));
        let listed = wait_for("the mount has the lock", session, |session| session["locks"] == 1);
        let waiting = File::open(path(&other, "lock")).expect("open");
        assert!(flock(&waiting, FlockOperation::NonBlockingLockExclusive).is_err());
        assert_eq!(listed["build"], env!("CARGO_PKG_VERSION"));
        assert!(listed["address"].as_str().is_some_and(|address| address.starts_with("127.")), "{listed}");
        assert!(
            stdout(cluster.run(&["cluster", "session", "ls"]))
                .contains(&format!(" mount {}\n", evicted.point.as_str()))
        );
        let process = Pid::from_raw(listed["pid"].as_i64().expect("a number") as i32).expect("a process");
        let paused = hangs.then(|| Paused::new(process));
        assert!(stdout(evict(&listed)).contains(" has ended"));
        flock(&waiting, FlockOperation::NonBlockingLockExclusive).expect("the lock is free");
        fs::write(path(&other, "cached"), "newer").expect("write");
        drop(paused);
        assert_eq!(fs::read_to_string(path(&evicted, "cached")).expect("read"), "newer");
        let unknown = format!(
            "mooseng: session {} does not exist; see `mooseng cluster session ls`\n",
            listed["session"].as_str().expect("an ID")
        );
        assert_eq!(failure(evict(&listed)), (Some(1), unknown));
    }
    // The mount reconnects while the lock is still free. Its holder must not write again.
    let script = "exec 3> lock 4> guarded; flock 3; read line; echo late >&4 && sync guarded";
    let mut holder = Command::new("sh");
    holder.args(["-c", script]).current_dir(evicted.point.path());
    let mut holder =
        KillOnDrop(holder.stdin(Stdio::piped()).stderr(Stdio::null()).spawn().expect("sh starts"));
    let listed = wait_for("the mount has the lock", session, |session| session["locks"] == 1);
    assert!(stdout(evict(&listed)).contains(" has ended"));
    drop(holder.0.stdin.take());
    assert!(!holder.0.wait().expect("wait").success());
    assert_eq!(fs::read_to_string(path(&other, "guarded")).expect("read"), "");
}
