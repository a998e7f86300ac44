//! Tests what the status says about the trash and snapshots.

use super::*;
use mooseng_net::proto::admin::HistoryReport;

fn history(survey: &mut Survey) -> &mut HistoryReport {
    report(survey).history.get_or_insert(HistoryReport {
        trash_files: 12,
        trash_bytes: 3 << 20,
        snapshots: 2,
        snapshot_bytes: 5 << 30,
        ..HistoryReport::default()
    })
}

#[test]
fn an_early_purge_a_missed_schedule_and_a_slow_sweep_are_warnings() {
    let totals = "the trash holds 3.0 MiB in 12 files 2 snapshots hold 5.0 GiB";
    check(Level::Healthy, totals, |survey| history(survey).sweep_lag_ms = 59_999);
    check(Level::Warning, "the sweep is 60 s behind", |survey| history(survey).sweep_lag_ms = 60_000);
    check(Level::Warning, "2 schedules missed", |survey| history(survey).schedules_missed = 2);
    check(Level::Warning, "before its expiry, for", |survey| history(survey).early_purge_age_ms = Some(0));
    check(Level::Healthy, "expiry 5 min ago", |survey| history(survey).early_purge_age_ms = Some(300_000));
}

#[test]
fn a_silent_group_hides_the_totals_but_no_warning() {
    let mut survey = healthy();
    history(&mut survey).schedules_missed = 1;
    assert_eq!(status_json(&survey, &Verdict::of(&survey))["trash"]["bytes"], 3 << 20);
    report(&mut survey).silent_groups = vec![2];
    assert!(status_json(&survey, &Verdict::of(&survey))["trash"].is_null());
    let text = printed(&survey);
    assert!(text.contains("1 schedule missed") && !text.contains("the trash holds"), "{text}");
}

#[test]
fn the_advice_for_full_disks_names_snapshots() {
    check(Level::Error, "which hold 5.0 GiB; see `mooseng snapshot ls`", |survey| {
        history(survey);
        report(survey).chunk_servers.iter_mut().for_each(|chunk| chunk.free = 0);
    });
}
