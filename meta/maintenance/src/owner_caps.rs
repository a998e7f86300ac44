//! Plans the caps of all groups, on the leader of the root group. In each round, every group logs its updates and
//! reports what has changed. Also joins the groups' lists of owners.

use mooseng_core::id::{GroupId, SLOTS, Slot};
use mooseng_core::owner::{Owner, OwnerUse};
use mooseng_core::plant;
use mooseng_core::time::WallTime;
use mooseng_meta_state::owner_quota::{CapReport, CapRow, CapUpdate, OwnerCap, OwnerPage, ReportId};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct CapPlanner {
    groups: BTreeMap<GroupId, Share>,
    coverage: Coverage,
    /// The owners to plan for, each with whether even a small error is to be corrected.
    due: BTreeMap<Owner, bool>,
    /// Where the next round continues among those.
    cursor: Owner,
    /// The other owners that may have a wrong cap.
    inexact: BTreeSet<Owner>,
}

/// What one group has reported.
#[derive(Default)]
struct Share {
    last: ReportId,
    /// It has answered in the last round.
    is_current: bool,
    /// Some of its rows are missing, or are those of other slots.
    is_loading: bool,
    slots: Vec<Slot>,
    rows: BTreeMap<Owner, CapRow>,
    updates: Vec<CapUpdate>,
}

/// The reports that can be added up. Two reports from before and after a move may have the same slot.
#[derive(PartialEq, Eq, Default)]
struct Coverage {
    /// Each with whether its report is current.
    counted: BTreeMap<GroupId, bool>,
    /// Current reports have all slots.
    is_whole: bool,
}

struct CoveredSlots(Vec<bool>);

impl CoveredSlots {
    fn new() -> Self {
        Self(vec![false; SLOTS.into()])
    }

    /// Adds all of the slots, unless one is covered already.
    fn add(&mut self, slots: &[Slot]) -> bool {
        let are_new = slots.iter().all(|slot| self.0.get(usize::from(slot.get())) == Some(&false));
        if are_new {
            slots.iter().for_each(|slot| self.0[usize::from(slot.get())] = true);
        }
        are_new
    }

    fn is_whole(&self) -> bool {
        !self.0.contains(&false)
    }
}

impl CapPlanner {
    /// The last report of a group, and the updates that it is to log.
    pub fn take_request(&mut self, group: GroupId) -> (ReportId, Vec<CapUpdate>) {
        let share = self.groups.entry(group).or_default();
        (share.last, std::mem::take(&mut share.updates))
    }

    /// Has the next rounds correct small errors, too.
    pub fn correct_all(&mut self) {
        self.due.extend(self.inexact.iter().map(|owner| (*owner, true)));
    }

    /// Takes the answers of all groups, and plans for up to `owners_max` owners. Returns whether work is waiting.
    pub fn end_round(
        &mut self,
        reports: BTreeMap<GroupId, Option<CapReport>>,
        now: WallTime,
        owners_max: usize,
    ) -> bool {
        self.groups.retain(|group, _| reports.contains_key(group));
        let has_more = reports.values().flatten().any(|report| report.has_more);
        let has_first = reports.values().flatten().any(|report| report.is_first);
        let mut changed = BTreeSet::new();
        for (group, report) in reports {
            self.groups.entry(group).or_default().receive(report, &mut changed);
        }
        if has_first {
            changed.extend(self.groups.get(&GroupId::ROOT).into_iter().flat_map(|root| root.rows.keys()));
        }
        let coverage = self.find_coverage();
        if coverage != self.coverage {
            self.coverage = coverage;
            changed.extend(&self.inexact);
        }
        for owner in changed {
            self.due.entry(owner).or_default();
        }
        if self.coverage.counted.get(&GroupId::ROOT) != Some(&true) {
            return has_more;
        }
        let in_turn = self.due.range(self.cursor..).chain(self.due.range(..self.cursor));
        let mut owners = Vec::from_iter(in_turn.map(|(owner, _)| *owner).take(owners_max + 1));
        if let Some(next) = owners.get(owners_max) {
            self.cursor = *next;
        }
        owners.truncate(owners_max);
        owners.into_iter().for_each(|owner| self.plan(owner, now));
        has_more || !self.due.is_empty()
    }

    fn find_coverage(&self) -> Coverage {
        let mut coverage = Coverage::default();
        let mut covered = CoveredSlots::new();
        for is_current in [true, false] {
            for (group, share) in &self.groups {
                if share.is_current == is_current && !share.is_loading && covered.add(&share.slots) {
                    coverage.counted.insert(*group, is_current);
                }
            }
            coverage.is_whole |= is_current && covered.is_whole();
        }
        coverage
    }

    /// The owner's use, and whether that is all of it.
    fn total(&self, owner: Owner) -> (OwnerUse, bool) {
        let mut total = OwnerUse::default();
        let mut is_whole = self.coverage.is_whole;
        for share in self.coverage.counted.keys().filter_map(|group| self.groups.get(group)) {
            match share.rows.get(&owner) {
                Some(row) => total = total.saturating_add(row.own),
                None => is_whole &= share.slots.is_empty(),
            }
        }
        (total, is_whole)
    }

    /// An owner stays due until reports show that its updates are logged.
    fn plan(&mut self, owner: Owner, now: WallTime) {
        let wants_exact = self.due.remove(&owner) == Some(true);
        let defining = self.groups.get(&GroupId::ROOT).and_then(|root| root.rows.get(&owner));
        let quota = defining.map(|row| row.cap.quota);
        let (total, is_whole) = self.total(owner);
        let mut is_exact = is_whole || quota.is_none();
        for (group, share) in &mut self.groups {
            if self.coverage.counted.get(group) != Some(&true) {
                is_exact = false;
                continue;
            }
            let row = share.rows.get(&owner);
            let old = row.map(|row| row.cap);
            let own = row.map(|row| row.own).unwrap_or_default();
            let mut elsewhere = plant!("cap-omits-other-groups", total, own).saturating_sub(own);
            if !is_whole {
                elsewhere = elsewhere.at_least(old.unwrap_or_default().elsewhere);
            }
            let mut new = quota.map(|quota| OwnerCap { quota, elsewhere });
            if *group == GroupId::ROOT {
                new = new.map(|cap| cap.timed(own, now));
            }
            if new == old {
                continue;
            }
            is_exact = false;
            if wants_exact || new.zip(old).is_none_or(|(new, old)| new.is_far_from(old, own)) {
                share.updates.push(CapUpdate::new(owner, old, new));
                self.due.insert(owner, false);
            }
        }
        if is_exact {
            self.inexact.remove(&owner);
        } else {
            self.inexact.insert(owner);
        }
    }
}

impl Share {
    fn receive(&mut self, report: Option<CapReport>, changed: &mut BTreeSet<Owner>) {
        self.is_current = report.is_some();
        let Some(report) = report else { return };
        if report.is_first {
            changed.extend(std::mem::take(&mut self.rows).into_keys());
            self.slots.clear();
        }
        self.last = report.id;
        self.is_loading = report.has_more && (self.is_loading || report.is_first || report.slots.is_some());
        changed.extend(report.rows.iter().map(|(owner, _)| *owner));
        report.apply_to(&mut self.rows);
        if let Some(slots) = report.slots {
            self.slots = slots;
        }
    }
}

/// Adds up pages of `count` owners, to one such page. Also returns whether they have all slots.
pub fn join_pages(pages: impl Iterator<Item = OwnerPage>, count: usize) -> (Vec<(Owner, OwnerUse)>, bool) {
    let mut covered = CoveredSlots::new();
    let mut sums = BTreeMap::<Owner, OwnerUse>::new();
    for (owner, used) in pages.filter(|page| covered.add(&page.slots)).flat_map(|page| page.owners) {
        let sum = sums.entry(owner).or_default();
        *sum = sum.saturating_add(used);
    }
    (sums.into_iter().take(count).collect(), covered.is_whole())
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::{IdKind, InodeId};
    use mooseng_core::namespace::{Limit, QuotaLimits};
    use mooseng_meta_state::fixtures::apply_next;
    use mooseng_meta_state::owner_quota::{CapReporter, OwnerCommand};
    use mooseng_meta_state::{Inode, State, StateConfig};

    const OWNERS: [Owner; 2] = [Owner::User(7), Owner::Group(7)];

    /// Three groups, with pages of one owner.
    struct Cluster {
        planner: CapPlanner,
        groups: [(State, CapReporter); 3],
    }

    impl Cluster {
        fn new(soft: u64) -> Self {
            let state = |group| State::of_group(StateConfig::default(), GroupId(group), 3);
            let groups = [1, 2, 3].map(|group| (state(group), CapReporter::default()));
            let mut cluster = Self { planner: CapPlanner::default(), groups };
            cluster.limit(Some(soft));
            cluster
        }

        fn limit(&mut self, soft: Option<u64>) {
            let limits = QuotaLimits { bytes: Limit { soft, hard: None }, ..QuotaLimits::default() };
            for owner in OWNERS {
                apply_next(&mut self.groups[0].0, OwnerCommand::SetQuota { owner, limits }.into());
            }
        }

        /// Gives each group this use, and runs rounds without the `silent` ones. Returns each cap's use elsewhere.
        fn run(&mut self, sizes: [u64; 3], silent: &[u64]) -> [Option<u128>; 3] {
            for ((state, _), size) in self.groups.iter_mut().zip(sizes) {
                let mut file = Inode::file(0, 7, 7, WallTime(0));
                file.set_size(size);
                let id = InodeId::new(1, IdKind::File, state.owned_slots().next().unwrap(), 9).unwrap();
                state.namespace.insert_inode(id, file);
            }
            assert!((0..30).any(|_| !self.round(silent)), "the planner comes to rest");
            let [user, group] = OWNERS.map(|owner| {
                self.groups.each_ref().map(|(state, _)| Some(state.owner_quotas.cap(owner)?.elsewhere.bytes))
            });
            assert_eq!(user, group);
            user
        }

        fn round(&mut self, silent: &[u64]) -> bool {
            let mut reports = BTreeMap::new();
            for (state, reporter) in &mut self.groups {
                let (known, updates) = self.planner.take_request(state.layout.group());
                let report = (!silent.contains(&state.layout.group().0)).then(|| {
                    apply_next(state, OwnerCommand::UpdateCaps(updates).into());
                    reporter.report(state, 1, known, 1)
                });
                reports.insert(state.layout.group(), report);
            }
            self.planner.end_round(reports, WallTime(5), 1)
        }
    }

    #[test]
    fn small_changes_wait_and_grace_periods_reach_all_groups() {
        let mut cluster = Cluster::new(1_000);
        assert_eq!(cluster.run([200, 200, 200], &[]), [400; 3].map(Some));
        assert_eq!(cluster.run([200, 200, 210], &[]), [400; 3].map(Some));
        cluster.planner.correct_all();
        assert_eq!(cluster.run([200, 200, 210], &[]), [410, 410, 400].map(Some));
        for (size, end) in [(601, Some(WallTime(5))), (600, None)] {
            cluster.run([200, 200, size], &[]);
            assert_eq!(cluster.groups[1].0.owner_quotas.cap(OWNERS[0]).unwrap().quota.bytes_grace_end, end);
        }
    }

    #[test]
    fn a_silent_group_frees_nothing_even_for_a_new_leader_and_catches_up() {
        let mut cluster = Cluster::new(1_000);
        cluster.run([200, 200, 200], &[]);
        assert_eq!(cluster.run([400, 0, 200], &[3]), [400, 600, 400].map(Some));
        cluster.planner = CapPlanner::default();
        assert_eq!(cluster.run([400, 0, 200], &[3]), [400, 600, 400].map(Some));
        assert_eq!(cluster.run([400, 0, 200], &[]), [200, 600, 400].map(Some));
        cluster.limit(None);
        assert_eq!(cluster.run([400, 0, 200], &[3]), [None, None, Some(400)]);
        assert_eq!(cluster.run([400, 0, 200], &[]), [None; 3]);
    }

    #[test]
    fn a_slot_in_two_pages_counts_once() {
        let mut cluster = Cluster::new(1_000);
        cluster.run([1, 2, 4], &[]);
        let join = |groups: [usize; 3]| {
            let pages = groups.into_iter().map(|at| cluster.groups[at].0.owner_page(OWNERS[0], 1));
            let (owners, is_whole) = join_pages(pages, 1);
            (owners[0].1.bytes, is_whole)
        };
        assert_eq!([[0, 1, 2], [0, 1, 1]].map(join), [(7, true), (3, false)]);
    }
}
