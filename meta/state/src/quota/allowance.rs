//! Allowances keep groups that grow at the same time within a quota.
//!
//! A border inode below a quota grows only up to a *cap*. The group with its name grants that, and counts the unused
//! part as reserved. That group may itself be below a cap, so allowances form a tree.
//!
//! ```text
//! the inode's group                the group with its name
//!   Claim  ----------------------> logs a grant, if no limit or cap is in the way
//!   logs the cap <---------------- Grant
//!   logs its end <---------------- Recall, about a second later
//!   Return, with the contents ---> logs both, and frees the rest
//! ```
//!
//! Each step may be lost, late or repeated. Allowances only delay a change; quotas and ceilings refuse it.

#[cfg(test)]
mod tests;

use super::totals::saturated;
use super::usage::Gains;
use crate::store::field::keyed_records;
use crate::{Amount, BorderViews, State, fields};
use mooseng_core::id::{GroupId, IdKind, InodeId};
use mooseng_core::namespace::Refusal;
use mooseng_core::time::WallTime;
use mooseng_core::{plant, probe};
use std::collections::BTreeMap;

/// Max grants of a group. Each change below a quota sums them.
const GRANTS_MAX: usize = 512;

/// The bytes and the inodes of an amount. Limits apply to each separately.
type Resources = [i128; 2];

/// What this group has granted to an inode of another one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct GrantedAllowance {
    /// The index of the entry that granted this cap.
    id: u64,
    /// The id of the oldest cap that the other group may still use.
    since: u64,
    cap: Amount,
}

/// The last grant for an inode of this group. It stays after its recall, so that a late copy has no effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct HeldAllowance {
    id: u64,
    /// `None` after the recall.
    cap: Option<Amount>,
}

/// The index of another group's log before which its reports of contents are outdated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ReportIndex(u64);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AllowanceStep {
    /// Asks for a cap of at least `wanted`. The sender no longer uses the grant `ended`.
    Claim {
        wanted: Amount,
        ended: Option<u64>,
    },
    Grant {
        id: u64,
        cap: Amount,
    },
    Recall {
        id: u64,
    },
    /// The sender's own grants still reserve this much below the inode.
    Return {
        id: u64,
        reserved: Amount,
    },
}

/// What a file or a directory would gain by a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Growth {
    inode: InodeId,
    gain: Amount,
}

/// Why a growth must wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shortage {
    /// Grants reserve what the quota of this directory leaves.
    Reserved(InodeId),
    /// A border inode needs a higher cap from this group.
    Cap { inode: InodeId, group: GroupId, wanted: Amount },
}

fields!(struct GrantedAllowance { id, since, cap });
fields!(struct HeldAllowance { id, cap });
fields!(struct ReportIndex { 0 });
fields!(enum AllowanceStep {
    1 => Claim { wanted, ended },
    2 => Grant { id, cap },
    3 => Recall { id },
    4 => Return { id, reserved },
});
keyed_records! {
    146 => GrantedAllowance: (InodeId, GroupId),
    147 => HeldAllowance: (InodeId, GroupId),
    148 => ReportIndex: GroupId,
}

impl Amount {
    fn resources(self) -> Resources {
        [self.bytes, self.inodes()]
    }

    /// Counts all inodes as files, and stays within what a report can hold.
    fn of_resources([bytes, inodes]: Resources) -> Self {
        Self::reported([saturated(inodes), 0], bytes.max(0).cast_unsigned())
    }

    /// By how much each resource exceeds that of `other`.
    fn beyond(self, other: Self) -> Self {
        (self + -other).as_cap()
    }

    fn at_least(self, other: Self) -> Self {
        self + other.beyond(self)
    }

    fn as_cap(self) -> Self {
        Self::of_resources(self.resources())
    }
}

impl State {
    /// Ends a change that is within all limits, but must wait. [`State::shortage`] tells that from a refusal.
    pub(super) fn check_allowances(
        &mut self,
        inode: InodeId,
        gain: Amount,
        time: WallTime,
    ) -> Result<(), Refusal> {
        let (growth, is_needed) =
            (Growth { inode, gain }, self.ceilings.len() + self.granted_allowances.len() > 0);
        if is_needed && self.shortage_of(growth, time).is_some() {
            probe!("a change waits for an allowance");
            self.shortage = Some(growth);
            return Err(Refusal::QuotaExceeded);
        }
        Ok(())
    }

    /// `None` if the growth fits, or exceeds a limit even without any reservation.
    pub fn shortage_of(&mut self, growth: Growth, time: WallTime) -> Option<Shortage> {
        let shortage = self.spare_after(growth, time).err()?;
        let places = self.limited_places(growth.inode);
        let is_refused =
            places.iter().any(|at| self.is_beyond_limits(*at, self.used_at(*at), growth.gain, time));
        (!is_refused).then_some(shortage)
    }

    /// How much more than a growth this group would grant.
    fn spare_after(&mut self, Growth { inode, gain }: Growth, time: WallTime) -> Result<Amount, Shortage> {
        // Each further grant gets less, so that all of them leave a part of the quota free.
        let quota_shares = 16 + 4 * self.granted_allowances.len() as i128;
        let (reserved, mut spare) = (self.reserved(), [None::<i128>; 2]);
        for at in self.limited_places(inode) {
            let wanted = self.used_at(at) + reserved.get(&at).copied().unwrap_or_default() + gain;
            let own = self.enforced_quota(at, time).map(|limit| limit.map(i128::from));
            let caps = self.ceilings_of(at).map(|(group, ceiling)| {
                let cap =
                    self.held_allowances.get(&(at, group)).and_then(|held| held.cap).unwrap_or_default();
                let limits = [0, 1]
                    .map(|resource| ceiling.is_enforced()[resource].then_some(cap.resources()[resource]));
                (limits, 2, Shortage::Cap { inode: at, group, wanted })
            });
            for (limits, shares, shortage) in
                [(own, quota_shares, Shortage::Reserved(at))].into_iter().chain(caps)
            {
                for (resource, limit) in limits.into_iter().enumerate() {
                    let Some(limit) = limit else { continue };
                    let free = limit - i128::from(saturated(wanted.resources()[resource]));
                    if free < 0 && gain.resources()[resource] > 0 {
                        return Err(shortage);
                    }
                    spare[resource] = spare[resource].into_iter().chain([free / shares]).min();
                }
            }
        }
        Ok(Amount::of_resources(spare.map(Option::unwrap_or_default)))
    }

    /// The inodes with a quota or a ceiling that count the contents of this one, inner ones first.
    fn limited_places(&mut self, inode: InodeId) -> Vec<InodeId> {
        let nearest = match inode.kind() {
            _ if self.is_remote(inode) => self.gains_of_names(inode, Amount::default()),
            IdKind::Directory => vec![(self.nearest_quota(inode), Amount::default())],
            IdKind::File => return vec![inode],
        };
        self.with_outer_quotas(nearest).into_iter().map(|(at, _)| at).collect()
    }

    fn used_at(&self, inode: InodeId) -> Amount {
        if inode.kind() == IdKind::Directory { self.use_of(inode) } else { self.contents()(inode) }
    }

    fn gains_of_names(&mut self, remote: InodeId, gain: Amount) -> Gains {
        let names = Vec::from_iter(self.remote_names_of(remote));
        names.into_iter().map(|(directory, _)| (self.nearest_quota(directory), gain)).collect()
    }

    /// The unused parts of the grants below each directory with a quota or a ceiling.
    fn reserved(&mut self) -> BTreeMap<InodeId, Amount> {
        let mut unused = Vec::new();
        for (&(inode, _), granted) in self.granted_allowances.clone().iter() {
            unused.extend(self.gains_of_names(inode, granted.cap.beyond(self.remote_contents_of(inode))));
        }
        BTreeMap::from_iter(self.with_outer_quotas(unused))
    }

    /// The page that asks a group for a higher cap.
    pub fn claim(&self, (inode, group): (InodeId, GroupId), wanted: Amount, time: WallTime) -> BorderViews {
        let ended =
            self.held_allowances.get(&(inode, group)).filter(|held| held.cap.is_none()).map(|held| held.id);
        let claim = AllowanceStep::Claim { wanted: wanted.as_cap(), ended };
        BorderViews { steps: [(inode, claim)].into(), ..self.views_of([inode], time) }
    }

    /// For each group, a page that recalls up to `count_max` of the grants that began by this log index.
    pub fn recalls(&self, index: u64, count_max: usize, time: WallTime) -> Vec<(GroupId, BorderViews)> {
        let mut recalls: BTreeMap<GroupId, BTreeMap<InodeId, AllowanceStep>> = BTreeMap::new();
        for (&(inode, group), granted) in
            self.granted_allowances.iter().filter(|(_, granted)| granted.since <= index)
        {
            let steps = recalls.entry(group).or_default();
            if steps.len() < count_max {
                steps.insert(inode, AllowanceStep::Recall { id: granted.id });
            }
        }
        let page = |steps: BTreeMap<_, _>| {
            let views = self.views_of(steps.keys().copied(), time);
            BorderViews { steps, ..views }
        };
        recalls.into_iter().map(|(group, steps)| (group, page(steps))).collect()
    }

    /// The answers to the steps of a page that this state has adopted.
    pub(super) fn answer_steps(&mut self, page: &BorderViews) -> BTreeMap<InodeId, AllowanceStep> {
        if page.steps.is_empty() {
            return BTreeMap::new();
        }
        let reserved = self.reserved();
        let answer = |key: (InodeId, GroupId), step: AllowanceStep| match step {
            AllowanceStep::Claim { .. } => self
                .granted_allowances
                .get(&key)
                .map(|&GrantedAllowance { id, cap, .. }| AllowanceStep::Grant { id, cap }),
            AllowanceStep::Recall { id } if !self.may_use(key, id) => Some(AllowanceStep::Return {
                id,
                reserved: reserved.get(&key.0).copied().unwrap_or_default(),
            }),
            _ => None,
        };
        page.steps
            .iter()
            .filter_map(|(&inode, &step)| Some((inode, answer((inode, page.group), step)?)))
            .collect()
    }

    /// Does this group use a grant, or would it if the grant arrived?
    fn may_use(&self, key: (InodeId, GroupId), id: u64) -> bool {
        let is_open = |held: &HeldAllowance| held.id < id || held.id == id && held.cap.is_some();
        self.ceilings.get(&key).is_some() && self.held_allowances.get(&key).is_none_or(is_open)
    }

    /// Is a page older than the last report? Its contents may lack what was written under a grant that has ended.
    pub(super) fn is_outdated(&self, page: &BorderViews) -> bool {
        self.report_indexes.get(&page.group).is_some_and(|last| page.index < last.0)
    }

    pub(super) fn note_report(&mut self, page: &BorderViews) {
        self.report_indexes.insert(page.group, ReportIndex(page.index));
    }

    /// Ends all grants that are older than an inode's first ceiling.
    pub(super) fn note_ceiling(&mut self, page: &BorderViews, inode: InodeId) {
        if self.held_allowances.get(&(inode, page.group)).is_none() {
            self.held_allowances.insert((inode, page.group), HeldAllowance { id: page.index, cap: None });
        }
    }

    /// Is a page older than the inode's first ceiling or last grant? Its sender may not have known the inode yet.
    pub(super) fn predates_ceiling(&self, page: &BorderViews, inode: InodeId) -> bool {
        self.held_allowances.get(&(inode, page.group)).is_some_and(|held| page.index < held.id)
    }

    /// Takes one step of a page whose views are adopted. An error is the growth for which a claim must wait.
    pub(super) fn take_step(
        &mut self,
        page: &BorderViews,
        inode: InodeId,
        step: AllowanceStep,
        time: WallTime,
    ) -> Result<(), Growth> {
        let key = (inode, page.group);
        match step {
            AllowanceStep::Grant { id, cap } => {
                self.hold_allowance(key, HeldAllowance { id, cap: Some(cap) })
            }
            AllowanceStep::Recall { id } => self.hold_allowance(key, HeldAllowance { id, cap: None }),
            _ if self.is_outdated(page) => {}
            AllowanceStep::Claim { wanted, ended } => {
                self.grant_allowance(page, inode, (wanted, ended), time)?
            }
            AllowanceStep::Return { id, reserved } => self.reduce_allowance(page, inode, id, reserved),
        }
        Ok(())
    }

    fn grant_allowance(
        &mut self,
        page: &BorderViews,
        inode: InodeId,
        (wanted, ended): (Amount, Option<u64>),
        time: WallTime,
    ) -> Result<(), Growth> {
        let (old, contents) =
            (self.granted_allowances.get(&(inode, page.group)).copied(), self.remote_contents_of(inode));
        let open = old.filter(|old| Some(old.id) != ended);
        let needed = open.map_or(wanted, |open| wanted.at_least(open.cap));
        let is_full = old.is_none() && self.granted_allowances.len() >= GRANTS_MAX;
        // The name may be on its way to or from this group, with a slot.
        let is_named = self.remote_names_of(inode).next().is_some();
        if is_full || !is_named || open.is_some_and(|open| open.cap == needed) {
            return Ok(());
        }
        let growth = Growth { inode, gain: needed + -old.map_or(contents, |old| contents.at_least(old.cap)) };
        let mut spare = self.spare_after(growth, time).map_err(|_| growth)?;
        if self.limited_places(inode).iter().any(|at| page.scarce.contains(at)) {
            // If the last cap was too low, small changes may have overtaken a large one.
            let margin = open.map(|_| needed.beyond(contents)).unwrap_or_default();
            spare = spare + -spare.beyond(margin);
        }
        let (id, cap) = (self.applied(), (needed + spare).as_cap());
        self.granted_allowances.insert(
            (inode, page.group),
            GrantedAllowance { id, since: open.map_or(id, |open| open.since), cap },
        );
        self.note_report(page);
        Ok(())
    }

    fn reduce_allowance(&mut self, page: &BorderViews, inode: InodeId, id: u64, reserved: Amount) {
        let (key, cap) = ((inode, page.group), (self.remote_contents_of(inode) + reserved).as_cap());
        match self.granted_allowances.get(&key).filter(|old| old.id == id) {
            Some(_) if reserved == Amount::default() => _ = self.granted_allowances.remove(&key),
            Some(&old) if old.cap != cap => {
                _ = self.granted_allowances.insert(key, GrantedAllowance { cap, ..old })
            }
            _ => return,
        }
        probe!("an allowance is returned");
        self.note_report(page);
    }

    fn hold_allowance(&mut self, key: (InodeId, GroupId), held: HeldAllowance) {
        if plant!("quota-allowance-spent-twice", self.may_use(key, held.id), true) {
            self.held_allowances.insert(key, held);
        }
    }
}
