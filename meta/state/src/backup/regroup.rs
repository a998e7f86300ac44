//! Builds the groups of a new generation from copies of the old ones, for a restore or a recovery. Pure.
//!
//! 1. The newest copy of each group decides its transactions and slot moves.
//! 2. Each slot comes from the copy that owns it at the highest epoch, and goes to one of the new groups.
//! 3. Copies of different age may contradict each other, so names, links, totals and loans are counted again.
//!    Before that, the snapshots that are no longer whole are dropped. The others do not change.
//!
//! The copies of one backup show one instant, so step 3 changes no file.

pub use super::relink::Relinked;

use super::snapshots::{Coverage, reconcile};
use super::{generation, relink};
use crate::command::SlotCommand;
use crate::keys::SurvivingKeys;
use crate::owner_quota::renew_caps;
use crate::quota::count_again;
use crate::slots::steps;
use crate::snapshots::SnapshotRecord;
use crate::{GROUPS_MAX, MoveOutcome, Scalars, ServerMode, SlotSet, State, recount_loans, sessions};
use mooseng_core::id::{GroupId, SLOTS};
use mooseng_core::time::WallTime;
use mooseng_core::{plant, probe};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The state of one group, from a stopped replica or from a backup.
#[derive(Clone)]
pub struct GroupCopy {
    pub state: State,
    /// The term of its last log entry.
    pub term: u64,
    /// The root group's log index and the time of its backup or restore point, if it is from one.
    pub backup: Option<(u64, WallTime)>,
    /// Where it was found, for the operator.
    pub source: String,
}

impl GroupCopy {
    /// Orders the copies of a group as Raft orders logs. The newest of a majority has every committed entry.
    fn position(&self) -> (u64, u64, u64) {
        (self.state.backups.generation(), self.term, self.state.applied())
    }

    /// Is `other` of no use beside this copy?
    pub fn supersedes(&self, other: &Self) -> bool {
        self.state.layout.group() == other.state.layout.group()
            && self.position() >= other.position()
            && other.state.owned_slots().all(|slot| self.state.layout.owns_slot(slot))
    }
}

/// A copy from which slots or the cluster's tables were taken.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UsedCopy {
    pub group: GroupId,
    pub source: String,
    /// The time of its last entry.
    pub time: WallTime,
    pub slots: usize,
}

pub struct Regrouped {
    /// The first states of the groups from 1 on.
    pub states: Vec<State>,
    pub used: Vec<UsedCopy>,
    /// The slots that no copy has. They are empty now.
    pub missing_slots: usize,
    pub relinked: Relinked,
    pub dropped_snapshots: Vec<SnapshotRecord>,
    /// The key versions from other groups that the master key of the root group's copy does not open.
    pub keys_of_other_masters: u64,
}

/// Without a number of `groups`, the cluster gets as many as it had.
pub fn regroup(mut copies: Vec<GroupCopy>, groups: Option<u16>, now: WallTime) -> Result<Regrouped, String> {
    // From here on, the first copy of a group is its newest.
    copies.sort_by_key(|copy| (copy.state.layout.group(), Reverse(copy.position())));
    let root = copies.first().filter(|copy| copy.state.layout.group() == GroupId::ROOT);
    let root = root.ok_or("there is no copy of group 1; add the file of another server, or a backup")?;
    let backup = root.backup;
    let is_point = backup.is_some_and(|(index, _)| root.state.backups.points.get(&index).is_some());
    let groups = groups.unwrap_or(root.state.layout.ready_groups().count() as u16);
    if !(1..=GROUPS_MAX).contains(&groups.into()) {
        return Err(format!("groups: must be 1 to {GROUPS_MAX}"));
    }
    let is_one_backup = backup.is_some() && copies.iter().all(|copy| copy.backup == backup);
    resolve_intents(&mut copies);
    let unmoved = Vec::from_iter(copies.iter().map(|copy| copy.state.clone()));
    plant!("recovery-drops-moving-slots", finish_moves(&mut copies), ());
    let mut states = empty_groups(&copies, groups);
    let shares = shares(&copies, &states[0]);
    let coverage = coverage(&copies, unmoved, &shares);
    // An older copy without slots must not bring an erased key back.
    let sources = copies.iter().zip(&shares).filter(|(_, share)| !share.is_empty());
    let keys = SurvivingKeys::of(sources.map(|(copy, _)| &copy.state));
    let used = deal_slots(copies, shares, &mut states);
    let dropped_snapshots = reconcile(&mut states, &coverage, is_one_backup);
    for state in &mut states {
        plant!("recovery-changes-snapshots", state.begin_saving(), state.end_saving());
        generation::advance(state, now)?;
        state.mark_members_restored();
    }
    let relinked =
        plant!("recovery-trusts-its-copies", relink::relink(&mut states, now)?, Relinked::default());
    count_again(&mut states);
    renew_caps(&mut states);
    recount_loans(&mut states);
    let keys_of_other_masters = keys.unite(&mut states);
    for state in &mut states {
        state.end_saving();
        if backup.is_some() {
            state.hold_only(if is_point { None } else { backup });
        }
    }

    let missing_slots = usize::from(SLOTS) - used.iter().map(|copy| copy.slots).sum::<usize>();
    Ok(Regrouped { states, used, missing_slots, relinked, dropped_snapshots, keys_of_other_masters })
}

fn newest(copies: &[GroupCopy], generation: u64, group: GroupId) -> Option<usize> {
    copies
        .iter()
        .position(|copy| copy.state.backups.generation() == generation && copy.state.layout.group() == group)
}

/// A transaction takes effect if its coordinator's newest copy has a commit record. An older copy may have an entry
/// that was overwritten.
fn resolve_intents(copies: &mut [GroupCopy]) {
    for at in 0..copies.len() {
        let generation = copies[at].state.backups.generation();
        copies[at].state.begin_saving();
        for (id, intent) in copies[at].state.transactions.intents_table().clone().iter() {
            let transaction = intent.call.transaction;
            let coordinator = newest(copies, generation, transaction.group);
            let commit = coordinator.and_then(|coordinator| {
                copies[coordinator].state.transactions.commit_records_table().get(id)
            });
            let commit = commit.filter(|commit| commit.transaction == transaction).cloned();
            copies[at]
                .state
                .resolve(*id, plant!("restore-aborts-committed-transactions", commit.as_ref(), None));
        }
        copies[at].state.end_saving();
    }
}

/// Between their release and their acquisition, slots exist only as the target's staged records.
fn finish_moves(copies: &mut [GroupCopy]) {
    for at in 0..copies.len() {
        let target = &copies[at].state;
        let Some(id) = target.moves.arriving() else { continue };
        let source = newest(copies, target.backups.generation(), id.source);
        let source = source.map(|source| &copies[source].state);
        let departure = source.and_then(|source| source.moves.departure(&source.layout));
        let Some(departure) = departure.cloned() else { continue };
        // A target that lags behind refuses.
        if matches!(departure.outcome, MoveOutcome::Released { .. })
            && departure.id == id
            && steps::apply(&mut copies[at].state, &SlotCommand::Finish(departure)).is_ok()
        {
            probe!("a recovery finishes a slot move");
            copies[at].state.end_saving();
        }
    }
}

/// The new groups, with the cluster's tables and without the records of any slot.
fn empty_groups(copies: &[GroupCopy], groups: u16) -> Vec<State> {
    let mut root = copies[0].state.clone();
    root.take_slots(&root.used_slots());
    forget_old_groups(&mut root);
    root.layout.become_root_group(groups);
    for GroupCopy { state, .. } in copies {
        root.config.level = root.level().max(state.level());
        let mut clock = root.clock().clone();
        clock.adopt(state.clock());
        root.scalars = Scalars {
            clock,
            applied: root.applied().max(state.applied()),
            stamp: root.stamp().max(state.stamp()),
            next_session: root.next_session().max(state.next_session()),
            next_replica: root.scalars.next_replica.max(state.scalars.next_replica),
        };
        if state.backups.generation() > root.backups.generation() {
            root.backups.generation = state.backups.generation.clone();
        }
    }
    for (server, mode) in Vec::from_iter(root.disks.modes()) {
        root.disks.set_mode(server, ServerMode { sealed: 0, ..mode });
    }
    let mut states = vec![root.clone()];
    for group in (2..=groups.into()).map(GroupId) {
        let mut state = State::of_group(root.config, group, groups);
        state.scalars = root.scalars.clone();
        state.disks = root.disks.for_further_group();
        state.exports = root.exports.for_further_group();
        states.push(state);
    }
    states
}

/// The slots whose last owner is one copy, by their new group.
type Share = BTreeMap<GroupId, SlotSet>;

fn shares(copies: &[GroupCopy], new_root: &State) -> Vec<Share> {
    let mut shares = vec![Share::new(); copies.len()];
    for slot in SlotSet::from_iter(copies.iter().flat_map(|copy| copy.state.owned_slots())) {
        let owners = copies.iter().enumerate().filter(|(_, copy)| copy.state.layout.owns_slot(slot));
        let last = owners.min_by_key(|(_, GroupCopy { state, .. })| {
            let epoch = plant!("recovery-ignores-epochs", state.layout.ownership(slot).epoch, 0);
            Reverse((state.backups.generation(), epoch))
        });
        if let Some((at, _)) = last {
            shares[at].entry(new_root.layout.ownership(slot).group).or_default().insert(slot);
        }
    }
    shares
}

/// A finished move has raised its target's number, but the target's other slots are as old as in `unmoved`.
fn coverage(copies: &[GroupCopy], unmoved: Vec<State>, shares: &[Share]) -> Coverage {
    let mut coverage = Coverage::default();
    let generation = copies[0].state.backups.generation();
    for ((copy, unmoved), share) in copies.iter().zip(unmoved).zip(shares) {
        let (own, moved): (SlotSet, SlotSet) =
            share.values().flatten().copied().partition(|slot| unmoved.layout.owns_slot(*slot));
        coverage.add(&unmoved, &own, generation);
        coverage.add(&copy.state, &moved, generation);
    }
    coverage
}

/// Moves the records of each slot from its last owner to its new group.
fn deal_slots(copies: Vec<GroupCopy>, shares: Vec<Share>, states: &mut [State]) -> Vec<UsedCopy> {
    let mut used = Vec::new();
    for (GroupCopy { mut state, source, .. }, share) in copies.into_iter().zip(shares) {
        let with_records = state.used_slots();
        for (group, slots) in &share {
            let slots = &(slots & &with_records);
            states[group.0 as usize - 1].put_slots(slots, &mut state.take_slots(slots));
        }
        if used.is_empty() || !share.is_empty() {
            let slots = share.values().flatten().filter(|slot| slot.volume().is_none()).count();
            used.push(UsedCopy { group: state.layout.group(), source, time: state.time(), slots });
        }
    }
    used
}

/// Drops all that refers to a session, or to the number or the log of an old group.
fn forget_old_groups(state: &mut State) {
    for session in Vec::from_iter(state.sessions.ids()) {
        sessions::end(state, session);
    }
    state.delegations.forget_ended();
    state.backups.points = Default::default();
    state.transactions.forget_commits();
    state.moves.forget_all();
    state.staged = Default::default();
}
