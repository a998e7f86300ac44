//! Exchanges the totals and limits of border inodes between the leaders, a page at a time.

use super::CALL_TIMEOUT;
use crate::command::{CommandKind, GroupCommand};
use crate::server::MetaServer;
use crate::state::{BorderViews, Field, State};
use futures::future::join_all;
use mooseng_core::env::{Address, Clock, Env, sleep, timeout};
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::time::Instant;
use mooseng_net::proto::groups::{BorderPage, GroupsClient};
use mooseng_net::rpc::{Code, Status};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(250);
/// Max inodes of one group in a round, and an upper bound on the size of a view.
const PAGE_MAX: usize = 2_048;
const VIEW_BYTES: usize = 400;
/// A pass begins after this long even if no log has grown, because grace periods end without a log entry.
const PASS_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// One pass over the border inodes of a group.
#[derive(Default)]
struct Pass {
    began: Instant,
    /// `None` once it is complete.
    next: Option<InodeId>,
    /// The log index of this group and of each partner, from before their first exchange. `None` if one has failed.
    indexes: BTreeMap<GroupId, Option<u64>>,
}

/// What a server's replica of the root group shows of it. The other groups send reports instead.
struct RootGroup {
    applied: u64,
    leader: Option<Address>,
}

pub(super) async fn run<E: Env>(server: Arc<MetaServer<E>>) {
    let mut passes: BTreeMap<GroupId, Pass> = BTreeMap::new();
    for round in 0.. {
        sleep(&server.env, PAUSE).await;
        let Some((view, _)) = server.copy_root().await else { continue };
        let root = &RootGroup { applied: view.applied, leader: view.leader.and_then(|(_, address)| address) };
        let (server, mut steps) = (&server, Vec::new());
        for group in server.due_groups(round).into_iter().chain([GroupId::ROOT]) {
            let mut pass = passes.remove(&group).unwrap_or_default();
            steps.push(
                async move { server.continue_pass(group, &mut pass, root).await.map(|()| (group, pass)) },
            );
        }
        passes.extend(join_all(steps).await.into_iter().flatten());
    }
}

fn decode(page: &BorderPage) -> Result<BorderViews, Status> {
    let views = BorderViews::from_bytes(&page.views).ok().filter(|page| page.views.len() <= PAGE_MAX);
    views.ok_or_else(|| Status::new(Code::Invalid, "views: malformed, or too many"))
}

impl<E: Env> MetaServer<E> {
    async fn led_state(&self, group: GroupId) -> Result<State, Status> {
        Ok(self.leading_group(group, self.replicas.serving(group)?).await?.2)
    }

    async fn continue_pass(&self, group: GroupId, pass: &mut Pass, root: &RootGroup) -> Result<(), Status> {
        let (state, now) = (self.led_state(group).await?, self.env.clock().now());
        let applied = state.applied();
        let index_of = |other: GroupId| match other {
            _ if other == group => applied,
            GroupId::ROOT => root.applied,
            _ => self.known_groups.reports().survey(other).map_or(0, |survey| survey.last_index),
        };
        if pass.next.is_none() {
            let is_current = pass.indexes.iter().all(|(other, index)| *index == Some(index_of(*other)));
            if is_current && !pass.indexes.is_empty() && now < pass.began + PASS_INTERVAL_MAX {
                return Ok(());
            }
            *pass = Pass { began: now, next: None, indexes: [(group, Some(applied))].into() };
        }
        let (first, count_max) =
            (pass.next.unwrap_or_default(), PAGE_MAX.min(self.payload_bytes_max() / VIEW_BYTES));
        let (pages, next) = state.border_pages(first, count_max, self.env.clock().wall());
        drop(state);
        pass.next = next;
        let mut calls = Vec::new();
        for (other, views) in pages {
            pass.indexes.entry(other).or_insert(Some(index_of(other)));
            let call = timeout(&self.env, CALL_TIMEOUT, Box::pin(self.exchange(views, other, root)));
            calls.push(async move { (!matches!(call.await, Ok(Some(())))).then_some((other, None)) });
        }
        pass.indexes.extend(join_all(calls).await.into_iter().flatten());
        Ok(())
    }

    async fn exchange(&self, own: BorderViews, other: GroupId, root: &RootGroup) -> Option<()> {
        let request = &BorderPage { receiver: other.0, views: own.to_bytes() };
        let reply = match if other == GroupId::ROOT { root.leader.clone() } else { self.leader_hint(other) } {
            Some(leader) => {
                let call = |client: GroupsClient<E>, deadline| async move {
                    client.exchange_borders(request, deadline).await
                };
                self.ask_any(vec![leader], call, |_| true).await?
            }
            None => self.answer_borders(request).await.ok()?,
        };
        self.log_news(self.led_state(own.group).await.ok()?, decode(&reply).ok()?).await.ok()
    }

    pub(super) async fn answer_borders(&self, request: &BorderPage) -> Result<BorderPage, Status> {
        let (theirs, state) = (decode(request)?, self.led_state(GroupId(request.receiver)).await?);
        let views = state.views_of(theirs.views.keys().copied(), self.env.clock().wall()).to_bytes();
        let reply = BorderPage { receiver: theirs.group.0, views };
        self.log_news(state, theirs).await.map(|()| reply)
    }

    async fn log_news(&self, state: State, mut theirs: BorderViews) -> Result<(), Status> {
        let handle = self.replicas.serving(state.group())?;
        theirs.views.retain(|inode, view| state.is_partial() && state.is_news(theirs.group, *inode, view));
        drop(state);
        if !theirs.views.is_empty() {
            handle.propose(CommandKind::Groups(GroupCommand::Borders(theirs))).await?;
        }
        Ok(())
    }
}
