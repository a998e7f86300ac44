//! Directory totals and quotas. This file has the records of quotas and their grace periods.

pub(crate) mod allowance;
pub(crate) mod amount;
pub(crate) mod border;
pub(crate) mod ceiling;
mod check;
pub(crate) mod credit;
mod enforce;
pub(crate) mod names;
pub(crate) mod orphan_limit;
pub(crate) mod orphans;
pub(crate) mod recount;
pub(crate) mod set_quota;
pub(crate) mod totals;
mod usage;
pub(crate) mod version;

#[cfg(test)]
mod tests;

pub use allowance::{Claim, Restrictions, Shortage};
pub use border::{BorderCommand, Delivery, Receipts};
pub use check::{TotalsCheck, check_sums, count_again};

use crate::State;
use crate::store::field::keyed_records;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Limit, Quota, QuotaLimits};
use mooseng_core::time::WallTime;
use mooseng_core::{plant, probe};

/// When the grace period ends if `used` is the use at `time`. `running` is the end of an earlier one.
fn grace_end(limit: Limit, used: i128, running: Option<WallTime>, new: WallTime) -> Option<WallTime> {
    let running = plant!("grace-restarts-with-each-change", running, None);
    limit.soft.filter(|soft| used > i128::from(*soft)).map(|_| running.unwrap_or(new))
}

/// The quota as it is with this use at `time`.
pub(crate) fn with_use(quota: Quota, [bytes, inodes]: [i128; 2], time: WallTime) -> Quota {
    let Quota { limits, bytes_grace_end, inodes_grace_end } = quota;
    let new = WallTime(time.0.saturating_add(i64::from(limits.grace_seconds) * 1_000_000_000));
    Quota {
        limits,
        bytes_grace_end: grace_end(limits.bytes, bytes, bytes_grace_end, new),
        inodes_grace_end: grace_end(limits.inodes, inodes, inodes_grace_end, new),
    }
}

impl State {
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
    pub(crate) fn set_quota(&mut self, directory: InodeId, limits: QuotaLimits) {
        if limits.is_unlimited() {
            return self.remove_quota(directory);
        }
        if self.quotas.insert(directory, Quota { limits, ..Quota::default() }).is_none() {
            self.clear_quota_caches();
            self.outdate_allowances();
        }
        self.charged_quotas.insert(directory, ());
    }

    fn remove_quota(&mut self, directory: InodeId) {
        if self.quotas.remove(&directory).is_some() {
            self.clear_quota_caches();
        }
    }

    /// Starts or ends grace periods at the end of a command, so that only its net change counts.
    pub(crate) fn update_grace_periods(&mut self, time: WallTime) {
        for (&directory, ()) in std::mem::take(&mut self.charged_quotas).iter() {
            let Some(quota) = self.quota(directory) else { continue };
            if self.is_border(directory) {
                continue;
            }
            self.cache_use([directory]);
            let updated = with_use(quota, self.use_of(directory).used().limited(), time);
            if updated != quota {
                probe!("a grace period starts or ends");
                self.quotas.insert(directory, updated);
            }
        }
    }
}

keyed_records! { 108 => Quota: InodeId, }
