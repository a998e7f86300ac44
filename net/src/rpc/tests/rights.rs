//! Who may call a method, which capacity a caller gets, and which servers a caller accepts.

use super::fixture::{ECHO, Fixture, with_client_capacity, with_fixture};
use crate::proto::chunk::chunk_methods;
use crate::proto::raft::raft_methods;
use crate::proto::rpc::Hello;
use crate::rpc::header::{HEADER_BYTES, Header, Kind};
use crate::rpc::payload::Payload;
use crate::rpc::{Admission, CallError, Channel, ChannelConfig, Code, Method, ServerConfig, serve};
use bytes::Bytes;
use mooseng_core::env::{Body, Frame, Machine};
use mooseng_core::id::ServerId;
use mooseng_core::identity::Fingerprint;
use mooseng_core::plant::with_bug;
use prost::Message;
use std::time::Duration;

async fn call(fixture: &Fixture, channel: &Channel, method: &'static Method) -> Result<(), CallError> {
    channel.call(method, Bytes::new(), Body::Empty, fixture.within(100)).await.map(drop)
}

/// Calls a server with the certificate `server`.
fn reach(server: &str, config: ChannelConfig, method: &'static Method) -> Result<(), CallError> {
    with_fixture(async |fixture| {
        fixture.env.network().connect_as("meta/9", server);
        fixture.open(ServerConfig::default()).await;
        call(&fixture, &fixture.channel(config), method).await
    })
}

#[test]
fn an_anonymous_caller_is_denied() {
    let config = ChannelConfig { anonymous: Some(Fingerprint([0; 32])), ..ChannelConfig::default() };
    let denied = reach("meta/1", config, &ECHO);
    assert!(matches!(denied, Err(CallError::Status(status)) if status.code == Code::Denied));
    assert_eq!(with_bug("method-open-to-all", || reach("meta/1", config, &ECHO)), Ok(()));
}

#[test]
fn nothing_is_sent_to_a_server_of_another_role() {
    let is_sent = |server, method| {
        !matches!(reach(server, ChannelConfig::default(), method), Err(CallError::Unreachable(_)))
    };
    assert!(is_sent("meta/1", &raft_methods::INQUIRE) && is_sent("chunk/1", &chunk_methods::STATUS));
    assert!(!is_sent("chunk/1", &raft_methods::INQUIRE) && !is_sent("meta/1", &chunk_methods::STATUS));
    assert!(!is_sent("mount/1", &ECHO));
    with_fixture(async |fixture| {
        fixture.open(ServerConfig::default()).await;
        let connected = fixture.channel(ChannelConfig::default());
        assert_eq!(call(&fixture, &connected, &ECHO).await, Ok(()));
        assert!(matches!(
            call(&fixture, &connected, &chunk_methods::STATUS).await,
            Err(CallError::Unreachable(_))
        ));
    });
}

#[test]
fn nothing_is_sent_to_a_server_of_another_number() {
    let config = ChannelConfig::default().only(ServerId(101));
    assert_eq!(reach("chunk/101", config, &ECHO), Ok(()));
    assert!(matches!(reach("chunk/102", config, &ECHO), Err(CallError::Unreachable(_))));
}

/// Whether a caller gets in while clients have no slot.
fn is_admitted(caller: &str) -> bool {
    with_fixture(async |fixture| {
        fixture.env.network().connect_as(caller, "meta/1");
        fixture.open(with_client_capacity(|capacity| capacity.connections_max = 0)).await;
        let (mut sender, mut receiver) =
            fixture.env.net().connect(&Fixture::address()).await.unwrap().split();
        let hello = Hello { version_oldest: 1, version_newest: 99, ..Hello::default() };
        let head = Payload::of(&hello).into_head(&Header::of(Kind::Hello));
        sender.send(Frame { head, body: Body::Empty }).await.unwrap();
        let reply = receiver.recv().await.unwrap().unwrap();
        Hello::decode(reply.head.slice(HEADER_BYTES..)).unwrap().refusal.is_empty()
    })
}

#[test]
fn the_capacity_follows_from_the_certificate() {
    assert!(is_admitted("chunk/101") && is_admitted("meta/2") && !is_admitted("mount/a"));
}

#[test]
fn an_old_connection_is_replaced_between_two_calls() {
    with_fixture(async |fixture| {
        fixture.open(ServerConfig { age_max: Duration::from_millis(50), ..ServerConfig::default() }).await;
        let channel = fixture.channel(ChannelConfig::default());
        assert!(fixture.wait(&channel, 80, 100).await.is_ok());
        fixture.pause(1).await;
        assert_eq!(call(&fixture, &channel, &ECHO).await, Ok(()));
        assert_eq!(fixture.env.network().connected(), 2);
    });
}

/// Whether the server accepts the calls that `peer` forwards for `client`.
fn may_forward(peer: &str, client: &str) -> bool {
    with_fixture(async |fixture| {
        fixture.env.network().connect_as(client, "meta/1");
        let client = fixture.env.net().identity();
        fixture.env.network().connect_as(peer, "meta/1");
        fixture.open(ServerConfig::default()).await;
        let channel =
            Channel::forwarding(&fixture.env.env(), Fixture::address(), ChannelConfig::default(), client);
        call(&fixture, &channel, &ECHO).await.is_ok()
    })
}

#[test]
fn only_a_metadata_server_forwards_and_only_for_clients() {
    assert!(may_forward("meta/2", "reader/a"));
    assert!(!may_forward("meta/2", "meta/3") && !may_forward("chunk/101", "operator/a"));
    assert!(!may_forward("reader/a", "operator/a"));
}

#[test]
fn a_relay_connects_only_to_members_and_never_with_its_own_rights() {
    with_fixture(async |fixture| {
        fixture.env.network().connect_as("meta/2", "meta/1");
        let net = fixture.env.net();
        let member = Fixture::address();
        let config = ServerConfig::default();
        let admission = Admission::new(&config);
        admission.relay_targets.set(&[member.as_str()]);
        let listener = net.listen(&member).await.unwrap();
        fixture
            .env
            .env()
            .spawn("server", serve(fixture.env.env(), listener, fixture.clone(), config, admission));
        for (conn, target, refusal) in [
            (
                net.connect_anonymously(&member, Fingerprint([0; 32])).await,
                member.as_str(),
                "only a caller with",
            ),
            (net.connect(&member).await, "elsewhere:22", "relay_target"),
            // The target accepts no forwarded calls of a server.
            (net.connect(&member).await, member.as_str(), "no connection"),
        ] {
            let (mut sender, mut receiver) = conn.unwrap().split();
            let hello = Hello { version_newest: 99, relay_target: target.into(), ..Hello::default() };
            let head = Payload::of(&hello).into_head(&Header::of(Kind::Hello));
            sender.send(Frame { head, body: Body::Empty }).await.unwrap();
            let reply = receiver.recv().await.unwrap().unwrap();
            assert!(Hello::decode(reply.head.slice(HEADER_BYTES..)).unwrap().refusal.starts_with(refusal));
        }
    });
}
