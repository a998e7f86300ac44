//! The large bodies of one connection, in both directions. Caller and server use it alike. Pure.
//!
//! A large body waits for the [`Window`], and is cut into pieces if it exceeds a quarter of that. All other frames overtake it. Its
//! last piece travels with the message. So the window covers only the network: a call that waits for a disk holds none.

use super::header::{Header, Kind};
use super::table::header_only;
use super::window::{Ack, Window};
use bytes::{Bytes, BytesMut};
use mooseng_core::env::{Body, FRAME_BODY_BYTES_MAX, Frame};
use mooseng_core::probe;
use mooseng_core::telemetry::{Counter, Recorder};
use mooseng_core::time::{Instant, WallTime};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// A body up to this length is sent at once, in the order of all other frames.
pub const SMALL_BODY_BYTES_MAX: u64 = 8 << 10;
/// Bodies up to this length have their own lane, so that a small file does not wait behind all streams.
const SHORT_LANE_BYTES_MAX: u64 = 256 << 10;
const LANES: usize = 2;

/// `M` is the message that goes with a body.
pub(super) struct Flow<M> {
    window: Window,
    /// They take turns. Only the first body of each is under way.
    lanes: [VecDeque<Queued<M>>; LANES],
    lane_next: usize,
    /// Since when bodies have waited for the window.
    blocked_at: Option<Instant>,
    /// The newest mark of the peer that has no acknowledgement yet.
    ack_due: Option<Ack>,
    /// The pieces that have arrived, by call.
    incomplete: BTreeMap<u64, BytesMut>,
    counts: Counts,
}

struct Queued<M> {
    number: u64,
    message: M,
    /// What is left to send.
    body: Body,
    /// The peer knows that this body is on its way.
    is_announced: bool,
}

/// What the metrics have not got yet.
#[derive(Default)]
struct Counts {
    useful_bytes: u64,
    discarded_bytes: u64,
    waited: Duration,
}

pub(super) enum Step<M> {
    Piece(Frame),
    /// The rest of a body, to be sent with its message.
    Last {
        number: u64,
        message: M,
        body: Body,
    },
}

pub(super) fn is_large(body_bytes: u64) -> bool {
    body_bytes > SMALL_BODY_BYTES_MAX
}

pub(super) fn signal(kind: Kind, number: u64) -> Frame {
    Frame { head: header_only(Header::for_call(kind, number)), body: Body::Empty }
}

impl<M> Default for Flow<M> {
    fn default() -> Self {
        Self {
            window: Window::default(),
            lanes: Default::default(),
            lane_next: 0,
            blocked_at: None,
            ack_due: None,
            incomplete: BTreeMap::new(),
            counts: Counts::default(),
        }
    }
}

impl<M> Flow<M> {
    pub(super) fn len(&self) -> usize {
        self.lanes.iter().map(VecDeque::len).sum()
    }

    pub(super) fn push(&mut self, number: u64, message: M, body: Body) {
        let lane = usize::from(body.len() > SHORT_LANE_BYTES_MAX);
        self.lanes[lane].push_back(Queued { number, message, body, is_announced: false });
    }

    /// Drops both bodies of a call that has ended. Returns whether the peer may have pieces of the outgoing one.
    pub(super) fn forget(&mut self, number: u64) -> bool {
        let dropped = self.incomplete.remove(&number).map_or(0, |bytes| bytes.len());
        self.counts.discarded_bytes += dropped as u64;
        let removed = self.lanes.iter_mut().find_map(|lane| {
            let position = lane.iter().position(|queued| queued.number == number)?;
            lane.remove(position)
        });
        removed.is_some_and(|queued| queued.is_announced)
    }

    /// Starts anew after the connection has ended.
    pub(super) fn reset(&mut self) {
        self.counts.discarded_bytes += self.incomplete.values().map(|bytes| bytes.len() as u64).sum::<u64>();
        *self = Self { counts: std::mem::take(&mut self.counts), ..Self::default() };
    }

    /// An acknowledgement or a mark. These precede all other frames.
    pub(super) fn next_signal(&mut self, now: Instant) -> Option<Frame> {
        match self.ack_due.take() {
            Some(Ack { number, arrival_micros }) => {
                let head = Header { time_left_micros: arrival_micros, ..Header::for_call(Kind::Ack, number) };
                Some(Frame { head: header_only(head), body: Body::Empty })
            }
            None => self.window.next_mark(now, self.len() > 0).map(|number| signal(Kind::Mark, number)),
        }
    }

    /// The next part of a body, if the window allows it or `ignores_window` is set.
    pub(super) fn next_step(&mut self, now: Instant, ignores_window: bool) -> Option<Step<M>> {
        if let Some(since) = self.blocked_at.take() {
            self.counts.waited += now.since(since);
        }
        let turns = [self.lane_next, 1 - self.lane_next];
        let lane = turns.into_iter().find(|lane| !self.lanes[*lane].is_empty())?;
        if !self.window.is_open() && !ignores_window {
            self.blocked_at = Some(now);
            return self.next_announcement().map(Step::Piece);
        }
        self.lane_next = 1 - lane;
        let first = self.lanes[lane].front_mut()?;
        if first.body.len() > self.window.piece_bytes() {
            probe!("rpc body sent in pieces");
            first.is_announced = true;
            let body = first.body.split_to(self.window.piece_bytes());
            self.window.on_send(body.len(), now);
            return Some(Step::Piece(Frame { body, ..signal(Kind::Piece, first.number) }));
        }
        let Queued { number, message, body, .. } = self.lanes[lane].pop_front()?;
        self.window.on_send(body.len(), now);
        Some(Step::Last { number, message, body })
    }

    /// An empty piece says that a body waits only for the link. Its reader then asks no other server.
    fn next_announcement(&mut self) -> Option<Frame> {
        self.lanes.iter_mut().find_map(|lane| {
            let position = lane.partition_point(|queued| queued.is_announced);
            let queued = lane.get_mut(position)?;
            queued.is_announced = true;
            Some(signal(Kind::Piece, queued.number))
        })
    }

    pub(super) fn on_mark(&mut self, number: u64, now: Instant) {
        self.ack_due = Some(Ack { number, arrival_micros: now.as_nanos() / 1_000 });
    }

    pub(super) fn due(&self) -> Option<Instant> {
        self.window.due()
    }

    /// Returns whether more may be sent now.
    pub(super) fn on_timer(&mut self, now: Instant) -> bool {
        self.window.on_timer(now)
    }

    /// Returns the round trip of the mark. An error describes a protocol violation.
    pub(super) fn on_ack(&mut self, head: Header, now: Instant, wall: WallTime) -> Result<Duration, String> {
        let ack = Ack { number: head.number, arrival_micros: head.time_left_micros };
        self.window.on_ack(ack, now, wall).ok_or_else(|| format!("mark {} is not under way", ack.number))
    }

    /// Keeps a piece for the frame that ends its body. An error describes a protocol violation.
    pub(super) fn on_piece(&mut self, number: u64, piece: &[u8]) -> Result<(), String> {
        if piece.is_empty() {
            return Ok(());
        }
        let is_one_too_many = self.incomplete.len() == LANES && !self.incomplete.contains_key(&number);
        let bytes = self.incomplete.entry(number).or_default();
        if is_one_too_many || bytes.len() + piece.len() > FRAME_BODY_BYTES_MAX {
            return Err(format!("too many pieces, with one of call {number}"));
        }
        bytes.extend_from_slice(piece);
        Ok(())
    }

    /// The whole body of a call or a reply, given the body of its frame.
    pub(super) fn complete(&mut self, number: u64, last: Bytes) -> Result<Bytes, String> {
        let mut body = last;
        if self.incomplete.contains_key(&number) {
            self.on_piece(number, &body)?;
            body = self.incomplete.remove(&number).unwrap_or_default().freeze();
        }
        self.counts.useful_bytes += body.len() as u64;
        Ok(body)
    }

    /// Counts bytes for a call that has ended.
    pub(super) fn discard(&mut self, bytes: &[u8]) {
        self.counts.discarded_bytes += bytes.len() as u64;
    }

    pub(super) fn report(&mut self, recorder: Option<&Recorder>) {
        let Counts { useful_bytes, discarded_bytes, waited } = std::mem::take(&mut self.counts);
        let amounts = [
            (Counter::TransferUseful, useful_bytes),
            (Counter::TransferDiscarded, discarded_bytes),
            (Counter::WindowWaitMicros, waited.as_micros() as u64),
        ];
        for (counter, amount) in amounts {
            if let Some(recorder) = recorder
                && amount > 0
            {
                recorder.count(counter, amount);
            }
        }
    }
}

#[cfg(test)]
mod tests;
