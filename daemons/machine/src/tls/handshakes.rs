//! The unfinished handshakes of one listener. They run concurrently, and are limited in number and time, so that
//! silent peers neither delay nor displace the others.

use futures::future::{AbortHandle, Abortable, BoxFuture};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

const COUNT_MAX: usize = 512;
const TIME_MAX: Duration = Duration::from_secs(5);

pub struct Handshakes<T> {
    running: FuturesUnordered<BoxFuture<'static, (IpAddr, u64, Option<T>)>>,
    /// By source, then oldest first.
    aborts: BTreeMap<IpAddr, BTreeMap<u64, AbortHandle>>,
    number_next: u64,
    time_max: Duration,
}

impl<T> Default for Handshakes<T> {
    fn default() -> Self {
        Self::lasting(TIME_MAX)
    }
}

impl<T> Handshakes<T> {
    /// The same limits for other work on unknown peers, with another time.
    pub fn lasting(time_max: Duration) -> Self {
        Self { running: FuturesUnordered::new(), aborts: BTreeMap::new(), number_next: 0, time_max }
    }
}

impl<T: Send + 'static> Handshakes<T> {
    /// At the limit, ends the oldest handshake of the source that has the most.
    pub fn start(&mut self, source: IpAddr, handshake: impl Future<Output = Option<T>> + Send + 'static) {
        if self.running.len() >= COUNT_MAX {
            let rank =
                |all: &&mut BTreeMap<u64, _>| (all.len(), std::cmp::Reverse(all.keys().next().copied()));
            let oldest = self.aborts.values_mut().max_by_key(rank).and_then(BTreeMap::pop_first);
            oldest.inspect(|(_, abort)| abort.abort());
        }
        let (number, (abort, registration)) = (self.number_next, AbortHandle::new_pair());
        self.number_next += 1;
        self.aborts.entry(source).or_default().insert(number, abort);
        let limited = Abortable::new(tokio::time::timeout(self.time_max, handshake), registration);
        self.running
            .push(limited.map(move |end| (source, number, end.ok().and_then(Result::ok).flatten())).boxed());
    }

    /// Drives all handshakes until one succeeds. Cancel-safe.
    pub async fn next(&mut self) -> T {
        while let Some((source, number, done)) = self.running.next().await {
            let of_source = self.aborts.entry(source).or_default();
            of_source.remove(&number);
            if of_source.is_empty() {
                self.aborts.remove(&source);
            }
            if let Some(done) = done {
                return done;
            }
        }
        std::future::pending().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::channel::oneshot;

    #[test]
    fn a_flood_from_one_source_displaces_only_its_own_handshakes() {
        crate::testing::runtime().block_on(async {
            let (mut handshakes, (finish, finished)) = (Handshakes::default(), oneshot::channel());
            handshakes.start([10, 0, 0, 1].into(), finished.map(Result::ok));
            for _ in 0..3 * COUNT_MAX {
                handshakes.start([10, 0, 0, 2].into(), std::future::pending());
                assert_eq!(tokio::task::unconstrained(handshakes.next()).now_or_never(), None);
                assert!(handshakes.running.len() <= COUNT_MAX);
            }
            finish.send(7).unwrap();
            assert_eq!(handshakes.next().await, 7);
            assert_eq!(handshakes.aborts.len(), 1);
        });
    }
}
