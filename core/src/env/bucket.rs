//! An object store with the semantics of S3. It is no part of a machine: several chunk servers use the same one.

use super::Progress;
use async_trait::async_trait;
use bytes::Bytes;
use std::fmt::Debug;
use std::ops::Range;

/// The objects below one prefix of a bucket. Each call sees the effects of all calls that have succeeded.
///
/// A call may never return. One that has failed or was dropped may still take effect, at any later time. `progress`
/// advances while the bytes of an object travel.
#[async_trait]
pub trait Bucket: Debug + Send + Sync + 'static {
    /// Stores an object durably, unless its name exists. `tag` is a short text that each read returns.
    async fn create(
        &self,
        name: &str,
        bytes: Bytes,
        tag: &str,
        progress: &Progress,
    ) -> Result<(), BucketError>;

    /// Reads a range that is not empty. The result is shorter where the object ends, and its bytes may be wrong.
    async fn read(
        &self,
        name: &str,
        range: Range<u64>,
        progress: &Progress,
    ) -> Result<ObjectRange, BucketError>;

    /// Deletes objects. Those that do not exist count as deleted.
    async fn delete(&self, names: &[String]) -> Result<(), BucketError>;

    /// Lists up to `limit` names that begin with `prefix` and follow `after`, in order.
    async fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<ObjectPage, BucketError>;

    /// Has the store a rule by which it deletes or archives these objects on its own?
    async fn expires_objects(&self) -> Result<bool, BucketError> {
        Ok(false)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ObjectRange {
    pub bytes: Bytes,
    /// The size of the whole object.
    pub object_bytes: u64,
    pub tag: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ObjectPage {
    /// Names and sizes. Only the last page can be empty.
    pub objects: Vec<(String, u64)>,
    pub is_last: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BucketError {
    /// The object does not exist, or the whole bucket.
    #[error("it does not exist")]
    Absent,
    #[error("it exists")]
    Exists,
    /// The secret is wrong, or lacks a permission.
    #[error("{0}")]
    Denied(String),
    #[error("{0}")]
    Unavailable(String),
}
