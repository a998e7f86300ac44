//! The sending half of a connection.

use super::secure::{TlsWriter, Writer};
use super::stream::copy_extent;
use super::{SocketCloseReason, Streams};
use crate::{RECORDER, RealExtent};
use bytes::{Buf, Bytes};
use mooseng_core::env::{Body, Frame, FrameSender, NetError, async_trait};
use mooseng_core::telemetry::Counter;
use mooseng_net::frame;
use std::io;
use tokio::io::{AsyncWrite, AsyncWriteExt};

pub struct TcpSender<S: Streams> {
    /// Taken while a frame is being sent, and put back once it is complete.
    writer: Option<Writer<S>>,
    closed: SocketCloseReason,
}

impl<S: Streams> TcpSender<S> {
    pub(super) fn new(writer: Writer<S>, closed: SocketCloseReason) -> Self {
        Self { writer: Some(writer), closed }
    }
}

#[async_trait]
impl<S: Streams> FrameSender for TcpSender<S> {
    async fn send(&mut self, frame: Frame) -> Result<(), NetError> {
        let head = frame::encode(&frame).map_err(|error| NetError::TooLarge { what: error.to_string() })?;
        self.closed.check()?;
        RECORDER.count(Counter::NetworkSent, head.len() as u64 + frame.body.len());
        let writer = self.writer.take();
        let mut guard = SendGuard::<S> { writer, closed: &self.closed };
        let sent = match &mut guard.writer {
            Some(writer) => write::<S>(writer, head, frame.body).await,
            None => Err(io::ErrorKind::BrokenPipe.into()),
        };
        match sent {
            Ok(()) => {
                self.writer = guard.writer.take();
                Ok(())
            }
            Err(error) => {
                guard.closed.set(&error.to_string());
                Err(NetError::Closed { what: error.to_string() })
            }
        }
    }
}

async fn write<S: Streams>(writer: &mut Writer<S>, head: Bytes, body: Body) -> io::Result<()> {
    match writer {
        Writer::Plain(writer) => match write_from_memory(writer, head, body).await? {
            Some(extent) => S::send_extent(writer, &extent).await,
            None => Ok(()),
        },
        Writer::Tls(TlsWriter(writer)) => {
            if let Some(extent) = write_from_memory(writer, head, body).await? {
                copy_extent(writer, &extent).await?;
            }
            writer.flush().await
        }
    }
}

/// Writes the head, and the body unless it must come from the disk. Then returns its extent.
async fn write_from_memory(
    writer: &mut (impl AsyncWrite + Unpin),
    head: Bytes,
    body: Body,
) -> io::Result<Option<RealExtent>> {
    let body = match body {
        Body::Empty => return writer.write_all(&head).await.map(|()| None),
        Body::Bytes(body) | Body::Checksummed(body) => body,
        Body::Extent(extent) => match extent.downcast::<RealExtent>().read_cached() {
            Some(body) => body,
            None => {
                return writer.write_all(&head).await.map(|()| Some(extent.downcast::<RealExtent>().clone()));
            }
        },
    };
    writer.write_all_buf(&mut head.chain(body)).await.map(|()| None)
}

/// Closes the connection on drop unless the writer was taken back: no frame may follow a partial one.
struct SendGuard<'a, S: Streams> {
    writer: Option<Writer<S>>,
    closed: &'a SocketCloseReason,
}

impl<S: Streams> Drop for SendGuard<'_, S> {
    fn drop(&mut self) {
        if let Some(writer) = &self.writer {
            self.closed.set("a send was cancelled mid-frame");
            writer.abort();
        }
    }
}
