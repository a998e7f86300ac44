//! Peers with another protocol version, and peers that send malformed input.

use super::fixture::{ECHO, Fixture, with_fixture, with_server};
use crate::rpc::header::{Header, Kind};
use crate::rpc::hello::{LocalHello, Versions};
use crate::rpc::{CallError, ChannelConfig, ServerConfig};
use bytes::Bytes;
use mooseng_core::env::{Body, Frame, FrameReceiver, FrameSender, Machine};

fn versions(oldest: u32, newest: u32) -> Versions {
    Versions { oldest, newest }
}

#[test]
fn overlapping_versions_connect() {
    with_fixture(async |fixture| {
        fixture.open(ServerConfig { versions: versions(1, 2), ..ServerConfig::default() }).await;
        let channel = fixture.channel(ChannelConfig { versions: versions(2, 3), ..ChannelConfig::default() });
        assert!(channel.call(&ECHO, Bytes::new(), Body::Empty, fixture.within(100)).await.is_ok());
        assert!(fixture.env.notes().is_empty());
    });
}

#[test]
fn a_version_mismatch_is_logged_on_both_sides() {
    with_fixture(async |fixture| {
        fixture
            .open(ServerConfig { versions: versions(1, 2), build: "0.2", ..ServerConfig::default() })
            .await;
        let config = ChannelConfig { versions: versions(4, 5), build: "0.5", ..ChannelConfig::default() };
        let channel = fixture.channel(config);
        for _ in 0..3 {
            let error =
                channel.call(&ECHO, Bytes::new(), Body::Empty, fixture.within(500)).await.unwrap_err();
            assert!(matches!(&error, CallError::Unreachable(why) if why.contains("upgrade")), "{error}");
        }
        let callers_line = "server: peer (build 0.2) speaks protocol versions 1 to 2, this build (0.5) 4 to 5: \
             upgrade the older of the two";
        let servers_line = "caller was disconnected: peer (build 0.5) speaks protocol versions 4 to 5, \
             this build (0.2) 1 to 2: upgrade the older of the two";
        let notes = fixture.env.notes();
        assert_eq!(notes.iter().filter(|line| *line == callers_line).count(), 1, "{notes:?}");
        assert!(notes.iter().any(|line| line == servers_line), "{notes:?}");
    });
}

async fn send(sender: &mut Box<dyn FrameSender>, head: Bytes) {
    sender.send(Frame { head, body: Body::Empty }).await.unwrap();
}

/// Opens a raw connection to the server and completes the handshake.
async fn connect_raw(fixture: &Fixture) -> (Box<dyn FrameSender>, Box<dyn FrameReceiver>) {
    let (mut sender, mut receiver) = fixture.env.net().connect(&Fixture::address()).await.unwrap().split();
    send(&mut sender, LocalHello::new(Versions::default(), None, "by hand").head()).await;
    assert!(receiver.recv().await.unwrap().is_some(), "the server's hello");
    (sender, receiver)
}

fn bytes(head: Header) -> Bytes {
    Bytes::copy_from_slice(&head.encode())
}

#[test]
fn a_malformed_frame_disconnects_only_its_sender() {
    with_server(ServerConfig::default(), async |fixture, channel| {
        assert!(fixture.wait(&channel, 1, 100).await.is_ok());
        let malformed = [
            Bytes::from_static(b"short"),
            Bytes::from(vec![0xff; 100]),
            bytes(Header::for_call(Kind::Reply, 1)),
            bytes(Header::of(Kind::Hello)),
            bytes(Header::of(Kind::Call)),
        ];
        for (index, head) in malformed.into_iter().enumerate() {
            let (mut sender, mut receiver) = connect_raw(&fixture).await;
            send(&mut sender, head).await;
            assert!(!matches!(receiver.recv().await, Ok(Some(_))), "bad frame {index} got a reply");
            assert_eq!(fixture.env.notes().len(), index + 1, "{:?}", fixture.env.notes());
        }
        assert!(fixture.wait(&channel, 1, 100).await.is_ok());
        assert_eq!(fixture.env.network().connected(), 6, "the good caller kept its connection");
    });
}

#[test]
fn a_peer_without_a_valid_hello_is_disconnected() {
    with_fixture(async |fixture| {
        fixture.open(ServerConfig::default()).await;
        let (mut sender, mut receiver) =
            fixture.env.net().connect(&Fixture::address()).await.unwrap().split();
        send(&mut sender, Bytes::from_static(b"GET / HTTP/1.1\r\n\r\n")).await;
        while let Ok(Some(_)) = receiver.recv().await {}
        // A peer that sends nothing.
        let (_sender, mut receiver) = fixture.env.net().connect(&Fixture::address()).await.unwrap().split();
        assert!(!matches!(receiver.recv().await, Ok(Some(_))));
        assert_eq!(fixture.now_millis(), 2_000);
        assert_eq!(
            fixture.env.notes(),
            [
                "caller was disconnected: not the MooseNG protocol: the RPC header has 18 bytes, expected 24",
                "caller was disconnected: no handshake within 2s"
            ]
        );
    });
}

#[test]
fn logging_of_failed_handshakes_is_rate_limited() {
    with_fixture(async |fixture| {
        fixture.open(ServerConfig::default()).await;
        for _ in 0..100 {
            let (mut sender, mut receiver) =
                fixture.env.net().connect(&Fixture::address()).await.unwrap().split();
            send(&mut sender, Bytes::from_static(b"GET / HTTP/1.1\r\n\r\n")).await;
            while let Ok(Some(_)) = receiver.recv().await {}
        }
        assert_eq!(fixture.env.notes().len(), 5, "{:?}", fixture.env.notes());
        fixture.pause(10_000).await;
        let notes = fixture.env.notes();
        assert_eq!(notes.len(), 6, "{notes:?}");
        assert!(
            notes[5].starts_with("95 more lines like this one within 10s: caller was disconnected: "),
            "{notes:?}"
        );
    });
}

#[test]
fn a_server_that_sends_malformed_frames_is_disconnected() {
    let replies = [
        Bytes::from_static(b"short"),
        bytes(Header::for_call(Kind::Call, 1)),
        bytes(Header::for_call(Kind::Reply, 77)),
        Bytes::from([&Header::for_call(Kind::Refusal, 1).encode()[..], b"\xff\xff\xff"].concat()),
    ];
    for (index, malformed) in replies.into_iter().enumerate() {
        with_fixture(async |fixture| {
            let mut listener = fixture.env.net().listen(&Fixture::address()).await.unwrap();
            let channel = fixture.channel(ChannelConfig::default());
            let server = async {
                let (mut sender, mut receiver) = listener.accept().await.unwrap().conn.split();
                receiver.recv().await.unwrap();
                send(&mut sender, LocalHello::new(Versions::default(), None, "by hand").head()).await;
                receiver.recv().await.unwrap();
                send(&mut sender, malformed).await;
                while let Ok(Some(_)) = receiver.recv().await {}
            };
            let (error, ()) = futures::future::join(fixture.wait(&channel, 1, 100), server).await;
            assert!(matches!(error, Err(CallError::Lost(_))), "bad frame {index}: {error:?}");
            assert_eq!(fixture.env.notes().len(), 1, "{:?}", fixture.env.notes());
        });
    }
}

#[test]
fn damage_on_the_wire_ends_the_connection_on_both_sides() {
    with_server(ServerConfig::default(), async |fixture, channel| {
        let (lost, ()) = futures::future::join(fixture.wait(&channel, 500, 1_000), async {
            fixture.pause(1).await;
            fixture.env.network().corrupt();
        })
        .await;
        assert!(matches!(&lost, Err(CallError::Lost(why)) if why.contains("a bit flipped")), "{lost:?}");
        fixture.pause(1).await;
        assert_eq!(fixture.log(), ["waits 500 of 1000", "dropped 500"]);
        assert_eq!(fixture.env.notes().len(), 2, "{:?}", fixture.env.notes());
        assert!(fixture.wait(&channel, 1, 1_000).await.is_ok(), "over a new connection");
    });
}
