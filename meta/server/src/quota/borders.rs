//! Exchanges the totals and limits of border inodes between the leaders, a page at a time.

use crate::MetaServer;
use crate::groups::CALL_TIMEOUT;
use futures::future::{join, join_all};
use mooseng_core::env::{Address, sleep, timeout};
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::time::Instant;
use mooseng_meta_state::command::{CommandKind, GroupCommand};
use mooseng_meta_state::{BorderViews, Field, Growth, State};
use mooseng_net::proto::groups::{BorderPage, GroupsClient};
use mooseng_net::rpc::{Code, Status};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(250);
/// Max inodes of one group in a round, and an upper bound on the size of a view.
const PAGE_MAX: usize = 2_048;
const VIEW_BYTES: usize = 450;
/// A grant is recalled after this long. A group that still needs it claims another.
const GRANT_LIFETIME: Duration = Duration::from_secs(1);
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

/// The group's log index at each of the last rounds.
#[derive(Default)]
struct RecentIndexes(VecDeque<(Instant, u64)>);

impl RecentIndexes {
    /// Returns the index up to which grants are overdue, if another round is old enough.
    fn add(&mut self, now: Instant, index: u64) -> Option<u64> {
        self.0.push_back((now, index));
        let old = self.0.partition_point(|(at, _)| *at + GRANT_LIFETIME <= now);
        self.0.drain(..old).next_back().map(|(_, index)| index)
    }
}

/// What a server's replica of the root group shows of it. The other groups send reports instead.
pub(super) struct RootGroup {
    applied: u64,
    leader: Option<Address>,
}

pub(crate) async fn run(server: Arc<MetaServer>) {
    let mut passes: BTreeMap<GroupId, (Pass, RecentIndexes)> = BTreeMap::new();
    for round in 0.. {
        sleep(&server.env, PAUSE).await;
        server.relieve_abandoned().await;
        let Some(root) = &server.root_group().await else { continue };
        let (server, mut steps) = (&server, Vec::new());
        for group in server.due_groups(round).into_iter().chain([GroupId::ROOT]) {
            let (mut pass, mut recent) = passes.remove(&group).unwrap_or_default();
            steps.push(async move {
                let state = server.led_state(group).await.ok()?;
                let overdue = recent.add(server.env.clock().now(), state.applied());
                let recalls =
                    state.recalls(overdue.unwrap_or(0), server.page_max(), server.env.clock().wall());
                let recalls =
                    join_all(recalls.into_iter().map(|(other, page)| server.exchange(page, other, root)));
                join(recalls, server.continue_pass(state, &mut pass, root)).await;
                Some((group, (pass, recent)))
            });
        }
        passes.extend(join_all(steps).await.into_iter().flatten());
    }
}

fn decode(page: &BorderPage) -> Result<BorderViews, Status> {
    let views = BorderViews::from_bytes(&page.views)
        .ok()
        .filter(|page| page.views.len().max(page.steps.len()) <= PAGE_MAX);
    views.ok_or_else(|| Status::new(Code::Invalid, "views: malformed, or too many"))
}

impl MetaServer {
    pub(super) async fn root_group(&self) -> Option<RootGroup> {
        let (view, _) = self.copy_root().await?;
        Some(RootGroup { applied: view.applied, leader: view.leader.and_then(|(_, address)| address) })
    }

    fn page_max(&self) -> usize {
        PAGE_MAX.min(self.payload_bytes_max() / VIEW_BYTES)
    }

    pub(super) async fn led_state(&self, group: GroupId) -> Result<State, Status> {
        Ok(self.leading_group(group, self.replicas.serving(group)?).await?.2)
    }

    async fn continue_pass(self: &Arc<Self>, state: State, pass: &mut Pass, root: &RootGroup) {
        let (group, applied, now) = (state.group(), state.applied(), self.env.clock().now());
        let index_of = |other: GroupId| match other {
            _ if other == group => applied,
            GroupId::ROOT => root.applied,
            _ => self.known_groups.reports().survey(other).map_or(0, |survey| survey.last_index),
        };
        if pass.next.is_none() {
            let is_current = pass.indexes.iter().all(|(other, index)| *index == Some(index_of(*other)));
            if is_current && !pass.indexes.is_empty() && now < pass.began + PASS_INTERVAL_MAX {
                return;
            }
            *pass = Pass { began: now, next: None, indexes: [(group, Some(applied))].into() };
        }
        let (first, count_max) = (pass.next.unwrap_or_default(), self.page_max());
        let (pages, next) = state.border_pages(first, count_max, self.env.clock().wall());
        drop(state);
        pass.next = next;
        let mut calls = Vec::new();
        for (other, views) in pages {
            pass.indexes.entry(other).or_insert(Some(index_of(other)));
            calls.push(async move { (!self.exchange(views, other, root).await).then_some((other, None)) });
        }
        pass.indexes.extend(join_all(calls).await.into_iter().flatten());
    }

    /// Returns whether both groups have logged their news.
    pub(super) async fn exchange(
        self: &Arc<Self>,
        own: BorderViews,
        other: GroupId,
        root: &RootGroup,
    ) -> bool {
        matches!(
            timeout(&self.env, CALL_TIMEOUT, Box::pin(self.try_exchange(own, other, root))).await,
            Ok(Some(()))
        )
    }

    async fn try_exchange(
        self: &Arc<Self>,
        own: BorderViews,
        other: GroupId,
        root: &RootGroup,
    ) -> Option<()> {
        let request = &BorderPage { receiver: other.0, views: own.to_bytes() };
        let reply = match if other == GroupId::ROOT { root.leader.clone() } else { self.leader_hint(other) } {
            Some(leader) => {
                let call = |client: GroupsClient, deadline| async move {
                    client.exchange_borders(request, deadline).await
                };
                self.ask_any(vec![leader], call, |_| true).await?
            }
            None => self.answer_borders(request).await.ok()?,
        };
        self.adopt(own.group, &mut decode(&reply).ok()?).await.ok().map(drop)
    }

    pub(crate) async fn answer_borders(self: &Arc<Self>, request: &BorderPage) -> Result<BorderPage, Status> {
        let (mut theirs, group) = (decode(request)?, GroupId(request.receiver));
        let (mut state, waiting) = self.adopt(group, &mut theirs).await?;
        // A page has at most one claim. This group may have to claim more itself.
        if let Some(&growth) = waiting.first() {
            drop(state);
            self.await_allowance(group, growth, self.env.clock().now()).await?;
            (state, _) = self.adopt(group, &mut theirs).await?;
        }
        Ok(BorderPage {
            receiver: theirs.group.0,
            views: state.reply_to(&theirs, self.env.clock().wall()).to_bytes(),
        })
    }

    /// Logs what is new in another group's page. Returns the state after that, and the claims that must wait.
    async fn adopt(&self, group: GroupId, theirs: &mut BorderViews) -> Result<(State, Vec<Growth>), Status> {
        let mut state = self.led_state(group).await?;
        theirs.scarce = self.tables(group).claims().scarce(self.env.clock().now());
        let (news, waiting) = state.clone().news_in(theirs, self.env.clock().wall());
        if let Some(news) = news {
            drop(state);
            self.replicas.serving(group)?.propose(CommandKind::Groups(GroupCommand::Borders(news))).await?;
            state = self.led_state(group).await?;
        }
        Ok((state, waiting))
    }
}
