//! A simulated object store. It fails requests, loses replies, alters the bytes of reads, and finishes puts late.

use crate::{Simulated, lock};
use bytes::Bytes;
use mooseng_core::env::{Bucket, BucketError, Env, ObjectPage, ObjectRange, Progress, async_trait, sleep};
use mooseng_core::random::{self, Rng};
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

const LATENCY_MS_MAX: u64 = 30;
const LATE_MS_MAX: u64 = 5_000;

/// The bytes and the tag of an object.
type Object = (Bytes, String);

/// A bucket that answers at once, and never fails.
#[derive(Debug, Default)]
pub struct MemoryBucket(pub Mutex<BTreeMap<String, Object>>);

#[async_trait]
impl Bucket for MemoryBucket {
    async fn create(&self, name: &str, bytes: Bytes, tag: &str, _: &Progress) -> Result<(), BucketError> {
        let mut objects = lock(&self.0);
        if objects.contains_key(name) {
            return Err(BucketError::Exists);
        }
        objects.insert(name.to_owned(), (bytes, tag.to_owned()));
        Ok(())
    }

    async fn read(&self, name: &str, range: Range<u64>, _: &Progress) -> Result<ObjectRange, BucketError> {
        assert!(!range.is_empty(), "S3 has no empty range");
        let (bytes, tag) = lock(&self.0).get(name).cloned().ok_or(BucketError::Absent)?;
        let [start, end] = [range.start, range.end].map(|at| bytes.len().min(at as usize));
        Ok(ObjectRange { bytes: bytes.slice(start..end), object_bytes: bytes.len() as u64, tag })
    }

    async fn delete(&self, names: &[String]) -> Result<(), BucketError> {
        lock(&self.0).retain(|name, _| !names.contains(name));
        Ok(())
    }

    async fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<ObjectPage, BucketError> {
        let all = lock(&self.0);
        let mut rest = all.iter().filter(|(name, _)| name.starts_with(prefix) && name.as_str() > after);
        let page = rest.by_ref().take(limit).map(|(name, (bytes, _))| (name.clone(), bytes.len() as u64));
        let objects = page.collect();
        Ok(ObjectPage { objects, is_last: rest.next().is_none() })
    }
}

/// What all requests meet for a while.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outage {
    Refused,
    /// Requests fail only when it ends.
    Hung,
    Denied,
    /// The store has started without its disk. It seems empty, and forgets what it accepts.
    Empty,
}

/// What happens to one request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Normal,
    Refused,
    /// A put or a deletion takes effect, and fails. A read returns other bytes, and a listing fewer names.
    Garbled,
    /// A put fails, and takes effect later.
    Late,
}

/// The store that all nodes share.
pub struct SimBucket {
    pub objects: Arc<MemoryBucket>,
    faults: Mutex<Faults>,
}

struct Faults {
    rng: ChaCha8Rng,
    failures_ppm: u32,
    outages: Vec<(Range<Instant>, Outage)>,
    /// The puts that have yet to take effect.
    late: Vec<(Instant, String, Object)>,
    /// Counts the altered reads, so that no two in a row are equal.
    altered: u8,
}

impl SimBucket {
    pub fn new(seed: u64) -> Self {
        let rng = random::stream(seed, "bucket", 0, 0);
        let faults = Faults { rng, failures_ppm: 0, outages: Vec::new(), late: Vec::new(), altered: 0 };
        Self { objects: Arc::default(), faults: Mutex::new(faults) }
    }

    /// The store as one process sees it.
    pub fn connect(self: &Arc<Self>, env: &Env) -> Arc<dyn Bucket> {
        Arc::new(Connection { env: env.clone(), store: self.clone() })
    }

    pub fn set_failures(&self, ppm: u32) {
        lock(&self.faults).failures_ppm = ppm;
    }

    pub fn add_outage(&self, period: Range<Instant>, outage: Outage) {
        lock(&self.faults).outages.push((period, outage));
    }

    /// Lets the late puts take effect that are due by `time`, or else all.
    pub fn finish_puts(&self, time: Option<Instant>) {
        let late = &mut lock(&self.faults).late;
        for (_, name, object) in late.extract_if(.., |(due, _, _)| time.is_none_or(|time| *due <= time)) {
            lock(&self.objects.0).entry(name).or_insert(object);
        }
    }
}

struct Connection {
    env: Env,
    store: Arc<SimBucket>,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a simulated bucket")
    }
}

fn failure() -> BucketError {
    BucketError::Unavailable("InternalError".to_owned())
}

impl Connection {
    fn below(&self, bound: u64) -> u64 {
        lock(&self.store.faults).rng.below(bound)
    }

    async fn travel(&self) {
        sleep(&self.env, Duration::from_millis(1 + self.below(LATENCY_MS_MAX / 2))).await;
    }

    /// Carries a request to the objects that answer it.
    async fn send(&self) -> Result<(Arc<MemoryBucket>, Fate), BucketError> {
        self.travel().await;
        let now = self.env.true_time();
        self.store.finish_puts(Some(now));
        let outage =
            lock(&self.store.faults).outages.iter().find(|(period, _)| period.contains(&now)).cloned();
        match outage {
            None => {}
            Some((_, Outage::Refused)) => return Err(failure()),
            Some((_, Outage::Denied)) => return Err(BucketError::Denied("AccessDenied".to_owned())),
            Some((_, Outage::Empty)) => return Ok((Arc::default(), Fate::Normal)),
            Some((period, Outage::Hung)) => {
                sleep(&self.env, period.end.since(now)).await;
                return Err(failure());
            }
        }
        let Faults { rng, failures_ppm, .. } = &mut *lock(&self.store.faults);
        let unlucky = *rng.pick(&[Fate::Refused, Fate::Garbled, Fate::Late]);
        match if rng.chance(*failures_ppm) { unlucky } else { Fate::Normal } {
            Fate::Refused => Err(failure()),
            fate => Ok((self.store.objects.clone(), fate)),
        }
    }

    fn altered(&self, bytes: &[u8]) -> Bytes {
        let Faults { rng, altered, .. } = &mut *lock(&self.store.faults);
        *altered = *altered % u8::MAX + 1;
        let mut other = bytes.to_vec();
        other[rng.below(bytes.len() as u64) as usize] ^= *altered;
        other.into()
    }
}

#[async_trait]
impl Bucket for Connection {
    async fn create(
        &self,
        name: &str,
        bytes: Bytes,
        tag: &str,
        progress: &Progress,
    ) -> Result<(), BucketError> {
        let (objects, fate) = self.send().await?;
        if fate == Fate::Late {
            // Half of them outlast the run's slices.
            let delay = Duration::from_millis(self.below(LATE_MS_MAX) << (10 * self.below(2)));
            let put = (self.env.true_time() + delay, name.to_owned(), (bytes, tag.to_owned()));
            lock(&self.store.faults).late.push(put);
            return Err(failure());
        }
        // The first put also has a duplicate, which arrives only at the end of the run.
        if lock(&self.store.faults).late.is_empty() {
            let due = self.env.true_time() + Duration::from_secs(86_400);
            lock(&self.store.faults).late.push((due, name.to_owned(), (bytes.clone(), tag.to_owned())));
        }
        let result = objects.create(name, bytes, tag, progress).await;
        self.travel().await;
        if fate == Fate::Garbled { Err(failure()) } else { result }
    }

    async fn read(
        &self,
        name: &str,
        range: Range<u64>,
        progress: &Progress,
    ) -> Result<ObjectRange, BucketError> {
        let (objects, fate) = self.send().await?;
        let result = objects.read(name, range, progress).await;
        self.travel().await;
        let mut found = result?;
        if fate == Fate::Garbled && !found.bytes.is_empty() {
            found.bytes = self.altered(&found.bytes);
        }
        Ok(found)
    }

    async fn delete(&self, names: &[String]) -> Result<(), BucketError> {
        let (objects, fate) = self.send().await?;
        objects.delete(if fate == Fate::Late { &names[..names.len() / 2] } else { names }).await?;
        self.travel().await;
        if fate == Fate::Normal { Ok(()) } else { Err(failure()) }
    }

    async fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<ObjectPage, BucketError> {
        let (objects, fate) = self.send().await?;
        let result = objects.list(prefix, after, if fate == Fate::Garbled { 1 } else { limit }).await;
        self.travel().await;
        result
    }
}
