//! One request and its reply: the memory that they hold, and the bodies that count against it.

use crate::budget::Reservation;
use crate::early_reply;
use crate::keys::{Lease, MIB};
use crate::listener::Peer;
use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::http::Extensions;
use mooseng_core::sync::{Mutex, MutexGuard};
use s3s::{S3Error, S3Result, StdError, s3_error};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Sleep, sleep};

/// A client must send this much of its body in each timeout.
const PROGRESS_BYTES_MIN: usize = 16 << 10;
/// What a buffered frame costs beside its bytes.
const FRAME_BYTES: usize = 128;
/// Their XML has keys or tags.
const OPERATIONS_WITH_TEXTS: [&str; 2] = ["DeleteObjects", "PutObjectTagging"];

pub(crate) struct Exchange {
    pub(crate) peer: Arc<Peer>,
    state: Mutex<State>,
}

#[derive(Default)]
pub(crate) struct State {
    /// Known once the signature is valid, as are the next two.
    pub(crate) operation: Option<String>,
    pub(crate) reservation: Option<Reservation>,
    pub(crate) lease: Option<Lease>,
    /// s3s has parsed the request, and called the operation.
    pub(crate) is_parsed: bool,
    /// The bytes that s3s has read since it last passed some on.
    pub(crate) buffered_bytes: usize,
    pub(crate) received_bytes: u64,
    pub(crate) is_body_read: bool,
    /// Why the body was cut off. s3s hides that behind errors of its own.
    pub(crate) failure: Option<S3Error>,
}

impl Exchange {
    pub(crate) fn new(peer: Arc<Peer>) -> Arc<Self> {
        Arc::new(Self { peer, state: Mutex::default() })
    }

    pub(crate) fn of(extensions: &Extensions) -> Arc<Self> {
        extensions.get::<Arc<Self>>().expect("the front adds it to each request").clone()
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn may_reply_early(&self) -> bool {
        let state = self.state();
        state.is_parsed
            && state.operation.as_deref().is_some_and(|name| early_reply::OPERATIONS.contains(&name))
    }
}

/// Fails if the client is too slow, or s3s buffers more than the budget allows.
pub(crate) struct RequestBody {
    incoming: Incoming,
    exchange: Arc<Exchange>,
    timeout: Duration,
    /// Runs from the first wait for the client until it has made progress.
    timer: Option<Pin<Box<Sleep>>>,
    progress_bytes: usize,
    last_byte: u8,
}

impl RequestBody {
    pub(crate) fn new(incoming: Incoming, exchange: Arc<Exchange>, timeout: Duration) -> Self {
        exchange.state().is_body_read = incoming.is_end_stream();
        Self { incoming, exchange, timeout, timer: None, progress_bytes: 0, last_byte: 0 }
    }

    fn count(&mut self, bytes: usize) -> S3Result<()> {
        self.progress_bytes += bytes;
        if self.progress_bytes >= PROGRESS_BYTES_MIN {
            self.progress_bytes = 0;
            self.timer = None;
        }
        let mut state = self.exchange.state();
        state.received_bytes += bytes as u64;
        state.buffered_bytes += bytes + FRAME_BYTES;
        let buffered_mib = state.buffered_bytes.div_ceil(MIB);
        let reservation = state.reservation.as_mut();
        let reservation =
            reservation.ok_or_else(|| s3_error!(InvalidRequest, "x-amz-content-sha256: missing"))?;
        if !reservation.cover(buffered_mib) {
            return Err(s3_error!(
                SlowDown,
                "this access key has used its share of memory; send smaller chunks"
            ));
        }
        Ok(())
    }

    /// s3s drops CDATA sections, so it would delete `b` instead of `<![CDATA[a]]>b`.
    fn check_markup(&mut self, bytes: &[u8]) -> S3Result<()> {
        let state = self.exchange.state();
        if !state.operation.as_deref().is_some_and(|name| OPERATIONS_WITH_TEXTS.contains(&name)) {
            return Ok(());
        }
        for byte in bytes {
            if [std::mem::replace(&mut self.last_byte, *byte), *byte] == *b"<!" {
                return Err(s3_error!(MalformedXML, "the body has CDATA or a comment; use escaped text"));
            }
        }
        Ok(())
    }

    fn poll_bytes(&mut self, context: &mut Context<'_>) -> Poll<S3Result<Option<Bytes>>> {
        let Poll::Ready(frame) = Pin::new(&mut self.incoming).poll_frame(context) else {
            let timeout = self.timeout;
            ready!(self.timer.get_or_insert_with(|| Box::pin(sleep(timeout))).as_mut().poll(context));
            return Poll::Ready(Err(s3_error!(RequestTimeout, "the body arrives too slowly")));
        };
        self.exchange.state().is_body_read = frame.is_none() || self.incoming.is_end_stream();
        let Some(frame) = frame else { return Poll::Ready(Ok(None)) };
        let frame = frame.map_err(|error| s3_error!(IncompleteBody, "{error}"))?;
        let bytes = frame.into_data().unwrap_or_default();
        self.count(bytes.len())?;
        self.check_markup(&bytes)?;
        // The original would keep a whole buffer of the connection alive.
        Poll::Ready(Ok(Some(Bytes::copy_from_slice(&bytes))))
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = StdError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, StdError>>> {
        Poll::Ready(match ready!(self.poll_bytes(context)) {
            Ok(bytes) => bytes.map(|bytes| Ok(Frame::data(bytes))),
            Err(failure) => {
                self.exchange.state().failure = Some(failure);
                Some(Err("the body was cut off".into()))
            }
        })
    }

    fn size_hint(&self) -> SizeHint {
        self.incoming.size_hint()
    }
}

/// Keeps the exchange, and so its memory and its mount, until the last byte has left.
pub(crate) struct ReplyBody {
    pub(crate) body: s3s::Body,
    pub(crate) exchange: Arc<Exchange>,
}

struct Unsent {
    bytes: Bytes,
    _exchange: Arc<Exchange>,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Body for ReplyBody {
    type Data = Bytes;
    type Error = StdError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, StdError>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        let hold = |bytes| Bytes::from_owner(Unsent { bytes, _exchange: self.exchange.clone() });
        polled.map_ok(|frame| frame.map_data(hold))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
