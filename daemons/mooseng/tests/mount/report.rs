//! `mooseng debug report`: what its archive has, and what it must not have.

use super::{ExtraMount, Mounted, pause, resume};
use crate::binary::{failure, run, stdout};
use crate::support::{TempDir, wait_for, wait_until};
use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::process::Command;

/// Is in every name of the test.
const MARK: &str = "payroll";

/// The texts of a report, by the last part of their paths.
fn report(mounted: &Mounted, options: &[&str]) -> BTreeMap<String, String> {
    let directory = TempDir::fresh();
    let archive = format!("{}/report.tar.gz", directory.as_str());
    let servers = mounted.cluster.addresses();
    let command =
        [&["debug", "report", &archive, "--metadata", &servers, "--timeout", "5s"], options].concat();
    stdout(run(&command));
    assert!(failure(run(&command)).1.contains("name a new file"));
    let names =
        stdout(Command::new("tar").args(["xvzf", &archive, "-C", directory.as_str()]).output().expect("tar"));
    let read = |path: &str| fs::read_to_string(directory.path().join(path)).expect("read");
    names.lines().map(|path| (path.rsplit('/').next().expect("a name").to_owned(), read(path))).collect()
}

/// Repeats the report until each of these files has its text: on a busy machine, a server may answer too late.
fn expect(mounted: &Mounted, options: &[&str], expected: &[(&str, &str)], forbidden: &[&str]) {
    let missing = || {
        let texts = report(mounted, options);
        for (name, text) in &texts {
            assert_eq!(forbidden.iter().find(|word| text.contains(**word)), None, "{name}:\n{text}");
        }
        let is_missing =
            |(name, part): &&(&str, &str)| !texts.get(*name).is_some_and(|text| text.contains(part));
        Vec::from_iter(expected.iter().filter(is_missing))
    };
    wait_for("the report is complete", missing, Vec::is_empty);
}

/// Makes a mount drop buffered data. It logs the path, and reports an event.
fn fail_write_back(mounted: &Mounted, point: &str, log: &str) {
    let path = mounted.cluster.directory().join(log);
    wait_until("the mount logs the path", || {
        let script = format!(
            "dd if=/dev/zero of='{point}/{MARK}/a \"{MARK}: {MARK}' bs=1M count=2 conv=fsync || true"
        );
        mounted.shell(&script);
        fs::read_to_string(&path).expect("read").contains(MARK)
    });
}

#[test]
fn a_report_has_all_servers_but_no_secret_and_no_name() {
    let Some(mounted) = Mounted::start("a_report_has_all_servers_but_no_secret_and_no_name") else { return };
    let cluster = &mounted.cluster;
    let data = cluster.directory().display();
    mounted.shell(&format!("mkdir {MARK}"));
    cluster.run_ok(&["quota", "set", &format!("/{MARK}"), "--bytes", "1KiB"]);
    fail_write_back(&mounted, mounted.point.as_str(), "mount.log");
    let json = ExtraMount::start(
        cluster,
        &["--log-format", "json", "--log-file", &format!("{data}/mount.json.log")],
    );
    fail_write_back(&mounted, json.point.as_str(), "mount.json.log");
    drop(json);

    let granted = cluster.run_ok(&["export", "create", "laptop", &format!("/{MARK}")]);
    let token = granted.split_whitespace().find(|word| word.starts_with("mooseng1.")).expect("a token");
    let keys = mounted.shell(&format!("cat {data}/credentials/*.pem $(find {data} -name master.key)"));
    let mut log = fs::File::options().append(true).open(format!("{data}/meta-1.log")).expect("open");
    log.write_all(format!("pasted: {token}\n{keys}\n").as_bytes()).expect("write");
    let mut secrets =
        Vec::from_iter(keys.lines().filter(|line| line.len() >= 64 && !line.contains([' ', ':'])));
    secrets.push(token.split(['.', '@']).nth(2).expect("a secret"));
    expect(&mounted, &["--file-names"], &[("mount.log", MARK), ("mount.json.log", MARK)], &secrets);

    secrets.push(MARK);
    let always = [
        ("system.txt", "Linux version"),
        ("meta-1.toml", "session-lifetime"),
        ("meta-1.metrics", "mooseng_"),
        ("meta-1.log", "pasted: [removed]"),
        ("meta-3.log", "metadata server 3 starts at"),
        ("chunk-101.metrics", "mooseng_"),
        ("chunk-102.log", "chunk server 102 starts at"),
        ("mount.log", "[removed] (inode "),
        ("mount.json.log", "write_back_failed"),
        ("events.log", "write-back failed"),
    ];
    let with_quorum =
        [("settings.json", "repair.rate"), ("sessions.json", "mount"), ("status.txt", "leader")];
    expect(&mounted, &[], &[&always[..], &with_quorum].concat(), &secrets);

    let down = [cluster.process(2), cluster.process(3), cluster.chunk_process(102)]
        .map(|one| one.expect("a process"));
    pause(&down);
    let silent = format!("missing: the server at {}", cluster.servers()[2]);
    expect(
        &mounted,
        &[],
        &[&always[..], &[("README.txt", &silent), ("status.txt", "ERROR")]].concat(),
        &secrets,
    );
    resume(&down);
    mounted.stop();
}
