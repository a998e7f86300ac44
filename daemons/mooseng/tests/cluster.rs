//! End-to-end tests on a cluster of real processes: `mooseng up`, the CLI, and killed or paused servers.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "these tests run real processes")]

mod attack;
#[path = "support/binary.rs"]
mod binary;
mod grpc;
mod hosts;
mod modes;
mod mount;
mod support;

use binary::{failure, mooseng, stdout};
use bytes::Bytes;
use mooseng_client::{Session, SessionConfig};
use mooseng_core::env::{Address, Net};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Name, Op, Query};
use mooseng_machine::RealEnv;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use support::{KillOnDrop, TempDir, WAIT_MAX, wait_for, wait_until};

const SERVERS: u32 = 3;
/// Max tests in this binary that start a cluster.
const CASES_MAX: u32 = 72;
const CHUNKS: u32 = 2;
/// Max chunk servers in any test.
const CHUNKS_MAX: u32 = 6;
/// How many times a server is killed or paused.
const FAULTS: usize = 8;

/// The chunk servers' ports follow the metadata servers' ports.
fn chunk_port(port: u32) -> u32 {
    port + SERVERS
}

/// The gRPC ports follow the chunk servers' ports.
fn grpc_port(port: u32) -> u32 {
    chunk_port(port) + CHUNKS_MAX
}

struct Cluster {
    /// Even without a clean shutdown, the servers exit with this parent.
    up: KillOnDrop,
    directory: TempDir,
    port: u32,
}

impl Cluster {
    fn start() -> Self {
        Self::start_in(TempDir::fresh(), free_port())
    }

    /// Returns when the cluster is ready.
    fn start_in(directory: TempDir, port: u32) -> Self {
        let grpc = grpc_port(port).to_string();
        let options = ["--chunks", &CHUNKS.to_string(), "--mount", "none", "--grpc-port", &grpc];
        Self::start_with(directory, port, &options, "ready: ")
    }

    /// Returns when `mooseng up` prints a line that starts with `ready`.
    fn start_with(directory: TempDir, port: u32, options: &[&str], ready: &str) -> Self {
        let mut up = mooseng(&["up", "--port", &port.to_string()])
            .args(["--chunk-port", &chunk_port(port).to_string(), "--data"])
            .arg(directory.path())
            .args(options)
            .stdout(Stdio::piped())
            .spawn()
            .expect("the binary starts");
        let lines = BufReader::new(up.stdout.take().expect("piped")).lines();
        let mut lines = lines.map_while(Result::ok);
        assert!(lines.any(|line| line.starts_with(ready)), "the cluster never printed {ready:?}");
        Self { up: KillOnDrop(up), directory, port }
    }

    fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// An `Env` with one of the cluster's credentials. Call it on a runtime.
    fn env(&self, file: &str) -> RealEnv {
        let credential = mooseng::credentials::load(&self.directory().join("credentials").join(file));
        let env = RealEnv::without_disk().expect("an Env");
        env.net().adopt(&credential.expect("a credential")).expect("adopt");
        env
    }

    fn servers(&self) -> Vec<Address> {
        (0..SERVERS).map(|index| Address::new(format!("127.0.0.1:{}", self.port + index))).collect()
    }

    /// The metadata servers, as `--metadata` takes them.
    fn addresses(&self) -> String {
        self.servers().iter().map(Address::to_string).collect::<Vec<_>>().join(",")
    }

    fn status(&self) -> Value {
        serde_json::from_slice(&self.run(&["status", "--json"]).stdout).expect("JSON")
    }

    /// The text of `status --verbose` as one line, whatever the exit code.
    fn status_text(&self) -> String {
        let output = self.run(&["status", "--verbose"]);
        String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ")
    }

    fn run(&self, arguments: &[&str]) -> Output {
        // `status` waits out its timeout for each paused server. Other commands need only the leader.
        let timeout = if arguments[0] == "status" { "10s" } else { "5m" };
        binary::run(&[arguments, &["--metadata", &self.addresses(), "--timeout", timeout]].concat())
    }

    /// Runs a CLI command that must succeed, and returns its stdout.
    #[track_caller]
    fn run_ok(&self, arguments: &[&str]) -> String {
        stdout(self.run(arguments))
    }

    /// Like `run_ok`, with `--json`.
    fn json(&self, arguments: &[&str]) -> Value {
        serde_json::from_str(&self.run_ok(&[arguments, &["--json"]].concat())).expect("JSON")
    }

    /// The group status of each responding server, by server ID.
    fn groups(&self) -> BTreeMap<u64, Value> {
        let status = self.status();
        let servers = status["servers"].as_array().expect("a list").iter();
        let group = |server: &Value| Some((server["server"].as_u64()?, server["groups"].get(0)?.clone()));
        servers.filter_map(group).collect()
    }

    /// The leader's replica ID as reported by any server. It equals the server ID.
    fn leader(&self) -> Option<u64> {
        self.groups().values().filter_map(|group| group["leader"].as_u64()).find(|leader| *leader != 0)
    }

    fn process(&self, server: u64) -> Option<Pid> {
        process_with("meta", &self.directory().join(format!("meta-{server}")))
    }

    /// The processes of all running metadata servers.
    fn processes(&self) -> Vec<Pid> {
        (1..=u64::from(SERVERS)).filter_map(|server| self.process(server)).collect()
    }

    fn chunk_process(&self, server: u64) -> Option<Pid> {
        process_with("chunk", &self.directory().join(format!("chunk-{server}")))
    }

    /// Stops the cluster with SIGTERM, checks that no metadata server survives, and returns the data
    /// directory.
    fn stop(mut self) -> TempDir {
        kill_process(Pid::from_child(&self.up.0), Signal::TERM).expect("a live process");
        let status = self.up.0.wait().expect("wait");
        assert!(status.success(), "{status}");
        assert_eq!(self.processes(), [], "servers outlive their cluster");
        self.directory
    }
}

/// The first port of a range that no other test uses. The range is below Linux's ephemeral ports, which
/// another test's outgoing connection could occupy indefinitely.
fn free_port() -> u32 {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    assert!(count < CASES_MAX, "out of port ranges; raise CASES_MAX");
    10_000 + (std::process::id() % 25 * CASES_MAX + count) * (SERVERS + CHUNKS_MAX + SERVERS)
}

/// The process of this role that has this path among its arguments.
fn process_with(role: &str, path: &Path) -> Option<Pid> {
    let expected = path.as_os_str().as_encoded_bytes();
    let processes = std::fs::read_dir("/proc").expect("this is Linux");
    let mut numbers = processes.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<i32>().ok());
    let number = numbers.find(|number| {
        let line = std::fs::read(format!("/proc/{number}/cmdline")).unwrap_or_default();
        let arguments: Vec<&[u8]> = line.split(|byte| *byte == 0).collect();
        arguments.contains(&role.as_bytes()) && arguments.contains(&expected)
    });
    Pid::from_raw(number?)
}

#[test]
fn a_cluster_serves_commands_and_survives_server_failures() {
    let cluster = Cluster::start();
    // `up` must ignore it, or its servers end with it.
    kill_process(Pid::from_child(&cluster.up.0), Signal::USR1).expect("a live process");
    namespace_commands_work(&cluster);
    chunk_servers_register(&cluster);
    conflicting_clusters_are_rejected(&cluster);
    malformed_input_closes_the_connection(&cluster);
    grpc::endpoints_serve_standard_clients(&cluster);
    acknowledged_files_survive_kills(&cluster);
    cluster.stop();
}

/// Malformed input on any port closes that connection and has no other effect.
fn malformed_input_closes_the_connection(cluster: &Cluster) {
    let processes = || (cluster.processes(), [101, 102].map(|server| cluster.chunk_process(server)));
    let before = processes();
    let noise: Vec<u8> = (0..70_000_u64).map(|byte| mooseng_core::random::mix(byte) as u8).collect();
    let malformed = [
        &b""[..],
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
        &[0; 4_096],
        &[0xff; 4_096],
        &noise,
    ];
    let grpc = grpc_port(cluster.port);
    for port in (cluster.port..cluster.port + SERVERS + CHUNKS).chain(grpc..grpc + SERVERS) {
        for bytes in malformed {
            let mut stream = TcpStream::connect(("127.0.0.1", port as u16)).expect("connect");
            // The server may close the connection before all bytes are sent.
            let _ = stream.write_all(bytes);
            stream.shutdown(std::net::Shutdown::Write).ok();
            stream.set_read_timeout(Some(WAIT_MAX)).expect("set timeout");
            let mut reply = Vec::new();
            if let Err(error) = stream.read_to_end(&mut reply) {
                assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "{port} stays open: {bytes:?}");
            }
        }
    }
    assert_eq!(processes(), before, "a server restarted");
    cluster.run_ok(&["debug", "ns", "ls", "/"]);
}

/// A conflicting `mooseng up`, or a mount of the wrong cluster or server, fails with a one-line error.
fn conflicting_clusters_are_rejected(cluster: &Cluster) {
    let refused = |arguments: &[&str]| {
        let (code, line) = failure(binary::run(arguments));
        assert_ne!(code, Some(0), "{arguments:?}");
        line
    };
    let data = cluster.directory().to_str().expect("UTF-8");
    let again = refused(&["up", "--mount", "none", "--data", data]);
    let expected = "another `mooseng up` is using it; stop it, or specify another directory";
    assert_eq!(again, format!("mooseng: data: {data}: {expected}\n"));
    let other = TempDir::fresh();
    let path = other.as_str();
    let port = cluster.port.to_string();
    let beside = refused(&["up", "--mount", "none", "--data", path, "--port", &port]);
    let expected = "for metadata server 1, is in use; free it, or choose another --port";
    assert_eq!(beside, format!("mooseng: port: port {port}, {expected}\n"));
    assert!(std::fs::read_dir(other.path()).expect("readdir").next().is_none(), "nothing is created");
    if std::fs::OpenOptions::new().read(true).write(true).open("/dev/fuse").is_err() {
        return support::leave_out("mounts of another cluster", "no /dev/fuse");
    }
    let number = cluster.status()["servers"][0]["cluster"].as_str().expect("string").to_owned();
    let address = format!("127.0.0.1:{port}");
    let mount = refused(&["mount", "--metadata", &address, "--cluster", "7", path]);
    let expected = format!(
        "mooseng: cluster: {address} belongs to cluster-{number}, expected cluster-7; specify that cluster's servers\n"
    );
    assert_eq!(mount, expected);
    let address = format!("127.0.0.1:{}", chunk_port(cluster.port));
    let mount = refused(&["mount", "--metadata", &address, path]);
    let expected = "not a metadata server; specify the metadata servers' addresses";
    assert_eq!(mount, format!("mooseng: {address}: {expected}\n"));
    let mount = refused(&["mount", "--metadata", "127.0.0.1:9", "--timeo", "2s", path]);
    let (waits, gives_up) = mount.split_once('\n').expect("two lines");
    assert!(waits.starts_with("mooseng: waiting for a metadata server; 127.0.0.1:9: "), "{mount}");
    assert!(gives_up.starts_with("mooseng: the metadata service could not be reached in time"), "{mount}");
}

/// Chunk servers learn the cluster ID from the metadata servers and register with the leader.
fn chunk_servers_register(cluster: &Cluster) {
    let all_registered = |status: &Value| {
        let chunks = status["chunk_servers"].as_array().expect("a list");
        let own = |chunk: &Value| {
            let cluster = &status["servers"][0]["cluster"];
            (&chunk["cluster"], &chunk["parts"], &chunk["liveness"]) == (cluster, &json!(0), &json!("alive"))
                && chunk["disk_free_bytes"].as_u64().is_some_and(|free| free > 0)
        };
        chunks.len() == CHUNKS as usize && chunks.iter().all(own) && status["slices"].is_object()
    };
    let chunks =
        &wait_for("all chunk servers register", || cluster.status(), all_registered)["chunk_servers"];
    assert_ne!(chunks[0]["rack"], chunks[1]["rack"], "each in a rack of its own");
    let row = format!("102 127.0.0.1:{} b alive ", chunk_port(cluster.port) + 1);
    let lines = ["HEALTHY ", &row, "0 slices under-replicated", "0 B in 0 slices"];
    let has_lines = |text: &String| lines.iter().all(|line| text.contains(line));
    wait_for("`status` shows them", || cluster.status_text(), has_lines);
}

/// The server may have acknowledged entries that it has since lost, so it rejoins with a new replica ID.
#[test]
fn a_server_that_lost_its_disk_rejoins_as_a_new_replica() {
    let cluster = Cluster::start();
    cluster.run_ok(&["debug", "ns", "mkdir", "/before"]);
    let port = cluster.port;
    let directory = cluster.stop();
    std::fs::remove_dir_all(directory.path().join("meta-2")).expect("wipe the disk");
    let cluster = Cluster::start_in(directory, port);
    let have_converged = |groups: &BTreeMap<u64, Value>| {
        groups.len() == 3 && groups.values().all(|group| group["applied"] == groups[&1]["applied"])
    };
    let has_rejoined = |groups: &BTreeMap<u64, Value>| {
        let Some(replica @ 1_000..) = groups.get(&2).and_then(|group| group["replica"].as_u64()) else {
            return false;
        };
        groups.values().all(|group| group["voters"] == json!([1, 3, replica])) && have_converged(groups)
    };
    wait_for("server 2 rejoins", || cluster.groups(), has_rejoined);
    assert_eq!(cluster.run_ok(&["debug", "ns", "ls", "/"]), "before\n");
    // Some replicas may still be applying the session of `ls`. Compare hashes only at equal applied indexes.
    let groups = wait_for("the applied indexes converge", || cluster.groups(), have_converged);
    let hashes: BTreeSet<_> = groups.values().map(|group| group["state_hash"].to_string()).collect();
    assert_eq!(hashes.len(), 1, "state hashes differ: {groups:#?}");
    cluster.stop();
}

/// A small tmpfs, unmounted on drop.
struct SmallDisk(TempDir);

impl SmallDisk {
    /// Prints the reason and returns `None` if mounting is not possible.
    fn mount(case: &str, size: &str) -> Option<Self> {
        let directory = TempDir::fresh();
        let arguments = ["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs"];
        let mounted = Command::new("mount").args(arguments).arg(directory.path()).output();
        if !mounted.is_ok_and(|done| done.status.success()) {
            support::leave_out(case, "no tmpfs can be mounted here");
            return None;
        }
        Some(Self(directory))
    }

    /// Fills the disk with one file and returns its path.
    fn fill(&self) -> PathBuf {
        let path = self.0.path().join("fill");
        let mut file = std::fs::File::create(&path).expect("create");
        let bytes = vec![0; 1 << 20];
        while file.write_all(&bytes).is_ok() {}
        path
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0.path()).status();
    }
}

/// On a full disk, operations that grow the metadata fail at once, while reads and removals still work.
/// Growth resumes when space is freed.
#[test]
fn a_full_disk_refuses_growth_and_nothing_else() {
    let Some(disk) = SmallDisk::mount("a_full_disk_refuses_growth_and_nothing_else", "320m") else { return };
    let directory = TempDir::beneath(disk.0.path());
    let cluster = Cluster::start_in(directory, free_port());
    for name in ["/kept", "/removed"] {
        cluster.run_ok(&["debug", "ns", "mkdir", name]);
    }
    let wait_for_space = |expected: &str| {
        let all_agree =
            |groups: &BTreeMap<u64, Value>| groups.values().all(|group| group["disk_space"] == expected);
        wait_for(&format!("disk_space is {expected}"), || cluster.groups(), all_agree);
    };
    wait_for_space("enough");
    let fill = disk.fill();
    wait_for_space("full");
    // The disk counts as full before free space reaches 0. Free space is measured four times a second.
    let shows_zero = |text: &String| text.contains("disk full, growth refused: 0 B of 320.0 MiB free");
    wait_for("`status` shows a full disk", || cluster.status_text(), shows_zero);
    // A command that waits for its timeout takes five minutes.
    let run_without_timeout = |arguments: &[&str]| {
        let began = Instant::now();
        let output = cluster.run(arguments);
        assert!(began.elapsed() < WAIT_MAX, "{arguments:?}: {:?}", began.elapsed());
        output
    };
    for growth in [&["debug", "ns", "mkdir", "/new"][..], &["debug", "ns", "create", "/kept/file"]] {
        let Output { status, stderr, .. } = run_without_timeout(growth);
        let line = String::from_utf8_lossy(&stderr);
        assert!(!status.success() && line.contains("no space on the metadata servers"), "{line}");
    }
    for change in [&["debug", "ns", "rmdir", "/removed"][..], &["debug", "ns", "mv", "/kept", "/moved"]] {
        let output = run_without_timeout(change);
        assert!(output.status.success(), "{change:?}: {output:?}");
    }
    let listed = run_without_timeout(&["debug", "ns", "ls", "/"]);
    assert!(listed.status.success() && listed.stdout == b"moved\n", "{listed:?}");
    std::fs::remove_file(fill).expect("unlink");
    // The leader learns of the followers' free space after a short delay.
    wait_until("growth resumes", || cluster.run(&["debug", "ns", "mkdir", "/new"]).status.success());
    cluster.stop();
}

fn namespace_commands_work(cluster: &Cluster) {
    cluster.run_ok(&["debug", "ns", "mkdir", "-p", "/a/b"]);
    cluster.run_ok(&["debug", "ns", "mkdir", "-p", "/a/b"]);
    cluster.run_ok(&["debug", "ns", "create", "/a/file", "--mode", "0640"]);
    cluster.run_ok(&["debug", "ns", "ln", "/a/file", "/a/b/other"]);
    cluster.run_ok(&["debug", "ns", "mv", "/a/file", "/a/moved"]);
    assert_eq!(
        cluster.run_ok(&["debug", "ns", "ls", "/a"]).lines().collect::<BTreeSet<_>>(),
        ["b", "moved"].into()
    );
    let stat = cluster.json(&["debug", "ns", "stat", "/a/b/other"]);
    assert_eq!((&stat["links"], &stat["mode"]), (&2.into(), &"0640".into()));
    for (arguments, expected) in [
        (["debug", "ns", "rmdir", "/a"], "mooseng: /a: the directory is not empty\n"),
        (["debug", "ns", "rm", "/a/none"], "mooseng: /a/none: no such entry\n"),
        (["debug", "ns", "mkdir", "/a"], "mooseng: /a: already exists\n"),
    ] {
        assert_eq!(failure(cluster.run(&arguments)), (Some(1), expected.to_owned()));
    }
    closed_stdout_exits_silently(cluster);
}

/// A command exits silently when its stdout is closed, as with `| head -1`.
fn closed_stdout_exits_silently(cluster: &Cluster) {
    let server = cluster.servers()[0].to_string();
    for arguments in [
        &["debug", "ns", "ls", "-l", "/a"][..],
        &["debug", "ns", "stat", "/a"],
        &["status"],
        &["status", "--json"],
    ] {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        let output =
            mooseng(arguments).args(["--metadata", &server, "--timeout", "5m"]).stdout(writer).output();
        let code = if arguments[0] == "status" { 3 } else { 1 };
        assert_eq!(failure(output.expect("the binary starts")), (Some(code), String::new()), "{arguments:?}");
    }
}

/// Creates files while servers, mostly the leader, are killed or paused in turn. Each acknowledged file must
/// be visible to a second session at once, and must exist at the end.
fn acknowledged_files_survive_kills(cluster: &Cluster) {
    let runtime = support::runtime();
    let _entered = runtime.enter();
    let env = cluster.env("operator.pem");
    let config = SessionConfig { operation_timeout: WAIT_MAX, ..SessionConfig::new(cluster.servers()) };
    let open = || runtime.block_on(Session::open(&env, config.clone()));
    let (session, witness) = (open().expect("a session"), open().expect("a second session"));
    let (stop, stopped) = std::sync::mpsc::channel();
    let writer = runtime.spawn(create_until(session.clone(), witness, stopped));
    for fault in 0..FAULTS {
        std::thread::sleep(Duration::from_millis(600));
        let server = if fault % 4 == 3 { 1 + fault as u64 % 3 } else { cluster.leader().unwrap_or(1) };
        let Some(process) = cluster.process(server) else { continue };
        if fault.is_multiple_of(2) {
            kill_process(process, Signal::KILL).expect("kill");
        } else {
            kill_process(process, Signal::STOP).expect("SIGSTOP");
            std::thread::sleep(Duration::from_millis(1_200));
            kill_process(process, Signal::CONT).expect("SIGCONT");
        }
    }
    std::thread::sleep(Duration::from_millis(1_500));
    stop.send(()).expect("the writer is running");
    let (acknowledged, pause) = runtime.block_on(writer).expect("the writer does not panic");
    eprintln!("{acknowledged} files over {FAULTS} faults; longest stall: {pause:?}");
    let listed = runtime.block_on(names(&session));
    let missing: Vec<u64> = (0..acknowledged).filter(|file| !listed.contains(&name(*file))).collect();
    assert!(missing.is_empty(), "acknowledged files are missing: {missing:?}");
    runtime.block_on(session.close()).expect("the session ends");
}

fn name(file: u64) -> Bytes {
    Bytes::from(format!("file-{file}"))
}

/// Returns the number of acknowledged files and the longest time between two acknowledgements.
async fn create_until(
    session: Session,
    witness: Session,
    stopped: std::sync::mpsc::Receiver<()>,
) -> (u64, Duration) {
    let (mut count, mut pause, mut last) = (0, Duration::ZERO, Instant::now());
    // A slow machine continues after the last fault until it has created enough files.
    while count <= 100 || stopped.try_recv().is_err() {
        let (parent, name) = (InodeId::ROOT, Name::new(name(count)).expect("a valid name"));
        let op = Op::Create { parent, name: name.clone(), mode: 0o644, umasked: 0, uid: 0, gid: 0 };
        let created = session.mutate(&op).await.expect("the session outlives its servers");
        assert!(created.outcome.is_ok(), "file {count} was created once: {:?}", created.outcome);
        let seen = witness.query(&Query::Lookup { parent, name }).await.expect("lookup");
        assert_eq!(seen.outcome, created.outcome, "file {count}: a read after its acknowledgement");
        count += 1;
        pause = pause.max(last.elapsed());
        last = Instant::now();
    }
    (count, pause)
}

async fn names(session: &Session) -> BTreeSet<Bytes> {
    let mut names = BTreeSet::new();
    let mut cookie = 0;
    loop {
        let query = Query::ReadDir { directory: InodeId::ROOT, cookie, limit: 1_000 };
        let reply = session.query(&query).await.expect("a reply");
        let Ok(Answer::Entries { entries, end }) = reply.outcome else {
            panic!("the root is a directory: {:?}", reply.outcome);
        };
        cookie = entries.last().map_or(cookie, |last| last.cookie);
        names.extend(entries.owned().map(|entry| entry.name.into_bytes()));
        if end {
            return names;
        }
    }
}
