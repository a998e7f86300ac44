//! Tests what the status says about metaloggers, hooks and restore points.

use super::*;
use mooseng_admin::metaloggers::Trouble;
use mooseng_net::proto::backup::{BackupReport, HeldBackup};
use mooseng_net::proto::metalogger::{
    MetaloggerProblem, MetaloggerProblemKind as Kind, MetaloggerReport, MetaloggerStatus, NamedCursorLag,
};

const MINUTE_MS: u64 = 60_000;
const SECOND_NS: i64 = 1_000_000_000;
const NOW: i64 = 7_200 * SECOND_NS;

fn add<'a>(survey: &'a mut Survey, name: &str) -> &'a mut MetaloggerStatus {
    let own = MetaloggerReport {
        address: "127.0.0.1:9427".to_owned(),
        lag_ms: 200,
        archive_start_time: Some(0),
        archive_bytes: 3 << 20,
        ..MetaloggerReport::default()
    };
    let report = report(survey);
    report.time = NOW;
    report.metaloggers.push(MetaloggerStatus { name: name.to_owned(), silent_ms: 0, report: Some(own) });
    report.metaloggers.last_mut().unwrap()
}

fn own(survey: &mut Survey) -> &mut MetaloggerReport {
    add(survey, "one").report.as_mut().unwrap()
}

fn fail(survey: &mut Survey, kind: Kind) {
    own(survey).problems.push(MetaloggerProblem { kind: kind.into(), detail: "the cause".to_owned() });
}

fn add_points(survey: &mut Survey, age_ms: u64) {
    report(survey).points = vec![HeldBackup::default(); 2];
    report(survey).backup = Some(BackupReport {
        points: 2,
        point_age_ms: age_ms,
        oldest_point_age_ms: 180 * MINUTE_MS,
        point_period_ms: 10 * MINUTE_MS,
        held_slices: 1,
        held_bytes: 5 << 30,
        ..BackupReport::default()
    });
}

#[test]
fn a_lag_is_a_warning_from_five_seconds() {
    check(Level::Healthy, "one is 4.9 s behind, and has archived 2 h in 3.0 MiB", |survey| {
        own(survey).lag_ms = 4_900
    });
    check(Level::Warning, "metalogger one is 5 s behind", |survey| own(survey).lag_ms = 5_000);
    check(Level::Warning, "metalogger one is 5 s behind", |survey| add(survey, "one").silent_ms = 6_000);
    check(Level::Warning, "delivers events 60 s late", |survey| own(survey).feed_lag_ms = MINUTE_MS);
}

#[test]
fn a_silent_metalogger_can_be_started_or_forgotten() {
    check(Level::Warning, "silent for 10 s; run", |survey| add(survey, "one").silent_ms = 10_000);
    check(Level::Healthy, "one has not reported", |survey| add(survey, "one").report = None);
}

#[test]
fn a_gap_is_a_warning_for_a_minute() {
    for (level, seconds, phrase) in
        [(Level::Warning, 59, "has a new gap"), (Level::Healthy, 60, "2 gaps, the last 60 s ago")]
    {
        check(level, phrase, |survey| {
            let own = own(survey);
            own.gaps = 2;
            own.last_gap_time = Some(NOW - seconds * SECOND_NS);
        });
    }
}

#[test]
fn each_problem_is_a_warning() {
    for (kind, phrase) in [
        (Kind::DiskFull, "has a full disk; free"),
        (Kind::DifferentHash, "a different hash: the cause"),
        (Kind::UnknownLevel, "stopped its replay: the cause"),
        (Kind::ReplayStopped, "stopped its replay: the cause"),
        (Kind::Other, "keeps trying: the cause;"),
    ] {
        check(Level::Warning, phrase, |survey| fail(survey, kind));
    }
    assert!(Trouble::ALL.iter().all(|(trouble, name)| trouble.name() == *name));
}

#[test]
fn the_slowest_hook_is_named_from_ten_minutes() {
    let cursors = |minutes: [u64; 2]| {
        let cursor =
            |(name, minutes): (&str, u64)| NamedCursorLag { name: name.into(), lag_ms: minutes * MINUTE_MS };
        Vec::from_iter(["mail", "thumbs"].into_iter().zip(minutes).map(cursor))
    };
    check(Level::Healthy, "one is", |survey| own(survey).cursors = cursors([0, 9]));
    check(Level::Warning, "hook thumbs 10 min behind;", |survey| own(survey).cursors = cursors([9, 10]));
    check(Level::Warning, "thumbs 30 min behind (and 1 other", |survey| {
        own(survey).cursors = cursors([10, 30])
    });
}

#[test]
fn an_old_point_is_a_warning_only_if_no_metalogger_can_take_the_next() {
    check(Level::Healthy, "2 restore points are 60 min to 3 h old and hold 5.0 GiB", |survey| {
        add_points(survey, 60 * MINUTE_MS);
        fail(survey, Kind::NoPoint);
        add(survey, "two");
    });
    check(Level::Healthy, "are 19 min to", |survey| add_points(survey, 19 * MINUTE_MS));
    check(Level::Warning, "20 min old, and no metalogger runs", |survey| add_points(survey, 20 * MINUTE_MS));
    check(Level::Warning, "20 min old, and the cause;", |survey| {
        add_points(survey, 20 * MINUTE_MS);
        fail(survey, Kind::NoPoint);
    });
}

#[test]
fn the_data_of_points_are_not_being_freed_and_count_on_full_disks() {
    let mut survey = healthy();
    add_points(&mut survey, 0);
    assert!(!printed(&survey).contains("freeing"));
    check(Level::Error, "5.0 GiB now, until a metalogger replaces", |survey| {
        add_points(survey, 0);
        report(survey).chunk_servers.iter_mut().for_each(|chunk| chunk.free = 0);
    });
}
