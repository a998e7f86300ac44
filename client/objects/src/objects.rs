//! The calls of S3 on one mount. Each is a [`Request`], which commits what its reply depends on.

use crate::names::NameCache;
use crate::next_pages::NextPages;
use crate::request::Request;
use crate::{
    BucketInfo, Completion, Condition, Etag, ListPage, ListRequest, Location, Metadata, ObjectInfo, PartPage,
    Reader, Result, UniqueId, UploadPage, Writer,
};
use futures::StreamExt;
use futures::channel::mpsc::{self, UnboundedSender};
use futures::future::{self, BoxFuture};
use mooseng_client::ClientError;
use mooseng_client::mount::Mount;
use mooseng_client::write_behind::WriteBehind;
use mooseng_core::age::{ClockHistory, OwnClock};
use mooseng_core::env::Env;
use mooseng_core::id::InodeId;
use mooseng_core::random::Rng;
use mooseng_core::sync::{Mutex, MutexGuard};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const CLEANUPS_MAX: usize = 256;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// It is boxed, so that this crate compiles the call, and not each caller. It may be dropped at any time.
pub type Reply<'a, T> = BoxFuture<'a, Result<T>>;

#[derive(Clone)]
pub struct Config {
    /// Min size of each part but the last.
    pub part_bytes_min: u64,
    /// Max memory for the sorted names of directories.
    pub names_bytes_max: usize,
    /// Max size of a piece that a [`Reader`] returns.
    pub read_bytes: usize,
    /// A listing removes a temporary file that has not changed for this long.
    pub leftover_age: Duration,
    pub upload_age: Duration,
    /// Measures both ages. Clones of the settings share it, so it outlives an idle mount. An upload or leftover
    /// from before the server's start ages from the first reading of this clock.
    pub clock: Arc<Mutex<OwnClock>>,
    /// Is a directory the root of an export, a snapshot or a schedule? A mount cannot ask that.
    pub is_root: Arc<dyn Fn(InodeId) -> Reply<'static, bool> + Send + Sync>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            part_bytes_min: 5 << 20,
            names_bytes_max: 32 << 20,
            read_bytes: 1 << 20,
            leftover_age: DAY,
            upload_age: 7 * DAY,
            clock: Arc::new(Mutex::new(OwnClock::after(ClockHistory::unknown()))),
            is_root: Arc::new(|_| Box::pin(future::ok(false))),
        }
    }
}

/// The buckets at the top of a mount. It acts as root, which the mount's export squashes.
#[derive(Clone)]
pub struct Objects(Arc<Shared>);

pub(crate) struct Shared {
    pub(crate) env: Env,
    pub(crate) mount: Arc<Mount>,
    pub(crate) config: Config,
    /// Only one request reads the names of a large directory at a time, which bounds their memory.
    pub(crate) large_read: futures::lock::Mutex<()>,
    pub(crate) next_pages: NextPages,
    names: Mutex<NameCache>,
    rng: Mutex<ChaCha8Rng>,
    /// Each belongs to a file that was opened, so the mount's limit on handles bounds the queue.
    cleanups: UnboundedSender<BoxFuture<'static, ()>>,
}

impl Shared {
    pub(crate) fn names(&self) -> MutexGuard<'_, NameCache> {
        self.names.lock()
    }

    pub(crate) fn clock(&self) -> ClockHistory {
        let mut clock = self.config.clock.lock();
        clock.read(&self.env);
        clock.history.clone()
    }

    pub(crate) fn new_id(&self) -> UniqueId {
        let random = self.rng.lock().word();
        UniqueId { time: self.clock().time(), random }
    }

    /// For destructors, which must do no I/O. If the node has stopped, the work is dropped.
    pub(crate) fn clean_up(&self, work: BoxFuture<'static, ()>) {
        let _ = self.cleanups.unbounded_send(work);
    }
}

/// Runs a method of [`Request`] as one request.
macro_rules! serve {
    ($objects:ident.$method:ident($($argument:expr),*)) => {
        Box::pin(async move {
            let request = Request::new(&$objects.0);
            let result = request.$method($($argument),*).await;
            request.conclude(result).await
        })
    };
}

impl Objects {
    /// Switches write-behind on, so that the steps of a small PUT share a batch.
    pub fn new(env: &Env, mount: Arc<Mount>, config: Config) -> Self {
        mount.set_write_behind(WriteBehind::On);
        let (cleanups, queue) = mpsc::unbounded::<BoxFuture<'static, ()>>();
        env.spawn("object cleanups", queue.for_each_concurrent(CLEANUPS_MAX, std::convert::identity));
        Self(Arc::new(Shared {
            env: env.clone(),
            mount,
            large_read: futures::lock::Mutex::new(()),
            next_pages: NextPages::default(),
            names: Mutex::new(NameCache::new(config.names_bytes_max)),
            rng: Mutex::new(env.rng("objects", env.clock().now().as_nanos())),
            config,
            cleanups,
        }))
    }

    pub fn mount(&self) -> &Arc<Mount> {
        &self.0.mount
    }

    /// Closes the mount. A page that is being read ahead ends first, or it would open a new session.
    pub fn close(&self) -> BoxFuture<'_, Result<(), ClientError>> {
        Box::pin(async move {
            self.0.next_pages.wait_for_all().await;
            self.0.mount.close().await
        })
    }

    pub fn list_buckets(&self) -> Reply<'_, Vec<BucketInfo>> {
        serve!(self.list_buckets())
    }

    pub fn create_bucket<'a>(&'a self, bucket: &'a str) -> Reply<'a, ()> {
        serve!(self.create_bucket(bucket))
    }

    pub fn head_bucket<'a>(&'a self, bucket: &'a str) -> Reply<'a, ()> {
        serve!(self.head_bucket(bucket))
    }

    /// Also ends the bucket's uploads.
    pub fn delete_bucket<'a>(&'a self, bucket: &'a str) -> Reply<'a, ()> {
        serve!(self.delete_bucket(bucket))
    }

    pub fn head<'a>(&'a self, location: &'a Location) -> Reply<'a, ObjectInfo> {
        serve!(self.head(location))
    }

    pub fn get<'a>(&'a self, location: &'a Location) -> Reply<'a, Reader> {
        serve!(self.get(location))
    }

    pub fn put<'a>(&'a self, location: &'a Location) -> Reply<'a, Writer> {
        Box::pin(async move {
            let request = Request::new(&self.0);
            request.conclude_if_failed(request.put(location).await).await
        })
    }

    /// Would a key encrypt an object that is written there now?
    pub fn would_encrypt<'a>(&'a self, location: &'a Location) -> Reply<'a, bool> {
        serve!(self.would_encrypt(location))
    }

    /// Without a condition, a missing key is no error.
    pub fn delete<'a>(&'a self, location: &'a Location, condition: &'a Condition) -> Reply<'a, ()> {
        serve!(self.delete(location, condition))
    }

    pub fn set_tags<'a>(&'a self, location: &'a Location, tags: BTreeMap<String, String>) -> Reply<'a, ()> {
        serve!(self.set_tags(location, tags))
    }

    pub fn list<'a>(&'a self, bucket: &'a str, wanted: &'a ListRequest) -> Reply<'a, ListPage> {
        serve!(self.list_and_read_ahead(bucket, wanted))
    }

    /// Returns the upload's ID.
    pub fn create_upload<'a>(&'a self, location: &'a Location, metadata: Metadata) -> Reply<'a, String> {
        serve!(self.create_upload(location, metadata))
    }

    pub fn upload_metadata<'a>(&'a self, location: &'a Location, id: &'a str) -> Reply<'a, Metadata> {
        serve!(self.upload_metadata(location, id))
    }

    pub fn put_part<'a>(&'a self, location: &'a Location, id: &'a str, number: u16) -> Reply<'a, Writer> {
        Box::pin(async move {
            let request = Request::new(&self.0);
            request.conclude_if_failed(request.put_part(location, id, number).await).await
        })
    }

    pub fn list_parts<'a>(
        &'a self,
        location: &'a Location,
        id: &'a str,
        after: u16,
        max: usize,
    ) -> Reply<'a, PartPage> {
        serve!(self.list_parts(location, id, after, max))
    }

    /// Succeeds again while the key has the object that it has made.
    pub fn complete_upload<'a>(
        &'a self,
        location: &'a Location,
        id: &'a str,
        completion: Completion,
    ) -> Reply<'a, ObjectInfo> {
        serve!(self.complete_upload(location, id, completion))
    }

    /// The object of the key, if a completion of this upload has made it with this ETag.
    pub fn find_completed<'a>(
        &'a self,
        location: &'a Location,
        id: &'a str,
        etag: Etag,
    ) -> Reply<'a, Option<ObjectInfo>> {
        serve!(self.find_completed(location, id, etag))
    }

    pub fn abort_upload<'a>(&'a self, location: &'a Location, id: &'a str) -> Reply<'a, ()> {
        serve!(self.abort_upload(location, id))
    }

    /// Lists by key, and then by age. Without `after_id`, it skips all uploads of `after_key`.
    pub fn list_uploads<'a>(
        &'a self,
        bucket: &'a str,
        prefix: &'a str,
        after_key: &'a str,
        after_id: Option<&'a str>,
        max: usize,
    ) -> Reply<'a, UploadPage> {
        serve!(self.list_uploads(bucket, prefix, after_key, after_id, max))
    }
}
