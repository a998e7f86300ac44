//! The file `buckets/LABEL.toml`, with which a chunk server serves a bucket. It has the secret.

use crate::s3::{S3Access, S3Bucket};
use mooseng_chunk::{BucketConfig, BucketIdentity};
use mooseng_core::id::ClusterId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A parser's own error would quote the secret.
const MALFORMED: &str = "is malformed; run `mooseng disk bucket add` again";

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(in crate::cli) struct BucketFile {
    /// TOML has no unsigned 64-bit numbers.
    cluster: String,
    label: String,
    token: String,
    s3: S3Access,
}

impl BucketFile {
    pub(in crate::cli) fn text(identity: &BucketIdentity, s3: S3Access) -> String {
        let BucketIdentity { cluster, label, token } = identity.clone();
        let file = Self { cluster: cluster.0.to_string(), label: label.to_string(), token, s3 };
        toml::to_string(&file).expect("TOML can hold any text")
    }

    pub(in crate::cli) fn open(text: &str) -> Result<BucketConfig, String> {
        let file: Self = toml::from_str(text).map_err(|_| MALFORMED)?;
        let identity = BucketIdentity {
            cluster: ClusterId(file.cluster.parse().map_err(|_| MALFORMED)?),
            label: file.label.parse().map_err(|_| MALFORMED)?,
            token: file.token,
        };
        Ok(BucketConfig { identity, bucket: Arc::new(S3Bucket::new(&file.s3)?), url: file.s3.url })
    }
}
