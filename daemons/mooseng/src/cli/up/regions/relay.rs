//! A TCP relay that behaves like a long link. It delays bytes, limits their rate, and stays silent during a cut.

use crate::cli::wan::LinkState;
use futures::future::try_join;
use mooseng_core::env::Address;
use mooseng_core::sync::Mutex;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

const ROUND_TRIP_MS: u64 = 10;
const PIECE_BYTES: usize = 16 << 10;
/// Like TCP's window, for each direction of a connection.
const PIECES_MAX: usize = 512;
/// A connection queues no more than this at a slow link, so that heartbeats pass bulk data.
const QUEUE_MAX: Duration = Duration::from_millis(5);
/// Both ends have given up by then, and their sockets would pile up here.
const SILENCE_MAX: Duration = Duration::from_secs(120);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The way from one region to another, which all their connections share.
pub(super) struct Direction {
    pub(super) state: watch::Sender<LinkState>,
    busy_until: Mutex<Instant>,
}

impl Direction {
    pub(super) fn new(source: &str, target: &str) -> Self {
        let state = LinkState {
            source: source.to_owned(),
            target: target.to_owned(),
            cut: false,
            round_trip_ms: ROUND_TRIP_MS,
            bytes_per_second_max: None,
        };
        Self { state: watch::Sender::new(state), busy_until: Mutex::new(Instant::now()) }
    }

    /// Returns when the last of these bytes has left.
    fn reserve(&self, bytes: usize, now: Instant) -> Instant {
        let Some(rate) = self.state.borrow().bytes_per_second_max else { return now };
        let mut busy_until = self.busy_until.lock();
        *busy_until = now.max(*busy_until) + Duration::from_nanos(bytes as u64 * 1_000_000_000 / rate.max(1));
        *busy_until
    }

    fn delay(&self) -> Duration {
        Duration::from_millis(self.state.borrow().round_trip_ms) / 2
    }

    async fn wait_until_open(&self) -> io::Result<()> {
        let mut changes = self.state.subscribe();
        while self.state.borrow().cut {
            timeout(SILENCE_MAX, changes.changed()).await?.map_err(io::Error::other)?;
        }
        Ok(())
    }

    async fn carry(
        &self,
        mut source: impl AsyncRead + Unpin,
        mut target: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let (sender, mut receiver) = mpsc::channel::<(Instant, Vec<u8>)>(PIECES_MAX);
        let reading = async move {
            let mut buffer = vec![0; PIECE_BYTES];
            // A reset travels like the end of the stream, and so does not pass a cut.
            while let Ok(length @ 1..) = source.read(&mut buffer).await {
                let sent = self.reserve(length, Instant::now());
                if sent > Instant::now() + QUEUE_MAX {
                    sleep_until(sent - QUEUE_MAX).await;
                }
                let arrival = sent + self.delay();
                sender.send((arrival, buffer[..length].to_vec())).await.map_err(io::Error::other)?;
            }
            io::Result::Ok(())
        };
        let writing = async move {
            while let Some((arrival, bytes)) = receiver.recv().await {
                if arrival > Instant::now() {
                    sleep_until(arrival).await;
                }
                self.wait_until_open().await?;
                target.write_all(&bytes).await?;
            }
            self.wait_until_open().await?;
            target.shutdown().await
        };
        try_join(reading, writing).await.map(drop)
    }
}

/// Relays to `target` until the process ends. Returns the address to connect to.
pub(super) async fn start(
    target: Address,
    there: Arc<Direction>,
    back: Arc<Direction>,
) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = listener.local_addr()?;
    tokio::spawn(async move {
        loop {
            match listener.accept().await {
                Ok((caller, _)) => {
                    drop(tokio::spawn(relay(caller, target.clone(), there.clone(), back.clone())))
                }
                Err(_) => sleep(ACCEPT_PAUSE).await,
            }
        }
    });
    Ok(address)
}

async fn relay(
    caller: TcpStream,
    target: Address,
    there: Arc<Direction>,
    back: Arc<Direction>,
) -> io::Result<()> {
    // TCP's handshake needs both directions.
    there.wait_until_open().await?;
    back.wait_until_open().await?;
    let callee = TcpStream::connect(target.as_str().to_owned()).await?;
    caller.set_nodelay(true)?;
    callee.set_nodelay(true)?;
    let (from_caller, to_caller) = caller.into_split();
    let (from_callee, to_callee) = callee.into_split();
    try_join(there.carry(from_caller, to_callee), back.carry(from_callee, to_caller)).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_share_the_rate() {
        let direction = Direction::new("r1", "r2");
        direction.state.send_modify(|state| state.bytes_per_second_max = Some(1_000));
        let now = Instant::now();
        assert_eq!([500, 250].map(|bytes| (direction.reserve(bytes, now) - now).as_millis()), [500, 750]);
    }

    #[test]
    fn a_cut_holds_back_the_bytes_and_the_end() {
        let direction = Direction::new("r1", "r2");
        let mut arrived = Vec::<u8>::new();
        direction.state.send_modify(|state| state.cut = true);
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let short = 10 * direction.delay();
            assert!(timeout(short, direction.carry(b"lost".as_slice(), &mut arrived)).await.is_err());
            let mut carrying = Box::pin(direction.carry(b"late".as_slice(), &mut arrived));
            assert!(timeout(short, &mut carrying).await.is_err());
            direction.state.send_modify(|state| state.cut = false);
            carrying.await.unwrap();
        });
        assert_eq!(arrived, b"late");
    }
}
