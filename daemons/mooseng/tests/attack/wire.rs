//! What a second host sees: a capture of a mount's link, and the monitoring endpoint.

use super::env_with;
use crate::mount::can_mount;
use crate::support::{self, TempDir, get};
use rustix::fs::{Advice, fadvise};
use rustix::net::sockopt::set_socket_recv_buffer_size_force;
use rustix::net::{AddressFamily, RecvFlags, SocketType, eth, recv, socket};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Command, Stdio};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const CANARY: &str = "canary-never-on-the-wire";
const CONTROL: &str = "control-in-plain-text";
const HTTP: &str = "10.9.0.1:8080";

#[test]
fn another_host_sees_neither_files_nor_metrics() {
    if !can_mount("another_host_sees_neither_files_nor_metrics") {
        return;
    }
    let directory = TempDir::fresh();
    let mut hosts = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/attack/two-hosts"));
    hosts
        .args([crate::binary::path().as_str(), directory.as_str()])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut hosts = hosts.spawn().expect("bash");
    let other = BufReader::new(hosts.stdout.take().expect("piped")).lines().map_while(Result::ok).next();
    let path = directory.path().to_owned();
    let watching = std::thread::spawn(move || {
        let other =
            other.unwrap_or_else(|| panic!("not mounted: {:?}", fs::read_to_string(path.join("log"))));
        let namespace = File::open(format!("/proc/{other}/ns/net")).expect("open");
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).expect("setns");
        the_canary_is_not_on_the_wire(&path.join("mount"));
        metrics_need_a_reader(&path.join("data/credentials"));
    });
    let watched = watching.join();
    // This closes its standard input.
    hosts.wait().expect("wait");
    assert!(watched.is_ok());
}

/// Uses the canary as a name, as a small write that travels in its commit, and as the contents of large parts.
fn the_canary_is_not_on_the_wire(mount: &Path) {
    let wire = socket(AddressFamily::PACKET, SocketType::RAW, Some(eth::ALL)).expect("a packet socket");
    set_socket_recv_buffer_size_force(&wire, 256 << 20).expect("setsockopt");
    let large = CANARY.repeat(100_000);
    for text in [CANARY, &large] {
        let path = mount.join(format!("{CANARY}-{}", text.len()));
        let mut file = File::create(&path).expect("create");
        file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).expect("write");
        fadvise(&file, 0, None, Advice::DontNeed).expect("fadvise");
        drop(file);
        assert!(fs::read(&path).expect("read") == text.as_bytes());
    }
    assert_eq!(get(HTTP, &format!("/{CONTROL}")).0, "404");
    let (mut buffer, mut bytes, mut has_control) = (vec![0; 1 << 17], 0, false);
    while let Ok((length, _)) = recv(&wire, &mut buffer[..], RecvFlags::DONTWAIT) {
        let packet = String::from_utf8_lossy(&buffer[..length]);
        assert!(!packet.contains(CANARY), "{packet}");
        has_control |= packet.contains(CONTROL);
        bytes += length;
    }
    assert!(has_control && bytes > 2 * large.len(), "the capture is incomplete: {bytes} bytes");
}

fn metrics_need_a_reader(credentials: &Path) {
    assert_eq!([get(HTTP, "/health").0, get(HTTP, "/metrics").0], ["200", "403"]);
    for (file, is_anonymous, status) in
        [("reader.pem", false, "200"), ("reader.pem", true, "403"), ("chunk-101.pem", false, "403")]
    {
        let credential = mooseng::credentials::load(&credentials.join(file)).expect("a credential");
        let response = support::runtime().block_on(async {
            let (env, stream) = (env_with(&credential), tokio::net::TcpStream::connect(HTTP).await?);
            let anonymous = is_anonymous.then(|| env.authority().fingerprint(&credential.authorities[0]));
            let (mut stream, _) = env.net().keyring().connect(stream, anonymous, &["http/1.1"]).await?;
            stream.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").await?;
            stream.flush().await?;
            let mut response = String::new();
            stream.read_to_string(&mut response).await.map(|_| response)
        });
        let response = response.expect("a response");
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{file}: {response}");
    }
}
