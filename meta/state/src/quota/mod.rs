//! Directory quotas: their records, and the check that a change stays within them.

pub(crate) mod allowance;
pub(crate) mod border;
pub(crate) mod ceiling;
pub(crate) mod recount;
pub(crate) mod set_quota;
pub(crate) mod totals;
mod usage;

use crate::namespace::inode::take_id;
use crate::store::record::{Reader, Sink, StateRecord};
use crate::{Amount, QuotaSet, State};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Limit, Quota, QuotaLimits, Refusal};
use mooseng_core::time::WallTime;
use mooseng_core::{plant, probe};
use totals::saturated;
use usage::Gains;

/// Max size of an orphan whose last name was below a quota on bytes. No total counts an orphan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct OrphanLimit(u64);

/// When the grace period ends if `used` is the use at `time`. `running` is the end of an earlier one.
fn grace_end(limit: Limit, used: i128, running: Option<WallTime>, new: WallTime) -> Option<WallTime> {
    let running = plant!("grace-restarts-with-each-change", running, None);
    limit.soft.filter(|soft| used > i128::from(*soft)).map(|_| running.unwrap_or(new))
}

/// The quota as it is with this use at `time`.
fn with_use(quota: Quota, used: Amount, time: WallTime) -> Quota {
    let Quota { limits, bytes_grace_end, inodes_grace_end } = quota;
    let new = WallTime(time.0.saturating_add(i64::from(limits.grace_seconds) * 1_000_000_000));
    Quota {
        limits,
        bytes_grace_end: grace_end(limits.bytes, used.bytes, bytes_grace_end, new),
        inodes_grace_end: grace_end(limits.inodes, used.inodes(), inodes_grace_end, new),
    }
}

/// Does the quota forbid this gain? Use that does not grow is never refused, even above a limit.
fn forbids(quota: Quota, used: Amount, gain: Amount, time: WallTime) -> bool {
    let used = used + gain;
    let Quota { limits, bytes_grace_end, inodes_grace_end } = with_use(quota, used, time);
    // Without a grace period, a clock that steps back must not create one.
    let has_ended = |end: WallTime| end <= time || limits.grace_seconds == 0;
    let exceeds = |limit: Limit, used: i128, gain: i128, grace_end: Option<WallTime>| {
        let is_late = plant!("soft-limit-never-enforced", grace_end.is_some_and(has_ended), false);
        let grows = plant!("full-quota-refuses-any-change", gain > 0, true);
        grows && (is_late || limit.hard.is_some_and(|hard| used > i128::from(hard)))
    };
    exceeds(limits.bytes, used.bytes, gain.bytes, bytes_grace_end)
        || exceeds(limits.inodes, used.inodes(), gain.inodes(), inodes_grace_end)
}

impl State {
    pub(crate) fn has_quotas(&self) -> bool {
        self.quotas.len() + self.ceilings.len() > 0 && !self.is_scratch
    }

    pub fn quota(&self, directory: InodeId) -> Option<Quota> {
        self.quotas.get(&directory).copied()
    }

    /// The directories with a quota after `after`, in order.
    pub fn quota_directories(&self, after: InodeId) -> impl Iterator<Item = InodeId> + '_ {
        self.quotas
            .iter_from(&after)
            .map(|(directory, _)| *directory)
            .filter(move |directory| *directory != after)
    }

    /// Replaces or removes a quota. As on Linux, this restarts a grace period.
    pub(crate) fn set_quota(&mut self, directory: InodeId, limits: QuotaLimits, time: WallTime) {
        if limits.is_unlimited() {
            self.remove_quota(directory);
            return;
        }
        if self.quota(directory).is_none() {
            self.add_quota_use(directory);
        }
        self.quotas
            .insert(directory, with_use(Quota { limits, ..Quota::default() }, self.use_of(directory), time));
    }

    /// Starts or ends grace periods at the end of a command, so that only its net change counts.
    pub(crate) fn update_grace_periods(&mut self, time: WallTime) {
        for (directory, ()) in std::mem::take(&mut self.charged_quotas).iter() {
            let Some(quota) = self.quota(*directory) else { continue };
            let updated = with_use(quota, self.use_of(*directory), time);
            if updated != quota {
                probe!("a grace period starts or ends");
                self.quotas.insert(*directory, updated);
            }
        }
    }

    /// The quotas of these directories, each with its use and its gain.
    fn quotas_among(&self, gains: Vec<(InodeId, Amount)>) -> impl Iterator<Item = (Quota, Amount, Amount)> {
        gains.into_iter().filter_map(|(at, gain)| Some((self.quota(at)?, self.use_of(at), gain)))
    }

    /// Refuses a change if what these directories gain together exceeds a quota. Call it before the change.
    pub(crate) fn check_gains(&mut self, gains: &[(InodeId, Amount)], time: WallTime) -> Result<(), Refusal> {
        self.check_gains_except(gains, &QuotaSet::new(), time)
    }

    pub(crate) fn check_gains_except(
        &mut self,
        gains: &[(InodeId, Amount)],
        exempt: &QuotaSet,
        time: WallTime,
    ) -> Result<(), Refusal> {
        if !self.has_quotas() {
            return Ok(());
        }
        let gains = gains.iter().map(|(directory, gain)| (self.nearest_quota(*directory), *gain)).collect();
        self.check_limits(gains, exempt, exempt.is_empty(), time)
    }

    /// Only a change with a single gain in the whole cluster needs allowances. Those for two gains might never fit at once.
    fn check_limits(
        &mut self,
        mut gains: Gains,
        exempt: &QuotaSet,
        is_complete: bool,
        time: WallTime,
    ) -> Result<(), Refusal> {
        gains.retain(|(quota, _)| quota.is_some());
        let single = gains.first().copied().filter(|_| is_complete && gains.len() == 1);
        let mut gains = self.with_outer_quotas(gains);
        if !self.ceilings.is_empty() {
            for (at, gain) in &gains {
                self.check_ceilings(*at, self.use_of(*at), *gain, exempt)?;
            }
        }
        gains.retain(|(at, _)| !exempt.contains(at));
        let mut quotas = self.quotas_among(gains).take(plant!("outer-quota-ignored", usize::MAX, 1));
        if quotas.any(|(quota, used, gain)| forbids(quota, used, gain, time)) {
            probe!("a quota refuses a change");
            return Err(Refusal::QuotaExceeded);
        }
        drop(quotas);
        let Some((Some(directory), gain)) = single else { return Ok(()) };
        self.check_allowances(directory, gain, time)
    }

    /// Refuses to extend a file to `size` beyond a quota above any of its names.
    pub(crate) fn check_size(&mut self, file: InodeId, size: u64, time: WallTime) -> Result<(), Refusal> {
        if !self.has_quotas() && self.orphan_limits.is_empty() {
            return Ok(());
        }
        let Some(growth @ 1..) = self.inodes.get(&file).and_then(|record| size.checked_sub(record.size()))
        else {
            return Ok(());
        };
        if self.orphan_limits.get(&file).is_some_and(|limit| size > limit.0) {
            return Err(Refusal::QuotaExceeded);
        }
        if !self.has_quotas() {
            return Ok(());
        }
        let (gain, ceilings) = (Amount::growth(growth.into(), 1), self.ceilings_of(file).count());
        self.check_ceilings(file, self.contents()(file), gain, &QuotaSet::new())?;
        if ceilings > 0 && self.inodes.get(&file).is_some_and(|record| record.links == 1) {
            self.check_allowances(file, gain, time)?;
        }
        let gains = self.gains_of_growth(file, growth.into());
        self.check_limits(gains, &QuotaSet::new(), ceilings == 0, time)
    }

    /// Limits a file that has just lost its last name, in `directory`, to the bytes that are free there now.
    /// Without a `directory`, that name was in another group.
    pub(crate) fn limit_orphan(&mut self, file: InodeId, directory: Option<InodeId>) {
        if !self.has_quotas() {
            return;
        }
        let start =
            Vec::from_iter(directory.map(|directory| (self.nearest_quota(directory), Amount::default())));
        let above = self.with_outer_quotas(start);
        let limited = above.iter().map(|(at, _)| *at);
        let elsewhere = limited.chain([file]).filter_map(|at| self.bytes_below_ceilings(at)).min();
        let free = self.quotas_among(above).filter_map(|(quota, used, _)| {
            let Limit { soft, hard } = quota.limits.bytes;
            Some(saturated(i128::from(hard.or(soft)?) - used.bytes))
        });
        if let Some(free) = free.chain(elsewhere).min() {
            self.orphan_limits.insert(file, OrphanLimit(free));
        }
    }

    pub(super) fn check_quotas(&self) -> Result<(), String> {
        for (directory, quota) in self.quotas.iter() {
            if self.directory(*directory).is_err() {
                return Err(format!("{directory:?} has a quota and is no directory"));
            }
            let expected = with_use(*quota, self.use_of(*directory), WallTime(0));
            let running = |quota: &Quota| [quota.bytes_grace_end.is_some(), quota.inodes_grace_end.is_some()];
            if running(quota) != running(&expected) {
                return Err(format!("the grace periods of {directory:?} do not match its totals"));
            }
        }
        match self.orphan_limits.iter().find(|(file, _)| !self.is_orphan(**file)) {
            Some((file, _)) => Err(format!("{file:?} has the limit of an orphan and is none")),
            None => Ok(()),
        }
    }
}

impl StateRecord for Quota {
    type Key = InodeId;
    const TABLE: u8 = 108;

    fn put<S: Sink>(&self, key: &InodeId, sink: &mut S) {
        let QuotaLimits { bytes, inodes, grace_seconds } = self.limits;
        sink.u64(key.raw());
        sink.u32(grace_seconds);
        for (limit, grace_end) in [(bytes, self.bytes_grace_end), (inodes, self.inodes_grace_end)] {
            for value in [limit.soft, limit.hard, grace_end.map(|end| end.0.cast_unsigned())] {
                sink.u8(value.is_some().into());
                value.into_iter().for_each(|value| sink.u64(value));
            }
        }
    }

    fn take(reader: &mut Reader<'_>) -> Result<(InodeId, Self), &'static str> {
        let directory = take_id(reader, "directory of a quota")?;
        let grace_seconds = reader.u32("grace period")?;
        let mut optional = |field| match reader.u8(field)? {
            0 => Ok(None),
            1 => reader.u64(field).map(Some),
            _ => Err(field),
        };
        let mut resource = || -> Result<_, &'static str> {
            let limit = Limit { soft: optional("soft limit")?, hard: optional("hard limit")? };
            Ok((limit, optional("end of a grace period")?.map(|end| WallTime(end.cast_signed()))))
        };
        let ((bytes, bytes_grace_end), (inodes, inodes_grace_end)) = (resource()?, resource()?);
        let limits = QuotaLimits { bytes, inodes, grace_seconds };
        Ok((directory, Self { limits, bytes_grace_end, inodes_grace_end }))
    }
}

impl StateRecord for OrphanLimit {
    type Key = InodeId;
    const TABLE: u8 = 109;

    fn put<S: Sink>(&self, key: &InodeId, sink: &mut S) {
        sink.u64(key.raw());
        sink.u64(self.0);
    }

    fn take(reader: &mut Reader<'_>) -> Result<(InodeId, Self), &'static str> {
        Ok((take_id(reader, "limited orphan")?, Self(reader.u64("limit of an orphan")?)))
    }
}
