//! Bodies arrive intact, and flows that share a link fill it, keep its queue short, and get equal rates.

use super::*;
use mooseng_core::random::{Rng, stream};
use std::collections::BTreeSet;

const MIB: usize = 1 << 20;

fn at(micros: u64) -> Instant {
    Instant::from_nanos(micros * 1_000)
}

fn wall(micros: u64) -> WallTime {
    WallTime(micros as i64 * 1_000)
}

fn bytes_of(body: Body) -> Bytes {
    match body {
        Body::Bytes(bytes) => bytes,
        _ => Bytes::new(),
    }
}

fn header(frame: &Frame) -> Header {
    Header::decode(&frame.head).unwrap()
}

fn ack(number: u64, arrival_micros: u64) -> Header {
    Header { time_left_micros: arrival_micros, ..Header::for_call(Kind::Ack, number) }
}

/// Senders with endless bodies, behind one link with an endless queue.
struct SharedLink {
    flows: Vec<Flow<()>>,
    micros_per_kib: f64,
    round_trip_micros: u64,
    now: u64,
    busy_until: f64,
    /// The flow and the number of each mark, by the time of its acknowledgement. Number 0 is a timer.
    acks: BTreeSet<(u64, usize, u64)>,
}

struct Measured {
    /// Each flow's share of the link's rate.
    shares: Vec<f64>,
    queue_millis_max: f64,
}

impl SharedLink {
    fn new(megabits: f64, round_trip_micros: u64) -> Self {
        let micros_per_kib = 8_192.0 / megabits;
        Self {
            flows: Vec::new(),
            micros_per_kib,
            round_trip_micros,
            now: 0,
            busy_until: 0.0,
            acks: BTreeSet::new(),
        }
    }

    /// Sends all that the window allows, and returns the time that it takes on the link.
    fn send(&mut self, index: usize) -> f64 {
        static BODY: [u8; MIB] = [0; MIB];
        let (flow, mut micros) = (&mut self.flows[index], 0.0);
        loop {
            if flow.len() == 0 {
                flow.push(1, (), Body::Bytes(Bytes::from_static(&BODY)));
            }
            self.busy_until = self.busy_until.max(self.now as f64);
            if let Some(mark) = flow.next_signal(at(self.now)) {
                self.acks.insert((
                    self.busy_until as u64 + self.round_trip_micros,
                    index,
                    header(&mark).number,
                ));
                continue;
            }
            let body = match flow.next_step(at(self.now), false) {
                Some(Step::Piece(Frame { body, .. }) | Step::Last { body, .. }) => body,
                None => return micros,
            };
            let took = body.len() as f64 / 1_024.0 * self.micros_per_kib;
            self.busy_until += took;
            micros += took;
        }
    }

    fn run(&mut self, flows: usize, seconds: u64) -> Measured {
        self.flows.resize_with(flows, Flow::default);
        let end = self.now + seconds * 1_000_000;
        let mut micros = Vec::from_iter((0..flows).map(|index| self.send(index)));
        let mut queue_max: f64 = 0.0;
        while self.now < end {
            let (now, index, number) = self.acks.pop_first().expect("a closed window has a mark under way");
            self.now = now;
            let flow = &mut self.flows[index];
            if number == 0 {
                flow.on_timer(at(now));
            } else {
                flow.on_ack(ack(number, now), at(now), wall(now)).unwrap();
                self.acks.extend(flow.due().map(|due| (due.as_nanos().div_ceil(1_000), index, 0)));
            }
            micros[index] += self.send(index);
            queue_max = queue_max.max(self.busy_until - now as f64);
        }
        let shares = micros.iter().map(|micros| micros / (seconds as f64 * 1e6)).collect();
        Measured { shares, queue_millis_max: queue_max / 1e3 }
    }
}

impl Measured {
    #[track_caller]
    fn check(&self, queue_millis_max: f64) {
        let Self { shares, queue_millis_max: found } = self;
        let total: f64 = shares.iter().sum();
        let (least, most) =
            shares.iter().fold((1.0, 0.0), |(low, high), share| (share.min(low), share.max(high)));
        assert!(total > 0.95 && most < 2.0 * least, "shares {shares:?}");
        assert!(*found < queue_millis_max, "a queue of {found} ms");
    }
}

#[test]
fn flows_fill_their_link_and_keep_its_queue_short() {
    for (megabits, flows, queue_millis_max) in [
        (1.0, 6, 300.0),
        (2.0, 3, 150.0),
        (10.0, 3, 150.0),
        (100.0, 1, 50.0),
        (100.0, 3, 50.0),
        (100.0, 6, 60.0),
        (1_000.0, 3, 50.0),
    ] {
        let mut link = SharedLink::new(megabits, 200);
        // The queue must not grow from one period to the next.
        link.run(flows, 200);
        link.run(flows, 30).check(queue_millis_max);
    }
}

#[test]
fn a_late_flow_gets_its_share() {
    let mut link = SharedLink::new(100.0, 200);
    link.run(2, 13);
    link.run(3, 20);
    link.run(3, 10).check(50.0);
}

#[test]
fn the_window_follows_a_longer_route() {
    let mut link = SharedLink::new(100.0, 200);
    link.run(1, 5);
    link.round_trip_micros = 100_000;
    link.run(1, 30);
    // After a pause, a whole window leaves at once.
    link.run(1, 30).check(200.0);
}

#[test]
fn bodies_arrive_intact_amid_cancels() {
    let mut rng = stream(1, "flow", 0, 0);
    let source = Bytes::from_iter((0..2 * MIB).map(|_| rng.word() as u8));
    let (mut sender, mut receiver) = (Flow::<()>::default(), Flow::<()>::default());
    let (mut waiting, mut arrived) = (BTreeMap::new(), 0);
    for now in 1..30_000 {
        if waiting.len() < 6 {
            let length_max = *rng.pick(&[100_000, MIB as u64]);
            let length = rng.between(SMALL_BODY_BYTES_MAX + 1, length_max);
            let body = source.slice(now as usize..(now + length) as usize);
            sender.push(now, (), Body::Bytes(body.clone()));
            waiting.insert(now, body);
        }
        if rng.chance(10_000) {
            let number = *rng.pick(&Vec::from_iter(waiting.keys().copied()));
            waiting.remove(&number);
            if sender.forget(number) {
                receiver.forget(number);
            }
        }
        let micros = now * 10_000;
        if let Some(mark) = sender.next_signal(at(micros)) {
            let micros = micros + rng.below(100_000);
            sender.on_ack(ack(header(&mark).number, micros), at(micros), wall(0)).unwrap();
            sender.on_timer(Instant::MAX);
        }
        match sender.next_step(at(micros), false) {
            Some(Step::Piece(piece)) => {
                receiver.on_piece(header(&piece).number, &bytes_of(piece.body)).unwrap()
            }
            Some(Step::Last { number, body, .. }) => {
                assert!(receiver.complete(number, bytes_of(body)).ok() == waiting.remove(&number));
                arrived += 1;
            }
            None => {}
        }
    }
    assert!(arrived > 500 && receiver.counts.discarded_bytes > 0, "{arrived} bodies");
}

#[test]
fn a_peer_cannot_pile_up_pieces() {
    let mut flow = Flow::<()>::default();
    assert_eq!([1, 2, 3].map(|number| flow.on_piece(number, b"x").is_ok()), [true, true, false]);
    assert!(flow.on_piece(1, &vec![0; FRAME_BODY_BYTES_MAX]).is_err());
    assert!(flow.on_ack(ack(1, 0), at(0), wall(0)).is_err());
}
