//! Framing over authenticated byte streams. [`Streams`] supplies the transport: the kernel's TCP, or a simulated one in
//! tests.

mod buffers;
mod receiver;
mod secure;
mod sender;
mod stream;

pub use receiver::TcpReceiver;
pub use sender::TcpSender;
pub use stream::{Halves, Streams, Tcp};

use super::tls::{Handshakes, Keyring};
use buffers::Buffers;
use futures::future::{Either, select};
use mooseng_core::env::{
    Accepted, Address, Conn, FrameReceiver, FrameSender, Listener, Net, NetError, async_trait,
};
use mooseng_core::identity::{
    Certificate, Claims, Credential, Fingerprint, ForeignRegion, IdentityError, Trust,
};
use mooseng_core::placement::host_of;
use secure::{REMOTE, Secured};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Delay before retrying `accept` when the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

pub struct TcpNet<S> {
    streams: S,
    buffers: Buffers,
    keyring: Keyring,
    encrypts_on_loopback: AtomicBool,
}

impl<S: Streams> TcpNet<S> {
    pub fn new(streams: S) -> Self {
        let keyring = Keyring::default();
        Self { streams, buffers: Buffers::default(), keyring, encrypts_on_loopback: false.into() }
    }

    /// The credential, for other protocols that run over TLS.
    pub fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    /// Makes later connections to this host stay encrypted, like those to other hosts.
    pub fn encrypt_on_loopback(&self) {
        self.encrypts_on_loopback.store(true, Ordering::Relaxed);
    }

    pub(super) async fn dial(
        &self,
        address: &Address,
        anonymous: Option<Fingerprint>,
        round_trip: &OnceLock<Duration>,
    ) -> Result<TcpConn<S>, NetError> {
        if anonymous.is_none() && self.identity().is_none() {
            let what = "this process has no credential".to_owned();
            return Err(NetError::Untrusted { address: address.clone(), what });
        }
        let began = tokio::time::Instant::now();
        let unreachable = |what| NetError::Unreachable { address: address.clone(), what };
        let halves =
            self.streams.connect(address.as_str()).await.map_err(|error| unreachable(error.to_string()))?;
        let _ = round_trip.set(began.elapsed());
        let addresses =
            S::addresses(&halves.0).filter(|_| !self.encrypts_on_loopback.load(Ordering::Relaxed));
        let locality = addresses.and_then(|(own, peer)| secure::locality(own, peer)).unwrap_or(REMOTE);
        let trust = self.keyring.trust();
        match secure::connect::<S>(&self.keyring, halves, locality, anonymous).await {
            Ok(secured) => Ok(TcpConn { secured, trust, buffers: self.buffers.clone() }),
            Err(error) => Err(match self.keyring.explain(&error) {
                Some(what) => NetError::Untrusted { address: address.clone(), what },
                None => unreachable(format!("the TLS handshake failed: {}", describe_stream_error(&error))),
            }),
        }
    }
}

fn describe_stream_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => "the peer closed the connection".to_owned(),
        _ => error.to_string(),
    }
}

/// Describes why listening failed, with a remedy.
pub fn describe_listen_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => "the port is in use; free it, or choose another".to_owned(),
        io::ErrorKind::AddrNotAvailable => "the address is not local; use an address of this host".to_owned(),
        io::ErrorKind::PermissionDenied => format!("{error}; use port 1024 or higher, or run as root"),
        _ => format!("{error}; use a local address and port, like 127.0.0.1:9421"),
    }
}

#[async_trait]
impl<S: Streams> Net for TcpNet<S> {
    fn adopt(&self, credential: &Credential) -> Result<(), IdentityError> {
        self.keyring.adopt(credential)
    }

    fn trust_regions(&self, regions: Vec<ForeignRegion>) {
        self.keyring.trust_regions(regions);
    }

    fn authorities(&self) -> Vec<Certificate> {
        self.keyring.authorities()
    }

    fn identity(&self) -> Option<Claims> {
        self.keyring.claims()
    }

    async fn connect_timed(
        &self,
        address: &Address,
        anonymous: Option<Fingerprint>,
        round_trip: &OnceLock<Duration>,
    ) -> Result<Box<dyn Conn>, NetError> {
        Ok(Box::new(self.dial(address, anonymous, round_trip).await?))
    }

    async fn listen(&self, address: &Address) -> Result<Box<dyn Listener>, NetError> {
        let refuse = |what: String| NetError::Listen { address: address.clone(), what };
        let bound = self.streams.bind(address.as_str()).await;
        let (listener, port) = bound.map_err(|error| refuse(describe_listen_error(&error)))?;
        let address = Address::new(format!("{}:{port}", host_of(address.as_str())));
        let (buffers, keyring) = (self.buffers.clone(), self.keyring.clone());
        Ok(Box::new(TcpListener::<S> {
            listener,
            address,
            buffers,
            keyring,
            handshakes: Handshakes::default(),
        }))
    }
}

struct TcpListener<S: Streams> {
    listener: S::Listener,
    address: Address,
    buffers: Buffers,
    keyring: Keyring,
    handshakes: Handshakes<Accepted>,
}

#[async_trait]
impl<S: Streams> Listener for TcpListener<S> {
    async fn accept(&mut self) -> Result<Accepted, NetError> {
        loop {
            let stream = match select(
                pin!(self.handshakes.next()),
                pin!(accept_stream::<S>(&mut self.listener)),
            )
            .await
            {
                Either::Left((accepted, _)) => return Ok(accepted),
                Either::Right((stream, _)) => stream,
            };
            let (halves, peer) = stream.map_err(|error| NetError::Listen {
                address: self.address.clone(),
                what: error.to_string(),
            })?;
            let locality = S::addresses(&halves.0).and_then(|(own, peer)| secure::locality(peer, own));
            let handshake = secure::accept::<S>(self.keyring.clone(), halves, locality.unwrap_or(REMOTE));
            let (buffers, keyring) = (self.buffers.clone(), self.keyring.clone());
            self.handshakes.start(peer.ip(), async move {
                let trust = keyring.trust();
                let secured = handshake.await.inspect_err(|error| keyring.log_refusal(peer, error)).ok()?;
                let conn = Box::new(TcpConn { secured, trust, buffers });
                Some(Accepted { conn, peer: Address::new(peer.to_string()) })
            });
        }
    }

    fn address(&self) -> Address {
        self.address.clone()
    }
}

async fn accept_stream<S: Streams>(listener: &mut S::Listener) -> io::Result<(Halves<S>, SocketAddr)> {
    loop {
        match S::accept(listener).await {
            Err(error) if is_connection_error(&error) => {}
            Err(error) if is_out_of_resources(&error) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
            end => return end,
        }
    }
}

/// Whether the error affects only the connection being accepted.
fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionReset | Interrupted)
}

fn is_out_of_resources(error: &io::Error) -> bool {
    use rustix::io::Errno;
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM))
}

pub(super) struct TcpConn<S: Streams> {
    secured: Secured<S>,
    trust: Trust,
    buffers: Buffers,
}

impl<S: Streams> Conn for TcpConn<S> {
    fn who(&self) -> Option<&Claims> {
        self.secured.who.as_ref()
    }

    fn trust(&self) -> Trust {
        self.trust.clone()
    }

    fn split(self: Box<Self>) -> (Box<dyn FrameSender>, Box<dyn FrameReceiver>) {
        let Secured { reader, writer, who } = self.secured;
        let closed = SocketCloseReason::default();
        (
            Box::new(TcpSender::new(writer, closed.clone())),
            Box::new(TcpReceiver::new(reader, closed, self.buffers, who.is_none())),
        )
    }
}

#[cfg(test)]
impl TcpConn<Tcp> {
    /// The blocking socket of a loopback connection, after its handshake.
    pub(super) fn into_plain_socket(self) -> std::net::TcpStream {
        use std::os::fd::AsFd;
        let secure::Reader::Plain(reader) = self.secured.reader else {
            panic!("the connection is encrypted")
        };
        let stream: &tokio::net::TcpStream = reader.as_ref();
        let socket = std::net::TcpStream::from(stream.as_fd().try_clone_to_owned().expect("dup"));
        socket.set_nonblocking(false).expect("fcntl");
        // Dropping the writer would end the stream.
        std::mem::forget(self.secured.writer);
        socket
    }
}

/// Why a connection closed, if it has. Shared by both halves.
#[derive(Clone, Default)]
struct SocketCloseReason(Arc<OnceLock<String>>);

impl SocketCloseReason {
    /// The first reason wins.
    fn set(&self, what: &str) {
        let _ = self.0.set(what.to_owned());
    }

    fn check(&self) -> Result<(), NetError> {
        match self.0.get() {
            None => Ok(()),
            Some(what) => Err(NetError::Closed { what: what.clone() }),
        }
    }
}
