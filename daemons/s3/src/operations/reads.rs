//! GET and HEAD.

use super::{Reply, locate};
use crate::headers::{self, refusal, text};
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use hyper::HeaderMap;
use mooseng_objects::{ByteRange, Error, ObjectInfo, Objects};
use s3s::dto::{GetObjectInput, GetObjectOutput, HeadObjectInput, HeadObjectOutput, Range, StreamingBlob};
use s3s::{S3Request, S3Response, S3Result};
use std::sync::{Mutex, PoisonError};

pub(super) fn byte_range(range: Range) -> ByteRange {
    match range {
        Range::Int { first, last } => ByteRange::From { first, last },
        Range::Suffix { length } => ByteRange::Suffix { length },
    }
}

/// What a reply says about an object.
struct Description {
    headers: HeaderMap,
    range: Option<ByteRange>,
    content_range: Option<String>,
    content_length: Option<i64>,
}

/// Checks the conditions and the range.
fn describe<Input>(
    request: &S3Request<Input>,
    info: &ObjectInfo,
    range: Option<Range>,
    part_number: Option<i32>,
) -> S3Result<Description> {
    // The borders of the parts are not kept, so an object is its only part.
    if part_number.is_some_and(|number| number != 1) {
        return Err(headers::refusal_with(416, "InvalidPartNumber", "partNumber: use 1, or a range".into()));
    }
    let mut headers = headers::of_object(request, info, range.is_none());
    headers::read_conditions(&request.headers, "").check(info).map_err(|error| {
        let is_current = error == Error::NotModified;
        let mut refusal = refusal(error);
        if is_current {
            refusal.set_headers(std::mem::take(&mut headers));
        }
        refusal
    })?;
    // A download that resumes must not go on with another object.
    let is_same = text(&request.headers, "if-range").is_none_or(|given| {
        ["etag", "last-modified"].iter().any(|name| text(&headers, name).as_ref() == Some(&given))
    });
    let range = range.filter(|_| is_same).map(byte_range);
    let selected = range.map(|range| range.resolve(info.size)).transpose().map_err(refusal)?;
    let length = selected.as_ref().map_or(info.size, |bytes| bytes.end - bytes.start);
    let content_range = selected
        .filter(|bytes| !bytes.is_empty())
        .map(|bytes| format!("bytes {}-{}/{}", bytes.start, bytes.end - 1, info.size));
    Ok(Description { headers, range, content_range, content_length: i64::try_from(length).ok() })
}

pub(super) async fn head(objects: Objects, request: S3Request<HeadObjectInput>) -> Reply<HeadObjectOutput> {
    let input = &request.input;
    let info = objects.head(&locate(&input.bucket, &input.key)?).await.map_err(refusal)?;
    let Description { headers, content_range, content_length, .. } =
        describe(&request, &info, input.range, input.part_number)?;
    Ok(S3Response::with_headers(
        HeadObjectOutput { content_range, content_length, ..Default::default() },
        headers,
    ))
}

pub(super) async fn get(objects: Objects, request: S3Request<GetObjectInput>) -> Reply<GetObjectOutput> {
    let input = &request.input;
    let mut reader = objects.get(&locate(&input.bucket, &input.key)?).await.map_err(refusal)?;
    let Description { headers, range, content_range, content_length } =
        describe(&request, reader.info(), input.range, input.part_number)?;
    if let Some(range) = range {
        reader.select(range).map_err(refusal)?;
    }
    // Until the first piece, a failure can still be a proper reply. Later ones abort the connection.
    let first = reader.next().await.map_err(refusal)?;
    let rest = stream::try_unfold(reader, |mut reader| async move {
        let piece = reader.next().await?;
        Ok(piece.map(|piece| (piece, reader)))
    });
    let body = Some(StreamingBlob::wrap(shareable(stream::iter(first.map(Ok)).chain(rest).boxed())));
    let output = GetObjectOutput { body, content_range, content_length, ..Default::default() };
    Ok(S3Response::with_headers(output, headers))
}

/// s3s requires `Sync`.
fn shareable(
    pieces: BoxStream<'static, Result<Bytes, Error>>,
) -> impl Stream<Item = Result<Bytes, Error>> + Sync {
    let mut pieces = Mutex::new(pieces);
    stream::poll_fn(move |context| {
        pieces.get_mut().unwrap_or_else(PoisonError::into_inner).poll_next_unpin(context)
    })
}
