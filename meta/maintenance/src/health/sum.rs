//! Adds up the health reports of several groups. Pure.

use super::KindCounts;
use super::tolerance::combine;
use mooseng_core::id::GroupId;
use mooseng_net::proto::admin::{
    ChunkServerHealth, DrainProgress, FormatUsage, HealthRequest, HistoryReport, LeaderReport,
    RebalanceReport, RebalanceState, SliceHealthCounts,
};

/// A sum has the last of these states that any group has.
const REBALANCE_STATES: [RebalanceState; 7] = {
    use RebalanceState::{
        Balanced, Blocked, Moving, Stopped, Unspecified, WaitingForRepairs, WaitingForServer,
    };
    [Balanced, Blocked, Stopped, Unspecified, WaitingForServer, WaitingForRepairs, Moving]
};

/// Adds these fields of one message to those of another.
macro_rules! add {
    ($total:ident, $share:ident: $($field:ident),*) => {
        $($total.$field = $total.$field.saturating_add($share.$field);)*
    };
}

/// What a group other than the root sends of its report. A brief one lists only the draining disks.
pub fn share_of(mut report: LeaderReport, request: HealthRequest) -> LeaderReport {
    if request.brief {
        report.chunk_servers.iter_mut().for_each(clear_parts);
    }
    report.chunk_servers.retain_mut(|disk| {
        let ChunkServerHealth { server, parts_expected, part_bytes, drain, .. } = *disk;
        *disk = ChunkServerHealth { server, parts_expected, part_bytes, drain, ..Default::default() };
        parts_expected > 0 || part_bytes > 0 || drain.is_some()
    });
    report
}

/// Removes what a brief report lacks.
pub fn clear_parts(disk: &mut ChunkServerHealth) {
    disk.parts_expected = 0;
    disk.part_bytes = 0;
}

/// Adds the reports of the other groups to that of the root group. A count is absent unless every group has one, and
/// the reports cover all slots.
pub fn sum(
    mut total: LeaderReport,
    others: impl IntoIterator<Item = (GroupId, Option<LeaderReport>)>,
    has_all_slots: bool,
) -> LeaderReport {
    for (group, share) in others {
        total.silent_groups.extend(share.is_none().then_some(group.0));
        let unknown =
            || LeaderReport { rebalance: Some(RebalanceReport::default()), ..LeaderReport::default() };
        add_report(&mut total, &share.unwrap_or_else(unknown));
    }
    if !has_all_slots {
        add_report(&mut total, &LeaderReport { counting: true, ..LeaderReport::default() });
    }
    // Further calls would not complete the count.
    total.counting &= total.silent_groups.is_empty();
    total
}

fn add_report(total: &mut LeaderReport, share: &LeaderReport) {
    add!(total, share: garbage, repaired, bytes, bytes_dead, remote_slices);
    total.counting |= share.counting;
    total.rewrites_stalled_ms = total.rewrites_stalled_ms.max(share.rewrites_stalled_ms);
    share.formats.iter().for_each(|share| add_format(&mut total.formats, *share));
    crate::buckets::add_health(&mut total.buckets, &share.buckets);
    for (class, bytes) in &share.misplaced {
        let sum = total.misplaced.entry(*class).or_default();
        *sum = sum.saturating_add(*bytes);
    }
    total.root_class = total.root_class.or(share.root_class);
    if let (Some(total), Some(share)) = (&mut total.backup, share.backup) {
        add!(total, share: held_slices, held_bytes, held_unreadable);
    }
    if let (Some(total), Some(share)) = (&mut total.history, share.history) {
        add_history(total, share);
    }
    let repair = |report: &LeaderReport| {
        let is_done = report.slices.is_some_and(|counts| counts.repairing == 0);
        (is_done, report.repair_ms_left)
    };
    total.repair_ms_left = longer(repair(total), repair(share));
    total.slices = total.slices.zip(share.slices).map(|(total, share)| add_counts(total, share));
    total.tolerance =
        total.tolerance.as_ref().zip(share.tolerance.as_ref()).map(|(one, other)| combine(one, other));
    let mut kinds = KindCounts::default();
    for count in total.slice_kinds.iter().chain(&share.slice_kinds) {
        kinds.add(count.kind.unwrap_or_default(), count.slices, count.bytes);
    }
    total.slice_kinds = if total.slices.is_some() { kinds.into_sorted() } else { Vec::new() };
    if let (Some(total), Some(share)) = (&mut total.rebalance, share.rebalance) {
        add_rebalance(total, share);
    }
    for chunk in &mut total.chunk_servers {
        let found = share.chunk_servers.binary_search_by_key(&chunk.server, |other| other.server);
        match found.ok().and_then(|index| share.chunk_servers.get(index)) {
            Some(share) => add_server(chunk, share),
            None => chunk.drain = None,
        }
    }
}

/// The estimate for two groups that work at the same time. Each is done, or may have an estimate.
fn longer(one: (bool, Option<u64>), other: (bool, Option<u64>)) -> Option<u64> {
    one.1.max(other.1).filter(|_| [one, other].iter().all(|(is_done, ms)| *is_done || ms.is_some()))
}

fn add_counts(mut total: SliceHealthCounts, share: SliceHealthCounts) -> SliceHealthCounts {
    add!(total, share: live, under_replicated, at_risk, repairing, short_of_servers, unavailable, lost);
    SliceHealthCounts { age_ms: total.age_ms.max(share.age_ms), ..total }
}

fn add_format(totals: &mut Vec<FormatUsage>, share: FormatUsage) {
    match totals.binary_search_by_key(&share.format, |total| total.format) {
        Ok(index) => {
            let total = &mut totals[index];
            add!(total, share: slices, plain_bytes, stored_bytes, due_bytes, inline_slices, held_slices);
        }
        Err(index) => totals.insert(index, share),
    }
}

fn add_history(total: &mut HistoryReport, share: HistoryReport) {
    add!(total, share: trash_files, trash_bytes, snapshots, snapshot_bytes, schedules, schedules_missed);
    if share.early_purge_age_ms.unwrap_or(u64::MAX) < total.early_purge_age_ms.unwrap_or(u64::MAX) {
        total.early_purge_age_ms = share.early_purge_age_ms;
        total.early_purge_for_memory = share.early_purge_for_memory;
    }
    total.sweep_lag_ms = total.sweep_lag_ms.max(share.sweep_lag_ms);
}

fn add_server(total: &mut ChunkServerHealth, share: &ChunkServerHealth) {
    add!(total, share: parts_expected, part_bytes);
    total.drain = total.drain.zip(share.drain).map(|(total, share)| add_drain(total, share));
}

fn add_drain(mut total: DrainProgress, share: DrainProgress) -> DrainProgress {
    total.ms_left = longer((total.parts == 0, total.ms_left), (share.parts == 0, share.ms_left));
    add!(total, share: parts, bytes, without_server, without_space, without_rack, unreadable);
    total
}

fn add_rebalance(total: &mut RebalanceReport, share: RebalanceReport) {
    let rank = |report: &RebalanceReport| REBALANCE_STATES.iter().position(|state| *state == report.state());
    if rank(&share) > rank(total) {
        (total.state, total.awaited_server) = (share.state, share.awaited_server);
    }
    total.failing_server = total.failing_server.max(share.failing_server);
    add!(total, share: parts_moved, bytes_moved);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A group with ten slices, which has this many parts left on a draining server.
    fn report(parts: u64, ms_left: Option<u64>, rebalance: RebalanceState) -> LeaderReport {
        let drain = Some(DrainProgress { parts, ms_left, ..DrainProgress::default() });
        LeaderReport {
            chunk_servers: vec![ChunkServerHealth { server: 101, drain, ..ChunkServerHealth::default() }],
            slices: Some(SliceHealthCounts { live: 10, ..SliceHealthCounts::default() }),
            rebalance: Some(RebalanceReport { state: rebalance.into(), ..RebalanceReport::default() }),
            ..LeaderReport::default()
        }
    }

    #[test]
    fn work_is_done_when_every_group_is_done() {
        use RebalanceState::{Balanced, Moving};
        let others = [
            (GroupId(2), Some(report(3, Some(70), Moving))),
            (GroupId(3), Some(report(4, Some(9), Balanced))),
        ];
        let mut expected = report(7, Some(70), Moving);
        expected.slices.iter_mut().for_each(|counts| counts.live = 30);
        assert_eq!(sum(report(0, None, Balanced), others.clone(), true), expected);
        let partial = sum(report(0, None, Balanced), others, false);
        assert_eq!(partial.chunk_servers[0].drain, None, "a slot is moving");
        assert_eq!(longer((false, None), (false, Some(5))), None);
    }

    #[test]
    fn a_brief_share_lists_only_the_draining_disks() {
        let mut whole = report(3, None, RebalanceState::Moving);
        let brief = whole.clone();
        whole.chunk_servers.push(ChunkServerHealth { server: 102, part_bytes: 9, ..Default::default() });
        assert_eq!(share_of(whole.clone(), HealthRequest { brief: false }), whole);
        assert_eq!(share_of(whole, HealthRequest { brief: true }), brief);
    }

    #[test]
    fn history_has_the_latest_purge_and_the_slowest_sweep() {
        let report = |trash_bytes, early_purge_age_ms, sweep_lag_ms| {
            let history =
                HistoryReport { trash_bytes, early_purge_age_ms, sweep_lag_ms, ..Default::default() };
            LeaderReport { history: Some(history), ..LeaderReport::default() }
        };
        let others = [(GroupId(2), Some(report(2, Some(5), 9))), (GroupId(3), Some(report(4, Some(8), 3)))];
        assert_eq!(sum(report(1, None, 0), others, true), report(7, Some(5), 9));
    }

    #[test]
    fn a_silent_group_is_named_and_leaves_no_count() {
        let done = report(0, None, RebalanceState::Balanced);
        let total = sum(done.clone(), [(GroupId(2), None), (GroupId(3), Some(done))], true);
        assert_eq!(total.silent_groups, [2]);
        assert_eq!((total.slices, total.chunk_servers[0].drain), (None, None));
        assert_eq!(total.rebalance.unwrap().state(), RebalanceState::Unspecified);
    }
}
