//! The call table's results, send order and limits.

use super::*;
use mooseng_core::env::Extent;
use mooseng_core::random::{Rng, stream};
use mooseng_core::time::WallTime;
use std::sync::Arc;

#[derive(Clone, Debug)]
struct TestExtent(u64);

impl Extent for TestExtent {
    fn len(&self) -> u64 {
        self.0
    }

    fn slice(&self, _offset: u64, len: u64) -> Arc<dyn Extent> {
        Arc::new(Self(len))
    }
}

fn config() -> ChannelConfig {
    ChannelConfig { calls_max: 3, queue_frames_max: 4, queue_bytes_max: 1_000, ..ChannelConfig::default() }
}

fn at(millis: u64) -> Instant {
    Instant::from_nanos(millis * 1_000_000)
}

fn table() -> CallTable {
    CallTable::new(&config())
}

fn begin(table: &mut CallTable, deadline: u64) -> (u64, oneshot::Receiver<CallResult>) {
    table.begin(7, Payload::from_bytes(b"ask"), Body::Empty, (at(0), at(deadline))).unwrap()
}

fn sent(table: &mut CallTable, now: u64) -> Option<Header> {
    table.next_frame(at(now)).map(|frame| Header::decode(&frame.head).unwrap())
}

fn reply(bytes: &'static [u8]) -> CallResult {
    Ok(Received { head: Bytes::from_static(bytes), body: Bytes::new() })
}

fn ended(receiver: &mut oneshot::Receiver<CallResult>) -> Option<CallResult> {
    receiver.try_recv().unwrap()
}

#[test]
fn replies_match_their_calls_in_any_order() {
    let mut table = table();
    let (first, mut first_end) = begin(&mut table, 100);
    let (second, mut second_end) = begin(&mut table, 50);
    assert!(table.was_never_sent(first));
    assert_eq!(sent(&mut table, 10).map(|head| (head.number, head.time_left_micros)), Some((first, 90_000)));
    assert_eq!(sent(&mut table, 10).map(|head| (head.number, head.time_left_micros)), Some((second, 40_000)));
    assert_eq!(sent(&mut table, 10), None);
    assert!(table.end(second, reply(b"second")));
    assert!(table.end(first, reply(b"first")));
    assert_eq!(ended(&mut first_end), Some(reply(b"first")));
    assert_eq!(ended(&mut second_end), Some(reply(b"second")));
    assert!(!table.end(first, reply(b"again")));
    assert_eq!(table.due(), None);
}

#[test]
fn remaining_time_is_computed_at_send_time() {
    let mut table = table();
    let _first = begin(&mut table, 100);
    assert_eq!(sent(&mut table, 99).map(|head| head.time_left_micros), Some(1_000));
    let _second = begin(&mut table, 100);
    assert_eq!(sent(&mut table, 200).map(|head| head.time_left_micros), Some(0));
}

#[test]
fn deadlines_end_calls_sent_or_not() {
    let mut table = table();
    let (_, mut sent_end) = begin(&mut table, 10);
    let (_, mut unsent_end) = begin(&mut table, 20);
    let (_, mut late_end) = begin(&mut table, 30);
    sent(&mut table, 0);
    assert_eq!(table.due(), Some(at(10)));
    assert_eq!(table.expire(at(9)), Expired { unanswered: 0, has_cancels: false });
    assert_eq!(table.expire(at(20)), Expired { unanswered: 1, has_cancels: false });
    assert_eq!(ended(&mut sent_end), Some(Err(CallError::Deadline)));
    assert_eq!(ended(&mut unsent_end), Some(Err(CallError::too_late())));
    assert_eq!(ended(&mut late_end), None);
    // The expired call that had not been sent is not sent any more.
    assert_eq!(sent(&mut table, 20).map(|head| head.number), Some(3));
    assert_eq!(sent(&mut table, 20), None);
}

#[test]
fn a_call_expires_only_after_its_time_without_progress() {
    let mut table = table();
    let large = Body::Extent(Arc::new(TestExtent(1 << 20)));
    let (number, mut end) = table.begin(7, Payload::empty(), large, (at(0), at(100))).unwrap();
    let (_, _small_end) = begin(&mut table, 10_000);
    assert_eq!(sent(&mut table, 0), Some(Header::for_call(Kind::Mark, 1)));
    table.flow.on_ack(Header::for_call(Kind::Ack, 1), at(0), WallTime(0)).unwrap();
    assert_eq!(sent(&mut table, 0).map(|head| head.kind), Some(Kind::Call), "a small call overtakes");
    assert_eq!(sent(&mut table, 0), Some(Header::for_call(Kind::Piece, number)));
    table.traffic.moved_at = at(90);
    assert_eq!(table.expire(at(189)), Expired::default());
    assert_eq!(table.expire(at(190)), Expired { unanswered: 0, has_cancels: true });
    assert_eq!(ended(&mut end), Some(Err(CallError::too_late())));
    let kinds = Vec::from_iter(std::iter::from_fn(|| sent(&mut table, 190)).map(|head| head.kind));
    assert_eq!(kinds, [Kind::Mark, Kind::Cancel]);
}

#[test]
fn a_lost_connection_distinguishes_sent_from_unsent_calls() {
    let mut table = table();
    let (_, mut sent_end) = begin(&mut table, 10);
    let (_, mut unsent_end) = begin(&mut table, 10);
    sent(&mut table, 0);
    assert!(table.fail_all("gone", true));
    assert_eq!(ended(&mut sent_end), Some(Err(CallError::Lost("gone".into()))));
    assert_eq!(ended(&mut unsent_end), Some(Err(CallError::Unreachable("gone".into()))));
    assert_eq!((sent(&mut table, 0), table.due(), table.fail_all("again", true)), (None, None, false));
}

#[test]
fn a_cancel_is_sent_only_for_sent_calls() {
    let mut table = table();
    let (first, _first_end) = begin(&mut table, 10);
    let (second, _second_end) = begin(&mut table, 10);
    sent(&mut table, 0);
    assert!(!table.abandon(second, true));
    assert!(table.abandon(first, true));
    assert!(!table.abandon(first, true));
    assert_eq!(sent(&mut table, 0), Some(Header::for_call(Kind::Cancel, first)));
    assert_eq!(sent(&mut table, 0), None);
    let (third, _third_end) = begin(&mut table, 10);
    sent(&mut table, 0);
    assert!(!table.abandon(third, false));
    assert_eq!(sent(&mut table, 0), None);
}

#[test]
fn calls_frames_and_bytes_are_limited() {
    let mut table = table();
    let ends: Vec<_> = (0..3).map(|_| begin(&mut table, 10)).collect();
    let more = |table: &mut CallTable, bytes: u64| {
        table
            .begin(7, Payload::empty(), Body::Extent(Arc::new(TestExtent(bytes))), (at(0), at(10)))
            .map(|(number, _)| number)
    };
    assert_eq!(more(&mut table, 0), Err(CallError::Overloaded), "a fourth call");
    assert_eq!(table.notify(1, Payload::empty()), Ok(()));
    assert_eq!(table.notify(1, Payload::empty()), Err(CallError::Overloaded), "a fifth frame");
    while sent(&mut table, 0).is_some() {}
    table.abandon(ends[0].0, false);
    assert_eq!(more(&mut table, 977), Err(CallError::Overloaded), "1,001 bytes with the header");
    let number = more(&mut table, 976).unwrap();
    assert_eq!(table.notify(1, Payload::empty()), Err(CallError::Overloaded), "24 bytes more");
    // Abandoning an unsent call frees its queue capacity.
    table.abandon(number, true);
    assert!(more(&mut table, 976).is_ok());
}

#[test]
fn pings_go_first() {
    let mut table = table();
    let _call = begin(&mut table, 10);
    table.ping();
    assert_eq!(sent(&mut table, 0), Some(Header::of(Kind::Ping)));
}

/// For any order of events, every call ends exactly once and nothing leaks.
#[test]
fn every_call_ends_once() {
    let mut rng = stream(1, "table", 0, 0);
    for _ in 0..200 {
        let mut table = table();
        let mut calls: Vec<(u64, oneshot::Receiver<CallResult>)> = Vec::new();
        for now in 0..60 {
            match rng.below(6) {
                0 | 1 => {
                    let deadline = at(now + rng.between(1, 30));
                    if let Ok(call) = table.begin(1, Payload::empty(), Body::Empty, (at(now), deadline)) {
                        calls.push(call);
                    }
                }
                2 => drop(table.next_frame(at(now))),
                3 if !calls.is_empty() => {
                    let number = calls[rng.below(calls.len() as u64) as usize].0;
                    if !table.was_never_sent(number) {
                        table.end(number, reply(b""));
                    }
                }
                4 if !calls.is_empty() => {
                    let (number, _) = calls.swap_remove(rng.below(calls.len() as u64) as usize);
                    table.abandon(number, true);
                }
                _ => drop(table.expire(at(now))),
            }
        }
        table.fail_all("over", true);
        for (number, mut result) in calls {
            assert!(ended(&mut result).is_some(), "call {number} never ended");
        }
        assert!(table.waiting.is_empty() && table.deadlines.is_empty() && table.queue_bytes == 0);
    }
}
