//! `mooseng-fs` on a cluster of real processes.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "these tests run real processes")]

#[path = "../support/binary.rs"]
mod binary;
#[allow(dead_code, reason = "its `main`")]
#[path = "../../../fs/examples/count_lines.rs"]
mod count_lines;
#[allow(dead_code, reason = "its `main`")]
#[path = "../../../fs/examples/largest.rs"]
mod largest;
mod random;
#[path = "../support/mod.rs"]
mod support;
#[allow(dead_code, reason = "its `main`")]
#[path = "../../../fs/examples/upload.rs"]
mod upload;

use futures::future::join;
use mooseng_core::env::Address;
use mooseng_fs::{Caller, ConnectError, Connection, FileSystem, OpenOptions, credentials};
use mooseng_machine::RealEnv;
use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read, Seek, SeekFrom, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use support::{KillOnDrop, TempDir};

/// The ports of three metadata servers and two chunk servers.
const PORTS: u16 = 5;

/// Returns the first of `PORTS` free ports, and a listener behind them that keeps other runs of this test out.
///
/// They are below the ports of `cluster.rs`, and below those that Linux gives to outgoing connections.
fn take_ports() -> (u16, TcpListener) {
    let bind = |port: u16| TcpListener::bind(("127.0.0.1", port));
    for first in (9_600..9_990).step_by(usize::from(PORTS) + 1) {
        let Ok(reservation) = bind(first + PORTS) else { continue };
        if (first..first + PORTS).all(|port| bind(port).is_ok()) {
            return (first, reservation);
        }
    }
    panic!("no range of ports is free")
}

struct Cluster {
    _up: KillOnDrop,
    _reservation: TcpListener,
    directory: TempDir,
    servers: Vec<Address>,
}

impl Cluster {
    fn start() -> Self {
        let directory = TempDir::fresh();
        let (port, reservation) = take_ports();
        let mut up =
            binary::mooseng(&["up", "--mount", "none", "--chunks", "2", "--data", directory.as_str()]);
        up.args(["--port", &port.to_string(), "--chunk-port", &(port + 3).to_string()]);
        let mut up = KillOnDrop(up.stdout(Stdio::piped()).spawn().expect("the binary starts"));
        let mut lines = BufReader::new(up.0.stdout.take().expect("piped")).lines().map_while(Result::ok);
        assert!(lines.any(|line| line.starts_with("ready: ")), "the cluster did not start");
        let servers = (port..port + 3).map(|port| Address::new(format!("127.0.0.1:{port}"))).collect();
        Self { _up: up, _reservation: reservation, directory, servers }
    }

    fn run(&self, command: &str) -> String {
        let mut arguments = Vec::from_iter(command.split(' '));
        let servers = Vec::from_iter(self.servers.iter().map(Address::as_str)).join(",");
        arguments.extend(["--metadata", &servers, "--timeout", "2m"]);
        binary::stdout(binary::run(&arguments))
    }

    /// An operator's credential that names the servers.
    fn credential(&self) -> PathBuf {
        let path = self.directory.path().join("program.pem");
        let operator = credentials::load(&self.directory.path().join("credentials/operator.pem"));
        credentials::save_with_servers(&path, &operator.expect("a credential"), &self.servers).expect("save");
        path
    }

    async fn connect(&self) -> io::Result<FileSystem> {
        Ok(mooseng_fs::connect(self.credential()).await?.acting_for(Caller::ROOT))
    }
}

fn kind<T>(result: io::Result<T>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind())
}

#[test]
fn the_library_serves_programs() {
    let runtime = support::runtime();
    // On a task, which also shows that the library's futures are `Send`. Its panic must not end the process.
    let task = runtime.spawn(async {
        let cluster = Cluster::start();
        let first = cluster.connect().await?;
        let second = cluster.connect().await?;
        examples_work(&first, &second).await?;
        random::operations_match_std([&first, &second]).await?;
        a_blocking_file_has_a_position(&first).await?;
        a_file_that_is_being_replaced_can_be_read(&first, &second).await?;
        a_large_tree_is_removed(&first).await?;
        refusals_are_reported(&cluster).await?;
        no_path_leaves_an_export(&cluster, &first).await?;
        a_credential_of_another_cluster_is_refused(&cluster).await;
        first.close().await?;
        second.close().await
    });
    let result = runtime.block_on(task);
    drop(runtime);
    result.expect("no panic").expect("no error");
}

async fn examples_work(writer: &FileSystem, reader: &FileSystem) -> io::Result<()> {
    let text = String::from_iter((0..500_000).map(|number| format!("{number}\n")));
    let path = Path::new("/logs/2026/numbers");
    assert_eq!(upload::upload(writer, Cursor::new(text.clone()), path).await?, text.len() as u64);
    assert!(reader.read(path).await? == text.as_bytes());
    assert_eq!(count_lines::count_lines(reader, path).await?, 500_000);
    upload::upload(writer, &b"short"[..], Path::new("/logs/note")).await?;
    let expected = [(text.len() as u64, path.to_owned()), (5, "/logs/note".into())];
    assert_eq!(largest::largest(reader, "/logs".into()).await?, expected);
    Ok(())
}

async fn a_blocking_file_has_a_position(files: &FileSystem) -> io::Result<()> {
    let options = OpenOptions { read: true, write: true, create: true, ..OpenOptions::default() };
    let mut file = files.open_with("position", options).await?.into_blocking();
    let mut log = files.open_with("position", OpenOptions { append: true, ..options }).await?.into_blocking();
    let work = tokio::task::spawn_blocking(move || {
        file.write_all(b"one two")?;
        assert_eq!(file.seek(SeekFrom::End(-3))?, 4);
        file.write_all(b"2")?;
        log.write_all(b"!")?;
        assert_eq!(log.stream_position()?, 8);
        assert_eq!(kind(file.seek(SeekFrom::Current(-6))), Some(ErrorKind::InvalidInput));
        file.seek(SeekFrom::Start(2))?;
        let mut text = String::new();
        file.read_to_string(&mut text)?;
        assert_eq!(text, "e 2wo!");
        file.close()
    });
    work.await?
}

async fn a_file_that_is_being_replaced_can_be_read(
    writer: &FileSystem,
    reader: &FileSystem,
) -> io::Result<()> {
    const VERSIONS: u8 = 50;
    writer.write("current", [0; 100]).await?;
    let replace = async {
        for version in 1..=VERSIONS {
            writer.write("next", [version; 100]).await.expect("write");
            writer.rename("next", "current").await.expect("rename");
        }
    };
    let read = async {
        let mut version = 0;
        while version < VERSIONS {
            let contents = reader.read("current").await?;
            assert!(contents[0] >= version && contents == [contents[0]; 100], "{contents:?} after {version}");
            version = contents[0];
            tokio::task::yield_now().await;
        }
        Ok(())
    };
    join(replace, read).await.1
}

/// Its listing has more than one page.
async fn a_large_tree_is_removed(files: &FileSystem) -> io::Result<()> {
    files.create_dir_all("tree/below/deep").await?;
    let create = |number| files.symlink("/logs", format!("tree/below/{number}"));
    futures::future::try_join_all(Vec::from_iter((0..1_100).map(create))).await?;
    files.remove_dir_all("tree").await?;
    assert_eq!(kind(files.metadata("tree").await), Some(ErrorKind::NotFound));
    assert_eq!(files.read("logs/note").await?, b"short");
    Ok(())
}

async fn refusals_are_reported(cluster: &Cluster) -> io::Result<()> {
    let files = cluster.connect().await?;
    let user = files.acting_for(Caller { uid: 4_321, gid: 4_321, groups: vec![4_321] });
    files.create_dir("private").await?;
    files.write("private/file", "secret").await?;
    assert_eq!(kind(user.write("private/file", "").await), Some(ErrorKind::PermissionDenied));
    assert_eq!(user.read("private/file").await?, b"secret");
    files.set_permissions("private", 0o700).await?;
    assert_eq!(kind(user.read("private/file").await), Some(ErrorKind::PermissionDenied));

    cluster.run("quota set /private --bytes 1MiB");
    let large = vec![1; 3 << 20];
    assert_eq!(kind(files.write("private/large", &large).await), Some(ErrorKind::QuotaExceeded));
    let file = files.create("private/dropped").await?;
    assert_eq!(kind(file.write_at(b"x", u64::MAX).await), Some(ErrorKind::InvalidInput));
    file.write_at(&large, 0).await?;
    drop(file);
    assert_eq!(kind(files.close().await), Some(ErrorKind::QuotaExceeded));
    Ok(())
}

async fn no_path_leaves_an_export(cluster: &Cluster, operator: &FileSystem) -> io::Result<()> {
    operator.create_dir("export").await?;
    operator.write("export/name", "inside").await?;
    operator.write("name", "outside").await?;
    operator.symlink("/name", "export/absolute").await?;
    operator.symlink("../name", "export/relative").await?;
    let words = cluster.run("export create program /export ro");
    let token = words.split_whitespace().find(|word| word.starts_with("mooseng1.")).expect("a token");
    let credential = format!("{}/export.pem", cluster.directory.as_str());
    cluster.run(&format!("token redeem {token} --export --out {credential}"));
    let confined = mooseng_fs::connect(credential).await?;
    for path in ["name", "/name", "../name", "/../../name", "absolute", "relative"] {
        assert_eq!(confined.read(path).await?, b"inside", "{path}");
    }
    assert_eq!(kind(confined.write("name", "").await), Some(ErrorKind::ReadOnlyFilesystem));
    confined.close().await
}

async fn a_credential_of_another_cluster_is_refused(cluster: &Cluster) {
    let env = RealEnv::without_disk().expect("an Env");
    let foreign = credentials::load(&binary::credential("operator/test")).expect("a credential");
    let refused = Connection::from_credential(&env, &foreign, cluster.servers.clone()).await;
    assert!(matches!(refused, Err(ConnectError::Unreachable { .. })));
}
