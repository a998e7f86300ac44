//! The reply to a long copy or completion. Clients give up on a silent server, and then begin again.
//!
//! As in S3, the status 200 comes early, and spaces follow until the result, which may be an error.

use crate::lingering::Lingering;
use bytes::Bytes;
use hyper::body::{Body, Frame};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use s3s::{HttpResponse, StdError};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Interval, interval};

/// Clients expect that for these operations only.
pub(crate) const OPERATIONS: [&str; 3] = ["CompleteMultipartUpload", "CopyObject", "UploadPartCopy"];
/// XML does not allow it after a space.
const DECLARATION: &[u8] = br#"<?xml version="1.0" encoding="UTF-8"?>"#;

struct Spaces {
    /// `None` once its body has been passed on.
    result: Option<Lingering>,
    ticks: Interval,
}

pub(crate) fn new(result: Lingering, pause: Duration) -> HttpResponse {
    let body = Spaces { result: Some(result), ticks: interval(pause) };
    let mut reply = HttpResponse::new(s3s::Body::http_body_unsync(body));
    reply.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
    reply
}

impl Body for Spaces {
    type Data = Bytes;
    type Error = StdError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, StdError>>> {
        let Some(result) = &mut self.result else { return Poll::Ready(None) };
        let Poll::Ready(result) = Pin::new(result).poll(context) else {
            ready!(self.ticks.poll_tick(context));
            return Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(b" ")))));
        };
        self.result = None;
        let xml = result.body().bytes().unwrap_or_default();
        let start = if xml.starts_with(DECLARATION) { DECLARATION.len() } else { 0 };
        Poll::Ready(Some(Ok(Frame::data(xml.slice(start..)))))
    }
}
