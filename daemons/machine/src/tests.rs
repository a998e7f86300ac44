//! Tests specific to `RealEnv`: startup, halting and operating system errors.

use super::*;
use crate::testing::{TempDir, WAIT_MAX, adopt, runtime, wait_until};
use bytes::Bytes;
use mooseng_core::env::{
    Address, Body, DiskError, Frame, FrameReceiver, FrameSender, Net, NetError, OpenMode,
};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

/// Runs `test` with a `RealEnv`, its data directory and a receiver of halt reasons.
fn run<F: Future<Output = ()>>(test: impl FnOnce(RealEnv, PathBuf, Receiver<String>) -> F) {
    let directory = TempDir::fresh();

    let (halt, halted) = channel();
    runtime().block_on(async {
        let env = RealEnv::start_with(directory.path(), move |reason| {
            let _ = halt.send(reason.to_owned());
        });

        let test = test(env.unwrap(), directory.path().to_owned(), halted);
        tokio::time::timeout(WAIT_MAX, test).await.expect("the test hangs");
    });
}

fn open_error(path: &std::path::Path) -> String {
    RealDisk::open_within(path, std::time::Duration::from_millis(50)).map(|_| ()).unwrap_err().to_string()
}

#[test]
fn a_short_job_does_not_wait_for_long_ones() {
    run(|env, _, _| async move {
        let mut blocked = Vec::new();
        for _ in 0..std::thread::available_parallelism().unwrap().get() {
            let (resume, resumed) = channel::<()>();
            let mut job = Box::pin(env.env.compute(LONG_JOB_BYTES_MIN, move || resumed.recv()));
            assert!(futures::FutureExt::now_or_never(&mut job).is_none());
            blocked.push((resume, job));
        }
        assert_eq!(env.env.compute(LONG_JOB_BYTES_MIN - 1, || 7).await, 7);
    });
}

#[test]
fn directories_on_one_file_system_share_its_id() {
    run(|one, path, _| async move {
        let sibling = TempDir::fresh();
        let other = RealEnv::start(sibling.path()).unwrap();
        assert_ne!(one.file_system(), 0);
        assert_eq!(one.file_system(), other.file_system());
        assert_eq!(RealEnv::without_disk().unwrap().file_system(), 0);

        let device = |path: &std::path::Path| std::fs::metadata(path).map(|found| found.dev()).ok();
        // Skip if /dev/shm is missing or on the same file system.
        if device(&path) != device("/dev/shm".as_ref()) && device("/dev/shm".as_ref()).is_some() {
            let elsewhere = TempDir::beneath("/dev/shm".as_ref());
            assert_ne!(RealEnv::start(elsewhere.path()).unwrap().file_system(), one.file_system());
        }
    });
}

#[test]
fn an_emptied_data_directory_halts_the_server() {
    run(|env, path, halted| async move {
        std::fs::write(path.join("identity"), "").unwrap();
        env.halt_on_removal(&path, &["never-created", "identity"]);
        std::fs::remove_file(path.join("identity")).unwrap();
        let reason = halted.recv_timeout(WAIT_MAX).unwrap();
        assert!(reason.contains("/identity: was removed or moved"), "{reason}");
    });
}

#[test]
fn an_emptied_journal_halts_the_server() {
    run(|env, path, halted| async move {
        std::fs::create_dir_all(path.join("journal/segment")).unwrap();
        env.halt_on_removal(&path, &["journal"]);
        std::fs::remove_dir(path.join("journal/segment")).unwrap();
        assert!(halted.recv_timeout(WAIT_MAX).unwrap().contains("/journal: was removed"));
    });
}

#[test]
fn a_start_waits_for_the_previous_user_of_its_directory() {
    run(|_, _, _| async move {
        let directory = TempDir::fresh();
        let previous = RealEnv::start(directory.path()).unwrap();
        let last_write = std::thread::spawn(move || {
            std::thread::sleep(std::time::Duration::from_millis(100));
            drop(previous);
        });
        RealEnv::start(directory.path()).unwrap();
        last_write.join().unwrap();
    });
}

#[test]
fn unusable_data_directory_error_has_a_remedy() {
    run(|env, path, _| async move {
        let taken = open_error(&path);
        assert!(taken.contains("in use by another process; stop that process"), "{taken}");
        let missing = open_error(&path.join("missing"));
        assert!(missing.ends_with("missing: does not exist; create it, or choose another"), "{missing}");
        std::fs::write(path.join("file"), b"x").unwrap();
        let file = open_error(&path.join("file"));
        assert!(file.ends_with("file: is not a directory; specify a directory"), "{file}");
        drop(env);
    });
}

#[test]
fn dropping_the_env_unlocks_its_directory() {
    run(|env, path, _| async move {
        drop(env);
        // A process that another test spawns shares the lock until it calls exec.
        wait_until("the directory is unlocked", || RealDisk::open(&path).is_ok());
    });
}

#[test]
fn disk_operations_fail_without_a_disk() {
    run(|_, _, _| async {
        let env = RealEnv::without_disk().unwrap();
        let refused = env.disk().open("file", OpenMode::New).await.map(|_| ());
        assert!(matches!(refused, Err(DiskError::Io { .. })), "{refused:?}");
        assert!(env.disk().space().await.is_err());
    });
}

#[test]
fn listing_a_non_utf8_name_fails() {
    run(|env, path, _| async move {
        use std::os::unix::ffi::OsStrExt;
        std::fs::write(path.join(std::ffi::OsStr::from_bytes(b"\xff")), b"x").unwrap();
        let refused = env.disk().list("").await;
        assert!(matches!(refused, Err(DiskError::Io { .. })), "{refused:?}");
    });
}

/// Writes and syncs fail on `/dev/full`.
#[test]
fn full_disk_and_failed_sync_are_distinct_errors() {
    run(|env, path, _| async move {
        std::os::unix::fs::symlink("/dev/full", path.join("full")).unwrap();
        let file = env.disk().open("full", OpenMode::Existing).await.unwrap();
        let full = file.write_at(0, Bytes::from_static(b"x")).await;
        assert_eq!(full, Err(DiskError::NoSpace { path: "full".to_owned() }));
        assert!(matches!(file.sync().await, Err(DiskError::Io { .. })));
        let again = env.disk().open("full", OpenMode::Existing).await.unwrap();
        let Err(DiskError::Io { what, .. }) = again.sync().await else {
            panic!("sync must keep failing");
        };
        assert!(what.starts_with("an earlier sync failed"), "all handles see the failure: {what}");
    });
}

/// Reads from the page cache and on the I/O thread pool return the same bytes, also at the end of a file.
#[test]
fn short_and_long_reads_return_the_written_bytes() {
    run(|env, _, _| async move {
        let disk = env.disk();
        let file = disk.open("file", OpenMode::New).await.expect("a new file");
        let bytes: Vec<u8> = (0..200_000u32).map(|at| (at % 251) as u8).collect();
        file.write_at(0, bytes.clone().into()).await.expect("write succeeds");
        for (offset, len) in
            [(0, 1), (4_095, 2), (100_000, 65_536), (100_000, 65_537), (199_999, 9), (200_000, 9)]
        {
            let expected = &bytes[offset.min(bytes.len())..(offset + len).min(bytes.len())];
            assert_eq!(file.read_at(offset as u64, len).await.as_deref(), Ok(expected), "{len} at {offset}");
        }
        let extent = file.extent(199_000, 1_000).await.expect("extent is within the file");
        assert_eq!(
            extent.downcast::<super::RealExtent>().read_cached().as_deref().unwrap_or(&bytes[199_000..]),
            &bytes[199_000..]
        );
        assert!(file.extent(199_000, 1_001).await.is_err());
    });
}

#[test]
fn port_in_use_error_has_a_remedy() {
    run(|env, _, _| async move {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = Address::new(taken.local_addr().unwrap().to_string());
        let error = env.net().listen(&address).await.map(|_| ()).unwrap_err().to_string();
        let remedy = "cannot listen: the port is in use; free it, or choose another";
        assert_eq!(error, format!("{address}: {remedy}"));
    });
}

#[test]
fn malformed_addresses_are_errors() {
    run(|env, _, _| async move {
        adopt(&env, "meta/1");
        for bad in ["", "nonsense", "127.0.0.1", "127.0.0.1:", "127.0.0.1:99999", "[::1:1", "no host:1"] {
            let address = Address::new(bad);
            let listen = env.net().listen(&address).await.map(|_| ());
            assert!(matches!(listen, Err(NetError::Listen { .. })), "{bad:?}: {listen:?}");
            let connect = env.net().connect(&address).await.map(|_| ());
            assert!(matches!(connect, Err(NetError::Unreachable { .. })), "{bad:?}: {connect:?}");
        }
    });
}

#[test]
fn halting_and_panicking_stop_the_server() {
    run(|env, _, halted| async move {
        env.halt("the disk is gone".to_owned());
        assert_eq!(halted.recv().unwrap(), "the disk is gone");
        env.spawn("good", async {});
        env.spawn("bad", async { panic!("on purpose") });
        assert_eq!(halted.recv().unwrap(), "the task `bad` panicked: this is a bug");
    });
}

type Halves = (Box<dyn FrameSender>, Box<dyn FrameReceiver>);

/// Returns a connection, and its peer as a raw socket.
async fn connection(env: &RealEnv) -> (Halves, TcpStream) {
    adopt(env, "meta/1");
    let mut listener = env.net().listen(&Address::new("127.0.0.1:0")).await.unwrap();
    let address = listener.address();
    let round_trip = std::sync::OnceLock::new();
    let (accepted, peer) = futures::join!(listener.accept(), env.net().dial(&address, None, &round_trip));
    let peer = peer.unwrap().into_plain_socket();
    peer.set_read_timeout(Some(WAIT_MAX)).unwrap();
    (accepted.unwrap().conn.split(), peer)
}

fn small() -> Frame {
    Frame { head: Bytes::from_static(b"head"), body: Body::Bytes(Bytes::from_static(b"body")) }
}

/// Asserts that the connection is closed at both ends.
async fn assert_closed((mut sender, _receiver): Halves, mut peer: TcpStream) {
    assert_eq!(peer.read(&mut [0; 16]).unwrap_or(0), 0, "the peer is disconnected");
    let refused = sender.send(small()).await;
    assert!(matches!(refused, Err(NetError::Closed { .. })), "{refused:?}");
}

#[test]
fn malformed_frame_closes_the_connection() {
    run(|env, _, _| async move {
        let mut good = mooseng_net::frame::encode(&small()).unwrap().to_vec();
        good.extend_from_slice(b"body");
        let flipped = |at: usize| {
            let mut bytes = good.clone();
            bytes[at] ^= 0x40;
            bytes
        };
        let last = good.len() - 1;
        for bytes in
            [b"GET / HTTP/1.1\r\nHost: moose\r\n\r\n".to_vec(), flipped(5), flipped(25), flipped(last)]
        {
            let ((sender, mut receiver), mut peer) = connection(&env).await;
            peer.write_all(&bytes).unwrap();
            let found = receiver.recv().await;
            assert!(matches!(found, Err(NetError::Malformed { .. })), "{found:?}");
            assert_closed((sender, receiver), peer).await;
        }
    });
}

#[test]
fn eof_within_a_frame_is_an_error() {
    run(|env, _, _| async move {
        let mut whole = mooseng_net::frame::encode(&small()).unwrap().to_vec();
        whole.extend_from_slice(b"body");
        for len in [1, 23, 24, 25, 28, whole.len() - 1] {
            let ((sender, mut receiver), mut peer) = connection(&env).await;
            peer.write_all(&whole).unwrap();
            peer.write_all(&whole[..len]).unwrap();
            peer.shutdown(std::net::Shutdown::Write).unwrap();
            assert!(receiver.recv().await.unwrap().is_some(), "the complete frame arrives");
            let found = receiver.recv().await;
            assert!(matches!(found, Err(NetError::Closed { .. })), "after {len} bytes: {found:?}");
            assert_closed((sender, receiver), peer).await;
        }
    });
}

/// The peer reads nothing, so a large frame is still in flight when the send is dropped.
#[test]
fn a_dropped_send_ends_its_own_receiver_too() {
    run(|env, _, _| async move {
        let ((mut sender, mut receiver), peer) = connection(&env).await;
        let body = Bytes::from(vec![7; 16 << 20]);
        let large = || Frame { head: Bytes::new(), body: Body::Bytes(body.clone()) };
        let both = async {
            sender.send(large()).await.unwrap();
            sender.send(large()).await.unwrap();
        };
        assert!(tokio::time::timeout(Duration::from_millis(200), both).await.is_err(), "send must block");
        let found = receiver.recv().await;
        assert!(matches!(found, Err(NetError::Closed { .. })), "{found:?}");
        drop(peer);
    });
}

#[test]
fn sending_a_truncated_extent_closes_the_connection() {
    run(|env, _, _| async move {
        let file = env.disk().open("file", OpenMode::New).await.unwrap();
        file.write_at(0, Bytes::from(vec![1; 10_000])).await.unwrap();
        let extent = file.extent(0, 10_000).await.unwrap();
        file.set_len(5_000).await.unwrap();
        let ((mut sender, _receiver), _peer) = connection(&env).await;
        let sent = sender.send(Frame { head: Bytes::new(), body: Body::Extent(extent) }).await;
        assert!(matches!(sent, Err(NetError::Closed { .. })), "{sent:?}");
    });
}
