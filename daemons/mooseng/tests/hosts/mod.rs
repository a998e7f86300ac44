//! Servers that are started one by one. Only [`joining`] has hosts and tokens. The other tests run groups without
//! them, whose servers join by their credentials alone, as in a cluster from before join tokens.

mod backup;
mod disk;
#[path = "../support/group.rs"]
mod group;
mod hung_disk;
mod joining;
mod monitoring;
mod power;
mod reload;
mod replacement;
mod site;
mod voters;
mod writers;

use crate::binary::{mooseng, run, stdout};
use crate::support::{self, KillOnDrop, TempDir, wait_for};
use disk::ForgetfulDisk;
use serde_json::Value;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use voters::wait_for_complete_changes;

struct Host {
    number: String,
    address: String,
    server: Option<KillOnDrop>,
    disk: Option<ForgetfulDisk>,
    /// Holds the server's log and the mount point of its disk.
    directory: TempDir,
}

impl Host {
    fn new(number: u32) -> Self {
        let address = support::address().to_string();
        Self { number: number.to_string(), address, server: None, disk: None, directory: TempDir::fresh() }
    }

    fn with_forgetful_disk(number: u32) -> Self {
        let mut host = Self::new(number);
        let point = host.directory.path().join("disk");
        fs::create_dir(&point).expect("mkdir");
        host.disk = Some(ForgetfulDisk::mount(&point));
        host
    }

    fn disk(&self) -> &ForgetfulDisk {
        self.disk.as_ref().expect("a forgetful disk")
    }

    fn data(&self) -> PathBuf {
        self.directory.path().join("disk/mooseng/data")
    }

    fn log(&self) -> String {
        fs::read_to_string(self.directory.path().join("log")).unwrap_or_default()
    }

    fn command(&self, name: &str, options: &[&str]) -> Command {
        let noun = if name == "restore" { "cluster" } else { "server" };
        let mut command = mooseng(&[noun, name, "--server", &self.number, "--listen", &self.address]);
        if name != "chunk" {
            command.args(["--journal-segment", "1MiB"]);
        }
        command.arg("--data").arg(self.data()).args(options);
        command
    }

    /// Makes this server the only voter of a new cluster, and returns its ID.
    fn create_group(&self) -> String {
        group::create(&self.data(), &self.address, default_groups())
    }

    /// Starts a metadata server.
    fn start(&mut self, options: &[&str]) {
        fs::create_dir_all(self.data()).expect("mkdir");
        self.spawn("meta", options);
    }

    fn spawn(&mut self, role: &str, options: &[&str]) {
        let log = fs::File::options().create(true).append(true).open(self.directory.path().join("log"));
        let server = self.command(role, options).arg("--create").stderr(log.expect("open")).spawn();
        self.server = Some(KillOnDrop(server.expect("the binary starts")));
    }

    /// Sends SIGKILL to a server that must still be running, and does not wait.
    fn kill(&mut self) {
        let KillOnDrop(server) = self.server.as_mut().expect("a started server");
        assert_eq!(server.try_wait().expect("try_wait"), None, "server {} has exited", self.number);
        server.kill().expect("kill");
    }

    fn stop(&mut self) {
        self.server = None;
    }

    /// This metadata server's view of its groups; null if it does not respond.
    fn groups(&self) -> Value {
        status(&self.address)["servers"][0]["groups"].clone()
    }

    /// Its view of the root group.
    fn group(&self) -> Value {
        self.groups()[0].clone()
    }

    /// Waits until this server is one of three voters in each of its groups.
    fn wait_for_three_voters(&self) {
        let is_voter = |group: &Value| {
            group["voters"]
                .as_array()
                .is_some_and(|voters| voters.len() == 3 && voters.contains(&group["replica"]))
        };
        wait_for(
            "the server is one of three voters",
            || self.groups(),
            |groups| {
                groups
                    .as_array()
                    .is_some_and(|all| all.len() >= default_groups().into() && all.iter().all(is_voter))
            },
        );
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // A server cannot die during a stalled sync.
        self.disk.iter().for_each(ForgetfulDisk::power_off);
        if std::thread::panicking() {
            eprintln!("log of server {}:\n{}", self.number, self.log());
        }
    }
}

/// The default and the variable of `mooseng up` also apply here.
fn default_groups() -> u16 {
    std::env::var("MOOSENG_UP_RAFT_GROUPS")
        .map_or(2, |text| text.parse().expect("MOOSENG_UP_RAFT_GROUPS is a number"))
}

fn status(servers: &str) -> Value {
    serde_json::from_slice(&run(&["status", "--json", "--metadata", servers]).stdout).expect("JSON")
}

/// Builds a cluster. Returns its hosts, their addresses and its ID.
fn three_hosts() -> ([Host; 3], String, String) {
    let mut hosts = [1, 2, 3].map(Host::new);
    let all = hosts.each_ref().map(|host| host.address.as_str()).join(",");
    let cluster = hosts[0].create_group();
    for host in &mut hosts {
        host.start(&["--join", &all, "--cluster", &cluster, "--lost-after", "3s"]);
    }
    hosts.iter().for_each(Host::wait_for_three_voters);
    wait_for_complete_changes(&all, default_groups().into());
    (hosts, all, cluster)
}

/// Runs `mooseng debug ns`, and returns the number of lines that it prints.
fn ns(servers: &str, command: &str, path: &str) -> usize {
    stdout(run(&["debug", "ns", command, path, "--metadata", servers, "--timeout", "5m"])).lines().count()
}

/// When a command could make server 3 a voter again, servers 2 and 3 elected a leader without the directories.
#[test]
fn a_server_with_a_new_disk_cannot_vote_acknowledged_changes_away() {
    let (mut hosts, all, cluster) = three_hosts();
    let options = ["--join", &all, "--cluster", &cluster, "--lost-after", "3s"];
    hosts[1].stop();
    (0..20).for_each(|number| _ = ns(&all, "mkdir", &format!("/d{number}")));
    hosts[2].stop();
    hosts[0].stop();
    hosts[2].directory = TempDir::fresh();
    hosts[1].start(&options);
    hosts[2].start(&options);
    let early = run(&["debug", "ns", "ls", "/", "--metadata", &all, "--timeout", "3s"]);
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
        host.start(&["--join", &all, "--cluster", &cluster, "--lost-after", "3s"]);
        host.wait_for_three_voters();
        all = format!("{},{}", all.split_once(',').expect("three addresses").1, host.address);
        wait_for_complete_changes(&all, default_groups().into());
    }
    assert_eq!(ns(&all, "ls", "/"), 3);
}

#[test]
fn a_server_that_cannot_join_logs_why() {
    let (mut host, dead) = (Host::new(2), support::address().to_string());
    let no_leader = format!("waiting to join: found no leader through {dead}; ");
    let is_off = "rejoin is off; to join the group, restart this server with --rejoin=true\n";
    for (rejoin, line) in [("--rejoin=true", no_leader.as_str()), ("--rejoin=false", is_off)] {
        host.start(&["--join", &dead, "--cluster", "7", rejoin]);
        wait_for("the server logs the reason", || host.log(), |log| log.contains(line));
        wait_for("`status` shows no replica", || host.group(), |group| group["state"] == "absent");
        host.stop();
    }
}
