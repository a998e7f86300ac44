//! File compaction workers, one per chunk server. In the `cluster` scenario their changes enter the history
//! like those of any client.

use super::client::OpenCall;
use super::files::DataConfig;
use super::record::RunRecord;
use futures::channel::oneshot;
use futures::future::{pending, select};
use mooseng_client::data::SliceStore;
use mooseng_client::file::compactor::{self, CompactorConfig, JobSource, NextJob, WorkerSession};
use mooseng_client::file::{Delegation, FileService, PendingAnswer};
use mooseng_client::{Answered, ClientError, SessionConfig};
use mooseng_core::capability::PrincipalId;
use mooseng_core::env::{Address, Env};
use mooseng_core::id::{InodeId, ServerId};
use mooseng_core::identity::Principal;
use mooseng_core::namespace::{Caller, Op, Query};
use mooseng_core::sync::Mutex;
use mooseng_meta_state::State;
use mooseng_meta_state::command::CommandKind;
use mooseng_net::rpc::hello::Versions;
use mooseng_sim_machine::lock;
use mooseng_sim_oracle::history::CallInput;
use mooseng_sim_plan::Plan;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

/// State shared by all workers of a run.
pub(super) struct Compactors {
    session: SessionConfig,
    data: DataConfig,
    config: CompactorConfig,
    /// `None` if the clients are mounts, whose calls are not in the history.
    record: Option<Arc<RunRecord>>,
    /// The client count. In the history, workers are numbered after the clients.
    clients: usize,
    stopping: AtomicBool,
    running: AtomicU32,
}

impl Compactors {
    /// Returns `None` if the plan disables compaction.
    pub(super) fn new(
        plan: &Plan,
        (session, data): (SessionConfig, DataConfig),
        record: &Arc<RunRecord>,
    ) -> Option<Arc<Self>> {
        let knobs = &plan.knobs.data;
        let config = CompactorConfig {
            busy_permille_max: knobs.compaction_busy_permille,
            // Back-to-back small jobs would load the leader like a busy loop.
            pause_min: Duration::from_millis(knobs.compaction_idle_ms / 2),
            idle: Duration::from_millis(knobs.compaction_idle_ms),
            slice_bytes_max: knobs.slice_bytes_max as usize,
            ..CompactorConfig::default()
        };
        let record = (!plan.topology.mounts).then(|| record.clone());
        let (stopping, running) = Default::default();
        let shared = Self { session, data, config, record, clients: plan.clients.len(), stopping, running };
        (knobs.compaction_busy_permille > 0).then(|| Arc::new(shared))
    }

    pub(super) fn servers(&self) -> Vec<Address> {
        self.session.servers.clone()
    }

    /// Runs one incarnation of the worker on chunk server `number` (from 1).
    pub(super) async fn run(
        self: Arc<Self>,
        env: Env,
        number: u32,
        versions: Versions,
        servers: Vec<Address>,
    ) {
        if self.stopping.load(Ordering::Relaxed) {
            return;
        }
        let mut config = SessionConfig { servers, ..self.session.clone() };
        config.channel.versions = versions;
        let session = WorkerSession::new(&env, config);
        let store = SliceStore::new(&env, self.data.with_versions(versions).store, session.clone());
        let _running = RunningGuard::begin(&self.running);
        let (stop, stopped) = oneshot::channel();
        let worker = CompactionWorker {
            shared: self.clone(),
            client: self.clients + number as usize - 1,
            server: super::chunks::server_id(number),
            session: session.clone(),
            stop: Mutex::new(Some(stop)),
        };
        // Drop the compactor before closing its session, or it would open another one.
        drop(select(pin!(compactor::run(env, self.config, store, worker)), stopped).await);
        session.close().await;
    }

    /// Asks each worker to finish its job, close its session and stop.
    pub(super) fn stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
    }

    pub(super) fn have_stopped(&self) -> bool {
        self.running.load(Ordering::Relaxed) == 0
    }
}

/// Has the leader logged this command instead of a change that a retired server's worker may no longer make?
pub(super) fn is_denial(state: &State, kind: &CommandKind) -> bool {
    let CommandKind::Mutate { session, op: Op::SetAttr { inode: InodeId::UNUSED, .. }, .. } = kind else {
        return false;
    };
    let is_owner =
        |server| state.sessions.owner(*session) == Some(PrincipalId::of(&Principal::chunk(server)));
    state.disks.modes().any(|(server, mode)| mode.is_retired && is_owner(server))
}

/// Counts a worker as running until it stops or crashes.
struct RunningGuard<'a>(&'a AtomicU32);

impl<'a> RunningGuard<'a> {
    fn begin(running: &'a AtomicU32) -> Self {
        running.fetch_add(1, Ordering::Relaxed);
        Self(running)
    }
}

impl Drop for RunningGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

struct CompactionWorker {
    shared: Arc<Compactors>,
    client: usize,
    server: ServerId,
    session: WorkerSession,
    /// Signalled when the worker stops.
    stop: Mutex<Option<oneshot::Sender<()>>>,
}

impl FileService for CompactionWorker {
    fn change<'a>(&'a self, caller: &'a Caller, op: &'a Op, _: &'a [u32]) -> PendingAnswer<'a> {
        Box::pin(async move {
            let Some(record) = &self.shared.record else { return self.session.change(caller, op, &[]).await };
            let call = OpenCall::begin(record, self.client, caller, CallInput::Change(op.clone()));
            let result = self.execute(op, &call).await;
            Ok(call.end_for_worker(self.server, result)?.outcome?)
        })
    }

    fn ask<'a>(&'a self, query: &'a Query) -> PendingAnswer<'a> {
        self.session.ask(query)
    }

    fn delegation(&self, inode: InodeId) -> Option<Delegation> {
        self.session.delegation(inode)
    }
}

impl CompactionWorker {
    async fn execute(&self, op: &Op, call: &OpenCall<'_>) -> Result<Answered, ClientError> {
        // Without a session, nothing has been sent.
        let not_sent = |error: ClientError| ClientError::NotReached { last: error.to_string() };
        let session = self.session.current().await.map_err(not_sent)?;
        let mut change = session.begin(op).await?;
        call.follow(session.id(), &mut change);
        change.execute(op).await
    }
}

impl JobSource for CompactionWorker {
    async fn next_job(&self, finished: u64) -> Result<NextJob, ClientError> {
        if self.shared.stopping.load(Ordering::Relaxed) {
            let stop = lock(&self.stop).take();
            if let Some(stop) = stop {
                let _ = stop.send(());
            }
            return pending().await;
        }
        self.session.next_job(finished).await
    }
}
