//! Other local users can neither read nor change the files of a cluster.

use crate::support::{KillOnDrop, TempDir, wait_until};
use crate::{Cluster, binary, chunk_port, free_port};
use std::process::{Command, Stdio};

fn start_without_umask(directory: TempDir, port: u32) -> Cluster {
    let mut up = Command::new("sh");
    up.args(["-c", r#"umask 0; exec "$@""#, "sh", &binary::path(), "up", "--chunks", "2", "--mount", "none"]);
    up.args(["--port", &port.to_string(), "--chunk-port", &chunk_port(port).to_string()]);
    up.arg("--data").arg(directory.path()).stdout(Stdio::null());
    let cluster = Cluster { up: KillOnDrop(up.spawn().expect("the binary starts")), directory, port };
    wait_until("all servers run", || {
        let status = cluster.status_text();
        status.contains("3 of 3 voters") && status.contains("2 of 2 alive")
    });
    cluster
}

fn shell(directory: &TempDir, script: &str) -> String {
    binary::stdout(
        Command::new("sh").args(["-ec", script]).current_dir(directory.path()).output().expect("sh"),
    )
}

#[test]
fn servers_protect_their_files_whatever_the_umask_is() {
    let port = free_port();
    let cluster = start_without_umask(TempDir::fresh(), port);
    cluster.run_ok(&["backup", "create", &format!("{}/backup", cluster.directory.as_str())]);
    let directory = cluster.stop();
    assert_eq!(shell(&directory, "find * -perm /022; find meta-* chunk-* credentials backup -perm /077"), "");

    // As after a copy to a new disk.
    shell(&directory, "chmod -R go+rX meta-*/ chunk-*/");
    let directory = start_without_umask(directory, port).stop();
    assert_eq!(shell(&directory, "find meta-*/* chunk-*/* -maxdepth 0 -perm /077"), "");
}
