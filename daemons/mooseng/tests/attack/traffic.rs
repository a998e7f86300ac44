//! Attacks on the transport: other protocols, floods, and an attacker between two peers.

use crate::Cluster;
use crate::support::{self, WAIT_MAX};
use bytes::Bytes;
use futures::future::join;
use mooseng_core::env::{Address, Authority, Body, Frame, Net, Received};
use mooseng_core::sync::Mutex;
use mooseng_machine::X509;
use mooseng_net::frame::encode_whole;
use mooseng_net::proto::cluster::{ClusterClient, StatusRequest};
use mooseng_net::rpc::{Channel, ChannelConfig};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io::Write;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// The first byte of a TLS record with an alert, and of one with a handshake message.
const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
/// Half-open connections to each of three ports.
const FLOOD: usize = 1_500;

/// Sends bytes, and returns everything that the server sends until it closes the connection.
async fn exchange(port: u16, bytes: &[u8]) -> Vec<u8> {
    let (mut stream, mut reply) =
        (TcpStream::connect(("127.0.0.1", port)).await.expect("connect"), Vec::new());
    let _ = stream.write_all(bytes).await;
    let _ = tokio::time::timeout(WAIT_MAX, stream.read_to_end(&mut reply)).await.expect("the server closes");
    reply
}

/// A ClientHello of TLS 1.2 that a server with a P-256 key could accept.
fn old_client_hello() -> Vec<u8> {
    let extensions = [0, 10, 0, 4, 0, 2, 0, 23, 0, 11, 0, 2, 1, 0, 0, 13, 0, 4, 0, 2, 4, 3, 0, 23, 0, 0];
    let hello = [&[3, 3][..], &[7; 32], &[0, 0, 2, 0xc0, 0x2b, 1, 0, 0, extensions.len() as u8], &extensions]
        .concat();
    [&[HANDSHAKE, 3, 3, 0, hello.len() as u8 + 4, 1, 0, 0, hello.len() as u8][..], &hello].concat()
}

pub(super) async fn plain_text_and_old_tls_are_refused(cluster: &Cluster) {
    let frame = encode_whole(&Received { head: Bytes::from_static(&[1; 40]), body: Bytes::new() }, true)
        .expect("a frame");
    for port in cluster.ports() {
        for plain in [&frame[..], b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"] {
            let reply = exchange(port, plain).await;
            assert!(matches!(reply[..], [] | [ALERT, _, _, _, _, _, _]), "{port}: {reply:?}");
        }
        const PROTOCOL_VERSION: u8 = 70;
        assert_eq!(
            exchange(port, &old_client_hello()).await,
            [ALERT, 3, 3, 0, 2, 2, PROTOCOL_VERSION],
            "{port}"
        );
    }
}

pub(super) fn half_open_handshakes_block_no_client(cluster: &Cluster) {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).expect("setrlimit");
    let (mut streams, hello) = (Vec::new(), old_client_hello());
    for port in cluster.ports() {
        for number in 0..FLOOD {
            let mut stream = std::net::TcpStream::connect(("127.0.0.1", port)).expect("connect");
            let _ = stream.write_all(&hello[..number % hello.len()]);
            streams.push(stream);
        }
    }
    let server = cluster.servers()[0].to_string();
    let descriptors =
        std::fs::read_dir(format!("/proc/{}/fd", cluster.processes()[0].as_raw_nonzero())).expect("readdir");
    assert!(descriptors.count() < FLOOD, "the server keeps all half-open connections");
    crate::stdout(crate::binary::run(&["debug", "ns", "ls", "/", "--metadata", &server, "--timeout", "5m"]));
}

/// Copies one direction of a connection, and records it. Flips a bit in the byte at `flip`.
async fn copy(
    mut source: impl AsyncRead + Unpin,
    mut target: impl AsyncWrite + Unpin,
    seen: &Mutex<Vec<u8>>,
    flip: usize,
) {
    let mut buffer = vec![0; 1 << 16];
    while let Ok(length @ 1..) = source.read(&mut buffer).await {
        let at = seen.lock().len();
        seen.lock().extend(&buffer[..length]);
        buffer[..length].get_mut(flip.wrapping_sub(at)).into_iter().for_each(|byte| *byte ^= 1);
        if target.write_all(&buffer[..length]).await.is_err() {
            break;
        }
    }
    let _ = target.shutdown().await;
}

/// Relays one connection to `target`. Returns its address, and what the caller and the server have sent so far.
async fn relay(target: &Address, flip: usize) -> (Address, Arc<[Mutex<Vec<u8>>; 2]>) {
    let (listener, seen) =
        (TcpListener::bind("127.0.0.1:0").await.expect("bind"), Arc::<[Mutex<_>; 2]>::default());
    let (address, target, record) =
        (listener.local_addr().expect("an address"), target.to_string(), seen.clone());
    tokio::spawn(async move {
        let (from_caller, to_caller) = listener.accept().await.expect("accept").0.into_split();
        let (from_server, to_server) = TcpStream::connect(target).await.expect("connect").into_split();
        join(
            copy(from_caller, to_server, &record[0], flip),
            copy(from_server, to_caller, &record[1], usize::MAX),
        )
        .await;
    });
    (Address::new(address.to_string()), seen)
}

fn contains(bytes: &[u8], text: &[u8]) -> bool {
    bytes.windows(text.len()).any(|window| window == text)
}

/// The relay runs on this host, as an unprivileged user could. So both ends see a loopback connection.
pub(super) async fn a_relay_can_neither_read_nor_alter_nor_replay(cluster: &Cluster) {
    let (env, server) = (cluster.env("operator.pem"), cluster.servers()[0].clone());
    let (address, seen) = relay(&server, usize::MAX).await;
    let mut config =
        ChannelConfig { connect_max: WAIT_MAX, build: "the canary build", ..ChannelConfig::default() };
    config.liveness.silence_max = WAIT_MAX;
    let client = ClusterClient::new(Channel::new(&env, address, config));
    let reply = client.status(&StatusRequest {}, env.clock().now() + WAIT_MAX).await.expect("a reply");
    let [sent, received] = seen.each_ref().map(|bytes| bytes.lock().clone());
    assert!(!contains(&sent, config.build.as_bytes()));
    assert!(!contains(&sent, b"operator/admin") && !contains(&received, &reply.groups[0].state_hash));
    // The server answers the first message with a new key, and then cannot decrypt the others.
    let replayed = exchange(cluster.port as u16, &sent).await;
    assert!(replayed.len() < received.len() - 100, "{} of {} bytes", replayed.len(), received.len());

    // The body has no checksum of its own, so only TLS can detect the change.
    let mut listener = env.net().listen(&support::address()).await.expect("listen");
    for (flip, arrives) in [(usize::MAX, true), (50_000, false)] {
        let (address, _) = relay(&listener.address(), flip).await;
        let (conn, accepted) = join(env.net().connect(&address), listener.accept()).await;
        let ((mut sender, _receiver), (_sender, mut receiver)) =
            (conn.expect("connect").split(), accepted.expect("accept").conn.split());
        let frame = Frame { head: Bytes::new(), body: Body::Checksummed(vec![0; 100_000].into()) };
        assert_eq!(join(sender.send(frame), receiver.recv()).await.1.is_ok(), arrives);
    }
}

pub(super) async fn an_anonymous_caller_cannot_send_long_frames(cluster: &Cluster) {
    let (env, fingerprint) =
        (cluster.env("operator.pem"), X509.fingerprint(&cluster.authority().certificate));
    let mut listener = env.net().listen(&support::address()).await.expect("listen");
    let address = listener.address();
    let (conn, accepted) =
        join(env.net().connect_anonymously(&address, fingerprint), listener.accept()).await;
    let ((mut sender, _receiver), (_sender, mut receiver)) =
        (conn.expect("connect").split(), accepted.expect("accept").conn.split());
    for (length, arrives) in [(60_000, true), (1 << 20, false)] {
        let frame = Frame { head: Bytes::new(), body: Body::Bytes(vec![0; length].into()) };
        assert_eq!(join(sender.send(frame), receiver.recv()).await.1.is_ok(), arrives);
    }
}
