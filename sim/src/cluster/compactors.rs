//! The workers that compact files, one beside each chunk server. In `cluster` what they change is part of the
//! history, like the changes of any client.

use super::files::DataConfig;
use super::record::Record;
use super::workload::Call;
use crate::history::{Asked, Request};
use crate::machine::SimEnv;
use crate::plan::Plan;
use futures::channel::oneshot;
use futures::future::{pending, select};
use mooseng_client::data::Store;
use mooseng_client::file::compactor::{self, CompactorConfig, Leader, NextJob, Reopening};
use mooseng_client::file::{Delegation, Metadata};
use mooseng_client::{Answered, ClientError, SessionConfig};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, Op, Outcome, Query};
use mooseng_net::rpc::hello::Versions;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// What all workers of a run share.
pub(super) struct Compactors {
    session: SessionConfig,
    data: DataConfig,
    config: CompactorConfig,
    /// `None`: clients are mounts, of which the history says nothing.
    record: Option<Arc<Record>>,
    /// In the history they come behind the clients.
    clients: usize,
    ending: AtomicBool,
    working: AtomicU32,
}

impl Compactors {
    /// `None`: the plan has none.
    pub(super) fn new(
        plan: &Plan,
        (session, data): (SessionConfig, DataConfig),
        record: &Arc<Record>,
    ) -> Option<Arc<Self>> {
        let knobs = &plan.knobs.data;
        let config = CompactorConfig {
            busy_permille_most: knobs.compaction_busy_permille,
            // Small jobs one after the other would keep the leader as busy as a loop without a rest.
            rest_min: Duration::from_millis(knobs.compaction_idle_ms / 2),
            idle: Duration::from_millis(knobs.compaction_idle_ms),
            slice_bytes_max: knobs.slice_bytes_max as usize,
            ..CompactorConfig::default()
        };
        let record = (!plan.topology.mounts).then(|| record.clone());
        let (ending, working) = Default::default();
        let all = Self { session, data, config, record, clients: plan.clients.len(), ending, working };
        (knobs.compaction_busy_permille > 0).then(|| Arc::new(all))
    }

    /// One life of the worker beside this chunk server, from 1.
    pub(super) async fn run(self: Arc<Self>, env: SimEnv, number: u32, versions: Versions) {
        if self.ending.load(Ordering::Relaxed) {
            return;
        }
        let mut session = self.session.clone();
        session.channel.versions = versions;
        let reopening = Reopening::new(&env, session);
        let store = Store::new(&env, self.data.speaking(versions).store, reopening.clone());
        let _life = Life::begin(&self.working);
        let (rest, rests) = oneshot::channel();
        let worker = Worker {
            all: self.clone(),
            client: self.clients + number as usize - 1,
            reopening: reopening.clone(),
            rest: Mutex::new(Some(rest)),
        };
        // What it asks with goes first, or it would open another session.
        drop(select(pin!(compactor::run(env, self.config, store, worker)), rests).await);
        reopening.close().await;
    }

    /// From now on whoever is done with its job ends its session and stops.
    pub(super) fn end(&self) {
        self.ending.store(true, Ordering::Relaxed);
    }

    pub(super) fn are_over(&self) -> bool {
        self.working.load(Ordering::Relaxed) == 0
    }
}

/// Until the worker stops or dies.
struct Life<'a>(&'a AtomicU32);

impl<'a> Life<'a> {
    fn begin(working: &'a AtomicU32) -> Self {
        working.fetch_add(1, Ordering::Relaxed);
        Self(working)
    }
}

impl Drop for Life<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

struct Worker {
    all: Arc<Compactors>,
    client: usize,
    reopening: Reopening<SimEnv>,
    /// Told when it has stopped.
    rest: Mutex<Option<oneshot::Sender<()>>>,
}

impl Metadata for Worker {
    async fn change(&self, op: &Op) -> Result<Outcome, ClientError> {
        let Some(record) = &self.all.record else { return self.reopening.change(op).await };
        let call = Call::begin(record, self.client, &Caller::ROOT, Asked::Change(op.clone()));
        let result = self.carry_out(op, &call).await;
        call.end(&result);
        Ok(result?.outcome)
    }

    async fn ask(&self, query: &Query) -> Result<Outcome, ClientError> {
        self.reopening.ask(query).await
    }

    fn delegation(&self, inode: InodeId) -> Option<Delegation> {
        self.reopening.delegation(inode)
    }
}

impl Worker {
    async fn carry_out(&self, op: &Op, call: &Call<'_>) -> Result<Answered, ClientError> {
        // Nothing was sent before there is a session.
        let not_sent = |error: ClientError| ClientError::NotReached { last: error.to_string() };
        let session = self.reopening.current().await.map_err(not_sent)?;
        let mut change = session.begin().await?;
        call.name(Request { session: session.id(), sequence: change.keep_sequence() });
        change.carry_out(op).await
    }
}

impl Leader for Worker {
    async fn next_job(&self, finished: u64) -> Result<NextJob, ClientError> {
        if self.all.ending.load(Ordering::Relaxed) {
            let rest = self.rest.lock().unwrap_or_else(PoisonError::into_inner).take();
            if let Some(rest) = rest {
                let _ = rest.send(());
            }
            return pending().await;
        }
        self.reopening.next_job(finished).await
    }
}
