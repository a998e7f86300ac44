//! A [`Bucket`] in an object store that speaks the S3 protocol. It knows nothing about parts.

mod access;
mod lifecycle;
mod transport;

pub(crate) use access::{S3Access, S3Secret};

use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use lifecycle::Lifecycle;
use mooseng_core::env::{Bucket, BucketError, ObjectPage, ObjectRange, Progress, async_trait};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{Attribute, Attributes, Error, GetOptions, ObjectStore, PutMode, PutOptions, RetryConfig};
use std::borrow::Cow;
use std::fmt;
use std::ops::Range;
use transport::Transport;

const TAG: Attribute = Attribute::Metadata(Cow::Borrowed("mooseng"));
/// S3 takes 1,000 names in one deletion, but needs seconds for them.
const DELETED_NAMES_MAX: usize = 128;
const DELETIONS_MAX: usize = 8;

pub(crate) struct S3Bucket {
    store: AmazonS3,
    lifecycle: Lifecycle,
    /// Empty, or ends with a slash.
    prefix: String,
}

impl S3Bucket {
    /// Sends no request. The error is one line for the operator.
    pub(crate) fn new(access: &S3Access) -> Result<Self, String> {
        access.check()?;
        let (bucket, prefix) = access.bucket_and_prefix()?;
        let transport = Transport::new(access.uses_tls())?;
        let lifecycle = Lifecycle::new(access, bucket, transport.clone());
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(bucket)
            .with_region(&access.region)
            .with_access_key_id(&access.secret.access_key_id)
            .with_secret_access_key(&access.secret.secret_access_key)
            .with_allow_http(true)
            // A pooled connection may have been closed, as MinIO does after a refused put. After any longer failure,
            // callers retry through another chunk server.
            .with_retry(RetryConfig { max_retries: 2, ..RetryConfig::default() })
            .with_http_connector(transport);
        if let Some(endpoint) = &access.endpoint {
            builder = builder.with_endpoint(endpoint);
        }
        Ok(Self { store: builder.build().map_err(|error| error.to_string())?, lifecycle, prefix })
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    fn path(&self, name: &str) -> Path {
        Path::from(self.key(name))
    }

    async fn get(&self, name: &str, options: GetOptions) -> Result<ObjectRange, BucketError> {
        let wanted = options.range.is_some();
        let found = self.store.get_opts(&self.path(name), options).await.map_err(classify)?;
        let object_bytes = found.meta.size;
        let tag = found.attributes.get(&TAG).map(|tag| tag.to_string()).unwrap_or_default();
        let bytes = if wanted { found.bytes().await.map_err(classify)? } else { Bytes::new() };
        Ok(ObjectRange { bytes, object_bytes, tag })
    }

    async fn delete_batch(&self, names: &[String]) -> Result<(), BucketError> {
        let paths = Vec::from_iter(names.iter().map(|name| Ok(self.path(name))));
        let deleted = self.store.delete_stream(stream::iter(paths).boxed());
        deleted.try_collect::<Vec<Path>>().await.map(drop).map_err(classify)
    }
}

/// Leaves out the secret.
impl fmt::Debug for S3Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.store, self.prefix)
    }
}

#[async_trait]
impl Bucket for S3Bucket {
    async fn create(
        &self,
        name: &str,
        bytes: Bytes,
        tag: &str,
        progress: &Progress,
    ) -> Result<(), BucketError> {
        let attributes = Attributes::from_iter((!tag.is_empty()).then(|| (TAG, tag.to_owned())));
        let mut options = PutOptions { mode: PutMode::Create, attributes, ..PutOptions::default() };
        options.extensions.insert(progress.clone());
        // The signature covers the bytes, so the store refuses those that were altered on their way.
        self.store.put_opts(&self.path(name), bytes.into(), options).await.map(drop).map_err(classify)
    }

    async fn read(
        &self,
        name: &str,
        range: Range<u64>,
        progress: &Progress,
    ) -> Result<ObjectRange, BucketError> {
        let mut options = GetOptions { range: Some(range.into()), ..GetOptions::default() };
        options.extensions.insert(progress.clone());
        match self.get(name, options).await {
            // The object ends before the range.
            Err(BucketError::Unavailable(why)) if why.starts_with("InvalidRange") => {
                self.get(name, GetOptions { head: true, ..GetOptions::default() }).await
            }
            result => result,
        }
    }

    async fn delete(&self, names: &[String]) -> Result<(), BucketError> {
        let batches = Vec::from_iter(names.chunks(DELETED_NAMES_MAX).map(|batch| self.delete_batch(batch)));
        stream::iter(batches).buffer_unordered(DELETIONS_MAX).try_collect().await
    }

    async fn expires_objects(&self) -> Result<bool, BucketError> {
        self.lifecycle.expires(&self.prefix).await
    }

    async fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<ObjectPage, BucketError> {
        let prefix = self.key(prefix);
        let mut options = PaginatedListOptions {
            offset: (!after.is_empty()).then(|| self.key(after)),
            max_keys: Some(limit),
            ..PaginatedListOptions::default()
        };
        // After many deletions, S3 returns empty pages.
        loop {
            let page = self.store.list_paginated(Some(&prefix), options.clone()).await.map_err(classify)?;
            let objects = Vec::from_iter(page.result.objects.iter().filter_map(|object| {
                let key: &str = object.location.as_ref();
                Some((key.strip_prefix(self.prefix.as_str())?.to_owned(), object.size))
            }));
            options.page_token = page.page_token.filter(|token| !token.is_empty());
            if !objects.is_empty() || options.page_token.is_none() {
                return Ok(ObjectPage { objects, is_last: options.page_token.is_none() });
            }
        }
    }
}

fn classify(error: Error) -> BucketError {
    let mut cause: &dyn std::error::Error = &error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    let why = summary(&cause.to_string());
    match error {
        Error::NotFound { .. } => BucketError::Absent,
        Error::AlreadyExists { .. } => BucketError::Exists,
        Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => BucketError::Denied(why),
        _ => BucketError::Unavailable(why),
    }
}

/// The code and the message of an error document, or else the first line. The rest repeats the request.
fn summary(text: &str) -> String {
    let element = |start: &str| Some(text.split_once(start)?.1.split_once('<')?.0);
    match element("<Code>").zip(element("<Message>")) {
        Some((code, message)) => format!("{code}: {}", message.trim_end_matches('.')),
        None => text.lines().next().unwrap_or_default().to_owned(),
    }
}
