//! A connection and its sending half. Frames are encoded and sent as ordered segments.

use super::link::{ConnEnd, Segment, Window};
use super::receiver::MadReceiver;
use crate::disk::MadExtent;
use bytes::{Buf, Bytes};
use futures::FutureExt;
use madsim::net::{Receiver, Sender};
use mooseng_core::env::{Body, Conn, Frame, FrameReceiver, FrameSender, NetError, async_trait};
use mooseng_core::identity::Claims;
use mooseng_core::identity::records::Dialler;
use mooseng_core::time::WallTime;
use mooseng_net::frame;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::Poll;

/// Max segment size. Longer frames are split.
const SEGMENT_BYTES: usize = 128 << 10;

/// A pair of channels between two endpoints, before the handshake.
pub(super) struct PendingConn {
    pub(super) sender: Sender,
    pub(super) receiver: Receiver,
}

/// The first message, sent by the caller.
pub(super) struct Greeting {
    pub(super) dialler: Dialler,
    pub(super) wall: WallTime,
}

/// The server's reply. It shares the flow control window of each direction.
struct Handshake {
    /// The server's certificate, or why one of the certificates is refused.
    server: Result<Claims, &'static str>,
    to_client: Arc<Window>,
    to_server: Arc<Window>,
}

impl PendingConn {
    /// The inner error says why a certificate is refused.
    pub(super) async fn greet(mut self, greeting: Greeting) -> io::Result<Result<MadConn, &'static str>> {
        let refused = || io::Error::other("the connection was refused");
        let _ = self.sender.send(Box::new(greeting)).now_or_never();
        let payload = self.receiver.recv().await.map_err(|_| refused())?;
        let handshake = payload.downcast::<Handshake>().map_err(|_| refused())?;
        let Handshake { server, to_client: receiving, to_server: sending } = *handshake;
        Ok(server.map(|server| {
            let end = ConnEnd::new(self.sender);
            MadConn { end, sending, receiving, receiver: self.receiver, who: Some(server) }
        }))
    }

    pub(super) async fn wait_for_greeting(&mut self) -> Option<Greeting> {
        let payload = self.receiver.recv().await.ok()?;
        payload.downcast::<Greeting>().ok().map(|greeting| *greeting)
    }

    /// Sends the verdict, which holds the certificates of the server and of the caller.
    pub(super) fn answer(self, verdict: Result<(Claims, Option<Claims>), &'static str>) -> Option<MadConn> {
        let (sending, receiving) = (Arc::<Window>::default(), Arc::<Window>::default());
        let server = verdict.clone().map(|(server, _)| server);
        let handshake = Handshake { server, to_client: sending.clone(), to_server: receiving.clone() };
        let _ = self.sender.send(Box::new(handshake)).now_or_never();
        let (_, who) = verdict.ok()?;
        Some(MadConn { end: ConnEnd::new(self.sender), sending, receiving, receiver: self.receiver, who })
    }
}

pub(super) struct MadConn {
    end: Arc<ConnEnd>,
    sending: Arc<Window>,
    receiving: Arc<Window>,
    receiver: Receiver,
    who: Option<Claims>,
}

impl Conn for MadConn {
    fn who(&self) -> Option<&Claims> {
        self.who.as_ref()
    }

    fn split(self: Box<Self>) -> (Box<dyn FrameSender>, Box<dyn FrameReceiver>) {
        let sender = MadSender { end: self.end.clone(), window: self.sending };
        (Box::new(sender), Box::new(MadReceiver::new(self.end, self.receiving, self.receiver)))
    }
}

pub(super) struct MadSender {
    end: Arc<ConnEnd>,
    window: Arc<Window>,
}

impl MadSender {
    async fn send_segment(&self, bytes: Bytes) -> Result<(), NetError> {
        poll_fn(|context| {
            self.end.watch_as_sender(context);
            if self.end.check().is_err() { Poll::Ready(()) } else { self.window.poll_capacity(context) }
        })
        .await;
        let len = bytes.len();
        self.end.send(Segment::Bytes(bytes))?;
        self.window.put(len);
        Ok(())
    }
}

#[async_trait]
impl FrameSender for MadSender {
    async fn send(&mut self, frame: Frame) -> Result<(), NetError> {
        let head = frame::encode(&frame).map_err(|error| NetError::TooLarge { what: error.to_string() })?;
        self.end.check()?;
        let body = match frame.body {
            Body::Empty => Bytes::new(),
            Body::Bytes(bytes) | Body::Checksummed(bytes) => bytes,
            Body::Extent(extent) => extent.downcast::<MadExtent>().read(),
        };
        let mut guard = SendGuard { end: &self.end, in_flight: true };
        let mut rest = head.chain(body);
        while rest.has_remaining() {
            let segment = rest.copy_to_bytes(rest.remaining().min(SEGMENT_BYTES));
            self.send_segment(segment).await?;
        }
        guard.in_flight = false;
        Ok(())
    }
}

impl Drop for MadSender {
    fn drop(&mut self) {
        self.end.finish();
    }
}

/// Fails the connection if a send is cancelled in the middle of a frame.
struct SendGuard<'a> {
    end: &'a ConnEnd,
    in_flight: bool,
}

impl Drop for SendGuard<'_> {
    fn drop(&mut self) {
        if self.in_flight {
            self.end.fail("send cancelled in the middle of a frame");
        }
    }
}
