//! The session that a mount works under, and its successor when it is lost.
//!
//! A query that meets a lost session is repeated under the next one. A change is repeated only if it certainly was
//! not applied, which the leader knows.
//!
//! Locks end with their session. One lock often guards many files, as a database's lock file does. So if another
//! client holds a lock that was lost here, the mount fences every file that it has open for writing.

use super::locks::LockTable;
use super::pages::Pages;
use super::{FsError, surprise};
use crate::cache::Cache;
use crate::file::Delegation;
use crate::holds::Holds;
use crate::{Answered, ClientError, Hold, Session, SessionConfig};
use futures::lock::Mutex;
use mooseng_core::env::{Clock, Env};
use mooseng_core::event::Event;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Access, Answer, Attr, Caller, Op, Outcome, Query, RequestFate};
use mooseng_core::plant;
use mooseng_net::proto::cluster::ChunkServersReply;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError};

/// How many files it is remembered of which version of theirs is cached elsewhere.
const PAGES_MAX: usize = 65_536;
/// Set in a standing that is no epoch of leases: there are none.
const WITHOUT_LEASES: u64 = 1 << 63;

struct Current<E: Env> {
    session: Session<E>,
    /// Queries for the locks of lost sessions. No change is sent before they are answered.
    takeover_queries: Vec<Query>,
}

pub(super) struct Sessions<E: Env> {
    env: E,
    current: Mutex<Current<E>>,
    /// How many sessions were lost so far.
    lost: AtomicU64,
    cache: Option<Cache>,
    holds: Arc<std::sync::Mutex<Holds>>,
    pages: std::sync::Mutex<Pages>,
    pub(super) locks: LockTable<E>,
}

impl<E: Env> Sessions<E> {
    pub(super) async fn open(env: &E, config: SessionConfig) -> Result<Self, ClientError> {
        let session = Session::open(env, config).await?;
        let (cache, pages) = (session.cache().cloned(), std::sync::Mutex::new(Pages::new(PAGES_MAX)));
        Ok(Self {
            env: env.clone(),
            holds: session.holds(),
            current: Mutex::new(Current { session, takeover_queries: Vec::new() }),
            lost: AtomicU64::new(0),
            cache,
            pages,
            locks: LockTable::default(),
        })
    }

    /// One cache for all of them.
    pub(super) fn cache(&self) -> Option<&Cache> {
        self.cache.as_ref()
    }

    pub(super) fn pages(&self) -> std::sync::MutexGuard<'_, Pages> {
        self.pages.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The session of now, a fresh one if the last was lost.
    pub(super) async fn current(&self) -> Result<Session<E>, ClientError> {
        let Current { session, takeover_queries } = &mut *self.current.lock().await;
        loop {
            if session.is_lost() {
                // First, because the next call may time out, and the owners may unlock before another attempt.
                if takeover_queries.is_empty() {
                    *takeover_queries = self.locks.takeover_queries(session.id());
                }
                *session = session.succeed().await?;
                self.lost.fetch_add(1, Ordering::Relaxed);
            }
            let Some(query) = takeover_queries.last() else { return Ok(session.clone()) };
            match session.query(query).await.map(|answered| answered.outcome) {
                Ok(Ok(Answer::Lock(Some(_)))) => {
                    plant!("takeover-not-fenced", self.fence(query.inode()), ());
                    takeover_queries.clear();
                }
                Ok(_) => drop(takeover_queries.pop()),
                Err(ClientError::SessionLost) => {}
                Err(error) => return Err(error),
            }
        }
    }

    fn fence(&self, locked: InodeId) {
        let count = self.holds().fence_writers();
        self.env.note(Event::Note(format!(
            "another client has taken over the lock on {locked:?}; writes to {count} open files fail until they are closed"
        )));
    }

    /// Refuses to change contents that the next owner of a lost lock may rely on.
    fn check_fence(&self, op: &Op) -> Result<(), ClientError> {
        // A commit that names a version fails by itself if another client has written.
        let (inode, names_version) = match op {
            Op::Commit { inode, terms, .. } => (*inode, terms.version.is_some()),
            Op::SetAttr { inode, change } if change.size.is_some() => (*inode, false),
            Op::Punch { inode, .. } | Op::CopyRange { inode, .. } => (*inode, false),
            _ => return Ok(()),
        };
        let is_fenced = self.holds().is_fenced(inode);
        if plant!("write-outlives-its-lock", is_fenced || !names_version && self.locks.has_lost(inode), false)
        {
            return Err(ClientError::Refused { what: "a file lock was lost with the session".to_owned() });
        }
        Ok(())
    }

    fn holds(&self) -> std::sync::MutexGuard<'_, Holds> {
        self.holds.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes whenever another client may have been granted a delegation on what is open here: leases have run out, or a
    /// leader did not know what is open here.
    pub(super) fn standing(&self) -> (u64, u64) {
        let epoch = self.cache.as_ref().and_then(|cache| cache.tenure(self.env.clock().now()));
        let epoch = epoch.unwrap_or_else(|| WITHOUT_LEASES | self.lost.load(Ordering::Relaxed));
        (epoch, self.cache.as_ref().map_or(0, Cache::unknown_in))
    }

    /// See [`crate::file::FileService::delegation`].
    pub(super) fn delegation(&self, inode: InodeId) -> Option<Delegation> {
        let now = self.env.clock().now();
        self.cache.as_ref()?.delegated_at(inode, now).map(Delegation::Leased)
    }

    pub(super) fn is_read_only(&self, inode: InodeId) -> bool {
        self.holds().is_read_only(inode)
    }

    pub(super) async fn change(&self, caller: &Caller, op: &Op) -> Result<Answer, FsError> {
        Ok(self.mutate(caller, op, false).await?.0?)
    }

    /// Applies a change once, under as many sessions as that takes. `opens`: the file that it makes is to be open.
    pub(super) async fn mutate(
        &self,
        caller: &Caller,
        op: &Op,
        opens: bool,
    ) -> Result<(Outcome, Option<Hold<E>>), ClientError> {
        let (outcome, hold) = loop {
            let mut change = self.current().await?.begin().await?;
            self.check_fence(op)?;
            let result = match opens {
                true => change.make_open_as(caller, op).await,
                false => change.carry_out_as(caller, op).await.map(|answered| (answered, None)),
            };
            if !matches!(result, Err(ClientError::SessionLost)) {
                break result.map(|(answered, hold)| (answered.outcome, hold))?;
            }
            let Some(request) = change.unanswered() else { continue };
            match self.repeat(|session| async move { session.find_answer(request).await }).await? {
                RequestFate::Applied { outcome, .. } => break (outcome, None),
                RequestFate::NeverApplied => {}
                RequestFate::Unknown => return Err(ClientError::SessionLost),
            }
        };
        self.changed(op, &outcome);
        Ok((outcome, hold))
    }

    /// Makes a call that is safe to repeat; again under the next session if its session is lost.
    pub(super) async fn repeat<T, F>(&self, call: impl Fn(Session<E>) -> F) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        loop {
            match call(self.current().await?).await {
                Err(ClientError::SessionLost) => {}
                result => return result,
            }
        }
    }

    pub(super) async fn chunk_servers(&self) -> Result<ChunkServersReply, ClientError> {
        self.repeat(|session| async move { session.chunk_servers().await }).await
    }

    /// Makes a file that is open, or has to be opened without a hold.
    pub(super) async fn make_open(
        &self,
        caller: &Caller,
        op: &Op,
    ) -> Result<(Answer, Option<Hold<E>>), FsError> {
        let (outcome, hold) = self.mutate(caller, op, true).await?;
        Ok((outcome?, hold))
    }

    /// A change was answered.
    fn changed(&self, op: &Op, outcome: &Outcome) {
        match (op, outcome) {
            // What was cached of the target while it was copied to is of the version before.
            (Op::CopyRange { inode, .. }, _) => self.pages().doubt(*inode),
            (_, Ok(Answer::Attr(attr))) => self.pages().changed(attr.inode, attr.version),
            _ => {}
        }
    }

    pub(super) async fn ask(&self, caller: &Caller, query: &Query) -> Result<Answer, FsError> {
        outcome(self.repeat(|session| async move { session.query_as(caller, query).await }).await)
    }

    /// Asks for a part of a listing; mostly it is known then what the entries are like, too.
    pub(super) async fn list(&self, caller: &Caller, query: &Query) -> Result<Answer, FsError> {
        outcome(self.repeat(|session| async move { session.list_as(caller, query).await }).await)
    }

    /// Opens an inode: it is there as long as the hold is, and the session.
    pub(super) async fn hold(
        &self,
        caller: &Caller,
        inode: InodeId,
        mode: (Access, bool),
        learn: impl Fn(&Attr) + Copy,
    ) -> Result<(Answer, Hold<E>), FsError> {
        let open =
            |session: Session<E>| async move { session.open_inode_with(caller, inode, mode, learn).await };
        let (answer, hold) = self.repeat(open).await?;
        let answer = answer.outcome?;
        let hold = hold.ok_or_else(|| surprise(&answer))?;
        Ok((answer, hold))
    }

    /// Gives it back; nobody waits for that.
    pub(super) async fn let_go(&self, hold: Hold<E>) {
        self.current.lock().await.session.let_go(hold);
    }
}

fn outcome(answered: Result<Answered, ClientError>) -> Result<Answer, FsError> {
    Ok(answered?.outcome?)
}
