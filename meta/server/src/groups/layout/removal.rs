//! Takes groups through the stages of their [`Removal`]. The root group's leader does, and any later one goes on.

use super::{LayoutService, no_such_group};
use crate::Result;
use crate::groups::{Leader, Question, Share, question};
use mooseng_core::env::sleep;
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, SessionId};
use mooseng_core::plant;
use mooseng_meta_maintenance::group_balance::BalanceStep;
use mooseng_meta_state::command::{CommandKind, GroupCommand};
use mooseng_meta_state::{LayoutCommand, Removal, State};
use mooseng_net::proto::groups::RemoveGroupReply;
use mooseng_net::rpc::Status;
use mooseng_net::slot_map::listed_slots;
use std::collections::BTreeMap;
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(500);
/// The further pause after a failed move, which may have held up clients.
const RETRY_PAUSE: Duration = Duration::from_secs(3);
/// Max awaited sessions in a reply.
const LISTED_MAX: usize = 8;

pub(super) async fn continue_removals(layout: LayoutService) {
    let mut failures = BTreeMap::<GroupId, usize>::new();
    loop {
        sleep(&layout.env, PAUSE).await;
        let mut unfinished = layout.known_groups.removals.lock().clone();
        unfinished.retain(|_, removal| *removal != Removal::Removed);
        failures.retain(|group, _| unfinished.contains_key(group));
        if unfinished.is_empty() {
            layout.groups_left.lock().clear();
        }
        for group in unfinished.into_keys() {
            // The next round repeats what has failed.
            let _ = Box::pin(layout.continue_removal(group, failures.entry(group).or_default())).await;
        }
    }
}

impl LayoutService {
    /// Records that a session has left this many closed groups. Returns whether those are all.
    pub(crate) fn note_groups_left(&self, session: SessionId, count: u64) -> bool {
        if count > 0 {
            self.groups_left.lock().insert(session, count);
        }
        count >= self.known_groups.closed().len() as u64
    }

    /// The sessions that may still need a reply from a closed group. Groups close in the order of one log, so a count
    /// names them.
    fn awaited_sessions(&self, root: &State, group: GroupId) -> Vec<u64> {
        let closed =
            root.layout.removals().filter(|(_, removal)| *removal != Removal::Leaving).count() as u64;
        let left = self.groups_left.lock();
        let awaited = root.sessions_of_closed(group).filter(|session| left.get(session) < Some(&closed));
        awaited.take(LISTED_MAX).map(|session| session.0).collect()
    }

    /// Begins to remove a group, or reports how far that has come.
    pub(super) async fn remove_group(&self, group: GroupId) -> Result<RemoveGroupReply> {
        let (_, _, root) = self.confirmed(GroupId::ROOT).await?;
        if group == GroupId::ROOT {
            return Err(Status::invalid("group: every cluster has group 1; name another one"));
        }
        if !(GroupId::ROOT..=root.layout.last_group()).contains(&group) {
            return Err(no_such_group(group));
        }
        if root.layout.removal(group).is_none() {
            self.advance_removal(group, None, "is being removed").await?;
        }
        Ok(RemoveGroupReply {
            removed: root.layout.is_removed(group),
            slots: root.layout.slot_table().slots_of(group).count() as u32,
            awaited_sessions: self.awaited_sessions(&root, group),
        })
    }

    async fn advance_removal(&self, group: GroupId, from: Option<Removal>, news: &str) -> Result<()> {
        self.commit_layout(LayoutCommand::AdvanceRemoval { group, from }.into()).await?;
        self.env.note(Event::Info(format!("group {} {news}", group.0)));
        Ok(())
    }

    /// `failures` counts the group's orders that have failed in a row.
    async fn continue_removal(&self, group: GroupId, failures: &mut usize) -> Result<()> {
        let (_, view, root) = self.leading().await?;
        let stage = root.layout.removal(group);
        match stage {
            Some(Removal::Leaving) => {
                let reply = self.ask(group, Close).await?;
                // Clients get the root group's table. No other group may then redirect them to the closed one.
                let is_known = |(known, epoch): (u64, &u64)| known >= *epoch;
                if !reply.value.is_empty() && epochs(&root).zip(&reply.value).all(is_known) {
                    return self
                        .advance_removal(group, stage, "is empty, and waits for its clients to leave")
                        .await;
                }
                let weight = self.weight_of(group, &root).unwrap_or_default();
                let order =
                    self.weigh_cluster(&view, &root).evacuation(weight, *failures, &self.config.balance);
                // While this copy exists, a move would keep the slots in memory twice.
                drop(root);
                if !reply.slots.is_empty()
                    && let Some(order) = order
                {
                    if self.take_step(BalanceStep::Give { source: group, order }).await {
                        *failures = 0;
                    } else {
                        *failures += 1;
                        sleep(&self.env, RETRY_PAUSE).await;
                    }
                }
            }
            Some(Removal::Closed { .. }) => {
                self.groups_left.lock().retain(|session, _| root.sessions.contains(*session));
                let is_unused = || self.awaited_sessions(&root, group).is_empty();
                if plant!("group-removed-before-its-clients-leave", is_unused(), true) {
                    self.advance_removal(group, stage, "is removed").await?;
                }
            }
            Some(Removal::Removed) | None => {}
        }
        Ok(())
    }
}

question!(51 => Close -> Share<Vec<u64>>);

/// Closes a group that has nothing left. Returns its epoch of each slot, or none while it is open.
impl Question for Close {
    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        leader.refuse_root()?;
        let mut share = leader.share(Vec::new());
        let Leader { handle, mut state, .. } = leader;
        if !state.layout.is_closed() && state.may_close() {
            handle.propose(CommandKind::Groups(GroupCommand::Close)).await?;
            state = handle.copy().await?.1;
        }
        if state.layout.is_closed() {
            share.value.extend(epochs(&state));
        }
        Ok(share)
    }
}

fn epochs(state: &State) -> impl Iterator<Item = u64> {
    listed_slots(state.layout.slot_table()).map(|slot| state.layout.ownership(slot).epoch)
}
