//! Checks the binary's error reporting: an exit code, and one line that names the problem and the remedy.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "these tests run real processes")]

#[path = "support/binary.rs"]
mod binary;
#[path = "support/group.rs"]
mod group;
mod support;

use binary::{failure, mooseng, run, stdout};
use mooseng_core::checksum::crc32c;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};
use support::{KillOnDrop, TempDir, WAIT_MAX, wait_until};

/// Runs a command that must fail. Returns its exit code and its one error line.
fn refusal(arguments: &[&str]) -> (Option<i32>, String) {
    let mut process = mooseng(arguments);
    process.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut process = process.spawn().expect("the binary starts");
    let end = Instant::now() + WAIT_MAX;
    while process.try_wait().expect("try_wait").is_none() {
        if Instant::now() > end {
            process.kill().expect("kill");
            panic!("{arguments:?}: still running: {:?}", process.wait_with_output());
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    let Output { status, stdout, stderr } = process.wait_with_output().expect("wait");
    assert!(status.code().is_some(), "{arguments:?}: {status}");
    assert!(stdout.is_empty(), "{arguments:?} printed {:?}", String::from_utf8_lossy(&stdout));
    let stderr = String::from_utf8(stderr).expect("UTF-8");
    let last = stderr.lines().last().unwrap_or_default().to_owned();
    let startup_lines = stderr
        .lines()
        .filter(|line| line.contains(" starts at ") || line.contains(" restarted after a crash"))
        .count();
    assert_eq!(stderr.lines().count(), 1 + startup_lines, "{arguments:?}: {stderr}");
    (status.code(), last)
}

#[track_caller]
fn assert_refused(arguments: &[&str], code: i32, expected: &str) {
    let (found, line) = refusal(arguments);
    assert_eq!((found, line.as_str()), (Some(code), expected), "{arguments:?}");
}

/// Expects exit code 1 and this message.
#[track_caller]
fn assert_fails(arguments: &[&str], expected: &str) {
    assert_refused(arguments, 1, &format!("mooseng: {expected}"));
}

/// Each case is a command line that must end with exit code 2 (3 for `status`), and its message.
#[track_caller]
fn assert_usage_errors(cases: &[(&str, &str)]) {
    for (line, expected) in cases {
        let code = if line.starts_with("status ") { 3 } else { 2 };
        assert_refused(&line.split(' ').collect::<Vec<_>>(), code, &format!("mooseng: {expected}"));
    }
}

#[test]
fn missing_or_invalid_settings_are_rejected() {
    let meta = |options: &str| format!("server meta --data x --server 1 --listen a:1 {options}");
    assert_usage_errors(&[
        (
            "server meta",
            "data: not set; pass --data, set MOOSENG_META_DATA, or write `data = …` under [meta]",
        ),
        (
            "server meta --data x --server 0",
            r#"server: "0" (command line) is not a valid ID; use a server ID of 1 or more"#,
        ),
        ("up --servers 2", r#"servers: "2" (command line) is not supported; use 1, 3 or 5"#),
        (
            &meta("--journal-segment 1000000"),
            r#"journal-segment: "1000000" (command line) is not supported; use a multiple of 4096 from 1MiB to 1GiB"#,
        ),
        (
            &meta("--session-lifetime 0s"),
            r#"session-lifetime: "0s" (command line) is too small; use 1s or more"#,
        ),
        (&meta("--lost-after 1s"), r#"lost-after: "1s" (command line) is too small; use 3s or more"#),
        (
            "server chunk --data x --server 101 --listen a:1 --metadata a:2 --repair-rate 3MiB",
            r#"repair-rate: "3MiB" (command line) would nearly stop repair; use 4MiB or more"#,
        ),
        (
            "server chunk --data x --server 101 --listen a:1 --metadata a:2 --repair-share 101%",
            r#"repair-share: "101%" (command line) is out of range; use a number from 1 to 100"#,
        ),
        ("up --raft-groups 0", r#"raft-groups: "0" (command line) is not supported; use 1 to 64"#),
        ("up --raft-groups 65540", r#"raft-groups: "65540" (command line) is not supported; use 1 to 64"#),
        (
            "up --remote-directories 101",
            r#"remote-directories: "101" (command line) is not a percentage; use 0 to 100"#,
        ),
        ("up --lost-after 1s", r#"lost-after: "1s" (command line) is too small; use 3s or more"#),
        ("status --timeout 0s", r#"timeout: "0s" (command line) is too small; use 1ms or more"#),
        (
            "mount --metadata 127.0.0.1:0 /",
            r#"metadata: "127.0.0.1:0" (command line) contains an item that has port 0; use HOST:PORT, like 10.0.0.1:9421"#,
        ),
    ]);
}

/// `mooseng up` fails before it forms a cluster or starts a server.
#[test]
fn up_rejects_port_conflicts_and_bad_directories() {
    let directory = TempDir::fresh();
    let data = directory.path().join("data");
    let up = |options: &[&str]| {
        let own = ["up", "--mount", "none", "--data", data.to_str().expect("UTF-8")];
        refusal(&[&own[..], options].concat())
    };
    for (options, expected) in [
        (
            &["--port", "9431"][..],
            "chunk-port: \"9431\" (default) assigns port 9431 to both chunk server 101 and metadata server 1",
        ),
        (
            &["--grpc-port", "9430"],
            "grpc-port: \"9430\" (command line) assigns port 9431 to both gRPC of metadata server 2 and chunk \
             server 101",
        ),
        (
            &["--grpc-port", "9423", "--chunks", "0"],
            "grpc-port: \"9423\" (command line) assigns port 9423 to both gRPC of metadata server 1 and metadata \
             server 3",
        ),
    ] {
        let expected = format!("mooseng: {expected}; use port ranges that do not overlap");
        assert_eq!(up(options), (Some(2), expected));
    }
    assert!(!data.exists(), "nothing is created");
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = taken.local_addr().expect("local address").port().to_string();
    let (code, line) = up(&["--chunk-port", &port, "--chunks", "1", "--port", "9711"]);
    let expected = format!(
        "mooseng: chunk-port: port {port}, for chunk server 101, is in use; free it, or choose another \
         --chunk-port"
    );
    assert_eq!((code, line), (Some(1), expected));
    assert!(!data.join("formed").exists(), "no cluster is formed");
    let (code, line) = refusal(&["up", "--mount", "none", "--data", "/etc/passwd"]);
    assert_eq!(
        (code, line.as_str()),
        (Some(1), "mooseng: data: /etc/passwd: is not a directory; specify a directory")
    );
}

/// As with `2>&1 | head`: the message is lost, but the exit code is unchanged.
#[test]
fn closed_stderr_preserves_the_exit_code() {
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let status = mooseng(&["up", "--servers", "2"]).stderr(writer).status().expect("the binary starts");
    assert_eq!(status.code(), Some(2));
}

#[test]
fn negative_values_are_rejected() {
    let (code, line) = refusal(&["up", "--lost-after", "-1s"]);
    assert_eq!(code, Some(2));
    assert!(line.starts_with("mooseng: lost-after: \"-1s\" (command line) does not begin with"), "{line}");
    let (code, line) = refusal(&["up", "--chunks", "-1"]);
    assert_eq!(code, Some(2));
    assert!(line.starts_with("mooseng: chunks: \"-1\" (command line) is not a whole number"), "{line}");
}

/// Chunk servers register themselves, so no option lists them.
#[test]
fn invalid_chunk_server_options_are_rejected() {
    let chunk = ["server", "chunk", "--data", "x", "--server", "1", "--listen", "a:1"];
    assert_usage_errors(&[
        ("mount --chunks 1=127.0.0.1:9431 /", "unexpected argument '--chunks' found; see --help"),
        ("status --chunk-servers 127.0.0.1:9431", "unexpected argument '--chunk-servers' found; see --help"),
        (
            &chunk.join(" "),
            "metadata: not set; pass --metadata, set MOOSENG_METADATA, or write `metadata = …` under [chunk]",
        ),
        (
            &(chunk.join(" ") + " --metadata 127.0.0.1"),
            r#"metadata: "127.0.0.1" (command line) contains an item that has no port; use HOST:PORT, like 10.0.0.1:9421"#,
        ),
    ]);
    let (code, line) = refusal(&[&chunk[..], &["--metadata", "a:1", "--rack", "a\nb"]].concat());
    assert_eq!(code, Some(2), "{line}");
    assert!(line.ends_with("contains control characters; use a printable name"), "{line}");
    let long = "r".repeat(65);
    let (code, line) = refusal(&[&chunk[..], &["--metadata", "a:1", "--rack", &long]].concat());
    assert_eq!(code, Some(2), "{line}");
    assert!(
        line.starts_with("mooseng: rack: ") && line.ends_with("use a name of at most 64 bytes"),
        "{line}"
    );
}

#[test]
fn unknown_config_keys_are_rejected() {
    let directory = TempDir::fresh();
    let file = directory.path().join("mooseng.toml");
    std::fs::write(&file, "[up]\nport = 1\n\n[client]\ntimout = \"1s\"\n").expect("the file is written");
    let path = file.to_str().expect("UTF-8");
    let expected = format!(
        "mooseng: {path}: [client] has no key `timout`; use one of: metadata, timeout, region, credential, members-file"
    );
    assert_refused(&["status", "--config", path], 3, &expected);
    assert_refused(&["up", "--config", path], 2, &expected);
}

#[test]
fn invalid_config_files_are_rejected() {
    let directory = TempDir::fresh();
    let file = directory.path().join("mooseng.toml");
    let path = file.to_str().expect("UTF-8");
    let sections =
        "use [host], [meta], [chunk], [mount], [client], [up], [console], [gateway], [metalogger], [watch]";
    let kinds = "use a string, an integer, true or false, or a list of strings";
    for (text, expected) in [
        (&b"[up\n"[..], format!("{path}: line 1: unclosed table, expected `]`; correct that line")),
        (b"[upp]\nport = 1\n", format!("{path}: `upp` is not a section; {sections}")),
        (b"port = 1\n", format!("{path}: `port` is not a section; {sections}")),
        (b"[up]\nport = {a = 1}\n", format!("{path}: `port` in [up] is a table; {kinds}")),
        (
            b"[up]\nport = true\n",
            format!("port: \"true\" (in {path}) is not a whole number; use a whole number, like 3"),
        ),
        (
            b"[up]\nport = 70000\n",
            format!("port: \"70000\" (in {path}) is out of range; use a port from 1 to 65533"),
        ),
        (
            b"[up]\nport = -1\n",
            format!("port: \"-1\" (in {path}) is not a whole number; use a whole number, like 3"),
        ),
        (b"\xff\xfe[up]", format!("{path}: is not UTF-8; save it as UTF-8")),
    ] {
        std::fs::write(&file, text).expect("the file is written");
        assert_refused(&["up", "--config", path], 2, &format!("mooseng: {expected}"));
    }
    std::fs::remove_file(&file).expect("unlink");
    let folder = directory.as_str();
    assert_refused(
        &["status", "--config", folder],
        3,
        &format!("mooseng: {folder}: is a directory; specify a file"),
    );
    let expected =
        format!("mooseng: {path}: No such file or directory (os error 2); specify a readable file");
    assert_refused(&["status", "--config", path], 3, &expected);
}

#[test]
fn invalid_mount_points_are_rejected() {
    if std::fs::OpenOptions::new().read(true).write(true).open("/dev/fuse").is_err() {
        return support::leave_out("invalid_mount_points_are_rejected", "no /dev/fuse");
    }
    let directory = TempDir::fresh();
    let (none, file) = (directory.path().join("none"), directory.path().join("file"));
    std::fs::write(&file, "").expect("write");
    let (none, file) = (none.to_str().expect("UTF-8"), file.to_str().expect("UTF-8"));
    let data = directory.path().join("data");
    let up = ["up", "--data", data.to_str().expect("UTF-8"), "--mount"];
    for command in [&["mount"][..], &up] {
        let absent = format!("mooseng: mount point {none}: does not exist; mkdir -p {none}");
        assert_refused(&[command, &[none]].concat(), 1, &absent);
        let kind = format!("mooseng: mount point {file}: is not a directory; specify a directory");
        assert_refused(&[command, &[file]].concat(), 1, &kind);
    }
    assert!(!data.exists(), "nothing is created");
}

/// The error names /dev/fuse if that path is not the FUSE device.
#[test]
fn a_wrong_fuse_device_is_rejected() {
    let directory = TempDir::fresh();
    let (file, point) = (directory.path().join("file"), directory.path().join("point"));
    std::fs::write(&file, "").expect("write");
    std::fs::create_dir(&point).expect("create");
    let with_wrong_device = |command: &str| {
        let script = format!("mount --bind {} /dev/fuse && exec {command}", file.display());
        Command::new("unshare").args(["-m", "sh", "-ec", &script]).output()
    };
    if !with_wrong_device("true").is_ok_and(|output| output.status.success()) {
        return support::leave_out("a_wrong_fuse_device_is_rejected", "cannot mount, or no /dev/fuse");
    }
    let mount = format!("{} mount {}", binary::path(), point.display());
    let (code, line) = failure(with_wrong_device(&mount).expect("unshare starts"));
    assert_eq!(code, Some(1));
    let expected =
        "mooseng: /dev/fuse: is not the FUSE device; remove it and run `mknod -m 666 /dev/fuse c 10 229`\n";
    assert_eq!(line, expected);
}

/// Every role reads its own section of the config file, and flags override it.
#[test]
fn each_role_reads_its_config_section() {
    let directory = TempDir::fresh();
    let file = directory.path().join("mooseng.toml");
    let text = "[meta]\ndata = \"m\"\nserver = 1\nlisten = \"a:1\"\nlost-after = \"1s\"\n\n\
                [chunk]\ndata = \"c\"\nserver = 101\nlisten = \"a:2\"\nmetadata = [\"a:1\", \"b:1\"]\nscrub-rate = 0\n\n\
                [mount]\nmetadata = [\"a:1\"]\ntimeo = \"10ms\"\n";
    std::fs::write(&file, text).expect("the file is written");
    let path = file.to_str().expect("UTF-8");
    let lost = format!("mooseng: lost-after: \"1s\" (in {path}) is too small; use 3s or more");
    assert_refused(&["server", "meta", "--config", path], 2, &lost);
    let scrub = format!("mooseng: scrub-rate: \"0\" (in {path}) would disable scrubbing; use 1KiB or more");
    assert_refused(&["server", "chunk", "--config", path], 2, &scrub);
    assert_refused(
        &["server", "chunk", "--config", path, "--server", "0"],
        2,
        "mooseng: server: \"0\" (command line) is not a valid ID; use a server ID of 1 or more",
    );
    let timeout = format!("mooseng: timeo: \"10ms\" (in {path}) is too small; use 1s or more");
    assert_refused(&["mount", "/", "--config", path], 2, &timeout);
}

#[test]
fn invalid_classes_and_relative_paths_are_rejected() {
    let (code, line) = refusal(&["class", "set", "/", "ec=0+2"]);
    assert_eq!(code, Some(2), "{line}");
    assert!(line.starts_with("mooseng: class: `ec=0+2` is not a storage class: write copies=N"), "{line}");
    assert_eq!(line.matches("ec=0+2").count(), 1, "{line}");
    let (code, line) = refusal(&["file", "show", "relative"]);
    assert_eq!(code, Some(2), "{line}");
    assert!(line.contains("the path must start with `/`"), "{line}");
}

#[test]
fn a_server_creates_no_store_where_a_disk_may_be_missing() {
    let point = TempDir::fresh();
    for data in [point.as_str().to_owned(), format!("{}/below", point.as_str())] {
        for (role, peers) in [("meta", "--join"), ("chunk", "--metadata")] {
            let (code, line) = refusal(&[
                "server",
                role,
                "--data",
                &data,
                "--server",
                "2",
                "--cluster",
                "7",
                "--listen",
                "a:1",
                peers,
                "a:2",
            ]);
            assert!(
                code == Some(1) && line.contains(&format!("{data} has no store; mount its disk")),
                "{line}"
            );
        }
    }
    assert_eq!(std::fs::read_dir(point.path()).expect("readdir").count(), 0);
}

/// Covers the mistakes that are possible before and after a group is created.
#[test]
fn mismatched_metadata_directories_are_rejected() {
    let directory = TempDir::fresh();
    let data = directory.path().join("data");
    let path = data.to_str().expect("UTF-8");
    let meta = ["server", "meta", "--data", path, "--listen", "127.0.0.1:9", "--server"];
    let meta = |server: &'static str| [&meta[..], &[server]].concat();
    assert_fails(
        &[&meta("1")[..], &["--create"]].concat(),
        "identity: not found; run `mooseng cluster init` or `mooseng host join` first. If this server has lost its \
         disk, name another one with --join",
    );
    group::create(&data, "127.0.0.1:9999", 1);
    assert_fails(
        &meta("2"),
        "identity: the data directory belongs to server 1, not to server 2; point each server at its own",
    );
    let (code, line) = refusal(&[&meta("1")[..], &["--cluster", "77"]].concat());
    assert_eq!(code, Some(1), "{line}");
    assert!(line.ends_with(", another cluster; point the server at its own"), "{line}");
    let empty = directory.path().join("empty");
    std::fs::create_dir(&empty).expect("a directory");
    let joins = [
        "server",
        "meta",
        "--data",
        empty.to_str().expect("UTF-8"),
        "--server",
        "2",
        "--join",
        "127.0.0.1:9999",
    ];
    assert_fails(
        &[&joins[..], &["--create", "--listen", "0.0.0.0:9"]].concat(),
        "listen: cannot join a group with the wildcard address 0.0.0.0:9; listen at \
         an address of this computer, or set advertise",
    );
    // A chunk server may not use a metadata server's directory, even with the same ID.
    let chunk =
        ["server", "chunk", "--data", path, "--server", "1", "--listen", "127.0.0.1:9", "--metadata", "a:1"];
    assert_fails(
        &chunk,
        "identity: the data directory does not belong to a chunk server; point each server at its own",
    );
    assert!(!data.join("store").exists(), "nothing is created");
}

#[test]
fn invalid_server_settings_are_rejected() {
    let directory = TempDir::fresh();
    let data = directory.path().join("data");
    let meta = ["server", "meta", "--data", data.to_str().expect("UTF-8"), "--server", "1"];
    for (options, expected) in [
        (
            &["--advertise", "a:1", "--listen", "a:2"][..],
            "advertise: \"a:1\" (command line) does not lead to a:2; use the address at which others reach \
             this server",
        ),
        (
            &["--listen", "a:1", "--session-lifetime", "0s"],
            "session-lifetime: \"0s\" (command line) is too small; use 1s or more",
        ),
        (
            &["--listen", "a:1", "--snapshot-every", "0"],
            "snapshot-every: \"0\" (command line) is too small; use 1 or more",
        ),
        (
            &["--listen", "a:1", "--rejoin=maybe"],
            "rejoin: \"maybe\" (command line) is neither true nor false; use true or false",
        ),
        (
            &["--listen", "a:1", "--http", "x"],
            "http: \"x\" (command line) has no port; use HOST:PORT, like 10.0.0.1:9421",
        ),
    ] {
        assert_refused(&[&meta[..], options].concat(), 2, &format!("mooseng: {expected}"));
    }
    for option in ["--advertise", "--join", "--grpc", "--lost-after"] {
        let (code, line) = refusal(&[&meta[..], &["--listen", "a:1", option, "1"]].concat());
        assert_eq!(code, Some(2), "{line}");
    }
    assert!(!data.exists(), "nothing is created");
}

#[test]
fn invalid_hosts_are_rejected_before_anything_is_written() {
    let root = TempDir::fresh();
    for (arguments, expected) in [
        (
            &["cluster", "init", "--name", "a", "--address", "0.0.0.0"][..],
            "address: \"0.0.0.0\" names no single host; ",
        ),
        (&["cluster", "init", "--name", "7", "--address", "a"], "name: must not be a number; "),
        (
            &["cluster", "init", "--name", "a", "--address", "a", "--rack", ""],
            "rack: use 1 to 64 printable bytes",
        ),
        (
            &["cluster", "init", "--name", "a", "--address", "a", "--port", "9431"],
            "chunk-port: is the metadata server's; ",
        ),
        (&["host", "join", "mooseng1.9c1f"], "token: is incomplete; "),
        (&["format"], "unrecognized subcommand 'format'"),
    ] {
        let (code, line) = refusal(&[arguments, &["--root", root.as_str()]].concat());
        assert!(code == Some(2) && line.starts_with(&format!("mooseng: {expected}")), "{code:?}: {line}");
    }
    assert!(contents(root.path()).is_empty());
}

/// Spawns a metadata server. As the only voter, it soon becomes leader.
fn start_single(path: &str, address: &str) -> KillOnDrop {
    let mut command = mooseng(&[
        "server",
        "meta",
        "--data",
        path,
        "--server",
        "1",
        "--listen",
        address,
        "--snapshot-every",
        "5",
    ]);
    KillOnDrop(command.stderr(Stdio::null()).spawn().expect("the binary starts"))
}

fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(directory).expect("readdir").map_while(Result::ok) {
        let path = entry.path();
        if path.is_dir() {
            found.extend(contents(&path));
        } else {
            found.insert(path.clone(), std::fs::read(&path).expect("read"));
        }
    }
    found
}

/// The path of the newest snapshot.
fn snapshot_in(directory: &Path) -> Option<PathBuf> {
    let names = std::fs::read_dir(directory.join("group-1")).ok()?.map_while(Result::ok);
    names.map(|entry| entry.path()).filter(|path| path.extension().is_some_and(|end| end == "snapshot")).max()
}

/// An accidental downgrade is harmless: the server refuses to start and changes nothing, so the version that
/// wrote the data still works.
#[test]
fn a_newer_snapshot_is_rejected_and_left_intact() {
    let directory = TempDir::fresh();
    let path = directory.as_str();
    let address = support::address().to_string();
    group::create(directory.path(), &address, 1);
    let run =
        |arguments: &[&str]| stdout(run(&[arguments, &["--metadata", &address, "--timeout", "5m"]].concat()));
    let server = start_single(path, &address);
    let mut count = 0;
    wait_until("a snapshot is taken", || {
        run(&["debug", "ns", "mkdir", &format!("/d{count}")]);
        count += 1;
        snapshot_in(directory.path()).is_some()
    });
    drop(server);
    let snapshot = snapshot_in(directory.path()).expect("a snapshot");
    let name = format!("group-1/{}", snapshot.file_name().expect("a file name").to_str().expect("UTF-8"));
    let ours = std::fs::read(&snapshot).expect("read");
    let mut newer = ours.clone();
    newer[8] = 9;
    let length = u32::from_le_bytes(newer[12..16].try_into().expect("four bytes")) as usize;
    let checksum = crc32c(&newer[..length - 4]);
    newer[length - 4..length].copy_from_slice(&checksum.to_le_bytes());
    std::fs::write(&snapshot, newer).expect("write");
    let before = contents(directory.path());
    let meta = ["server", "meta", "--data", path, "--server", "1", "--listen", &address];
    for _ in 0..2 {
        assert_fails(
            &meta,
            &format!(
                "{name}: this snapshot has format version 9, and this program knows 1; start the version \
                 of MooseNG that wrote it"
            ),
        );
    }
    assert!(contents(directory.path()) == before, "the data directory was modified");
    std::fs::write(&snapshot, ours).expect("write");
    let server = start_single(path, &address);
    assert_eq!(run(&["debug", "ns", "ls", "/"]).lines().count(), count, "the namespace is unchanged");
    drop(server);
}

#[test]
fn a_port_in_use_is_reported() {
    let directory = TempDir::fresh();
    let path = directory.as_str();
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = taken.local_addr().expect("local address").to_string();
    group::create(directory.path(), &address, 1);
    assert_fails(
        &["server", "meta", "--data", path, "--server", "1", "--listen", &address],
        &format!("{address}: cannot listen: the port is in use; free it, or choose another"),
    );
}

/// The TLS library's exit handler turned one of 500 failed starts into SIGABRT.
#[test]
#[cfg(target_env = "gnu")]
fn no_exit_handler_runs() {
    for (argument, expected) in [("--version", 0), ("server", 2)] {
        let output = mooseng(&[argument]).env("LD_DEBUG", "files").output().expect("the binary starts");
        let (code, loader_log) = failure(output);
        assert_eq!(code, Some(expected));
        assert!(loader_log.contains("calling init") && !loader_log.contains("calling fini"), "{loader_log}");
    }
}

/// An argument that is wrong for every cluster is wrong usage, and needs no server to say so.
#[test]
fn wrong_arguments_exit_with_2_without_a_cluster() {
    for (line, phrase) in [
        ("config ls repair.speed", "no setting `repair.speed`"),
        ("config reset repair.speed", "no setting `repair.speed`"),
        ("config set repair.speed 9MiB/s", "no setting `repair.speed`; use one of repair.rate, scrub.rate"),
        ("config set repair.rate fast", "repair.rate: `fast` does not begin with a number; write a rate"),
        ("config set repair.rate 1MiB/s", "would nearly stop repair; use 4MiB/s or more"),
        ("config set repair.share 101", "repair.share: 101% is out of range; use 1% to 100%"),
        ("config set repair.share half", "`half` is not a whole number; write a share"),
        ("config set metadata.voters 4", "metadata.voters: 4 is not possible; use 3 or 5"),
        ("class create cold copies=0", "copies"),
        ("disk label 101 hdd", "follows the kind of a disk"),
        ("disk bucket rm ssd", "follows the kind of a disk"),
        ("export create no/name /", "name"),
        ("region init no/name", "name"),
    ] {
        let line = format!("{line} --metadata 127.0.0.1:1 --timeout 300ms");
        let (code, message) = refusal(&Vec::from_iter(line.split(' ')));
        assert!(code == Some(2) && message.contains(phrase), "{line}: {code:?} {message}");
    }
}

#[test]
fn a_change_without_an_answer_exits_with_3() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = silent.local_addr().expect("an address");
    let line = format!("config set repair.share 40% --yes --json --metadata {address} --timeout 300ms");
    let output = run(&Vec::from_iter(line.split(' ')));
    let reply: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!((output.status.code(), reply["error"]["code"].as_str()), (Some(3), Some("no_answer")));
}

#[test]
fn unreachable_servers_are_reported() {
    let options = ["--metadata", "127.0.0.1:1", "--timeout", "300ms"];
    let (code, line) = refusal(&[&["debug", "ns", "ls", "/"][..], &options].concat());
    assert_eq!(code, Some(3));
    let expected = "mooseng: the metadata service could not be reached in time, and nothing was done";
    assert!(line.starts_with(expected), "{line}");
}

/// A chunk server rejects a data directory of another server or in another format.
#[test]
fn mismatched_chunk_directories_are_rejected() {
    let directory = TempDir::fresh();
    let path = directory.as_str();
    let address = support::address().to_string();
    let chunk = |server, cluster| {
        let own = [
            "server",
            "chunk",
            "--create",
            "--data",
            path,
            "--listen",
            &address,
            "--metadata",
            "127.0.0.1:1",
        ];
        [&own[..], &["--segment", "1MiB", "--server", server, "--cluster", cluster]].concat()
    };
    let mut first = mooseng(&chunk("101", "5")).stderr(Stdio::piped()).spawn().expect("the binary starts");
    let mut lines = BufReader::new(first.stderr.take().expect("piped")).lines().map_while(Result::ok);
    assert!(lines.any(|line| line.contains("server 101 stores 0 parts")), "the server did not start");
    first.kill().and_then(|()| first.wait()).expect("a live process");
    assert_fails(
        &chunk("101", "6"),
        "identity: the data directory belongs to cluster-5, another cluster; point the server at its own",
    );
    assert_fails(
        &chunk("102", "5"),
        "identity: the data directory belongs to server 101, not to server 102; point each server at its own",
    );
    let taken = TcpListener::bind(&address).expect("the port is free");
    assert_fails(
        &chunk("101", "5"),
        &format!("{address}: cannot listen: the port is in use; free it, or choose another"),
    );
    assert_fails(
        &[&chunk("101", "5")[..], &["--http", &address]].concat(),
        &format!("http: {address}: cannot listen: the port is in use; free it, or choose another"),
    );
    drop(taken);
    assert_fails(
        &["server", "meta", "--data", path, "--server", "101", "--listen", &address],
        "identity: the data directory does not belong to a metadata server; point each server at its own",
    );
    assert!(!directory.path().join("journal").exists(), "nothing is created");
    assert_other_versions_are_rejected(directory.path(), &chunk("101", "5"));
}

#[test]
fn a_metadata_directory_of_another_version_is_rejected_and_left_intact() {
    let directory = TempDir::fresh();
    let address = support::address().to_string();
    group::create(directory.path(), &address, 1);
    let meta = ["server", "meta", "--data", directory.as_str(), "--server", "1", "--listen", &address];
    assert_other_versions_are_rejected(directory.path(), &meta);
}

/// Gives both copies of the identity an older and then a newer format version.
fn assert_other_versions_are_rejected(directory: &Path, server: &[&str]) {
    let identity = directory.join("identity");
    let mut bytes = std::fs::read(&identity).expect("read");
    for version in [9, 11] {
        for copy in [0, 4_096] {
            bytes[copy + 8] = version;
            let checksum = crc32c(&bytes[copy..copy + 32]);
            bytes[copy + 32..copy + 36].copy_from_slice(&checksum.to_le_bytes());
        }
        std::fs::write(&identity, &bytes).expect("write");
        let before = contents(directory);
        let why = format!("this identity file has format version {version}, and this program knows 10");
        assert_fails(server, &format!("identity: {why}; start the version of MooseNG that wrote it"));
        assert!(contents(directory) == before, "the data directory was modified");
    }
}
