//! Surveys the lock waits of all groups for [`mooseng_meta_service::locks::deadlock`]. Only a wait that outlasts its call starts a search.

use crate::groups::{Leader, Proto, Question, question};
use crate::{MetaServer, Result};
use futures::future::join;
use mooseng_core::env::sleep;
use mooseng_core::id::{GroupId, SessionId};
use mooseng_meta_service::locks::deadlock::{WaitEdge, WaitGraph, lasting, victims};
use mooseng_net::proto::groups::LockWaitEdge;
use std::sync::Arc;
use std::time::Duration;

/// The least time between two searches of one group.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

question!(60 => ListLockWaits -> Vec<Proto<LockWaitEdge>>);

/// The waits for fcntl locks in this group.
impl Question for ListLockWaits {
    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        let encode = |WaitEdge { waiter: (session, owner), number, holder: (holder_session, holder) }| {
            LockWaitEdge { session: session.0, owner, number, holder_session: holder_session.0, holder }
        };
        Ok(leader.handle.list_lock_waits().await?.into_iter().map(encode).map(Proto).collect())
    }
}

fn decode(LockWaitEdge { session, owner, number, holder_session, holder }: LockWaitEdge) -> WaitEdge {
    WaitEdge { waiter: (SessionId(session), owner), number, holder: (SessionId(holder_session), holder) }
}

impl MetaServer {
    /// Starts a search for the waits in this group that close a cycle, unless one is under way.
    pub(crate) fn search_deadlocks(self: &Arc<Self>, group: GroupId) {
        let server = self.clone();
        self.env.spawn("deadlocks searched", async move {
            if let Some(_alone) = server.tables(group).searching_deadlocks.try_lock() {
                // If this fails, the next call that times out starts another search.
                let _ = server.break_deadlocks(group).await;
                sleep(&server.env, SEARCH_PAUSE).await;
            }
        });
    }

    async fn break_deadlocks(&self, group: GroupId) -> Result<()> {
        let find = |graph: WaitGraph, candidates: Vec<WaitEdge>| {
            self.env.compute(graph.len() * candidates.len(), move || victims(&graph, candidates))
        };
        let (handle, first) = (self.replicas.serving(group)?, self.survey_lock_waits().await);
        let suspects = find(first.clone(), handle.list_lock_waits().await?).await;
        if !suspects.is_empty() {
            handle.break_deadlocks(find(lasting(&first, self.survey_lock_waits().await), suspects).await);
        }
        Ok(())
    }

    /// The waits in the groups that answer.
    async fn survey_lock_waits(&self) -> WaitGraph {
        let (root, others) = join(self.ask(GroupId::ROOT, ListLockWaits), self.ask_each(ListLockWaits)).await;
        let replies = others.into_iter().map(|(_, reply)| reply).chain([root]).flatten();
        replies.flatten().map(|edge| decode(edge.0)).collect()
    }
}
