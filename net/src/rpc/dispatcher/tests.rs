//! How the dispatcher handles valid and malformed frames.

use super::*;
use crate::rpc::admission::Admission;
use crate::rpc::config::Capacity;
use bytes::Bytes;
use mooseng_core::random::{Rng, stream};
use prost::Message;
use std::time::Duration;

fn at(millis: u64) -> Instant {
    Instant::from_nanos(millis * 1_000_000)
}

fn dispatcher(calls_max: usize) -> Dispatcher {
    let config = ServerConfig {
        clients: Capacity {
            connection_calls_max: calls_max,
            calls_max: 100,
            ..ServerConfig::default().clients
        },
        deadline_max: Duration::from_millis(500),
        drain_max: Duration::from_millis(50),
        idle_max: Duration::from_millis(1_000),
        ..ServerConfig::default()
    };
    Dispatcher::new(Address::new("caller"), None, config, &Admission::new(&config).clients, at(0))
}

/// The number of a high-priority method.
const HIGH_PRIORITY: u32 = 7;

fn access(method: u32) -> Access {
    Access { callers: Roles::ANYONE, high_priority: method == HIGH_PRIORITY }
}

fn frame(head: Header, message: &'static [u8]) -> Received {
    Received { head: Payload::from_bytes(message).into_head(&head), body: Bytes::new() }
}

fn call(number: u64, left_millis: u64) -> Received {
    let head =
        Header { method: 9, time_left_micros: left_millis * 1_000, ..Header::for_call(Kind::Call, number) };
    frame(head, b"ask")
}

fn feed(dispatcher: &mut Dispatcher, now: u64, received: Received) -> FrameAction {
    dispatcher.on_frame(at(now), received, access, false).unwrap()
}

fn task(action: FrameAction) -> Task {
    match action {
        FrameAction::Execute(task) => task,
        other => panic!("not admitted: {other:?}"),
    }
}

/// Returns the call number and status code of a refusal.
fn refused(action: FrameAction) -> (u64, Code) {
    let FrameAction::Send(frame) = action else { panic!("not refused: {action:?}") };
    let head = Header::decode(&frame.head).unwrap();
    assert_eq!(head.kind, Kind::Refusal);
    let detail = StatusDetail::decode(frame.head.slice(HEADER_BYTES..)).unwrap();
    (head.number, Status::from(detail).code)
}

#[test]
fn the_deadline_is_the_remaining_time_up_to_the_server_limit() {
    let mut dispatcher = dispatcher(9);
    let short = task(feed(&mut dispatcher, 1_000, call(4, 30)));
    assert_eq!((short.number, short.method, &short.incoming.message[..]), (4, 9, &b"ask"[..]));
    assert_eq!(short.incoming.call.deadline, at(1_030));
    let endless = task(feed(&mut dispatcher, 1_000, call(5, u64::MAX / 1_000)));
    assert_eq!(endless.incoming.call.deadline, at(1_500));
    assert_eq!(dispatcher.due(), at(1_030));
}

#[test]
fn a_reply_carries_its_call_number() {
    let mut dispatcher = dispatcher(9);
    task(feed(&mut dispatcher, 0, call(4, 30)));
    let reply = CallReply::from_bytes(b"reply", Body::Empty);
    let frame = dispatcher.complete(4, Ok(reply.clone())).unwrap();
    assert_eq!(Header::decode(&frame.head), Ok(Header::for_call(Kind::Reply, 4)));
    assert_eq!(&frame.head[HEADER_BYTES..], b"reply");
    assert!(dispatcher.complete(4, Ok(reply)).is_none());
}

#[test]
fn a_reply_too_large_for_a_frame_becomes_a_refusal() {
    let mut dispatcher = dispatcher(9);
    task(feed(&mut dispatcher, 0, call(4, 30)));
    let large = CallReply::from_bytes(&vec![0; 1 << 20], Body::Empty);
    let frame = dispatcher.complete(4, Ok(large)).unwrap();
    assert_eq!(refused(FrameAction::Send(frame)), (4, Code::Internal));
}

#[test]
fn an_overloaded_server_admits_only_high_priority_calls() {
    let mut dispatcher = dispatcher(2);
    task(feed(&mut dispatcher, 0, call(1, 30)));
    task(feed(&mut dispatcher, 0, call(2, 30)));
    assert_eq!(refused(feed(&mut dispatcher, 0, call(3, 30))), (3, Code::Overloaded));
    let one_way = || frame(Header { method: 9, ..Header::of(Kind::Notify) }, b"");
    task(feed(&mut dispatcher, 0, one_way()));
    task(feed(&mut dispatcher, 0, one_way()));
    assert!(matches!(feed(&mut dispatcher, 0, one_way()), FrameAction::Nothing));
    let high_priority = frame(
        Header { method: HIGH_PRIORITY, time_left_micros: 1, ..Header::for_call(Kind::Call, 4) },
        b"ask",
    );
    task(dispatcher.on_frame(at(0), high_priority, access, true).unwrap());
    dispatcher.complete(1, Err(Status::unimplemented(9)));
    assert_eq!(
        refused(dispatcher.on_frame(at(0), call(3, 30), access, true).unwrap()),
        (3, Code::Overloaded)
    );
    task(feed(&mut dispatcher, 0, call(3, 30)));
}

#[test]
fn a_connection_with_only_high_priority_calls_is_idle() {
    let mut dispatcher = dispatcher(2);
    let high_priority = frame(Header { method: HIGH_PRIORITY, ..Header::for_call(Kind::Call, 1) }, b"ask");
    task(feed(&mut dispatcher, 5, high_priority));
    assert_eq!(dispatcher.idle_since(), Some(at(5)));
    task(feed(&mut dispatcher, 6, call(2, 30)));
    assert_eq!(dispatcher.idle_since(), None);
    dispatcher.complete(2, Err(Status::unimplemented(9)));
    assert_eq!(dispatcher.idle_since(), Some(at(6)));
}

#[test]
fn a_cancelled_call_is_aborted_without_a_reply() {
    let mut dispatcher = dispatcher(9);
    let task = task(feed(&mut dispatcher, 0, call(4, 30)));
    assert!(matches!(
        feed(&mut dispatcher, 0, frame(Header::for_call(Kind::Cancel, 4), b"")),
        FrameAction::Nothing
    ));
    assert!(task.abort.handle().is_aborted());
    assert!(dispatcher.complete(4, Ok(CallReply::nothing())).is_none());
    // A cancel that races with the reply is not an error.
    assert!(matches!(
        feed(&mut dispatcher, 0, frame(Header::for_call(Kind::Cancel, 4), b"")),
        FrameAction::Nothing
    ));
}

#[test]
fn an_expired_call_is_aborted_with_a_deadline_error() {
    let mut dispatcher = dispatcher(9);
    let task = task(feed(&mut dispatcher, 0, call(4, 30)));
    assert!(dispatcher.expire(at(29)).is_none());
    assert_eq!(refused(dispatcher.expire(at(30)).unwrap()), (4, Code::Deadline));
    assert!(dispatcher.expire(at(30)).is_none());
    assert!(task.abort.handle().is_aborted());
}

#[test]
fn one_way_calls_get_no_reply_and_expire_at_the_max_deadline() {
    let mut dispatcher = dispatcher(9);
    let notify = || frame(Header { method: 9, ..Header::of(Kind::Notify) }, b"news");
    let first = task(feed(&mut dispatcher, 0, notify()));
    let second = task(feed(&mut dispatcher, 0, notify()));
    assert_ne!(first.number, second.number);
    assert!(dispatcher.complete(first.number, Ok(CallReply::nothing())).is_none());
    assert!(matches!(dispatcher.expire(at(500)), Some(FrameAction::Nothing)));
}

#[test]
fn draining_finishes_calls_in_flight_and_refuses_new_ones() {
    let mut dispatcher = dispatcher(9);
    task(feed(&mut dispatcher, 0, call(1, 30)));
    dispatcher.drain(at(10));
    assert_eq!(refused(feed(&mut dispatcher, 10, call(2, 30))), (2, Code::Unavailable));
    assert!(!dispatcher.should_close(at(10), true));
    dispatcher.complete(1, Ok(CallReply::nothing()));
    assert!(
        !dispatcher.should_close(at(10), false)
            && dispatcher.should_close(at(10), true)
            && dispatcher.should_close(at(60), false)
    );
}

#[test]
fn an_idle_connection_ends() {
    let mut dispatcher = dispatcher(9);
    feed(&mut dispatcher, 400, frame(Header::of(Kind::Ping), b""));
    assert_eq!(dispatcher.due(), at(1_400));
    assert!(!dispatcher.should_close(at(1_399), true) && dispatcher.should_close(at(1_400), true));
}

#[test]
fn protocol_violations_are_errors() {
    let mut dispatcher = dispatcher(9);
    task(feed(&mut dispatcher, 0, call(1, 30)));
    let twice = dispatcher.on_frame(at(0), call(1, 30), access, false).unwrap_err();
    assert_eq!(twice, "duplicate call number 1");
    for kind in [Kind::Hello, Kind::Reply, Kind::Refusal, Kind::Pong] {
        assert!(
            dispatcher.on_frame(at(0), frame(Header::for_call(kind, 1), b""), access, false).is_err(),
            "{kind:?}"
        );
    }
    let short = Received { head: Bytes::from_static(b"short"), body: Bytes::new() };
    assert!(dispatcher.on_frame(at(0), short, access, false).is_err());
}

/// Arbitrary bytes yield an action or an error, never a panic.
#[test]
fn malformed_input_never_panics() {
    let mut rng = stream(3, "rubbish heads", 0, 0);
    let (mut actions, mut errors) = (0, 0);
    for _ in 0..200 {
        let mut dispatcher = dispatcher(8);
        let mut admitted = 0;
        for now in 0..50 {
            let mut head = Header {
                kind: *rng.pick(&[Kind::Call, Kind::Notify, Kind::Cancel, Kind::Ping, Kind::Reply]),
                method: rng.word() as u32,
                number: rng.below(6),
                time_left_micros: rng.word(),
                is_traced: rng.chance(50_000),
            }
            .encode();
            if rng.chance(200_000) {
                head[rng.below(24) as usize] = rng.word() as u8;
            }
            let length = if rng.chance(100_000) { rng.below(24) as usize } else { 24 };
            let received = Received { head: Bytes::copy_from_slice(&head[..length]), body: Bytes::new() };
            match dispatcher.on_frame(at(now), received, access, rng.chance(50_000)) {
                Ok(action) => {
                    actions += 1;
                    admitted += usize::from(matches!(action, FrameAction::Execute(_)));
                }
                Err(_) => errors += 1,
            }
            while dispatcher.expire(at(now)).is_some() {}
        }
        assert!(admitted <= 50);
    }
    assert!(actions > 1_000 && errors > 1_000, "{actions} actions, {errors} errors");
}
