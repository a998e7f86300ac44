//! The access keys, and a mount for each one in use. A timer lists them, so an unknown key causes no call.

use crate::budget::{Budget, Limits, Share};
use futures::FutureExt;
use futures::future::join_all;
use mooseng_api::http::Metrics;
use mooseng_client::mount::Mount;
use mooseng_fs::Connection;
use mooseng_fs::broker::{Broker, BrokeredExport};
use mooseng_machine::LogLevel;
use mooseng_net::hosts::LeaderError;
use mooseng_net::proto::metadata::TenantLimit;
use mooseng_objects::{Config, Objects};
use rustix::process::{Resource, getrlimit};
use s3s::{S3Error, S3Result, StdError, s3_error};
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, timeout};

const LIST_INTERVAL: Duration = Duration::from_secs(1);
/// An older list no longer proves that a key is unknown.
const LIST_AGE_MAX: Duration = Duration::from_secs(5);
const IDLE_MAX: Duration = Duration::from_secs(300);
const OPEN_MAX: Duration = Duration::from_secs(30);
/// For the requests in progress, and again for a mount.
const CLOSE_MAX: Duration = Duration::from_secs(10);
/// The connections of one key. All keys share half of the process's descriptors.
const CONNECTIONS_MIN: usize = 8;
const CONNECTIONS_MAX: usize = 1_024;
/// A request begins with this much. It holds a piece of an object, an XML body, or a usual `aws-chunked` chunk.
pub(crate) const REQUEST_MIB: usize = 2;
pub(crate) const MIB: usize = 1 << 20;
/// The log names a key that is at a limit once in this time.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct Keys {
    broker: Broker,
    /// In MiB.
    memory: Arc<Budget>,
    connections: Arc<Budget>,
    config: Config,
    list: watch::Sender<List>,
}

struct List {
    keys: BTreeMap<String, Arc<Key>>,
    /// It has all keys that existed then.
    asked: Instant,
}

pub(crate) struct Key {
    pub(crate) export: BrokeredExport,
    pub(crate) memory: Arc<Share>,
    pub(crate) connections: Arc<Share>,
    warned: mooseng_core::sync::Mutex<Option<Instant>>,
    /// With the time of its last use.
    mount: Mutex<Option<(Lease, Instant)>>,
}

/// A mount is not idle while a request has a clone of this.
pub(crate) type Lease = Arc<KeyMount>;

pub(crate) struct KeyMount {
    pub(crate) objects: Objects,
    /// It keeps the certificate valid.
    _connection: Connection,
}

impl Keys {
    pub(crate) async fn start(connection: Connection, memory_mib: u32) -> Result<Arc<Self>, Box<dyn Error>> {
        let list = watch::Sender::new(List { keys: BTreeMap::new(), asked: Instant::now() });
        let broker = Broker::new(connection)?;
        let total = memory_mib as usize;
        let memory = Budget::new(Limits { total, of_key_min: REQUEST_MIB, of_key_max: total / 2 });
        let total =
            getrlimit(Resource::Nofile).current.map_or(usize::MAX, |descriptors| descriptors as usize / 2);
        let connections =
            Budget::new(Limits { total, of_key_min: CONNECTIONS_MIN, of_key_max: CONNECTIONS_MAX });
        let keys = Arc::new(Self { config: config(broker.clone()), broker, memory, connections, list });
        keys.refresh().await?;
        tokio::spawn(keys.clone().maintain());
        Ok(keys)
    }

    /// An unknown key may be new, so it waits for the next list.
    pub(crate) async fn find(&self, access_key: &str) -> S3Result<Arc<Key>> {
        let arrival = Instant::now();
        let mut list = self.list.subscribe();
        let decides = |list: &List| list.keys.contains_key(access_key) || list.asked >= arrival;
        let Ok(Ok(list)) = timeout(LIST_AGE_MAX, list.wait_for(decides)).await else {
            return Err(s3_error!(ServiceUnavailable, "the cluster does not answer"));
        };
        let unknown = || s3_error!(InvalidAccessKeyId, "no export has this key; see `mooseng export keys`");
        list.keys.get(access_key).cloned().ok_or_else(unknown)
    }

    /// The error for a key at a limit. This log, `status` and the audit log tell the operator which key that is.
    pub(crate) fn slow_down(&self, key: &Key, limit: TenantLimit) -> S3Error {
        if let Ok(mount) = key.mount.try_lock()
            && let Some((lease, _)) = &*mount
        {
            lease.objects.mount().report_refusal(limit, None);
        }
        let resource = if limit == TenantLimit::S3Memory { "memory" } else { "connections" };
        let mut warned = key.warned.lock();
        if warned.is_none_or(|last| last.elapsed() > WARNING_INTERVAL) {
            *warned = Some(Instant::now());
            let name = key.export.export.name();
            let held = format!("{} MiB and {} connections", key.memory.held(), key.connections.held());
            self.warn(format!("the export {name} has used its share of {resource}; it holds {held}"));
        }
        s3_error!(SlowDown, "this access key has used its share of {resource}; send fewer requests at a time")
    }

    pub(crate) async fn lease(&self, key: &Key) -> S3Result<Lease> {
        let find_or_open = async {
            let mut mount = key.mount.lock().await;
            let lease = match mount.take() {
                Some((lease, _)) => lease,
                None => self.open(&key.export).await?,
            };
            *mount = Some((lease.clone(), Instant::now()));
            Ok::<_, StdError>(lease)
        };
        let opened = timeout(OPEN_MAX, find_or_open).await.unwrap_or_else(|late| Err(late.into()));
        opened.map_err(|error| {
            self.warn(format!("cannot mount the export {}: {error}", key.export.export.name()));
            s3_error!(ServiceUnavailable, "the server cannot mount the export; its log says why")
        })
    }

    async fn open(&self, export: &BrokeredExport) -> Result<Lease, StdError> {
        let connection = self.broker.connect(&export.export.principal).await?;
        let mount = Mount::open(connection.env(), connection.mount_config("mooseng-s3")).await?;
        let objects = Objects::new(connection.env(), Arc::new(mount), self.config.clone());
        Ok(Arc::new(KeyMount { objects, _connection: connection }))
    }

    async fn maintain(self: Arc<Self>) {
        let mut is_failing = false;
        loop {
            sleep(LIST_INTERVAL).await;
            let refreshed = self.refresh().await;
            if let Err(error) = &refreshed
                && !is_failing
            {
                self.warn(format!("cannot list the access keys: {error}"));
            }
            is_failing = refreshed.is_err();
            self.all().iter().for_each(|key| key.close_if_idle());
        }
    }

    /// After a failure, the known keys stay.
    async fn refresh(&self) -> Result<(), LeaderError> {
        let asked = Instant::now();
        let exports = self.broker.exports().await?;
        self.list.send_modify(|list| {
            let mut old = std::mem::take(&mut list.keys);
            for export in &exports {
                let key = old.remove(export.access_key()).unwrap_or_else(|| {
                    Arc::new(Key {
                        export: export.clone(),
                        memory: self.memory.new_share(),
                        connections: self.connections.new_share(),
                        warned: Default::default(),
                        mount: Mutex::default(),
                    })
                });
                list.keys.insert(export.access_key().to_owned(), key);
            }
            list.asked = asked;
            for revoked in old.into_values() {
                tokio::spawn(revoked.close());
            }
        });
        Ok(())
    }

    fn all(&self) -> Vec<Arc<Key>> {
        self.list.borrow().keys.values().cloned().collect()
    }

    /// Ends the sessions, so that other servers need not wait for their leases.
    pub(crate) async fn close(&self) {
        let _ = timeout(CLOSE_MAX, self.memory.drain()).await;
        join_all(self.all().into_iter().map(Key::close)).await;
    }

    pub(crate) fn ready(&self) -> Result<(), String> {
        let list = self.list.borrow();
        if list.asked.elapsed() > LIST_AGE_MAX {
            return Err("no metadata leader answers, or this broker is revoked".to_owned());
        }
        if list.keys.is_empty() {
            return Err("this broker has no export".to_owned());
        }
        Ok(())
    }

    pub(crate) fn metrics(&self) -> Metrics {
        let keys = self.all();
        let mounts = keys.iter().filter(|key| key.mount.try_lock().map_or(true, |mount| mount.is_some()));
        let mut metrics = Metrics::default();
        metrics.gauge("mooseng_s3_keys", [keys.len() as u64]);
        metrics.gauge("mooseng_s3_mounts", [mounts.count() as u64]);
        metrics.gauge("mooseng_s3_connections", [self.connections.used() as u64]);
        metrics.gauge("mooseng_s3_memory_bytes", [(self.memory.used() * MIB) as u64]);
        metrics
    }

    fn warn(&self, line: String) {
        self.broker.connection().env().log(LogLevel::Warning, line);
    }
}

fn config(broker: Broker) -> Config {
    let is_root = move |directory| {
        let broker = broker.clone();
        let unavailable = |error: LeaderError| mooseng_objects::Error::Unavailable(error.to_string());
        async move { broker.is_root(directory).await.map_err(unavailable) }.boxed()
    };
    Config { is_root: Arc::new(is_root), ..Config::default() }
}

impl Key {
    fn close_if_idle(&self) {
        let is_idle =
            |(lease, used): &mut (Lease, Instant)| Arc::strong_count(lease) == 1 && used.elapsed() > IDLE_MAX;
        if let Ok(mut mount) = self.mount.try_lock()
            && let Some((lease, _)) = mount.take_if(is_idle)
        {
            tokio::spawn(lease.close());
        }
    }

    async fn close(self: Arc<Self>) {
        if let Some((lease, _)) = self.mount.lock().await.take() {
            lease.close().await;
        }
    }
}

impl KeyMount {
    /// All that was acknowledged is committed, so a failure loses nothing.
    async fn close(self: Arc<Self>) {
        if !matches!(timeout(CLOSE_MAX, self.objects.close()).await, Ok(Ok(()))) {
            self.objects.mount().abandon().await;
        }
    }
}
