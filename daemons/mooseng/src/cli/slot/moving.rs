//! Moves any number of slots, one batch at a time. It may be interrupted and repeated.

use crate::cli::client::ClientSettings;
use crate::cli::failure::CliError;
use crate::cli::leader::Leader;
use crate::cli::output::print_line;
use mooseng_core::env::sleep;
use mooseng_core::id::SLOTS;
use mooseng_machine::RealEnv;
use mooseng_net::proto::slot_moves::{
    MoveSlotsReply, MoveSlotsRequest, SlotBalanceReply, SlotBalanceRequest, SlotMovesClient,
};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Between two batches, clients get this many times the length of the pause.
const REST_FACTOR: u32 = 4;
/// The wait before the groups are asked again for a slot that is between two of them.
const SEARCH_PAUSE: Duration = Duration::from_millis(20);

pub(in crate::cli) struct Mover {
    env: RealEnv,
    leader: Leader,
    timeout: Duration,
}

#[derive(Default)]
pub(in crate::cli) struct Moved {
    target: u64,
    slots: BTreeSet<u32>,
    records: u64,
    pause_us_max: u64,
    /// The slots that cannot move, with the reasons.
    pub(in crate::cli) staying: BTreeMap<u32, String>,
}

impl Mover {
    pub(in crate::cli) fn new(env: &RealEnv, settings: ClientSettings) -> Self {
        Self { env: env.clone(), timeout: settings.timeout, leader: Leader::new(env, settings) }
    }

    pub(in crate::cli) async fn balance(&mut self, on: Option<bool>) -> Result<SlotBalanceReply, CliError> {
        let request = SlotBalanceRequest { on };
        self.leader
            .call(async |admin, end| {
                SlotMovesClient::new(admin.channel().clone()).balance(&request, end).await
            })
            .await
    }

    async fn ask(&mut self, request: MoveSlotsRequest) -> Result<MoveSlotsReply, CliError> {
        self.leader
            .call(async |admin, end| {
                SlotMovesClient::new(admin.channel().clone()).move_slots(&request, end).await
            })
            .await
    }

    pub(in crate::cli) async fn check_group(&mut self, field: &str, group: u64) -> Result<(), CliError> {
        if group == 1 || self.balance(None).await?.groups.iter().any(|size| size.group == group) {
            return Ok(());
        }
        Err(CliError::Other(format!("{field}: there is no group {group}; see `mooseng cluster group ls`")))
    }

    /// The slots of a group according to its leader, in order.
    pub(in crate::cli) async fn slots_of(&mut self, group: u64) -> Result<BTreeSet<u32>, CliError> {
        self.check_group("group", group).await?;
        let mut slots = BTreeSet::from_iter(0..u32::from(SLOTS));
        let reply = self
            .ask(MoveSlotsRequest { source: group, target: group, slots: slots.iter().copied().collect() })
            .await?;
        reply.elsewhere.iter().for_each(|line| _ = slots.remove(&line.slot));
        Ok(slots)
    }

    /// An error says how far the move has come.
    pub(in crate::cli) async fn move_all(
        &mut self,
        slots: BTreeSet<u32>,
        target: u64,
    ) -> Result<Moved, CliError> {
        self.check_group("to", target).await?;
        let (total, mut moved) = (slots.len(), Moved { target, ..Moved::default() });
        match self.move_batches(slots, &mut moved).await {
            Ok(()) => Ok(moved),
            Err(error) if moved.slots.is_empty() => Err(error),
            Err(error) => Err(CliError::Other(format!(
                "{error}; at least {} of {total} slots have moved; continue with `mooseng cluster slot move --to {target}`",
                moved.slots.len()
            ))),
        }
    }

    /// Asks the target first, and then follows each slot to the owner that the last group has named.
    async fn move_batches(&mut self, slots: BTreeSet<u32>, moved: &mut Moved) -> Result<(), CliError> {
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
            moved.staying.extend(reply.staying.into_iter().map(|staying| (staying.slot, staying.reason)));
            (moved.records, moved.pause_us_max) =
                (moved.records + reply.records, moved.pause_us_max.max(reply.pause_us));
            owners.retain(|slot, _| !moved.slots.contains(slot) && !moved.staying.contains_key(slot));
            if owners.len() < before {
                progress_at = self.env.clock().now();
                sleep(&self.env, Duration::from_micros(reply.pause_us) * REST_FACTOR).await;
            } else if self.env.clock().now() < progress_at + self.timeout * 2 {
                sleep(&self.env, SEARCH_PAUSE).await;
            } else {
                return Err(CliError::Other(format!(
                    "slot {first} is still between two groups; see `mooseng cluster group ls`"
                )));
            }
        }
        Ok(())
    }
}

impl Moved {
    fn print(&self, is_json: bool) -> Result<(), CliError> {
        let Self { target, slots, records, pause_us_max, staying } = self;
        if is_json {
            let staying: Value =
                staying.iter().map(|(slot, reason)| json!({ "slot": slot, "reason": reason })).collect();
            return print_line(json!({
                "group": target, "moved": slots, "records": records, "pause_us_max": pause_us_max, "staying": staying,
            }));
        }
        let pause_ms = pause_us_max.div_ceil(1_000);
        match slots.len() {
            0 if staying.is_empty() => print_line(format_args!("group {target} already has these slots"))?,
            0 => print_line(format_args!("moved no slot to group {target}"))?,
            1 => {
                print_line(format_args!("moved 1 slot to group {target}; changes paused for {pause_ms} ms"))?
            }
            count => print_line(format_args!(
                "moved {count} slots to group {target}; the longest pause was {pause_ms} ms"
            ))?,
        }
        staying.iter().try_for_each(|(slot, reason)| print_line(format_args!("slot {slot} stays: {reason}")))
    }

    /// Prints the result, and fails if a slot has stayed.
    pub(in crate::cli) fn report(&self, is_json: bool) -> Result<(), CliError> {
        self.print(is_json)?;
        match self.staying.len() {
            0 => Ok(()),
            count => Err(CliError::Other(format!("{count} of the slots cannot move"))),
        }
    }
}
