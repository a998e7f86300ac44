//! Runs the commands of docs/manual/disasters.md on three hosts.

use super::rotation::Laptop;
use super::{Node, build_three_impatient, token_in};
use crate::binary::{failure, stdout};
use crate::mount::can_mount;
use crate::support::{TempDir, wait_for};
use std::fs::{self, File};
use std::io::Write;
use std::process::Command;

const PAGE: &str = include_str!("../../../../../docs/manual/disasters.md");
/// Too long to be stored in the metadata.
const LENGTH: usize = 100_000;

/// The page's blocks of commands, in order.
#[derive(Clone, Copy)]
enum Step {
    BackUp,
    Save,
    Recover,
    PutAside,
    Restore,
    Join,
    Start,
    Confirm,
    SaveAgain,
    RecoverAgain,
}

struct Runbook {
    nodes: Vec<Node>,
    /// Stands for `/var/backups` of all hosts.
    backups: TempDir,
}

impl Runbook {
    /// Each host's second process is its metadata server.
    fn start() -> Self {
        assert_eq!(PAGE.matches("```sh\n").count(), Step::RecoverAgain as usize + 1);
        let mut nodes = build_three_impatient();
        nodes.iter_mut().for_each(|node| node.servers.reverse());
        nodes[0].run(&["cluster", "group", "split", "1"]);
        Self { nodes, backups: TempDir::fresh() }
    }

    /// Returns what the commands print.
    fn follow(&mut self, step: Step, host: usize) -> String {
        let block = PAGE.split("```sh\n").nth(step as usize + 1).expect("a block");
        let mut printed = String::new();
        for line in block.lines().take_while(|line| *line != "```") {
            let run = || self.shell(host, line).output().expect("sh starts");
            match line {
                "systemctl stop mooseng-meta" => self.nodes[host].servers.truncate(1),
                "systemctl start mooseng-meta" => {
                    let node = &mut self.nodes[host];
                    node.spawn(&[
                        "server",
                        "meta",
                        "--config",
                        node.file("host.toml").to_str().expect("UTF-8"),
                    ]);
                }
                "mooseng cluster fsck" => {
                    drop(wait_for("fsck is clean", run, |output| output.status.success()))
                }
                _ => printed += &stdout(run()),
            }
        }
        printed
    }

    fn shell(&self, host: usize, line: &str) -> Command {
        let node = &self.nodes[host];
        let line = line
            .replace("/etc/", "$ROOT/etc/")
            .replace("/var/lib/", "$ROOT/var/lib/")
            .replace("/var/backups", self.backups.as_str())
            .replace("$(hostname)", &node.name);
        let template = node.command(&[]);
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("mooseng() {{ case $2 in add|confirm|recover) set -- \"$@\" --yes;; esac; \"$BINARY\" \"$@\"; }}; {line}")]);
        shell.envs(template.get_envs().filter_map(|(name, value)| Some((name, value?))));
        shell
            .env("BINARY", template.get_program())
            .env("ROOT", node.root.path())
            .env("MOOSENG_CLIENT_TIMEOUT", "10s");
        shell
    }

    /// Restores on the first host, and starts the second.
    fn restore(&mut self) -> String {
        (0..2).for_each(|host| drop(self.follow(Step::PutAside, host)));
        let printed = self.follow(Step::Restore, 0);
        self.follow(Step::Join, 1);
        self.follow(Step::Start, 1);
        self.nodes[0].expect(1, &["2 of 3 alive", "`mooseng cluster confirm`"]);
        printed
    }
}

fn write(laptop: &Laptop, number: u8) {
    let directory = laptop.point.path().join(number.to_string());
    fs::create_dir(&directory).expect("mkdir");
    let mut file = File::create(directory.join("file")).expect("create");
    file.write_all(&vec![number; LENGTH]).and_then(|()| file.sync_all()).expect("write");
}

/// The numbers of the files that a new mount reads correctly.
fn readable(host: &Node) -> Vec<u8> {
    let laptop = Laptop::mount(host, "reader");
    let read = |number: u8| fs::read(laptop.point.path().join(format!("{number}/file")));
    (0..8).filter(|number| read(*number).is_ok_and(|bytes| bytes == vec![*number; LENGTH])).collect()
}

#[test]
fn the_runbook_recovers_several_groups() {
    if !can_mount("the_runbook_recovers_several_groups") {
        return;
    }
    let mut book = Runbook::start();
    book.follow(Step::BackUp, 0);
    // The recovering host lags, so only the other's file has the last changes.
    book.follow(Step::Save, 0);
    let laptop = Laptop::mount(&book.nodes[1], "writer");
    (0..4).for_each(|number| write(&laptop, number));
    drop(laptop);
    book.nodes[2].servers.truncate(1);
    book.follow(Step::Save, 1);
    assert!(book.follow(Step::Recover, 0).contains("node2.replicas"));
    book.nodes[0].expect(1, &["`mooseng cluster confirm`"]);
    (1..3).for_each(|host| drop(book.follow(Step::Start, host)));
    book.nodes[0].expect(1, &["3 of 3 voters", "`mooseng cluster confirm`"]);
    // A second loss, before the first recovery is confirmed.
    write(&Laptop::mount(&book.nodes[1], "second"), 4);
    book.nodes[2].servers.truncate(1);
    (0..2).for_each(|host| drop(book.follow(Step::SaveAgain, host)));
    book.follow(Step::RecoverAgain, 0);
    book.nodes[0].expect(1, &["3 of 3 alive", "node3 has no replica"]);
    assert_eq!(book.nodes[0].hosts()[2]["state"], "degraded");
    (1..3).for_each(|host| drop(book.follow(Step::Start, host)));
    book.nodes[0].expect(1, &["3 of 3 voters", "`mooseng cluster confirm`"]);
    book.follow(Step::Confirm, 0);
    book.nodes[2].expect(0, &["3 of 3 voters", "2 backups are"]);
    assert_eq!(readable(&book.nodes[2]), [0, 1, 2, 3, 4]);
}

#[test]
fn the_runbook_restores_the_right_backup_after_a_wrong_one_and_revokes_again() {
    if !can_mount("the_runbook_restores_the_right_backup_after_a_wrong_one_and_revokes_again") {
        return;
    }
    let mut book = Runbook::start();
    let [backup, older, newer, anna] = ["mooseng.backup", "older", "newer", "anna.pem"]
        .map(|name| format!("{}/{name}", book.backups.as_str()));
    let token = token_in(&book.nodes[0].run(&["token", "create", "operator/anna"]));
    book.nodes[0].run(&["token", "redeem", &token, "--out", &anna]);
    let as_anna =
        |node: &Node| node.output(&["debug", "ns", "ls", "/", "--credential", &anna, "--timeout", "5s"]);
    stdout(as_anna(&book.nodes[0]));
    book.nodes[0].run(&["export", "create", "stolen", "/", "rw"]);
    let laptop = Laptop::mount(&book.nodes[0], "writer");
    for (number, file) in [(0, &older), (1, &newer)] {
        write(&laptop, number);
        book.nodes[0].run(&["backup", "create", file]);
        fs::remove_dir_all(laptop.point.path().join(number.to_string())).expect("rm");
    }
    drop(laptop);
    book.nodes[0].run(&["export", "rm", "stolen"]);
    book.nodes[0].run(&["security", "credential", "revoke", "operator/anna", "--yes"]);
    book.nodes[2].servers.clear();
    book.nodes[0].run(&["host", "rm", "node3", "--force", "--wait", "--yes"]);
    let stored =
        || book.shell(1, "grep -r --include=revocations host-3 /var/lib/").output().expect("sh starts");
    wait_for("a chunk server stores the revocations", stored, |output| output.status.success());

    for (number, file) in [(0, &older), (1, &newer)] {
        fs::copy(file, &backup).expect("cp");
        assert!(book.restore().contains("operator/anna"));
        let first = &book.nodes[0];
        let is_revoked = |listed: &String| !listed.contains("anna") && !listed.contains("host-3");
        wait_for("they are revoked again", || first.run(&["security", "credential", "ls"]), is_revoked);
        let is_revoked = |listed: &String| listed.contains("writer") && !listed.contains("stolen");
        wait_for("the export is revoked again", || first.run(&["export", "ls"]), is_revoked);
        assert!(failure(as_anna(first)).1.contains("was removed"));
        assert!(failure(first.output(&["backup", "create", &newer])).1.contains("not confirmed yet"));
        assert!(failure(first.output(&["disk", "rm", "103", "--yes"])).1.contains("cluster confirm"));
        assert!(
            failure(first.output(&["disk", "rm", "103", "--force", "--yes"])).1.contains("cluster confirm")
        );
        wait_for(
            "fsck is clean",
            || first.output(&["cluster", "fsck", "--timeout", "2s"]),
            |output| output.status.success(),
        );
        assert_eq!(readable(first), [number]);
    }
    book.follow(Step::Confirm, 0);
    let first = &book.nodes[0];
    wait_for(
        "103 is retired",
        || first.output(&["disk", "rm", "103", "--yes"]),
        |output| output.status.success(),
    );
    wait_for("the dead host has left", || first.run(&["host", "ls"]), |hosts| !hosts.contains("node3"));
}
