//! Carries differences and claims from a border to the group of its directory, exactly once.
//!
//! ```text
//! the sending group                      the group with the slot
//!   logs a batch for one slot
//!   Delivery, repeated  ---------------> logs it: adds the differences, grants the claims, keeps a receipt
//!   logs the receipt    <--------------- Receipts
//! ```
//!
//! A group has at most one batch for each slot. The receipt belongs to the slot, so it recognizes a repeated batch
//! wherever the slot has moved. Groups in which nothing changes send nothing.

use super::allowance::{Allowance, Purpose};
use super::ceiling::Ceiling;
use super::{Claim, Restrictions, Shortage};
use crate::command::{CommandKind, GroupCommand};
use crate::{Amount, Field, Hierarchy, Quotas, State, fields, hierarchy};
use mooseng_core::id::{GroupId, InodeId, SLOTS, Slot};
use mooseng_core::time::WallTime;
use mooseng_core::{limit, plant, probe};
use mooseng_meta_store::keyed_records;
use std::collections::{BTreeMap, BTreeSet};

/// Max directories in a batch. It bounds the size of a receipt.
const BATCH_DIRECTORIES_MAX: usize = 32;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BorderCommand {
    /// Ages the allowances, and puts up to `count_max` directories into batches. `version` is the root group's.
    Round {
        version: u64,
        count_max: u32,
    },
    /// Continues a round that has left differences unsent.
    Continue {
        count_max: u32,
    },
    /// Puts claims into batches, in exchange for the allowances that do not suffice.
    Claim(Vec<Claim>),
    Deliver {
        delivery: Delivery,
        restrictions: Restrictions,
    },
    Confirm(Receipts),
    /// Lets the root group raise the quota version.
    Announce,
    /// The root group has done so after this entry of the own log.
    Announced {
        index: u64,
    },
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Batch {
    /// The index of the sender's log entry that made it.
    pub(super) number: u64,
    pub(super) differences: BTreeMap<InodeId, Amount>,
    claims: Vec<Claim>,
}

/// The answer to a group's last batch for a slot.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Receipt {
    pub(super) number: u64,
    pub(super) grants: Vec<(Purpose, Allowance)>,
    /// For the batch's other directories below a quota.
    ceilings: BTreeMap<InodeId, Ceiling>,
}

/// Some batches of one group for another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delivery {
    sender: GroupId,
    version: u64,
    batches: BTreeMap<Slot, Batch>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Receipts(BTreeMap<Slot, Receipt>);

fields!(enum BorderCommand {
    1 => Round { version, count_max },
    2 => Continue { count_max },
    3 => Claim(claims),
    4 => Deliver { delivery, restrictions },
    5 => Confirm(receipts),
    6 => Announce,
    7 => Announced { index },
});
fields!(struct Batch { number, differences, claims });
fields!(struct Receipt { number, grants, ceilings });
fields!(struct Delivery { sender, version, batches });
fields!(struct Receipts { 0 });
keyed_records! {
    171 => Batch: Slot,
    172 => Receipt: (InodeId, GroupId),
}

fn receipt_key(slot: Slot, sender: GroupId) -> (InodeId, GroupId) {
    (InodeId::unused_in(slot), sender)
}

impl From<BorderCommand> for CommandKind {
    fn from(command: BorderCommand) -> Self {
        Self::Groups(GroupCommand::Borders(command))
    }
}

impl Delivery {
    /// Does it claim for a directory that none of these claims names?
    pub fn has_claims_besides(&self, claims: &[Claim]) -> bool {
        let directories = BTreeSet::from_iter(claims.iter().map(Claim::directory));
        let mut claims = self.batches.values().flat_map(|batch| &batch.claims);
        claims.any(|own| !directories.contains(&own.directory()))
    }
}

impl Receipts {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The batches of one log entry.
struct NewBatches {
    batches: BTreeMap<Slot, Batch>,
    directories_left: usize,
}

impl NewBatches {
    fn new(directories_left: usize) -> Self {
        Self { batches: BTreeMap::new(), directories_left }
    }

    /// Moves what is unsent for a directory into its batch, if there is space.
    fn add(&mut self, state: &mut State, directory: InodeId) -> Option<&mut Batch> {
        let slot = directory.slot();
        if self.directories_left == 0 || state.quotas.has_batch(slot) {
            return None;
        }
        let batch =
            self.batches.entry(slot).or_insert_with(|| Batch { number: state.applied(), ..Batch::default() });
        if !batch.differences.contains_key(&directory) {
            if batch.differences.len() >= limit!(BATCH_DIRECTORIES_MAX, 1) {
                return None;
            }
            let unsent = state.quotas.unsent.remove(&(slot, directory));
            batch.differences.insert(directory, unsent.map(|unsent| unsent.0).unwrap_or_default());
            self.directories_left -= 1;
        }
        Some(batch)
    }

    fn finish(self, state: &mut State) {
        self.batches.into_iter().for_each(|(slot, batch)| _ = state.quotas.batches.insert(slot, batch));
    }
}

impl Quotas {
    /// Would the totals or a quota be wrong if this group ended now?
    pub fn has_border_work(&self) -> bool {
        self.unpropagated.len() + self.unsent.len() + self.batches.len() + self.allowances.len() > 0
            || self.unannounced_quota().is_some()
    }

    pub fn has_batch(&self, slot: Slot) -> bool {
        self.batches.get(&slot).is_some()
    }

    pub(super) fn awaits_grants(&self) -> bool {
        self.batches.iter().any(|(_, batch)| !batch.claims.is_empty())
    }

    /// The slots for which a batch awaits its receipt.
    pub fn batch_slots(&self) -> impl Iterator<Item = Slot> {
        self.batches.iter().map(|(slot, _)| *slot)
    }

    /// The directories with unsent differences that fit into new batches, from a slot on.
    fn sendable(&self, hierarchy: Hierarchy<'_>, first: Slot) -> impl Iterator<Item = InodeId> {
        let seek = |slot| self.unsent.first_from(&(slot, InodeId::default())).map(|((slot, _), _)| *slot);
        let slots = std::iter::successors(seek(first), move |slot| seek(Slot::new(slot.get() + 1)?));
        slots
            .filter(|slot| !self.has_batch(*slot) && !hierarchy.moves.is_frozen(hierarchy.layout, *slot))
            .flat_map(move |slot| {
                let all = self.unsent.iter_from(&(slot, InodeId::default()));
                let directories =
                    all.map_while(move |((of, directory), _)| (*of == slot).then_some(*directory));
                directories
                    .filter(|directory| !hierarchy.transactions.is_wholly_locked(*directory))
                    .take(BATCH_DIRECTORIES_MAX)
            })
    }

    fn accepts_batch(&self, hierarchy: Hierarchy<'_>, slot: Slot, batch: &Batch, sender: GroupId) -> bool {
        let is_new =
            self.receipts.get(&receipt_key(slot, sender)).is_none_or(|last| last.number < batch.number);
        hierarchy.layout.owns_slot(slot)
            && !hierarchy.moves.is_frozen(hierarchy.layout, slot)
            && plant!("border-batch-counted-twice", is_new, true)
    }

    fn receive(
        &mut self,
        hierarchy: Hierarchy<'_>,
        delivery: &Delivery,
        restrictions: &Restrictions,
        time: WallTime,
    ) -> Vec<Shortage> {
        self.learn_quota_version(delivery.version);
        let mut shortages = Vec::new();
        for (&slot, batch) in &delivery.batches {
            if !self.accepts_batch(hierarchy, slot, batch, delivery.sender) {
                continue;
            }
            probe!("a difference crosses a border");
            for (directory, amount) in &batch.differences {
                self.add_difference(hierarchy, *directory, *amount);
            }
            let mut receipt = Receipt { number: batch.number, ..Receipt::default() };
            for claim in &batch.claims {
                self.learn_of_quotas();
                let granted = self.grant_allowance(hierarchy, *claim, restrictions, time, &mut shortages);
                receipt.grants.extend(granted.map(|allowance| (claim.purpose, allowance)));
            }
            for &directory in batch.differences.keys() {
                let ceiling = self.ceiling(hierarchy, directory, time).unwrap_or_default();
                if !ceiling.is_empty()
                    && receipt.grants.iter().all(|(purpose, _)| purpose.directory != directory)
                {
                    receipt.ceilings.insert(directory, ceiling);
                }
            }
            self.receipts.insert(receipt_key(slot, delivery.sender), receipt);
        }
        shortages
    }

    fn receipt_for(&self, slot: Slot, batch: &Batch, sender: GroupId) -> Option<&Receipt> {
        self.receipts.get(&receipt_key(slot, sender)).filter(|receipt| receipt.number == batch.number)
    }

    /// The receipts for a delivery, as far as they fit into `bytes_max`. The first one always fits.
    pub fn receipts_for(&self, delivery: &Delivery, bytes_max: usize) -> Receipts {
        let mut receipts = Receipts::default();
        let mut bytes = 0;
        for (&slot, batch) in &delivery.batches {
            let Some(receipt) = self.receipt_for(slot, batch, delivery.sender) else { continue };
            bytes += receipt.to_bytes().len() + size_of::<Slot>();
            if bytes <= bytes_max || receipts.is_empty() {
                receipts.0.insert(slot, receipt.clone());
            }
        }
        receipts
    }

    fn confirm(&mut self, hierarchy: Hierarchy<'_>, slot: Slot, receipt: &Receipt) {
        let is_awaited = self.batches.get(&slot).is_some_and(|batch| batch.number == receipt.number);
        if is_awaited && let Some(batch) = self.batches.remove(&slot) {
            batch.differences.keys().for_each(|directory| _ = self.place_use.remove(directory));
        }
        if plant!("quota-allowance-spent-twice", is_awaited, true) {
            for (purpose, allowance) in &receipt.grants {
                self.add_allowance(hierarchy, *purpose, allowance);
            }
            receipt.ceilings.iter().for_each(|(directory, ceiling)| self.update_ceiling(*directory, ceiling));
        }
    }

    /// Adds to a directory what has reached it while it was a border. Rounds skip locked directories, so the attempts
    /// of a rename could otherwise hold back the returned allowances for which it waits.
    pub(super) fn take_back_unsent(&mut self, hierarchy: Hierarchy<'_>, directory: InodeId) {
        let slot = directory.slot();
        // A returned share must not overtake what its allowance has paid for.
        let is_sent = self.batches.get(&slot).is_some_and(|batch| batch.differences.contains_key(&directory));
        if !is_sent
            && !hierarchy.is_border(directory)
            && let Some(unsent) = self.unsent.remove(&(slot, directory))
        {
            self.add_difference(hierarchy, directory, unsent.0);
        }
    }

    /// What has reached a border, but is not in its last ceiling.
    pub(super) fn unconfirmed(&self, border: InodeId) -> Amount {
        let slot = border.slot();
        let unsent = self.unsent.get(&(slot, border)).map(|unsent| unsent.0);
        let sent = self.batches.get(&slot).and_then(|batch| batch.differences.get(&border).copied());
        unsent.unwrap_or_default() + sent.unwrap_or_default()
    }
}

impl State {
    pub(crate) fn apply_border(&mut self, command: &BorderCommand, time: WallTime) {
        match command {
            BorderCommand::Round { version, count_max } => {
                self.quotas.learn_quota_version(*version);
                let renewed = self.age_allowances();
                self.batch_differences(renewed, *count_max as usize);
            }
            BorderCommand::Continue { count_max } => self.batch_differences(Vec::new(), *count_max as usize),
            BorderCommand::Claim(claims) => self.batch_claims(claims),
            BorderCommand::Deliver { delivery, restrictions } => {
                _ = self.quotas.receive(hierarchy!(self), delivery, restrictions, time)
            }
            BorderCommand::Confirm(receipts) => receipts
                .0
                .iter()
                .for_each(|(slot, receipt)| self.quotas.confirm(hierarchy!(self), *slot, receipt)),
            BorderCommand::Announce => self.quotas.outdate_allowances(&self.layout, &self.scalars),
            BorderCommand::Announced { index } => self.quotas.end_announcement(*index),
        }
    }

    /// How many directories a round would visit. `None` if it would change nothing that another group needs.
    pub fn border_round_steps(&self, version: u64) -> Option<usize> {
        let is_single = self.layout.slot_table().is_single();
        let sums = if is_single { Vec::new() } else { self.quotas.pending_sums(hierarchy!(self)) };
        let is_needed = version > self.quotas.version()
            || self.has_sendable_differences()
            || !self.ending_allowances().is_empty()
            || sums.iter().any(|(at, sum)| !sum.is_zero() && !self.layout.owns(*at));
        is_needed.then_some(sums.len())
    }

    pub fn has_sendable_differences(&self) -> bool {
        self.quotas.sendable(hierarchy!(self), Slot::default()).next().is_some()
    }

    fn batch_differences(&mut self, renewed: Vec<InodeId>, count_max: usize) {
        self.quotas.propagate_all(hierarchy!(self));
        // Each entry begins at another slot, so that busy ones cannot starve the rest.
        let first =
            Slot::new((self.applied().wrapping_mul(2_531) % u64::from(SLOTS)) as u16).unwrap_or_default();
        let sendable = |slot| self.quotas.sendable(hierarchy!(self), slot);
        let changed = Vec::from_iter(sendable(first).chain(sendable(Slot::default())).take(count_max));
        let mut batches = NewBatches::new(count_max);
        for directory in changed.into_iter().chain(renewed) {
            batches.add(self, directory);
        }
        batches.finish(self);
    }

    /// Can a claim go into a batch now? A border in this group's own slots ends soon, and needs none.
    pub fn may_claim(&self, claim: &Claim) -> bool {
        !self.quotas.is_satisfied(hierarchy!(self), claim)
            && !self.layout.owns(claim.directory())
            && !self.quotas.has_batch(claim.directory().slot())
    }

    fn batch_claims(&mut self, claims: &[Claim]) {
        let claims = Vec::from_iter(claims.iter().filter(|claim| self.may_claim(claim)));
        claims.iter().for_each(|claim| self.quotas.end_allowance(hierarchy!(self), claim.purpose));
        self.quotas.propagate_all(hierarchy!(self));
        let mut batches = NewBatches::new(claims.len());
        for claim in claims {
            if let Some(batch) = batches.add(self, claim.directory()) {
                batch.claims.push(*claim);
            }
        }
        batches.finish(self);
    }

    /// For each receiving group, the batches of these slots, as far as they fit into `count_max` directories.
    pub fn deliveries(
        &self,
        slots: impl IntoIterator<Item = Slot>,
        count_max: usize,
    ) -> Vec<(GroupId, Delivery)> {
        let mut by_group: BTreeMap<GroupId, (usize, BTreeMap<Slot, Batch>)> = BTreeMap::new();
        for slot in slots {
            let Some(batch) = self.quotas.batches.get(&slot) else { continue };
            let (count, batches) = by_group.entry(self.layout.ownership(slot).group).or_default();
            *count += batch.differences.len();
            if *count <= count_max || batches.is_empty() {
                batches.insert(slot, batch.clone());
            }
        }
        let delivery =
            |batches| Delivery { sender: self.layout.group(), version: self.quotas.version(), batches };
        by_group.into_iter().map(|(group, (_, batches))| (group, delivery(batches))).collect()
    }

    /// Would a delivery change this state?
    pub fn is_news(&self, delivery: &Delivery) -> bool {
        delivery
            .batches
            .iter()
            .any(|(slot, batch)| self.quotas.accepts_batch(hierarchy!(self), *slot, batch, delivery.sender))
    }

    /// What this group lacks to grant all claims of a delivery.
    pub fn shortages_for(
        mut self,
        delivery: &Delivery,
        restrictions: &Restrictions,
        time: WallTime,
    ) -> Vec<Shortage> {
        if delivery.batches.values().all(|batch| batch.claims.is_empty()) {
            return Vec::new();
        }
        self.quotas.receive(hierarchy!(self), delivery, restrictions, time)
    }
}
