//! Serves buckets of object stores through the same calls as disks. A slice is one part, and one object.

mod condition;
mod identity;
mod object;
mod pieces;
mod service;
mod store;

pub use identity::BucketIdentity;
pub(crate) use service::BucketService;

use crate::server::ChunkServerConfig;
use mooseng_core::env::{Bucket, Env, sleep};
use mooseng_core::event::Event;
use mooseng_core::id::ServerId;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_net::buckets::BUCKETS_MAX;
use mooseng_net::proto::buckets::{BucketReport, BucketState};
use mooseng_net::proto::cluster::ChunkHeartbeatReply;
use mooseng_net::proto::exports::ServerKeys;
use mooseng_net::rpc::{Code, Status};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

const WATCH_PAUSE: Duration = Duration::from_secs(1);
/// Between two reads of the lifecycle rules, and the time for one.
const RULES_PAUSE: Duration = Duration::from_secs(3_600);
const RULES_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct BucketConfig {
    /// What [`BucketIdentity::claim`] has returned. With it, a server can start during an outage.
    pub identity: BucketIdentity,
    /// Only for the operator.
    pub url: String,
    pub bucket: Arc<dyn Bucket>,
}

/// The buckets that a server shall serve. Clones share the list, and the server follows it within a heartbeat.
#[derive(Clone, Debug, Default)]
pub struct BucketList(Arc<Mutex<Vec<BucketConfig>>>);

impl BucketList {
    pub fn set(&self, buckets: Vec<BucketConfig>) {
        *self.0.lock() = buckets;
    }
}

/// The buckets that a process serves.
#[derive(Default)]
pub(crate) struct Buckets(Mutex<BTreeMap<ServerId, Arc<BucketService>>>);

impl Buckets {
    /// Opens the buckets that are new or have a new secret, and closes those that have left the list.
    pub(crate) fn follow(&self, env: &Env, process: &ChunkServerConfig, generation: &Arc<AtomicU64>) {
        let mut wanted = process.buckets.0.lock().clone();
        // This cluster would take the objects of another one for garbage.
        wanted.retain(|config| Some(config.identity.cluster) == process.rpc.cluster);
        let mut open = self.0.lock();
        open.retain(|_, service| {
            wanted.iter().any(|new| Arc::ptr_eq(&new.bucket, &service.store.config.bucket))
        });
        for config in wanted.into_iter().take(BUCKETS_MAX) {
            open.entry(config.identity.number()).or_insert_with(|| {
                let service = Arc::new(BucketService::new(env.clone(), config, generation.clone()));
                env.spawn("watch a bucket", watch(env.clone(), Arc::downgrade(&service)));
                service
            });
        }
    }

    pub(crate) fn reports(&self, now: Instant) -> Vec<BucketReport> {
        let report = |service: &Arc<BucketService>| {
            let BucketConfig { identity, url, .. } = &service.store.config;
            let mut condition = service.store.condition.lock();
            BucketReport {
                token: identity.token.clone(),
                label: identity.label.to_string(),
                url: url.clone(),
                access: Some(condition.access(now)),
                damaged: condition.damaged(now),
            }
        };
        self.0.lock().values().map(report).collect()
    }

    /// Takes the keys for capabilities.
    pub(crate) fn on_reported(&self, reply: &ChunkHeartbeatReply, sent_at: Instant) {
        for (bucket, service) in self.0.lock().iter() {
            if let Some(known) = reply.known.iter().find(|known| known.server == bucket.0) {
                let keys = ServerKeys { keys: known.keys.clone(), ..reply.keys.clone().unwrap_or_default() };
                service.keys.lock().update(&keys, sent_at);
            }
        }
    }

    /// During an outage it fails at once, so that the caller tries another server.
    pub(crate) fn find(&self, bucket: ServerId, now: Instant) -> Result<Arc<BucketService>, Status> {
        let Some(service) = self.0.lock().get(&bucket).cloned() else {
            return Err(Status::new(
                Code::NotHere,
                format!("server: this one does not serve bucket {}", bucket.0),
            ));
        };
        if !service.store.condition.lock().access(now).state().is_usable() {
            let line = format!("this server cannot reach the bucket {}", service.store.config.identity.label);
            return Err(Status::new(Code::Unavailable, line));
        }
        Ok(service)
    }
}

/// Checks a bucket until it is closed, and logs the changes of its state.
async fn watch(env: Env, service: Weak<BucketService>) {
    let mut logged = BucketState::Unspecified;
    let mut recorded = 0;
    let mut rules_due = env.clock().now();
    while let Some(service) = service.upgrade() {
        let store = &service.store;
        service.pieces.lock().expire(env.clock().now());
        if store.condition.lock().needs_check(env.clock().now()) {
            // The condition has the result.
            let _ = store.check_identity().await;
        }
        let access = store.condition.lock().access(env.clock().now());
        if std::mem::replace(&mut logged, access.state()) != logged {
            env.note(Event::Note(format!("bucket {}: {}", store.config.identity.label, access.describe())));
        }
        if logged.is_usable() && env.clock().now() >= rules_due {
            let read =
                mooseng_core::env::timeout(&env, RULES_TIMEOUT, store.config.bucket.expires_objects()).await;
            if let Ok(Ok(expires)) = read {
                store.condition.lock().expires = expires;
            }
            rules_due = env.clock().now() + RULES_PAUSE;
        }
        let generation = service.generation.load(Ordering::Relaxed);
        if recorded < generation && logged.is_usable() && store.record_generation(generation).await.is_ok() {
            recorded = generation;
        }
        drop(service);
        sleep(&env, WATCH_PAUSE).await;
    }
}
