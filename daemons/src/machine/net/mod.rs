//! Framing over byte streams. [`Streams`] supplies the transport: the kernel's TCP, or a simulated one in
//! tests.

mod buffers;
mod receiver;
mod sender;
mod stream;

pub use receiver::TcpReceiver;
pub use sender::TcpSender;
pub use stream::{Halves, Streams, Tcp};

use super::RealExtent;
use buffers::Buffers;
use mooseng_core::env::{Accepted, Address, Conn, Listener, Net, NetError};
use mooseng_core::identity::{Claims, Credential, Fingerprint, IdentityError, Validity};
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Delay before retrying `accept` when the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Stands for every peer while connections have no TLS. Its serial number passes all checks.
static UNCHECKED: std::sync::LazyLock<Claims> = std::sync::LazyLock::new(|| Claims {
    principal: "operator/unchecked".parse().expect("a valid principal"),
    validity: Validity::starting(Default::default(), Duration::MAX),
    serial: u64::MAX,
});

pub struct TcpNet<S> {
    streams: S,
    buffers: Buffers,
}

impl<S: Streams> TcpNet<S> {
    pub fn new(streams: S) -> Self {
        Self { streams, buffers: Buffers::default() }
    }
}

/// Describes why listening failed, with a remedy.
pub(crate) fn describe_listen_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => "the port is in use; free it, or choose another".to_owned(),
        io::ErrorKind::AddrNotAvailable => "the address is not local; use an address of this host".to_owned(),
        io::ErrorKind::PermissionDenied => format!("{error}; use port 1024 or higher, or run as root"),
        _ => format!("{error}; use a local address and port, like 127.0.0.1:9421"),
    }
}

impl<S: Streams> Net for TcpNet<S> {
    type Extent = RealExtent;
    type Conn = TcpConn<S>;
    type Listener = TcpListener<S>;

    fn adopt(&self, _: &Credential) -> Result<(), IdentityError> {
        Ok(())
    }

    fn identity(&self) -> Option<Claims> {
        Some(UNCHECKED.clone())
    }

    async fn connect_anonymously(&self, address: &Address, _: Fingerprint) -> Result<TcpConn<S>, NetError> {
        self.connect(address).await
    }

    async fn connect(&self, address: &Address) -> Result<TcpConn<S>, NetError> {
        match self.streams.connect(address.as_str()).await {
            Ok(halves) => Ok(TcpConn { halves, buffers: self.buffers.clone() }),
            Err(error) => Err(NetError::Unreachable { address: address.clone(), what: error.to_string() }),
        }
    }

    async fn listen(&self, address: &Address) -> Result<TcpListener<S>, NetError> {
        let refuse = |what: String| NetError::Listen { address: address.clone(), what };
        let bound = self.streams.bind(address.as_str()).await;
        let (listener, port) = bound.map_err(|error| refuse(describe_listen_error(&error)))?;
        let host = address.as_str().rsplit_once(':').map_or(address.as_str(), |(host, _)| host);
        let address = Address::new(format!("{host}:{port}"));
        Ok(TcpListener { listener, address, buffers: self.buffers.clone() })
    }
}

pub struct TcpListener<S: Streams> {
    listener: S::Listener,
    address: Address,
    buffers: Buffers,
}

impl<S: Streams> Listener for TcpListener<S> {
    type Conn = TcpConn<S>;

    async fn accept(&mut self) -> Result<Accepted<TcpConn<S>>, NetError> {
        loop {
            match S::accept(&mut self.listener).await {
                Ok((halves, peer)) => {
                    let conn = TcpConn { halves, buffers: self.buffers.clone() };
                    return Ok(Accepted { conn, peer: Address::new(peer.to_string()) });
                }
                Err(error) if is_connection_error(&error) => {}
                Err(error) if is_out_of_resources(&error) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
                Err(error) => {
                    return Err(NetError::Listen { address: self.address.clone(), what: error.to_string() });
                }
            }
        }
    }

    fn address(&self) -> Address {
        self.address.clone()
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

pub struct TcpConn<S: Streams> {
    halves: Halves<S>,
    buffers: Buffers,
}

impl<S: Streams> Conn for TcpConn<S> {
    type Extent = RealExtent;
    type Sender = TcpSender<S>;
    type Receiver = TcpReceiver<S>;

    fn who(&self) -> Option<&Claims> {
        Some(&UNCHECKED)
    }

    fn split(self) -> (TcpSender<S>, TcpReceiver<S>) {
        let (reader, writer) = self.halves;
        let closed = SocketCloseReason::default();
        (TcpSender::new(writer, closed.clone()), TcpReceiver::new(reader, closed, self.buffers))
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
