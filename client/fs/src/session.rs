//! A session with the metadata service. It finds the leader, survives failover, and retries under the same
//! sequence number, so that each change takes effect once.
//!
//! The root group opens, renews and ends the session. Every other request goes to the group that owns its slot.

mod caching;
mod change;
mod closing;
mod description;
mod expired;
mod holding;
mod jobs;
mod keep_alive;
mod link;
mod local;
mod lock_epochs;
mod locking;
mod numbers;
mod proofs;
mod reading;
mod retry;
mod silence;
mod trash;
mod views;
mod volumes;

pub use change::NumberedChange;
pub use holding::Hold;
pub(crate) use proofs::ProofStore;
pub use silence::LeaderSilence;
pub use views::ViewPage;

use crate::cache::{Cache, CacheConfig, CacheOwner};
use crate::error::ClientError;
use crate::holds::Holds;
use crate::slots::KnownSlots;
use link::{GroupLink, Target};
use mooseng_core::env::{Address, Env};
use mooseng_core::export::Export;
use mooseng_core::id::{GroupId, InodeId, SessionId};
use mooseng_core::namespace::{Caller, Op, Outcome};
use mooseng_core::random::Rng;
use mooseng_core::slot_table::Ownership;
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_core::time::Instant;
use mooseng_net::convert::FailureDomain;
use mooseng_net::disks::DiskLists;
use mooseng_net::proto::cluster::{ChunkServersReply, ChunkServersRequest, ClusterClient};
use mooseng_net::proto::metadata::{self as wire, MetadataClient};
use mooseng_net::rpc::backoff::RetryConfig;
use mooseng_net::rpc::route::{MemberList, Route};
use mooseng_net::rpc::{CallError, Channel, ChannelConfig};
use mooseng_net::slot_map::SlotMap;
use rand_chacha::ChaCha8Rng;
use retry::RetryState;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// A timeout that never expires.
pub const WITHOUT_LIMIT: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

/// Servers, timeouts and limits of a session.
#[derive(Clone, Debug)]
pub struct SessionConfig {
    /// Where the metadata servers listen.
    pub servers: Vec<Address>,
    /// The metadata servers that a leader last reported. They take precedence.
    pub members: MemberList,
    pub silence: LeaderSilence,
    /// How long an operation may take in all before it ends in
    /// [`ClientError::TimedOut`] or [`ClientError::NotReached`].
    pub operation_timeout: Duration,
    /// Max changes in flight in each group and each volume. The server caches at least as many replies.
    pub window: u64,
    /// Limits the load that retries add to failing servers.
    pub retries: RetryConfig,
    pub channel: ChannelConfig,
    /// Limits of the metadata cache; `None` disables it.
    pub cache: Option<CacheConfig>,
    /// Keeps a connection to every metadata server. Otherwise the handshakes of all clients delay a new leader.
    pub connects_ahead: bool,
    /// Describes this client to operators.
    pub client: Option<wire::ClientInfo>,
}

impl SessionConfig {
    pub fn new(servers: Vec<Address>) -> Self {
        Self {
            servers,
            members: MemberList::default(),
            silence: LeaderSilence::default(),
            operation_timeout: Duration::from_secs(60),
            window: 128,
            retries: RetryConfig::default(),
            channel: ChannelConfig::default(),
            cache: None,
            connects_ahead: false,
            client: None,
        }
    }
}

/// An outcome, and the log index at which it took effect or was read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Answered {
    pub outcome: Outcome,
    /// The group that answered. Indexes of two groups cannot be compared.
    pub group: GroupId,
    pub index: u64,
    /// Served from the cache: valid at `index` and unchanged since.
    pub cached: bool,
}

/// The timing of a session loss, by the local clock. Unless an operator evicts it, a session never ends
/// before its granted lifetime expires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionLoss {
    /// When the service reported the loss.
    pub at: Instant,
    /// End of the last granted lifetime, measured from when the request was sent.
    pub granted_until: Instant,
}

/// A handle; clones share the session.
#[derive(Clone)]
pub struct Session {
    shared: Arc<SessionShared>,
}

struct SessionShared {
    /// For the tasks that the session starts. Dangles until it is open.
    this: Weak<Self>,
    env: Env,
    config: SessionConfig,
    id: SessionId,
    export: Option<Export>,
    proofs: Arc<ProofStore>,
    slots: KnownSlots,
    inherited: Arc<Inherited>,
    inner: Mutex<SessionInner>,
    /// Locked after all others.
    cache_owner: Option<CacheOwner>,
}

/// What a session shares with its successors, and with their mount.
#[derive(Default)]
pub(crate) struct Inherited {
    /// The open files. Locked after a session's `inner`, never before it.
    pub(crate) holds: Mutex<Holds>,
    /// The directories in lost+found that the leader should name in `status`, with their paths.
    lost_and_found: Mutex<BTreeMap<InodeId, String>>,
    /// A write-back makes no progress.
    pub(crate) is_stalled: AtomicBool,
    /// Set when the leader has refused a successor because of a restore.
    is_restored: AtomicBool,
}

struct SessionInner {
    links: BTreeMap<GroupId, GroupLink>,
    /// They outlive the links, because a group remembers the numbers that it has seen.
    numbers: BTreeMap<FailureDomain, numbers::DomainNumbers>,
    /// Groups on the same server share its channel.
    channels: BTreeMap<Address, Channel>,
    rng: ChaCha8Rng,
    granted_until: Instant,
    /// The group that was last asked for a compaction job.
    asked_for_job: Option<GroupId>,
    /// The groups that this worker asks beside the root group, which names them. `None`: all.
    job_groups: Option<Vec<u64>>,
    disks: DiskLists,
    lock_epochs: lock_epochs::LockEpochs,
    lost: Option<SessionLoss>,
}

impl SessionInner {
    fn granted(&mut self, sent_at: Instant, lifetime: Duration) {
        self.granted_until = self.granted_until.max(sent_at + lifetime);
    }

    fn mark_lost(&mut self, at: Instant) {
        let granted_until = self.granted_until;
        self.lost.get_or_insert(SessionLoss { at, granted_until });
        // Wake long polls and lock waits.
        self.links.values_mut().for_each(|link| link.rerouted.wake());
    }
}

/// A reply, and the start time of the successful attempt.
struct TimedReply<T> {
    reply: T,
    group: GroupId,
    at: Instant,
    attempts: u32,
}

impl Session {
    /// Opens a session. The request carries a nonce, so retries open only one.
    pub async fn open(env: &Env, config: SessionConfig) -> Result<Self, ClientError> {
        Self::open_with(env, config, Arc::default(), None).await
    }

    /// Opens a session that uses the proofs of earlier ones. It also gets the cache and the open files of a `predecessor`.
    pub(crate) async fn open_with(
        env: &Env,
        config: SessionConfig,
        proofs: Arc<ProofStore>,
        predecessor: Option<&Self>,
    ) -> Result<Self, ClientError> {
        let slots = predecessor.map(|lost| lost.slots().clone()).unwrap_or_default();
        let cache = match predecessor {
            Some(lost) => lost.cache().cloned(),
            None => config.cache.map(|limits| Cache::new(limits, slots.clone())),
        };
        // Keying by time gives each session its own random stream, even after a restart.
        let mut rng = env.rng("session", env.clock().now().as_nanos());
        let nonce: Vec<u8> = [rng.word().to_le_bytes(), rng.word().to_le_bytes()].concat();
        let mut route = Route::new(config.servers.clone(), rng.word());
        route.learn(&config.members);
        let inner = SessionInner {
            links: [(GroupId::ROOT, GroupLink::new(route, config.retries))].into(),
            numbers: BTreeMap::new(),
            channels: BTreeMap::new(),
            rng,
            granted_until: Instant::ZERO,
            asked_for_job: None,
            job_groups: None,
            disks: DiskLists::default(),
            lock_epochs: Default::default(),
            lost: None,
        };
        let mut shared = SessionShared {
            this: Weak::new(),
            env: env.clone(),
            config,
            id: SessionId(0),
            export: None,
            proofs,
            slots,
            inherited: predecessor.map(|lost| lost.inherited().clone()).unwrap_or_default(),
            inner: Mutex::new(inner),
            cache_owner: None,
        };
        let (caches, client) = (cache.is_some(), shared.short_description());
        let predecessor = predecessor.map_or(0, |lost| lost.id().0);
        let request = &wire::OpenSessionRequest { nonce: nonce.into(), caches, client, predecessor };
        let TimedReply { reply, at, .. } = shared
            .call_at(Target::Group(GroupId::ROOT), |client, deadline, _| async move {
                client.open_session(request, deadline).await
            })
            .await?;
        if reply.restored {
            return Err(shared.on_restored());
        }
        shared.id = SessionId(reply.session);
        shared.export = reply.export.map(Export::try_from).transpose().map_err(malformed)?;
        if let Some(map) = reply.slot_map {
            shared.slots.update(|known| known.merge(map)).map_err(malformed)?;
        }
        let lifetime = Duration::from_millis(reply.lifetime_ms);
        shared.lock().granted(at, lifetime);
        if let Some(cache) = cache {
            let (cache_owner, invalidated) = cache.new_owner();
            invalidated.await;
            shared.cache_owner = Some(cache_owner);
        }
        let session = Self { shared: Arc::new_cyclic(|this| SessionShared { this: this.clone(), ..shared }) };
        let (env, weak) = (&session.shared.env, Arc::downgrade(&session.shared));
        if session.shared.cache_owner.is_some() {
            env.spawn("session recalls", caching::wait_for_recalls(weak.clone(), GroupId::ROOT));
            if session.shared.config.client.is_some() {
                env.spawn("session reports", description::report_open_files(weak.clone()));
            }
        }
        env.spawn("session keep-alive", keep_alive::run(weak, lifetime));
        Ok(session)
    }

    /// The metadata cache, if enabled. The next session inherits it.
    pub fn cache(&self) -> Option<&Cache> {
        self.shared.cache_owner.as_ref().map(CacheOwner::cache)
    }

    pub(crate) fn inherited(&self) -> &Arc<Inherited> {
        &self.shared.inherited
    }

    pub(crate) fn slots(&self) -> &KnownSlots {
        &self.shared.slots
    }

    /// Which group owns each slot, as far as this session knows.
    pub fn slot_map(&self) -> Arc<SlotMap> {
        self.shared.slots.map()
    }

    pub fn id(&self) -> SessionId {
        self.shared.id
    }

    /// True if the service has reported this session as unknown. Keep-alives detect that within a third of
    /// the lifetime.
    pub fn is_lost(&self) -> bool {
        self.loss().is_some()
    }

    /// Treats the session as lost. It then expires at the service.
    pub(crate) async fn give_up(&self) {
        self.shared.mark_lost(self.shared.env.clock().now()).await;
    }

    pub fn loss(&self) -> Option<SessionLoss> {
        self.shared.lock().lost
    }

    /// Applies a change once, as root.
    pub async fn mutate(&self, op: &Op) -> Result<Answered, ClientError> {
        self.mutate_as(&Caller::ROOT, op).await
    }

    /// Applies a change once, as `caller`.
    pub async fn mutate_as(&self, caller: &Caller, op: &Op) -> Result<Answered, ClientError> {
        self.begin(op).await?.execute_as(caller, op).await
    }

    /// The chunk servers, as the leader sees them. Also updates the list of metadata servers.
    pub async fn chunk_servers(&self) -> Result<ChunkServersReply, ClientError> {
        self.ask_chunk_servers(ChunkServersRequest::default()).await
    }

    /// Like [`Self::chunk_servers`], but it fetches only the lists that have changed.
    pub async fn disk_lists(&self, lacks_space: bool) -> Result<(DiskLists, ChunkServersReply), ClientError> {
        let lists = self.shared.lock().disks.clone();
        let reply =
            self.ask_chunk_servers(ChunkServersRequest { lacks_space, known: Some(lists.hashes()) }).await?;
        let lists = lists.updated(reply.lists.as_ref()).map_err(malformed)?;
        self.shared.lock().disks = lists.clone();
        Ok((lists, reply))
    }

    async fn ask_chunk_servers(
        &self,
        request: ChunkServersRequest,
    ) -> Result<ChunkServersReply, ClientError> {
        let call = self.shared.call_at(Target::Group(GroupId::ROOT), |client, deadline, _| async move {
            let cluster = ClusterClient::new(client.channel().clone());
            cluster.chunk_servers(&request, deadline).await
        });
        let reply = call.await?.reply;
        self.shared.config.members.set(&reply.members);
        // Any server can name the leader of any group.
        self.shared.lock().links.values_mut().for_each(|link| link.route.learn(&self.shared.config.members));
        Ok(reply)
    }
}

fn answered(
    outcome: Option<mooseng_net::proto::namespace::Outcome>,
    group: GroupId,
    index: u64,
) -> Result<Answered, ClientError> {
    let outcome = outcome.ok_or_else(|| malformed("it has no outcome"))?;
    let outcome = Outcome::try_from(outcome).map_err(malformed)?;
    Ok(Answered { outcome, group, index, cached: false })
}

fn malformed(why: impl std::fmt::Display) -> ClientError {
    ClientError::Refused { what: format!("malformed reply: {why}") }
}

impl SessionShared {
    fn lock(&self) -> MutexGuard<'_, SessionInner> {
        self.inner.lock()
    }

    fn holds(&self) -> MutexGuard<'_, Holds> {
        self.inherited.holds.lock()
    }

    /// The deadline of an operation that starts now.
    fn end(&self) -> Instant {
        self.env.clock().now() + self.config.operation_timeout
    }

    /// Tries one server after another until one replies or the deadline passes. The call must be idempotent.
    async fn call_at<T, F>(
        &self,
        target: Target,
        call: impl FnMut(MetadataClient, Instant, Ownership) -> F,
    ) -> Result<TimedReply<T>, ClientError>
    where
        F: Future<Output = Result<T, CallError>> + Send,
    {
        RetryState::new(self, target, self.end()).run(call).await
    }

    /// Marks the session as lost and clears its cache.
    async fn mark_lost(&self, at: Instant) {
        self.lock().mark_lost(at);
        if let Some(cache_owner) = &self.cache_owner {
            cache_owner.lost().await;
        }
    }

    fn channel(&self, inner: &mut SessionInner, server: &Address) -> Channel {
        let new = || Channel::new(&self.env, server.clone(), self.config.channel);
        inner.channels.entry(server.clone()).or_insert_with(new).clone()
    }
}
