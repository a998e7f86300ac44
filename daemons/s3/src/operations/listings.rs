//! Listings of buckets, objects, uploads and parts.

use super::access::owner;
use super::{Reply, locate};
use crate::checksums::{self, with_checksum};
use crate::headers::{etag, refusal, timestamp};
use mooseng_objects::{ListPage, ListRequest, Objects};
use s3s::dto::*;
use s3s::{S3Response, S3Result, s3_error};

const PAGE_MAX: usize = 1_000;
/// The only version of each object.
const NULL_VERSION: &str = "null";

pub(super) fn page_size(asked: Option<i32>) -> S3Result<usize> {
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

    fn entries(self, page: ListPage, owner: Option<Owner>) -> (Vec<Object>, Vec<CommonPrefix>) {
        let objects = page.objects.into_iter().map(|(key, info)| Object {
            key: Some(self.key(key)),
            size: i64::try_from(info.size).ok(),
            e_tag: Some(etag(info.etag)),
            last_modified: Some(timestamp(info.modified)),
            storage_class: Some(ObjectStorageClass::from_static(ObjectStorageClass::STANDARD)),
            owner: owner.clone(),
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
        bucket_arn: None,
    });
    let output = ListBucketsOutput {
        buckets: Some(buckets.collect()),
        prefix: input.prefix,
        owner: owner(&objects),
        ..Default::default()
    };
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
    let (contents, prefixes) = encoding.entries(page, owner(&objects));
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
    let (contents, prefixes) =
        encoding.entries(page, if input.fetch_owner == Some(true) { owner(&objects) } else { None });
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

/// As in a bucket that never had versioning.
pub(super) async fn versions(
    objects: Objects,
    input: ListObjectVersionsInput,
) -> Reply<ListObjectVersionsOutput> {
    if input.version_id_marker.as_deref().is_some_and(|id| !["", NULL_VERSION].contains(&id)) {
        return Err(s3_error!(InvalidArgument, "version-id-marker: the only version is null"));
    }
    let ListObjectVersionsInput { bucket, delimiter, encoding_type, key_marker, max_keys, prefix, .. } =
        input;
    let plain = ListObjectsInput {
        bucket,
        delimiter,
        encoding_type,
        marker: key_marker,
        max_keys,
        prefix,
        ..Default::default()
    };
    let page = version_1(objects, plain).await?.output;
    let versions = page.contents.into_iter().flatten().map(|object| ObjectVersion {
        key: object.key,
        size: object.size,
        e_tag: object.e_tag,
        last_modified: object.last_modified,
        owner: object.owner,
        storage_class: Some(ObjectVersionStorageClass::from_static(ObjectVersionStorageClass::STANDARD)),
        version_id: Some(NULL_VERSION.to_owned()),
        is_latest: Some(true),
        ..Default::default()
    });
    Ok(S3Response::new(ListObjectVersionsOutput {
        name: page.name,
        prefix: page.prefix,
        delimiter: page.delimiter,
        key_marker: page.marker,
        version_id_marker: Some(input.version_id_marker.unwrap_or_default()),
        max_keys: page.max_keys,
        encoding_type: page.encoding_type,
        is_truncated: page.is_truncated,
        next_version_id_marker: page.next_marker.as_ref().map(|_| NULL_VERSION.to_owned()),
        next_key_marker: page.next_marker,
        versions: Some(versions.collect()),
        common_prefixes: page.common_prefixes,
        ..Default::default()
    }))
}

fn initiator(objects: &Objects) -> Option<Initiator> {
    owner(objects).map(|Owner { id, display_name }| Initiator { id, display_name })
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
        initiator: initiator(&objects),
        owner: owner(&objects),
        storage_class: Some(StorageClass::from_static(StorageClass::STANDARD)),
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
    let mut upload = objects.upload_metadata(&location, &input.upload_id).await.map_err(refusal)?.headers;
    let parts = Vec::from_iter(page.parts.into_iter().map(|(number, info)| {
        with_checksum!(
            info.metadata.headers,
            Part {
                part_number: Some(number.into()),
                size: i64::try_from(info.size).ok(),
                e_tag: Some(etag(info.etag)),
                last_modified: Some(timestamp(info.modified)),
            }
        )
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
        checksum_algorithm: upload.remove(checksums::ALGORITHM).map(ChecksumAlgorithm::from),
        checksum_type: upload.remove(checksums::TYPE).map(ChecksumType::from),
        initiator: initiator(&objects),
        owner: owner(&objects),
        storage_class: Some(StorageClass::from_static(StorageClass::STANDARD)),
        ..Default::default()
    }))
}
