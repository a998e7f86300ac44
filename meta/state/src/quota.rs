//! Directory totals and quotas. This file has the records of quotas and their grace periods.

pub(crate) mod allowance;
pub(crate) mod amount;
pub(crate) mod border;
pub(crate) mod ceiling;
mod check;
pub(crate) mod credit;
mod enforce;
pub(crate) mod hierarchy;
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

use crate::quota::allowance::Allowance;
use crate::quota::border::{Batch, Receipt};
use crate::quota::names::FurtherNames;
use crate::quota::orphan_limit::OrphanLimit;
use crate::quota::orphans::RemovedDirectory;
use crate::quota::recount::Recount;
use crate::quota::totals::{Total, Unpropagated, Unsent};
use crate::quota::version::QuotaVersion;
use crate::subject::subject;
use crate::{Amount, BySlot, Hierarchy, Layout, Scalars, SmallTable, StateTable};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Limit, Quota, QuotaLimits};
use mooseng_core::time::WallTime;
use mooseng_core::{plant, probe};
use mooseng_meta_store::tracked::Tracked;
use mooseng_meta_store::tree::Tree;

subject! {
    /// The totals and quotas of directories.
    pub struct Quotas {
        slot_tables {
            totals: BySlot<StateTable<Total>>,
            further_names: Tracked<FurtherNames> => pub(crate) further_names,
            /// The answer to each group's last batch of differences.
            receipts: BySlot<StateTable<Receipt>>,
            records: BySlot<StateTable<Quota>> => pub(crate) records,
            orphan_limits: BySlot<StateTable<OrphanLimit>>,
            removed_directories: BySlot<StateTable<RemovedDirectory>>,
        }
        tables {
            /// Differences on their way to the totals, in three stages. They may be for any group's directories.
            unpropagated: StateTable<Unpropagated>,
            unsent: StateTable<Unsent>,
            batches: SmallTable<Batch>,
            /// The files whose size is not yet counted under all their names.
            recounts: StateTable<Recount>,
            allowances: StateTable<Allowance>,
            quota_version: SmallTable<QuotaVersion>,
        }
        indexes {
            /// The quotas whose use the current command has changed.
            charged_quotas: Tree<InodeId, ()>,
            /// A cache of the nearest *place* at or above a directory: a quota or a border.
            nearest_places: Tree<InodeId, Option<InodeId>>,
            /// A cache of how many names of a file with hard links have each nearest place.
            names_by_place: Tree<(InodeId, Option<InodeId>), u32>,
            /// A cache of what is below each place.
            place_use: Tree<InodeId, Amount>,
        }
    }
}

/// Which limits may refuse the change that is being applied.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Payer {
    #[default]
    AllQuotas,
    /// The change is late. The quota of its owner would keep a file even from lost+found.
    DirectoryQuotas,
    /// Credit has paid for it, so no limit on space refuses it.
    Credit,
}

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

impl Quotas {
    pub fn get(&self, directory: InodeId) -> Option<Quota> {
        self.records.get(&directory).copied()
    }

    /// The directories with a quota after `after`, in order.
    pub fn directories(&self, after: InodeId) -> impl Iterator<Item = InodeId> + '_ {
        let directories = self.records.iter_from(&after).map(|(directory, _)| *directory);
        directories.filter(move |directory| *directory != after)
    }

    /// Replaces or removes a quota. As on Linux, this restarts a grace period.
    pub(crate) fn set(
        &mut self,
        layout: &Layout,
        scalars: &Scalars,
        directory: InodeId,
        limits: QuotaLimits,
    ) {
        if limits.is_unlimited() {
            return self.remove(directory);
        }
        if self.records.insert(directory, Quota { limits, ..Quota::default() }).is_none() {
            self.clear_caches();
            self.outdate_allowances(layout, scalars);
        }
        self.charged_quotas.insert(directory, ());
    }

    fn remove(&mut self, directory: InodeId) {
        if self.records.remove(&directory).is_some() {
            self.clear_caches();
        }
    }

    /// Starts or ends grace periods at the end of a command, so that only its net change counts.
    pub(crate) fn update_grace_periods(&mut self, hierarchy: Hierarchy<'_>, time: WallTime) {
        for (&directory, ()) in std::mem::take(&mut self.charged_quotas).iter() {
            let Some(quota) = self.get(directory) else { continue };
            if hierarchy.is_border(directory) {
                continue;
            }
            self.cache_use(hierarchy, [directory]);
            let updated = with_use(quota, self.use_of(hierarchy, directory).used().limited(), time);
            if updated != quota {
                probe!("a grace period starts or ends");
                self.records.insert(directory, updated);
            }
        }
    }
}
