//! `mooseng security ca rotate` on three hosts, of which one is off, while a mount writes.

use super::{Node, build, token_in};
use crate::binary::failure;
use crate::mount::can_mount;
use crate::support::{KillOnDrop, TempDir, wait_for};
use mooseng::credentials;
use rustix::mount::{UnmountFlags, unmount};
use serde_json::Value;
use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

/// A client with a mount from a token.
pub(super) struct Laptop {
    node: Node,
    pub(super) point: TempDir,
}

impl Laptop {
    pub(super) fn mount(host: &Node, name: &str) -> Self {
        let laptop = Self { node: Node::new(9), point: TempDir::fresh() };
        let printed = host.run(&["export", "create", name, "/", "rw", "squash=none"]);
        let token = printed.split(' ').find(|word| word.starts_with("mooseng1.")).expect("a token");
        let root = laptop.node.root.as_str();
        let log = format!("{root}/log");
        let point = laptop.point.as_str();
        laptop.node.run(&["mount", "--background", token, point, "--state", root, "--log-file", &log]);
        laptop
    }

    fn path(&self, number: u8) -> PathBuf {
        self.point.path().join(number.to_string())
    }

    /// Too large to stay in the metadata.
    fn write(&self, number: u8) {
        let mut file = fs::File::create(self.path(number)).expect("create");
        file.write_all(&[number; 200_000]).and_then(|()| file.sync_all()).expect("write");
    }
}

impl Drop for Laptop {
    fn drop(&mut self) {
        let _ = unmount(self.point.path(), UnmountFlags::DETACH);
    }
}

fn master_key(node: &Node) -> String {
    fs::read_to_string(node.file("master.key")).expect("a master key")
}

#[test]
fn a_rotation_locks_the_old_ca_out_while_a_mount_writes() {
    if !can_mount("a_rotation_locks_the_old_ca_out_while_a_mount_writes") {
        return;
    }
    let (mut nodes, _) = build(3);
    nodes[0].expect(0, &["3 of 3 voters", "3 of 3 alive"]);
    let (laptop, old_key) = (Laptop::mount(&nodes[0], "laptop"), master_key(&nodes[0]));
    let mut stolen = credentials::load(&nodes[2].file("operator.pem")).expect("a credential");
    let before = nodes[0].run(&["security", "ca", "show"]);
    assert!(before.ends_with("\nno rotation is in progress\n"), "{before}");
    nodes[2].servers.clear();

    let rotate = |arguments: &[&str]| {
        KillOnDrop(nodes[0].command(arguments).stdout(Stdio::null()).spawn().expect("the binary starts"))
    };
    let first = rotate(&["security", "ca", "rotate", "--yes"]);
    let is_held =
        |text: &String| text.contains("step 1 of 3") && text.contains("waiting for meta/3 on node3");
    wait_for("the rotation waits for node3", || nodes[1].run(&["security", "ca", "show"]), is_held);
    nodes[1].expect(1, &["the CA is being replaced, step 1 of 3"]);
    let json: Value =
        serde_json::from_str(&nodes[1].run(&["security", "ca", "show", "--json"])).expect("JSON");
    assert!(json["step"] == 1 && json["forced"] == false, "{json}");
    drop(first);
    let (mut forced, mut written) = (rotate(&["security", "ca", "rotate", "--force", "--yes"]), 0_u8);
    let write_and_ask = || {
        laptop.write(written % 16);
        written = written.saturating_add(1);
        std::thread::sleep(Duration::from_millis(200));
        forced.0.try_wait().expect("try_wait")
    };
    // Each new leader first waits 30 s, so a busy machine may need longer than `wait_for` allows.
    let end = std::iter::repeat_with(write_and_ask).take(3_000).flatten().next();
    assert!(end.is_some_and(|end| end.success()), "the rotation has ended with {end:?}");

    let after = nodes[1].run(&["security", "ca", "show"]);
    assert!(after != before && after.ends_with("\nno rotation is in progress\n"), "{after}");
    assert!(master_key(&nodes[0]) != old_key && master_key(&nodes[0]) == master_key(&nodes[1]));
    assert!(master_key(&nodes[0]).ends_with(&old_key), "older backups need the old key");
    let current = credentials::load(&laptop.node.file("mount.pem")).expect("a credential").authorities;
    assert!(current.len() == 1 && current != stolen.authorities);
    // The thief has no reason to distrust the servers.
    stolen.authorities.extend(current);
    credentials::save(&nodes[2].file("operator.pem"), &stolen).expect("save");
    let (_, line) = failure(nodes[2].output(&["debug", "ns", "ls", "/"]));
    assert!(line.contains("does not trust the credential of operator/host-3"), "{line}");

    stolen.authorities.pop();
    credentials::save(&nodes[2].file("operator.pem"), &stolen).expect("save");
    // It gets the old key from the leader, as a new host would.
    fs::remove_file(nodes[2].file("master.key")).expect("unlink");
    let token = token_in(&nodes[0].run(&["token", "create", "host", "--for", "node3"]));
    assert_eq!(nodes[2].join(&token, "c"), "joined as node3: metadata server 3, chunk server 103");
    assert_eq!(master_key(&nodes[2]), master_key(&nodes[0]));
    for node in &mut nodes {
        node.servers.clear();
        node.start();
    }
    // A restarted leader signs with the key in its file.
    nodes[2].run(&["token", "create", "host"]);
    laptop.write(16);
    for number in (0..written.min(16)).chain([16]) {
        assert!(fs::read(laptop.path(number)).expect("read") == [number; 200_000], "file {number}");
    }
    drop(laptop);
}
