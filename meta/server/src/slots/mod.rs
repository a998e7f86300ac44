//! The `SlotMoves` service, and the tasks that balance the groups and end interrupted moves.

mod source;
mod target;

use crate::MetaServer;
use futures::channel::oneshot;
use mooseng_core::env::sleep;
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, SLOTS, Slot};
use mooseng_core::plant;
use mooseng_meta_state::command::SlotCommand;
use mooseng_meta_state::slots::{Setbacks, plan_balance, select};
use mooseng_net::convert;
use mooseng_net::proto::slot_moves::{
    GroupSize, MoveSlotsReply, MoveSlotsRequest, SlotBalanceReply, SlotBalanceRequest, SlotMoves,
    SlotTransferReply, SlotTransferRequest,
};
use mooseng_net::rpc::{Call, Code, Status};
use mooseng_net::slot_map::put_line;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How often a server looks for interrupted moves. Released slots are unavailable until their move is resumed.
const RESUME_PAUSE: Duration = Duration::from_millis(100);

pub(super) fn start(server: &Arc<MetaServer>) {
    server.env.spawn("moves watched", resume_moves(server.clone()));
    if let Some(pause) = server.config.balance_pause {
        server.env.spawn("slots balanced", balance(server.clone(), pause));
    }
}

async fn resume_moves(server: Arc<MetaServer>) {
    loop {
        sleep(&server.env, RESUME_PAUSE).await;
        let departing =
            plant!("interrupted-move-never-ends", server.known_groups.slots().departing(), Vec::new());
        for group in departing {
            let resuming = server.clone();
            server.env.spawn("move resumed", async move {
                if let Some(_alone) = resuming.tables(group).moving_slots.try_lock() {
                    // This fails unless the server leads the group. The next round tries again.
                    let _ = resuming.conclude_move(group).await;
                }
            });
        }
    }
}

/// Moves one batch per `pause` out of each overfull group that this server leads.
async fn balance(server: Arc<MetaServer>, pause: Duration) {
    let sizes = || server.known_groups.slots().sizes(server.config.files.overfull_records_min);
    let mut setbacks: BTreeMap<GroupId, Setbacks> = BTreeMap::new();
    loop {
        sleep(&server.env, pause).await;
        for source in sizes().overfull() {
            let is_on = server.known_groups.slots().is_balancing;
            let setbacks = setbacks.entry(source).or_default();
            let is_idle = server.tables(source).moving_slots.try_lock().is_some();
            if is_on
                && is_idle
                && setbacks.is_due()
                && let Some((target, records)) = sizes().smallest(&server.groups())
            {
                let first = setbacks.first_slot();
                let moving = server.move_slots(source, target, move |state, slots_max| {
                    plan_balance(state, records, slots_max, first)
                });
                match Box::pin(moving).await {
                    Ok(_) => setbacks.on_success(),
                    Err(status) if server.leader_of(source) == Some(server.identity.server) => {
                        setbacks.on_failure();
                        let (group, why) = (source.0, status.message);
                        server
                            .env
                            .note(Event::Note(format!("cannot move slots out of group {group}: {why}")));
                    }
                    Err(_) => {}
                }
            }
        }
    }
}

impl MetaServer {
    async fn move_wanted(&self, request: MoveSlotsRequest) -> Result<MoveSlotsReply, Status> {
        let (source, target) = (GroupId(request.source), GroupId(request.target));
        let wanted = request.slots.iter().take(SLOTS.into()).map(|slot| convert::slot("slots", *slot));
        let wanted = wanted.collect::<Result<Vec<Slot>, _>>()?;
        let (_, _, state) = self.confirmed(source).await?;
        let foreign = wanted.iter().filter(|slot| !state.owns_slot(**slot));
        let elsewhere = foreign.map(|slot| put_line(*slot, state.ownership(*slot))).collect();
        drop(state);
        if source == target {
            return Ok(MoveSlotsReply { elsewhere, ..MoveSlotsReply::default() });
        }
        if !self.groups().contains(&target) {
            return Err(Status::new(
                Code::Unavailable,
                format!("group {} is not ready; see `mooseng group ls`", target.0),
            ));
        }
        let reply = self
            .move_slots(source, target, move |state, slots_max| select(state, wanted, slots_max, usize::MAX))
            .await?;
        Ok(MoveSlotsReply { elsewhere, ..reply })
    }
}

#[derive(Clone)]
pub(super) struct SlotMovesService {
    pub(super) server: Arc<MetaServer>,
}

impl SlotMoves for SlotMovesService {
    async fn move_slots(&self, _: Call, request: MoveSlotsRequest) -> Result<MoveSlotsReply, Status> {
        // A caller that gives up must not prolong the pause.
        let (server, (sender, receiver)) = (self.server.clone(), oneshot::channel());
        self.server.env.spawn("slots moved", async move {
            drop(sender.send(Box::pin(server.move_wanted(request)).await))
        });
        receiver.await.unwrap_or_else(|_| Err(Status::not_leader(None)))
    }

    async fn balance(&self, _: Call, request: SlotBalanceRequest) -> Result<SlotBalanceReply, Status> {
        let (handle, _, root) = self.server.confirmed(GroupId::ROOT).await?;
        if let Some(is_on) = request.on {
            handle.propose(SlotCommand::SetBalancing(is_on).into()).await?;
        }
        let sizes = self.server.known_groups.slots().sizes(self.server.config.files.overfull_records_min);
        let groups = (1..=root.last_group().0).map(|group| GroupSize {
            group,
            records: sizes.records.get(&GroupId(group)).map_or(0, |records| *records as u64),
            overfull: sizes.overfull().contains(&GroupId(group)),
        });
        Ok(SlotBalanceReply { on: request.on.unwrap_or(root.is_balancing()), groups: groups.collect() })
    }

    async fn transfer(&self, _: Call, request: SlotTransferRequest) -> Result<SlotTransferReply, Status> {
        Box::pin(self.server.take_transfer(&request)).await
    }
}
