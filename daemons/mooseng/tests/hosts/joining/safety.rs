//! The commands that keep an operator from losing data, on three hosts.

use super::rotation::Laptop;
use super::{Node, build, build_three_impatient};
use crate::binary::{failure, stdout};
use crate::mount::can_mount;
use crate::support::wait_for;
use serde_json::{Value, json};
use std::fs;
use std::io::Write;
use std::process::{Command, Output, Stdio};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

impl Node {
    /// Repeats a command that an election may hold up.
    pub(super) fn run_when_safe(&self, arguments: &[&str]) -> String {
        stdout(wait_for("the command succeeds", || self.output(arguments), |output| output.status.success()))
    }

    #[track_caller]
    fn refuses(&self, line: &str, phrase: &str) {
        let attempt = || {
            let (code, text) = failure(self.output(&words(line)));
            assert_eq!(
                (code, text.lines().count()),
                (Some(if line.contains("ok-to-stop") { 2 } else { 1 }), 1),
                "{line}: {text}"
            );
            text
        };
        wait_for(&format!("`{line}` says {phrase:?}"), attempt, |text| text.contains(phrase));
    }

    /// Runs a command at a terminal, on which the answer is typed.
    fn answer(&self, line: &str, answer: &str) -> Output {
        let template = self.command(&[]);
        let mut command = Command::new("script");
        command.args(["--quiet", "--return", "--command", &format!("\"$BINARY\" {line}"), "/dev/null"]);
        command
            .envs(template.get_envs().filter_map(|(name, value)| Some((name, value?))))
            .env("BINARY", template.get_program());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = command.spawn().expect("the binary starts");
        writeln!(process.stdin.take().expect("piped"), "{answer}").expect("write");
        process.wait_with_output().expect("wait")
    }

    fn expect_status(&self, pointer: &str, expected: &Value) {
        let status = || serde_json::from_slice(&self.output(&["status", "--json"]).stdout).expect("JSON");
        wait_for(pointer, status, |status: &Value| status.pointer(pointer) == Some(expected));
    }
}

fn write(laptop: &Laptop, name: &str, bytes: usize) {
    let mut file = fs::File::create(laptop.point.path().join(name)).expect("create");
    file.write_all(&vec![7; bytes]).and_then(|()| file.sync_all()).expect("write");
}

#[test]
fn health_and_maintenance_count_hosts_and_voters() {
    if !can_mount("health_and_maintenance_count_hosts_and_voters") {
        return;
    }
    let (mut nodes, _) = build(3);
    for node in &mut nodes {
        let disk = format!("{}/second", node.root.as_str());
        node.complete(node.command(&["disk", "add", &disk, "--yes", "--root", node.root.as_str()]));
    }
    let first = &nodes[0];
    first.expect(0, &["3 of 3 voters", "6 of 6 alive"]);
    let root = first.root.as_str();
    first.refuses(&format!("disk add {root}/second/inner --yes --root {root}"), "is inside the store");
    let laptop = Laptop::mount(first, "laptop");
    first.refuses("class set / ec=5+1", "one host would make ec=5+1 unreadable; use a class such as ec=4+2");
    write(&laptop, "wide", 0);
    first.run(&words("class set /wide ec=5+1 --force"));
    write(&laptop, "wide", 2 << 20);
    first.expect(1, &["the loss of one host would make data in ec=5+1 unreadable"]);
    assert_eq!(first.run(&words("file find --at-risk")), "/wide\n");
    first.refuses("host ok-to-stop node2", "data in ec=5+1 would become unreadable");
    first.refuses("host maintenance node2 1h", "data in ec=5+1 would become unreadable");
    let has_warned =
        |output: &Output| output.status.code() == Some(1) && output.stdout.starts_with(b"102 may stop");
    wait_for("102 may stop, with a warning", || first.output(&words("disk ok-to-stop 102")), has_warned);

    first.run(&words("class set -r / ec=4+2"));
    // The two servers of each host share a disk.
    first.expect(0, &["all data survive the loss of any 2 chunk servers, 1 disk, 1 host or 1 rack"]);
    first.expect_status("/tolerance/metadata", &json!({ "servers": 1, "hosts": 1, "racks": 1 }));
    first.run_when_safe(&words("host maintenance node2 1h"));
    first.refuses("disk maintenance 103 1h", "already down or in maintenance: chunk servers 102, 1002");

    first.run(&words("trash set / 0"));
    fs::remove_file(laptop.point.path().join("wide")).expect("rm");
    first.expect_status("/slices/live", &json!(0));
    first.run_when_safe(&words("disk ok-to-stop 103 1003"));
    first.refuses("host maintenance node3 1h", "would have no quorum");
    first.run(&words("host maintenance node3 1h --force"));
}

#[test]
fn a_dead_host_stays_until_its_parts_are_rebuilt_or_given_up() {
    if !can_mount("a_dead_host_stays_until_its_parts_are_rebuilt_or_given_up") {
        return;
    }
    let mut nodes = build_three_impatient();
    let laptop = Laptop::mount(&nodes[0], "laptop");
    nodes[0].run(&words("class set / copies=3,strict"));
    write(&laptop, "file", 200_000);
    nodes[2].servers.clear();
    let first = &nodes[0];
    first.expect_status("/chunk_servers/2/liveness", &json!("lost"));
    first.refuses("host rm node3 --force --wait --yes", "too few other servers are alive and staying");
    first.run_when_safe(&words("disk rm 103 --yes"));
    first.run(&words("host rm node3 --wait"));
}

#[test]
fn irreversible_commands_ask_and_a_retirement_waits_for_late_parts() {
    if !can_mount("irreversible_commands_ask_and_a_retirement_waits_for_late_parts") {
        return;
    }
    let (nodes, _) = build(3);
    let first = &nodes[0];
    first.expect(0, &["3 of 3 voters", "3 of 3 alive"]);
    let laptop = Laptop::mount(first, "laptop");
    for (line, effect) in [
        ("host drain 2", "WHOLE HOST node2 (number 2): 0 B on chunk server 102"),
        ("host rm 2 --force", "host node2 (number 2) FOR GOOD"),
        ("disk rm 102 --force", "removes chunk server 102"),
        ("security credential revoke reader/anna --force", "refuse reader/anna"),
        ("security ca rotate", "replaces the CA"),
        ("cluster upgrade finish", "No older build"),
    ] {
        let output = first.answer(line, "no");
        assert!(String::from_utf8_lossy(&output.stdout).contains(effect), "{line}: {output:?}");
        assert_eq!(output.status.code(), Some(1), "{line}");
        first.refuses(line, "--yes");
        assert!(first.run(&words(&format!("{line} --dry-run --yes"))).contains(effect), "{line}");
    }
    first.expect_status("/chunk_servers/1/server", &json!(102));
    first.expect_status("/chunk_servers/1/draining", &json!(false));

    assert!(stdout(first.answer("host drain 2 --wait", "yes")).contains("is drained"));
    // Three copies need the drained server. Their conversion to two frees it again.
    write(&laptop, "late", 0);
    first.run(&words("class set /late copies=3,strict"));
    write(&laptop, "late", 200_000);
    first.refuses("disk rm 102 --yes", "cannot move");
    assert!(String::from_utf8_lossy(&first.answer("disk rm 102 --force", "no").stdout).contains("holds 196"));
    first.run(&words("class set -r /late copies=2"));
    first.run(&words("disk rm 102 --yes"));
    first.expect(0, &["2 of 2 alive"]);
    a_forced_retirement_names_the_loss_of_backups(first, &laptop);
}

fn a_forced_retirement_names_the_loss_of_backups(first: &Node, laptop: &Laptop) {
    write(laptop, "single", 0);
    first.run(&words("class set /single copies=1 --force"));
    write(laptop, "single", 200_000);
    first.run(&["backup", "create", &format!("{}/backup", first.root.as_str())]);
    first.run(&words("trash set / 0"));
    fs::remove_file(laptop.point.path().join("single")).expect("rm");
    let ask = |server| first.answer(&format!("disk rm {server} --force"), "no").stdout;
    let questions = || String::from_utf8_lossy(&[ask(101), ask(103)].concat()).into_owned();
    wait_for("one server has the only copy", questions, |text| text.matches("Backups need it").count() == 1);
}
