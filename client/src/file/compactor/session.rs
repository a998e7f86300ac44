//! The leader as a worker asks it, through a session that is opened again when it was lost.

use super::super::service::Delegation;
use super::super::session::Metadata;
use crate::data::{ChunkServer, Directory};
use crate::{ClientError, Session, SessionConfig};
use futures::lock::Mutex;
use mooseng_core::env::Env;
use mooseng_core::extent::CompactionJob;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Op, Outcome, Query};
use std::future::Future;
use std::sync::Arc;

/// What the leader answers to a worker that asks for something to do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NextJob {
    pub job: Option<CompactionJob>,
    /// The bytes of all slices, each counted once however many parts it has, and how many of them no file
    /// refers to.
    pub bytes: u64,
    pub bytes_dead: u64,
    /// The leader has not looked at all files yet.
    pub looking: bool,
}

/// Whoever plans compactions and commits them.
pub trait Leader: Metadata {
    /// The next job; `finished` is the number of the one before, or 0.
    fn next_job(&self, finished: u64) -> impl Future<Output = Result<NextJob, ClientError>> + Send;
}

/// A session, and its successor when it is lost. A handle; clones share it.
pub struct Reopening<E: Env> {
    env: E,
    config: SessionConfig,
    current: Arc<Mutex<Option<Session<E>>>>,
}

impl<E: Env> Clone for Reopening<E> {
    fn clone(&self) -> Self {
        Self { env: self.env.clone(), config: self.config.clone(), current: self.current.clone() }
    }
}

impl<E: Env> Reopening<E> {
    /// Opens the first session when it is needed. The worker belongs to a server of the cluster: it takes no room from
    /// clients.
    pub fn new(env: &E, mut config: SessionConfig) -> Self {
        config.channel.control = true;
        Self { env: env.clone(), config, current: Arc::default() }
    }

    /// The session of now, a fresh one if there is none.
    pub async fn current(&self) -> Result<Session<E>, ClientError> {
        let mut current = self.current.lock().await;
        if let Some(session) = current.as_ref().filter(|session| !session.is_lost()) {
            return Ok(session.clone());
        }
        let session = Session::open(&self.env, self.config.clone()).await?;
        *current = Some(session.clone());
        Ok(session)
    }

    /// Ends the session of now, if there is one.
    pub async fn close(&self) {
        let current = self.current.lock().await.take();
        if let Some(session) = current {
            // If the service does not hear of it, the session runs out.
            let _ = session.close().await;
        }
    }
}

impl<E: Env> Directory for Reopening<E> {
    async fn chunk_servers(&self) -> Result<Vec<ChunkServer>, ClientError> {
        Directory::chunk_servers(&self.current().await?).await
    }
}

impl<E: Env> Metadata for Reopening<E> {
    async fn change(&self, op: &Op) -> Result<Outcome, ClientError> {
        self.current().await?.change(op).await
    }

    async fn ask(&self, query: &Query) -> Result<Outcome, ClientError> {
        Metadata::ask(&self.current().await?, query).await
    }

    /// A worker caches nothing: it writes no file, and moves only bytes that are still where they were.
    fn delegation(&self, _: InodeId) -> Option<Delegation> {
        Some(Delegation::CloseToOpen(0))
    }
}

impl<E: Env> Leader for Reopening<E> {
    async fn next_job(&self, finished: u64) -> Result<NextJob, ClientError> {
        self.current().await?.next_job(finished).await
    }
}
