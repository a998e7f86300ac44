//! GET, HEAD, and the attributes of an object.

use super::listings::page_size;
use super::{Reply, locate};
use crate::checksums::{self, with_checksum};
use crate::headers::{self, refusal, text};
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use hyper::HeaderMap;
use mooseng_core::sync::Mutex;
use mooseng_objects::{ByteRange, Error, ObjectInfo, Objects};
use s3s::dto::*;
use s3s::{S3Request, S3Response, S3Result, s3_error};

pub(super) fn byte_range(range: Range) -> ByteRange {
    match range {
        Range::Int { first, last } => ByteRange::From { first, last },
        Range::Suffix { length } => ByteRange::Suffix { length },
    }
}

/// The only headers of the status 304. With a checksum, boto3 would look for a body.
const VALIDATORS: [&str; 4] = ["cache-control", "etag", "expires", "last-modified"];

/// What a reply says about an object.
struct Description {
    headers: HeaderMap,
    range: Option<ByteRange>,
    content_range: Option<String>,
    content_length: Option<i64>,
}

/// The bytes of a part, or `None` for all. An object without known parts is its only part.
fn range_of_part(info: &ObjectInfo, number: i32) -> S3Result<Option<ByteRange>> {
    let missing = || headers::refusal_with(416, "InvalidPartNumber", "the object has no such part".into());
    let ranges = info.part_ranges().unwrap_or_default();
    if number == 1 && ranges.len() <= 1 {
        return Ok(None);
    }
    let bytes =
        (1..).zip(ranges).find(|(own, bytes)| *own == number && !bytes.is_empty()).ok_or_else(missing)?.1;
    Ok(Some(ByteRange::From { first: bytes.start, last: Some(bytes.end - 1) }))
}

/// Checks the conditions and the range.
fn describe<Input>(
    request: &S3Request<Input>,
    key: &str,
    info: &ObjectInfo,
    range: Option<Range>,
    part_number: Option<i32>,
) -> S3Result<Description> {
    let range = match (range, part_number) {
        (range, None) => range.map(byte_range),
        (None, Some(number)) => range_of_part(info, number)?,
        (Some(_), Some(_)) => return Err(s3_error!(InvalidRequest, "use either a range or partNumber")),
    };
    let mut headers = headers::of_object(request, key, info, range.is_none());
    if let Some(ranges) = part_number.and_then(|_| info.part_ranges()) {
        headers::add(&mut headers, "x-amz-mp-parts-count", &ranges.len().to_string());
    }
    headers::read_conditions(&request.headers, "").check(info).map_err(|error| {
        let is_current = error == Error::NotModified;
        let mut refusal = refusal(error);
        if is_current {
            let validators = headers.iter().filter(|(name, _)| VALIDATORS.contains(&name.as_str()));
            refusal.set_headers(validators.map(|(name, value)| (name.clone(), value.clone())).collect());
        }
        refusal
    })?;
    // A download that resumes must not go on with another object.
    let is_same = text(&request.headers, "if-range").is_none_or(|given| {
        ["etag", "last-modified"].iter().any(|name| text(&headers, name).as_ref() == Some(&given))
    });
    let range = range.filter(|_| is_same);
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
        describe(&request, &input.key, &info, input.range, input.part_number)?;
    Ok(S3Response::with_headers(
        HeadObjectOutput { content_range, content_length, ..Default::default() },
        headers,
    ))
}

pub(super) async fn get(objects: Objects, request: S3Request<GetObjectInput>) -> Reply<GetObjectOutput> {
    let input = &request.input;
    let mut reader = objects.get(&locate(&input.bucket, &input.key)?).await.map_err(refusal)?;
    let Description { headers, range, content_range, content_length } =
        describe(&request, &input.key, reader.info(), input.range, input.part_number)?;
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

pub(super) async fn attributes(
    objects: Objects,
    request: S3Request<GetObjectAttributesInput>,
) -> Reply<GetObjectAttributesOutput> {
    let input = &request.input;
    let info = objects.head(&locate(&input.bucket, &input.key)?).await.map_err(refusal)?;
    let stored = &info.metadata.headers;
    let mut output = GetObjectAttributesOutput {
        last_modified: Some(headers::timestamp(info.modified)),
        ..Default::default()
    };
    // s3s does not split the list.
    for name in input.object_attributes.iter().flat_map(|names| names.as_str().split(',')) {
        match name.trim() {
            ObjectAttributes::ETAG => output.e_tag = Some(headers::etag(info.etag)),
            ObjectAttributes::OBJECT_SIZE => output.object_size = i64::try_from(info.size).ok(),
            ObjectAttributes::STORAGE_CLASS => {
                output.storage_class = Some(StorageClass::from_static(StorageClass::STANDARD))
            }
            ObjectAttributes::CHECKSUM => {
                let kind = checksums::type_of(stored);
                output.checksum =
                    kind.map(|kind| with_checksum!(stored, Checksum { checksum_type: Some(kind) }));
            }
            ObjectAttributes::OBJECT_PARTS => output.object_parts = page_of_parts(&info, input)?,
            _ => return Err(s3_error!(InvalidArgument, "x-amz-object-attributes: has an unknown name")),
        }
    }
    Ok(S3Response::new(output))
}

fn page_of_parts(
    info: &ObjectInfo,
    input: &GetObjectAttributesInput,
) -> S3Result<Option<GetObjectAttributesParts>> {
    let Some(ranges) = info.part_ranges() else { return Ok(None) };
    let size = page_size(input.max_parts)?;
    let after = input.part_number_marker.unwrap_or(0);
    let mut later = (1..).zip(&ranges).filter(|(number, _)| *number > after);
    let parts = Vec::from_iter(later.by_ref().take(size).map(|(number, bytes)| ObjectPart {
        part_number: Some(number),
        size: i64::try_from(bytes.end - bytes.start).ok(),
        ..Default::default()
    }));
    Ok(Some(GetObjectAttributesParts {
        total_parts_count: Some(ranges.len() as i32),
        part_number_marker: Some(after),
        max_parts: Some(size as i32),
        is_truncated: Some(later.next().is_some()),
        next_part_number_marker: parts.last().and_then(|last| last.part_number),
        parts: Some(parts),
    }))
}

/// s3s requires `Sync`.
fn shareable(
    pieces: BoxStream<'static, Result<Bytes, Error>>,
) -> impl Stream<Item = Result<Bytes, Error>> + Sync {
    let pieces = Mutex::new(pieces);
    stream::poll_fn(move |context| pieces.lock().poll_next_unpin(context))
}
