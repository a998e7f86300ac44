//! Ceilings: what the quotas in another group leave to an inode that has its name there.
//!
//! A ceiling has each limit with the use *outside* the inode. So it stays exact while only the inode itself grows.
//! For growth in several groups at once, see `allowance`.

use super::totals::{saturated, with_ancestors};
use crate::store::field::keyed_records;
use crate::{Amount, State, fields};
use mooseng_core::id::{GroupId, IdKind, InodeId};
use mooseng_core::namespace::{Limit, LimitUse, Quota, Refusal};
use mooseng_core::time::WallTime;
use mooseng_core::{limit, plant};
use std::collections::{BTreeMap, BTreeSet};

/// Max quotas that a ceiling tells apart. It combines further ones under [`OTHERS`].
const NAMED_MAX: usize = 4;
const OTHERS: InodeId = InodeId::UNUSED;

/// The directories of some quotas.
pub type QuotaSet = BTreeSet<InodeId>;

/// The limits on one resource that leave the least free.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Bounds {
    enforced: Option<LimitUse>,
    /// For `df`, which shows a soft limit even during its grace period.
    shown: Option<LimitUse>,
}

/// The default has no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Limits {
    bytes: Bounds,
    inodes: Bounds,
}

/// The limits of each quota, by its directory.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Ceiling(BTreeMap<InodeId, Limits>);

fields!(struct Ceiling { 0 });
fields!(struct LimitUse { limit, used });
fields!(struct Bounds { enforced, shown });
fields!(struct Limits { bytes, inodes });

// The key has the group that names the inode.
keyed_records! { 144 => Ceiling: (InodeId, GroupId), }

impl Ceiling {
    fn without(mut self, inside: Amount) -> Self {
        self.0.values_mut().for_each(|limits| *limits = limits.plus(-inside));
        self
    }

    /// Does it limit the bytes, and the inodes?
    pub(super) fn is_enforced(&self) -> [bool; 2] {
        [0, 1].map(|resource| self.0.values().any(|limits| limits.enforced()[resource].is_some()))
    }
}

impl Bounds {
    fn unused(limit: Limit, is_grace_over: bool) -> Self {
        let [enforced, shown] = [limit.soft.filter(|_| is_grace_over), limit.soft]
            .map(|soft| soft.or(limit.hard).map(|limit| LimitUse { limit, used: 0 }));
        Self { enforced, shown }
    }

    fn plus(self, used: i128) -> Self {
        let add = |one: LimitUse| LimitUse { used: saturated(i128::from(one.used) + used), ..one };
        Self { enforced: self.enforced.map(add), shown: self.shown.map(add) }
    }

    fn tighter(self, other: Self) -> Self {
        let rank = |one: &LimitUse| (i128::from(one.limit) - i128::from(one.used), one.limit);
        let min = |both: [Option<LimitUse>; 2]| both.into_iter().flatten().min_by_key(rank);
        Self { enforced: min([self.enforced, other.enforced]), shown: min([self.shown, other.shown]) }
    }

    fn is_exceeded(self) -> bool {
        self.enforced.is_some_and(|one| one.used > one.limit)
    }
}

impl Limits {
    fn unused(Quota { limits, bytes_grace_end, inodes_grace_end }: Quota, time: WallTime) -> Self {
        let is_over = |end: Option<WallTime>| limits.grace_seconds == 0 || end.is_some_and(|end| end <= time);
        Self {
            bytes: Bounds::unused(limits.bytes, is_over(bytes_grace_end)),
            inodes: Bounds::unused(limits.inodes, is_over(inodes_grace_end)),
        }
    }

    fn enforced(self) -> [Option<u64>; 2] {
        [self.bytes, self.inodes].map(|bounds| Some(bounds.enforced?.limit))
    }

    fn forbid(self, used: Amount, gain: Amount) -> bool {
        let Self { bytes, inodes } = self.plus(used + gain);
        gain.bytes > 0 && bytes.is_exceeded() || gain.inodes() > 0 && inodes.is_exceeded()
    }

    fn plus(self, used: Amount) -> Self {
        Self { bytes: self.bytes.plus(used.bytes), inodes: self.inodes.plus(used.inodes()) }
    }

    fn tighter(self, other: Self) -> Self {
        Self { bytes: self.bytes.tighter(other.bytes), inodes: self.inodes.tighter(other.inodes) }
    }
}

impl State {
    pub(super) fn ceilings_of(&self, inode: InodeId) -> impl Iterator<Item = (GroupId, &Ceiling)> {
        let all = self.ceilings.iter_from(&(inode, GroupId(0)));
        all.map_while(move |((of, group), ceiling)| (*of == inode).then_some((*group, ceiling)))
    }

    fn limits_of(&self, inode: InodeId) -> impl Iterator<Item = (InodeId, Limits)> {
        self.ceilings_of(inode).flat_map(|(_, ceiling)| &ceiling.0).map(|(quota, limits)| (*quota, *limits))
    }

    /// Has this directory a quota or a ceiling of its own?
    pub(super) fn has_limit(&self, directory: InodeId) -> bool {
        self.quota(directory).is_some() || self.ceilings_of(directory).next().is_some()
    }

    pub(super) fn limited_directories(&self) -> BTreeSet<InodeId> {
        let with_ceiling = self
            .ceilings
            .iter()
            .map(|((inode, _), _)| *inode)
            .filter(|inode| inode.kind() == IdKind::Directory);
        with_ceiling.chain(self.quotas.iter().map(|(directory, _)| *directory)).collect()
    }

    pub(super) fn remove_ceiling(&mut self, key: (InodeId, GroupId)) -> Option<Ceiling> {
        self.held_allowances.remove(&key);
        self.ceilings.remove(&key)
    }

    pub(crate) fn remove_ceilings(&mut self, inode: InodeId) {
        for group in Vec::from_iter(self.ceilings_of(inode).map(|(group, _)| group)) {
            self.remove_ceiling((inode, group));
            if inode.kind() == IdKind::Directory {
                self.drop_unneeded_use(inode);
            }
        }
    }

    /// The bytes that its ceilings leave to a directory, or allow a file in all.
    pub(super) fn bytes_below_ceilings(&self, inode: InodeId) -> Option<u64> {
        let bounds = self.limits_of(inode).map(|(_, limits)| limits.plus(self.use_of(inode)).bytes);
        bounds.filter_map(|bytes| bytes.enforced.or(bytes.shown)).map(LimitUse::free).min()
    }

    pub(super) fn check_ceilings(
        &self,
        inode: InodeId,
        used: Amount,
        gain: Amount,
        exempt: &QuotaSet,
    ) -> Result<(), Refusal> {
        let mut applying = self.limits_of(inode).filter(|(quota, _)| !exempt.contains(quota));
        if applying.any(|(_, limits)| limits.forbid(used, gain)) {
            Err(Refusal::QuotaExceeded)
        } else {
            Ok(())
        }
    }

    /// The limits on bytes and on inodes that a directory's own quota enforces.
    pub(super) fn enforced_quota(&self, directory: InodeId, time: WallTime) -> [Option<u64>; 2] {
        self.quota(directory).map(|quota| Limits::unused(quota, time).enforced()).unwrap_or_default()
    }

    /// Does the inode's own quota or ceiling forbid this gain?
    pub(super) fn is_beyond_limits(
        &self,
        inode: InodeId,
        used: Amount,
        gain: Amount,
        time: WallTime,
    ) -> bool {
        self.quota(inode).is_some_and(|quota| Limits::unused(quota, time).forbid(used, gain))
            || self.check_ceilings(inode, used, gain, &QuotaSet::new()).is_err()
    }

    /// These directories and all above them in this group, lower ones first. Empty if the group has no limits.
    fn above(&self, directories: impl IntoIterator<Item = InodeId>) -> Vec<InodeId> {
        let starts =
            directories.into_iter().take_while(|_| self.has_quotas()).map(|at| (at, Amount::default()));
        with_ancestors(&Vec::from_iter(starts), |at| self.parent_of(at))
            .into_iter()
            .map(|(at, _)| at)
            .collect()
    }

    /// The quotas at and above some directories, with their whole use. Lower ones come first.
    fn each_limit_above(
        &self,
        directories: impl IntoIterator<Item = InodeId>,
        time: WallTime,
    ) -> impl Iterator<Item = (InodeId, Limits)> {
        self.above(directories).into_iter().flat_map(move |at| {
            let own = self.quota(at).map(|quota| (at, Limits::unused(quota, time)));
            own.into_iter()
                .chain(self.limits_of(at))
                .map(move |(quota, limits)| (quota, limits.plus(self.use_of(at))))
        })
    }

    fn limits_above(&self, directories: impl IntoIterator<Item = InodeId>, time: WallTime) -> Ceiling {
        let mut all: BTreeMap<InodeId, Limits> = BTreeMap::new();
        for (quota, limits) in self.each_limit_above(directories, time) {
            let key =
                if all.len() < limit!(NAMED_MAX, 1) || all.contains_key(&quota) { quota } else { OTHERS };
            let known = all.entry(key).or_default();
            *known = known.tighter(limits);
        }
        Ceiling(all)
    }

    /// The ceiling that this group gives to an inode of another one.
    pub(super) fn ceiling_for(&self, inode: InodeId, time: WallTime) -> Ceiling {
        let ceiling = self.limits_above(self.remote_names_of(inode).map(|(directory, _)| directory), time);
        let inside =
            plant!("ceiling-counts-its-inode-twice", self.remote_contents_of(inode), Amount::default());
        ceiling.without(inside)
    }

    /// The ceilings that `group` would give to this group's inodes, if it had these names: a directory and an inode each.
    pub(crate) fn ceilings_of_names(
        &self,
        names: impl Iterator<Item = (InodeId, InodeId)>,
        group: GroupId,
    ) -> Vec<((InodeId, GroupId), Ceiling)> {
        if !self.has_quotas() {
            return Vec::new();
        }
        let (contents, mut above) = (self.contents(), BTreeMap::new());
        let ceilings = names.filter_map(|(directory, inode)| {
            let limits =
                above.entry(directory).or_insert_with(|| self.limits_above([directory], self.time()));
            (!limits.0.is_empty()).then(|| ((inode, group), limits.clone().without(contents(inode))))
        });
        ceilings.collect()
    }

    /// Limits an inode until another group sends its own view. Without an allowance, the next growth asks for that.
    pub(crate) fn assume_ceiling(&mut self, key: (InodeId, GroupId), ceiling: Ceiling) {
        if key.1 != self.group() && self.ceilings.get(&key).is_none() {
            self.ceilings.insert(key, ceiling);
        }
    }

    /// The limits on bytes and on inodes that `df` shows.
    pub fn shown_limits(&self, inode: InodeId, is_shown: &dyn Fn(InodeId) -> bool) -> [Option<LimitUse>; 2] {
        let (directories, elsewhere) = match inode.kind() {
            IdKind::Directory => (vec![inode], Vec::new()),
            IdKind::File => (
                self.names_of(inode).map(|(directory, _)| directory).collect(),
                self.limits_of(inode).map(|(quota, one)| (quota, one.plus(self.contents()(inode)))).collect(),
            ),
        };
        let all = self.each_limit_above(directories, WallTime(0)).chain(elsewhere);
        let limits = all
            .filter_map(|(quota, one)| is_shown(quota).then_some(one))
            .fold(Limits::default(), Limits::tighter);
        [limits.bytes.shown, limits.inodes.shown]
    }

    /// The quotas at and above a directory, in whichever group.
    pub fn quotas_over(&self, directory: InodeId) -> QuotaSet {
        self.each_limit_above([directory], WallTime(0)).map(|(quota, _)| quota).collect()
    }

    /// The same in a bounded size, for another group.
    pub(crate) fn reported_quotas(&self, directory: InodeId) -> QuotaSet {
        self.limits_above([directory], WallTime(0)).0.into_keys().collect()
    }

    /// The quotas over a rename's target that may also be over its source. A rename within a quota must always work, and
    /// this group may see only its gain.
    pub(crate) fn shared_quotas(&self, source: &QuotaSet, target: InodeId) -> QuotaSet {
        let may_be_shared = |quota: &InodeId| {
            source.contains(quota) || source.contains(&OTHERS) || (*quota == OTHERS && !source.is_empty())
        };
        self.each_limit_above([target], WallTime(0)).map(|(quota, _)| quota).filter(may_be_shared).collect()
    }
}
