//! Lets an operation go on for a moment after its client has left.
//!
//! Dropped in the middle, it would leave a temporary file or an empty directory. Without a limit, it could replace what
//! the client writes next.

use crate::exchange::Exchange;
use futures::future::BoxFuture;
use s3s::HttpResponse;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::timeout;

const LINGER_MAX: Duration = Duration::from_secs(2);

pub(crate) struct Lingering {
    /// `None` once it is ready.
    result: Option<BoxFuture<'static, HttpResponse>>,
    exchange: Arc<Exchange>,
}

impl Lingering {
    pub(crate) fn new(result: BoxFuture<'static, HttpResponse>, exchange: Arc<Exchange>) -> Self {
        Self { result: Some(result), exchange }
    }
}

impl Future for Lingering {
    type Output = HttpResponse;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<HttpResponse> {
        let reply = ready!(self.result.as_mut().expect("it is not ready yet").as_mut().poll(context));
        self.result = None;
        Poll::Ready(reply)
    }
}

impl Drop for Lingering {
    /// A parsed request has its memory, which bounds the number of these tasks.
    fn drop(&mut self) {
        if let Some(result) = self.result.take().filter(|_| self.exchange.state().is_parsed) {
            tokio::spawn(timeout(LINGER_MAX, result));
        }
    }
}
