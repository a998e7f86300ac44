//! The connections to one chunk server. One task does the TLS of each, so a fast path gets several.
//!
//! Their number follows the bytes that have really moved. A slow link thus keeps one connection, and one window.

use mooseng_core::time::Instant;
use mooseng_core::{limit, probe};
use mooseng_net::rpc::Channel;
use std::time::Duration;

/// Each such rate in bytes per second adds a connection. It is about a quarter of what one core can encrypt and send.
const RATE_PER_CONNECTION: u64 = 512 << 20;
const CONNECTIONS_MAX: u64 = 8;
const PERIODS_PER_SECOND: u32 = 4;
const PERIOD: Duration = Duration::from_millis(1_000 / PERIODS_PER_SECOND as u64);

pub(super) struct Connections {
    /// There is at least one.
    channels: Vec<Channel>,
    calls: usize,
    pub(super) rate: ByteRate,
}

impl Connections {
    pub(super) fn new(first: Channel) -> Self {
        Self { channels: vec![first], calls: 0, rate: ByteRate::default() }
    }

    pub(super) fn channels(&self) -> &[Channel] {
        &self.channels
    }

    /// The channel for the next call. Those that the rate justifies take turns.
    pub(super) fn next(&mut self, now: Instant, connect: impl Fn() -> Channel) -> Channel {
        let count =
            CONNECTIONS_MAX.min(1 + self.rate.per_second(now) / limit!(RATE_PER_CONNECTION, 64 << 10));
        self.calls += 1;
        let turn = self.calls % count as usize;
        while self.channels.len() <= turn {
            probe!("a fast path gets a further connection");
            self.channels.push(connect());
        }
        self.channels[turn].clone()
    }
}

/// Counts bytes in periods.
#[derive(Default)]
pub(super) struct ByteRate {
    period: u64,
    current: u64,
    previous: u64,
}

impl ByteRate {
    pub(super) fn add(&mut self, bytes: usize, now: Instant) {
        if period_of(now) > self.period {
            *self = Self { period: period_of(now), current: 0, previous: self.in_last_period(now) };
        }
        self.current += bytes as u64;
    }

    pub(super) fn per_second(&self, now: Instant) -> u64 {
        self.in_last_period(now) * u64::from(PERIODS_PER_SECOND)
    }

    fn in_last_period(&self, now: Instant) -> u64 {
        match period_of(now).saturating_sub(self.period) {
            0 => self.previous,
            1 => self.current,
            _ => 0,
        }
    }
}

fn period_of(now: Instant) -> u64 {
    now.as_nanos() / PERIOD.as_nanos() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_that_of_the_last_whole_period() {
        let mut rate = ByteRate::default();
        let rates = [(0, 1), (0, 2), (1, 10), (2, 100), (4, 1_000)].map(|(periods, bytes)| {
            let now = Instant::ZERO + PERIOD * periods;
            rate.add(bytes, now);
            rate.per_second(now)
        });
        assert_eq!(rates, [0, 0, 12, 40, 0]);
    }
}
