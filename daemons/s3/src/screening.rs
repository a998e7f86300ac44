//! Refuses, by its head alone, a request that s3s would accept unsafely or serve without a feature that it asks for.

use crate::headers::{ENCRYPTION, parameters};
use crate::links;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::http::request::Parts;
use hyper::{Method, Uri};
use s3s::{S3Result, s3_error};
use std::borrow::Cow;

const LINK_SECONDS_MAX: u64 = 7 * 86_400;
/// The beginnings of headers that promise something.
const UNSUPPORTED: [&str; 9] = [
    "x-amz-bucket-object-lock-",
    "x-amz-copy-source-server-side-encryption",
    "x-amz-grant-",
    "x-amz-if-match-",
    "x-amz-object-lock-",
    "x-amz-rename-",
    "x-amz-server-side-encryption",
    "x-amz-website-",
    "x-amz-write-offset-",
];
/// s3s chooses these if it knows no parameter of the query.
const PLAIN_OPERATIONS: [&str; 6] =
    ["CopyObject", "CreateBucket", "DeleteBucket", "DeleteObject", "GetObject", "PutObject"];

/// Parsed as s3s does.
type Query<'a> = Vec<(Cow<'a, str>, Cow<'a, str>)>;

pub(crate) fn check(head: &mut Parts) -> S3Result<()> {
    if links::is_version_2(&head.uri) {
        links::prepare(head)?;
    }
    // s3s leaves other values out of the signature.
    let mut headers = Vec::new();
    for (name, value) in &head.headers {
        let text = str::from_utf8(value.as_bytes());
        headers.push((name.as_str(), text.map_err(|_| s3_error!(InvalidArgument, "{name}: use UTF-8"))?));
    }
    let query = Vec::from_iter(parameters(&head.uri));

    // s3s would buffer a form before it looks at the signature.
    let is_form = |value: &str| value.to_ascii_lowercase().contains("multipart/form-data");
    if head.method == Method::POST && values(&headers, CONTENT_TYPE.as_str()).into_iter().any(is_form) {
        return Err(s3_error!(NotImplemented, "form uploads are not supported; use a presigned PUT"));
    }
    if let Some(signed) = signed_headers(&headers, &query)? {
        // This one can only make a request fail.
        let needs_signature = |name: &&str| name.starts_with("x-amz-") && *name != "x-amz-content-sha256";
        let mut needed = headers.iter().map(|(name, _)| *name).filter(needs_signature).chain(["host"]);
        if let Some(name) = needed.find(|name| !signed.split(';').any(|signed| signed == *name)) {
            return Err(s3_error!(AccessDenied, "{name}: this header must be signed"));
        }
    }
    check_features(&headers, &query)
}

/// Refuses a plain operation whose query names another one. `PUT KEY?annotation` would replace the object.
pub(crate) fn check_parameters(operation: &str, uri: &Uri) -> S3Result<()> {
    for (name, value) in parameters(uri) {
        let name = name.to_ascii_lowercase();
        let names_operation = match name.as_str() {
            "uploadid" => true,
            "partnumber" => operation != "GetObject",
            _ => value.is_empty() && !name.starts_with("x-") && !name.starts_with("response-"),
        };
        if name == "x-amz-copy-source" || (names_operation && PLAIN_OPERATIONS.contains(&operation)) {
            return Err(s3_error!(NotImplemented, "{}: not supported in this query", name.escape_debug()));
        }
    }
    Ok(())
}

fn values<'a>(pairs: &'a [(impl AsRef<str>, impl AsRef<str>)], name: &str) -> Vec<&'a str> {
    pairs.iter().filter(|pair| pair.0.as_ref() == name).map(|pair| pair.1.as_ref()).collect()
}

/// The list that s3s will verify; `None` without a signature of version 4. A request with two candidates is refused.
fn signed_headers<'a>(headers: &'a [(&str, &str)], query: &'a Query<'_>) -> S3Result<Option<&'a str>> {
    let authorizations = values(headers, AUTHORIZATION.as_str());
    let is_version_4 = |value: &&str| value.starts_with("AWS4-HMAC-SHA256 ");
    if !authorizations.iter().all(is_version_4) {
        return Err(s3_error!(
            InvalidRequest,
            "use the signature AWS4-HMAC-SHA256; in boto3, set Config(signature_version=\"s3v4\")"
        ));
    }
    let lists = match (&authorizations[..], values(query, "X-Amz-Signature").len()) {
        ([], 0) => return Ok(None),
        _ if !values(query, "Signature").is_empty() => Vec::new(),
        ([], 1) => {
            let is_short =
                |seconds: &str| seconds.parse().is_ok_and(|seconds: u64| seconds <= LINK_SECONDS_MAX);
            if !values(query, "X-Amz-Expires").into_iter().all(is_short) {
                return Err(s3_error!(
                    AuthorizationQueryParametersError,
                    "X-Amz-Expires: use at most 7 days"
                ));
            }
            values(query, "X-Amz-SignedHeaders")
        }
        ([value], 0) => {
            value.split("SignedHeaders=").skip(1).filter_map(|rest| rest.split(',').next()).collect()
        }
        _ => Vec::new(),
    };
    match lists[..] {
        [list] => Ok(Some(list)),
        _ => Err(s3_error!(InvalidRequest, "use one signature, with one list of signed headers")),
    }
}

fn check_features(headers: &[(&str, &str)], query: &Query<'_>) -> S3Result<()> {
    // A presigned link can have headers in its query.
    let in_query = query.iter().map(|(name, value)| (name.as_ref(), value.as_ref()));
    for (name, value) in headers.iter().copied().chain(in_query) {
        let is_supported = match name {
            "versionId" => value == "null",
            "x-amz-acl" => ["", "private", "bucket-owner-full-control"].contains(&value),
            ENCRYPTION => value == "AES256",
            "x-amz-bucket-object-lock-enabled" => value.eq_ignore_ascii_case("false"),
            _ => !UNSUPPORTED.iter().any(|start| name.starts_with(start)),
        };
        if !is_supported {
            return Err(s3_error!(NotImplemented, "{}: not supported", name.escape_debug()));
        }
    }
    Ok(())
}
