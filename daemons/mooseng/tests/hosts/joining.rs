//! Clusters that `cluster init` and `host join` build, as docs/manual/hosts.md describes. Each host has a root
//! directory and a loopback address of its own.

mod disasters;
mod groups;
mod rotation;
mod safety;

use crate::binary::{failure, mooseng, stdout};
use crate::support::{self, KillOnDrop, TempDir, wait_for, wait_until};
use mooseng::credentials;
use mooseng_core::env::{Address, Authority};
use mooseng_core::identity::Principal;
use mooseng_core::time::WallTime;
use mooseng_machine::RealEnv;
use mooseng_meta_server::{CertificateConfig, Founding};
use mooseng_meta_state::hosts::NewHost;
use mooseng_net::hosts::to_hex;
use mooseng_storage::JournalConfig;
use serde_json::Value;
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

const RACKS: [&str; 3] = ["a", "b", "c"];

struct Node {
    name: String,
    address: String,
    servers: Vec<KillOnDrop>,
    /// Further settings for its servers.
    variables: &'static [(&'static str, &'static str)],
    root: TempDir,
}

fn new_address() -> String {
    support::address().as_str().split_once(':').expect("a port").0.to_owned()
}

/// The token in a command's output.
fn token_in(output: &str) -> String {
    output.split_whitespace().find(|word| word.starts_with("mooseng1.")).expect("a token").to_owned()
}

impl Node {
    fn new(number: usize) -> Self {
        Self {
            name: format!("node{number}"),
            address: new_address(),
            servers: Vec::new(),
            variables: &[],
            root: TempDir::fresh(),
        }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.root.path().join("etc/mooseng").join(name)
    }

    fn log(&self) -> String {
        fs::read_to_string(self.root.path().join("log")).unwrap_or_default()
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = mooseng(arguments);
        command.env("MOOSENG_CREDENTIALS", self.file("")).env("MOOSENG_CLIENT_TIMEOUT", "1m");
        command.env("MOOSENG_META_JOURNAL_SEGMENT", "1MiB").env("MOOSENG_CHUNK_SEGMENT", "1MiB");
        command
    }

    fn output(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().expect("the binary starts")
    }

    fn run(&self, arguments: &[&str]) -> String {
        stdout(self.output(arguments))
    }

    /// `cluster init` or `host join`.
    fn setup(&self, arguments: &[&str]) -> Command {
        self.command(
            &[arguments, &["--root", self.root.as_str(), "--name", &self.name, "--address", &self.address]]
                .concat(),
        )
    }

    fn refusal(&self, arguments: &[&str]) -> String {
        let (code, line) = failure(self.setup(arguments).output().expect("the binary starts"));
        assert_eq!((code, line.lines().count()), (Some(1), 1), "{line}");
        line
    }

    /// Runs a command with `--wait`, and starts each server that it names. Returns its other lines.
    fn complete(&mut self, mut command: Command) -> String {
        let mut process =
            KillOnDrop(command.arg("--wait").stdout(Stdio::piped()).spawn().expect("the binary starts"));
        let mut others = Vec::new();
        for line in BufReader::new(process.0.stdout.take().expect("piped")).lines().map_while(Result::ok) {
            match line.strip_prefix("  mooseng ") {
                Some(server) => self.spawn(&server.split(' ').collect::<Vec<_>>()),
                None if line.starts_with("systemd does not") => {}
                None => others.push(line),
            }
        }
        assert!(process.0.wait().expect("wait").success(), "{others:?}");
        others.join("\n")
    }

    fn join(&mut self, token: &str, rack: &str) -> String {
        let file = self.root.path().join("token");
        fs::write(&file, token).expect("write");
        self.complete(self.setup(&["host", "join", &format!("@{}", file.display()), "--rack", rack]))
    }

    fn spawn(&mut self, arguments: &[&str]) {
        let log = fs::File::options().create(true).append(true).open(self.root.path().join("log"));
        let server =
            self.command(arguments).envs(self.variables.iter().copied()).stderr(log.expect("open")).spawn();
        self.servers.push(KillOnDrop(server.expect("the binary starts")));
    }

    fn start(&mut self) {
        for (role, file) in [("meta", "host.toml"), ("chunk", "chunk.toml")] {
            self.spawn(&["server", role, "--config", self.file(file).to_str().expect("UTF-8")]);
        }
    }

    fn expect_revoked(&self) {
        let status = || self.output(&["status", "--timeout", "5s"]);
        wait_for("the credential is refused", status, |output| {
            output.status.code() == Some(3)
                && String::from_utf8_lossy(&output.stderr).contains("was removed from the cluster")
        });
    }

    /// Waits until `status` has this exit code and these phrases.
    fn expect(&self, code: i32, phrases: &[&str]) {
        let status = || {
            let output = self.output(&["status", "--timeout", "5s"]);
            let text =
                String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ");
            (output.status.code(), text, String::from_utf8_lossy(&output.stderr).into_owned())
        };
        wait_for(&format!("`status` says {phrases:?}"), status, |(found, text, _)| {
            *found == Some(code) && phrases.iter().all(|phrase| text.contains(phrase))
        });
    }

    fn hosts(&self) -> Value {
        crate::binary::list_in(self.run(&["host", "ls", "--json"]), "hosts").into()
    }

    /// Waits until five hosts vote, at most two in a rack. Returns their numbers in the racks a, b and c.
    ///
    /// The leader promotes the standbys that are ready at that moment, so the numbers differ between runs.
    fn wait_for_spread_voters(&self) -> [Vec<usize>; 3] {
        let votes = |host: &&Value| host["metadata"] == "voter" || host["metadata"] == "leader";
        let number = |host: &Value| host["number"].as_u64().expect("a number") as usize;
        let racks = || {
            let hosts = self.hosts();
            let voters = hosts.as_array().expect("a list").iter().filter(votes);
            RACKS.map(|rack| Vec::from_iter(voters.clone().filter(|host| host["rack"] == rack).map(number)))
        };
        wait_for("five voters are spread over the racks", racks, |racks| {
            racks.concat().len() == 5 && racks.iter().all(|rack| rack.len() <= 2)
        })
    }

    /// Joins in place of the host `old`, and waits until that is removed. `host join` itself waits only briefly.
    fn replace(&mut self, old: &str, token: &str, rack: &str) -> String {
        let printed = self.join(token, rack);
        let is_listed = || self.run(&["host", "ls"]).contains(old);
        if printed.contains(&format!("{old} is leaving: ")) {
            wait_until("the old host is removed", || !is_listed());
        } else {
            assert!(printed.ends_with(&format!("{old} is no longer admitted")) && !is_listed(), "{printed}");
        }
        printed
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("log of {}:\n{}", self.name, self.log());
        }
    }
}

/// Builds a cluster in the racks a, b and c. Also returns the token, which is used up.
fn build(count: usize) -> (Vec<Node>, String) {
    let mut nodes: Vec<Node> = (1..=count).map(Node::new).collect();
    let init = nodes[0].setup(&["cluster", "init", "--rack", "a", "--uses", &(count - 1).to_string()]);
    let printed = nodes[0].complete(init);
    assert!(
        printed.contains(" created; this host runs metadata server 1 and chunk server 101\nback up /"),
        "{printed}"
    );
    let token = token_in(&printed);
    for (index, node) in nodes.iter_mut().enumerate().skip(1) {
        let (number, printed) = (index + 1, node.join(&token, RACKS[index % 3]));
        assert_eq!(
            printed,
            format!("joined as node{number}: metadata server {number}, chunk server 10{number}")
        );
    }
    (nodes, token)
}

/// Builds a cluster of three hosts that takes a server for lost after 5 s.
fn build_three_impatient() -> Vec<Node> {
    let (mut nodes, _) = build(3);
    nodes[0].expect(0, &["3 of 3 voters"]);
    for node in &mut nodes {
        node.servers.clear();
        node.variables = &[("MOOSENG_META_LOST_AFTER", "5s")];
        node.start();
    }
    nodes[0].expect(0, &["3 of 3 voters", "3 of 3 alive"]);
    nodes
}

#[test]
fn seven_hosts_join_and_a_dead_one_is_replaced_while_the_first_is_down() {
    let (mut nodes, _) = build(7);
    let racks = nodes[0].wait_for_spread_voters();
    let dead = racks[1][0];
    let name = format!("node{dead}");
    nodes[0].expect(0, &["5 of 5 voters available, node", "2 more may fail", "7 of 7 alive"]);
    nodes[6].run(&["debug", "ns", "mkdir", "/before"]);
    // Otherwise a standby would take the vote on a slow machine.
    nodes[6].run_when_safe(&["host", "maintenance", &name, "1h"]);
    nodes[dead - 1].servers.clear();
    let remedy = format!("run `mooseng host replace {name}`");
    nodes[0].expect(1, &["4 of 5 voters", &format!("{name} has not answered for "), &remedy]);
    nodes[0].servers.clear();
    let token = token_in(&nodes[2].run(&["host", "replace", &name]));
    let mut new = Node::new(8);
    let printed = new.replace(&name, &token, "b");
    let staying = (1..=7).filter(|number| *number != dead && racks.concat().contains(number));
    let staying = staying.map(|number| number.to_string()).collect::<Vec<_>>().join(", ");
    let expected = format!(
        "joined as node8: metadata server 8, chunk server 108\n\
         metadata server 8 votes in place of {dead}; voters are {staying}, 8; {name} is "
    );
    assert!(printed.starts_with(&expected), "{printed}\nthe voters were {racks:?}");
    // The first host was configured with no address but its own.
    assert_eq!(nodes[0].run(&["debug", "ns", "ls", "/"]).trim(), "before");
    fs::remove_dir_all(nodes[0].root.path().join("var/lib/mooseng/meta/journal")).expect("rm");
    nodes[0].start();
    nodes[dead - 1].start();
    new.expect(0, &["5 of 5 voters", "7 of 7 alive"]);
    wait_for(
        "the old host learns why it is refused",
        || nodes[dead - 1].log(),
        |log| log.contains("was removed from the cluster"),
    );
    assert!(!nodes[dead - 1].output(&["debug", "ns", "mkdir", "/after", "--timeout", "1s"]).status.success());

    let leaving = format!("node{}", racks[2][0]);
    assert_eq!(
        new.run(&["host", "rm", &leaving, "--wait", "--yes"]),
        format!("{leaving} is no longer admitted; stop its servers if they still run\n")
    );
    new.expect(0, &["5 of 5 voters", "6 of 6 alive"]);
    // This needs the vote of the other host in rack c.
    new.wait_for_spread_voters();
}

#[test]
fn a_cluster_of_three_grows_and_refuses_mistakes() {
    let (mut nodes, spent) = build(3);
    nodes[0].expect(0, &["3 of 3 voters"]);
    for name in ["master.key", "operator.pem", "meta-1.pem", "chunk/chunk-101.pem"] {
        assert_eq!(
            fs::metadata(nodes[0].file(name)).expect("stat").permissions().mode() & 0o777,
            0o600,
            "{name}"
        );
    }
    assert!(nodes[0].refusal(&["cluster", "init"]).contains("this host is node1 of cluster "));
    assert!(
        failure(nodes[0].output(&["host", "rm", "node3", "--yes"]))
            .1
            .contains("only one metadata server would vote")
    );

    let (mut fourth, revoked) =
        (Node::new(4), token_in(&nodes[1].run(&["token", "create", "host", "--with-metadata"])));
    assert!(nodes[1].run(&["token", "ls"]).contains("hosts, with metadata"));
    assert!(failure(nodes[1].output(&["token", "create", "host", "--uses", "5"])).1.contains("for one role"));
    let token = token_in(&nodes[1].run(&["token", "create", "host", "--chunks-only"]));
    let for_reader = token_in(&nodes[1].run(&["token", "create", "reader/grafana"]));
    nodes[1].run(&["token", "rm", &revoked]);
    for (token, why) in
        [(&spent, "is used up"), (&revoked, "is unknown, revoked"), (&for_reader, "token redeem")]
    {
        let line = fourth.refusal(&["host", "join", token]);
        assert!(line.contains(why), "{line}");
    }
    assert!(nodes[2].refusal(&["host", "join", &token]).contains("is not for this host"));
    assert!(nodes[2].refusal(&["host", "join", &spent]).contains("has joined already, as node3"));
    assert!(nodes[2].refusal(&["host", "join", &token, "--rack", "z"]).contains("host.toml"));
    wrong_directories_are_refused(&fourth, &token);
    // This attempt uses the token, and then cannot create its directory.
    fs::write(fourth.root.path().join("var"), "").expect("write");
    assert!(fourth.refusal(&["host", "join", &token]).contains("is not a directory"));
    fs::remove_file(fourth.root.path().join("var")).expect("rm");
    assert_eq!(fourth.join(&token, "a"), "joined as node4: chunk server 104");
    assert!(
        !fourth.file("master.key").exists() && !fourth.output(&["debug", "ns", "ls", "/"]).status.success()
    );
    disks_are_added_and_retired(&mut fourth, &nodes[0]);

    let laptop = Node::new(5);
    stdout(laptop.command(&["token", "redeem", "env:T"]).env("T", &for_reader).output().expect("it starts"));
    laptop.expect(0, &[]);
    let (_, line) = failure(nodes[0].output(&["security", "credential", "revoke", "reader/grafna", "--yes"]));
    assert!(line.contains("no token for reader/grafna is recorded"), "{line}");
    nodes[0].run(&["security", "credential", "revoke", "reader/outside", "--force", "--yes"]);
    nodes[0].run(&["security", "credential", "revoke", "reader/grafana", "--yes"]);
    laptop.expect_revoked();

    // One host loses its credentials, and comes back at another address.
    let (third, address) = (&mut nodes[2], new_address());
    third.servers.clear();
    for name in ["operator.pem", "meta-3.pem", "chunk/chunk-103.pem"] {
        fs::remove_file(third.file(name)).expect("rm");
    }
    for path in ["host.toml", "chunk.toml"].map(|name| third.file(name)) {
        let text = fs::read_to_string(&path).expect("read");
        let listen = |address: &str| format!("listen = \"{address}:");
        fs::write(&path, text.replace(&listen(&third.address), &listen(&address))).expect("write");
    }
    let token = token_in(&nodes[0].run(&["token", "create", "host", "--for", "node3"]));
    assert_eq!(nodes[2].join(&token, "c"), "joined as node3: metadata server 3, chunk server 103");
    wait_for("the new address is committed", || nodes[0].hosts(), |hosts| hosts[2]["address"] == *address);
    nodes[1].expect(0, &["3 of 3 voters", "5 of 5 alive"]);
}

fn disks_are_added_and_retired(fourth: &mut Node, admin: &Node) {
    let disk = format!("{}/second", fourth.root.as_str());
    let mut add = fourth.command(&["disk", "add", &disk, "--root", fourth.root.as_str()]);
    assert!(failure(add.output().expect("the binary starts")).1.contains("not confirmed"));
    add.arg("--yes");
    assert_eq!(fourth.complete(add), "disk second of node4 has number 1001");
    assert_eq!(fourth.servers.len(), 1, "the running server takes the disk");
    a_missing_disk_fails_alone_and_returns(fourth, &disk);
    // The server never sees this disk.
    fourth.servers.clear();
    let unused = format!("{}/unused", fourth.root.as_str());
    fourth.run(&["disk", "add", &unused, "--yes", "--root", fourth.root.as_str()]);
    fs::remove_file(fourth.file("disks/unused.toml")).expect("rm");
    fourth.spawn(&["server", "chunk", "--config", fourth.file("chunk.toml").to_str().expect("UTF-8")]);
    fourth.expect(1, &["1002 of node4 has never registered", "`mooseng disk rm 1002 --force`"]);
    assert!(failure(admin.output(&["disk", "rm", "1002", "--yes"])).1.contains("use --force"));
    admin.run(&["disk", "rm", "1002", "--force", "--yes"]);
    fourth.expect(0, &["3 of 3 voters", "5 of 5 alive"]);
}

fn a_missing_disk_fails_alone_and_returns(node: &Node, disk: &str) {
    let states = || {
        let disks = crate::binary::list_in(node.run(&["disk", "ls", "--json"]), "disks");
        let own = disks.iter().filter(|disk| disk["host"] == *node.name);
        Vec::from_iter(own.map(|disk| disk["state"].clone()))
    };
    let moved = format!("{disk}.moved");
    fs::rename(disk, &moved).expect("mv");
    fs::create_dir(disk).expect("mkdir");
    wait_for("only the missing disk fails", states, |states| *states == ["alive", "failed"]);
    fs::rename(&moved, disk).expect("nothing was written to the empty directory");
    node.run(&["disk", "add", disk, "--root", node.root.as_str()]);
    wait_for("the disk returns", states, |states| *states == ["alive", "alive"]);
}

fn wrong_directories_are_refused(node: &Node, token: &str) {
    let home = TempDir::fresh();
    fs::write(home.path().join("thesis"), "").expect("write");
    let keep = ["host", "join", token, "--keep-data", "--yes", "--meta-data", home.as_str()];
    assert!(node.refusal(&keep).contains("is not empty"));
    let typo = format!("{}/typo", home.as_str());
    assert!(node.refusal(&["host", "join", token, "--disk", &typo]).contains("not confirmed"));
}

#[test]
fn an_interrupted_init_starts_over_and_deletes_nothing_else() {
    let node = Node::new(1);
    let (meta, obstacle) = (node.root.path().join("var/lib/mooseng/meta"), node.root.path().join("file"));
    fs::create_dir_all(meta.join("journal")).expect("mkdir");
    assert!(node.refusal(&["cluster", "init"]).contains("meta: is not empty"));
    fs::remove_dir(meta.join("journal")).expect("the directory is still there");
    fs::write(&obstacle, "").expect("write");
    let disk = format!("{}/disk", obstacle.display());
    assert!(node.refusal(&["cluster", "init", "--disk", &disk, "--yes"]).contains("is not a directory"));
    assert!(meta.join("identity").exists() && !node.file("host.toml").exists());
    // Another disk is mounted at that path for a while.
    let covered = meta.with_file_name("covered");
    fs::rename(&meta, &covered).expect("mv");
    fs::create_dir_all(meta.join("journal")).expect("mkdir");
    assert!(node.refusal(&["cluster", "init"]).contains("meta: is not empty"));
    fs::remove_dir(meta.join("journal")).expect("the directory is still there");
    fs::rename(&covered, &meta).expect("mv");
    let printed = stdout(node.setup(&["cluster", "init", "--no-disk"]).output().expect("the binary starts"));
    assert!(printed.contains("this host runs metadata server 1\n"), "{printed}");
    fs::remove_file(node.file("host.toml")).expect("rm");
    assert!(node.refusal(&["cluster", "init"]).contains("master.key: exists"));
    assert!(meta.join("identity").exists());
}

#[test]
fn old_certificates_are_renewed_without_a_restart() {
    let mut node = Node::new(1);
    let (data, listen) = (node.root.path().join("meta"), format!("{}:9421", node.address));
    let names = ["meta-1.pem", "host.pem", "operator.pem"];
    fs::create_dir(&data).expect("mkdir");
    let began = support::runtime().block_on(async {
        let env = RealEnv::start(&data).expect("an Env");
        let mut founding =
            Founding::new(&env, Default::default(), CertificateConfig::default(), 1).expect("a CA");
        let host = NewHost {
            name: "old".into(),
            rack: "a".into(),
            address: node.address.as_str().into(),
            number: None,
        };
        let (number, host) = founding.add_host(&host, Some(Address::new(listen.as_str()))).expect("a host");
        let journal = JournalConfig { segment_bytes: 1 << 20, ..JournalConfig::default() };
        founding.write(env.handle(), number, journal).await.expect("a replica");
        let began = WallTime(env.clock().wall().0 - 31 * 86_400 * 1_000_000_000);
        let principals = [Principal::meta(number), host, "operator/anna".parse().expect("a principal")];
        for (name, principal) in names.into_iter().zip(principals) {
            let claims = CertificateConfig::default().claims(principal, began, &mut env.rng("serial", 0));
            let credential = env.authority().issue(&founding.authority, &claims).expect("a credential");
            credentials::save_with_servers(&node.file(name), &credential, &[Address::new(listen.as_str())])
                .expect("save");
        }
        fs::write(node.file("master.key"), to_hex(&founding.master_key.0)).expect("write");
        began
    });
    let [data, key, host] =
        [data, node.file("master.key"), node.file("host.pem")].map(|path| path.display().to_string());
    node.spawn(&[
        "server",
        "meta",
        "--server",
        "1",
        "--data",
        &data,
        "--listen",
        &listen,
        "--master-key",
        &key,
        "--host-credential",
        &host,
    ]);
    let starts = || {
        node.output(&["status"]);
        names.map(|name| {
            let credential = credentials::load(&node.file(name)).expect("a credential");
            mooseng_machine::X509.read(&credential.certificate).expect("a certificate").validity.not_before
        })
    };
    wait_for("all certificates are renewed", starts, |starts| starts.iter().all(|start| *start > began));
    node.run(&["debug", "ns", "mkdir", "/renewed"]);
}
