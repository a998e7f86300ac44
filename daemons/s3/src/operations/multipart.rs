//! Multipart uploads.

use super::reads::byte_range;
use super::writes::{Received, check_encryption, open_source, receive};
use super::{Reply, locate};
use crate::checksums::{self, Algorithm, UploadChecksum, with_checksum};
use crate::headers::{self, refusal, text};
use mooseng_objects::{Completion, Condition, CrcKind, Error, Etag, Location, Metadata, Objects};
use s3s::crypto::{Checksum, Md5};
use s3s::dto::{
    CompleteMultipartUploadInput, CompleteMultipartUploadOutput, CompletedPart, CopyPartResult,
    CreateMultipartUploadInput, CreateMultipartUploadOutput, Range, UploadPartCopyInput,
    UploadPartCopyOutput, UploadPartInput, UploadPartOutput,
};
use s3s::{S3Request, S3Response, S3Result, s3_error};
use std::collections::BTreeMap;

const PARTS_MAX: u16 = 10_000;
const PAGE_PARTS: usize = 1_000;

fn part_number(number: i32) -> S3Result<u16> {
    let valid = u16::try_from(number).ok().filter(|number| (1..=PARTS_MAX).contains(number));
    valid.ok_or_else(|| s3_error!(InvalidArgument, "partNumber: use 1 to {PARTS_MAX}"))
}

async fn upload_checksum(
    objects: &Objects,
    location: &Location,
    id: &str,
) -> S3Result<Option<UploadChecksum>> {
    Ok(UploadChecksum::from_stored(&objects.upload_metadata(location, id).await.map_err(refusal)?.headers))
}

pub(super) async fn create(
    objects: Objects,
    request: S3Request<CreateMultipartUploadInput>,
) -> Reply<CreateMultipartUploadOutput> {
    let location = locate(&request.input.bucket, &request.input.key)?;
    check_encryption(&objects, &request, &location).await?;
    let mut metadata = headers::metadata(&request)?;
    if let Some(algorithm) = Algorithm::of_request(&request.headers)? {
        let kind = text(&request.headers, checksums::TYPE);
        metadata.headers.extend(UploadChecksum::new(algorithm, kind.as_deref())?.to_stored());
    }
    let is_encrypted = objects.would_encrypt(&location).await.map_err(refusal)?;
    let reply_headers = headers::of_checksum(&metadata.headers, is_encrypted);
    let output = CreateMultipartUploadOutput {
        upload_id: Some(objects.create_upload(&location, metadata).await.map_err(refusal)?),
        bucket: Some(request.input.bucket),
        key: Some(request.input.key),
        ..Default::default()
    };
    Ok(S3Response::with_headers(output, reply_headers))
}

pub(super) async fn put_part(
    objects: Objects,
    mut request: S3Request<UploadPartInput>,
) -> Reply<UploadPartOutput> {
    let body = request.input.body.take();
    let input = &request.input;
    let location = locate(&input.bucket, &input.key)?;
    let number = part_number(input.part_number)?;
    let of_upload = upload_checksum(&objects, &location, &input.upload_id).await?.map(|all| all.algorithm);
    let algorithm = Algorithm::of_request(&request.headers)?.or(of_upload);
    if of_upload.is_some() && algorithm != of_upload {
        return Err(s3_error!(InvalidRequest, "use the checksum algorithm of the upload"));
    }
    let writer = objects.put_part(&location, &input.upload_id, number).await.map_err(refusal)?;
    let Received { writer, etag, checksum } = receive(&request, body, algorithm, writer).await?;
    let metadata = Metadata { headers: checksum, ..Metadata::default() };
    let info = writer.finish(Some(etag), metadata, &Condition::None).await.map_err(refusal)?;
    let output = UploadPartOutput { e_tag: Some(headers::etag(info.etag)), ..Default::default() };
    Ok(S3Response::with_headers(output, headers::of_checksum(&info.metadata.headers, info.is_encrypted)))
}

pub(super) async fn copy_part(
    objects: Objects,
    request: S3Request<UploadPartCopyInput>,
) -> Reply<UploadPartCopyOutput> {
    let input = &request.input;
    let location = locate(&input.bucket, &input.key)?;
    let number = part_number(input.part_number)?;
    let mut reader = open_source(&objects, &request, &input.copy_source).await?;
    if let Some(range) = &input.copy_source_range {
        let size = reader.info().size;
        let is_inside = |range: &Range| matches!(range, Range::Int { last: Some(last), .. } if *last < size);
        let range = Range::parse(range).ok().filter(is_inside).ok_or_else(|| {
            s3_error!(InvalidArgument, "x-amz-copy-source-range: use bytes=FIRST-LAST, within the source")
        })?;
        reader.select(byte_range(range)).map_err(refusal)?;
    }
    let mut writer = objects.put_part(&location, &input.upload_id, number).await.map_err(refusal)?;
    writer.append(reader).await.map_err(refusal)?;
    let info = writer.finish(None, Metadata::default(), &Condition::None).await.map_err(refusal)?;
    let result = CopyPartResult {
        e_tag: Some(headers::etag(info.etag)),
        last_modified: Some(headers::timestamp(info.modified)),
        ..Default::default()
    };
    let output = UploadPartCopyOutput { copy_part_result: Some(result), ..Default::default() };
    Ok(S3Response::with_headers(output, headers::of_encryption(info.is_encrypted)))
}

pub(super) async fn complete(
    objects: Objects,
    mut request: S3Request<CompleteMultipartUploadInput>,
) -> Reply<CompleteMultipartUploadOutput> {
    let named = request.input.multipart_upload.take().and_then(|upload| upload.parts).unwrap_or_default();
    if !(1..=usize::from(PARTS_MAX)).contains(&named.len()) {
        return Err(s3_error!(MalformedXML, "name 1 to {PARTS_MAX} parts"));
    }
    let input = &request.input;
    let location = locate(&input.bucket, &input.key)?;
    let condition = headers::write_condition(&request.headers)?;
    let parts = named.iter().map(identify).collect::<S3Result<Vec<_>>>()?;
    let mut md5 = Md5::new();
    parts.iter().for_each(|(_, etag)| md5.update(&etag.digest));
    let digest = md5.finalize();

    let id = &input.upload_id;
    let info = match object_checksum(&objects, &request, &location, &named).await {
        Ok(headers) => {
            let completion = Completion { parts, digest, headers, condition };
            objects.complete_upload(&location, id, completion).await.map_err(refusal)?
        }
        // An earlier attempt may have removed the parts.
        Err(error) => {
            let etag = Etag { digest, parts: parts.len() as u16 };
            objects.find_completed(&location, id, etag).await.map_err(refusal)?.ok_or(error)?
        }
    };
    let output = with_checksum!(
        info.metadata.headers,
        CompleteMultipartUploadOutput {
            checksum_type: checksums::type_of(&info.metadata.headers),
            e_tag: Some(headers::etag(info.etag)),
            location: Some(request.uri.path().to_owned()),
            bucket: Some(request.input.bucket),
            key: Some(request.input.key),
            ..Default::default()
        }
    );
    Ok(S3Response::with_headers(output, headers::of_encryption(info.is_encrypted)))
}

/// The header with the checksum of the joined parts, if they have one.
async fn object_checksum(
    objects: &Objects,
    request: &S3Request<CompleteMultipartUploadInput>,
    location: &Location,
    named: &[CompletedPart],
) -> S3Result<BTreeMap<String, String>> {
    let id = &request.input.upload_id;
    let Some(rule) = upload_checksum(objects, location, id).await? else { return Ok(BTreeMap::new()) };
    if text(&request.headers, checksums::TYPE).is_some_and(|given| given != rule.kind()) {
        return Err(s3_error!(BadDigest, "{}: differs from that of the upload", checksums::TYPE));
    }
    let name = rule.algorithm.header();
    let checksum = rule.combine(&part_checksums(objects, location, id, rule.algorithm, named).await?);
    // Clients send a composite one with or without the number of parts.
    let bare = |checksum: &str| checksum.split('-').next().map(str::to_owned);
    if text(&request.headers, name).is_some_and(|given| bare(&given) != checksum.as_deref().and_then(bare)) {
        return Err(s3_error!(BadDigest, "{name}: differs from that of the parts"));
    }
    Ok(BTreeMap::from_iter(checksum.map(|checksum| (name.to_owned(), checksum))))
}

fn identify(part: &CompletedPart) -> S3Result<(u16, Etag)> {
    let etag = part.e_tag.as_ref().and_then(|etag| Etag::parse(etag.value()));
    Ok((part_number(part.part_number.unwrap_or(0))?, etag.ok_or_else(|| refusal(Error::InvalidPart))?))
}

/// The stored checksum and the size of each named part. The completion checks the ETags again.
async fn part_checksums(
    objects: &Objects,
    location: &Location,
    id: &str,
    algorithm: Algorithm,
    named: &[CompletedPart],
) -> S3Result<Vec<(Option<String>, u64)>> {
    let mut stored = BTreeMap::new();
    loop {
        let after = stored.last_key_value().map_or(0, |(number, _)| *number);
        let page = objects.list_parts(location, id, after, PAGE_PARTS).await.map_err(refusal)?;
        let is_last = !page.is_truncated || page.parts.is_empty();
        for (number, mut info) in page.parts {
            stored.insert(number, (info.etag, info.metadata.headers.remove(algorithm.header()), info.size));
        }
        if is_last {
            break;
        }
    }
    let compare = |part: &CompletedPart| {
        let (number, etag) = identify(part)?;
        let given = match algorithm {
            Algorithm::Crc(CrcKind::Crc32) => &part.checksum_crc32,
            Algorithm::Crc(CrcKind::Crc32c) => &part.checksum_crc32c,
            Algorithm::Crc(CrcKind::Crc64Nvme) => &part.checksum_crc64nvme,
            Algorithm::Sha1 => &part.checksum_sha1,
            Algorithm::Sha256 => &part.checksum_sha256,
        };
        match stored.get(&number) {
            Some((own, checksum, size)) if *own == etag && (given.is_none() || given == checksum) => {
                Ok((checksum.clone(), *size))
            }
            _ => Err(refusal(Error::InvalidPart)),
        }
    };
    named.iter().map(compare).collect()
}
