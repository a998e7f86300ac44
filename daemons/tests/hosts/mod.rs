//! Metadata servers that an operator starts one by one, as docs/operations.md describes.

use crate::binary::{mooseng, run, stdout};
use crate::support::{self, KillOnDrop, TempDir, wait_for};
use serde_json::Value;
use std::process::{Command, Output, Stdio};

struct Host {
    number: String,
    address: String,
    server: Option<KillOnDrop>,
    data: TempDir,
}

impl Host {
    fn new(number: u32) -> Self {
        let address = support::address().to_string();
        Self { number: number.to_string(), address, data: TempDir::fresh(), server: None }
    }

    fn command(&self, name: &str, options: &[&str]) -> Command {
        let mut command =
            mooseng(&[name, "--server", &self.number, "--listen", &self.address, "--lost-after", "3s"]);
        command.args(["--journal-segment", "1MiB", "--data"]).arg(self.data.path()).args(options);
        command
    }

    fn format(&self, options: &[&str]) -> Output {
        self.command("format", options).output().expect("the binary starts")
    }

    fn start(&mut self, options: &[&str]) {
        let server = self.command("meta", options).stderr(Stdio::null()).spawn();
        self.server = Some(KillOnDrop(server.expect("the binary starts")));
    }

    fn stop(&mut self) {
        self.server = None;
    }

    /// Waits until this server is one of three voters.
    fn wait_for_three_voters(&self) {
        let status = || {
            serde_json::from_slice(&run(&["status", "--json", "--metadata", &self.address]).stdout)
                .expect("JSON")
        };
        wait_for("the server is one of three voters", status, |status: &Value| {
            let group = &status["servers"][0]["groups"][0];
            group["voters"]
                .as_array()
                .is_some_and(|voters| voters.len() == 3 && voters.contains(&group["replica"]))
        });
    }
}

/// Builds a cluster. Returns its hosts, their addresses and its ID.
fn three_hosts() -> ([Host; 3], String, String) {
    let mut hosts = [1, 2, 3].map(Host::new);
    let all = hosts.each_ref().map(|host| host.address.as_str()).join(",");
    let printed = stdout(hosts[0].format(&[]));
    let cluster = printed.split_whitespace().last().expect("the cluster ID").to_owned();
    for host in &mut hosts {
        host.start(&["--join", &all, "--cluster", &cluster]);
    }
    hosts.iter().for_each(Host::wait_for_three_voters);
    (hosts, all, cluster)
}

/// Runs `mooseng ns`, and returns the number of lines that it prints.
fn ns(servers: &str, command: &str, path: &str) -> usize {
    stdout(run(&["ns", command, path, "--metadata", servers, "--timeout", "5m"])).lines().count()
}

/// When `format` could make server 3 a voter again, servers 2 and 3 elected a leader without the directories.
#[test]
fn a_server_with_a_new_disk_cannot_vote_acknowledged_changes_away() {
    let (mut hosts, all, cluster) = three_hosts();
    let options = ["--join", &all, "--cluster", &cluster];
    hosts[1].stop();
    (0..20).for_each(|number| _ = ns(&all, "mkdir", &format!("/d{number}")));
    hosts[2].stop();
    hosts[0].stop();
    hosts[2].data = TempDir::fresh();
    assert!(!hosts[2].format(&["--cluster", &cluster]).status.success());
    hosts[1].start(&options);
    hosts[2].start(&options);
    let early = run(&["ns", "ls", "/", "--metadata", &all, "--timeout", "3s"]);
    assert!(!early.status.success(), "a leader was elected without server 1");
    hosts[0].start(&options);
    hosts[2].wait_for_three_voters();
    assert_eq!(ns(&all, "ls", "/"), 20);
}

#[test]
fn all_servers_can_be_replaced_in_turn() {
    let (mut hosts, mut all, cluster) = three_hosts();
    for (host, number) in hosts.iter_mut().zip(4..) {
        ns(&all, "mkdir", &format!("/d{number}"));
        *host = Host::new(number);
        host.start(&["--join", &all, "--cluster", &cluster]);
        host.wait_for_three_voters();
        all = format!("{},{}", all.split_once(',').expect("three addresses").1, host.address);
    }
    assert_eq!(ns(&all, "ls", "/"), 3);
}
