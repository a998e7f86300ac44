//! An `Env` on a turmoil host: the production framing code over simulated TCP and a simulated clock. The disk
//! is real and is tested elsewhere.

use crate::support::TempDir;
use futures::future::BoxFuture;
use mooseng_core::env::{Address, Authority, Clock, Disk, Env, Job, JobOutput, Machine, Net, async_trait};
use mooseng_core::event::Event;
use mooseng_core::time::{Instant, WallTime};
use mooseng_machine::{BootClock, Halves, RealDisk, Streams, TcpNet, X509};
use rand_chacha::ChaCha8Rng;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use turmoil::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use turmoil::net::{TcpListener, TcpStream};

/// The hosts of a pair.
pub(crate) const LISTENER: &str = "listener";
pub(crate) const DIALLER: &str = "dialler";

#[derive(Clone, Copy)]
pub(crate) struct Simulated;

impl Streams for Simulated {
    type Listener = TcpListener;
    type Reader = OwnedReadHalf;
    type Writer = OwnedWriteHalf;

    async fn connect(&self, address: &str) -> io::Result<Halves<Self>> {
        Ok(TcpStream::connect(address).await?.into_split())
    }

    /// A simulated host listens at every address it has.
    async fn bind(&self, address: &str) -> io::Result<(TcpListener, u16)> {
        let (_, port) = address.rsplit_once(':').ok_or(io::ErrorKind::InvalidInput)?;
        let listener = TcpListener::bind(format!("0.0.0.0:{port}")).await?;
        let port = listener.local_addr()?.port();
        Ok((listener, port))
    }

    async fn accept(listener: &mut TcpListener) -> io::Result<(Halves<Self>, SocketAddr)> {
        let (stream, peer) = listener.accept().await?;
        Ok((stream.into_split(), peer))
    }
}

/// The virtual clock of a simulated host.
pub(crate) struct VirtualClock {
    start: tokio::time::Instant,
}

impl Clock for VirtualClock {
    fn now(&self) -> Instant {
        Instant::ZERO + self.start.elapsed()
    }

    /// TLS judges certificates by the real time.
    fn wall(&self) -> WallTime {
        BootClock.wall()
    }

    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            tokio::time::sleep(deadline.since(self.now())).await;
        })
    }
}

struct Host {
    clock: VirtualClock,
    disk: RealDisk,
    net: TcpNet<Simulated>,
}

#[async_trait]
impl Machine for Host {
    fn authority(&self) -> &dyn Authority {
        &X509
    }

    fn clock(&self) -> &dyn Clock {
        &self.clock
    }

    fn disk(&self) -> &dyn Disk {
        &self.disk
    }

    fn net(&self) -> &dyn Net {
        &self.net
    }

    fn rng(&self, purpose: &'static str, key: u64) -> ChaCha8Rng {
        mooseng_core::random::stream(0, purpose, 0, key)
    }

    fn spawn(&self, _name: &'static str, task: BoxFuture<'static, ()>) {
        tokio::spawn(task);
    }

    async fn compute(&self, _bytes: usize, job: Job) -> JobOutput {
        job()
    }

    fn buggify(&self, _point: &'static str) -> bool {
        false
    }

    fn note(&self, _event: Event) {}

    fn halt(&self, reason: String) {
        panic!("halted: {reason}");
    }
}

/// Creates the `Env`. Call it on the simulated host, whose clock it captures.
pub(crate) fn host(disk: RealDisk) -> Env {
    let clock = VirtualClock { start: tokio::time::Instant::now() };
    let host = Env::new(Arc::new(Host { clock, disk, net: TcpNet::new(Simulated) }));
    crate::support::adopt(&host, "meta/1");
    host
}

/// Runs a listener and a dialler on two simulated hosts.
pub(crate) fn run_pair<A, B>(
    listen: impl FnOnce(Env, Address) -> A + 'static,
    dial: impl FnOnce(Env, Address) -> B + 'static,
) where
    A: Future<Output = ()> + 'static,
    B: Future<Output = ()> + 'static,
{
    // Disk I/O runs on separate threads in real time, while virtual time advances.
    let threads = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().expect("a runtime");
    let entered = threads.enter();
    let (one, two) = (TempDir::fresh(), TempDir::fresh());
    let disk = |directory: &TempDir| RealDisk::open(directory.path()).expect("a disk");
    let disks = (disk(&one), disk(&two));
    drop(entered);
    let address = Address::new(format!("{LISTENER}:9419"));
    let mut sim = turmoil::Builder::new()
        .rng_seed(1)
        .simulation_duration(Duration::from_secs(600))
        .max_message_latency(Duration::from_millis(10))
        .build();
    let running = Arc::new(AtomicU32::new(2));
    sim.client(LISTENER, on_host(listen, disks.0, address.clone(), running.clone()));
    sim.client(DIALLER, on_host(dial, disks.1, address, running));
    sim.run().expect("both sides succeed");
}

/// Runs one side, then waits for the other. A finished host would ignore connections instead of refusing
/// them.
async fn on_host<F: Future<Output = ()>>(
    side: impl FnOnce(Env, Address) -> F,
    disk: RealDisk,
    address: Address,
    running: Arc<AtomicU32>,
) -> turmoil::Result {
    side(host(disk), address).await;
    running.fetch_sub(1, Ordering::Relaxed);
    while running.load(Ordering::Relaxed) > 0 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}
