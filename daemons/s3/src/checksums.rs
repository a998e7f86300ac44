//! The checksums of objects and parts, by the names of their headers and in Base64.

use base64_simd::STANDARD as BASE64;
use hyper::HeaderMap;
use mooseng_objects::{Crc, CrcKind};
use s3s::crypto::{Checksum, Sha1, Sha256};
use s3s::dto::ChecksumType;
use s3s::{S3Result, s3_error};
use std::collections::BTreeMap;

pub(crate) const PREFIX: &str = "x-amz-checksum-";
/// An upload stores these two.
pub(crate) const ALGORITHM: &str = "x-amz-checksum-algorithm";
pub(crate) const TYPE: &str = "x-amz-checksum-type";
pub(crate) const MODE: &str = "x-amz-checksum-mode";
const COMPOSITE: &str = "COMPOSITE";
pub(crate) const FULL_OBJECT: &str = "FULL_OBJECT";

/// A value of a type of s3s, with the checksum that the headers of an object or a part have.
macro_rules! with_checksum {
    ($headers:expr, $type:ident { $($rest:tt)* }) => {
        $type {
            checksum_crc32: $headers.get("x-amz-checksum-crc32").cloned(),
            checksum_crc32c: $headers.get("x-amz-checksum-crc32c").cloned(),
            checksum_crc64nvme: $headers.get("x-amz-checksum-crc64nvme").cloned(),
            checksum_sha1: $headers.get("x-amz-checksum-sha1").cloned(),
            checksum_sha256: $headers.get("x-amz-checksum-sha256").cloned(),
            checksum_md5: None,
            checksum_sha512: None,
            checksum_xxhash128: None,
            checksum_xxhash3: None,
            checksum_xxhash64: None,
            $($rest)*
        }
    };
}
pub(crate) use with_checksum;

/// `None` without a checksum, as after a copied part.
pub(crate) fn type_of(headers: &BTreeMap<String, String>) -> Option<ChecksumType> {
    headers.keys().find(|name| Algorithm::parse(name).is_ok())?;
    headers.get(TYPE).cloned().map(ChecksumType::from)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Algorithm {
    Crc(CrcKind),
    Sha1,
    Sha256,
}

impl Algorithm {
    fn parse(name: &str) -> S3Result<Self> {
        let name = name.to_ascii_lowercase();
        let is_named = |known: &Self| known.header()[PREFIX.len()..] == *name.trim_start_matches(PREFIX);
        let crcs = [CrcKind::Crc32, CrcKind::Crc32c, CrcKind::Crc64Nvme].map(Self::Crc);
        let found = crcs.into_iter().chain([Self::Sha1, Self::Sha256]).find(is_named);
        found.ok_or_else(|| {
            s3_error!(NotImplemented, "use the checksum CRC32, CRC32C, CRC64NVME, SHA1 or SHA256")
        })
    }

    pub(crate) fn header(self) -> &'static str {
        match self {
            Self::Crc(CrcKind::Crc32) => "x-amz-checksum-crc32",
            Self::Crc(CrcKind::Crc32c) => "x-amz-checksum-crc32c",
            Self::Crc(CrcKind::Crc64Nvme) => "x-amz-checksum-crc64nvme",
            Self::Sha1 => "x-amz-checksum-sha1",
            Self::Sha256 => "x-amz-checksum-sha256",
        }
    }

    /// The one that a request supplies or announces.
    pub(crate) fn of_request(headers: &HeaderMap) -> S3Result<Option<Self>> {
        let mut found = None;
        for (name, value) in headers {
            let algorithm = match name.as_str() {
                "x-amz-trailer" | "x-amz-sdk-checksum-algorithm" | ALGORITHM => {
                    Self::parse(value.to_str().unwrap_or_default())?
                }
                TYPE | MODE => continue,
                name if name.starts_with(PREFIX) => Self::parse(name)?,
                _ => continue,
            };
            if found.replace(algorithm).is_some_and(|other| other != algorithm) {
                return Err(s3_error!(InvalidRequest, "use only one checksum algorithm"));
            }
        }
        Ok(found)
    }
}

pub(crate) enum Hasher {
    Crc(Crc),
    Sha1(Sha1),
    Sha256(Sha256),
}

impl Hasher {
    pub(crate) fn new(algorithm: Algorithm) -> Self {
        match algorithm {
            Algorithm::Crc(kind) => Self::Crc(Crc::new(kind)),
            Algorithm::Sha1 => Self::Sha1(Sha1::new()),
            Algorithm::Sha256 => Self::Sha256(Sha256::new()),
        }
    }

    pub(crate) fn update(&mut self, data: &[u8]) {
        match self {
            Self::Crc(crc) => crc.update(data),
            Self::Sha1(hash) => hash.update(data),
            Self::Sha256(hash) => hash.update(data),
        }
    }

    pub(crate) fn finish(self) -> String {
        match self {
            Self::Crc(crc) => BASE64.encode_to_string(crc.to_bytes()),
            Self::Sha1(hash) => BASE64.encode_to_string(hash.finalize()),
            Self::Sha256(hash) => BASE64.encode_to_string(hash.finalize()),
        }
    }
}

/// How the checksums of an upload's parts become that of its object.
#[derive(Clone, Copy)]
pub(crate) struct UploadChecksum {
    pub(crate) algorithm: Algorithm,
    /// The checksum of the parts' checksums, and not of the bytes.
    is_composite: bool,
}

impl UploadChecksum {
    pub(crate) fn new(algorithm: Algorithm, kind: Option<&str>) -> S3Result<Self> {
        let is_composite = match (algorithm, kind) {
            (Algorithm::Crc(CrcKind::Crc64Nvme), None) | (Algorithm::Crc(_), Some(FULL_OBJECT)) => false,
            (_, None | Some(COMPOSITE)) => true,
            _ => return Err(s3_error!(InvalidRequest, "{TYPE}: use COMPOSITE, or FULL_OBJECT with a CRC")),
        };
        Ok(Self { algorithm, is_composite })
    }

    pub(crate) fn from_stored(headers: &BTreeMap<String, String>) -> Option<Self> {
        Self::new(Algorithm::parse(headers.get(ALGORITHM)?).ok()?, headers.get(TYPE).map(String::as_str)).ok()
    }

    pub(crate) fn to_stored(self) -> BTreeMap<String, String> {
        let name = self.algorithm.header()[PREFIX.len()..].to_ascii_uppercase();
        BTreeMap::from([(ALGORITHM.to_owned(), name), (TYPE.to_owned(), self.kind().to_owned())])
    }

    pub(crate) fn kind(self) -> &'static str {
        if self.is_composite { COMPOSITE } else { FULL_OBJECT }
    }

    /// Takes the checksum and the size of each part. `None` if one has no valid checksum, as after a copy.
    pub(crate) fn combine(self, parts: &[(Option<String>, u64)]) -> Option<String> {
        let mut hasher = Hasher::new(self.algorithm);
        for (checksum, size) in parts {
            let checksum = BASE64.decode_to_vec(checksum.as_ref()?).ok()?;
            match &mut hasher {
                Hasher::Crc(crc) if !self.is_composite => crc.append(&checksum, *size),
                hasher => hasher.update(&checksum),
            }
        }
        let checksum = hasher.finish();
        Some(if self.is_composite { format!("{checksum}-{}", parts.len()) } else { checksum })
    }
}
