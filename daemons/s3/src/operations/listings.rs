//! Listings of buckets, objects, uploads and parts.

use super::{Reply, locate};
use crate::headers::{etag, refusal, timestamp};
use mooseng_objects::{ListPage, ListRequest, Objects};
use s3s::dto::*;
use s3s::{S3Response, S3Result, s3_error};

const PAGE_MAX: usize = 1_000;

fn page_size(asked: Option<i32>) -> S3Result<usize> {
    let size = asked.map_or(Ok(PAGE_MAX), usize::try_from);
    Ok(size.map_err(|_| s3_error!(InvalidArgument, "the size of a page must not be negative"))?.min(PAGE_MAX))
}

/// How a reply writes keys. XML cannot carry all characters, so clients may ask for those of URLs.
#[derive(Clone, Copy)]
struct Encoding {
    is_url: bool,
}

impl Encoding {
    fn new(asked: Option<&EncodingType>) -> S3Result<Self> {
        if asked.is_some_and(|asked| asked.as_str() != EncodingType::URL) {
            return Err(s3_error!(InvalidArgument, "encoding-type: use url"));
        }
        Ok(Self { is_url: asked.is_some() })
    }

    fn key(self, key: String) -> String {
        if self.is_url {
            String::from_iter(form_urlencoded::byte_serialize(key.as_bytes())).replace("%2F", "/")
        } else {
            key
        }
    }

    fn entries(self, page: ListPage) -> (Vec<Object>, Vec<CommonPrefix>) {
        let objects = page.objects.into_iter().map(|(key, info)| Object {
            key: Some(self.key(key)),
            size: i64::try_from(info.size).ok(),
            e_tag: Some(etag(info.etag)),
            last_modified: Some(timestamp(info.modified)),
            storage_class: Some(ObjectStorageClass::from_static(ObjectStorageClass::STANDARD)),
            ..Object::default()
        });
        let prefixes =
            page.prefixes.into_iter().map(|prefix| CommonPrefix { prefix: Some(self.key(prefix)) });
        (objects.collect(), prefixes.collect())
    }
}

/// All of them, in one page.
pub(super) async fn buckets(objects: Objects, input: ListBucketsInput) -> Reply<ListBucketsOutput> {
    let mut all = objects.list_buckets().await.map_err(refusal)?;
    all.retain(|bucket| bucket.name.starts_with(input.prefix.as_deref().unwrap_or_default()));
    let buckets = all.into_iter().map(|bucket| Bucket {
        name: Some(bucket.name),
        creation_date: Some(timestamp(bucket.created)),
        bucket_region: None,
    });
    let output =
        ListBucketsOutput { buckets: Some(buckets.collect()), prefix: input.prefix, ..Default::default() };
    Ok(S3Response::new(output))
}

pub(super) async fn version_1(objects: Objects, input: ListObjectsInput) -> Reply<ListObjectsOutput> {
    let encoding = Encoding::new(input.encoding_type.as_ref())?;
    let request = ListRequest {
        prefix: input.prefix.unwrap_or_default(),
        delimiter: input.delimiter,
        start_after: input.marker.unwrap_or_default(),
        token: None,
        keys_max: page_size(input.max_keys)?,
    };
    let mut page = objects.list(&input.bucket, &request).await.map_err(refusal)?;
    let next = page.next.take();
    let (contents, prefixes) = encoding.entries(page);
    Ok(S3Response::new(ListObjectsOutput {
        name: Some(input.bucket),
        prefix: Some(encoding.key(request.prefix)),
        delimiter: request.delimiter,
        marker: Some(encoding.key(request.start_after)),
        max_keys: Some(request.keys_max as i32),
        encoding_type: input.encoding_type,
        is_truncated: Some(next.is_some()),
        next_marker: next.map(|next| encoding.key(next.marker)),
        contents: Some(contents),
        common_prefixes: Some(prefixes),
        ..Default::default()
    }))
}

pub(super) async fn version_2(objects: Objects, input: ListObjectsV2Input) -> Reply<ListObjectsV2Output> {
    let encoding = Encoding::new(input.encoding_type.as_ref())?;
    let request = ListRequest {
        prefix: input.prefix.unwrap_or_default(),
        delimiter: input.delimiter,
        start_after: input.start_after.clone().unwrap_or_default(),
        token: input.continuation_token.filter(|token| !token.is_empty()),
        keys_max: page_size(input.max_keys)?,
    };
    let mut page = objects.list(&input.bucket, &request).await.map_err(refusal)?;
    let next = page.next.take();
    let (contents, prefixes) = encoding.entries(page);
    Ok(S3Response::new(ListObjectsV2Output {
        name: Some(input.bucket),
        prefix: Some(encoding.key(request.prefix)),
        delimiter: request.delimiter,
        start_after: input.start_after.map(|key| encoding.key(key)),
        continuation_token: request.token,
        max_keys: Some(request.keys_max as i32),
        encoding_type: input.encoding_type,
        is_truncated: Some(next.is_some()),
        next_continuation_token: next.map(|next| next.token),
        key_count: Some((contents.len() + prefixes.len()) as i32),
        contents: Some(contents),
        common_prefixes: Some(prefixes),
        ..Default::default()
    }))
}

/// It forms no common prefixes, whatever the delimiter is.
pub(super) async fn uploads(
    objects: Objects,
    input: ListMultipartUploadsInput,
) -> Reply<ListMultipartUploadsOutput> {
    let encoding = Encoding::new(input.encoding_type.as_ref())?;
    let size = page_size(input.max_uploads)?;
    let prefix = input.prefix.unwrap_or_default();
    let after_key = input.key_marker.unwrap_or_default();
    let after_id = input.upload_id_marker.filter(|id| !id.is_empty());
    let page = objects.list_uploads(&input.bucket, &prefix, &after_key, after_id.as_deref(), size).await;
    let page = page.map_err(refusal)?;
    let uploads = Vec::from_iter(page.uploads.into_iter().map(|upload| MultipartUpload {
        key: Some(encoding.key(upload.key)),
        upload_id: Some(upload.id),
        initiated: Some(timestamp(upload.initiated)),
        ..Default::default()
    }));
    Ok(S3Response::new(ListMultipartUploadsOutput {
        bucket: Some(input.bucket),
        prefix: Some(encoding.key(prefix)),
        key_marker: Some(encoding.key(after_key)),
        upload_id_marker: after_id,
        max_uploads: Some(size as i32),
        encoding_type: input.encoding_type,
        is_truncated: Some(page.is_truncated),
        next_key_marker: uploads.last().and_then(|last| last.key.clone()),
        next_upload_id_marker: uploads.last().and_then(|last| last.upload_id.clone()),
        uploads: Some(uploads),
        ..Default::default()
    }))
}

pub(super) async fn parts(objects: Objects, input: ListPartsInput) -> Reply<ListPartsOutput> {
    let location = locate(&input.bucket, &input.key)?;
    let size = page_size(input.max_parts)?;
    let after = input.part_number_marker.unwrap_or(0).clamp(0, u16::MAX.into()) as u16;
    let page = objects.list_parts(&location, &input.upload_id, after, size).await.map_err(refusal)?;
    let parts = Vec::from_iter(page.parts.into_iter().map(|(number, mut info)| {
        let mut checksum = |name| info.metadata.headers.remove(name);
        Part {
            checksum_crc32: checksum("x-amz-checksum-crc32"),
            checksum_crc32c: checksum("x-amz-checksum-crc32c"),
            checksum_crc64nvme: checksum("x-amz-checksum-crc64nvme"),
            checksum_sha1: checksum("x-amz-checksum-sha1"),
            checksum_sha256: checksum("x-amz-checksum-sha256"),
            part_number: Some(number.into()),
            size: i64::try_from(info.size).ok(),
            e_tag: Some(etag(info.etag)),
            last_modified: Some(timestamp(info.modified)),
        }
    }));
    Ok(S3Response::new(ListPartsOutput {
        bucket: Some(input.bucket),
        key: Some(input.key),
        upload_id: Some(input.upload_id),
        part_number_marker: Some(after.into()),
        max_parts: Some(size as i32),
        is_truncated: Some(page.is_truncated),
        next_part_number_marker: parts.last().and_then(|last| last.part_number),
        parts: Some(parts),
        ..Default::default()
    }))
}
