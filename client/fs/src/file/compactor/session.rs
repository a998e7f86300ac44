//! The compaction worker's interface to the leader, over a session that reopens when lost.

use super::super::service::{Delegation, FileService, PendingAnswer};
use crate::data::{Authorizer, ServerList, ServerSource};
use crate::session::ProofStore;
use crate::{ClientError, Session, SessionConfig};
use futures::future::BoxFuture;
use futures::lock::Mutex;
use mooseng_core::capability::PartAccess;
use mooseng_core::env::Env;
use mooseng_core::extent::CompactionJob;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, Op, Query};
use std::sync::Arc;

/// The leader's reply to a worker's request for a job.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NextJob {
    pub job: Option<CompactionJob>,
    /// Logical bytes of all slices, without redundancy. `bytes_dead` of them are referenced by no file.
    pub bytes: u64,
    pub bytes_dead: u64,
    /// The leader has not scanned all files yet.
    pub scanning: bool,
    /// A mount has waited for a job in the last seconds.
    pub awaited: bool,
}

/// The service that plans and commits compactions.
pub trait JobSource: FileService {
    /// The next job; `finished` is the number of the one before, or 0.
    fn next_job(&self, finished: u64) -> impl Future<Output = Result<NextJob, ClientError>> + Send;
}

/// A session that reopens when lost. Clones share it.
#[derive(Clone)]
pub struct WorkerSession {
    env: Env,
    config: SessionConfig,
    proofs: Arc<ProofStore>,
    current: Arc<Mutex<Option<Session>>>,
}

impl WorkerSession {
    /// Opens the session on first use.
    pub fn new(env: &Env, config: SessionConfig) -> Self {
        Self { env: env.clone(), config, proofs: Arc::default(), current: Arc::default() }
    }

    /// Returns the current session, opening one if needed.
    pub async fn current(&self) -> Result<Session, ClientError> {
        let mut current = self.current.lock().await;
        if let Some(session) = current.as_ref().filter(|session| !session.is_lost()) {
            return Ok(session.clone());
        }
        let session = Session::open_with(&self.env, self.config.clone(), self.proofs.clone(), None).await?;
        *current = Some(session.clone());
        Ok(session)
    }

    /// Closes the current session, if any.
    pub async fn close(&self) {
        let current = self.current.lock().await.take();
        if let Some(session) = current {
            // If this fails, the session expires.
            let _ = session.close().await;
        }
    }
}

impl ServerSource for WorkerSession {
    async fn chunk_servers(&self, lacks_space: bool) -> Result<ServerList, ClientError> {
        ServerSource::chunk_servers(&self.current().await?, lacks_space).await
    }

    fn authorizer(&self) -> Option<Arc<dyn Authorizer>> {
        Some(Arc::new(self.clone()))
    }
}

impl Authorizer for WorkerSession {
    fn known(&self, access: PartAccess) -> Option<u64> {
        self.proofs.capability(access)
    }

    fn fetch(&self, access: PartAccess) -> BoxFuture<'_, Result<Option<u64>, ClientError>> {
        Box::pin(async move { self.current().await?.fetch_capability(access).await })
    }
}

impl FileService for WorkerSession {
    fn change<'a>(&'a self, caller: &'a Caller, op: &'a Op, _: &'a [u32]) -> PendingAnswer<'a> {
        Box::pin(async move { self.current().await?.change(caller, op, &[]).await })
    }

    fn ask<'a>(&'a self, query: &'a Query) -> PendingAnswer<'a> {
        Box::pin(async move { self.current().await?.ask(query).await })
    }

    /// A worker caches nothing: it writes no file, and moves only extents that are unchanged.
    fn delegation(&self, _: InodeId) -> Option<Delegation> {
        Some(Delegation::CloseToOpen(0))
    }
}

impl JobSource for WorkerSession {
    async fn next_job(&self, finished: u64) -> Result<NextJob, ClientError> {
        self.current().await?.next_job(finished).await
    }
}
