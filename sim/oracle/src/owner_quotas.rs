//! The quotas of users and groups: sums equal a recount, each group keeps to its cap, and growth ends soon after the
//! limit. It knows only hard limits.

use crate::Promise;
use crate::queues::{Judged, Property, States};
use crate::totals::charged_bytes;
use mooseng_core::id::{GroupId, SessionId};
use mooseng_core::namespace::{Op, QuotaLimits, Refusal};
use mooseng_core::owner::{Owner, OwnerUse};
use mooseng_core::time::Instant;
use mooseng_meta_state::State;
use mooseng_meta_state::command::{CommandKind, Reply};
use std::collections::BTreeMap;
use std::time::Duration;

pub const OWNER_QUOTAS: Property = Property("owner-quotas", Promise(1));

/// Without faults, all groups know the use after this time.
const DELAY_MAX: Duration = Duration::from_secs(2);
/// A mount has sent its queue after this time.
const QUEUE_AGE_MAX: Duration = Duration::from_secs(1);
/// No change of the workload adds more.
const CHANGE_MAX: OwnerUse = OwnerUse { bytes: 16 << 20, inodes: 1 };

/// Follows each owner that has had a quota.
#[derive(Default)]
pub struct OwnerQuotas(BTreeMap<Owner, Watched>);

#[derive(Default)]
struct Watched {
    uses: BTreeMap<GroupId, OwnerUse>,
    /// Since when the bytes, and the inodes, are at their limit.
    full_since: [Option<Instant>; 2],
    /// Since when any change fits.
    ample_since: Option<Instant>,
    /// When a mount's first batch met a cap that is still reached.
    warned_at: BTreeMap<(GroupId, SessionId), Instant>,
}

/// A command that has just been applied.
#[derive(Clone, Copy)]
pub struct AppliedCommand<'a> {
    pub kind: &'a CommandKind,
    pub reply: &'a Reply,
    pub state: &'a State,
    pub at: Instant,
    /// The run has had no fault yet.
    pub is_calm: bool,
}

fn recount(state: &State, owner: Owner) -> OwnerUse {
    let owned = state
        .namespace
        .attrs()
        .filter(|attr| attr.inode.volume().is_none() && Owner::both(attr.uid, attr.gid).contains(&owner));
    sum(owned.map(|attr| OwnerUse { bytes: charged_bytes(state, &attr).into(), inodes: 1 }))
}

fn sum(uses: impl Iterator<Item = OwnerUse>) -> OwnerUse {
    uses.fold(OwnerUse::default(), OwnerUse::saturating_add)
}

fn hard_limits(state: &State, owner: Owner) -> [u128; 2] {
    let QuotaLimits { bytes, inodes, .. } = state.owner_quotas.cap(owner).unwrap_or_default().quota.limits;
    [bytes, inodes].map(|limit| limit.hard.map_or(u128::MAX, u128::from))
}

impl OwnerQuotas {
    pub fn on_command(&mut self, command: AppliedCommand<'_>, states: &States) -> Judged {
        let Some(root) = states.get(&GroupId::ROOT) else { return Ok(()) };
        for (owner, _) in root.owner_quotas.caps() {
            let uses = states.iter().map(|(group, state)| (*group, recount(state, owner)));
            self.0.entry(owner).or_insert_with(|| Watched { uses: uses.collect(), ..Watched::default() });
        }
        for (&owner, watched) in &mut self.0 {
            let after = recount(command.state, owner);
            let kept = command.state.namespace.owner_use(owner);
            OWNER_QUOTAS
                .require(kept == after, || format!("{owner} has {after:?}, but the sum is {kept:?}"))?;
            let before = watched.uses.insert(command.state.layout.group(), after).unwrap_or(after);
            watched.judge(owner, command, after.saturating_sub(before))?;
            // While a slot is between two groups, the total is too low.
            if states.values().all(|state| state.moves.departure(&state.layout).is_none()) {
                watched.follow(hard_limits(root, owner), command.at);
            } else {
                watched.full_since = [None; 2];
                watched.ample_since = None;
            }
        }
        Ok(())
    }
}

impl Watched {
    fn follow(&mut self, limits: [u128; 2], now: Instant) {
        let total = sum(self.uses.values().copied());
        for ((since, used), limit) in self.full_since.iter_mut().zip(total.amounts()).zip(limits) {
            *since = (used >= limit).then_some(since.unwrap_or(now));
        }
        let is_ample = total
            .saturating_add(CHANGE_MAX)
            .amounts()
            .into_iter()
            .zip(limits)
            .all(|(used, limit)| used <= limit);
        self.ample_since = is_ample.then_some(self.ample_since.unwrap_or(now));
    }

    fn judge(&mut self, owner: Owner, command: AppliedCommand<'_>, gain: OwnerUse) -> Judged {
        let AppliedCommand { kind, reply, state, at, is_calm } = command;
        let group = state.layout.group();
        let cap = state.owner_quotas.cap(owner).unwrap_or_default();
        let known = cap.elsewhere.saturating_add(state.namespace.owner_use(owner)).amounts();
        let limits = hard_limits(state, owner);
        let is_reached = (0..2).any(|resource| known[resource] >= limits[resource]);
        self.warned_at.retain(|(other, _), _| is_reached || *other != group);
        let CommandKind::Mutate { session, op, plan, .. } = kind else { return Ok(()) };
        let has_lasted =
            |since: Option<Instant>, time: Duration| is_calm && since.is_some_and(|since| at > since + time);
        if matches!(op, Op::Batch(_)) {
            let is_answered = matches!(reply, Reply::Outcome { outcome: Ok(_), .. });
            let warned_at =
                (is_reached && is_answered).then(|| *self.warned_at.entry((group, *session)).or_insert(at));
            return OWNER_QUOTAS
                .require(gain == OwnerUse::default() || !has_lasted(warned_at, QUEUE_AGE_MAX), || {
                    format!("{session:?} adds {gain:?} locally, long after {owner} has reached {cap:?}")
                });
        }
        if plan.as_ref().is_some_and(|plan| plan.late.is_some()) {
            return Ok(());
        }
        for resource in (0..2).filter(|resource| gain.amounts()[*resource] > 0) {
            let is_allowed =
                known[resource] <= limits[resource] && !has_lasted(self.full_since[resource], DELAY_MAX);
            OWNER_QUOTAS.require(is_allowed, || {
                format!("{owner} gains {gain:?} in {group} with {cap:?}: {:?}", self.uses)
            })?;
        }
        let is_refused = matches!(reply, Reply::Outcome { outcome: Err(Refusal::OwnerQuotaExceeded), index } if *index == state.applied());
        OWNER_QUOTAS.require(!is_refused || !has_lasted(self.ample_since, DELAY_MAX), || {
            format!("{group} refuses {owner} with {cap:?}, despite {:?}", self.uses)
        })
    }
}

/// At rest, each group has the root group's quotas, and knows the use to an eighth of its distance from each limit.
pub fn check_caps(states: &States) -> Judged {
    let Some(root) = states.get(&GroupId::ROOT) else { return Ok(()) };
    let quotas =
        |state: &State| Vec::from_iter(state.owner_quotas.caps().map(|(owner, cap)| (owner, cap.quota)));
    for (group, state) in states.iter().filter(|(_, state)| !state.namespace.inodes().is_empty()) {
        OWNER_QUOTAS.require(quotas(state) == quotas(root), || format!("{group} has {:?}", quotas(state)))?;
        for (owner, cap) in state.owner_quotas.caps() {
            let total = sum(states.values().map(|state| recount(state, owner))).amounts();
            let known = cap.elsewhere.saturating_add(state.namespace.owner_use(owner)).amounts();
            let limits = hard_limits(root, owner);
            let is_close =
                (0..2).all(|at| known[at].abs_diff(total[at]) <= limits[at].abs_diff(total[at]) / 8);
            OWNER_QUOTAS
                .require(is_close, || format!("{owner} has {total:?}, but {group} assumes {known:?}"))?;
        }
    }
    Ok(())
}
