//! Carries the caps of users and groups between the leaders, and answers the operator's calls about them.

use super::Quotas;
use crate::Result;
use crate::groups::{Leader, Leadership, Question, question};
use futures::future::join_all;
use mooseng_core::env::sleep;
use mooseng_core::id::GroupId;
use mooseng_core::namespace::{QuotaLimits, Refusal};
use mooseng_core::owner::{OWNER_QUOTAS_MAX, Owner, OwnerReport, OwnerUse};
use mooseng_meta_maintenance::owner_caps::{CapPlanner, join_pages};
use mooseng_meta_state::State;
use mooseng_meta_state::command::Reply;
use mooseng_meta_state::owner_quota::{CapReport, CapUpdate, OwnerCommand, OwnerPage, ReportId};
use mooseng_net::proto::admin::ListOwnersReply;
use mooseng_net::rpc::{Code, Status};
use std::time::Duration;

/// The pause between two rounds, and the one while work is waiting.
const PAUSE: Duration = Duration::from_millis(250);
const BUSY_PAUSE: Duration = Duration::from_millis(50);
/// How often even small errors of caps are corrected. That takes a log entry in each group.
const CORRECTION_PERIOD: Duration = Duration::from_secs(30);
/// Max owners in a message.
const OWNERS_MAX: usize = 2_048;
/// For how long a listing is repeated while slots are between two groups.
const LIST_WAIT_MAX: Duration = Duration::from_millis(400);

pub(super) async fn run(quotas: Quotas) {
    loop {
        quotas.update_caps().await;
        sleep(&quotas.env, PAUSE).await;
    }
}

impl Quotas {
    /// Runs rounds until this server no longer leads the root group.
    async fn update_caps(&self) {
        let mut planner = CapPlanner::default();
        let mut corrected_at = self.now();
        while let Ok(groups) = self.led_state(GroupId::ROOT).await.map(|root| groups_of(&root)) {
            let mut calls = Vec::new();
            for group in &groups {
                let (known, updates) = planner.take_request(*group);
                calls.push(self.call_leader(*group, ExchangeCaps { known, updates }));
            }
            let reports = join_all(calls).await;
            if self.now() >= corrected_at + CORRECTION_PERIOD {
                corrected_at = self.now();
                planner.correct_all();
            }
            let reports = groups.into_iter().zip(reports).collect();
            let is_busy = planner.end_round(reports, self.wall(), self.page_max());
            sleep(&self.env, if is_busy { BUSY_PAUSE } else { PAUSE }).await;
        }
    }

    pub(crate) async fn set_owner_quota(&self, owner: Owner, limits: QuotaLimits) -> Result<()> {
        let line = match self.group()?.propose(OwnerCommand::SetQuota { owner, limits }.into()).await?.0 {
            Reply::Done => return Ok(()),
            Reply::Refused(Refusal::Invalid) => {
                "a soft limit is above its hard limit; change one of them".to_owned()
            }
            Reply::Refused(Refusal::NoSpace) => {
                format!("{OWNER_QUOTAS_MAX} users and groups have a quota already; remove one")
            }
            other => return Err(Status::new(Code::Internal, format!("unexpected result {other:?}"))),
        };
        Err(Status::invalid(format!("{owner}: {line}")))
    }

    /// Answers without silent groups, so that the operator can still see and change the limits.
    pub(crate) async fn list_owners(&self, first: Owner) -> Result<ListOwnersReply> {
        let end = self.now() + LIST_WAIT_MAX;
        loop {
            let (_, _, root) = self.confirmed(GroupId::ROOT).await?;
            let mut others = groups_of(&root);
            others.retain(|group| *group != GroupId::ROOT);
            let calls =
                Vec::from_iter(others.into_iter().map(|group| self.call_leader(group, ListOwners { first })));
            let mut pages = join_all(calls).await;
            pages.insert(0, Some(root.owner_page(first, OWNERS_MAX)));
            let (owners, is_whole) = join_pages(pages.into_iter().flatten(), OWNERS_MAX);
            if is_whole || self.now() >= end {
                return Ok(ListOwnersReply { is_partial: !is_whole, ..listing(&root, owners) });
            }
            sleep(&self.env, BUSY_PAUSE).await;
        }
    }
}

fn groups_of(root: &State) -> Vec<GroupId> {
    root.layout.ready_groups().collect()
}

fn listing(root: &State, mut owners: Vec<(Owner, OwnerUse)>) -> ListOwnersReply {
    let mut reply = ListOwnersReply::default();
    if owners.len() == OWNERS_MAX {
        reply.next = owners.pop().map(|(owner, _)| owner.into());
    }
    for (owner, OwnerUse { bytes, inodes }) in owners {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        let quota = root.owner_quotas.cap(owner).map(|cap| cap.quota);
        reply.owners.push((&OwnerReport { owner, bytes, inodes, quota }).into());
    }
    reply
}

question!(73 => ExchangeCaps { known: ReportId, updates: Vec<CapUpdate> } -> CapReport);

/// Logs these caps, and reports what has changed since `known`. Without updates, it wakes no quiescent group.
impl Question for ExchangeCaps {
    const LEADERSHIP: Leadership = Leadership::Assumed;

    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        let Leader { leaders, group, handle, mut view, mut state } = leader;
        if !self.updates.is_empty() {
            handle.propose(OwnerCommand::UpdateCaps(self.updates).into()).await?;
            (_, view, state) = leaders.leading_group(group, handle).await?;
        }
        Ok(leaders.tables(group).cap_reporter.lock().report(&state, view.answer.term, self.known, OWNERS_MAX))
    }
}

question!(74 => ListOwners { first: Owner } -> OwnerPage);

/// A page of the owners, with what they use in this group.
impl Question for ListOwners {
    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        Ok(leader.state.owner_page(self.first, OWNERS_MAX))
    }
}
