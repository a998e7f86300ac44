//! Moves any number of slots, one batch at a time. It may be interrupted and repeated.

use crate::action::Outcome;
use crate::call;
use crate::context::Admin;
use crate::error::{AdminError, Result};
use crate::leader::Leader;
use mooseng_core::env::sleep;
use mooseng_core::id::SLOTS;
use mooseng_machine::RealEnv;
use mooseng_net::proto::slot_moves::{
    MoveSlotsReply, MoveSlotsRequest, SlotBalanceReply, SlotBalanceRequest, SlotMovesClient,
};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use utoipa::ToSchema;

/// Between two batches, clients get this many times the length of the pause.
const REST_FACTOR: u32 = 4;
/// The wait before the groups are asked again for a slot that is between two of them.
const SEARCH_PAUSE: Duration = Duration::from_millis(20);

pub struct Mover {
    env: RealEnv,
    leader: Leader,
    timeout: Duration,
}

#[derive(Default, Serialize, ToSchema)]
pub struct Moved {
    #[serde(rename = "group")]
    target: u64,
    #[serde(rename = "moved")]
    slots: BTreeSet<u32>,
    records: u64,
    pause_us_max: u64,
    /// The slots that cannot move, with the reasons.
    pub staying: Vec<StayingSlot>,
}

impl Mover {
    pub fn new(admin: &Admin) -> Self {
        Self { env: admin.env.clone(), timeout: admin.settings.timeout, leader: admin.leader() }
    }

    pub async fn balance(&mut self, on: Option<bool>) -> Result<SlotBalanceReply> {
        call!(self.leader, SlotMovesClient::balance, SlotBalanceRequest { on })
    }

    async fn ask(&mut self, request: MoveSlotsRequest) -> Result<MoveSlotsReply> {
        call!(self.leader, SlotMovesClient::move_slots, request)
    }

    pub async fn check_group(&mut self, field: &str, group: u64) -> Result<()> {
        if group == 1 || self.balance(None).await?.groups.iter().any(|size| size.group == group) {
            return Ok(());
        }
        Err(AdminError::NotFound(format!(
            "{field}: there is no group {group}; see `mooseng cluster group ls`"
        )))
    }

    /// The slots of a group according to its leader, in order.
    pub async fn slots_of(&mut self, group: u64) -> Result<BTreeSet<u32>> {
        self.check_group("group", group).await?;
        let mut slots = BTreeSet::from_iter(0..u32::from(SLOTS));
        let reply = self
            .ask(MoveSlotsRequest { source: group, target: group, slots: slots.iter().copied().collect() })
            .await?;
        reply.elsewhere.iter().for_each(|line| _ = slots.remove(&line.slot));
        Ok(slots)
    }

    /// An error says how far the move has come.
    pub async fn move_all(&mut self, slots: BTreeSet<u32>, target: u64) -> Result<Moved> {
        self.check_group("to", target).await?;
        let (total, mut moved) = (slots.len(), Moved { target, ..Moved::default() });
        match self.move_batches(slots, &mut moved).await {
            Ok(()) => Ok(moved),
            Err(error) if moved.slots.is_empty() => Err(error),
            Err(error) => Err(AdminError::Other(format!(
                "{error}; at least {} of {total} slots have moved; continue with `mooseng cluster slot move --to {target}`",
                moved.slots.len()
            ))),
        }
    }

    /// Asks the target first, and then follows each slot to the owner that the last group has named.
    async fn move_batches(&mut self, slots: BTreeSet<u32>, moved: &mut Moved) -> Result<()> {
        let target = moved.target;
        let mut owners: BTreeMap<u32, u64> = slots.into_iter().map(|slot| (slot, target)).collect();
        let mut progress_at = self.env.clock().now();
        let mut foreign = BTreeSet::new();
        while let Some((&first, &source)) = owners.first_key_value() {
            let slots = owners.iter().filter(|(_, owner)| **owner == source).map(|(slot, _)| *slot).collect();
            let (reply, before) = (self.ask(MoveSlotsRequest { source, target, slots }).await?, owners.len());
            for line in reply.elsewhere {
                owners.insert(line.slot, line.owner.map_or(target, |owner| owner.group));
                foreign.insert(line.slot);
            }
            // A slot may have arrived through an attempt whose reply was lost.
            let arrived = owners.extract_if(.., |_, owner| source == target && *owner == target);
            moved.slots.extend(
                arrived.map(|(slot, _)| slot).filter(|slot| foreign.contains(slot)).chain(reply.moved),
            );
            for staying in reply.staying {
                owners.remove(&staying.slot);
                moved.staying.push(StayingSlot { slot: staying.slot, reason: staying.reason });
            }
            moved.staying.sort_by_key(|staying| staying.slot);
            (moved.records, moved.pause_us_max) =
                (moved.records + reply.records, moved.pause_us_max.max(reply.pause_us));
            owners.retain(|slot, _| !moved.slots.contains(slot));
            if owners.len() < before {
                progress_at = self.env.clock().now();
                sleep(&self.env, Duration::from_micros(reply.pause_us) * REST_FACTOR).await;
            } else if self.env.clock().now() < progress_at + self.timeout * 2 {
                sleep(&self.env, SEARCH_PAUSE).await;
            } else {
                return Err(AdminError::Unanswered(format!(
                    "slot {first} is still between two groups; see `mooseng cluster group ls`"
                )));
            }
        }
        Ok(())
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct StayingSlot {
    slot: u32,
    pub reason: String,
}

impl Moved {
    /// Fails if a slot has stayed.
    pub fn outcome(self) -> Outcome<Self> {
        let Self { target, slots, staying, .. } = &self;
        let pause_ms = self.pause_us_max.div_ceil(1_000);
        let mut lines = vec![match slots.len() {
            0 if staying.is_empty() => format!("group {target} already has these slots"),
            0 => format!("moved no slot to group {target}"),
            1 => format!("moved 1 slot to group {target}; changes paused for {pause_ms} ms"),
            count => format!("moved {count} slots to group {target}; the longest pause was {pause_ms} ms"),
        }];
        lines.extend(
            staying.iter().map(|StayingSlot { slot, reason }| format!("slot {slot} stays: {reason}")),
        );
        let problem = (!staying.is_empty()).then(|| format!("{} of the slots cannot move", staying.len()));
        Outcome::new(self, lines).failing(1, problem)
    }
}
