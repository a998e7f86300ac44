//! Presigned links with the signature of version 2, which boto3 makes by default.
//!
//! It covers the method, the path, some headers, and only some parameters. So such a link may have no other parameter,
//! and serves only operations on one object.

use crate::headers::parameters;
use hyper::Uri;
use hyper::header::{HeaderName, HeaderValue};
use hyper::http::request::Parts;
use s3s::{S3Result, s3_error};
use std::collections::BTreeSet;

/// s3s checks these, unless one comes twice.
const SIGNED_PARAMETERS: [&str; 13] = [
    "AWSAccessKeyId",
    "Expires",
    "Signature",
    "partNumber",
    "response-cache-control",
    "response-content-disposition",
    "response-content-encoding",
    "response-content-language",
    "response-content-type",
    "response-expires",
    "uploadId",
    "uploads",
    "versionId",
];
/// The same holds for these headers. It checks all `x-amz-*`.
const SIGNED_HEADERS: [&str; 2] = ["content-md5", "content-type"];
const OPERATIONS: [&str; 9] = [
    "AbortMultipartUpload",
    "CompleteMultipartUpload",
    "CreateMultipartUpload",
    "DeleteObject",
    "GetObject",
    "HeadObject",
    "ListParts",
    "PutObject",
    "UploadPart",
];
const ADVICE: &str = "in boto3, set Config(signature_version=\"s3v4\")";

pub(crate) fn is_version_2(uri: &Uri) -> bool {
    parameters(uri).any(|(name, _)| name == "Signature")
}

/// Refuses what s3s would leave out of the signature. A signer puts headers into the query, and signs them as headers.
pub(crate) fn prepare(head: &mut Parts) -> S3Result<()> {
    let unsigned = |name: &str| {
        s3_error!(AccessDenied, "{}: a link of version 2 does not sign this; {ADVICE}", name.escape_debug())
    };
    let mut seen = BTreeSet::new();
    for (name, value) in parameters(&head.uri) {
        if !seen.insert(name.clone()) {
            return Err(unsigned(&name));
        }
        if name.starts_with("x-amz-") || SIGNED_HEADERS.contains(&&*name) {
            let header = HeaderName::try_from(&*name).ok().filter(|header| header.as_str() == name);
            let value = HeaderValue::from_bytes(value.as_bytes()).ok();
            let (header, value) = header.zip(value).ok_or_else(|| unsigned(&name))?;
            head.headers.insert(header, value);
        } else if !SIGNED_PARAMETERS.contains(&&*name) {
            return Err(unsigned(&name));
        }
    }
    let repeated = SIGNED_HEADERS.iter().find(|name| head.headers.get_all(**name).iter().count() > 1);
    repeated.map_or(Ok(()), |name| Err(unsigned(name)))
}

pub(crate) fn check_operation(operation: &str, uri: &Uri) -> S3Result<()> {
    if is_version_2(uri) && !OPERATIONS.contains(&operation) {
        return Err(s3_error!(AccessDenied, "a link of version 2 cannot serve {operation}; {ADVICE}"));
    }
    Ok(())
}
