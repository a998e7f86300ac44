//! The modelled leader of a client: it lists the chunk servers and issues capabilities.

use super::driver::{Driver, ms};
use super::peers::Peers;
use futures::future::{BoxFuture, pending, ready};
use mooseng_client::ClientError;
use mooseng_client::data::{Authorizer, ListedServer, ServerList, ServerSource, SliceStoreConfig};
use mooseng_core::capability::PartAccess;
use mooseng_core::id::ServerId;
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_net::rpc::backoff::BackoffConfig;
use mooseng_sim_machine::lock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub(super) const BACKOFF_MAX: Duration = ms(50);

#[derive(Default)]
pub(super) struct SourceState {
    pub(super) listed: Vec<ListedServer>,
    /// The list that the client has.
    pub(super) delivered: Vec<ListedServer>,
    pub(super) requests: u32,
    /// This many requests for the list fail.
    pub(super) failures: u32,
    /// Replaces every reply to a request for a capability. With `TimedOut`, no reply comes.
    pub(super) refusal: Option<Result<Option<u64>, ClientError>>,
    issued: BTreeMap<PartAccess, u64>,
}

#[derive(Clone)]
pub(super) struct ModelSource {
    peers: Peers,
    state: Arc<Mutex<SourceState>>,
}

impl ModelSource {
    pub(super) fn new(driver: &mut Driver, peers: &Peers) -> Self {
        peers.lock().epoch = driver.pick(&[0, 1]);
        let describe = |server| {
            ListedServer::new(ServerId(server), peers.address(server), driver.pick(&["", "near", "far"]))
        };
        let state =
            SourceState { listed: (1..=peers.count).map(describe).collect(), ..SourceState::default() };
        Self { peers: peers.clone(), state: Arc::new(Mutex::new(state)) }
    }

    /// With the longer `table_age`, an operation sees a new list only if it asks for one.
    pub(super) fn draw_config(driver: &mut Driver) -> SliceStoreConfig {
        SliceStoreConfig {
            rack: "near".into(),
            channel: Peers::channel_config(),
            backoff: BackoffConfig { first: ms(10), max: BACKOFF_MAX },
            reads_max: driver.pick(&[1, 2, 8]),
            table_age: ms(driver.pick(&[200, 5_000])),
            ..SliceStoreConfig::default()
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, SourceState> {
        lock(&self.state)
    }

    /// Expires all capabilities. Returns false if calls need none.
    pub(super) fn expire_capabilities(&self) -> bool {
        let epoch = &mut self.peers.lock().epoch;
        *epoch += u64::from(*epoch > 0);
        *epoch > 0
    }
}

impl ServerSource for ModelSource {
    async fn chunk_servers(&self, _: bool) -> Result<ServerList, ClientError> {
        let mut state = self.lock();
        state.requests += 1;
        if state.failures > 0 {
            state.failures -= 1;
            return Err(ClientError::TimedOut { last: String::new() });
        }
        state.delivered = state.listed.clone();
        Ok(state.listed.clone().into())
    }

    fn authorizer(&self) -> Option<Arc<dyn Authorizer>> {
        (self.peers.lock().epoch > 0).then(|| Arc::new(self.clone()) as _)
    }
}

impl Authorizer for ModelSource {
    fn known(&self, access: PartAccess) -> Option<u64> {
        self.lock().issued.get(&access).copied()
    }

    fn fetch(&self, access: PartAccess) -> BoxFuture<'_, Result<Option<u64>, ClientError>> {
        let (capability, mut state) = (self.peers.lock().capability(access), self.lock());
        if matches!(state.refusal, Some(Err(ClientError::TimedOut { .. }))) {
            return Box::pin(pending());
        }
        Box::pin(ready(state.refusal.clone().unwrap_or_else(|| {
            state.issued.insert(access, capability);
            Ok(Some(capability))
        })))
    }
}
