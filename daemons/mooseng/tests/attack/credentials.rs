//! Commands with a credential that is missing, unreadable, damaged, expired, foreign or of the wrong role.

use super::{issue, validity};
use crate::Cluster;
use crate::binary::{failure, mooseng};
use crate::support::TempDir;
use mooseng::credentials::{load, save, save_with_servers};
use mooseng_core::env::Authority;
use mooseng_core::id::ClusterId;
use mooseng_machine::X509;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

pub(super) fn commands_explain_a_bad_credential(cluster: &Cluster) {
    let (directory, point, servers) = (TempDir::fresh(), TempDir::fresh(), cluster.addresses());
    let path = |name: &str| directory.path().join(name);
    let other = X509.create_authority(ClusterId(7), validity(-1)).expect("a CA");
    save(&path("expired"), &cluster.issue("operator/old", -100)).expect("save");
    save(&path("foreign"), &issue(&other, "operator/admin", -1)).expect("save");
    save(&path("forged"), &cluster.forge("operator/admin")).expect("save");
    save(&path("reader"), &cluster.issue("reader/grafana", -1)).expect("save");
    std::fs::write(path("damaged"), "text").expect("write");
    let mut commands = vec![(vec!["status"], 3), (vec!["debug", "ns", "ls", "/"], 1)];
    if crate::mount::can_mount("a mount with a bad credential") {
        commands.push((vec!["mount", point.as_str()], 1));
    }
    let run = |command: &[&str], file: &str| {
        mooseng(command)
            .args(["--metadata", &servers, "--credential"])
            .arg(path(file))
            .output()
            .expect("the binary starts")
    };
    for (command, exit_code) in &commands {
        for (file, reason) in [
            ("missing", ": does not exist; "),
            ("damaged", ": has no certificate or no key in PEM format; "),
            ("expired", ": the credential of operator/old expired at "),
            ("foreign", ": the server belongs to another cluster; "),
            ("forged", ": the server does not trust the credential of operator/admin; "),
        ] {
            let (code, text) = failure(run(command, file));
            assert_eq!((code, text.lines().count()), (Some(*exit_code), 1), "{command:?}, {file}: {text}");
            assert!(
                text.starts_with("mooseng: credential: ") && text.contains(reason),
                "{command:?}: {text}"
            );
        }
    }
    for (command, _) in &commands[1..] {
        let (code, text) = failure(run(command, "reader"));
        assert!(code == Some(1) && text.contains("reader/grafana may not do this; "), "{command:?}: {text}");
    }
    let status = run(&["status", "--verbose"], "reader");
    assert!(
        status.stderr.is_empty() && !String::from_utf8_lossy(&status.stdout).contains("may not"),
        "{status:?}"
    );
    up_does_not_replace_the_selected_credential(cluster, &commands, &path("foreign"));
    another_user_cannot_use_the_operators_credential(cluster, &directory);
}

/// The directory of the variable belongs to another cluster, whose addresses `up` serves now.
fn up_does_not_replace_the_selected_credential(
    cluster: &Cluster,
    commands: &[(Vec<&str>, i32)],
    foreign: &Path,
) {
    let (directory, servers) = (TempDir::fresh(), cluster.addresses());
    let path = |name: &str| directory.path().join(name);
    let expect = |reason: &str| {
        for (command, exit_code) in commands {
            let mut command = command.clone();
            if command[0] == "mount" {
                command.splice(1..1, ["--background", "--state", directory.as_str(), "mooseng:/"]);
            }
            let output = mooseng(&command).env("MOOSENG_CREDENTIALS", directory.path()).output();
            let (code, text) = failure(output.expect("the binary starts"));
            assert!(code == Some(*exit_code) && text.contains(reason), "{command:?}: {code:?}, {text}");
        }
    };
    let settings = format!("[client]\nmetadata = '{servers}'\n[mount]\nmetadata = '{servers}'\n");
    std::fs::write(path("host.toml"), settings).expect("write");
    expect(".pem: does not exist; ");
    let foreign = load(foreign).expect("load");
    save(&path("operator.pem"), &foreign).expect("save");
    expect("the server belongs to another cluster");
    std::fs::remove_file(path("host.toml")).expect("rm");
    save_with_servers(&path("operator.pem"), &foreign, &cluster.servers()).expect("save");
    expect("the server belongs to another cluster");
}

fn another_user_cannot_use_the_operators_credential(cluster: &Cluster, directory: &TempDir) {
    let file = cluster.directory().join("credentials/operator.pem");
    assert_eq!(std::fs::metadata(file).expect("stat").permissions().mode() & 0o777, 0o600);
    if !rustix::process::geteuid().is_root() {
        return crate::support::leave_out("commands of another user", "not root");
    }
    // That user may be unable to reach the build directory.
    let (binary, copy) = (crate::binary::path(), directory.path().join("mooseng"));
    assert!(Command::new("install").arg(binary).arg(&copy).status().expect("install").success());
    let mut command = Command::new(copy);
    command
        .args(["debug", "ns", "mkdir", "/stolen", "--metadata", &cluster.addresses()])
        .uid(65_534)
        .gid(65_534);
    let (code, text) = failure(command.output().expect("the binary starts"));
    assert!(code == Some(1) && text.contains("operator.pem: permission denied; "), "{text}");
}
