//! The parts in one bucket. Other chunk servers change it at the same time, so this keeps no index.
//!
//! An endpoint that has lost its disk answers like an empty bucket. So a put, an absence and a listing count only if
//! the identity is still there.

use super::BucketConfig;
use super::condition::{Condition, Request};
use super::identity::BucketIdentity;
use super::object::{self, Leaves, PARTS_PREFIX, object_name, slice_of_object};
use bytes::Bytes;
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::env::{BucketError, Env, Progress, timeout_if_idle};
use mooseng_core::id::{PartId, SliceId, Slot};
use mooseng_core::plant;
use mooseng_core::sync::Mutex;
use std::time::Duration;

const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time without progress. Callers have limits of their own.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// Max reads of a range whose bytes differ each time.
const READS_MAX: usize = 3;
/// An object below this stands for each generation of the metadata that a server of the bucket has followed.
const GENERATIONS_PREFIX: &str = "generations/";

pub(super) struct BucketStore {
    pub(super) env: Env,
    pub(super) config: BucketConfig,
    pub(super) condition: Mutex<Condition>,
}

impl BucketStore {
    pub(super) fn new(env: Env, config: BucketConfig) -> Self {
        Self { env, config, condition: Mutex::default() }
    }

    async fn send<T>(
        &self,
        request: Request,
        call: impl Future<Output = Result<T, BucketError>>,
    ) -> Result<T, BucketError> {
        self.transfer(request, &Progress::default(), call).await
    }

    async fn transfer<T>(
        &self,
        request: Request,
        progress: &Progress,
        call: impl Future<Output = Result<T, BucketError>>,
    ) -> Result<T, BucketError> {
        let wait = if request == Request::Check { CHECK_TIMEOUT } else { REQUEST_TIMEOUT };
        let late = |_| Err(BucketError::Unavailable(format!("no answer within {} s", wait.as_secs())));
        let result = timeout_if_idle(&self.env, wait, progress.watch(), call).await.unwrap_or_else(late);
        self.condition.lock().on_result(request, result.as_ref().err(), self.env.clock().now());
        result
    }

    pub(super) async fn check_identity(&self) -> Result<(), BucketError> {
        let check = async {
            let found = BucketIdentity::read(&*self.config.bucket).await?;
            if found.as_ref() == Some(&self.config.identity) { Ok(()) } else { Err(BucketError::Absent) }
        };
        self.send(Request::Check, check).await
    }

    /// Returns false if the slice has another object.
    pub(super) async fn put(
        &self,
        slice: SliceId,
        content: ContentId,
        bytes: Bytes,
        progress: &Progress,
    ) -> Result<bool, BucketError> {
        let name = object_name(slice);
        let tag = object::tag(content);
        self.check_identity().await?;
        let is_stored = match self
            .transfer(Request::Put, progress, self.config.bucket.create(&name, bytes.clone(), &tag, progress))
            .await
        {
            Ok(()) => true,
            // The reply to an earlier put may have been lost.
            Err(BucketError::Exists) => {
                let read = self.config.bucket.read(&name, 0..bytes.len() as u64 + 1, progress);
                let found = self.transfer(Request::Read, progress, read).await?;
                found.bytes == bytes && found.tag == tag
            }
            Err(error) => plant!("failed-put-to-a-bucket-counts", Err(error), Ok(true))?,
        };
        self.check_identity().await?;
        Ok(is_stored)
    }

    /// `None` if the object does not exist. An absence and damage are final for a reader, so each needs two equal replies.
    pub(super) async fn read(
        &self,
        part: PartId,
        offset: u32,
        length: u32,
        progress: &Progress,
    ) -> Result<Option<Leaves>, BucketError> {
        let name = object_name(part.slice);
        let mut earlier = None;
        for _ in 0..READS_MAX {
            let read = self.config.bucket.read(&name, object::range(offset, length), progress);
            let found = match self.transfer(Request::Read, progress, read).await {
                Ok(read) => {
                    let bytes = read.bytes.len();
                    Some(self.env.compute(bytes, move || object::decode(part, offset, &read)).await)
                }
                Err(BucketError::Absent) => self.check_identity().await.map(|()| None)?,
                Err(error) => return Err(error),
            };
            if found.as_ref().is_some_and(|leaves| leaves.is_intact) || earlier.as_ref() == Some(&found) {
                return Ok(found);
            }
            earlier = Some(found);
        }
        Err(BucketError::Unavailable("each read returns other bytes".to_owned()))
    }

    /// Deletes for a leader of this generation.
    pub(super) async fn delete(&self, slices: &[SliceId], generation: u64) -> Result<(), BucketError> {
        self.check_identity().await?;
        let names = Vec::from_iter(slices.iter().copied().map(object_name));
        let own = generation_name(generation);
        let later = self.send(Request::List, self.config.bucket.list(GENERATIONS_PREFIX, &own, 1)).await?;
        let delete = async {
            let Some((name, _)) = later.objects.first() else {
                return self.config.bucket.delete(&names).await;
            };
            Err(BucketError::Denied(format!(
                "a restored cluster has taken it over; if that was a trial, delete the object `{name}`"
            )))
        };
        self.send(Request::Delete, delete).await
    }

    /// The slices after `after`, or else from `slot` on, with their lengths; and whether they are the last.
    pub(super) async fn list(
        &self,
        slot: Slot,
        after: Option<SliceId>,
        limit: usize,
    ) -> Result<(Vec<(SliceId, u32)>, bool), BucketError> {
        let mut position = after.map_or(object::slot_start(slot), object_name);
        self.check_identity().await?;
        loop {
            let mut page =
                self.send(Request::List, self.config.bucket.list(PARTS_PREFIX, &position, limit)).await?;
            let slices = Vec::from_iter(
                page.objects
                    .iter()
                    .filter_map(|(name, bytes)| Some((slice_of_object(name)?, object::part_length(*bytes)))),
            );
            if page.is_last || !slices.is_empty() {
                return self.check_identity().await.map(|()| (slices, page.is_last));
            }
            // The page had only objects of other programs.
            match page.objects.pop() {
                Some((name, _)) if name > position => position = name,
                _ => return Err(BucketError::Unavailable("its listing is out of order".to_owned())),
            }
        }
    }

    /// Keeps the leaders of earlier generations from deleting, also through a server that still follows them.
    pub(super) async fn record_generation(&self, generation: u64) -> Result<(), BucketError> {
        let name = generation_name(generation);
        self.check_identity().await?;
        match self
            .send(Request::Put, self.config.bucket.create(&name, Bytes::new(), "", &Progress::default()))
            .await
        {
            Err(BucketError::Exists) => Ok(()),
            result => result,
        }
    }
}

fn generation_name(generation: u64) -> String {
    format!("{GENERATIONS_PREFIX}{generation:016x}")
}
