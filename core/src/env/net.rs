//! A node's network: authenticated connections that deliver frames atomically and in order.

use super::disk::Extent;
use crate::identity::{Certificate, Claims, Credential, Fingerprint, ForeignRegion, IdentityError, Trust};
use async_trait::async_trait;
use bytes::Bytes;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Max length of a frame's head, the message that precedes the body.
pub const FRAME_HEAD_BYTES_MAX: usize = 1 << 20;
/// Max length of a frame's body.
pub const FRAME_BODY_BYTES_MAX: usize = 16 << 20;

/// A node's `host:port`. The [`Net`] implementation resolves host names.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address(Arc<str>);

impl Address {
    pub fn new(address: impl Into<Arc<str>>) -> Self {
        Self(address.into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NetError {
    /// Nothing was sent.
    #[error("{address}: cannot be reached: {what}")]
    Unreachable { address: Address, what: String },
    /// One side did not accept the other's certificate. Nothing was sent.
    #[error("{address}: {what}")]
    Untrusted { address: Address, what: String },
    /// The connection is closed. The last frames sent may or may not have arrived.
    #[error("the connection was closed: {what}")]
    Closed { what: String },
    /// The peer sent an invalid frame. The connection is closed.
    #[error("the peer sent malformed data: {what}")]
    Malformed { what: String },
    /// The frame's head or body exceeds its limit. Nothing was sent, and the connection stays usable.
    #[error("the frame is too large: {what}")]
    TooLarge { what: String },
    #[error("{address}: cannot listen: {what}")]
    Listen { address: Address, what: String },
}

/// The payload that follows a frame's head.
#[derive(Clone, Debug)]
pub enum Body {
    Empty,
    Bytes(Bytes),
    /// Bytes whose checksums are in the head. The receiver verifies those, so the frame has no body checksum.
    Checksummed(Bytes),
    /// Sent straight from disk. Only the receiver verifies the bytes.
    Extent(Arc<dyn Extent>),
}

impl Body {
    pub fn len(&self) -> u64 {
        match self {
            Body::Empty => 0,
            Body::Bytes(bytes) | Body::Checksummed(bytes) => bytes.len() as u64,
            Body::Extent(extent) => extent.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Removes the first `len` bytes and returns them. The body must be that long.
    pub fn split_to(&mut self, len: u64) -> Self {
        assert!(len <= self.len(), "a piece lies within its body");
        match self {
            Body::Empty => Body::Empty,
            Body::Bytes(bytes) => Body::Bytes(bytes.split_to(len as usize)),
            Body::Checksummed(bytes) => Body::Checksummed(bytes.split_to(len as usize)),
            Body::Extent(extent) => {
                let first = extent.slice(0, len);
                *extent = extent.slice(len, extent.len() - len);
                Body::Extent(first)
            }
        }
    }
}

/// An outgoing frame.
#[derive(Clone, Debug)]
pub struct Frame {
    pub head: Bytes,
    pub body: Body,
}

/// An incoming frame. The head's checksum is verified, and so is the body's if it was sent as
/// [`Body::Bytes`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Received {
    pub head: Bytes,
    pub body: Bytes,
}

/// What a receiver has got.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Arrival {
    Frame(Received),
    /// Some bytes of the next frame. On a slow link, only they show that the peer lives.
    Bytes,
    /// The peer has closed the connection cleanly.
    End,
}

impl From<Option<Received>> for Arrival {
    fn from(received: Option<Received>) -> Self {
        received.map_or(Self::End, Self::Frame)
    }
}

#[async_trait]
pub trait Net: Send + Sync + 'static {
    /// Sets the identity of this process for all later connections, also those of existing listeners. Open
    /// connections stay, but see [`Conn::trust`]. An inconsistent credential changes nothing; an expired one is
    /// adopted.
    fn adopt(&self, credential: &Credential) -> Result<(), IdentityError>;

    /// Also accepts the gateways of exactly these regions, as `region/NAME`. The process's own CAs take precedence.
    /// Dropping a CA or revoking a gateway withdraws [`Trust::in_peer`]. By default, a network accepts no region.
    fn trust_regions(&self, _regions: Vec<ForeignRegion>) {}

    /// The CAs of the adopted credential. Only a network that accepts regions needs them.
    fn authorities(&self) -> Vec<Certificate> {
        Vec::new()
    }

    /// The claims of the adopted credential.
    fn identity(&self) -> Option<Claims>;

    /// Connects under the adopted credential. Succeeds only if both sides accept each other's certificate.
    async fn connect(&self, address: &Address) -> Result<Box<dyn Conn>, NetError> {
        self.connect_timed(address, None, &OnceLock::new()).await
    }

    /// Connects without a certificate, to a server whose certificate the CA with this fingerprint has signed.
    async fn connect_anonymously(
        &self,
        address: &Address,
        authority: Fingerprint,
    ) -> Result<Box<dyn Conn>, NetError> {
        self.connect_timed(address, Some(authority), &OnceLock::new()).await
    }

    /// Like [`Self::connect`], or with `anonymous` like [`Self::connect_anonymously`]. A network whose handshake
    /// takes several round trips sets `round_trip` to the duration of the first, as soon as that is over.
    async fn connect_timed(
        &self,
        address: &Address,
        anonymous: Option<Fingerprint>,
        round_trip: &OnceLock<Duration>,
    ) -> Result<Box<dyn Conn>, NetError>;

    /// A listener accepts callers with a valid certificate, and anonymous callers. Their handshakes may advance
    /// only during [`Listener::accept`].
    async fn listen(&self, address: &Address) -> Result<Box<dyn Listener>, NetError>;
}

/// An incoming connection and its unauthenticated peer address.
pub struct Accepted {
    pub conn: Box<dyn Conn>,
    pub peer: Address,
}

#[async_trait]
pub trait Listener: Send + 'static {
    /// The next connection. Cancel-safe.
    async fn accept(&mut self) -> Result<Accepted, NetError>;

    /// The bound address, with the assigned port if port 0 was requested.
    fn address(&self) -> Address;
}

/// A connection. It closes when both halves are dropped or one fails. Dropping the sender signals end of
/// stream to the peer.
pub trait Conn: Send + 'static {
    /// The authenticated peer. `None` for an anonymous caller; a server is never anonymous.
    fn who(&self) -> Option<&Claims>;

    /// Is withdrawn when this process adopts a credential that lacks a CA of the one before. A network whose
    /// processes never do that needs no implementation.
    fn trust(&self) -> Trust {
        Trust::default()
    }

    fn split(self: Box<Self>) -> (Box<dyn FrameSender>, Box<dyn FrameReceiver>);
}

#[async_trait]
pub trait FrameSender: Send + 'static {
    /// Queues a frame, waiting while the link is full. Oversized frames fail with [`NetError::TooLarge`].
    /// Dropping the future midway closes the connection, because no frame may follow a partial one.
    async fn send(&mut self, frame: Frame) -> Result<(), NetError>;
}

#[async_trait]
pub trait FrameReceiver: Send + 'static {
    /// The next frame, or `None` if the peer closed cleanly. Cancel-safe.
    async fn recv(&mut self) -> Result<Option<Received>, NetError> {
        loop {
            match self.next().await? {
                Arrival::Frame(received) => return Ok(Some(received)),
                Arrival::Bytes => {}
                Arrival::End => return Ok(None),
            }
        }
    }

    /// Like [`Self::recv`], but also returns when more of an incomplete frame has arrived. Cancel-safe.
    async fn next(&mut self) -> Result<Arrival, NetError>;
}
