//! Lets a client reach the leader through another metadata server, while its own path to the leader is broken.
//!
//! ```text
//! client ── hello {relay_target} ──> relay ── hello {forwarded: the client} ──> leader
//! ```
//!
//! After the hellos, the relay copies frames without reading them. The leader checks the client's rights as usual.

use super::admission::ConnectionSlot;
use super::connection::Arrived;
use super::link::Halves;
use futures::future::select;
use futures::{Stream, StreamExt};
use mooseng_core::env::{Address, Arrival, Body, Env, Frame, FrameSender, Received, timeout};
use mooseng_core::time::Instant;
use std::pin::{Pin, pin};
use std::time::Duration;

/// After this long, the server that has named the leader may be dead itself.
const OFFER_LIFETIME: Duration = Duration::from_secs(2);

/// Decides whether a channel's next connection goes through a relay. Pure.
///
/// A relay is tried once, and only after a direct attempt. So a useless relay never keeps a client from the leader.
#[derive(Default)]
pub(super) struct RelayChoice {
    /// The last server that has heard the channel's peer, and when it said so.
    offer: Option<(Address, Instant)>,
    /// A direct attempt has failed since an offer.
    is_needed: bool,
    pub(super) is_relayed: bool,
}

impl RelayChoice {
    pub(super) fn offer(&mut self, relay: Address, now: Instant) {
        self.expire(now);
        self.offer = Some((relay, now));
    }

    pub(super) fn on_unreachable(&mut self) {
        self.is_needed = self.offer.is_some() && !self.is_relayed;
    }

    /// The relay for the connection that begins now, if any.
    pub(super) fn choose(&mut self, now: Instant) -> Option<Address> {
        self.expire(now);
        self.is_relayed = std::mem::take(&mut self.is_needed);
        if self.is_relayed { self.offer.take().map(|(relay, _)| relay) } else { None }
    }

    fn expire(&mut self, now: Instant) {
        if self.offer.take_if(|(_, at)| now >= *at + OFFER_LIFETIME).is_some() {
            self.is_needed = false;
        }
    }
}

/// The relay's side of one client's connection. It holds one frame in each direction.
pub(super) struct Relay<'a> {
    pub(super) env: &'a Env,
    pub(super) target: Halves,
    pub(super) slot: ConnectionSlot,
    pub(super) idle_max: Duration,
}

impl Relay<'_> {
    /// Copies frames until either side closes, or the client is idle, evicted or no longer admitted.
    pub(super) async fn run(
        self,
        mut calls: Pin<&mut impl Stream<Item = Arrived>>,
        mut client: Box<dyn FrameSender>,
        is_admitted: impl Fn() -> bool,
    ) {
        let Self { env, target: (mut target, mut replies), mut slot, idle_max } = self;
        // The relay does not know whether calls are in flight.
        slot.idle(None);
        let forth = async {
            while let Ok(Some(Ok(arrival))) = timeout(env, idle_max, calls.next()).await {
                let call = match arrival {
                    Arrival::Frame(call) => call,
                    Arrival::Bytes => continue,
                    Arrival::End => break,
                };
                if !is_admitted() || target.send(copy(call)).await.is_err() {
                    break;
                }
            }
        };
        let back = async {
            while let Ok(Some(reply)) = replies.recv().await {
                if !is_admitted() || client.send(copy(reply)).await.is_err() {
                    break;
                }
            }
        };
        select(select(pin!(forth), pin!(back)), &mut slot.evicted).await;
    }
}

fn copy(Received { head, body }: Received) -> Frame {
    Frame { head, body: if body.is_empty() { Body::Empty } else { Body::Bytes(body) } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relay_is_tried_once_after_a_fresh_offer_and_a_direct_attempt() {
        let relay = Address::new("follower:1");
        let mut choice = RelayChoice::default();
        let mut fail_at = |now| {
            let chosen = choice.choose(now);
            choice.offer(relay.clone(), now);
            choice.on_unreachable();
            chosen.is_some()
        };
        assert_eq!([Instant::ZERO; 5].map(&mut fail_at), [false, true, false, true, false]);
        assert!(!fail_at(Instant::ZERO + OFFER_LIFETIME));
    }
}
