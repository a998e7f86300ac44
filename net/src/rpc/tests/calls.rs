//! Calls on a healthy connection: concurrency, deadlines and limits.

use super::fixture::{ECHO, LEAD, NEWS, WAIT, with_client_capacity, with_fixture, with_server};
use crate::rpc::{CallError, ChannelConfig, Code, Method, ServerConfig};
use bytes::Bytes;
use futures::future::{join, join_all};
use mooseng_core::env::{Address, Body, FRAME_HEAD_BYTES_MAX, Machine, timeout};
use std::time::Duration;

#[test]
fn messages_and_bodies_round_trip() {
    with_server(ServerConfig::default(), async |fixture, channel| {
        let body = Body::Bytes(Bytes::from_static(b"body"));
        let reply =
            channel.call(&ECHO, Bytes::from_static(b"message"), body, fixture.within(100)).await.unwrap();
        assert_eq!((&reply.head[..], &reply.body[..]), (&b"message"[..], &b"body"[..]));
        let reply = channel.call(&ECHO, Bytes::new(), Body::Empty, fixture.within(100)).await.unwrap();
        assert!(reply.head.is_empty() && reply.body.is_empty());
        assert_eq!(fixture.env.network().connected(), 1, "one connection for all calls");
    });
}

#[test]
fn calls_share_a_connection_and_complete_out_of_order() {
    with_server(ServerConfig::default(), async |fixture, channel| {
        let done = mooseng_core::sync::Mutex::new(Vec::new());
        let calls = [30, 10, 20, 5].map(|millis| {
            let (fixture, channel, done) = (&fixture, &channel, &done);
            async move {
                let reply = fixture.wait(channel, millis, 1_000).await.unwrap();
                assert_eq!(reply.head, millis.to_string());
                done.lock().push(millis);
            }
        });
        join_all(calls).await;
        assert_eq!(*done.lock(), [5, 10, 20, 30]);
        assert_eq!(fixture.now_millis(), 30, "they did not wait for each other");
        assert_eq!(fixture.env.network().connected(), 1);
    });
}

#[test]
fn a_refusal_carries_its_code_and_leader_hint() {
    with_server(ServerConfig::default(), async |fixture, channel| {
        let refusal = channel.call(&LEAD, Bytes::new(), Body::Empty, fixture.within(100)).await.unwrap_err();
        let CallError::Status(status) = refusal else { panic!("{refusal}") };
        assert_eq!((status.code, status.leader), (Code::NotLeader, Some(Address::new("elsewhere"))));
        static UNKNOWN: Method = Method::open(99, "Lab.Unknown", false);
        let refusal =
            channel.call(&UNKNOWN, Bytes::new(), Body::Empty, fixture.within(100)).await.unwrap_err();
        assert!(matches!(refusal, CallError::Status(status) if status.code == Code::Unimplemented));
        let large = Bytes::from(vec![0; FRAME_HEAD_BYTES_MAX]);
        let refusal = channel.call(&ECHO, large, Body::Empty, fixture.within(100)).await.unwrap_err();
        assert!(matches!(refusal, CallError::Status(status) if status.code == Code::Invalid));
        // The connection survives these errors.
        assert!(channel.call(&ECHO, Bytes::new(), Body::Empty, fixture.within(100)).await.is_ok());
        assert_eq!(fixture.env.network().connected(), 1);
    });
}

#[test]
fn the_deadline_ends_the_call_on_both_sides() {
    with_server(ServerConfig::default(), async |fixture, channel| {
        assert_eq!(fixture.wait(&channel, 500, 40).await, Err(CallError::Deadline));
        assert_eq!(fixture.now_millis(), 40);
        fixture.pause(1).await;
        assert_eq!(fixture.log(), ["waits 500 of 40", "dropped 500"]);
        // A call whose deadline has already passed is not sent.
        let past = channel.call(&WAIT, Bytes::from_static(b"1"), Body::Empty, fixture.within(0)).await;
        assert_eq!((past, fixture.log().len()), (Err(CallError::too_late()), 2));
    });
}

#[test]
fn a_servers_own_limit_ends_a_call_that_would_wait_forever() {
    with_fixture(async |fixture| {
        let deadline_max = Duration::from_millis(70);
        fixture.open(ServerConfig { deadline_max, ..ServerConfig::default() }).await;
        let channel = fixture.channel(ChannelConfig::default());
        assert_eq!(fixture.wait(&channel, 100_000, 1_000_000).await, Err(CallError::Deadline));
        assert_eq!(
            (fixture.now_millis(), fixture.log()),
            (70, vec!["waits 100000 of 70".into(), "dropped 100000".into()])
        );
    });
}

#[test]
fn dropping_a_call_aborts_its_handler() {
    with_server(ServerConfig::default(), async |fixture, channel| {
        let timed_out =
            timeout(&fixture.env.env(), Duration::from_millis(10), fixture.wait(&channel, 500, 1_000)).await;
        assert!(timed_out.is_err());
        fixture.pause(1).await;
        assert_eq!(
            (fixture.now_millis(), fixture.log()),
            (11, vec!["waits 500 of 1000".into(), "dropped 500".into()])
        );
    });
}

/// The cancel frame is optional.
#[test]
fn without_a_cancel_the_handler_is_aborted_at_the_deadline() {
    with_fixture(async |fixture| {
        fixture.env.buggify_at("rpc-cancel-not-sent");
        fixture.open(ServerConfig::default()).await;
        let channel = fixture.channel(ChannelConfig::default());
        let timed_out =
            timeout(&fixture.env.env(), Duration::from_millis(10), fixture.wait(&channel, 500, 100)).await;
        assert!(timed_out.is_err());
        fixture.pause(80).await;
        assert_eq!(fixture.log(), ["waits 500 of 100"]);
        fixture.pause(20).await;
        assert_eq!(fixture.log(), ["waits 500 of 100", "dropped 500"]);
    });
}

#[test]
fn an_overloaded_server_refuses_calls_at_once() {
    with_server(
        with_client_capacity(|capacity| capacity.connection_calls_max = 2),
        async |fixture, channel| {
            let calls = (0..3).map(|_| fixture.wait(&channel, 50, 1_000));
            let results = join(join_all(calls), async {
                fixture.pause(1).await;
                fixture.wait(&channel, 1, 1_000).await
            });
            let (first, late) = results.await;
            assert_eq!(first.iter().filter(|result| result.is_ok()).count(), 2);
            assert_eq!(first[2], Err(CallError::Overloaded));
            assert_eq!(late, Err(CallError::Overloaded));
            assert!(fixture.wait(&channel, 1, 1_000).await.is_ok(), "capacity is free again");
        },
    );
}

#[test]
fn the_limit_on_all_calls_holds_across_connections() {
    with_fixture(async |fixture| {
        fixture.open(with_client_capacity(|capacity| capacity.calls_max = 2)).await;
        let channels: Vec<_> = (0..3).map(|_| fixture.channel(ChannelConfig::default())).collect();
        let calls = channels.iter().flat_map(|channel| (0..4).map(|_| fixture.wait(channel, 50, 1_000)));
        let results = join_all(calls).await;
        assert_eq!(
            results.iter().filter(|result| **result == Err(CallError::Overloaded)).count(),
            12 - 2 - 3
        );
        assert!(results.chunks(4).all(|of_one| of_one[0].is_ok()), "each connection has one reserved call");
    });
}

#[test]
fn one_way_messages_arrive_in_order_and_are_dropped_when_the_queue_is_full() {
    with_fixture(async |fixture| {
        fixture.open(ServerConfig::default()).await;
        let channel = fixture.channel(ChannelConfig { queue_frames_max: 3, ..ChannelConfig::default() });
        let sent: Vec<_> = (0..5).map(|news| channel.notify(&NEWS, Bytes::from(news.to_string()))).collect();
        let full = Err(CallError::Overloaded);
        assert_eq!(sent, [Ok(()), Ok(()), Ok(()), full.clone(), full]);
        fixture.pause(10).await;
        assert_eq!(fixture.log(), ["news 0", "news 1", "news 2"]);
        assert_eq!(channel.notify(&NEWS, Bytes::from_static(b"5")), Ok(()));
        fixture.pause(10).await;
        assert_eq!(fixture.log().last().map(String::as_str), Some("news 5"));
    });
}

#[test]
fn a_stalled_connection_applies_back_pressure() {
    with_server(
        with_client_capacity(|capacity| capacity.connection_calls_max = 4),
        async |fixture, channel| {
            let echo = || channel.call(&ECHO, Bytes::new(), Body::Empty, fixture.within(500));
            assert!(echo().await.is_ok());
            let results = join(join_all((0..40).map(|_| echo())), async {
                fixture.env.network().stall(true);
                fixture.pause(100).await;
                fixture.env.network().stall(false);
            });
            let (results, ()) = results.await;
            assert!(
                results.iter().all(|result| result.is_ok() || *result == Err(CallError::Overloaded)),
                "{results:?}"
            );
            assert!(results.iter().any(|result| result.is_ok()));
        },
    );
}

#[test]
fn the_connection_closes_with_the_last_clone_of_the_channel() {
    with_server(ServerConfig::default(), async |fixture, channel| {
        let clone = channel.clone();
        assert!(fixture.wait(&channel, 1, 100).await.is_ok());
        assert_eq!(fixture.env.tasks(), 3, "the server, its connection and the caller's link");
        drop(channel);
        assert!(fixture.wait(&clone, 1, 100).await.is_ok());
        drop(clone);
        fixture.pause(1).await;
        assert_eq!(fixture.env.tasks(), 1, "the server");
    });
}
