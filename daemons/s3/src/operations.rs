//! The operations of S3, as calls of `mooseng-objects`. s3s answers all others with 501.

mod access;
mod listings;
mod multipart;
mod reads;
mod writes;

use crate::exchange::Exchange;
use crate::headers::{self, refusal};
use mooseng_objects::{Location, Objects};
use s3s::dto::*;
use s3s::{S3, S3Request, S3Response, S3Result};
use std::collections::BTreeMap;

type Reply<Output> = S3Result<S3Response<Output>>;

pub(crate) struct Operations;

/// The objects of the key that has signed the request.
fn objects<Input>(request: &S3Request<Input>) -> Objects {
    let exchange = Exchange::of(&request.extensions);
    let mut state = exchange.state();
    state.is_parsed = true;
    state.lease.as_ref().expect("s3s admits each request before its operation").objects.clone()
}

fn locate(bucket: &str, key: &str) -> S3Result<Location> {
    Location::new(bucket, key).map_err(refusal)
}

fn empty<Output: Default>() -> Reply<Output> {
    Ok(S3Response::new(Output::default()))
}

#[async_trait::async_trait]
impl S3 for Operations {
    async fn list_buckets(&self, request: S3Request<ListBucketsInput>) -> Reply<ListBucketsOutput> {
        listings::buckets(objects(&request), request.input).await
    }

    async fn create_bucket(&self, request: S3Request<CreateBucketInput>) -> Reply<CreateBucketOutput> {
        objects(&request).create_bucket(&request.input.bucket).await.map_err(refusal)?;
        let location = Some(format!("/{}", request.input.bucket));
        Ok(S3Response::new(CreateBucketOutput { location, bucket_arn: None }))
    }

    async fn head_bucket(&self, request: S3Request<HeadBucketInput>) -> Reply<HeadBucketOutput> {
        objects(&request).head_bucket(&request.input.bucket).await.map_err(refusal)?;
        empty()
    }

    /// Empty stands for `us-east-1`. A signature may name any region.
    async fn get_bucket_location(
        &self,
        request: S3Request<GetBucketLocationInput>,
    ) -> Reply<GetBucketLocationOutput> {
        objects(&request).head_bucket(&request.input.bucket).await.map_err(refusal)?;
        empty()
    }

    /// Empty means that it was never enabled.
    async fn get_bucket_versioning(
        &self,
        request: S3Request<GetBucketVersioningInput>,
    ) -> Reply<GetBucketVersioningOutput> {
        objects(&request).head_bucket(&request.input.bucket).await.map_err(refusal)?;
        empty()
    }

    async fn delete_bucket(&self, request: S3Request<DeleteBucketInput>) -> Reply<DeleteBucketOutput> {
        objects(&request).delete_bucket(&request.input.bucket).await.map_err(refusal)?;
        empty()
    }

    async fn list_objects(&self, request: S3Request<ListObjectsInput>) -> Reply<ListObjectsOutput> {
        listings::version_1(objects(&request), request.input).await
    }

    async fn list_objects_v2(&self, request: S3Request<ListObjectsV2Input>) -> Reply<ListObjectsV2Output> {
        listings::version_2(objects(&request), request.input).await
    }

    async fn list_object_versions(
        &self,
        request: S3Request<ListObjectVersionsInput>,
    ) -> Reply<ListObjectVersionsOutput> {
        listings::versions(objects(&request), request.input).await
    }

    async fn get_bucket_acl(&self, request: S3Request<GetBucketAclInput>) -> Reply<GetBucketAclOutput> {
        let objects = objects(&request);
        objects.head_bucket(&request.input.bucket).await.map_err(refusal)?;
        Ok(S3Response::new(GetBucketAclOutput {
            owner: access::owner(&objects),
            grants: access::grants(&objects),
        }))
    }

    async fn put_bucket_acl(&self, request: S3Request<PutBucketAclInput>) -> Reply<PutBucketAclOutput> {
        let objects = objects(&request);
        objects.head_bucket(&request.input.bucket).await.map_err(refusal)?;
        access::set(&objects, request.input.access_control_policy)
    }

    async fn get_object_acl(&self, request: S3Request<GetObjectAclInput>) -> Reply<GetObjectAclOutput> {
        let objects = objects(&request);
        objects.head(&locate(&request.input.bucket, &request.input.key)?).await.map_err(refusal)?;
        let grants = access::grants(&objects);
        Ok(S3Response::new(GetObjectAclOutput {
            owner: access::owner(&objects),
            grants,
            request_charged: None,
        }))
    }

    async fn put_object_acl(&self, request: S3Request<PutObjectAclInput>) -> Reply<PutObjectAclOutput> {
        let objects = objects(&request);
        objects.head(&locate(&request.input.bucket, &request.input.key)?).await.map_err(refusal)?;
        access::set(&objects, request.input.access_control_policy)
    }

    async fn get_object_attributes(
        &self,
        request: S3Request<GetObjectAttributesInput>,
    ) -> Reply<GetObjectAttributesOutput> {
        reads::attributes(objects(&request), request).await
    }

    async fn head_object(&self, request: S3Request<HeadObjectInput>) -> Reply<HeadObjectOutput> {
        reads::head(objects(&request), request).await
    }

    async fn get_object(&self, request: S3Request<GetObjectInput>) -> Reply<GetObjectOutput> {
        reads::get(objects(&request), request).await
    }

    async fn put_object(&self, request: S3Request<PutObjectInput>) -> Reply<PutObjectOutput> {
        writes::put(objects(&request), request).await
    }

    async fn copy_object(&self, request: S3Request<CopyObjectInput>) -> Reply<CopyObjectOutput> {
        writes::copy(objects(&request), request).await
    }

    async fn delete_object(&self, request: S3Request<DeleteObjectInput>) -> Reply<DeleteObjectOutput> {
        let objects = objects(&request);
        let location = locate(&request.input.bucket, &request.input.key)?;
        objects.delete(&location, &headers::write_condition(&request.headers)?).await.map_err(refusal)?;
        empty()
    }

    async fn delete_objects(&self, request: S3Request<DeleteObjectsInput>) -> Reply<DeleteObjectsOutput> {
        writes::delete_many(objects(&request), request.input).await
    }

    async fn get_object_tagging(
        &self,
        request: S3Request<GetObjectTaggingInput>,
    ) -> Reply<GetObjectTaggingOutput> {
        let objects = objects(&request);
        // HEAD would show no tags to a key that may not read them.
        let reader =
            objects.get(&locate(&request.input.bucket, &request.input.key)?).await.map_err(refusal)?;
        let tags = reader.info().metadata.tags.clone();
        let tags = tags.into_iter().map(|(key, value)| Tag { key: Some(key), value: Some(value) });
        Ok(S3Response::new(GetObjectTaggingOutput { tag_set: tags.collect(), version_id: None }))
    }

    async fn put_object_tagging(
        &self,
        request: S3Request<PutObjectTaggingInput>,
    ) -> Reply<PutObjectTaggingOutput> {
        let objects = objects(&request);
        let location = locate(&request.input.bucket, &request.input.key)?;
        let pair = |tag: Tag| (tag.key.unwrap_or_default(), tag.value.unwrap_or_default());
        let tags = headers::tags(request.input.tagging.tag_set.into_iter().map(pair))?;
        objects.set_tags(&location, tags).await.map_err(refusal)?;
        empty()
    }

    async fn delete_object_tagging(
        &self,
        request: S3Request<DeleteObjectTaggingInput>,
    ) -> Reply<DeleteObjectTaggingOutput> {
        let objects = objects(&request);
        let location = locate(&request.input.bucket, &request.input.key)?;
        objects.set_tags(&location, BTreeMap::new()).await.map_err(refusal)?;
        empty()
    }

    async fn create_multipart_upload(
        &self,
        request: S3Request<CreateMultipartUploadInput>,
    ) -> Reply<CreateMultipartUploadOutput> {
        multipart::create(objects(&request), request).await
    }

    async fn upload_part(&self, request: S3Request<UploadPartInput>) -> Reply<UploadPartOutput> {
        multipart::put_part(objects(&request), request).await
    }

    async fn upload_part_copy(&self, request: S3Request<UploadPartCopyInput>) -> Reply<UploadPartCopyOutput> {
        multipart::copy_part(objects(&request), request).await
    }

    async fn complete_multipart_upload(
        &self,
        request: S3Request<CompleteMultipartUploadInput>,
    ) -> Reply<CompleteMultipartUploadOutput> {
        multipart::complete(objects(&request), request).await
    }

    async fn abort_multipart_upload(
        &self,
        request: S3Request<AbortMultipartUploadInput>,
    ) -> Reply<AbortMultipartUploadOutput> {
        let objects = objects(&request);
        let location = locate(&request.input.bucket, &request.input.key)?;
        objects.abort_upload(&location, &request.input.upload_id).await.map_err(refusal)?;
        empty()
    }

    async fn list_parts(&self, request: S3Request<ListPartsInput>) -> Reply<ListPartsOutput> {
        listings::parts(objects(&request), request.input).await
    }

    async fn list_multipart_uploads(
        &self,
        request: S3Request<ListMultipartUploadsInput>,
    ) -> Reply<ListMultipartUploadsOutput> {
        listings::uploads(objects(&request), request.input).await
    }
}
