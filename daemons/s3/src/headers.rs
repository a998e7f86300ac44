//! Translates between HTTP headers and the types of `mooseng-objects`.

use crate::{checksums, content_types};
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue, IF_MATCH, IF_NONE_MATCH};
use hyper::{HeaderMap, StatusCode, Uri};
use mooseng_core::time::WallTime;
use mooseng_objects::{Condition, Error, Etag, Metadata, ObjectInfo, ReadConditions};
use s3s::dto::{ETag, Timestamp, TimestampFormat};
use s3s::{S3Error, S3ErrorCode, S3Request, S3Result, s3_error};
use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

pub(crate) const ENCRYPTION: &str = "x-amz-server-side-encryption";
/// Beside `x-amz-meta-*` and a checksum, an object keeps these.
const STANDARD: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];

fn is_stored(name: &str) -> bool {
    STANDARD.contains(&name) || name.starts_with("x-amz-meta-")
}

pub(crate) fn refusal(error: Error) -> S3Error {
    refusal_with(error.status(), error.code(), error.to_string())
}

/// For codes that s3s does not know.
pub(crate) fn refusal_with(status: u16, code: &str, message: String) -> S3Error {
    let mut refusal = S3Error::with_message(S3ErrorCode::Custom(code.into()), message);
    refusal.set_status_code(StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR));
    refusal
}

/// All values of a header, joined by commas.
pub(crate) fn text(headers: &HeaderMap, name: &str) -> Option<String> {
    let values =
        Vec::from_iter(headers.get_all(name).iter().map(|one| String::from_utf8_lossy(one.as_bytes())));
    (!values.is_empty()).then(|| values.join(","))
}

pub(crate) fn parameters(uri: &Uri) -> form_urlencoded::Parse<'_> {
    form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes())
}

/// The headers and tags of a request that creates an object.
pub(crate) fn metadata<Input>(request: &S3Request<Input>) -> S3Result<Metadata> {
    let mut headers = request.headers.clone();
    // Some SDKs move these headers into the query of a link.
    for (name, value) in parameters(&request.uri) {
        let name = name.to_ascii_lowercase();
        if name.starts_with("x-amz-meta-") || name == "x-amz-tagging" {
            add(&mut headers, &name, &value);
        }
    }
    let mut metadata = Metadata::default();
    for name in headers.keys().map(HeaderName::as_str).filter(|name| is_stored(name)) {
        let mut value = text(&headers, name).unwrap_or_default();
        if name == "content-encoding" {
            // That one describes only the request.
            value = Vec::from_iter(value.split(',').filter(|one| one.trim() != "aws-chunked")).join(",");
        }
        if !value.is_empty() || !STANDARD.contains(&name) {
            metadata.headers.insert(name.to_owned(), value.trim().to_owned());
        }
    }
    let encoded = text(&headers, "x-amz-tagging").unwrap_or_default();
    metadata.tags = tags(form_urlencoded::parse(encoded.as_bytes()).into_owned())?;
    metadata.check().map_err(refusal)?;
    Ok(metadata)
}

pub(crate) fn tags(pairs: impl Iterator<Item = (String, String)>) -> S3Result<BTreeMap<String, String>> {
    let mut tags = BTreeMap::new();
    for (key, value) in pairs {
        if tags.insert(key, value).is_some() {
            return Err(s3_error!(InvalidTag, "two tags have the same key"));
        }
    }
    Ok(tags)
}

pub(crate) fn write_condition(headers: &HeaderMap) -> S3Result<Condition> {
    match (text(headers, IF_MATCH.as_str()), text(headers, IF_NONE_MATCH.as_str()).as_deref()) {
        (None, None) => Ok(Condition::None),
        (None, Some("*")) => Ok(Condition::Absent),
        (Some(etags), None) => Ok(Condition::Matches(etags)),
        _ => Err(s3_error!(NotImplemented, "a write takes either If-Match or If-None-Match: *")),
    }
}

/// The conditions whose headers begin with `prefix`.
pub(crate) fn read_conditions(headers: &HeaderMap, prefix: &str) -> ReadConditions {
    let text = |name| text(headers, &format!("{prefix}{name}"));
    ReadConditions {
        if_match: text("if-match"),
        if_none_match: text("if-none-match"),
        if_modified_since: text("if-modified-since").as_deref().and_then(parse_date),
        if_unmodified_since: text("if-unmodified-since").as_deref().and_then(parse_date),
    }
}

fn parse_date(text: &str) -> Option<WallTime> {
    let seconds =
        format_time(&Timestamp::parse(TimestampFormat::HttpDate, text).ok()?, TimestampFormat::EpochSeconds);
    Some(WallTime(seconds.parse::<i64>().ok()?.saturating_mul(1_000_000_000)))
}

fn format_time(time: &Timestamp, format: TimestampFormat) -> String {
    let mut text = Vec::new();
    let _ = time.format(format, &mut text);
    String::from_utf8(text).unwrap_or_default()
}

pub(crate) fn timestamp(time: WallTime) -> Timestamp {
    let distance = Duration::from_nanos(time.0.unsigned_abs());
    Timestamp::from(if time.0 < 0 { UNIX_EPOCH - distance } else { UNIX_EPOCH + distance })
}

pub(crate) fn etag(etag: Etag) -> ETag {
    ETag::Strong(etag.to_string())
}

/// Leaves out what HTTP cannot carry: a mount can store anything.
pub(crate) fn add(headers: &mut HeaderMap, name: &str, value: &str) {
    if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::from_bytes(value.as_bytes())) {
        headers.insert(name, value);
    }
}

pub(crate) fn of_encryption(is_encrypted: bool) -> HeaderMap {
    let mut headers = HeaderMap::new();
    if is_encrypted {
        headers.insert(ENCRYPTION, HeaderValue::from_static("AES256"));
    }
    headers
}

/// With the header of encryption.
pub(crate) fn of_checksum(stored: &BTreeMap<String, String>, is_encrypted: bool) -> HeaderMap {
    let mut headers = of_encryption(is_encrypted);
    for (name, value) in stored.iter().filter(|(name, _)| name.starts_with(checksums::PREFIX)) {
        add(&mut headers, name, value);
    }
    headers
}

/// The headers of a reply to GET or HEAD, without those of its length.
pub(crate) fn of_object<Input>(
    request: &S3Request<Input>,
    key: &str,
    info: &ObjectInfo,
    is_whole: bool,
) -> HeaderMap {
    let wants_checksum = is_whole && request.headers.contains_key(checksums::MODE);
    let mut headers = if wants_checksum {
        of_checksum(&info.metadata.headers, info.is_encrypted)
    } else {
        of_encryption(info.is_encrypted)
    };
    let content_type = if info.is_from_mount() { content_types::of_key(key) } else { content_types::UNKNOWN };
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    for (name, value) in info.metadata.headers.iter().filter(|(name, _)| is_stored(name)) {
        add(&mut headers, name, value);
    }
    for (name, value) in parameters(&request.uri) {
        if let Some(name) = name.strip_prefix("response-").filter(|name| STANDARD.contains(name)) {
            add(&mut headers, name, &value);
        }
    }
    if !info.metadata.tags.is_empty() {
        add(&mut headers, "x-amz-tagging-count", &info.metadata.tags.len().to_string());
    }
    add(&mut headers, "accept-ranges", "bytes");
    add(&mut headers, "etag", &format!("\"{}\"", info.etag));
    add(&mut headers, "last-modified", &format_time(&timestamp(info.modified), TimestampFormat::HttpDate));
    headers
}
