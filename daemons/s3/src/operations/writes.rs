//! PUT, copies, and the deletion of many keys.

use super::{Reply, locate};
use crate::checksums::{self, Algorithm, Hasher, with_checksum};
use crate::exchange::Exchange;
use crate::headers::{self, ENCRYPTION, parameters, refusal, text};
use base64_simd::STANDARD as BASE64;
use futures::{StreamExt, stream};
use mooseng_objects::{Condition, Error, Etag, Location, Metadata, Objects, Reader, Writer};
use s3s::crypto::{Checksum, Md5};
use s3s::dto::{
    self, CopyObjectInput, CopyObjectOutput, CopyObjectResult, CopySource, DeleteObjectsInput,
    DeleteObjectsOutput, DeletedObject, ObjectIdentifier, PutObjectInput, PutObjectOutput, StreamingBlob,
};
use s3s::stream::ByteStream;
use s3s::{S3Error, S3Request, S3Response, S3Result, StdError, s3_error};
use std::collections::BTreeMap;

const DELETIONS_MAX: usize = 1_000;
/// Concurrent deletions share their commits.
const DELETIONS_AT_ONCE: usize = 32;

/// The directory's class decides about encryption. A request that asks for it fails where no key applies.
pub(super) async fn check_encryption<Input>(
    objects: &Objects,
    request: &S3Request<Input>,
    location: &Location,
) -> S3Result<()> {
    let is_asked = request.headers.contains_key(ENCRYPTION)
        || parameters(&request.uri).any(|(name, _)| name.eq_ignore_ascii_case(ENCRYPTION));
    if is_asked && !objects.would_encrypt(location).await.map_err(refusal)? {
        return Err(s3_error!(
            NotImplemented,
            "{ENCRYPTION}: no key applies here; ask an operator for a class with a key"
        ));
    }
    Ok(())
}

pub(super) async fn put(objects: Objects, mut request: S3Request<PutObjectInput>) -> Reply<PutObjectOutput> {
    let location = locate(&request.input.bucket, &request.input.key)?;
    check_encryption(&objects, &request, &location).await?;
    let mut metadata = headers::metadata(&request)?;
    let condition = headers::write_condition(&request.headers)?;
    let algorithm = Algorithm::of_request(&request.headers)?;
    let body = request.input.body.take();
    let writer = objects.put(&location).await.map_err(refusal)?;
    let Received { writer, etag, mut checksum } = receive(&request, body, algorithm, writer).await?;
    if !checksum.is_empty() {
        checksum.insert(checksums::TYPE.to_owned(), checksums::FULL_OBJECT.to_owned());
    }
    metadata.headers.append(&mut checksum);
    let info = writer.finish(Some(etag), metadata, &condition).await.map_err(refusal)?;
    let output = PutObjectOutput { e_tag: Some(headers::etag(info.etag)), ..Default::default() };
    Ok(S3Response::with_headers(output, headers::of_checksum(&info.metadata.headers, info.is_encrypted)))
}

/// A body that is written and verified, but has no name yet.
pub(super) struct Received {
    pub(super) writer: Writer,
    pub(super) etag: Etag,
    /// As a header, if there is an algorithm.
    pub(super) checksum: BTreeMap<String, String>,
}

/// Writes a body, and checks its length and all checksums. A failure removes what was written.
pub(super) async fn receive<Input>(
    request: &S3Request<Input>,
    body: Option<StreamingBlob>,
    algorithm: Option<Algorithm>,
    mut writer: Writer,
) -> S3Result<Received> {
    let verified = async {
        let (digest, checksum) = write_body(request, body, algorithm, &mut writer).await?;
        if text(&request.headers, "content-md5").is_some_and(|md5| md5 != BASE64.encode_to_string(digest)) {
            return Err(s3_error!(BadDigest, "Content-MD5: differs from that of the body"));
        }
        let mut stored = BTreeMap::new();
        if let Some((name, checksum)) = algorithm.map(Algorithm::header).zip(checksum) {
            let trailers = request.trailing_headers.as_ref().and_then(|all| all.take()).unwrap_or_default();
            let trailer = text(&trailers, name);
            if trailer.is_none() && request.headers.contains_key("x-amz-trailer") {
                return Err(s3_error!(IncompleteBody, "{name}: the announced trailer is missing"));
            }
            if text(&request.headers, name).into_iter().chain(trailer).any(|given| given != checksum) {
                return Err(s3_error!(BadDigest, "{name}: differs from that of the body"));
            }
            stored.insert(name.to_owned(), checksum);
        }
        Ok((digest, stored))
    };
    match verified.await {
        Ok((digest, checksum)) => Ok(Received { writer, etag: Etag::md5(digest), checksum }),
        Err(error) => {
            writer.abort().await;
            Err(error)
        }
    }
}

/// Returns the MD5 and the checksum.
async fn write_body<Input>(
    request: &S3Request<Input>,
    body: Option<StreamingBlob>,
    algorithm: Option<Algorithm>,
    writer: &mut Writer,
) -> S3Result<([u8; 16], Option<String>)> {
    let exchange = Exchange::of(&request.extensions);
    let mut body = body.ok_or_else(|| s3_error!(IncompleteBody))?;
    // For `aws-chunked`, s3s reports the decoded length, but does not enforce it.
    let mut remaining = body.remaining_length().exact().ok_or_else(|| s3_error!(MissingContentLength))?;
    let wrong_length = || s3_error!(IncompleteBody, "the body differs from its announced length");
    let mut md5 = Md5::new();
    let mut hasher = algorithm.map(Hasher::new);
    while let Some(piece) = body.next().await {
        let piece = piece.map_err(damaged_body)?;
        // s3s reads no more until it has passed on the whole chunk.
        exchange.state().buffered_bytes = 0;
        remaining = remaining.checked_sub(piece.len()).ok_or_else(wrong_length)?;
        md5.update(&piece);
        if let Some(hasher) = &mut hasher {
            hasher.update(&piece);
        }
        writer.write(&piece).await.map_err(refusal)?;
    }
    if remaining > 0 {
        return Err(wrong_length());
    }
    Ok((md5.finalize(), hasher.map(Hasher::finish)))
}

/// s3s does not export the types of these errors.
fn damaged_body(error: StdError) -> S3Error {
    let text = error.to_string();
    if text.ends_with("SignatureMismatch") {
        s3_error!(SignatureDoesNotMatch, "a chunk differs from its signature")
    } else if text.ends_with("Sha256Mismatch") {
        headers::refusal_with(400, "XAmzContentSHA256Mismatch", "the body differs from its signature".into())
    } else {
        s3_error!(IncompleteBody, "the body is malformed or incomplete")
    }
}

/// Opens the source of a copy with the request's own key, and checks its conditions.
pub(super) async fn open_source<Input>(
    objects: &Objects,
    request: &S3Request<Input>,
    source: &CopySource,
) -> S3Result<Reader> {
    let location = match source {
        CopySource::Bucket { bucket, key, version_id }
            if version_id.as_deref().is_none_or(|id| id == "null") =>
        {
            locate(bucket, key)?
        }
        _ => return Err(s3_error!(NotImplemented, "x-amz-copy-source: use BUCKET/KEY")),
    };
    let reader = objects.get(&location).await.map_err(refusal)?;
    let conditions = headers::read_conditions(&request.headers, "x-amz-copy-source-");
    conditions.check(reader.info()).map_err(|_| refusal(Error::PreconditionFailed))?;
    Ok(reader)
}

pub(super) async fn copy(objects: Objects, request: S3Request<CopyObjectInput>) -> Reply<CopyObjectOutput> {
    let location = locate(&request.input.bucket, &request.input.key)?;
    let condition = headers::write_condition(&request.headers)?;
    check_encryption(&objects, &request, &location).await?;
    let given = headers::metadata(&request)?;
    let replaces = |directive| match text(&request.headers, directive).as_deref() {
        None | Some("COPY") => Ok(false),
        Some("REPLACE") => Ok(true),
        Some(_) => Err(s3_error!(InvalidArgument, "{directive}: use COPY or REPLACE")),
    };
    let reader = open_source(&objects, &request, &request.input.copy_source).await?;
    let etag = reader.info().etag;
    let Metadata { headers: mut stored, mut tags, parts } = reader.info().metadata.clone();
    if replaces("x-amz-metadata-directive")? {
        stored.retain(|name, _| name.starts_with(checksums::PREFIX));
        stored.extend(given.headers);
    }
    if replaces("x-amz-tagging-directive")? {
        tags = given.tags;
    }
    let mut writer = objects.put(&location).await.map_err(refusal)?;
    writer.append(reader).await.map_err(refusal)?;
    let metadata = Metadata { headers: stored, tags, parts };
    let info = writer.finish(Some(etag), metadata, &condition).await.map_err(refusal)?;
    let result = with_checksum!(
        info.metadata.headers,
        CopyObjectResult {
            e_tag: Some(headers::etag(info.etag)),
            last_modified: Some(headers::timestamp(info.modified)),
            checksum_type: checksums::type_of(&info.metadata.headers),
        }
    );
    let output = CopyObjectOutput { copy_object_result: Some(result), ..Default::default() };
    Ok(S3Response::with_headers(output, headers::of_encryption(info.is_encrypted)))
}

pub(super) async fn delete_many(objects: Objects, input: DeleteObjectsInput) -> Reply<DeleteObjectsOutput> {
    if input.delete.objects.len() > DELETIONS_MAX {
        return Err(s3_error!(MalformedXML, "name at most {DELETIONS_MAX} keys"));
    }
    objects.head_bucket(&input.bucket).await.map_err(refusal)?;
    let deletions = input.delete.objects.into_iter().map(|object| {
        let objects = &objects;
        let bucket = &input.bucket;
        async move { (delete_one(objects, bucket, &object).await, object.key) }
    });
    let results: Vec<_> = stream::iter(deletions).buffered(DELETIONS_AT_ONCE).collect().await;
    let mut deleted = Vec::new();
    let mut errors = Vec::new();
    for (result, key) in results {
        match result {
            Ok(()) if input.delete.quiet == Some(true) => {}
            Ok(()) => deleted.push(DeletedObject { key: Some(key), ..Default::default() }),
            Err(error) => errors.push(dto::Error {
                code: Some(error.code().to_owned()),
                key: Some(key),
                message: Some(error.to_string()),
                version_id: None,
            }),
        }
    }
    Ok(S3Response::new(DeleteObjectsOutput {
        deleted: Some(deleted),
        errors: Some(errors),
        ..Default::default()
    }))
}

async fn delete_one(objects: &Objects, bucket: &str, object: &ObjectIdentifier) -> Result<(), Error> {
    let has_version = object.version_id.as_deref().is_some_and(|id| !["", "null"].contains(&id));
    if has_version || object.size.is_some() || object.last_modified_time.is_some() {
        return Err(Error::NotImplemented("deleting by version, size or time"));
    }
    let matches = |etag: &dto::ETag| Condition::Matches(etag.value().to_owned());
    objects
        .delete(&Location::new(bucket, &object.key)?, &object.e_tag.as_ref().map_or(Condition::None, matches))
        .await
}
