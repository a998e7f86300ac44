//! The receiving half of a connection: assembles frames from bytes.

use super::buffers::{BUFFER_BYTES, Buffers, FRAME_BYTES_MIN};
use super::secure::Reader;
use super::{SocketCloseReason, Streams, describe_stream_error};
use crate::RECORDER;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::FutureExt;
use mooseng_core::env::{Arrival, FrameReceiver, NetError, Received, async_trait};
use mooseng_core::telemetry::Counter;
use mooseng_net::frame::{self, FrameError, PREFIX_BYTES, Prefix};
use tokio::io::AsyncReadExt;

/// Read size when the frame's length is not yet known.
const READ_BYTES: usize = 64 << 10;
/// Headers and bodies up to this length are copied out of the buffer.
const COPY_BYTES_MAX: usize = 4 << 10;
/// The buffer grows when its spare capacity falls below this.
const SPARE_BYTES_MIN: usize = 4 << 10;
/// Max length of a frame from a peer without a certificate.
const ANONYMOUS_BYTES_MAX: usize = 64 << 10;

pub struct TcpReceiver<S: Streams> {
    reader: Reader<S>,
    is_anonymous: bool,
    closed: SocketCloseReason,
    collected: BytesMut,
    /// The prefix of the frame being received.
    prefix: Option<Prefix>,
    buffers: Buffers,
    /// `collected` is a pooled buffer that holds only this frame.
    is_pooled: bool,
}

impl<S: Streams> TcpReceiver<S> {
    pub(super) fn new(
        reader: Reader<S>,
        closed: SocketCloseReason,
        buffers: Buffers,
        is_anonymous: bool,
    ) -> Self {
        Self {
            reader,
            is_anonymous,
            closed,
            collected: BytesMut::new(),
            prefix: None,
            buffers,
            is_pooled: false,
        }
    }

    /// Returns the next frame if it is complete.
    fn take(&mut self) -> Result<Option<Received>, FrameError> {
        let prefix = match self.prefix {
            Some(prefix) => prefix,
            None => {
                let Some(bytes) = self.collected.first_chunk::<PREFIX_BYTES>() else {
                    return Ok(None);
                };
                let prefix = frame::decode_prefix(bytes)?;
                self.collected.advance(PREFIX_BYTES);
                *self.prefix.insert(prefix)
            }
        };
        if self.collected.len() < prefix.head_bytes + prefix.body_bytes {
            return Ok(None);
        }
        let head = self.take_bytes(prefix.head_bytes);
        let body = self.take_bytes(prefix.body_bytes);
        if std::mem::take(&mut self.is_pooled) {
            assert!(self.collected.is_empty(), "a buffer holds one frame");
            self.buffers.release(std::mem::take(&mut self.collected));
        }
        prefix.check_head(&head)?;
        prefix.check_body(&body)?;
        self.prefix = None;
        RECORDER.count(Counter::NetworkReceived, (PREFIX_BYTES + head.len() + body.len()) as u64);
        Ok(Some(Received { head, body }))
    }

    /// Takes `len` bytes off the front. Short pieces are copied, so that they do not pin the whole buffer.
    fn take_bytes(&mut self, len: usize) -> Bytes {
        if len > COPY_BYTES_MAX {
            return self.collected.split_to(len).freeze();
        }
        let bytes = Bytes::copy_from_slice(&self.collected[..len]);
        self.collected.advance(len);
        bytes
    }

    /// Reserves space for the next read and returns its max length. A large frame is read straight into its
    /// own buffer.
    fn reserve(&mut self) -> usize {
        let frame_bytes = self.prefix.map_or(PREFIX_BYTES, |prefix| prefix.head_bytes + prefix.body_bytes);
        assert!(self.collected.len() < frame_bytes, "the frame is already complete");
        let missing = frame_bytes - self.collected.len();
        if (FRAME_BYTES_MIN..=BUFFER_BYTES).contains(&frame_bytes) {
            if !self.is_pooled {
                let partial = std::mem::replace(&mut self.collected, self.buffers.take());
                self.collected.extend_from_slice(&partial);
                self.is_pooled = true;
            }
            return missing;
        }
        let spare = self.collected.capacity() - self.collected.len();
        if spare < missing.max(SPARE_BYTES_MIN) {
            self.collected.reserve(missing.max(READ_BYTES));
        }
        usize::MAX
    }

    fn fail<T>(&self, error: NetError) -> Result<T, NetError> {
        self.closed.set(&error.to_string());
        self.reader.abort();
        Err(error)
    }

    /// Handles the end of the stream, which is a clean close only between frames.
    fn at_end(&self) -> Result<Arrival, NetError> {
        self.closed.check()?;
        if self.prefix.is_none() && self.collected.is_empty() {
            return Ok(Arrival::End);
        }
        self.fail(NetError::Closed { what: "the peer closed the connection mid-frame".to_owned() })
    }
}

#[async_trait]
impl<S: Streams> FrameReceiver for TcpReceiver<S> {
    async fn next(&mut self) -> Result<Arrival, NetError> {
        let mut has_read = false;
        loop {
            match self.take() {
                Ok(Some(received)) => return Ok(Arrival::Frame(received)),
                Ok(None) => {}
                Err(error) => return self.fail(NetError::Malformed { what: error.to_string() }),
            }
            if self.is_anonymous
                && self.prefix.is_some_and(|next| next.head_bytes + next.body_bytes > ANONYMOUS_BYTES_MAX)
            {
                return self
                    .fail(NetError::Malformed { what: "a long frame from an anonymous caller".to_owned() });
            }
            let limit = self.reserve();
            // Cancel-safe: what was read is in `collected`, or was not read.
            let mut spare = (&mut self.collected).limit(limit);
            let read = self.reader.read_buf(&mut spare);
            let read = if has_read { read.now_or_never() } else { Some(read.await) };
            let Some(read) = read else { return Ok(Arrival::Bytes) };
            match read {
                Ok(0) => return self.at_end(),
                Ok(_) => has_read = true,
                Err(error) => return self.fail(NetError::Closed { what: describe_stream_error(&error) }),
            }
        }
    }
}
