//! The `SlotMoves` service, the moves for the balancer, and the task that ends interrupted moves.

mod source;
mod target;

use crate::Result;
use crate::groups::{Leader, Leaders, Proto, Question, question};
use crate::sessions::Sessions;
use futures::channel::oneshot;
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::{GroupId, SLOTS_WITH_VOLUMES, Slot};
use mooseng_core::plant;
use mooseng_meta_maintenance::group_balance::choose_slots;
use mooseng_meta_state::State;
use mooseng_meta_state::command::SlotCommand;
use mooseng_meta_state::slots::select;
use mooseng_net::convert;
use mooseng_net::proto::groups::{GiveSlots, GroupWeight};
use mooseng_net::proto::slot_moves::{
    GroupSize, MoveSlotsReply, MoveSlotsRequest, SlotBalanceReply, SlotBalanceRequest, SlotMoves,
    SlotTransferReply, SlotTransferRequest,
};
use mooseng_net::rpc::{Call, Status};
use mooseng_net::slot_map::put_line;
use std::sync::Arc;
use std::time::Duration;

/// How often a server looks for interrupted moves. Released slots are unavailable until their move is resumed.
const RESUME_PAUSE: Duration = Duration::from_millis(100);
/// An order of the balancer begins no further batch after this long, because the weights change.
const ORDER_TIME_MAX: Duration = Duration::from_secs(15);
/// Between two batches, clients get this many times the length of the pause.
const REST_FACTOR: u32 = 4;

pub(super) async fn resume_moves(moves: SlotMovesService) {
    loop {
        sleep(&moves.env, RESUME_PAUSE).await;
        let departing =
            plant!("interrupted-move-never-ends", moves.known_groups.slots.lock().departing(), Vec::new());
        for group in departing {
            let resuming = moves.clone();
            moves.env.spawn("move resumed", async move {
                if let Some(_alone) = resuming.tables(group).moving_slots.try_lock() {
                    // This fails unless the server leads the group. The next round tries again.
                    let _ = resuming.conclude_move(group).await;
                }
            });
        }
    }
}

/// Runs moves in a task of their own. A caller that gives up must not prolong their pause.
async fn detached<T: Send + 'static>(
    env: &Env,
    moves: impl Future<Output = Result<T>> + Send + 'static,
) -> Result<T> {
    let (sender, receiver) = oneshot::channel();
    env.spawn("slots moved", async move { drop(sender.send(moves.await)) });
    receiver.await.unwrap_or_else(|_| Err(Status::not_leader(None)))
}

question!(90 => Give { order: Proto<GiveSlots> } -> u32);

/// Carries out an order of the balancer. Returns the number of slots that have moved.
impl Question for Give {
    const TIMEOUT: Duration = Duration::from_secs(60);

    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        let Leader { leaders, state, .. } = leader;
        let sessions = Sessions { leaders: leaders.clone() };
        let mover = SlotMovesService { leaders: leaders.clone(), sessions };
        detached(&leaders.env, async move { Box::pin(mover.give_slots(state, self.order.0)).await }).await
    }
}

impl SlotMovesService {
    async fn give_slots(&self, state: State, order: GiveSlots) -> Result<u32> {
        let source = state.layout.group();
        let weigh = |slot| {
            (
                slot,
                GroupWeight {
                    memory: state.lasting_memory(Some(slot)),
                    load: self.slot_loads.lock().of(slot),
                },
            )
        };
        let mut chosen = choose_slots(state.owned_slots().map(weigh).collect(), &order);
        drop(state);
        let target = GroupId(order.target);
        let end = self.now() + ORDER_TIME_MAX;
        let is_wanted =
            || self.known_groups.removal(source).is_some() || self.known_groups.slots.lock().is_balancing;
        let mut moved = 0;
        while !chosen.is_empty() && self.now() < end && is_wanted() && self.groups().contains(&target) {
            let wanted = chosen.clone();
            let batch =
                self.move_slots(source, target, move |state, slots_max| select(state, wanted, slots_max));
            // Only this code brings the reason to the root group's leader.
            let reply = batch.await.map_err(|status| Status::invalid(status.message))?;
            if reply.moved.is_empty() {
                break;
            }
            moved += reply.moved.len() as u32;
            chosen.retain(|slot| reply.moved.binary_search(&slot.get().into()).is_err());
            sleep(&self.env, Duration::from_micros(reply.pause_us) * REST_FACTOR).await;
        }
        Ok(moved)
    }

    async fn move_wanted(&self, request: MoveSlotsRequest) -> Result<MoveSlotsReply> {
        let (source, target) = (GroupId(request.source), GroupId(request.target));
        let wanted =
            request.slots.iter().take(SLOTS_WITH_VOLUMES.into()).map(|slot| convert::slot("slots", *slot));
        let wanted = wanted.collect::<Result<Vec<Slot>, _>>()?;
        if self.known_groups.is_removed(source) {
            let known = self.known_groups.slots.lock();
            let elsewhere = wanted.iter().map(|slot| put_line(*slot, known.table.line(*slot))).collect();
            return Ok(MoveSlotsReply { elsewhere, ..MoveSlotsReply::default() });
        }
        let (_, _, state) = self.confirmed(source).await?;
        let foreign = wanted.iter().filter(|slot| !state.layout.owns_slot(**slot));
        let elsewhere = foreign.map(|slot| put_line(*slot, state.layout.ownership(*slot))).collect();
        drop(state);
        if source == target {
            return Ok(MoveSlotsReply { elsewhere, ..MoveSlotsReply::default() });
        }
        if self.known_groups.removal(target).is_some() {
            return Err(target::is_leaving(target));
        }
        if !self.groups().contains(&target) {
            return Err(Status::unavailable(format!(
                "group {} is not ready; see `mooseng cluster group ls`",
                target.0
            )));
        }
        let reply =
            self.move_slots(source, target, move |state, slots_max| select(state, wanted, slots_max)).await?;
        Ok(MoveSlotsReply { elsewhere, ..reply })
    }
}

#[derive(Clone)]
pub(crate) struct SlotMovesService {
    pub(crate) leaders: Arc<Leaders>,
    pub(crate) sessions: Sessions,
}

impl SlotMoves for SlotMovesService {
    async fn move_slots(&self, _: Call, request: MoveSlotsRequest) -> Result<MoveSlotsReply> {
        let mover = self.clone();
        detached(&self.env, async move { Box::pin(mover.move_wanted(request)).await }).await
    }

    async fn balance(&self, _: Call, request: SlotBalanceRequest) -> Result<SlotBalanceReply> {
        let (handle, _, root) = self.confirmed(GroupId::ROOT).await?;
        if let Some(is_on) = request.on {
            handle.propose(SlotCommand::SetBalancing(is_on).into()).await?;
        }
        let groups = root.layout.groups().map(|group| {
            let GroupWeight { memory, load } = self.weight_of(group, &root).unwrap_or_default();
            GroupSize { group: group.0, memory_bytes: memory, load }
        });
        Ok(SlotBalanceReply { on: request.on.unwrap_or(root.moves.is_balancing()), groups: groups.collect() })
    }

    async fn transfer(&self, _: Call, request: SlotTransferRequest) -> Result<SlotTransferReply> {
        self.check_generation(request.generation)?;
        Box::pin(self.take_transfer(&request)).await
    }
}
